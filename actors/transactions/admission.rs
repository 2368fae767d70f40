//! Admission control for the batch writes and transactions of users, before they reach a node's
//! shards.
//!
//! A shard cannot interrupt a write, and the committer and the other replicas receive the writes of
//! many tenants in one message. So users' writes wait here in a fair order, which keeps the later
//! queues short. Small writes, and requests made with an access key's own credentials, never wait
//! here.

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

/// Limits how many medium and large writes of users run concurrently on one node.
pub(crate) struct WriteAdmission {
    medium: FairSemaphore,
    /// Admits one large write at a time.
    large: FairSemaphore,
    /// The earliest time at which the next large write may start, if the node is also serving other
    /// requests.
    next_large: NextLarge,
}

type NextLarge = Arc<Mutex<Option<Instant>>>;

/// A permit for a write that has passed admission control. The write counts as running until the
/// permit is dropped.
#[must_use]
pub struct AdmittedWrite {
    _permit: FairPermit,
    /// For a large write, the shared start time of the next large write, and the delay to set there
    /// on drop. The delay starts when this write ends, so that a slow machine also gets a gap
    /// between large writes.
    delay: Option<(NextLarge, Duration)>,
}

/// The error for a write that has waited too long for admission, at most [`ADMISSION_TIMEOUT_S`].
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
    /// Waits until a write is admitted, and returns its permit. Returns `None` at once if the write
    /// is small or `tenant` is not a user.
    ///
    /// `cost` estimates the write's cost. `requests` returns the number of client requests that
    /// have reached the node's shards so far.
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
                // Estimate again: earlier transactions may have shown meanwhile that the items are
                // large.
                if cost() < LARGE_WRITE_COST_MIN {
                    return AdmittedWrite {
                        _permit: permit,
                        delay: None,
                    };
                }
            }

            let expected = cost();
            let permit = self.large.acquire(tenant, 1, expected as u64).await;
            self.pace(requests).await;
            let delay = Duration::from_millis((expected / LARGE_WRITE_COST_PER_MS) as u64);
            AdmittedWrite {
                _permit: permit,
                delay: Some((Arc::clone(&self.next_large), delay)),
            }
        };

        // Boxed, so that the future of a small write does not contain a timer.
        Box::pin(timeout(Duration::from_secs(ADMISSION_TIMEOUT_S), admitted))
            .await
            .map(Some)
            .map_err(|_| NotAdmitted)
    }

    /// Waits until the delay after the previous large write has passed, so that small requests can
    /// use the shards in between. Returns early if no request arrives for [`LARGE_WRITE_QUIET_MS`].
    ///
    /// Fair queueing alone is not enough: a client that sends its requests one at a time would find
    /// a large write running each time.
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
        if let Some((next_large, delay)) = &self.delay {
            *lock(next_large) = Some(now() + *delay);
        }
    }
}

fn now() -> Instant {
    monotonic_now().into()
}

/// Returns the admission cost of an unconditional batch write: the size of its values, plus a fixed
/// cost per part and per item.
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
