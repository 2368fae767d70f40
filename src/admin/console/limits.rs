//! The limits of the console. The limits on HTML size keep every page under 100 kB, regardless of
//! the stored data.

use std::time::Duration;

/// How long a session lasts after signing in. The user must then sign in again.
pub(super) const SESSION_LIFETIME: Duration = Duration::from_hours(12);

/// The maximum size of the sign-in form, which unauthenticated clients can send. If exceeded, the
/// request fails with 413.
pub(super) const LOGIN_BYTES_MAX: usize = 4 << 10;

/// The maximum encoded size of every form except the sign-in form, such as a form with an item's
/// value. If exceeded, the request fails with 413.
pub(super) const FORM_BYTES_MAX: usize = 1 << 20;

/// The maximum number of fields that are read from a query string or form. Further fields are
/// ignored. No console form has this many.
pub(super) const FIELDS_MAX: usize = 32;

/// The maximum number of cookies with the session cookie's name that are tried for one request.
/// Further cookies are ignored.
pub(super) const COOKIES_MAX: usize = 4;

/// How long a browser may take to send a form. If exceeded, the request fails with 408.
pub(super) const FORM_TIMEOUT: Duration = Duration::from_secs(20);

/// The maximum bytes of HTML for an item's values and its editor together. A value that does not
/// fit into the editor can still be downloaded, replaced and deleted.
pub(super) const EDITING_BYTES_MAX: usize = 80_000;

/// The maximum number of rows on one page of a list. A link leads to the next page.
pub(super) const ROWS_MAX: usize = 50;

/// The maximum bytes of HTML for the main list of a page. A longer list is truncated, and ends with
/// a link or a command that shows the rest.
pub(super) const LIST_BYTES_MAX: usize = 40_000;

/// The maximum bytes of HTML for each secondary list on a page that has several lists.
pub(super) const SIDE_LIST_BYTES_MAX: usize = 16_000;

/// The maximum bytes of HTML for a name, key or value in a table cell. Longer text is truncated
/// with an ellipsis.
pub(super) const CELL_BYTES_MAX: usize = 240;

/// The maximum bytes of HTML for a message, or for a key in a heading.
pub(super) const LINE_BYTES_MAX: usize = 2_000;

/// The bytes of HTML that are divided among the values on an item's page. A truncated value has a
/// link to its full content.
pub(super) const VALUES_BYTES_MAX: usize = 24_000;

/// The maximum bytes of HTML for the "Copy as" snippets. If exceeded, the snippets are omitted.
/// This happens only with long keys that consist of control characters.
pub(super) const SNIPPETS_BYTES_MAX: usize = 12_000;

/// The maximum number of siblings on one page of an item. A link leads to the next page.
pub(super) const SIBLINGS_MAX: usize = 24;

/// The maximum number of siblings that a list shows for one item. The item's own page shows all
/// siblings.
pub(super) const LISTED_SIBLINGS_MAX: usize = 4;

/// The maximum number of JSON fields that an item list shows as columns. Each row says how many
/// more fields its object has.
pub(super) const COLUMNS_MAX: usize = 12;

/// The maximum number of fields of one JSON object that can become columns. Fields after this many
/// are only counted.
pub(super) const RECORD_FIELDS_MAX: usize = 32;

/// The maximum length in bytes of a JSON field name that can become a column. Fields with longer
/// names are only counted.
pub(super) const FIELD_NAME_BYTES_MAX: usize = 64;

/// The maximum number of values that a cell shows for a field that occurs several times in one JSON
/// object. The cell also shows the number of occurrences.
pub(super) const REPEATS_MAX: usize = 3;

/// The maximum number of reads of a bucket's partition index for one page of folders. At the limit,
/// the page ends with a link to the next page.
pub(super) const INDEX_READS_MAX: usize = 16;

/// The number of partitions that one read of the partition index requests. This is less than a
/// replica returns in one response. In a folder with more partitions, only this many are counted.
pub(super) const INDEX_READ_ROWS_MAX: u64 = 400;

/// The maximum number of parent folders in a page's breadcrumbs. The nearest folders are shown.
pub(super) const FOLDER_LINKS_MAX: usize = 4;

/// The maximum indentation depth of displayed JSON. Deeper levels are not indented further.
pub(super) const INDENT_LEVELS_MAX: usize = 16;

/// The maximum number of names that an input field suggests. Other names can still be typed.
pub(super) const SUGGESTIONS_MAX: usize = 100;

/// The number of partitions that a bucket's page scans by default to find the largest partitions. A
/// link on the page scans as many as the admin API allows.
pub(super) const PARTITIONS_SCANNED: u64 = 2_000;

/// How long a live-update request waits for a change before it returns the unchanged page. Proxies
/// close requests that stay silent for much longer.
pub(super) const WATCH_TIMEOUT: Duration = Duration::from_secs(20);

/// How often a waiting live-update request checks whether the node is stopping.
pub(super) const WATCH_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum memory that the console uses for large items at one time: five items of the default
/// maximum size. At the limit, further requests wait.
pub(super) const ITEMS_BYTES_MAX: usize = 64 << 20;

/// The maximum number of result pages that the console reads from the store for one item listing.
/// At the limit, the listing ends with a link that continues the scan.
pub(super) const SCANNED_PAGES_MAX: usize = 16;

/// The maximum number of jobs that a queue's page counts, starting with the earliest. If there are
/// more, the page names the command that counts all jobs.
pub(super) const JOBS_COUNTED_MAX: u64 = 10_000;

/// The time after which one request of a search scans no further partition. The page then links to
/// the next step.
pub(super) const SEARCH_STEP: Duration = Duration::from_millis(250);

/// The maximum number of index reads for sorting folders by size, which covers 100,000 partitions.
/// If there are more, the page names the command that counts all of them.
pub(super) const SORTED_INDEX_READS_MAX: usize = 250;
