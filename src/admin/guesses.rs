//! Slows the guessing of tokens, and locks nobody out.
//!
//! To delay only refusals would achieve nothing: a guesser would take silence for a refusal, and
//! hang up. So attempts wait in a queue, right or wrong, and a wrong one delays the next.

use super::limits::{GUESS_INTERVAL, GUESS_QUEUES};
use std::hash::{BuildHasher, RandomState};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};
use troupe_gateway::edge::ClientNetwork;

/// The attempts that wait at one port. Its connections bound their number.
#[derive(Default)]
pub struct GuessQueues {
    hasher: RandomState,
    /// The earliest time of each queue's next attempt. The lock is fair.
    queues: [Mutex<Option<Instant>>; GUESS_QUEUES],
}

impl GuessQueues {
    /// Returns when the attempt may be answered. The wait does not depend on `is_right`.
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
