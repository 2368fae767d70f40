//! Shards that nobody has asked for yet are looked through for missing rows in the background.

use std::time::Duration;
use tokio::time::sleep;
use troupe_actors::clock::monotonic_now;
use troupe_actors::ids::ShardIndex;
use troupe_actors::shard::Shards;

/// What takes less time is not paused after.
const SHORT: Duration = Duration::from_millis(1);

/// Between two passes: a shard is to be looked through as soon as another node holds it, too.
const INTERVAL: Duration = Duration::from_secs(1);

/// One after the other, half of the time at most, as requests have others looked through as well. Ends with the runtime.
pub(super) fn look_through_all(shards: Shards) {
    actix_rt::spawn(async move {
        loop {
            for shard in ShardIndex::all() {
                let began = monotonic_now();
                shards.look_through(shard).await;
                let took = began.elapsed();
                if took > SHORT {
                    sleep(took).await;
                }
            }
            sleep(INTERVAL).await;
        }
    });
}
