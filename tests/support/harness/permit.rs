//! Limits how many clusters run at a time, because a cluster takes more CPU time than other tests.

use std::num::NonZero;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId, available_parallelism};
use std::time::Duration;

/// The number of nodes that may run per CPU, which amounts to one cluster. A larger cluster also
/// counts as this many nodes.
const NODES_PER_CPU: usize = 3;

/// The factor by which the node limit may be exceeded while the machine is idle, because clusters
/// mostly wait for timers. While at least half a CPU is idle, one more cluster starts after each
/// [`SAMPLE`].
const IDLE_FACTOR: usize = 3;
const SAMPLE: Duration = Duration::from_millis(500);

/// The test and the nodes of each permit.
type Running = Vec<(ThreadId, usize)>;

static RUNNING: Mutex<Running> = Mutex::new(Vec::new());
static ENDED: Condvar = Condvar::new();

/// The permission to run one cluster. [`Cluster::start`](crate::Cluster::start) takes one by
/// itself.
#[derive(Debug)]
pub struct ClusterPermit {
    test: ThreadId,
    nodes: usize,
}

impl ClusterPermit {
    /// Waits until there is room for the nodes. A test that has a permit does not wait, because
    /// that could deadlock.
    pub fn take(nodes: usize) -> ClusterPermit {
        let test = thread::current().id();
        let nodes = nodes.min(NODES_PER_CPU);
        let has_permit = running().iter().any(|(holder, _)| *holder == test);
        let _turn = (!has_permit).then(|| wait_for_room(nodes));
        running().push((test, nodes));
        ClusterPermit { test, nodes }
    }
}

fn running() -> MutexGuard<'static, Running> {
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// No other test gets past this until the result is dropped.
fn wait_for_room(nodes: usize) -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let nodes_max = NODES_PER_CPU * available_parallelism().map_or(1, NonZero::get);
    let wanted = |running: &Running| nodes + running.iter().map(|(_, nodes)| nodes).sum::<usize>();
    loop {
        let idle_before = idle_seconds();
        let waited =
            ENDED.wait_timeout_while(running(), SAMPLE, |running| wanted(running) > nodes_max);
        let (running, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let is_idle = idle_seconds() - idle_before >= SAMPLE.as_secs_f64() / 2.0;
        if wanted(&running)
            <= if is_idle {
                IDLE_FACTOR * nodes_max
            } else {
                nodes_max
            }
        {
            return turn;
        }
    }
}

/// Returns the seconds that the CPUs have spent idle or on low-priority work, summed over all CPUs.
fn idle_seconds() -> f64 {
    const TICKS_PER_SECOND: f64 = 100.0;
    let times = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    // The file begins with: cpu, user, nice, system, idle.
    let ticks = |field| {
        times
            .split_whitespace()
            .nth(field)
            .and_then(|ticks| ticks.parse().ok())
            .unwrap_or(0.0)
    };
    (ticks(2) + ticks(4)) / TICKS_PER_SECOND
}

impl Drop for ClusterPermit {
    fn drop(&mut self) {
        let mut running = running();
        if let Some(at) = running
            .iter()
            .position(|permit| *permit == (self.test, self.nodes))
        {
            running.swap_remove(at);
        }
        ENDED.notify_all();
    }
}
