//! The simulated shells of a node's shards: writes, merges, and their effects.

use super::changes::ChangesStep;
use super::client::RequestNumber;
use super::conditions::Sender;
use super::frame::{Ask, CallNumber, PeerAnswer, Then};
use super::invariants::acknowledged;
use super::lane::{Change, Stored};
use super::leaders::{Place, RegisterCaller, Waiting};
use super::machine::Inside;
use super::world::{Channel, Cluster};
use crate::disk::{stored_item, stored_row};
use crate::invariants::{Violation, dots, refused, require};
use crate::keyspace::{BANK, ItemIndex, PARTITIONS, SHARDS};
use crate::oracle::{History, WriteId};
use crate::token::Token;
use troupe_anti_entropy::{self as anti_entropy, MergeId};
use troupe_base::coverage::{self, Situation};
use troupe_base::ids::ItemKey;
use troupe_base::limits::PEER_TICK_MS;
use troupe_causality::{Context, Item, Value};
use troupe_control::layout::Layout;
use troupe_quorum::write::core::{WriteAttempt, write_plan};
use troupe_shard::{Effect, Event, ItemWrite, RequestId, States, WriteError, WritePlan};
use troupe_store::Write;
use troupe_store::lane::{Batch, BatchId, Fence, Owner, PersistError};

/// The origin of a request to a shard.
#[derive(Clone, Copy)]
pub(crate) enum Origin {
    /// A write of a client of this node.
    Client(RequestNumber),
    /// A repair by an item read of this node.
    Repair(RequestNumber),
    /// A repair by a range poll of this node.
    Changes(ChangesStep),
    /// Anti-entropy, which merges another replica's states.
    AntiEntropy(MergeId),
    /// Anti-entropy, which removes a shard.
    Removal,
    /// A tombstone collection pass.
    Collection,
    /// The row check of a shard before its first use.
    RowCheck,
    /// A leader that stores what it has decided.
    Decided(Place, troupe_transactions::core::PhaseId),
    /// A leader that asks the register.
    Register(RegisterCaller),
    /// Another node.
    Node { from: usize, call: CallNumber },
}

/// An open request to a shard.
pub(crate) struct Writing {
    origin: Origin,
    /// The layout that it was planned by, held until it is answered.
    layout: Option<Layout>,
    /// The writes to mint dots for. `None` for a merge.
    ids: Option<Vec<WriteId>>,
}

/// A batch on its way to the disk.
pub(crate) struct InFlight {
    pub(super) shard: usize,
    pub(super) batch: BatchId,
    fence: Fence,
    pub(super) changes: Vec<Change>,
    /// Whether it is stored, although the shard has not been notified yet.
    pub(super) is_stored: bool,
}

impl Cluster {
    /// Has a shard coordinate writes.
    pub(super) fn coordinate(
        &mut self,
        node: usize,
        shard: usize,
        origin: Origin,
        layout: Layout,
        writes: Vec<(WriteId, Context)>,
    ) -> Result<(), Violation> {
        let now = self.wall(node);
        let ids: Vec<WriteId> = writes.iter().map(|(id, _)| *id).collect();
        let writes: Vec<ItemWrite> = writes
            .into_iter()
            .map(|(id, context)| self.item_write(id, context))
            .collect();
        let plan = write_plan(&layout, self.node_id(node), SHARDS[shard]);
        if self.conditions.include(ids[0]) && plan.is_ok() {
            let request = self.request_to_shard(node, shard, origin);
            let Some(process) = &mut self.machines[node].process else {
                return Ok(());
            };
            process.writing.insert(
                (shard, request),
                Writing {
                    origin,
                    layout: Some(layout),
                    ids: Some(ids.clone()),
                },
            );
            let queued = self.conditions.transaction(&ids, writes);
            return self.lead(
                node,
                shard,
                Waiting {
                    sender: Sender::Writes(request, ids),
                    request: queued,
                },
            );
        }
        let machine = &mut self.machines[node];
        let Some(process) = &mut machine.process else {
            return Ok(());
        };
        let mut read = |key: &ItemKey| Ok(stored_item(&machine.disk, key));
        let plan = plan.map(|plan| WritePlan {
            wants_receipts: true,
            ..plan
        });
        let staged =
            plan.and_then(|plan| process.shards[shard].stage(now, &writes, plan, &mut read));
        process.requests_to_shards += 1;
        let request = RequestId(process.requests_to_shards);
        let changes = ids.iter().map(|id| Change::Write(*id)).collect();
        let writing = Writing {
            origin,
            layout: Some(layout),
            ids: Some(ids.clone()),
        };
        process.writing.insert((shard, request), writing);
        self.note(
            "node {}, shard {}, request {}: {} writes",
            &[node as u64, shard as u64, request.0, writes.len() as u64],
        );
        let mut staged = match staged {
            Ok(staged) => staged,
            Err(error) => return self.shard_answers(node, shard, request, Err(error)),
        };
        let receipts = staged.take_receipts();
        self.shard_steps(node, shard, Event::Submit { request, staged }, changes)?;
        ids.into_iter()
            .zip(receipts)
            .try_for_each(|(id, receipt)| self.keep_receipt(node, id, receipt.context))
    }

    /// Records the token of a write that `node` has just submitted, and checks which values it
    /// covers.
    fn keep_receipt(
        &mut self,
        node: usize,
        id: WriteId,
        context: Context,
    ) -> Result<(), Violation> {
        let history = self.known_to_shard(node, self.oracle.tried(id).item);
        let token = Token::with(context, &self.oracle, &history.known);
        let others = history
            .live()
            .both(&token.seen)
            .iter()
            .filter(|other| *other != id)
            .collect();
        let is_right = token.seen.contains(id) && self.oracle.are_deletions(&others);
        require(
            "the token of a write covers its value and no other",
            is_right,
            || format!("{id:?}: {token:?}"),
        )?;
        self.oracle.record_receipt(id, token);
        Ok(())
    }

    /// Has a shard merge another replica's states.
    pub(super) fn merge(
        &mut self,
        node: usize,
        shard: usize,
        origin: Origin,
        states: &States,
        known: Vec<(ItemIndex, History)>,
    ) -> Result<(), Violation> {
        let now = self.wall(node);
        let changes = self.merge_changes(node, states, known);
        let machine = &mut self.machines[node];
        let Some(process) = &mut machine.process else {
            return Ok(());
        };
        let mut read = |key: &ItemKey| Ok(stored_row(&machine.disk, key));
        let staged = process.shards[shard].stage_merge(now, states, &mut read);
        let request = self.request_to_shard(node, shard, origin);
        self.note(
            "node {}, shard {}, request {}: {} states to merge",
            &[
                node as u64,
                shard as u64,
                request.0,
                states.items.len() as u64,
            ],
        );
        match staged {
            Ok(staged) => self.shard_steps(node, shard, Event::Submit { request, staged }, changes),
            Err(error) => self.shard_answers(node, shard, request, Err(error)),
        }
    }

    /// Records the layout by which a leader has decided a request.
    pub(super) fn replan(&mut self, node: usize, shard: usize, request: RequestId, layout: Layout) {
        let process = self.machines[node].process.as_mut();
        if let Some(writing) =
            process.and_then(|process| process.writing.get_mut(&(shard, request)))
        {
            writing.layout = Some(layout);
        }
    }

    /// Registers a request that mints no dots.
    pub(super) fn request_to_shard(
        &mut self,
        node: usize,
        shard: usize,
        origin: Origin,
    ) -> RequestId {
        let Some(process) = &mut self.machines[node].process else {
            return RequestId(0);
        };
        process.requests_to_shards += 1;
        let request = RequestId(process.requests_to_shards);
        process.writing.insert(
            (shard, request),
            Writing {
                origin,
                layout: None,
                ids: None,
            },
        );
        request
    }

    fn item_write(&self, id: WriteId, context: Context) -> ItemWrite {
        let tried = self.oracle.tried(id);
        let value = tried
            .value
            .clone()
            .map_or(Value::Tombstone, |bytes| Value::Bytes(bytes.into()));
        let partition = PARTITIONS[tried.item.partition()].clone();
        ItemWrite {
            partition,
            sort_key: tried.item.key().sort_key.clone(),
            context,
            value,
        }
    }

    pub(super) fn shard_persisted(
        &mut self,
        node: usize,
        shard: usize,
        batch: BatchId,
        outcome: Result<(), PersistError>,
    ) -> Result<(), Violation> {
        self.note(
            "node {}, shard {} is notified of batch {}: {?stored|full|fenced|unknown}",
            &[node as u64, shard as u64, batch.0, outcome_number(&outcome)],
        );
        self.machines[node].lacks_a_row |= outcome.is_err();
        if let Some(process) = &mut self.machines[node].process {
            let ended = process
                .in_flight
                .iter()
                .position(|sent| (sent.shard, sent.batch) == (shard, batch));
            let ended = ended.map(|at| process.in_flight.remove(at));
            if let (Some(ended), Err(_)) = (ended, &outcome) {
                // The batches that build on it are refused too.
                process
                    .in_flight
                    .retain(|sent| sent.shard != shard || sent.fence > ended.fence);
            }
        }
        self.shard_steps(node, shard, Event::Persisted { batch, outcome }, Vec::new())
    }

    /// The oracle's view of a merge of `states`, which have the histories `known`.
    pub(super) fn merge_changes(
        &self,
        node: usize,
        states: &States,
        known: Vec<(ItemIndex, History)>,
    ) -> Vec<Change> {
        known
            .into_iter()
            .map(|(at, theirs)| Change::Join(at, Box::new(self.gained(node, states, at, theirs))))
            .collect()
    }

    /// The history that a replica gains from another one. If either has closed a writer id, the
    /// writes of that writer id that it does not know arrived too late and count as overwritten.
    fn gained(&self, node: usize, states: &States, at: ItemIndex, theirs: History) -> History {
        let Some(process) = &self.machines[node].process else {
            return theirs;
        };
        let ours = self.known_to_shard(node, at);
        let own_clock = process.shards[at.shard()].clock().strips_by();
        let mut their_clock = states.clock.clone();
        let sent = states.items.iter().filter(|state| state.key() == *at.key());
        for state in sent {
            state.item().branches().iter().for_each(|branch| {
                their_clock.raise(branch.writer, branch.seen);
            });
        }
        let mut gained = theirs;
        gained.bury(&self.oracle, &ours.known, own_clock);
        let mut own = ours;
        own.bury(&self.oracle, &theirs.known, &their_clock);
        gained.join(&own);
        gained
    }

    /// Feeds an event to a shard's core and runs the effects. `changes` is the oracle's view of the
    /// event.
    pub(super) fn shard_steps(
        &mut self,
        node: usize,
        shard: usize,
        event: Event,
        changes: Vec<Change>,
    ) -> Result<(), Violation> {
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        let mut changes = Some(changes);
        for effect in process.shards[shard].step(event) {
            match effect {
                Effect::Persist {
                    batch,
                    fence,
                    writes,
                } => {
                    let mut changes = changes.take().unwrap_or_default();
                    if changes.is_empty() {
                        changes = self.removed_by(node, shard, &removed(&writes));
                    }
                    self.check_minting(&writes, &changes)?;
                    self.explain(batch, &changes);
                    self.persist(
                        node,
                        shard,
                        fence,
                        writes,
                        Stored {
                            shard: Some(shard),
                            batch,
                            changes,
                        },
                    );
                }
                Effect::SendMerge {
                    batch,
                    peers,
                    states,
                } => {
                    let known = self.known_of(node, &states);
                    for peer in peers {
                        let ask = Ask::Merge {
                            shard,
                            states: states.clone(),
                            known: known.clone(),
                        };
                        self.call(node, self.node_of(peer), ask, Then::Merged { shard, batch });
                    }
                }
                Effect::ScheduleTick => {
                    require(
                        "a single node waits for no other replica",
                        !self.is_alone(),
                        String::new,
                    )?;
                    self.inside(node, 1000 * PEER_TICK_MS, Inside::Tick(shard));
                }
                Effect::Answer { request, outcome } => {
                    self.shard_answers(node, shard, request, outcome)?;
                }
                Effect::Wake { poll } => self.wakes(node, poll),
            }
        }
        Ok(())
    }

    fn explain(&mut self, batch: BatchId, changes: &[Change]) {
        let oracle = &self.oracle;
        self.trace.explain(|| {
            let names = changes.iter().map(|change| match change {
                Change::Write(id) => format!("{id:?} is {:?}", oracle.tried(*id).dot),
                Change::Join(at, history) => format!("{at:?}: {history:?}"),
                Change::Dropped(at) => format!("{at:?} is removed"),
                Change::Collected(at) => format!("the tombstone of {at:?} is collected"),
            });
            format!(
                "batch {}: {}",
                batch.0,
                names.collect::<Vec<_>>().join(", ")
            )
        });
    }

    fn persist(
        &mut self,
        node: usize,
        shard: usize,
        fence: Fence,
        writes: Vec<Write>,
        payload: Stored,
    ) {
        if let Some(process) = &mut self.machines[node].process {
            let batch = payload.batch;
            let changes = payload.changes.clone();
            process.in_flight.push(InFlight {
                shard,
                batch,
                fence,
                changes,
                is_stored: false,
            });
        }
        let batch = Batch::new(Owner::Shard(SHARDS[shard]), fence, writes, payload);
        let delay_us = self.hop_us();
        self.inside_on(
            Channel::ShardToLane { node, shard },
            node,
            delay_us,
            Inside::Persist(batch),
        );
    }

    fn check_minting(&mut self, writes: &[Write], changes: &[Change]) -> Result<(), Violation> {
        for write in writes {
            let Write::PutItem {
                partition,
                sort_key,
                row,
                ..
            } = write
            else {
                continue;
            };
            if partition.hash == BANK.hash {
                continue;
            }
            let key = ItemKey {
                partition: partition.hash,
                sort_key: sort_key.clone(),
            };
            let item = row.item();
            let (Some(at), Some(item)) = (ItemIndex::of(&key), Item::decode(&item)) else {
                let what = format!("{write:?}");
                return Err(Violation {
                    invariant: "a shard stores items that were written",
                    what,
                });
            };
            let minted = changes.iter().filter_map(Change::minted);
            let minted: Vec<WriteId> = minted
                .filter(|id| self.oracle.tried(*id).item == at)
                .collect();
            dots::check(&mut self.oracle, at, &item, &minted)?;
        }
        Ok(())
    }

    /// The oracle's histories of the states that a shard sends. They include every batch that it
    /// handed to the lane.
    fn known_of(&self, node: usize, states: &States) -> Vec<(ItemIndex, History)> {
        let items = states
            .items
            .iter()
            .filter_map(|state| ItemIndex::of(&state.key()));
        items
            .map(|at| (at, self.known_to_shard(node, at)))
            .collect()
    }

    pub(super) fn shard_answers(
        &mut self,
        node: usize,
        shard: usize,
        request: RequestId,
        outcome: Result<(), WriteError>,
    ) -> Result<(), Violation> {
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        let Some(Writing {
            origin,
            layout,
            ids,
        }) = process.writing.remove(&(shard, request))
        else {
            let what = format!("{request:?} of shard {shard}");
            return Err(Violation {
                invariant: "a request is answered once",
                what,
            });
        };
        let sets = layout.map_or_else(Vec::new, |layout| self.sets_of(&layout, shard));
        coverage::reach_if(Situation::WriteAcknowledgedDuringHandOver, || {
            outcome.is_ok() && sets.iter().any(|(_, nodes)| *nodes != sets[0].1)
        });
        for id in ids.iter().flatten() {
            match &outcome {
                Ok(()) => acknowledged::check(self, node, &sets, *id)?,
                Err(error) if error.is_certainly_not_stored() => {
                    refused::check_answer(&self.oracle, *id)?;
                    // The client may never receive this answer.
                    self.oracle.buried.insert(*id);
                }
                Err(_) => {}
            }
        }
        self.conditional_request_ends(ids.as_deref().unwrap_or_default(), &outcome)?;
        match origin {
            Origin::Decided(place, phase) => self.decision_steps(
                node,
                place,
                troupe_transactions::core::Event::Stored(phase, outcome),
            ),
            Origin::Register(caller) => {
                self.register_answered(node, (shard, request), caller, outcome)
            }
            Origin::Client(request) => {
                self.coordination_goes_on(node, request, shard, WriteAttempt::Local(outcome))
            }
            Origin::Repair(request) => self.repaired(node, request, node, outcome.is_ok()),
            Origin::Changes(place) => self.changes_stored(node, place, outcome.is_ok()),
            Origin::AntiEntropy(merge) => {
                let merged = anti_entropy::Event::Merged {
                    merge,
                    outcome: outcome.into(),
                };
                self.notify_entropy(node, merged);
                Ok(())
            }
            Origin::Removal => {
                let delay_us = self.random.between(100, 10_000);
                self.inside(node, delay_us, Inside::Removes(shard));
                Ok(())
            }
            Origin::Collection | Origin::RowCheck => Ok(()),
            Origin::Node { from, call } => {
                let answer = match (ids, outcome) {
                    (None, outcome) => PeerAnswer::Merged(outcome.is_ok()),
                    (Some(_), outcome) => PeerAnswer::Coordinated(outcome),
                };
                self.answer_call(node, from, call, answer);
                Ok(())
            }
        }
    }
}

/// The items whose rows a batch removes.
fn removed(writes: &[Write]) -> Vec<ItemKey> {
    let key = |write: &Write| match write {
        Write::RemoveItem {
            partition,
            sort_key,
            ..
        } => Some(ItemKey {
            partition: partition.hash,
            sort_key: sort_key.clone(),
        }),
        Write::PutItem { .. }
        | Write::PutShardMeta { .. }
        | Write::PutRegister { .. }
        | Write::Outcomes { .. }
        | Write::PutControl { .. }
        | Write::RaiseFormat(_)
        | Write::Recount { .. }
        | Write::Rebuild { .. } => None,
    };
    writes.iter().filter_map(key).collect()
}

/// The outcome of a batch, as a number for the trace.
fn outcome_number(outcome: &Result<(), PersistError>) -> u64 {
    match outcome {
        Ok(()) => 0,
        Err(PersistError::Full(_)) => 1,
        Err(PersistError::Fenced) => 2,
        Err(PersistError::Broken(_) | PersistError::Stopping) => 3,
    }
}
