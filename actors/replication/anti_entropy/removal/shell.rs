//! The shell: removes batches through the shard until none is left. It runs as a task of the anti-entropy actor.

use super::core::rows_of;
use std::time::Duration;
use troupe_base::ids::ShardIndex;
use troupe_base::job;
use troupe_base::limits::ENTROPY_RETRY_MS;
use troupe_shard::{Removal, Shards, Transition};

/// Removes every row of a shard, in batches, and its clock last.
pub(crate) async fn remove(shards: Shards, shard: ShardIndex) {
    // The shard has stopped. The removal resumes after the next start.
    if shards.transition(shard, Transition::Dropped).await.is_err() {
        return std::future::pending().await;
    }
    let mut is_drained = false;
    job::repeat(async move || {
        // An empty removal waits for all staged writes to commit. Otherwise the scan would miss their rows.
        let page = if is_drained { rows_of(&shards, shard) } else { Ok(Vec::new()) };
        let outcome = match page {
            Ok(page) if is_drained && page.is_empty() => match shards.finish_removal(shard).await {
                Ok(()) => return None,
                Err(_) => return std::future::pending().await,
            },
            Ok(page) => {
                shards.remove(shard, Removal::Dropped, page).await.map_err(|error| error.with_source())
            }
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = outcome {
            log::warn!("shard {shard}: cannot remove its rows, retrying: {error}");
            return Some(Duration::from_millis(ENTROPY_RETRY_MS));
        }
        is_drained = true;
        Some(Duration::ZERO)
    })
    .await;
}
