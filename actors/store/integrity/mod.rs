//! The store's checks of its own files and rows. The crate `troupe-integrity` builds on them.
//!
//! | fault | detected by | when |
//! |---|---|---|
//! | a missing or empty data file | [`lost_files`] | before the store is opened |
//! | a damaged, outdated or missing page | the page's checksum (see [`lmdb`](crate::lmdb)) | before each use of the page |
//! | a crash, or a restored copy | the clean-shutdown marker file (`shutdown_marker`), evaluated by [`crate::epoch`] | when the store is opened |
//! | a row that fails its own checksum, or contradicts another row | the read that decodes the row, which calls [`RowView::report_damage`](crate::rows::RowView::report_damage) | on every read |

pub mod lost_files;
pub(crate) mod shutdown_marker;

/// Returns whether the closed store in the node's directory `home`, or the store of which it is a
/// copy, was last shut down cleanly.
pub fn was_closed_cleanly(home: &std::path::Path) -> bool {
    shutdown_marker::read(&crate::journalled::files_folder(home)).is_some()
}
