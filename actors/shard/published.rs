//! The state of a shard that any thread may read without asking its actor.

use super::acceptor::ShardAcceptor;
use super::clock::Moment;
use super::{ProposalId, Register, RegisterBallot, ReplicaStatus, ShardClock, ShardCore};
use arc_swap::ArcSwap;
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;
use troupe_base::change_signal::ChangeSignal;
use troupe_base::ids::WriterId;
use troupe_base::lock;
use troupe_causality::Context;

/// The clock and status of one shard, as its actor last published them. The actor publishes a clock
/// after a commit and before its answer, and before it hands the committer any row that was
/// stripped by that clock.
pub(super) struct PublishedShard {
    clock: ArcSwap<PublishedClock>,
    moment: AtomicU64,
    status: ArcSwap<ReplicaStatus>,
    in_progress: Mutex<SmallVec<[WriterId; 2]>>,
    register: Mutex<PublishedRegister>,
    finished: AtomicU64,
    /// How often another replica has reported a loss of data.
    peer_losses: AtomicU64,
    /// The last chosen proposal whose states this replica has committed.
    stored_proposal: Mutex<Option<ProposalId>>,
    stored_proposal_changed: ChangeSignal,
}

struct PublishedRegister {
    kept: Register,
    is_promise_stored: bool,
}

impl PublishedRegister {
    fn of(acceptor: &ShardAcceptor) -> PublishedRegister {
        PublishedRegister {
            kept: acceptor.kept().clone(),
            is_promise_stored: acceptor.is_promise_stored(),
        }
    }
}

struct PublishedClock {
    taken_in: Context,
    writer: WriterId,
    committed: AtomicU64,
}

/// A consistent view of one shard: its rows, and the clock that fills them when they are sent to
/// another node.
pub struct View<T> {
    pub snapshot: T,
    pub clock: Context,
    /// The writer id that was minting when the snapshot was taken.
    pub writer: WriterId,
    /// Every dot of `writer` up to this time is in the snapshot, or dead.
    pub committed: u64,
}

impl PublishedClock {
    fn of(clock: &ShardClock) -> PublishedClock {
        PublishedClock {
            taken_in: clock.strips_by().clone(),
            writer: clock.writer(),
            committed: AtomicU64::new(clock.committed()),
        }
    }
}

/// The shard's own end of its [`PublishedShard`]. It remembers what it has published, and so
/// touches only the shared memory that has to change.
pub(super) struct Publisher {
    shared: Arc<PublishedShard>,
    clock: Arc<PublishedClock>,
    moment: Moment,
    status: ReplicaStatus,
    register_revision: u64,
    /// Signals a change of the status. All shards of a node share the channel.
    status_changed: ChangeSignal,
    /// Signals that the register has an open proposal. All shards of a node share it.
    proposal_accepted: Arc<Notify>,
}

impl Publisher {
    pub(super) fn new(
        core: &ShardCore,
        status_changed: ChangeSignal,
        proposal_accepted: Arc<Notify>,
    ) -> Publisher {
        let clock = Arc::new(PublishedClock::of(core.clock()));
        let moment = core.clock().moment();
        let status = core.status();
        let shared = Arc::new(PublishedShard {
            clock: ArcSwap::new(Arc::clone(&clock)),
            moment: AtomicU64::new(moment.0),
            status: ArcSwap::from_pointee(status),
            in_progress: Mutex::default(),
            register: Mutex::new(PublishedRegister::of(core.acceptor())),
            finished: AtomicU64::new(core.clock().finished()),
            peer_losses: AtomicU64::new(0),
            stored_proposal: Mutex::default(),
            stored_proposal_changed: ChangeSignal::default(),
        });

        let register_revision = core.acceptor().revision();
        Publisher {
            shared,
            clock,
            moment,
            status,
            register_revision,
            status_changed,
            proposal_accepted,
        }
    }

    pub(super) fn shared(&self) -> &Arc<PublishedShard> {
        &self.shared
    }

    /// Call this after every event of the core, before running its effects.
    pub(super) fn publish(&mut self, core: &ShardCore) {
        let clock = core.clock();

        // Publish this before the clock: a reader that sees the next writer id must also see the
        // values under way of this one.
        *lock(&self.shared.in_progress) = core.in_progress().collect();

        // Before the status: a replica that is complete has the registers of the others.
        if self.register_revision != core.acceptor().revision() {
            self.publish_register(core.acceptor());
        }
        self.shared
            .finished
            .store(clock.finished(), Ordering::Release);

        if self.status != core.status() {
            self.status = core.status();
            self.shared.status.store(Arc::new(self.status));
            self.status_changed.notify();
        }

        // Mostly only the own entry has changed, which needs no new allocation.
        if self.moment == clock.moment() && self.clock.writer == clock.writer() {
            self.clock
                .committed
                .store(clock.committed(), Ordering::Release);
        } else {
            self.clock = Arc::new(PublishedClock::of(clock));
            self.moment = clock.moment();
            self.shared.clock.store(Arc::clone(&self.clock));
            self.shared.moment.store(self.moment.0, Ordering::Release);
        }
    }

    fn publish_register(&mut self, acceptor: &ShardAcceptor) {
        let register = PublishedRegister::of(acceptor);
        let is_open = register.kept.open.is_some();
        *lock(&self.shared.register) = register;
        self.register_revision = acceptor.revision();
        if is_open {
            self.proposal_accepted.notify_one();
        }
    }
}

impl PublishedShard {
    pub(super) fn register(&self) -> Register {
        lock(&self.register).kept.clone()
    }

    /// The register, if it has durably promised exactly `ballot`.
    pub(super) fn register_if_promised(&self, ballot: RegisterBallot) -> Option<Register> {
        let register = lock(&self.register);
        (register.is_promise_stored && register.kept.promised == ballot)
            .then(|| register.kept.clone())
    }

    pub(super) fn finished(&self) -> u64 {
        self.finished.load(Ordering::Acquire)
    }

    pub(super) fn set_stored_proposal(&self, id: ProposalId) {
        *lock(&self.stored_proposal) = Some(id);
        self.stored_proposal_changed.notify();
    }

    pub(super) async fn proposal_stored(&self, id: ProposalId) {
        let is_stored = || *lock(&self.stored_proposal) == Some(id);
        self.stored_proposal_changed
            .subscribe()
            .wait_for(is_stored)
            .await;
    }

    pub(super) fn count_peer_loss(&self) {
        self.peer_losses.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn peer_losses(&self) -> u64 {
        self.peer_losses.load(Ordering::SeqCst)
    }

    pub(super) fn moment(&self) -> Moment {
        Moment(self.moment.load(Ordering::Acquire))
    }

    pub(super) fn status(&self) -> ReplicaStatus {
        **self.status.load()
    }

    pub(super) fn in_progress(&self) -> BTreeSet<WriterId> {
        lock(&self.in_progress).iter().copied().collect()
    }

    pub(super) fn clock(&self) -> Context {
        let current = self.clock.load();
        let mut clock = current.taken_in.clone();
        clock.raise(current.writer, current.committed.load(Ordering::Acquire));
        clock
    }

    /// Takes a snapshot together with its clock. The own entry is read before the snapshot is
    /// taken, so it covers no commit that the snapshot lacks. The other entries must be the same
    /// before and after: an older clock does not cover what the rows were stripped by, and a newer
    /// one covers values that the rows lack.
    pub(super) fn view<T, E>(&self, snapshot: impl Fn() -> Result<T, E>) -> Result<View<T>, E> {
        loop {
            let before = self.clock.load_full();
            let committed = before.committed.load(Ordering::Acquire);
            let snapshot = snapshot()?;
            if Arc::ptr_eq(&before, &self.clock.load()) {
                let writer = before.writer;
                let mut clock = before.taken_in.clone();
                clock.raise(writer, committed);
                return Ok(View {
                    snapshot,
                    clock,
                    writer,
                    committed,
                });
            }
        }
    }
}
