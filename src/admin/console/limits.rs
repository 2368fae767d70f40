//! The bounds of the console. Those on markup keep a page under 100 kB, whatever the store holds.

use std::time::Duration;

/// How long a session lasts after signing in. After that: the sign-in page.
pub(super) const SESSION_LIFETIME: Duration = Duration::from_hours(12);

/// Bytes of the sign-in form, which strangers can send. At the limit: 413.
pub(super) const LOGIN_BYTES_MAX: usize = 4 << 10;

/// Bytes of any other form, such as a percent-encoded value. At the limit: 413.
pub(super) const FORM_BYTES_MAX: usize = 1 << 20;

/// Fields of one query string or form. No form has as many; further ones are ignored.
pub(super) const FIELDS_MAX: usize = 32;

/// Cookies of the console's name that are tried for one request. Further ones are ignored.
pub(super) const COOKIES_MAX: usize = 4;

/// How long a browser may take to send a form. After that: 408.
pub(super) const FORM_TIMEOUT: Duration = Duration::from_secs(20);

/// Bytes of markup for an item's values and its editor together. A value that does not fit into the
/// editor can be downloaded, replaced and deleted.
pub(super) const EDITING_BYTES_MAX: usize = 80_000;

/// Rows of one page of a list. A link leads to the next page.
pub(super) const ROWS_MAX: usize = 50;

/// Bytes of markup in the main list of a page. At the limit, the list ends with a link or a command
/// for the rest.
pub(super) const LIST_BYTES_MAX: usize = 40_000;

/// The same for each of the lists that share a page.
pub(super) const SIDE_LIST_BYTES_MAX: usize = 16_000;

/// Bytes of markup for a name, a key or a value in a list. The rest is replaced by an ellipsis.
pub(super) const CELL_BYTES_MAX: usize = 240;

/// Bytes of markup for a key in a heading, or a message.
pub(super) const LINE_BYTES_MAX: usize = 2_000;

/// Bytes of markup that the values of an item share. A link leads to each whole value.
pub(super) const VALUES_BYTES_MAX: usize = 24_000;

/// Bytes of markup for the commands to copy. They are left out beyond it, which takes long keys of
/// control characters.
pub(super) const SNIPPETS_BYTES_MAX: usize = 12_000;

/// Siblings on one page of an item. A link leads to the next page.
pub(super) const SIBLINGS_MAX: usize = 24;

/// Siblings of one item in a list. The item's own page has the others.
pub(super) const LISTED_SIBLINGS_MAX: usize = 4;

/// Fields that a list shows as columns. A row says how many more its object has.
pub(super) const COLUMNS_MAX: usize = 12;

/// Fields of one object that can become columns: its first ones. Further ones are only counted.
pub(super) const RECORD_FIELDS_MAX: usize = 32;

/// Bytes of a name that can head a column. A field with a longer one is only counted.
pub(super) const FIELD_NAME_BYTES_MAX: usize = 64;

/// Values that a cell shows of a field that its object repeats. It says how many there are.
pub(super) const REPEATS_MAX: usize = 3;

/// Reads of a bucket's index for one page of its folders. At the limit, the page ends with a link
/// to the rest.
pub(super) const INDEX_READS_MAX: usize = 16;

/// Partitions of one such read, which is less than a replica returns at once. Of a folder with
/// more, only these are counted.
pub(super) const INDEX_READ_ROWS_MAX: u64 = 400;

/// Folders above a page that get a link: the nearest ones.
pub(super) const FOLDER_LINKS_MAX: usize = 4;

/// Levels by which JSON is indented. Deeper levels are not indented further.
pub(super) const INDENT_LEVELS_MAX: usize = 16;

/// Names that a field suggests. Other names can be typed.
pub(super) const SUGGESTIONS_MAX: usize = 100;

/// Partitions that the page of a bucket scans for the largest. A link scans as many as the admin
/// API allows.
pub(super) const PARTITIONS_SCANNED: u64 = 2_000;

/// How long a page waits for a change before it answers unchanged. Proxies end requests that are
/// silent for much longer.
pub(super) const WATCH_TIMEOUT: Duration = Duration::from_secs(20);

/// How often a waiting page checks whether the node is stopping.
pub(super) const WATCH_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Bytes of large items that the console may hold at once: five items of the default maximum. At
/// the limit, a page waits.
pub(super) const ITEMS_BYTES_MAX: usize = 64 << 20;

/// Pages of the store that one listing of the console scans. At the limit, it ends with a link to
/// the rest.
pub(super) const SCANNED_PAGES_MAX: usize = 16;

/// Jobs that the page of a queue counts, the earliest first. Beyond that, it names the command that
/// counts all.
pub(super) const JOBS_COUNTED_MAX: u64 = 10_000;
