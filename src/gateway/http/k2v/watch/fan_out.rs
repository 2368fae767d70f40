//! Limits the fraction of each worker thread's time that the watches of all users can use together.
//!
//! One write can wake thousands of watches, of one user or of many. With fair queueing alone, they
//! could keep every CPU busy, and threads that serve other users would wait for the operating
//! system's scheduler. A watch sends the current state of items, so a delay loses no data.

use crate::http::limits::{FAN_OUT_BURST, FAN_OUT_PAGE_OVERHEAD, FAN_OUT_TIME_DIVISOR};
use futures_util::FutureExt;
use std::cell::Cell;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use troupe_base::tenant::{FairSemaphore, Tenant};

thread_local! {
    /// Serializes the waiting watches of this thread in fair order. The watch that reads the next
    /// page holds the permit.
    static NEXT: FairSemaphore = FairSemaphore::new(1);
    /// The time until which watches have used up their share of this thread. A watch waits while
    /// this is more than `FAN_OUT_BURST` in the future.
    static PAID_AT: Cell<Instant> = Cell::new(Instant::now());
}

/// Waits until a watch of `tenant` may read its next page, and charges it for `last_page`, the
/// thread time spent on its previous page. Returns immediately if the tenant is not a user with
/// temporary credentials.
pub(super) async fn pace(tenant: Tenant, last_page: Duration) {
    if !tenant.is_user() {
        return;
    }

    let next = NEXT.with(FairSemaphore::clone);
    let cost = last_page + FAN_OUT_PAGE_OVERHEAD;
    let mut paced = Box::pin(async move {
        let _permit = next
            .acquire(
                Some(tenant),
                1,
                u64::try_from(cost.as_micros()).unwrap_or(u64::MAX),
            )
            .await;

        let now = Instant::now();
        let paid_at = PAID_AT.get().max(now);
        let wait = (paid_at - now).saturating_sub(FAN_OUT_BURST);
        // The timer would round a wait of zero up to its next millisecond.
        if !wait.is_zero() {
            sleep(wait).await;
        }
        PAID_AT.set(paid_at + cost * FAN_OUT_TIME_DIVISOR);
    });

    if paced.as_mut().now_or_never().is_none() {
        // Wait in a separate task. A response whose client has stalled is not polled, and would
        // never release the permit.
        JoinSet::from_iter([paced]).join_next().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    const KEY: Tenant = Tenant::of_key([1; 12]);

    /// Wakes a watch of each user, and counts those that read at once.
    fn unpaced(users: impl IntoIterator<Item = usize>, last_page: Duration) -> usize {
        let pages = users
            .into_iter()
            .map(|user| pace(KEY.user("app", &user.to_string()), last_page));
        pages.filter_map(FutureExt::now_or_never).count()
    }

    #[tokio::test(start_paused = true)]
    async fn watches_wait_by_what_they_cost_together_however_many_users_have_them() {
        let of_one_user = unpaced([0; 2000], Duration::ZERO);
        assert!((100..2000).contains(&of_one_user), "{of_one_user}");
        assert!(
            pace(KEY, FAN_OUT_BURST).now_or_never().is_some(),
            "a key's own watches never wait"
        );
        sleep(10 * FAN_OUT_BURST).await;
        assert_eq!(unpaced(0..2000, Duration::ZERO), of_one_user);
        sleep(10 * FAN_OUT_BURST).await;
        assert_eq!(unpaced(0..2000, FAN_OUT_BURST), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_user_passes_the_stalled_watches_of_many_others() {
        let page = |user: usize| Box::pin(pace(KEY.user("app", &user.to_string()), Duration::ZERO));
        let mut stalled: Vec<_> = (0..64 * 100).map(|watch| page(watch % 64)).collect();
        stalled.retain_mut(|page| page.now_or_never().is_none());
        assert!(timeout(FAN_OUT_BURST, page(64)).await.is_ok());
        assert!(timeout(FAN_OUT_BURST, page(0)).await.is_err());
    }
}
