//! Nodes learn of each step of a layout change at slightly different times. A request that finds
//! two nodes at different steps waits for the slower one, instead of failing.

use crate::limits::LAYOUT_LAG_BACKOFFS_MS;
use std::time::Duration;

/// The backoff state of one request that waits for a node to catch up with a layout change. The
/// total wait is limited to about three seconds.
#[derive(Debug, Default)]
pub struct LayoutLag {
    backoffs_made: usize,
}

impl LayoutLag {
    /// Sleeps for the next backoff delay and returns `true`. Returns `false` immediately if all
    /// delays are used up.
    pub async fn backoff(&mut self) -> bool {
        let Some(delay_ms) = LAYOUT_LAG_BACKOFFS_MS.get(self.backoffs_made) else {
            return false;
        };
        self.backoffs_made += 1;
        // Boxed, so that the future of every request stays small.
        Box::pin(tokio::time::sleep(Duration::from_millis(*delay_ms))).await;
        true
    }

    /// Polls `has_arrived` with backoff until it returns `true`. Returns `false` if the backoff
    /// delays are used up first.
    pub async fn until(&mut self, has_arrived: impl Fn() -> bool) -> bool {
        while !has_arrived() {
            if !self.backoff().await {
                return false;
            }
        }
        true
    }
}
