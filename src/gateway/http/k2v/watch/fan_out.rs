//! Paces the watches of users that have very many.
//!
//! One write can wake all of a user's watches. Turns alone would let that keep every processor busy, and each thread that
//! serves another user would then wait for the operating system. A watch sends present states, so it loses nothing by waiting.

use crate::http::limits::{FAN_OUT_INTERVAL, FAN_OUT_PAGES, UNPACED_WATCHES_MAX};
use tokio::task::JoinSet;
use tokio::time::sleep;
use troupe_base::account::{Account, FairSemaphore};

thread_local! {
    static PAGES: FairSemaphore = FairSemaphore::new(FAN_OUT_PAGES);
}

/// Waits until a watch of `account` may read a page. `polls` counts the account's polls and watches.
pub(super) async fn pace(account: Account, polls: impl FnOnce() -> u64) {
    if !account.is_user() || polls() <= UNPACED_WATCHES_MAX {
        return;
    }
    // In a task, because a response whose client stalls is not polled, and would keep its permit.
    let (pages, mut turn) = (PAGES.with(FairSemaphore::clone), JoinSet::new());
    turn.spawn(async move {
        let _permit = pages.acquire(Some(account), 1, 1).await;
        sleep(FAN_OUT_INTERVAL).await;
    });
    turn.join_next().await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn only_users_with_many_watches_wait_and_not_for_the_stalled_ones_of_others() {
        let (key, many) = (Account::of_key([1; 12]), || UNPACED_WATCHES_MAX + 1);
        let [ann, eve] = ["ann", "eve"].map(|prefix| key.user("app", prefix));
        let mut stalled: Vec<_> = (0..100 * FAN_OUT_PAGES).map(|_| Box::pin(pace(eve, many))).collect();
        assert!(stalled.iter_mut().all(|page| page.now_or_never().is_none()));
        assert!(pace(key, many).now_or_never().is_some());
        assert!(pace(ann, || UNPACED_WATCHES_MAX).now_or_never().is_some());
        assert!(timeout(10 * FAN_OUT_INTERVAL, pace(ann, many)).await.is_ok());
        assert!(timeout(10 * FAN_OUT_INTERVAL, pace(eve, many)).await.is_err());
    }
}
