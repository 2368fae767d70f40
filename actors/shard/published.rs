//! The part of a shard's state that any thread can read without sending a request to the shard's
//! actor.

use super::acceptor::ShardAcceptor;
use super::clock::Moment;
use super::{ProposalId, Register, RegisterBallot, ReplicaStatus, ShardClock, ShardCore};
use arc_swap::ArcSwap;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;
use troupe_base::change_signal::ChangeSignal;
use troupe_base::ids::WriterId;
use troupe_base::lock;
use troupe_causality::Context;

/// The clock, status and register of one shard, as last published by its actor.
///
/// The actor publishes the clock after a commit and before it responds to the commit's request. It
/// also publishes a clock before it sends the committer any row that was stripped by that clock.
pub(super) struct PublishedShard {
    clock: ArcSwap<PublishedClock>,
    moment: AtomicU64,
    status: ArcSwap<ReplicaStatus>,
    in_progress: Mutex<Vec<WriterId>>,
    register: Mutex<PublishedRegister>,
    finished: AtomicU64,
    /// The number of times that another replica of the shard has reported a data loss.
    peer_losses: AtomicU64,
    /// The id of the last chosen Paxos proposal whose item states this replica has committed.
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

/// A snapshot of one shard's rows, together with the matching shard clock. Another node needs this
/// clock to restore the full contexts of the rows.
pub struct View<T> {
    pub snapshot: T,
    pub clock: Context,
    /// The shard's current writer id at the time of the snapshot.
    pub writer: WriterId,
    /// The time up to which every write of `writer` is either in the snapshot or has been
    /// overwritten.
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

/// The writing side of a [`PublishedShard`], owned by the shard's actor. It remembers what it last
/// published, so that it writes only the shared fields that have changed.
pub(super) struct Publisher {
    shared: Arc<PublishedShard>,
    clock: Arc<PublishedClock>,
    moment: Moment,
    status: ReplicaStatus,
    register_revision: u64,
    /// Notified when the shard's sync status changes. All shards of a node share this signal.
    status_changed: ChangeSignal,
    /// Notified when the shard's register has an accepted proposal that is not finished yet. All
    /// shards of a node share this signal.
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

    /// Publishes the current state of `core`. Must be called after every event, before the event's
    /// effects are executed.
    pub(super) fn publish(&mut self, core: &ShardCore) {
        let clock = core.clock();

        // Publish this before the clock, because a reader that sees a new writer id must also see
        // the in-flight values of the previous writer id.
        let mut in_progress = lock(&self.shared.in_progress);
        in_progress.clear();
        in_progress.extend(core.in_progress());
        drop(in_progress);

        // Publish the register before the status, because a replica that is seen as in sync must
        // already have the registers copied from its peers.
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

        // Usually only the committed time of the current writer id has changed, which needs no
        // allocation.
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

    /// Returns the Paxos register if its promised ballot is exactly `ballot` and that promise is
    /// durable.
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

    /// Takes a snapshot by calling `snapshot`, and returns it with the matching shard clock.
    /// Retries if the clock is replaced in the meantime.
    ///
    /// The current writer id's entry is read before the snapshot is taken, so that it covers no
    /// commit that the snapshot lacks. The other entries must be the same before and after. An
    /// older clock would lack entries that were stripped from the rows, and a newer clock would
    /// cover values that the rows lack.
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
