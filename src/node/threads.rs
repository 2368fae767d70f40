//! Chooses how many threads a node runs.

use std::num::NonZeroUsize;
use troupe_config::{Config, HTTP_WORKERS_MAX};

/// The number of CPU cores per shard thread by default. Shards use less than half of a node's CPU
/// time under every measured load.
const CORES_PER_SHARD_THREAD: usize = 2;

/// The maximum number of shard threads by default. All shard threads feed one committer, and
/// together they use at most twice its CPU time. More threads would only make their batches
/// smaller.
const SHARD_THREADS_DEFAULT_MAX: usize = 4;

/// The numbers of HTTP threads and shard threads, whose defaults depend on the machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ThreadCounts {
    pub(super) http: usize,
    pub(super) shards: usize,
}

impl ThreadCounts {
    /// Returns the configured thread counts, or defaults derived from the number of available
    /// cores. That number respects the CPU affinity mask and the cgroup's CPU quota.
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
            http: cores.min(HTTP_WORKERS_MAX),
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
