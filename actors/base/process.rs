//! Process-wide state. The simulator runs several nodes on one thread, and gives each node its own
//! [`ProcessState`].

use crate::clock::{LeaseClock, WallMs, monotonic_now, wall_now};
use crate::cluster_time::{ClusterClock, ClusterTime};
use crate::ids::ShardIndex;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, Instant};

/// Process-wide state, mainly clocks, that any code can read through this module's functions
/// without being passed a handle.
#[derive(Debug, Default)]
pub struct ProcessState {
    lease_clock: OnceLock<LeaseClock>,
    /// The source of the cluster time. Set only if the process runs a node.
    cluster_clock: OnceLock<ClusterClock>,
    /// The shards that a simulation writes to, or `None` for all shards. See [`used_shards`].
    used_shards: Option<Vec<ShardIndex>>,
}

impl ProcessState {
    /// Creates the state of a simulated process whose clients write only to `shards`.
    pub fn using(shards: BTreeSet<ShardIndex>) -> ProcessState {
        ProcessState {
            used_shards: Some(shards.into_iter().collect()),
            ..ProcessState::default()
        }
    }
}

static REAL: LazyLock<ProcessState> = LazyLock::new(ProcessState::default);

thread_local! {
    static SIMULATED: RefCell<Option<Rc<ProcessState>>> = const { RefCell::new(None) };
}

/// Makes the current thread use `state` as its process-wide state, until the next call.
/// [Blocking tasks](crate::blocking) then run inline on this thread. Has no effect without debug
/// assertions.
pub fn simulate(state: Rc<ProcessState>) {
    SIMULATED.set(Some(state));
}

/// Returns the monotonic time plus the time that the machine may have been suspended, as measured
/// by the process's [`LeaseClock`]. Compare the result only with other results of this function.
pub fn lease_now() -> Instant {
    let slept_ms = with(|it| it.lease_clock.get_or_init(LeaseClock::start).slept_ms());
    monotonic_now() + Duration::from_millis(slept_ms)
}

/// Returns the current cluster time. In a process that runs no node, this is the local wall-clock
/// time.
pub fn cluster_time() -> ClusterTime {
    with(|it| it.cluster_clock.get().map(ClusterClock::now)).unwrap_or_else(|| wall_now().into())
}

/// Returns the best estimate of the cluster time ([`ClusterTime::estimate`]). The estimate may be
/// far too early if the clock is wrong; [`ClusterTime::current`] fails in that case.
pub fn cluster_now() -> WallMs {
    cluster_time().estimate
}

/// Fails a request if the node learns during the request that this machine was paused (a VM pause
/// that stopped its clocks).
///
/// The request may have read a stale time. An expiry computed from that time would come too early,
/// and a revocation would miss some credentials.
#[derive(Clone, Copy, Debug)]
pub struct PauseGuard {
    pauses_before: u64,
}

/// The error for a request during which a pause of the machine was detected. The request may have
/// taken effect, with a timestamp that is too early.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("this node was paused, and may have used a stale time for the request: send it again")]
pub struct MachinePaused;

impl PauseGuard {
    /// Creates the guard for a request. Call this before the request first reads the time.
    pub fn begin() -> PauseGuard {
        PauseGuard {
            pauses_before: pauses(),
        }
    }

    /// Fails with `MachinePaused` if `result` is `Ok` and a pause of this machine was detected
    /// since `begin`. An `Err` passes the check, because that error may tell the client that
    /// nothing was stored.
    pub fn check<T, E>(self, result: &Result<T, E>) -> Result<(), MachinePaused> {
        if result.is_ok() && pauses() != self.pauses_before {
            return Err(MachinePaused);
        }
        Ok(())
    }
}

/// Installs `clock` as the process-wide source of [`cluster_time`]. Does nothing if a clock is
/// already installed.
pub fn install_clock(clock: ClusterClock) {
    with(|it| _ = it.cluster_clock.set(clock));
}

/// Returns the shards that background work must visit, in ascending order.
///
/// In a real process, these are all shards. The simulator omits the shards that stay empty, because
/// visiting them would take most of its CPU time.
pub fn used_shards() -> Vec<ShardIndex> {
    with(|it| it.used_shards.clone()).unwrap_or_else(|| ShardIndex::all().collect())
}

/// Returns whether this thread runs a simulated process. A simulated process must not start
/// threads.
pub fn is_simulated() -> bool {
    cfg!(debug_assertions) && SIMULATED.with_borrow(Option::is_some)
}

/// Returns the number of detected pauses of this machine ([`ClusterClock::pauses`]), or zero in a
/// process that runs no node.
fn pauses() -> u64 {
    with(|it| it.cluster_clock.get().map_or(0, ClusterClock::pauses))
}

fn with<T>(read: impl FnOnce(&ProcessState) -> T) -> T {
    if cfg!(debug_assertions)
        && let Some(state) = SIMULATED.with_borrow(Option::clone)
    {
        return read(&state);
    }
    read(&REAL)
}
