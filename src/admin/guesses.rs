//! Slows down the guessing of admin tokens, without locking anybody out.
//!
//! Delaying only the rejections would not help, because an attacker could treat a slow response as
//! a rejection and disconnect. Instead, attempts wait in a queue whether or not their token is
//! correct, and a wrong token delays the next attempt in the queue.

use super::limits::{GUESS_INTERVAL, GUESS_QUEUES};
use std::hash::{BuildHasher, RandomState};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};
use troupe_gateway::edge::ClientNetwork;

/// The queues that throttle authentication attempts on one admin port. The port's connection limit
/// bounds the number of waiting attempts.
#[derive(Default)]
pub struct GuessQueues {
    hasher: RandomState,
    /// For each queue, the earliest time at which its next attempt may proceed. The mutex is fair,
    /// so attempts proceed in arrival order.
    queues: [Mutex<Option<Instant>>; GUESS_QUEUES],
}

impl GuessQueues {
    /// Waits in the queue for the client network `source` until the attempt may be answered.
    ///
    /// If `is_right` is false, the next attempt in the queue is delayed by [`GUESS_INTERVAL`]. This
    /// attempt's own wait does not depend on `is_right`, so timing does not reveal whether the
    /// token is correct.
    pub(super) async fn wait(&self, source: ClientNetwork, is_right: bool) {
        let mut next = self.queues[self.hasher.hash_one(source) as usize % GUESS_QUEUES]
            .lock()
            .await;
        if let Some(next) = *next {
            sleep_until(next).await;
        }
        *next = (!is_right).then(|| Instant::now() + GUESS_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    #[tokio::test(start_paused = true)]
    async fn only_wrong_attempts_delay_the_next_and_hanging_up_gains_nothing() {
        let queues = &GuessQueues::default();
        let source = ClientNetwork::default();
        let began = Instant::now();
        let attempt = |is_right| async move {
            queues.wait(source, is_right).await;
            began.elapsed().as_millis() / GUESS_INTERVAL.as_millis()
        };
        assert_eq!(
            join_all([true, false, false, true, true, false].map(attempt)).await,
            [0, 0, 1, 2, 2, 2]
        );
        assert_eq!(
            [true, false].map(|is_right| attempt(is_right).now_or_never()),
            [None, None]
        );
        assert_eq!(attempt(true).await, 3);
    }
}
