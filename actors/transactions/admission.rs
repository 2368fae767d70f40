//! Lets the batches and transactions of users into a node's shards.
//!
//! A shard cannot interrupt a write, and the committer and the other replicas take writes of many
//! accounts in one message. So users' batches wait here, in a fair order, and the queues behind
//! stay short. A key's own credentials never wait here.

use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};
use troupe_base::clock::monotonic_now;
use troupe_base::limits::{
    ADMISSION_TIMEOUT_S, ADMITTED_COST_MAX, ITEM_COST, LARGE_WRITE_COST_MIN,
    LARGE_WRITE_COST_PER_MS, LARGE_WRITE_QUIET_MS, PART_COST, SMALL_WRITE_COST_MAX,
};
use troupe_base::lock;
use troupe_base::tenant::{FairPermit, FairSemaphore, Tenant};
use troupe_shard::{BatchPart, ItemWrite};

/// The users' writes that run at one node.
pub(crate) struct WriteAdmission {
    medium: FairSemaphore,
    /// One at a time.
    large: FairSemaphore,
    /// When the next large write may begin while the node has other requests.
    next_large: NextLarge,
}

type NextLarge = Arc<Mutex<Option<Instant>>>;

/// Counts a write as running until it is dropped.
#[must_use]
pub struct AdmittedWrite {
    _permit: FairPermit,
    /// The pause after a large write. It counts from the end, so that a slow machine has one too.
    backoff: Option<(NextLarge, Duration)>,
}

/// A write has waited for [`ADMISSION_TIMEOUT_S`].
#[derive(Debug)]
pub(crate) struct NotAdmitted;

impl Default for WriteAdmission {
    fn default() -> WriteAdmission {
        let medium = FairSemaphore::new(ADMITTED_COST_MAX);
        let large = FairSemaphore::new(1);
        WriteAdmission {
            medium,
            large,
            next_large: Arc::default(),
        }
    }
}

impl WriteAdmission {
    /// Waits until a write is admitted. `requests` counts the requests that have reached the node's
    /// shards.
    pub(crate) async fn enter(
        &self,
        tenant: Option<Tenant>,
        cost: impl Fn() -> usize,
        requests: impl Fn() -> u64,
    ) -> Result<Option<AdmittedWrite>, NotAdmitted> {
        let expected = if tenant.is_some_and(Tenant::is_user) {
            cost()
        } else {
            0
        };
        if expected <= SMALL_WRITE_COST_MAX {
            return Ok(None);
        }

        let admitted = async move {
            if expected < LARGE_WRITE_COST_MIN {
                let permit = self.medium.acquire(tenant, expected, expected as u64).await;
                // The transactions before it may have shown that its items are large.
                if cost() < LARGE_WRITE_COST_MIN {
                    return AdmittedWrite {
                        _permit: permit,
                        backoff: None,
                    };
                }
            }

            let expected = cost();
            let permit = self.large.acquire(tenant, 1, expected as u64).await;
            self.pace(requests).await;
            let backoff = Duration::from_millis((expected / LARGE_WRITE_COST_PER_MS) as u64);
            AdmittedWrite {
                _permit: permit,
                backoff: Some((Arc::clone(&self.next_large), backoff)),
            }
        };

        // Boxed, so that a small write carries no timer.
        Box::pin(timeout(Duration::from_secs(ADMISSION_TIMEOUT_S), admitted))
            .await
            .map(Some)
            .map_err(|_| NotAdmitted)
    }

    /// Leaves the shards to small requests between two large writes. A fair order is not enough: a
    /// client that sends one request after the other would find a large write running each time.
    async fn pace(&self, requests: impl Fn() -> u64) {
        let Some(until) = *lock(&self.next_large) else {
            return;
        };

        while now() < until {
            let before = requests();
            sleep_until(until.min(now() + Duration::from_millis(LARGE_WRITE_QUIET_MS))).await;
            let is_quiet = requests() == before;
            if is_quiet {
                return;
            }
        }
    }
}

impl Drop for AdmittedWrite {
    fn drop(&mut self) {
        if let Some((next_large, backoff)) = &self.backoff {
            *lock(next_large) = Some(now() + *backoff);
        }
    }
}

fn now() -> Instant {
    monotonic_now().into()
}

/// The cost of a batch without conditions.
pub(crate) fn cost_of(parts: &[BatchPart]) -> usize {
    let of_write = |write: &ItemWrite| ITEM_COST + write.value.bytes().map_or(0, <[u8]>::len);
    parts
        .iter()
        .map(|part| PART_COST + part.writes.iter().map(of_write).sum::<usize>())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::cell::Cell;
    use troupe_base::clock::{WallMs, simulate_clocks};

    const KEY: Tenant = Tenant::of_key([1; 12]);
    const SECOND: usize = 1000 * LARGE_WRITE_COST_PER_MS;

    #[tokio::test(start_paused = true)]
    async fn a_large_write_of_a_user_holds_up_only_large_writes_of_users() {
        let admission = WriteAdmission::default();
        let user = KEY.user("app", "eve");
        let enter = |tenant, cost: usize| admission.enter(Some(tenant), move || cost, || 0);
        let _running = enter(user, SECOND).await.unwrap();
        for (tenant, cost) in [(KEY, SECOND), (user, 1), (user, LARGE_WRITE_COST_MIN - 1)] {
            assert!(matches!(enter(tenant, cost).now_or_never(), Some(Ok(_))));
        }
        assert!(enter(KEY.user("app", "ann"), SECOND).await.is_err());
        let underestimated = Cell::new(LARGE_WRITE_COST_MIN - 1);
        assert!(
            admission
                .enter(Some(user), || underestimated.replace(SECOND), || 0)
                .await
                .is_err()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn large_writes_are_paced_only_while_other_requests_arrive() {
        simulate_clocks(WallMs(0));
        let admission = WriteAdmission::default();
        let requests = Cell::new(0);
        let is_admitted = async |arrivals: u64| {
            let count = || requests.replace(requests.get() + arrivals);
            let admitted = admission.enter(Some(KEY.user("app", "eve")), || SECOND, count);
            timeout(Duration::from_millis(600), admitted).await.is_ok()
        };
        assert!(is_admitted(1).await && is_admitted(0).await);
        assert!(!is_admitted(1).await && is_admitted(1).await);
    }
}
