//! The state that all machines and clients of a run share: the true time, the random number
//! generator, the oracles, and the first violated invariant.

use crate::clients::Oracles;
use crate::disk::DiskStore;
use crate::network::Network;
use crate::plan::Plan;
use crate::speeds::of_any_magnitude;
use crate::trace;
use crate::turnover::Standing;
use std::cell::{Cell, OnceCell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::clock::WallMs;
use troupe_base::ids::ShardIndex;
use troupe_test_fakes::random::Random;

/// The true time at which every run begins: 1 January 2027.
const FIRST_WALL_MS: u64 = 1_798_761_600_000;

/// The invariants.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Promise {
    NothingPanics,
    /// Also after a crash in the middle of a commit.
    StoreOpens,
    /// No read reports a row as damaged, because no fault changes the content of a row.
    NoDamageIsInvented,
    /// An acknowledged write is on the disks of a write quorum.
    WritesAreDurable,
    /// So is what a read, a poll or a transaction has answered, a request's outcome, and a new key.
    AnswersAreDurable,
    /// A value that was acknowledged or read stays until a token covers it, or it expires.
    ValuesAreKept,
    /// No read returns what such a value has overwritten, what was refused, or what has expired.
    DeadValuesStayDead,
    /// A write has one dot, and a dot has one write.
    WritesHappenOnce,
    /// A token covers what its read has returned. No token or shard clock covers a live value that
    /// its holder lacks.
    ContextsAreTrue,
    /// Counters and digests match the rows, and the index counts the values that are alive.
    CountsAreExact,
    /// A number names one layout version, and all nodes learn of each access key.
    ControlIsAgreed,
    /// The pages of a range hold each key once, in order.
    PagesAreOrdered,
    /// Each takes effect once and as a whole, after those that were answered before it began.
    TransactionsAreSerial,
    /// No job is lost, no lease is given twice, and a finished job does not return.
    JobsAreDone,
    /// No job is taken before its delay or its lease is over, and no lock before its time to live.
    LeasesLast,
    /// A transaction is refused if it does not fit its quota, and only then. It stores nothing.
    QuotasHold,
    /// A graceful restart leaves no outcome of a transaction unknown.
    OutcomesAreKnown,
    /// No node admits credentials that were revoked a minute ago.
    RevocationsHold,
    /// A watch gets ready after a bounded number of pages.
    WatchesCatchUp,
    /// A range poll or a watch learns of the end of each value that reads no longer show.
    ExpiriesAreReported,
    /// A subscriber that has seen what the cluster lacks is told `lost` before anything else.
    LossIsReported,
    /// No other subscriber is, and a copy that peers confirm signs no user out.
    NoLossIsInvented,
    /// A converged cluster serves every call, and needs no operator.
    CallsAreServed,
    /// One fault stops the transactions of the other nodes only briefly.
    TakeoversAreQuick,
    /// Once the cluster is idle, the replicas are equal, and have removed dead data and shards that
    /// have moved away.
    ReplicasConverge,
}

/// A run has these parts, in this order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    Founding,
    /// The plan's faults are injected. Any call may fail.
    Eventful,
    /// All injected faults have ended, but an alarm is still active. Clients make few calls.
    Repairing,
    /// A minute without clients, in which tombstones are collected.
    Converging,
    /// Every call must succeed.
    Converged,
    /// The clients have left.
    Resting,
}

/// What a layout change moves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Moving {
    Shards,
    Leaders,
}

pub(crate) struct Run {
    pub(crate) plan: Plan,
    pub(crate) network: Network,
    pub(crate) oracles: Oracles,
    /// The store that each machine has opened last.
    pub(crate) stores: RefCell<BTreeMap<usize, Arc<DiskStore>>>,
    pub(crate) phase: Cell<Phase>,
    /// The time at which the next injected fault begins or ends.
    pub(crate) next_event_ms: Cell<u64>,
    /// Set while a converged cluster changes its layout. Clients then make calls almost without
    /// delay.
    pub(crate) moving: Cell<Option<Moving>>,
    /// When all nodes of a cluster last woke from a sleep so short that they serve at once. A
    /// single node never sets this, because it needs no peer to know the time.
    pub(crate) short_sleep_end_ms: Cell<Option<u64>>,
    /// Whether the last machine belongs to the cluster. The others always do.
    pub(crate) last_machine: Cell<Standing>,
    /// When the unlucky machine last lost its disk, or got an older one.
    pub(crate) last_loss_ms: Cell<Option<u64>>,
    /// When a salvage on the unlucky machine last marked each shard as having lost data.
    pub(crate) marked_ms: RefCell<BTreeMap<ShardIndex, u64>>,
    /// The first promise that was broken, and how.
    pub(crate) broken: OnceCell<(Promise, String)>,
    now_us: Cell<u64>,
    random: RefCell<Random>,
}

impl Run {
    pub(crate) fn new(plan: Plan, mut random: Random) -> Run {
        Run {
            network: Network::new(random.next(), &plan),
            last_machine: Cell::new(Standing::at_first(&plan)),
            plan,
            oracles: Oracles::default(),
            stores: RefCell::default(),
            phase: Cell::new(Phase::Founding),
            next_event_ms: Cell::new(0),
            moving: Cell::new(None),
            short_sleep_end_ms: Cell::new(None),
            last_loss_ms: Cell::new(None),
            marked_ms: RefCell::default(),
            broken: OnceCell::new(),
            now_us: Cell::new(0),
            random: RefCell::new(random),
        }
    }

    /// The true time from the start of the run to that of the present turn.
    pub(crate) fn now_ms(&self) -> u64 {
        self.now_us() / 1000
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.now_us.get()
    }

    pub(crate) fn true_wall(&self) -> WallMs {
        WallMs(FIRST_WALL_MS + self.now_ms())
    }

    pub(crate) fn advance_us(&self, time_us: u64) {
        self.now_us.set(self.now_us() + time_us);
        trace::set_time(self.now_ms());
    }

    pub(crate) fn is_converged(&self) -> bool {
        self.phase.get() == Phase::Converged
    }

    /// Whether a call that began at `began_ms` may show no expired value. After all nodes of a
    /// cluster have slept briefly, a node must first hear a peer, as `actors/base/design/time.md` says.
    pub(crate) fn hides_on_time(&self, began_ms: u64) -> bool {
        const HEARD_WITHIN_MS: u64 = 3000;
        let has_just_woken = |end_ms| (end_ms..end_ms + HEARD_WITHIN_MS).contains(&began_ms);
        self.plan.hides_on_time() && !self.short_sleep_end_ms.get().is_some_and(has_just_woken)
    }

    /// Whether the unlucky machine has lost data of any shard so far.
    pub(crate) fn has_lost_data(&self) -> bool {
        self.last_loss_ms.get().is_some() || !self.marked_ms.borrow().is_empty()
    }

    /// When the unlucky machine last lost data of `shard`.
    pub(crate) fn last_loss_ms_of(&self, shard: ShardIndex) -> Option<u64> {
        let marked_ms = self.marked_ms.borrow().get(&shard).copied();
        self.last_loss_ms.get().max(marked_ms)
    }

    pub(crate) fn is_moving(&self) -> bool {
        self.moving.get().is_some()
    }

    pub(crate) fn random(&self) -> RefMut<'_, Random> {
        self.random.borrow_mut()
    }

    /// One of `0..bound`.
    pub(crate) fn draw(&self, bound: u64) -> u64 {
        self.random().next() % bound
    }

    /// See [`of_any_magnitude`].
    pub(crate) fn draw_magnitude(&self, range: RangeInclusive<u64>) -> u64 {
        of_any_magnitude(&mut self.random(), range)
    }

    pub(crate) fn pick<T: Copy>(&self, from: &[T]) -> T {
        *self.random().pick(from)
    }

    /// Sleeps for a random time.
    pub(crate) async fn pause(&self, ms_max: u64) {
        tokio::time::sleep(Duration::from_millis(1 + self.draw(ms_max))).await;
    }

    pub(crate) fn note(&self, what: impl Display) {
        trace::note(what);
    }

    pub(crate) fn fail(&self, promise: Promise, how: impl Display) {
        if self.broken.set((promise, how.to_string())).is_ok() {
            self.note(format_args!("broken: {promise:?}: {how}"));
        }
    }
}
