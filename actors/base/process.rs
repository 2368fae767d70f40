//! What a process has only once. The simulator runs several nodes on one thread, and gives each a
//! [`ProcessState`] of its own.

use crate::clock::LeaseClock;
use crate::cluster_time::ClusterClock;
use crate::ids::ShardIndex;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::{LazyLock, OnceLock};

/// The clocks that any code may read without a handle.
#[derive(Debug, Default)]
pub struct ProcessState {
    pub(crate) lease_clock: OnceLock<LeaseClock>,
    /// Set if the process runs a node.
    pub(crate) cluster_clock: OnceLock<ClusterClock>,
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

/// The shards that background work has to visit, ascending. In a real process these are all. The
/// simulator leaves out those that stay empty, which would take most of its processor time.
pub fn used_shards() -> Vec<ShardIndex> {
    with(|it| it.used_shards.clone()).unwrap_or_else(|| ShardIndex::all().collect())
}

/// Whether this thread runs a simulated process, which must start no other thread.
pub fn is_simulated() -> bool {
    cfg!(debug_assertions) && SIMULATED.with_borrow(Option::is_some)
}

pub(crate) fn with<T>(read: impl FnOnce(&ProcessState) -> T) -> T {
    if cfg!(debug_assertions)
        && let Some(state) = SIMULATED.with_borrow(Option::clone)
    {
        return read(&state);
    }
    read(&REAL)
}
