//! How many threads a node runs.

use std::num::NonZeroUsize;
use troupe_config::Config;

/// Cores for each shard thread. Shards take less than half of a node's processor time under any
/// measured load.
const CORES_PER_SHARD_THREAD: usize = 2;

/// The most shard threads by default. All of them feed one committer, and shards take at most twice
/// the committer's processor time. Further threads would only make their batches smaller.
const SHARD_THREADS_DEFAULT_MAX: usize = 4;

/// The threads whose number depends on the machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ThreadCounts {
    pub(super) http: usize,
    pub(super) shards: usize,
}

impl ThreadCounts {
    /// Respects the affinity mask and the processor quota of the cgroup.
    pub(super) fn of(config: &Config) -> ThreadCounts {
        let default = ThreadCounts::for_cores(
            std::thread::available_parallelism().map_or(1, NonZeroUsize::get),
        );
        ThreadCounts {
            http: config.http_workers.map_or(default.http, NonZeroUsize::get),
            shards: config
                .shard_workers
                .map_or(default.shards, NonZeroUsize::get),
        }
    }

    fn for_cores(cores: usize) -> ThreadCounts {
        ThreadCounts {
            http: cores,
            shards: (cores / CORES_PER_SHARD_THREAD).clamp(1, SHARD_THREADS_DEFAULT_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_threads_grow_with_the_cores_from_one_to_a_limit() {
        let shards = [1, 2, 3, 4, 8, 192].map(|cores| ThreadCounts::for_cores(cores).shards);
        assert_eq!(shards, [1, 1, 1, 2, 4, 4]);
    }
}
