//! Paces anti-entropy so that it uses only the capacity that client requests leave free.
//!
//! On a node that serves no clients, reads and merges run without delay. On a node that serves
//! clients, they run in small steps. Each step is followed by a delay that is proportional to the
//! step's duration and to the number of client requests that arrived during the step. A busier or
//! slower node therefore repairs more slowly, without needing a setting or a latency baseline. No
//! page of states is delayed for longer than [`ANTI_ENTROPY_PAGE_YIELD_MS_MAX`].

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout_at};
use troupe_base::limits::{
    ANTI_ENTROPY_CHUNK_BYTES, ANTI_ENTROPY_CHUNK_ITEMS, ANTI_ENTROPY_PAGE_YIELD_MS_MAX,
    ANTI_ENTROPY_RESTS_MAX, ANTI_ENTROPY_YIELD_MS,
};
use troupe_shard::{ItemState, States, WriteError};

/// A callback that returns the total number of client requests that this node's replicas have
/// served.
type ClientRequests = Box<dyn Fn() -> u64>;

/// Slows down the anti-entropy reads and merges of one node while the node serves client requests.
pub(super) struct Pace {
    requests: ClientRequests,
    /// The total number of client requests at the last sample.
    seen: Cell<u64>,
    /// The time until which anti-entropy slows down for clients. It is extended whenever a sample
    /// shows new client requests.
    yields_until: Cell<Instant>,
    /// Limits the work in progress while the node serves clients. There are as many permits as a
    /// full chunk has items, so that several small steps can run concurrently.
    permits: Arc<Semaphore>,
}

impl Pace {
    pub(super) fn new(requests: ClientRequests) -> Pace {
        Pace {
            seen: Cell::new(requests()),
            yields_until: Cell::new(Instant::now()),
            requests,
            permits: Arc::new(Semaphore::new(ANTI_ENTROPY_CHUNK_ITEMS)),
        }
    }

    /// Samples the client request count, and extends the slowdown period if the count has changed.
    /// Call this at each tick, so that old requests are not mistaken for recent requests.
    pub(super) fn record_requests(&self) {
        let requests = (self.requests)();
        if requests != self.seen.get() {
            self.seen.set(requests);
            self.yields_until
                .set(Instant::now() + Duration::from_millis(ANTI_ENTROPY_YIELD_MS));
        }
    }

    /// Samples the client request count, and returns whether it has changed within the last
    /// `ANTI_ENTROPY_YIELD_MS`.
    fn has_clients(&self) -> bool {
        self.record_requests();
        Instant::now() < self.yields_until.get()
    }

    /// Runs `read`, which reads about `items` item states, as one paced step. A read takes at most
    /// half of the permits, because it may spend its time waiting for the disk.
    pub(super) async fn read<T>(&self, items: usize, read: impl Future<Output = T>) -> T {
        self.step(items.min(ANTI_ENTROPY_CHUNK_ITEMS / 2), time_limit(), read)
            .await
    }

    /// Passes a page of `states` to `merge`. While the node serves clients, the items are merged in
    /// small paced chunks. Otherwise, or once the page's time limit has passed, the remaining items
    /// are merged in one call. Stops at the first error.
    pub(super) async fn merge(
        &self,
        states: States,
        merge: impl AsyncFn(States) -> Result<(), WriteError>,
    ) -> Result<(), WriteError> {
        let until = time_limit();
        let States {
            clock,
            mut items,
            idempotency_records,
            ..
        } = states;
        if !idempotency_records.is_empty() {
            // Idempotency records are only appended and cause no reads, so they are not paced.
            merge(States {
                idempotency_records,
                ..States::default()
            })
            .await?;
        }

        while !items.is_empty() {
            let yields = self.has_clients() && Instant::now() < until;
            let (length, permits) = if yields {
                chunk_of(&items)
            } else {
                (items.len(), 0)
            };
            let chunk = States::new(clock.clone(), items.drain(..length).collect());
            self.step(permits, until, merge(chunk)).await?;
        }
        Ok(())
    }

    /// Runs `work` as one paced step. If the node has served no clients recently, `work` runs
    /// immediately. Otherwise the step first waits for `permits` permits, but not beyond `until`.
    ///
    /// If client requests arrive during `work`, the permits are released only after a delay. This
    /// slows down later steps without delaying the result of this step.
    async fn step<T>(&self, permits: usize, until: Instant, work: impl Future<Output = T>) -> T {
        if !self.has_clients() {
            return work.await;
        }

        let permits = u32::try_from(permits).unwrap_or(u32::MAX);
        let held = timeout_at(until, Arc::clone(&self.permits).acquire_many_owned(permits)).await;

        let began = Instant::now();
        let before = (self.requests)();
        let result = work.await;

        // If client requests arrived during the work, keep the permits for a time that is
        // proportional to their number.
        let met = u32::try_from((self.requests)().wrapping_sub(before)).unwrap_or(u32::MAX);
        if met > 0 {
            let rested = time_limit()
                .min(Instant::now() + began.elapsed() * met.min(ANTI_ENTROPY_RESTS_MAX));
            tokio::spawn(async move {
                sleep_until(rested).await;
                drop(held);
            });
        }
        result
    }
}

/// Returns the deadline after which a page of states that arrives now is no longer delayed in
/// favour of clients.
fn time_limit() -> Instant {
    Instant::now() + Duration::from_millis(ANTI_ENTROPY_PAGE_YIELD_MS_MAX)
}

/// Returns the number of leading `items` that fit in one merge chunk, and the number of permits
/// that the chunk needs. Each item needs at least one permit, and large items need more in
/// proportion to their size.
fn chunk_of(items: &[ItemState]) -> (usize, usize) {
    let mut length = 0;
    let mut permits = 0;
    for state in items {
        let own = (state.bytes() * ANTI_ENTROPY_CHUNK_ITEMS / ANTI_ENTROPY_CHUNK_BYTES)
            .clamp(1, ANTI_ENTROPY_CHUNK_ITEMS);
        if permits + own > ANTI_ENTROPY_CHUNK_ITEMS {
            break;
        }
        length += 1;
        permits += own;
    }
    (length, permits)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use std::cell::RefCell;
    use std::rc::Rc;
    use tokio::time::sleep;
    use troupe_base::ids::{BucketId, Partition, PartitionKey, SortKey};

    fn page(items: usize, bytes: usize) -> States {
        let partition = Partition::new(BucketId([1; 32]), PartitionKey::new("p").unwrap());
        let state = ItemState::own(partition, SortKey::new("s").unwrap(), vec![0; bytes].into());
        States {
            items: vec![state; items],
            ..States::default()
        }
    }

    /// Merges pages side by side on a node where a merge takes `merge_ms` of the paused clock and
    /// meets `met` requests. Returns when each merge began, and its items.
    async fn merges(
        pages: Vec<States>,
        has_clients: bool,
        met: u64,
        merge_ms: u64,
    ) -> Vec<(u128, usize)> {
        let requests = Rc::new(Cell::new(0));
        let counted = Rc::clone(&requests);
        let pace = Pace::new(Box::new(move || counted.get()));
        requests.set(u64::from(has_clients));
        let began = Instant::now();
        let log = RefCell::new(Vec::new());
        let merge = async |chunk: States| {
            log.borrow_mut()
                .push((began.elapsed().as_millis(), chunk.items.len()));
            sleep(Duration::from_millis(merge_ms)).await;
            requests.set(requests.get() + met);
            Ok(())
        };
        join_all(pages.into_iter().map(|page| pace.merge(page, &merge))).await;
        log.take()
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_without_clients_merges_whole_pages_side_by_side() {
        assert_eq!(
            merges(vec![page(2048, 10); 2], false, 0, 10).await,
            [(0, 2048), (0, 2048)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn chunks_rest_longer_the_more_requests_they_meet() {
        let pages = || vec![page(512, 10), page(256, 10)];
        assert_eq!(
            merges(pages(), true, 0, 10).await,
            [(0, 256), (10, 256), (20, 256)]
        );
        assert_eq!(
            merges(pages(), true, 1, 10).await,
            [(0, 256), (20, 256), (40, 256)]
        );
        assert_eq!(
            merges(pages(), true, 500, 10).await,
            [(0, 256), (40, 256), (80, 256)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn small_repairs_run_side_by_side_and_large_values_alone() {
        assert_eq!(
            merges(vec![page(3, 10); 2], true, 1, 10).await,
            [(0, 3), (0, 3)]
        );
        assert_eq!(
            merges(vec![page(2, 1 << 20)], true, 1, 10).await,
            [(0, 1), (20, 1)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_page_goes_ahead_in_the_end_however_busy_the_node_is() {
        let merged = merges(vec![page(2048, 10); 8], true, 500, 900).await;
        assert_eq!(
            merged.iter().map(|(_, items)| items).sum::<usize>(),
            8 * 2048
        );
        let latest_ms = u128::from(ANTI_ENTROPY_PAGE_YIELD_MS_MAX) + 900;
        assert!(
            merged.iter().all(|(began_ms, _)| *began_ms <= latest_ms),
            "{merged:?}"
        );
    }
}
