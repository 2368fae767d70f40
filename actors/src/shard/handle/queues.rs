//! How much waits for the shards.

use super::Shards;

impl Shards {
    /// Requests that wait for their turn, of all shards together, and of the one with the most.
    pub fn waiting(&self) -> (usize, usize) {
        let waiting = self.inner.shards.iter().map(|queue| queue.requests());
        waiting.fold((0, 0), |(sum, most), waiting| (sum + waiting, most.max(waiting)))
    }
}
