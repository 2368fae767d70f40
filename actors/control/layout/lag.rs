//! Nodes learn of each step of a layout change at slightly different times. A request that finds
//! two nodes at different steps waits for the slower one, instead of failing.

use crate::limits::LAYOUT_LAG_BACKOFFS_MS;
use std::time::Duration;

/// The bounded wait of one request for a node whose layout may be behind.
#[derive(Debug, Default)]
pub struct LayoutLag {
    backoffs_made: usize,
}

impl LayoutLag {
    /// Pauses before the next attempt. Returns `false` at once if the request has waited enough.
    pub async fn backoff(&mut self) -> bool {
        let Some(delay_ms) = LAYOUT_LAG_BACKOFFS_MS.get(self.backoffs_made) else {
            return false;
        };
        self.backoffs_made += 1;
        // Boxed, so that the future of every request stays small.
        Box::pin(tokio::time::sleep(Duration::from_millis(*delay_ms))).await;
        true
    }

    /// Pauses until `has_arrived`. Returns `false` if the request has waited enough before that.
    pub async fn until(&mut self, has_arrived: impl Fn() -> bool) -> bool {
        while !has_arrived() {
            if !self.backoff().await {
                return false;
            }
        }
        true
    }
}
