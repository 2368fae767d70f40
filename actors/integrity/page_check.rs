//! Verifies all pages of the store once after each start, in the background.
//!
//! Reads verify the pages that they use, so this check is not needed for correct results. It finds
//! damage in rarely used pages while the other replicas still have the data.

use std::sync::Arc;
use troupe_base::clock::monotonic_now;
use troupe_base::job::Stop;
use troupe_base::limits::{PAGE_CHECK_BYTES_PER_S, PAGE_CHECK_INTERVAL_FACTOR};
use troupe_base::{blocking, job};
use troupe_store::journalled::NodeStore;

/// Verifies the pages of the store's file at a limited rate. Returns when all pages are verified, a
/// step fails, or the node begins to shut down.
pub(crate) async fn run(store: Arc<NodeStore>, stop: Stop) {
    let mut offset = 0;
    while !stop.has_begun() {
        let began = monotonic_now();
        let store = Arc::clone(&store);
        let step = match blocking::run(move || store.tree().verify_pages(offset)).await {
            Ok(Ok(step)) if step.next_offset < step.file_bytes => step,
            Ok(Ok(_)) => return log::debug!("all pages of the store are verified"),
            Ok(Err(error)) => {
                return log::error!("the verification of the store's pages has failed: {error}");
            }
            Err(error) => {
                return log::warn!(
                    "the verification of the store's pages was interrupted: {error}"
                );
            }
        };

        let at_rate = job::delay_for_rate(step.next_offset - offset, PAGE_CHECK_BYTES_PER_S);
        offset = step.next_offset;
        tokio::time::sleep(at_rate.max(job::delay_for_share(began, PAGE_CHECK_INTERVAL_FACTOR)))
            .await;
    }
}
