//! Runs the row check in the background, for shards that no request has used yet.

use std::time::Duration;
use tokio::time::sleep;
use troupe_actors::clock::monotonic_now;
use troupe_actors::ids::ShardIndex;
use troupe_actors::shard::Shards;

/// No pause follows a check that is shorter than this.
const SHORT: Duration = Duration::from_millis(1);

/// The pause between passes. A shard needs its check as soon as it gains another replica.
const INTERVAL: Duration = Duration::from_secs(1);

/// Checks one shard at a time, for at most half of the time, because requests trigger checks too. Ends with the
/// runtime.
pub(super) fn verify_all_shards(shards: Shards) {
    actix_rt::spawn(async move {
        loop {
            for shard in ShardIndex::all() {
                let began = monotonic_now();
                shards.verify_rows(shard).await;
                let took = began.elapsed();
                if took > SHORT {
                    sleep(took).await;
                }
            }
            sleep(INTERVAL).await;
        }
    });
}
