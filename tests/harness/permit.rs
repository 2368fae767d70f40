//! Limits how many clusters run at a time, because a cluster takes more processor time than other tests.

use std::num::NonZero;
use std::sync::{Condvar, Mutex, PoisonError};
use std::thread::{self, ThreadId, available_parallelism};

/// One cluster a processor. A larger cluster counts as this many nodes too.
const NODES_PER_PROCESSOR: usize = 3;

static RUNNING: Mutex<Vec<(ThreadId, usize)>> = Mutex::new(Vec::new());
static ENDED: Condvar = Condvar::new();

/// The permission to run one cluster. [`Cluster::start`](crate::Cluster::start) takes one by itself.
#[derive(Debug)]
pub struct ClusterPermit {
    test: ThreadId,
    nodes: usize,
}

impl ClusterPermit {
    /// Waits until there is room for the nodes. A test that has a permit does not wait, because that could deadlock.
    pub fn take(nodes: usize) -> ClusterPermit {
        let test = thread::current().id();
        let nodes = nodes.min(NODES_PER_PROCESSOR);
        let nodes_max = NODES_PER_PROCESSOR * available_parallelism().map_or(1, NonZero::get);
        let must_wait = |running: &mut Vec<(ThreadId, usize)>| {
            let taken: usize = running.iter().map(|(_, nodes)| nodes).sum();
            taken + nodes > nodes_max && running.iter().all(|(holder, _)| *holder != test)
        };
        let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        ENDED.wait_while(running, must_wait).unwrap_or_else(PoisonError::into_inner).push((test, nodes));
        ClusterPermit { test, nodes }
    }
}

impl Drop for ClusterPermit {
    fn drop(&mut self) {
        let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(at) = running.iter().position(|permit| *permit == (self.test, self.nodes)) {
            running.swap_remove(at);
        }
        ENDED.notify_all();
    }
}
