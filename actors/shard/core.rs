//! The state machine of one shard.
//!
//! Every change of rows takes the same three steps, whether it is a client's write, a merge of
//! another replica's states or a removal:
//!
//! 1. **Stage** ([`ShardCore::stage`] and its siblings). The core computes the new states, or
//!    refuses. A refusal leaves no trace.
//! 2. **Submit** ([`Event::Submit`]). The new states enter the overlay and go to the committer. A
//!    client's write also goes to the other replicas.
//! 3. **Answer** ([`Event::Persisted`], [`Event::PeerAnswered`]). The request is answered once its
//!    quorum is durable or can no longer be reached.

use super::acceptor::{ReadIdempotencyState, ShardAcceptor, read_for_leader};
use super::changes::{Changes, RecentChanges};
use super::dots::Dots;
use super::in_flight::{InFlightBatch, InFlightBatches, Quorum, QuorumStatus};
use super::overlay::{Overlay, decode_uncommitted};
use super::pollers::Pollers;
use super::staged::row_bytes;
use super::sync_state::{ReplicaStatus, SyncState, Transition};
use super::tombstones::{CollectionHorizon, may_collect};
use super::write::{quota_charge, sorted_by_item};
use super::{
    BatchId, Effect, Event, Fence, ItemState, ItemWrite, PollError, Quota, ReadItem, ReadRow,
    Register, RegisterPromise, RegisterReply, RegisterRequest, Removal, RequestId, ShardClock,
    ShardLimits, Staged, States, UnknownCause, WriteError, WritePlan, WrittenVersion,
};
use bytes::Bytes;
use std::collections::BTreeSet;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::{ItemKey, NodeId, Partition, PartitionHash, ShardIndex, SortKey, WriterId};
use troupe_base::knob::Knob;
use troupe_base::limits::{
    BATCH_BYTES_MAX, SHARD_BYTES_IN_FLIGHT_MAX, SHARD_POLLERS_MAX, SHARD_WRITES_IN_FLIGHT_MAX,
};
use troupe_causality::{Context, Dot, Item, SeenMarker};
use troupe_control::layout::Layout;
use troupe_store::committer::PersistError;
use troupe_store::range::KeyRange;
use troupe_store::schedule::ScheduleKey;
use troupe_store::totals::Growth;
use troupe_store::{Epoch, SequenceNumber, ShardMeta, ShardState, StoredItem, Write};

/// The decisions of one shard.
///
/// The caller passes in the time, a seed for randomness, and a function that reads stored items.
#[derive(Clone, Debug)]
pub struct ShardCore {
    shard: ShardIndex,
    /// The node that holds this replica.
    node: NodeId,
    limits: ShardLimits,
    dots: Dots,
    clock: ShardClock,
    sync_state: SyncState,
    horizon: CollectionHorizon,
    acceptor: ShardAcceptor,
    /// The uncommitted batch in which a sole replica accepts and stores a proposal. Only its commit
    /// chooses the proposal, so until then no write may carry its states to a replica of a newer
    /// layout version.
    unchosen: Option<BatchId>,
    overlay: Overlay,
    in_flight: InFlightBatches,
    next_batch: BatchId,
    fence: Fence,
    pollers: Pollers,
    recent: RecentChanges,
    tick_is_scheduled: bool,
}

/// Events and queries.
impl ShardCore {
    /// Opens the replica of a shard on `node`.
    ///
    /// `meta` is the shard's stored row, `epoch` the store's current epoch, and `fence` the fence
    /// of the first batch. `seed` generates further writer ids within the epoch: it is
    /// unpredictable in production and fixed in a simulation.
    pub fn open(
        shard: ShardIndex,
        node: NodeId,
        meta: Option<ShardMeta>,
        epoch: Epoch,
        limits: ShardLimits,
        fence: Fence,
        seed: [u8; 32],
    ) -> ShardCore {
        let dots = Dots::open(shard, meta.as_ref(), epoch, limits, seed);
        let (stored, state, collected_upto) = match meta {
            Some(meta) => (meta.clock, meta.state, meta.collected_upto),
            None => (Context::empty(), ShardState::Live, SequenceNumber(0)),
        };
        let clock = ShardClock::open(
            stored,
            dots.writer(),
            dots.committed_before(),
            dots.writers(),
        );
        let recent = RecentChanges::new(dots.newest(), limits.recent_changes_max);

        ShardCore {
            shard,
            node,
            limits,
            dots,
            clock,
            sync_state: SyncState::new(state),
            horizon: CollectionHorizon::new(collected_upto, limits.tombstone_delay_ms),
            acceptor: ShardAcceptor::default(),
            unchosen: None,
            overlay: Overlay::default(),
            in_flight: InFlightBatches::default(),
            next_batch: BatchId(0),
            fence,
            pollers: Pollers::default(),
            recent,
            tick_is_scheduled: false,
        }
    }

    /// Restores the stored register of a shard that was just opened.
    pub(crate) fn restore_register(&mut self, stored: Register) {
        self.clock.finished_up_to(stored.finished_time());
        self.acceptor = ShardAcceptor::new(stored);
    }

    /// Handles one event.
    pub fn step(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        match event {
            Event::Submit { request, staged } => self.submit(request, staged, &mut effects),
            Event::Persisted {
                batch,
                result: Ok(()),
            } => self.persisted(batch, &mut effects),
            Event::Persisted {
                batch,
                result: Err(error),
            } => self.refused(batch, &error, &mut effects),
            Event::StoreRow if self.has_row_to_store() => {
                self.persist(Vec::new(), self.local_batch(), &mut effects);
            }
            Event::StoreRow => {}

            Event::PeerAnswered {
                batch,
                peer,
                durable,
            } => {
                self.in_flight.peer_answered(batch, peer, durable);
                self.answer_if_decided(batch, &mut effects);
            }
            Event::PeerLostData { peer } => {
                for batch in self.in_flight.peer_lost_data(peer) {
                    self.answer_if_decided(batch, &mut effects);
                }
            }

            // A round with a copy that has since been removed proves nothing about this copy.
            Event::RepairStored(end) if !self.clock.is_of_this_copy(end.began) => {}
            Event::RepairStored(end) => {
                self.acceptor.copy(&end.register);
                self.clock.repair_is_stored(&end);
            }
            Event::Transition(transition) => self.transition(transition),
            Event::Distrusted => self.reset(SyncState::lose_clock),

            Event::AllowCollection {
                upto,
                is_sole_replica,
            } => {
                self.horizon.raise(upto);
                if is_sole_replica {
                    self.clock.close_ended_writers();
                }
            }
            Event::TombstonesOverdue { time, read_set } => {
                self.clock.cover_by_majority(time, self.node, &read_set);
            }
            Event::Removed => {
                self.acceptor.clear();
                self.reset(SyncState::removed);
            }

            Event::Tick => self.tick(&mut effects),
            Event::Subscribe { poll, watched } => self.pollers.add(poll, watched),
            Event::Unsubscribe { poll } => self.pollers.remove(poll),
        }

        self.assert_invariants();
        effects
    }

    fn assert_invariants(&self) {
        let is_writing = || self.in_flight.newest_unstored().is_some();
        assert_eq!(
            self.clock.writer(),
            self.dots.writer(),
            "the clock follows the writer id"
        );
        assert!(
            self.clock.committed() <= self.dots.newest_time(),
            "only minted dots are committed"
        );
        debug_assert!(
            self.overlay.is_empty() || is_writing(),
            "the overlay holds only uncommitted states"
        );
        debug_assert!(
            self.unchosen
                .is_none_or(|id| self.in_flight.is_unstored(id)),
            "an unchosen proposal awaits its commit"
        );
        debug_assert!(
            self.tick_is_scheduled || !self.in_flight.await_peers(),
            "a wait for peers times out"
        );
        debug_assert!(
            self.acceptor
                .pending_batch()
                .is_none_or(|id| self.in_flight.is_unstored(id)),
            "a pending register awaits its commit"
        );

        self.acceptor.assert_invariants();
        self.in_flight.assert_invariants();
        self.pollers.assert_invariants();
        self.recent.assert_invariants();
    }

    /// Checks that one more poller may subscribe.
    ///
    /// # Errors
    /// [`PollError::TooMany`].
    pub fn admit_poller(&self) -> Result<(), PollError> {
        if self.pollers.len() < SHARD_POLLERS_MAX {
            Ok(())
        } else {
            Err(PollError::TooMany)
        }
    }

    /// The number of subscribed pollers.
    pub fn poller_count(&self) -> usize {
        self.pollers.len()
    }

    /// The changes in a range since `marker`, and a new marker that any snapshot taken from now on
    /// covers.
    ///
    /// # Errors
    /// [`PollError::MarkerExpired`].
    pub fn changes(
        &self,
        now: WallMs,
        partition: PartitionHash,
        range: &KeyRange,
        marker: &SeenMarker,
    ) -> Result<Changes, PollError> {
        let changes = self.recent.since(&self.dots, partition, range, marker);
        if !marker.is_lasting() && self.horizon.expires(now, marker, &changes) {
            return Err(PollError::MarkerExpired);
        }
        Ok(changes)
    }

    /// Whether the shard's stored row or register is out of date. Item rows written from now on may
    /// rely on what it lacks.
    pub fn has_row_to_store(&self) -> bool {
        self.is_row_dirty() || self.acceptor.is_dirty()
    }

    /// The register, with everything that this replica has answered to a leader or copied from
    /// another replica.
    pub fn register(&self) -> &Register {
        self.acceptor.kept()
    }

    pub(super) fn acceptor(&self) -> &ShardAcceptor {
        &self.acceptor
    }

    fn is_row_dirty(&self) -> bool {
        self.dots.is_dirty()
            || self.clock.is_dirty()
            || self.sync_state.is_dirty()
            || self.horizon.is_dirty()
    }

    pub fn clock(&self) -> &ShardClock {
        &self.clock
    }

    /// The writer ids with values in flight, ascending. No comparison sees these values yet, but
    /// some replica will store them.
    pub fn in_progress(&self) -> impl Iterator<Item = WriterId> {
        self.in_flight.writers()
    }

    /// Whether a request or a comparison is waiting for the answers of other replicas. If not,
    /// their answers have no effect yet.
    pub fn awaits_answers(&self) -> bool {
        self.in_flight.await_answers()
    }

    /// Whether this replica is complete, and if not, why.
    pub fn status(&self) -> ReplicaStatus {
        self.sync_state.status()
    }

    /// A replica that has finished receiving the shard mints under a new writer id. A node that
    /// still used an older layout version did not count this node as a replica, so it may have
    /// taken the old writer id for an ended one and closed it. By now every node knows the version
    /// that gave this node the shard. A `Clockless` replica may have been receiving the shard too.
    fn transition(&mut self, transition: Transition) {
        let before = self.status().state;
        self.sync_state.apply(transition);
        let is_received = matches!(before, ShardState::Receiving | ShardState::Clockless)
            && self.status().state == ShardState::Live;
        if is_received {
            self.retire_writer();
        }
    }

    /// Starts over with an empty clock, as if this node had never held the shard, and keeps the
    /// rows that exist. This follows the removal of the shard, or the loss of an unknown part of
    /// it: what the old clock covered is missing, not dead.
    fn reset(&mut self, cause: fn(&mut SyncState)) {
        self.dots.retire();
        self.clock.reset(self.dots.writer());
        self.clock.mark_dirty();
        cause(&mut self.sync_state);
        // Range polls will see the rows that anti-entropy brings back, but not the tombstones that
        // were collected by then.
        self.horizon.raise(SequenceNumber(self.dots.newest_time()));
    }

    fn retire_writer(&mut self) {
        self.dots.retire();
        self.clock.writer_begins(self.dots.writer());
    }

    /// Gives the clock the new writer id, if staging has retired the old one.
    fn sync_writer(&mut self) {
        if self.dots.writer() != self.clock.writer() {
            self.clock.writer_begins(self.dots.writer());
        }
    }
}

/// Step 1: staging.
impl ShardCore {
    /// Stages a client's writes on top of the stored items that `read` returns. [`Event::Submit`]
    /// must be the next event.
    ///
    /// # Errors
    /// [`WriteError`]. Nothing was applied.
    pub fn stage(
        &mut self,
        now: WallMs,
        writes: &[ItemWrite],
        plan: WritePlan,
        read: ReadItem<'_, '_>,
    ) -> Result<Staged, WriteError> {
        let WritePlan {
            layout,
            quota,
            wants_item_versions,
            expiry_time,
        } = plan;
        self.admit_write(&layout)?;
        let mut staged = Staged {
            is_write: true,
            ..self.empty_staged(Some(layout))
        };
        if staged.batch.quorum.has_peers() && self.builds_on_unchosen(writes) {
            return Err(WriteError::Overloaded);
        }

        staged.batch.dots.reserve_exact(writes.len());
        if wants_item_versions {
            staged.item_versions = vec![WrittenVersion::default(); writes.len()].into();
        }
        let applied = self.apply_writes(now, expiry_time, writes, quota, read, Some(&mut staged));
        // A write that is refused may have retired the writer id too.
        self.sync_writer();
        applied?;

        staged
            .batch
            .writers
            .extend(staged.batch.dots.iter().map(|(dot, _)| dot.writer));
        Ok(staged)
    }

    /// Whether one of the items may hold states of a proposal that is not chosen yet.
    fn builds_on_unchosen(&self, writes: &[ItemWrite]) -> bool {
        let is_changed_since =
            |write: &ItemWrite| self.overlay.batch_of(&write.key()) >= self.unchosen;
        self.unchosen.is_some() && writes.iter().any(is_changed_since)
    }

    /// A dry run of [`ShardCore::stage`]. Returns how much of the bucket's quota the writes need.
    ///
    /// # Errors
    /// The error that [`ShardCore::stage`] would return.
    pub fn check(
        &mut self,
        now: WallMs,
        writes: &[ItemWrite],
        plan: &WritePlan,
        read: ReadItem<'_, '_>,
    ) -> Result<Growth, WriteError> {
        self.admit_write(&plan.layout)?;
        let applied = self.apply_writes(now, plan.expiry_time, writes, plan.quota, read, None);
        self.sync_writer();
        applied
    }

    /// Stages the merge of another replica's states into the stored items that `read` returns.
    /// [`Event::Submit`] must be the next event. The caps on an item never refuse a merge, and an
    /// item that the merge does not change is not stored again.
    ///
    /// # Errors
    /// [`WriteError`]. Nothing was applied.
    pub fn stage_merge(
        &mut self,
        now: WallMs,
        states: &States,
        read: ReadRow<'_, '_>,
    ) -> Result<Staged, WriteError> {
        self.merge_states(now, states, None, read)
    }

    /// Stages the states that a leader has decided. They are merged, and the whole results go to
    /// the other replicas as those of a write do. The request is answered once a majority of each
    /// live layout version has them.
    ///
    /// # Errors
    /// As [`ShardCore::stage_merge`].
    pub fn stage_decided(
        &mut self,
        now: WallMs,
        states: &States,
        layout: Layout,
        read: ReadRow<'_, '_>,
    ) -> Result<Staged, WriteError> {
        self.admit_write(&layout)?;
        let mut staged = self.merge_states(now, states, Some(layout), read)?;
        staged.batch.quorum.require_majority();
        Ok(staged)
    }

    /// Stages a leader's request: this is the acceptor's part in Paxos. The reply is valid once
    /// [`Effect::Answer`] reports success. [`Event::Submit`] must be the next event.
    ///
    /// The acceptor decides what the request does to the register. This function adds what needs the
    /// rest of the shard: the rows that a promise reports, and the commit that a reply waits for.
    ///
    /// | request | the register | reply |
    /// |---|---|---|
    /// | any, below the promised ballot | stays | `Rejected` |
    /// | Prepare | promises the ballot | `Promised`, with the rows and outcomes that it asks for |
    /// | Prepare with an offer, where those would be no news to the leader | accepts the offer | `Accepted` |
    /// | Accept | accepts the proposal | `Accepted` |
    /// | Accept at a sole replica | accepts it, and closes it in the commit of its items | `Finished` |
    ///
    /// No reply may state what a crash could undo. If the register has promised ballot 8 in a batch
    /// that is not on disk yet, a second Prepare for 8 changes nothing, but waits for that batch.
    /// Otherwise the replica could restart with ballot 7, and accept what it has promised to reject.
    /// In the same way, a promise waits for the commit of each uncommitted row that it reports.
    ///
    /// `is_sole` says that the leader is this node, and that its layout has no other replica. The
    /// replica then stores a proposal in the commit that accepts it. As for reads, it counts as
    /// complete unless it is known to have lost rows. `unlisted` is [`super::HeadScan::unlisted`]
    /// for the request's ranges, from the snapshot of `read`.
    ///
    /// # Errors
    /// [`WriteError`]. Nothing was promised or accepted. A replica that has lost data refuses until
    /// it has the others' registers, because it may have promised more than it remembers.
    pub fn stage_register(
        &mut self,
        now: WallMs,
        request: &RegisterRequest,
        is_sole: bool,
        read: ReadRow<'_, '_>,
        read_idempotency_state: ReadIdempotencyState<'_>,
        unlisted: Option<&[ItemKey]>,
    ) -> Result<(Staged, RegisterReply), WriteError> {
        self.admit_batch()?;
        let status = self.status();
        if is_sole && status.is_clockless() {
            return Err(WriteError::DataLost);
        }
        if self.sync_state.is_dropping() || (status.is_recovering() && !is_sole) {
            return Err(WriteError::NoCoordinator);
        }

        let mut staged = self.empty_staged(None);
        let mut register = match self.acceptor.after(request) {
            Ok(register) => register,
            Err(promised) => return Ok((staged, RegisterReply::Rejected(promised))),
        };
        // The reply builds on the uncommitted changes of the register, so it waits for them.
        staged.after = self.acceptor.pending_batch();

        let is_in_sync = status.may_vote() || is_sole;
        let reply = match request {
            // A sole replica is a majority, so whatever it accepts is chosen.
            RegisterRequest::Accept { id, proposal, .. } if is_sole && register.accepted == *id => {
                let merged = self.merge_states(now, &proposal.states, None, read)?;
                staged = Staged {
                    after: merged.after.max(staged.after),
                    ..merged
                };
                register.open = None;
                RegisterReply::Finished
            }
            RegisterRequest::Accept { .. } => RegisterReply::Accepted { is_in_sync },
            RegisterRequest::Prepare {
                finished,
                items,
                ids,
                offer,
                ..
            } => {
                // The overlay is newer than the snapshot. A leader that saw only the snapshot could
                // find a lock free that its own last proposal has taken.
                let bytes_max = self.limits.proposal_bytes_max;
                let rows =
                    read_for_leader(items, ids, bytes_max, read_idempotency_state, |query| {
                        Ok(match &self.await_uncommitted(&query.key, &mut staged) {
                            Some(encoded) => query.answer(decode_uncommitted(encoded)),
                            None => query.answer(read(&query.key)?.unwrap_or_default().item),
                        })
                    })?;
                let has_unlisted_keys =
                    !unlisted.is_some_and(|keys| self.are_being_deleted(keys, &mut staged));

                let clock = self.clock.advertised();
                let finished_time = self.clock.finished();
                let promise =
                    RegisterPromise::new(register.clone(), *finished, finished_time, rows, clock);
                let promise = RegisterPromise {
                    is_in_sync,
                    has_unlisted_keys,
                    ..promise
                };

                // The leader has evaluated the offer on its own rows. That result stands if this
                // replica has nothing newer, which saves the round of Accept. A promise that was cut
                // to size says nothing of the rows after the cut.
                let is_whole = promise.items.len() == items.len()
                    && promise.idempotency_records.len() == ids.len();
                match offer {
                    Some(offer) if is_whole && promise.tells_nothing_new(*finished) => {
                        register.join(offer);
                        RegisterReply::Accepted { is_in_sync }
                    }
                    _ => RegisterReply::Promised(Box::new(promise)),
                }
            }
        };

        // A request that leaves the register as it is stored costs no commit.
        if register != self.acceptor.current() || self.acceptor.is_dirty() {
            staged.batch.bytes += register.bytes();
            self.admit_bytes(staged.batch.bytes)?;
            let grows = register.open.is_some() && request.grows();
            staged.register = Some(Box::new((register, grows)));
            staged.chooses_proposal = reply == RegisterReply::Finished;
        }

        debug_assert!(
            staged.needs_committer() || staged.after >= self.acceptor.pending_batch(),
            "a reply waits for the register that it builds on"
        );
        debug_assert!(
            staged.needs_committer() || staged.after.is_some() || self.acceptor.is_promise_stored(),
            "only a durable promise is answered at once"
        );
        Ok((staged, reply))
    }

    /// Like [`ShardCore::uncommitted`], and has the answer to `staged` wait for the item's commit.
    fn await_uncommitted(&self, key: &ItemKey, staged: &mut Staged) -> Option<Bytes> {
        staged.after = staged.after.max(self.overlay.batch_of(key));
        self.uncommitted(key)
    }

    /// Whether uncommitted batches delete all these items. The leader's last take may still be on
    /// its way to this disk.
    fn are_being_deleted(&self, keys: &[ItemKey], staged: &mut Staged) -> bool {
        keys.iter().all(|key| {
            self.await_uncommitted(key, staged)
                .is_some_and(|item| decode_uncommitted(&item).is_tombstone())
        })
    }

    /// Stages the removal of rows, and skips those that may not be removed or have a write in
    /// flight. [`Event::Submit`] must be the next event. The request is answered once every batch
    /// staged before it is stored. So a shard that is [`ShardState::Dropping`] stores no more items
    /// after it has answered the removal of no rows.
    ///
    /// # Errors
    /// [`WriteError`]. Nothing was applied.
    pub(crate) fn stage_removal(
        &mut self,
        now: WallMs,
        why: Removal,
        rows: &[(Partition, SortKey)],
        read: ReadRow<'_, '_>,
    ) -> Result<Staged, WriteError> {
        if !rows.is_empty() {
            self.admit_batch()?;
        }

        let clock = self.clock.advertised();
        let mut staged = Staged {
            after: self.in_flight.newest_unstored(),
            ..self.empty_staged(None)
        };

        for (partition, sort_key) in rows {
            let key = ItemKey {
                partition: partition.hash,
                sort_key: sort_key.clone(),
            };
            if self.overlay.get(&key).is_some() {
                continue;
            }
            let Some(old) = read(&key)? else { continue };
            let is_removable = match why {
                Removal::Collected => {
                    !self.sync_state.is_dropping()
                        && may_collect(&old.item, old.changed, self.horizon.upto(), &clock)
                }
                Removal::Dropped => self.sync_state.is_dropping(),
            };
            if !is_removable {
                continue;
            }

            let changed = self.dots.mint_sequence_number(now);
            let partition = partition.clone();
            let sort_key = sort_key.clone();
            let put = Write::put_item(
                partition,
                sort_key,
                SequenceNumber(changed.time),
                &old.item,
                &Item::empty(),
            );
            staged.batch.bytes += put.bytes();
            staged.writes.push(put);
            staged.batch.emptied.insert(key.clone());
            staged.batch.dots.push((changed, key));
        }

        if why == Removal::Collected && staged.needs_committer() {
            self.clock.require_stored();
        }
        Ok(staged)
    }

    /// Stages the deletion of the values that are due at `upto` in the items that `due` names.
    /// [`Event::Submit`] must be the next event. `due` are rows of the stored schedule, each with
    /// its partition. No other replica is told: each has its own schedule. An item whose row is not
    /// due yet is stored again as it is, which only wakes its subscribers.
    ///
    /// # Errors
    /// [`WriteError`]. Nothing was applied.
    pub(crate) fn stage_expiry(
        &mut self,
        now: WallMs,
        upto: WallMs,
        due: &[(Partition, ScheduleKey)],
        read: ReadRow<'_, '_>,
    ) -> Result<Staged, WriteError> {
        self.admit_batch()?;
        let mut staged = self.empty_staged(None);
        if self.sync_state.is_dropping() {
            return Ok(staged);
        }

        let mut handled = BTreeSet::new();
        for (partition, ScheduleKey { at, item: key }) in due {
            // An item whose values expire at different times has several rows in the schedule.
            if !handled.insert(key) {
                continue;
            }

            let uncommitted = self.uncommitted(key);
            let old = match &uncommitted {
                Some(encoded) => decode_uncommitted(encoded),
                None => read(key)?.unwrap_or_default().item,
            };

            let mut new = old.clone();
            let has_expired = new.expire(upto);
            if !has_expired && uncommitted.is_some() {
                continue;
            }

            staged.batch.bytes += row_bytes(partition, &key.sort_key, &new);
            self.admit_bytes(staged.batch.bytes)?;
            let changed = self.dots.mint_sequence_number(now);
            let mut put = Write::put_item(
                partition.clone(),
                key.sort_key.clone(),
                SequenceNumber(changed.time),
                &old,
                &new,
            );
            // The due row is removed in any case, so that every pass makes progress.
            if at.is_due(upto) {
                put.unschedule(*at);
            }

            if new.sibling_count() == 0 {
                staged.batch.emptied.insert(key.clone());
            }
            staged.writes.push(put);
            staged.batch.dots.push((changed, key.clone()));
        }
        Ok(staged)
    }

    /// The bytes of the new states that are not stored yet.
    pub(super) fn bytes_in_flight(&self) -> usize {
        self.in_flight.bytes()
    }

    fn admit_batch(&self) -> Result<(), WriteError> {
        if self.in_flight.len() < Knob::ShardWritesInFlight.or(SHARD_WRITES_IN_FLIGHT_MAX) {
            Ok(())
        } else {
            Err(WriteError::Overloaded)
        }
    }

    /// New states stay in memory until they are stored. A request is always admitted if nothing
    /// else is in flight.
    fn admit_bytes(&self, bytes: usize) -> Result<(), WriteError> {
        let in_flight = self.in_flight.bytes();
        let fits = in_flight == 0 || in_flight + bytes <= SHARD_BYTES_IN_FLIGHT_MAX;
        if fits {
            Ok(())
        } else {
            Err(WriteError::Overloaded)
        }
    }

    fn admit_write(&mut self, layout: &Layout) -> Result<(), WriteError> {
        self.admit_batch()?;
        if !layout.is_replica(self.node, self.shard) || self.sync_state.is_dropping() {
            return Err(WriteError::NotHere);
        }
        if layout.is_sole_replica(self.node, self.shard) {
            self.clock.close_ended_writers();
        }
        Ok(())
    }

    /// Applies the writes item by item, adds the new states to `staged` unless this is a dry run,
    /// and returns the quota that they need (zero if there is no quota).
    ///
    /// Each item is read once, however often the request names it, and its old state is dropped
    /// before the next item is read. The first refusal ends the request. The dots that were minted
    /// for it are never used again.
    fn apply_writes(
        &mut self,
        now: WallMs,
        expiry_time: ClusterTime,
        writes: &[ItemWrite],
        quota: Option<Quota>,
        read: ReadItem<'_, '_>,
        mut staged: Option<&mut Staged>,
    ) -> Result<Growth, WriteError> {
        let sorted = sorted_by_item(writes);
        let items = sorted.chunk_by(|(_, a), (_, b)| {
            a.partition.hash == b.partition.hash && a.sort_key == b.sort_key
        });

        let mut bytes = 0;
        let mut growth = Growth::default();
        for (index, item_writes) in items.enumerate() {
            let (first_at, first) = item_writes[0];
            let ItemWrite {
                partition,
                sort_key,
                ..
            } = first;
            let key = first.key();
            let uncommitted = self.uncommitted(&key);
            let old = match &uncommitted {
                Some(encoded) => decode_uncommitted(encoded),
                None => read(&key)?.unwrap_or_default(),
            };

            let mut new = old.clone();
            let mut changed = SequenceNumber::default();
            for &(at, write) in item_writes {
                let dot = self.apply_write(now, expiry_time, &mut new, write)?;
                changed = SequenceNumber(dot.time);
                debug_assert!(
                    new.siblings().any(|(sibling, _)| sibling == dot),
                    "nothing has overwritten a new dot"
                );
                if let Some(staged) = &mut staged {
                    staged.batch.dots.push((dot, key.clone()));
                    if let Some(item_version) = staged.item_versions.get_mut(at) {
                        *item_version = write.item_version(dot, &new);
                    }
                }
            }

            bytes += row_bytes(partition, sort_key, &new);
            // A single item is never too large for a batch.
            if index > 0 && bytes > BATCH_BYTES_MAX {
                return Err(WriteError::BatchTooLarge {
                    bytes_max: BATCH_BYTES_MAX,
                });
            }
            self.admit_bytes(bytes)?;

            if quota.is_some() {
                let only_deletes = item_writes
                    .iter()
                    .all(|(_, write)| write.value.bytes().is_none());
                growth = growth.and(quota_charge(partition, sort_key, only_deletes, &old, &new));
            }

            if let Some(staged) = &mut staged {
                if let Some(item_version) = staged.item_versions.get_mut(first_at) {
                    item_version.rewritten_bytes = new.value_bytes_of(|dot| old.covers(dot));
                }

                let put = Write::put_item(partition.clone(), sort_key.clone(), changed, &old, &new);
                if staged.batch.quorum.has_peers() {
                    // Other replicas receive the item's whole state. With only the new value, a
                    // replica could hold a newer dot of a writer id without an older one. A token
                    // read there would then cover a value that was never read.
                    staged.states.items.extend(ItemState::stored_by(&put));
                }
                staged.writes.push(put);
                staged.batch.bytes = bytes;
            }
        }

        if let Some(quota) = quota {
            quota.check(growth)?;
        }
        Ok(growth)
    }

    /// Applies one write to one item, and returns its dot.
    fn apply_write<'i>(
        &mut self,
        now: WallMs,
        expiry_time: ClusterTime,
        item: &mut Item<'i>,
        write: &'i ItemWrite,
    ) -> Result<Dot, WriteError> {
        let applied = write.apply(item, &self.limits, expiry_time, |context, item| {
            self.dots.mint(now, context, item)
        });

        // The writes that this replica has missed may have overwritten its surplus values. Another
        // replica decides.
        let is_missed =
            |dot| !item.covers(dot) && !self.clock.known(self.dots.newest_time()).covers(dot);
        if applied.is_err() && write.context.dots().any(is_missed) {
            return Err(WriteError::NoCoordinator);
        }

        item.strip(self.clock.strips_by());
        applied
    }

    fn merge_states(
        &mut self,
        now: WallMs,
        states: &States,
        layout: Option<Layout>,
        read: ReadRow<'_, '_>,
    ) -> Result<Staged, WriteError> {
        self.admit_batch()?;
        if self.sync_state.is_dropping() {
            return Err(WriteError::NotHere);
        }
        let mut staged = Staged {
            is_write: layout.is_some(),
            ..self.empty_staged(layout)
        };

        let theirs = states.decoded_by_item();

        self.observe_writers(&states.clock, theirs.iter().map(|(_, item)| item));
        let ours = self.clock.known(self.dots.newest_time());

        let mut theirs = theirs.into_iter().peekable();
        while let Some((state, first)) = theirs.next() {
            let key = state.key();
            let uncommitted = self.uncommitted(&key);
            let old = match &uncommitted {
                // An uncommitted item counts as changed just now.
                Some(encoded) => StoredItem {
                    changed: SequenceNumber(self.dots.newest_time()),
                    item: decode_uncommitted(encoded),
                },
                None => read(&key)?.unwrap_or_default(),
            };

            let mut new = old.item.clone();
            self.merge_item(&mut new, first, &ours, &states.clock);
            while let Some((_, more)) = theirs.next_if(|(next, _)| next.key() == key) {
                self.merge_item(&mut new, more, &ours, &states.clock);
            }

            // Peers get a decided state even if it changes nothing here.
            if staged.batch.quorum.has_peers() {
                let partition = state.partition.clone();
                let sort_key = state.sort_key.clone();
                let merged = ItemState::own(partition, sort_key, new.encode().into());
                staged.states.items.push(merged);
            }

            // An unchanged item is not stored again, but its last change must become durable.
            if new == old.item {
                staged.after = staged.after.max(self.overlay.batch_of(&key));
            } else {
                self.put_merged(now, state, key, &old, &new, &mut staged)?;
            }
        }

        self.put_idempotency_records(states, &mut staged)?;
        Ok(staged)
    }

    fn put_idempotency_records(
        &self,
        states: &States,
        staged: &mut Staged,
    ) -> Result<(), WriteError> {
        if states.idempotency_records.is_empty() {
            return Ok(());
        }
        staged.batch.bytes += states.idempotency_records.bytes();
        self.admit_bytes(staged.batch.bytes)?;
        if staged.batch.quorum.has_peers() {
            staged.states.idempotency_records = states.idempotency_records.clone();
        }
        let added = states.idempotency_records.clone();
        let grows = states.are_only_idempotency_records();
        staged.writes.push(Write::IdempotencyRecords {
            shard: self.shard,
            added,
            purged: Vec::new(),
            grows,
        });
        Ok(())
    }

    fn merge_item<'i>(
        &self,
        item: &mut Item<'i>,
        other: Item<'i>,
        ours: &Context,
        theirs: &Context,
    ) {
        item.merge_stripped(ours, other, theirs, self.clock.strips_by());
    }

    fn put_merged(
        &mut self,
        now: WallMs,
        state: &ItemState,
        key: ItemKey,
        old: &StoredItem<'_>,
        new: &Item<'_>,
        staged: &mut Staged,
    ) -> Result<(), WriteError> {
        staged.batch.bytes += row_bytes(&state.partition, &state.sort_key, new);
        self.admit_bytes(staged.batch.bytes)?;
        let changed = self.dots.mint_sequence_number(now);
        staged
            .batch
            .writers
            .extend(new.writers_of_other_values(&old.item));

        // Not even a tombstone is left, so the other replica has collected it.
        if new.sibling_count() == 0 && old.item.sibling_count() > 0 {
            // A range poll that has seen a tombstone's row has seen the deletion.
            let deleted_at = if old.item.is_tombstone() {
                old.changed
            } else {
                SequenceNumber(changed.time)
            };
            staged.collected_upto = staged.collected_upto.max(deleted_at);
        }
        if new.sibling_count() == 0 {
            staged.batch.emptied.insert(key.clone());
        }

        let partition = state.partition.clone();
        let sort_key = state.sort_key.clone();
        let put = Write::put_item(
            partition,
            sort_key,
            SequenceNumber(changed.time),
            &old.item,
            new,
        );
        staged.writes.push(put);
        staged.batch.dots.push((changed, key));
        Ok(())
    }

    /// Records the writer ids that another replica names. If that replica knows dots of the current
    /// writer id that were never minted here, this shard has lost data without the store noticing.
    /// The writer id is then retired before anything is merged. Otherwise those dots would count as
    /// known here, and their values would be discarded.
    fn observe_writers<'i>(
        &mut self,
        theirs: &Context,
        items: impl Iterator<Item = &'i Item<'i>> + Clone,
    ) {
        let writer = self.dots.writer();
        let newest = items
            .clone()
            .map(|item| item.newest_time_of(writer))
            .max()
            .unwrap_or(0);
        self.dots
            .retire_if_behind(newest.max(theirs.time_of(writer)));
        self.sync_writer();

        for (writer, _) in theirs.pairs() {
            self.clock.observe(*writer);
        }
        for writer in items.flat_map(Item::writers) {
            self.clock.observe(writer);
        }
    }

    /// The encoded state of an item that has a change in flight. It takes precedence over the
    /// stored row.
    fn uncommitted(&self, key: &ItemKey) -> Option<Bytes> {
        self.overlay.get(key).cloned()
    }

    /// The next batch, still without rows. With a layout it needs a write quorum, without one only
    /// this replica's commit.
    fn empty_staged(&self, layout: Option<Layout>) -> Staged {
        let quorum = Quorum::new(self.node, self.shard, layout);
        Staged::empty(
            self.next_batch,
            InFlightBatch::new(None, self.fence, quorum),
        )
    }
}

/// Steps 2 and 3: a batch from its submission to its last answer.
impl ShardCore {
    fn submit(&mut self, request: RequestId, staged: Staged, effects: &mut Vec<Effect>) {
        staged.assert_invariants();
        debug_assert!(
            staged.after.is_none_or(|id| self.in_flight.is_unstored(id)),
            "a request waits only for a commit that is still to come"
        );

        let needs_committer = staged.needs_committer();
        let Staged {
            id,
            mut writes,
            states,
            after,
            mut batch,
            ..
        } = staged;
        debug_assert_eq!(
            (id, batch.fence),
            (self.next_batch, self.fence),
            "another event came in between"
        );

        if !needs_committer {
            // The request changes nothing, so it is answered as soon as the states that it found
            // are stored.
            match after.and_then(|after| self.in_flight.get_mut(after)) {
                Some(earlier) => earlier.waiting.push(request),
                None => effects.push(Effect::Answer {
                    request,
                    result: Ok(()),
                }),
            }
            return;
        }

        self.horizon.raise(staged.collected_upto);
        self.overlay.put_all(id, &writes);
        if let Some(register) = staged.register {
            let (register, grows) = *register;
            writes.push(self.put_register(id, register, grows));
        }
        if staged.chooses_proposal {
            self.unchosen = Some(id);
        }

        batch.request = Some(request);
        let peers: Vec<NodeId> = batch.quorum.awaited().collect();
        self.persist(writes, batch, effects);

        if !peers.is_empty() {
            let clock = self.clock.advertised();
            effects.push(Effect::SendMerge {
                batch: id,
                peers,
                states: States { clock, ..states },
            });
            self.schedule_tick(effects);
        }
    }

    /// A batch that changes no item and needs no other replica.
    fn local_batch(&self) -> InFlightBatch {
        InFlightBatch::new(None, self.fence, Quorum::new(self.node, self.shard, None))
    }

    /// Hands a batch to the committer, together with the shard's row if that is out of date.
    fn persist(&mut self, mut writes: Vec<Write>, batch: InFlightBatch, effects: &mut Vec<Effect>) {
        let id = self.next_batch;
        self.next_batch = BatchId(id.0 + 1);

        if self.acceptor.is_dirty() {
            writes.push(self.put_register(id, self.acceptor.current(), false));
        }
        if self.is_row_dirty() {
            let clock = self.clock.for_row();
            let state = self.sync_state.for_row();
            let meta = self.dots.for_row(clock, state, self.horizon.for_row());
            writes.push(Write::PutShardMeta {
                shard: self.shard,
                meta,
            });
        }

        // Otherwise a crash could keep these rows, and lose the watermark above their dots, the
        // clock that has stripped them, or the horizon that allowed their removal.
        debug_assert!(
            !self.has_row_to_store(),
            "no batch overtakes the shard's row"
        );
        debug_assert!(
            !self.sync_state.is_dropping()
                || !writes
                    .iter()
                    .any(|write| matches!(write, Write::PutItem { .. })),
            "a shard that is being removed stores no item"
        );

        effects.push(Effect::Persist {
            batch: id,
            fence: batch.fence,
            writes,
        });
        self.in_flight.begin(id, batch);
    }

    fn put_register(&mut self, batch: BatchId, register: Register, grows: bool) -> Write {
        let put = Write::PutRegister {
            shard: self.shard,
            register: register.encode(),
            grows,
        };
        self.acceptor.begin(batch, register);
        put
    }

    fn persisted(&mut self, id: BatchId, effects: &mut Vec<Effect>) {
        self.unchosen.take_if(|batch| *batch == id);
        if self.acceptor.committed(id) {
            self.clock
                .finished_up_to(self.acceptor.kept().finished_time());
        }

        let Some(batch) = self.in_flight.stored(id) else {
            return;
        };
        let dots = std::mem::take(&mut batch.dots);
        let emptied = std::mem::take(&mut batch.emptied);

        // The clock's own entry follows only the writer id that still mints.
        if let Some((last, _)) = dots
            .last()
            .filter(|(last, _)| last.writer == self.clock.writer())
        {
            self.clock.committed_up_to(last.time);
        }

        self.answer_if_decided(id, effects);
        self.pollers.wake(&dots, effects);

        for (dot, key) in dots {
            self.overlay.committed(id, &key);
            let changed = (!emptied.contains(&key)).then_some(key);
            self.recent.committed(dot, changed);
        }
    }

    fn refused(&mut self, id: BatchId, cause: &PersistError, effects: &mut Vec<Effect>) {
        let Some(batch) = self.in_flight.refused(id) else {
            return;
        };
        let writer = self.dots.writer();
        let mut has_sent_dots = batch.has_sent_dots_of(writer);

        // Every uncommitted item was staged under this fence, on top of the refused batch. The
        // committer will refuse those too.
        if batch.fence == self.fence {
            has_sent_dots |= self
                .in_flight
                .unstored()
                .any(|later| later.has_sent_dots_of(writer));
            self.fence = self.fence.raised();
            self.overlay.clear();

            // The refused batches may have carried the shard's row.
            self.dots.mark_dirty();
            self.clock.mark_dirty();
            self.sync_state.mark_dirty();
            self.horizon.mark_dirty();
            self.acceptor.refused();
            self.unchosen = None;
        }

        if has_sent_dots {
            // Other replicas may hold dots that this replica lacks, so its clock must never cover
            // them.
            self.retire_writer();
        }

        debug_assert!(
            batch.fence < self.fence,
            "no new batch builds on a refused one"
        );
        debug_assert!(
            !batch.has_sent_dots_of(self.dots.writer()),
            "a writer id ends once only peers may have one of its dots"
        );

        // A batch that was sent to other replicas may be stored there.
        let error = match batch.quorum.has_peers() {
            true => WriteError::Unknown(UnknownCause::Committer(cause.clone())),
            false => WriteError::from(cause.clone()),
        };
        let requests = batch.request.into_iter().chain(batch.waiting);
        effects.extend(requests.map(|request| Effect::Answer {
            request,
            result: Err(error.clone()),
        }));
    }

    /// Gives up on peers that take too long, so that they block neither a batch nor a client for
    /// ever.
    fn tick(&mut self, effects: &mut Vec<Effect>) {
        self.tick_is_scheduled = false;
        for id in self.in_flight.tick() {
            self.answer_if_decided(id, effects);
        }
        if self.in_flight.await_peers() {
            self.schedule_tick(effects);
        }
    }

    fn schedule_tick(&mut self, effects: &mut Vec<Effect>) {
        if !self.tick_is_scheduled {
            self.tick_is_scheduled = true;
            effects.push(Effect::ScheduleTick);
        }
    }

    /// Answers a batch's request, once, as soon as its quorum is reached or has become unreachable.
    fn answer_if_decided(&mut self, id: BatchId, effects: &mut Vec<Effect>) {
        let Some(batch) = self.in_flight.get_mut(id) else {
            return;
        };

        let result = match batch.quorum.status() {
            QuorumStatus::Pending => None,
            QuorumStatus::Reached => Some(Ok(())),
            QuorumStatus::Unreachable => Some(Err(WriteError::Unknown(UnknownCause::Replicas))),
        };
        if let Some(result) = result
            && let Some(request) = batch.request.take()
        {
            debug_assert!(
                result.is_err() || batch.quorum.is_own_durable(),
                "an acknowledged write is durable at its coordinator"
            );
            effects.push(Effect::Answer { request, result });
        }

        if batch.quorum.is_own_durable() {
            effects.extend(batch.waiting.drain(..).map(|request| Effect::Answer {
                request,
                result: Ok(()),
            }));
            // Once the request is answered, later answers of other replicas no longer matter.
            if batch.request.is_none() {
                self.in_flight.end(id);
            }
        }
    }
}
