//! Gives anti-entropy the capacity that clients leave.
//!
//! On a node without clients, its reads and merges run at once. On a node with clients they run in
//! small steps, and rest after each step in proportion to the time that it took and to the requests
//! that met it. So a node that is busier or slower repairs more slowly, without a setting and
//! without a baseline of latency. No page yields for longer than
//! [`ANTI_ENTROPY_PAGE_YIELD_MS_MAX`].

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

/// Returns the number of clients' requests that this node's replicas have served.
type ClientRequests = Box<dyn Fn() -> u64>;

/// Paces the reads and merges of one node.
pub(super) struct Pace {
    requests: ClientRequests,
    /// The last count of requests.
    seen: Cell<u64>,
    /// Until when that count makes anti-entropy yield.
    yields_until: Cell<Instant>,
    /// A permit for each item of a chunk, so that small steps run side by side.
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

    /// Call this at each tick, so that old requests are not taken for recent ones.
    pub(super) fn record_requests(&self) {
        let requests = (self.requests)();
        if requests != self.seen.get() {
            self.seen.set(requests);
            self.yields_until
                .set(Instant::now() + Duration::from_millis(ANTI_ENTROPY_YIELD_MS));
        }
    }

    /// Whether clients were served recently.
    fn has_clients(&self) -> bool {
        self.record_requests();
        Instant::now() < self.yields_until.get()
    }

    /// Reads a page of about `items` states. It takes at most half of the permits, because it may
    /// wait for the disk.
    pub(super) async fn read<T>(&self, items: usize, read: impl Future<Output = T>) -> T {
        self.step(items.min(ANTI_ENTROPY_CHUNK_ITEMS / 2), time_limit(), read)
            .await
    }

    /// Merges a page: whole, or chunk by chunk while there are clients.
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
        } = states;
        if !idempotency_records.is_empty() {
            // They are appended, and read nothing.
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

    /// Runs `work` once it has `permits`, or at `until`. The rest delays the next step and not the
    /// result of this one.
    async fn step<T>(&self, permits: usize, until: Instant, work: impl Future<Output = T>) -> T {
        if !self.has_clients() {
            return work.await;
        }

        let permits = u32::try_from(permits).unwrap_or(u32::MAX);
        let held = timeout_at(until, Arc::clone(&self.permits).acquire_many_owned(permits)).await;

        let began = Instant::now();
        let before = (self.requests)();
        let result = work.await;

        // If clients' requests ran beside the work, the permits stay taken for a while.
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

/// Until when a page that arrives now yields.
fn time_limit() -> Instant {
    Instant::now() + Duration::from_millis(ANTI_ENTROPY_PAGE_YIELD_MS_MAX)
}

/// How many of the first states make a chunk, and the permits that they take.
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
