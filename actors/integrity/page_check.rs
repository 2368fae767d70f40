//! Verifies all pages of the store in the background, after each start and then every week.
//!
//! Reads verify the pages that they use, so this check is not needed for correct results. It finds
//! damage in rarely used pages while the other replicas still have the data.

use std::sync::Arc;
use std::time::Duration;
use troupe_base::clock::monotonic_now;
use troupe_base::job::Stop;
use troupe_base::limits::{PAGE_CHECK_BYTES_PER_S, PAGE_CHECK_INTERVAL_FACTOR};
use troupe_base::{blocking, job};
use troupe_store::journalled::NodeStore;

/// The time between two passes over all pages. It bounds how long damage stays unnoticed, and so
/// the chance that a second replica of the same rows fails in the meantime.
pub(crate) const INTERVAL: Duration = Duration::from_hours(7 * 24);

/// Verifies all pages every `interval`, until the store is closed or the node shuts down.
pub(crate) async fn run(store: Arc<NodeStore>, interval: Duration, stop: Stop) {
    // A strong reference would keep the store's files open during the interval.
    let weak = Arc::downgrade(&store);
    drop(store);
    while let Some(store) = weak.upgrade().filter(|_| !stop.has_begun()) {
        verify_all(store, &stop).await;
        tokio::time::sleep(interval).await;
    }
}

/// Reads the pages of the store's file from the device at a limited rate, and verifies them.
/// Returns when all pages are verified, a step fails, or the node begins to shut down.
async fn verify_all(store: Arc<NodeStore>, stop: &Stop) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_store::Epoch;
    use troupe_store::journalled::{Durability, JournalOptions};
    use troupe_store::lmdb::LmdbOptions;

    #[tokio::test]
    async fn damage_after_the_first_pass_is_found_by_a_later_pass() {
        let dir = tempfile::tempdir().unwrap();
        let options = LmdbOptions {
            map_size: 16 << 20,
            fresh_epoch: Epoch(1),
        };
        let journal = JournalOptions {
            bytes_max: 1 << 20,
            durability: Durability::Strict,
        };
        let store = Arc::new(NodeStore::open(dir.path(), &options, journal).unwrap());
        let mut damage = store.tree().damage();
        let interval = Duration::from_millis(1);
        tokio::spawn(run(Arc::clone(&store), interval, Stop::default()));

        // A complete pass removes this file.
        while dir.path().join("unclean-starts").exists() {
            tokio::time::sleep(interval).await;
        }
        assert_eq!(*damage.borrow(), None);

        let path = dir.path().join("data.mdb");
        let mut file = std::fs::File::options().write(true).open(path).unwrap();
        std::io::Write::write_all(&mut file, &vec![0; 1 << 16]).unwrap();
        let found =
            tokio::time::timeout(Duration::from_secs(120), damage.wait_for(Option::is_some));
        assert!(found.await.is_ok());
    }
}
