//! What a process has only once. The simulator runs several nodes on one thread, and gives each a
//! [`ProcessState`] of its own.

use crate::clock::{LeaseClock, WallMs, monotonic_now, wall_now};
use crate::cluster_time::{ClusterClock, ClusterTime};
use crate::ids::ShardIndex;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, Instant};

/// The clocks that any code may read without a handle.
#[derive(Debug, Default)]
pub struct ProcessState {
    lease_clock: OnceLock<LeaseClock>,
    /// Set if the process runs a node.
    cluster_clock: OnceLock<ClusterClock>,
    /// See [`used_shards`].
    used_shards: Option<Vec<ShardIndex>>,
}

impl ProcessState {
    /// The state of a simulated process whose clients write only to these shards.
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

/// Makes this thread a part of the process with `state`, until the next call.
/// [Blocking jobs](crate::blocking) then run on this thread too. Without debug assertions it has no
/// effect.
pub fn simulate(state: Rc<ProcessState>) {
    SIMULATED.set(Some(state));
}

/// The monotone clock plus all that the process's [`LeaseClock`] takes for suspensions. Compare it
/// only with itself.
pub fn lease_now() -> Instant {
    let slept_ms = with(|it| it.lease_clock.get_or_init(LeaseClock::start).slept_ms());
    monotonic_now() + Duration::from_millis(slept_ms)
}

/// The cluster's time. In a process that runs no node, it is the wall clock.
pub fn cluster_time() -> ClusterTime {
    with(|it| it.cluster_clock.get().map(ClusterClock::now)).unwrap_or_else(|| wall_now().into())
}

/// [`ClusterTime::estimate`]. It may be far too early: see [`ClusterTime::current`].
pub fn cluster_now() -> WallMs {
    cluster_time().estimate
}

/// Keeps a call from succeeding if a pause of this machine is revealed while it runs. What the call
/// has dated would end early, or revoke too little.
#[derive(Clone, Copy, Debug)]
pub struct PauseGuard {
    pauses_before: u64,
}

/// The call may have taken effect, with too early a date.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("this node was paused, and may have served the call by an old time: send it again")]
pub struct MachinePaused;

impl PauseGuard {
    /// Begins a call. It must not have read the time yet.
    pub fn begin() -> PauseGuard {
        PauseGuard {
            pauses_before: pauses(),
        }
    }

    /// Fails if `result` is a success that the client must not get. An error stands, because it
    /// may tell the client that nothing was stored.
    pub fn check<T, E>(self, result: &Result<T, E>) -> Result<(), MachinePaused> {
        if result.is_ok() && pauses() != self.pauses_before {
            return Err(MachinePaused);
        }
        Ok(())
    }
}

/// Makes `clock` the one behind [`cluster_time`], unless the process has one.
pub fn install_clock(clock: ClusterClock) {
    with(|it| _ = it.cluster_clock.set(clock));
}

/// The shards that background work has to visit, ascending. In a real process these are all. The
/// simulator leaves out those that stay empty, which would take most of its processor time.
pub fn used_shards() -> Vec<ShardIndex> {
    with(|it| it.used_shards.clone()).unwrap_or_else(|| ShardIndex::all().collect())
}

/// Whether this thread runs a simulated process, which must start no other thread.
pub fn is_simulated() -> bool {
    cfg!(debug_assertions) && SIMULATED.with_borrow(Option::is_some)
}

/// [`ClusterClock::pauses`]. In a process that runs no node, it is zero.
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
