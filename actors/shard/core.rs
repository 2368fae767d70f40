//! The state machine of one shard.
//!
//! Every change to rows takes the same three steps, whether it is a client's write, a merge of
//! another replica's states, or a removal:
//!
//! 1. **Stage** ([`ShardCore::stage`] and the other `stage_*` methods). The core computes the new
//!    item states, or rejects the request. A rejected request changes no item.
//! 2. **Submit** ([`Event::Submit`]). The new states are added to the overlay of uncommitted items,
//!    and sent to the committer. A client's write is also sent to the other replicas.
//! 3. **Respond** ([`Event::Persisted`], [`Event::PeerAnswered`]). The request succeeds once a
//!    quorum has stored it durably, and fails once a quorum can no longer be reached.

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

/// The state machine of one shard replica, which makes all decisions but performs no I/O.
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
    /// The uncommitted batch, if any, in which a sole replica both accepts and stores a Paxos
    /// proposal.
    ///
    /// The proposal is chosen only when this batch commits. Until then, no write may send the
    /// proposal's states to a replica of a newer layout version.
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
    /// `meta` is the shard's stored metadata row, `epoch` is the store's current epoch, and `fence`
    /// is the fencing token for the first batch. `seed` is used to generate further writer ids
    /// within the epoch. It is unpredictable in production, and fixed in a simulation.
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

    /// Sets the Paxos register to the value read from the store. Must be called right after the
    /// shard is opened.
    pub(crate) fn restore_register(&mut self, stored: Register) {
        self.clock.finished_up_to(stored.finished_time());
        self.acceptor = ShardAcceptor::new(stored);
    }

    /// Handles one event, and returns the effects that the caller must execute in order.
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

            // Ignore a repair that began before this replica was reset, because it proves nothing
            // about the current data.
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
    /// [`PollError::TooMany`] if the shard already has `SHARD_POLLERS_MAX` pollers.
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

    /// Returns which items of a range have changed since `marker`, and a new marker. Any snapshot
    /// taken from now on contains every change that the new marker covers.
    ///
    /// # Errors
    /// [`PollError::MarkerExpired`] if a tombstone that the reader has not seen may have been
    /// collected.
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

    /// Returns whether the shard's stored metadata row or Paxos register is out of date. If so, the
    /// next batch must store it, because item rows written from now on may depend on the new
    /// contents.
    pub fn has_row_to_store(&self) -> bool {
        self.is_row_dirty() || self.acceptor.is_dirty()
    }

    /// Returns the shard's Paxos register. It includes every promise and acceptance that this
    /// replica has reported to a leader, and everything copied from other replicas.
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

    /// Returns the writer ids that have values in flight, in ascending order. Anti-entropy cannot
    /// see these values yet, although some replica will store them.
    pub fn in_progress(&self) -> impl Iterator<Item = WriterId> {
        self.in_flight.writers()
    }

    /// Returns whether a response from another replica could have an effect now. That is the case
    /// if a locally committed batch is waiting for its quorum, or if peers may still store a batch
    /// that the local committer has rejected.
    pub fn awaits_answers(&self) -> bool {
        self.in_flight.await_answers()
    }

    /// Returns the replica's sync status: whether it is in sync, and if not, why.
    pub fn status(&self) -> ReplicaStatus {
        self.sync_state.status()
    }

    /// Applies `transition` to the replica's sync state, and switches to a new writer id if the
    /// replica has just finished receiving the shard. This includes a `Clockless` replica, which
    /// may have been receiving the shard too.
    ///
    /// The new writer id is needed because a node with an older layout version did not count this
    /// node as a replica. That node may have concluded that the old writer id had ended, and closed
    /// it. By now, every node knows the layout version that assigned the shard to this node.
    fn transition(&mut self, transition: Transition) {
        let before = self.status().state;
        self.sync_state.apply(transition);
        let is_received = matches!(before, ShardState::Receiving | ShardState::Clockless)
            && self.status().state == ShardState::Live;
        if is_received {
            self.retire_writer();
        }
    }

    /// Resets the shard clock to empty and switches to a new writer id, as if this node had never
    /// had the shard. Existing rows are kept. `cause` updates the sync state.
    ///
    /// Called after the shard has been removed, or has lost an unknown set of rows. The old clock
    /// would make the missing values look deleted.
    fn reset(&mut self, cause: fn(&mut SyncState)) {
        self.dots.retire();
        self.clock.reset(self.dots.writer());
        self.clock.mark_dirty();
        cause(&mut self.sync_state);
        // Expire older seen markers. Range polls will see the rows that anti-entropy restores, but
        // not the deletions whose tombstones were collected in the meantime.
        self.horizon.raise(SequenceNumber(self.dots.newest_time()));
    }

    fn retire_writer(&mut self) {
        self.dots.retire();
        self.clock.writer_begins(self.dots.writer());
    }

    /// Updates the shard clock's current writer id, if staging has switched to a new writer id.
    fn sync_writer(&mut self) {
        if self.dots.writer() != self.clock.writer() {
            self.clock.writer_begins(self.dots.writer());
        }
    }
}

/// Step 1: staging.
impl ShardCore {
    /// Stages a client's writes: computes the new item states from the stored items that `read`
    /// returns. If this succeeds, [`Event::Submit`] must be the next event.
    ///
    /// # Errors
    /// [`WriteError`] if the request is rejected. None of the writes is applied.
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
        // Staging may have switched to a new writer id even if the write was rejected.
        self.sync_writer();
        applied?;

        staged
            .batch
            .writers
            .extend(staged.batch.dots.iter().map(|(dot, _)| dot.writer));
        Ok(staged)
    }

    /// Returns whether any item in `writes` may contain uncommitted state from a Paxos proposal
    /// that is not chosen yet.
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

    /// Stages a merge of another replica's item states into the stored items that `read` returns.
    /// If this succeeds, [`Event::Submit`] must be the next event.
    ///
    /// The limits on an item's concurrent values and bytes do not apply to merges. An item that the
    /// merge does not change is not written again.
    ///
    /// # Errors
    /// [`WriteError`] if the merge is rejected. Nothing is applied.
    pub fn stage_merge(
        &mut self,
        now: WallMs,
        states: &States,
        read: ReadRow<'_, '_>,
    ) -> Result<Staged, WriteError> {
        self.merge_states(now, states, None, read)
    }

    /// Stages the item states of a transaction group that this node has decided as the Paxos
    /// leader.
    ///
    /// The states are merged into the local items, and the complete results are replicated like a
    /// client's write. The request succeeds once a majority in each live layout version has stored
    /// them.
    ///
    /// # Errors
    /// The same as for [`ShardCore::stage_merge`].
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

    /// Stages a Paxos request from a leader, with this replica acting as the acceptor. If this
    /// succeeds, [`Event::Submit`] must be the next event. The returned reply may be sent only
    /// after [`Effect::Answer`] reports success.
    ///
    /// `ShardAcceptor` decides how the request changes the register. This function adds the parts
    /// that need the rest of the shard: it reads the rows that a promise returns, and determines
    /// which commit the reply must wait for.
    ///
    /// | request | effect on the register | reply |
    /// |---|---|---|
    /// | any request below the promised ballot | none | `Rejected` |
    /// | Prepare | promises the ballot | `Promised`, with the requested items and idempotency records |
    /// | Prepare with an offer, if the promise would tell the leader nothing new | accepts the offer | `Accepted` |
    /// | Accept | accepts the proposal | `Accepted` |
    /// | Accept at a sole replica | accepts the proposal, and finishes it in the commit that stores its items | `Finished` |
    ///
    /// A reply must not report anything that a crash could undo. For example, if ballot 8 was
    /// promised in a batch that is not on disk yet, a second Prepare for ballot 8 changes nothing,
    /// but still waits for that batch. Otherwise the replica could restart with ballot 7, and
    /// accept a proposal that it has promised to reject. Likewise, a promise waits for the commit
    /// of each uncommitted row that it returns.
    ///
    /// `is_sole` means that this node is the leader, and that its layout has no other replica of
    /// the shard. The replica then stores a proposal in the same commit that accepts it. As for
    /// reads, a sole replica counts as in sync unless it is known to have lost rows. `unlisted` is
    /// the result of [`super::HeadScan::unlisted`] for the request's ranges, from the same snapshot
    /// as `read`.
    ///
    /// # Errors
    /// [`WriteError`] if the request cannot be processed. Nothing is promised or accepted. A
    /// replica that has lost data returns an error until it has copied the registers of the other
    /// replicas, because it may have forgotten a promise.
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
        // The reply depends on the register's uncommitted changes, so it must wait for their
        // commit.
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
                // Read the overlay first, because it is newer than the snapshot. From the snapshot
                // alone, a leader could see a lock as free although its own last proposal has taken
                // it.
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

                // The leader has evaluated the offer on its own rows. If this replica has nothing
                // newer, that result is valid, which saves the Accept round trip. A truncated
                // promise proves nothing about the rows that it omits.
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

        // No commit is needed if the request leaves the stored register unchanged.
        if register != self.acceptor.current() || self.acceptor.is_dirty() {
            staged.batch.bytes += register.bytes();
            self.admit_bytes(staged.batch.bytes)?;
            let grows = register.open.is_some() && request.grows();
            staged.register = Some(Box::new((register, grows)));
            staged.chooses_proposal = reply == RegisterReply::Finished;
        }

        assert!(
            staged.needs_committer() || staged.after >= self.acceptor.pending_batch(),
            "a reply waits for the register that it builds on"
        );
        assert!(
            staged.needs_committer() || staged.after.is_some() || self.acceptor.is_promise_stored(),
            "only a durable promise is answered at once"
        );
        Ok((staged, reply))
    }

    /// Returns the item's uncommitted state, like [`ShardCore::uncommitted`], and makes the
    /// response to `staged` wait until that state is committed.
    fn await_uncommitted(&self, key: &ItemKey, staged: &mut Staged) -> Option<Bytes> {
        staged.after = staged.after.max(self.overlay.batch_of(key));
        self.uncommitted(key)
    }

    /// Returns whether all items in `keys` are deleted by uncommitted batches, and makes the
    /// response to `staged` wait for those batches. This happens when the leader's last take (a
    /// transaction that dequeues the first items of a range) is not committed here yet.
    fn are_being_deleted(&self, keys: &[ItemKey], staged: &mut Staged) -> bool {
        keys.iter().all(|key| {
            self.await_uncommitted(key, staged)
                .is_some_and(|item| decode_uncommitted(&item).is_tombstone())
        })
    }

    /// Stages the removal of `rows`, skipping rows that `why` does not allow to be removed or that
    /// have a write in flight. If this succeeds, [`Event::Submit`] must be the next event.
    ///
    /// The response is sent only after every earlier batch is stored. A removal with no rows
    /// therefore acts as a barrier: after its response, a shard in the state
    /// [`ShardState::Dropping`] stores no more items.
    ///
    /// # Errors
    /// [`WriteError`] if the removal is rejected. Nothing is applied.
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

    /// Stages the deletion of the values that have expired by `upto`. `due` lists the expiry
    /// schedule rows of the items, each with its partition. If this succeeds, [`Event::Submit`]
    /// must be the next event.
    ///
    /// The deletion is not replicated, because each replica has its own schedule. An item whose
    /// schedule row is not due yet is stored again unchanged, which only wakes its subscribers.
    ///
    /// # Errors
    /// [`WriteError`] if the request is rejected. Nothing is applied.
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
            // Always remove the due schedule row, even if no value has expired, so that every pass
            // makes progress.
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

    /// Returns the total size in bytes of the submitted item states that are not committed yet.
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

    /// Returns `WriteError::Overloaded` if `bytes` more of uncommitted item states would exceed the
    /// shard's memory limit, `SHARD_BYTES_IN_FLIGHT_MAX`. A request of any size is admitted if
    /// nothing else is in flight.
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

    /// Applies the writes item by item, and adds the new states to `staged`, which is `None` in a
    /// dry run. Returns the quota that the writes need, or zero if there is no quota.
    ///
    /// Each item is read only once, even if the request writes it several times, and its old state
    /// is freed before the next item is read. The first error fails the whole request. Dots that
    /// were already minted for a failed request are never reused.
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
            // The batch size limit does not apply to a request that writes a single item.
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
                    // Send the item's whole state to the other replicas. If only the new value were
                    // sent, a replica could have a newer dot of a writer id but lack an older dot.
                    // A causality token read from that replica would then cover a value that the
                    // client never saw.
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

        // If the write exceeds a limit but its context covers writes that this replica has missed,
        // those writes may have overwritten the excess values. Let another replica decide.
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
                // Treat an uncommitted item as having the newest sequence number.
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

            // An unchanged item is not written again, but the response must wait until its last
            // change is durable.
            let put = if new == old.item {
                staged.after = staged.after.max(self.overlay.batch_of(&key));
                None
            } else {
                self.put_merged(now, state, key, &old, &new, &mut staged)?;
                staged.writes.last()
            };

            // The states of a decided transaction are sent to peers even if they change nothing
            // locally. A state that has a new row shares the row's buffer.
            if staged.batch.quorum.has_peers() {
                let merged = put.and_then(ItemState::stored_by).unwrap_or_else(|| {
                    let partition = state.partition.clone();
                    ItemState::own(partition, state.sort_key.clone(), new.encode().into())
                });
                staged.states.items.push(merged);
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
            // If the old row was already a tombstone, a range poll that has seen that row has seen
            // the deletion.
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

    /// Registers with the shard clock the writer ids that appear in another replica's clock
    /// (`theirs`) and items.
    ///
    /// If that replica has dots of the current writer id that were never minted here, this shard
    /// has lost data without the store noticing. The shard then switches to a new writer id before
    /// merging. Otherwise those dots would count as already seen, and their values would be
    /// discarded.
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

    /// Returns the encoded state of an item that has an uncommitted change, or `None` if it has no
    /// such change. This state takes precedence over the stored row.
    fn uncommitted(&self, key: &ItemKey) -> Option<Bytes> {
        self.overlay.get(key).cloned()
    }

    /// Returns an empty `Staged` for the next batch. With a `layout`, the batch needs a write
    /// quorum. With `None`, it needs only the local commit.
    fn empty_staged(&self, layout: Option<Layout>) -> Staged {
        let quorum = Quorum::new(self.node, self.shard, layout);
        Staged::empty(
            self.next_batch,
            InFlightBatch::new(None, self.fence, quorum),
        )
    }
}

/// Steps 2 and 3: submitting a batch, and responding to its requests.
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
            // The request changes nothing, so respond as soon as the states that it has read are
            // durable.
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

    /// Returns an empty batch that needs only the local commit. It is used to store the shard's
    /// metadata row or register without any item.
    fn local_batch(&self) -> InFlightBatch {
        InFlightBatch::new(None, self.fence, Quorum::new(self.node, self.shard, None))
    }

    /// Emits the effect that sends `writes` to the committer, and records the batch as in flight.
    /// Adds the shard's register and metadata row to the writes if they are out of date.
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

        // Otherwise a crash could keep these rows but lose the metadata that they depend on: the
        // watermark above their dots, the clock that stripped them, or the collection horizon that
        // allowed their removal.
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

        // Only dots of the current writer id advance the clock's committed time.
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

        // All uncommitted batches were staged with this fence, on top of the rejected batch, so the
        // committer will reject them too.
        if batch.fence == self.fence {
            has_sent_dots |= self
                .in_flight
                .unstored()
                .any(|later| later.has_sent_dots_of(writer));
            self.fence = self.fence.raised();
            self.overlay.clear();

            // The rejected batches may have contained the shard's metadata row.
            self.dots.mark_dirty();
            self.clock.mark_dirty();
            self.sync_state.mark_dirty();
            self.horizon.mark_dirty();
            self.acceptor.refused();
            self.unchosen = None;
        }

        if has_sent_dots {
            // Other replicas may have dots that this replica lacks. Switch to a new writer id, so
            // that the local clock does not cover those dots.
            self.retire_writer();
        }

        assert!(
            batch.fence < self.fence,
            "no new batch builds on a refused one"
        );
        assert!(
            !batch.has_sent_dots_of(self.dots.writer()),
            "a writer id ends once only peers may have one of its dots"
        );

        // If the batch was sent to other replicas, they may have stored it, so the outcome is
        // unknown.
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

    /// Handles a timer tick: times out the peers that have not responded within `PEER_TICKS_MAX`
    /// ticks, so that they cannot block a batch or a client forever. Schedules another tick if any
    /// batch is still waiting for peers.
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

    /// Responds to a batch's request, exactly once, when its quorum is reached or has become
    /// unreachable. After the local commit, also responds to the requests that were waiting for
    /// this batch, and forgets the batch once no request is left.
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
            assert!(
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
            // Once the request has its response, further responses from other replicas do not
            // matter.
            if batch.request.is_none() {
                self.in_flight.end(id);
            }
        }
    }
}
