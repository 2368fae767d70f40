//! Lets a write run to completion when its client disconnects.

use troupe_base::request_context::RequestContext;

/// Runs `write` in a separate task, so that the write completes even if the client disconnects.
/// Returns `None` if the worker thread stops first.
///
/// A cancelled write could leave a batch partly applied, could be missed by a backup that has
/// paused batch writes, and would not be charged to its `RewriteMeter`.
pub(super) async fn despite_hang_up<T: 'static>(
    write: impl Future<Output = T> + 'static,
) -> Option<T> {
    actix_rt::spawn(RequestContext::current().unwrap_or_default().scope(write))
        .await
        .ok()
}
