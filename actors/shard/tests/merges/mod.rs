//! Tests of how a replica merges the states that other replicas send, and of when it acknowledges
//! them.

mod expiries;
mod in_progress;
mod promises;
mod shard_row;
mod states;
mod tombstones;

use super::*;
use crate::{Moment, PeerSide, Removal, RepairEnd};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::WriterId;
use troupe_control::layout::Layout;
use troupe_store::{SequenceNumber, ShardState, StoreError, StoredItem};
use troupe_test_fakes::layouts::{held_by, versions};

const B: NodeId = NodeId([2; 32]);
const C: NodeId = NodeId([3; 32]);
/// Another replica's writer id.
const THEIRS: WriterId = WriterId(77);

/// A replica and its disk.
struct Replica {
    core: ShardCore,
    rows: BTreeMap<ItemKey, Item<'static>>,
    meta: Option<ShardMeta>,
    register: Option<Register>,
    /// The batches that are not committed yet.
    pending: Vec<(BatchId, Vec<Write>)>,
    requests: u64,
}

impl Replica {
    fn new() -> Replica {
        let rows = BTreeMap::new();
        let meta = None;
        let pending = Vec::new();
        Replica {
            core: shard(),
            rows,
            meta,
            register: None,
            pending,
            requests: 0,
        }
    }

    fn step(&mut self, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        for effect in self.core.step(event) {
            match effect {
                Effect::Persist { batch, writes, .. } => self.pending.push((batch, writes)),
                other @ (Effect::SendMerge { .. }
                | Effect::Answer { .. }
                | Effect::ScheduleTick
                | Effect::Wake { .. }) => effects.push(other),
            }
        }
        effects
    }

    fn write(&mut self, key: &str, context: &Context, value: &'static [u8]) -> Vec<Effect> {
        self.requests += 1;
        let Request { writes, .. } = write(0, key, context, value, None);
        let plan = replicated_plan();
        let rows = &self.rows;
        let staged = self
            .core
            .stage(NOW, &writes, plan, &mut |key| Ok(rows.get(key).cloned()))
            .unwrap();
        self.step(Event::Submit {
            request: RequestId(self.requests),
            staged,
        })
    }

    fn merge(&mut self, states: &States) -> Vec<Effect> {
        self.requests += 1;
        let stored = |item: &Item<'static>| StoredItem {
            changed: SequenceNumber(0),
            item: item.clone(),
        };
        let rows = &self.rows;
        let staged = self
            .core
            .stage_merge(NOW, states, &mut |key| Ok(rows.get(key).map(stored)))
            .unwrap();
        self.step(Event::Submit {
            request: RequestId(self.requests),
            staged,
        })
    }

    /// Commits every pending batch.
    fn commit(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        for (batch, writes) in std::mem::take(&mut self.pending) {
            for write in writes {
                match write {
                    Write::PutItem {
                        partition,
                        sort_key,
                        row,
                        ..
                    } => {
                        let key = ItemKey {
                            partition: partition.hash,
                            sort_key,
                        };
                        self.rows
                            .insert(key, Item::decode(&row.item()).unwrap().into_owned());
                    }
                    Write::RemoveItem {
                        partition,
                        sort_key,
                        ..
                    } => {
                        self.rows.remove(&ItemKey {
                            partition: partition.hash,
                            sort_key,
                        });
                    }
                    Write::PutShardMeta { meta, .. } => self.meta = Some(meta),
                    Write::PutRegister { register, .. } => {
                        self.register = Register::decode(&register);
                    }
                    Write::IdempotencyRecords { .. }
                    | Write::PutControl { .. }
                    | Write::EmptyChange
                    | Write::PutAdoptedHistory(_)
                    | Write::RaiseFormat(_)
                    | Write::Recount { .. } => {
                        panic!("a shard has no such row")
                    }
                }
            }
            effects.extend(self.step(persisted(batch.0)));
        }
        effects
    }

    fn submit(&mut self, staged: Staged) -> Vec<Effect> {
        self.requests += 1;
        self.step(Event::Submit {
            request: RequestId(self.requests),
            staged,
        })
    }

    /// Refuses every pending batch, as a full disk does.
    fn refuse(&mut self) {
        for (batch, _) in std::mem::take(&mut self.pending) {
            self.step(Event::Persisted {
                batch,
                result: Err(PersistError::Full(CommitError::MapFull)),
            });
        }
    }

    /// Brings the shard's row and register up to date. Returns whether that took a commit.
    fn store_row(&mut self) -> bool {
        self.step(Event::StoreRow);
        let is_stored = !self.pending.is_empty();
        self.commit();
        is_stored
    }

    fn row(&self, key: &str) -> Item<'static> {
        self.rows.get(&item_key(key)).cloned().unwrap_or_default()
    }
}

fn item_key(key: &str) -> ItemKey {
    item_write(key).key()
}

fn item_write(key: &str) -> ItemWrite {
    write(0, key, &Context::empty(), b"", None).writes.remove(0)
}

fn context(pairs: &[(WriterId, u64)]) -> Context {
    Context::from_ascending(pairs.to_vec()).unwrap()
}

fn value(writer: WriterId, time: u64, text: &'static [u8]) -> Item<'static> {
    let mut item = Item::empty();
    item.write(
        Dot { writer, time },
        &Context::empty(),
        Value::Bytes(text.into()),
    );
    item
}

fn states(key: &str, item: &Item<'_>, clock: Context) -> States {
    let ItemWrite {
        partition,
        sort_key,
        ..
    } = item_write(key);
    States::new(
        clock,
        vec![ItemState::new(partition, sort_key, item.encode().into()).unwrap()],
    )
}

/// The result of reading a row that holds `item`.
fn found(item: &Item<'static>) -> Result<Option<StoredItem<'static>>, StoreError> {
    Ok(Some(StoredItem {
        changed: SequenceNumber(1),
        item: item.clone(),
    }))
}

fn damaged(_: &ItemKey) -> Result<Option<StoredItem<'static>>, StoreError> {
    Err(StoreError::Corrupt {
        keyspace: "items",
        key: String::new(),
    })
}

/// What the state of an item counts towards the bytes in flight, under keys of one letter.
fn row_bytes(item: &Item<'_>) -> usize {
    2 + item.encoded_bytes()
}

fn ok(request: u64) -> Effect {
    Effect::Answer {
        request: RequestId(request),
        result: Ok(()),
    }
}

fn round(side: PeerSide, began: Moment) -> Event {
    let others = [B, C].into();
    let in_progress = BTreeSet::new();
    let clock = Context::empty();
    Event::RepairStored(RepairEnd {
        began,
        side,
        others,
        in_progress,
        is_answer: true,
        clock,
        register: Default::default(),
    })
}

fn side(peer: NodeId, writer: WriterId, committed: u64) -> PeerSide {
    PeerSide {
        peer,
        writer,
        committed,
        is_in_sync: true,
        finished: 0,
    }
}

#[test]
fn a_merge_is_acknowledged_after_its_commit_and_so_is_one_that_changes_nothing() {
    let mut replica = Replica::new();
    let sent = states("k", &value(THEIRS, 5, b"v"), context(&[(THEIRS, 4)]));
    assert_eq!(replica.merge(&sent), vec![]);
    assert_eq!(
        replica.merge(&sent),
        vec![],
        "what it found is not stored yet"
    );
    assert_eq!(replica.pending.len(), 1);
    assert_eq!(replica.commit(), vec![ok(1), ok(2)]);
    assert_eq!(
        replica.merge(&sent),
        vec![ok(3)],
        "nothing is left to be stored"
    );
    assert_eq!(values(&replica.row("k")), [b"v"]);
}

#[test]
fn a_merge_wakes_pollers_after_its_commit() {
    let mut replica = Replica::new();
    replica.step(Event::Subscribe {
        poll: PollId(4),
        watched: Watched::Item(item_key("k")),
    });
    assert_eq!(
        replica.merge(&states("k", &value(THEIRS, 5, b"v"), Context::empty())),
        vec![]
    );
    assert_eq!(
        replica.commit(),
        vec![ok(1), Effect::Wake { poll: PollId(4) }]
    );
}

#[test]
fn more_values_than_a_client_may_write_are_merged() {
    let mut replica = Replica::new();
    let mut many = Item::empty();
    for time in 1..20 {
        many.write(
            Dot {
                writer: THEIRS,
                time,
            },
            &Context::empty(),
            Value::Bytes(vec![time as u8].into()),
        );
    }
    replica.merge(&states("k", &many, Context::empty()));
    assert_eq!(replica.commit(), vec![ok(1)]);
    assert_eq!(replica.row("k").sibling_count(), 19);
}

#[test]
fn a_refused_merge_fails_together_with_the_merges_that_wait_for_it() {
    let mut replica = Replica::new();
    let sent = states("k", &value(THEIRS, 5, b"v"), Context::empty());
    replica.merge(&sent);
    replica.merge(&sent);
    replica.pending.clear();
    let full = PersistError::Full(CommitError::MapFull);
    let effects = replica.step(Event::Persisted {
        batch: BatchId(0),
        result: Err(full.clone()),
    });
    let refused = |request| Effect::Answer {
        request: RequestId(request),
        result: Err(full.clone().into()),
    };
    assert_eq!(effects, vec![refused(1), refused(2)]);
    replica.merge(&sent);
    assert_eq!(replica.commit(), vec![ok(3)]);
    assert_eq!(values(&replica.row("k")), [b"v"]);
}

#[test]
fn a_value_that_was_overwritten_here_does_not_come_back_with_a_late_message() {
    let mut replica = Replica::new();
    let late = states("k", &value(THEIRS, 5, b"old"), Context::empty());
    replica.merge(&late);
    replica.commit();
    let token = replica.row("k").token_context();
    replica.write("k", &token, b"new");
    replica.commit();
    assert_eq!(replica.merge(&late), vec![ok(3)]);
    assert_eq!(values(&replica.row("k")), [b"new"]);

    // Once this replica has everything that the writer id's node committed, the clock covers the
    // writer id and the item can drop its entry.
    let began = replica.core.clock().moment();
    replica.step(round(side(B, THEIRS, 9), began));
    assert!(replica.core.has_row_to_store());
    replica.step(Event::StoreRow);
    replica.commit();
    assert_eq!(replica.meta.as_ref().unwrap().clock.time_of(THEIRS), 9);
    replica.write("k", &replica.row("k").token_context(), b"newer");
    replica.commit();
    assert_eq!(replica.row("k").branches().len(), 1);
    replica.merge(&late);
    replica.commit();
    assert_eq!(values(&replica.row("k")), [b"newer"]);
}

#[test]
fn a_batch_is_stripped_only_by_a_clock_that_is_stored_with_it_or_before() {
    let mut replica = Replica::new();
    replica.merge(&states("k", &value(THEIRS, 5, b"old"), Context::empty()));
    replica.commit();
    let began = replica.core.clock().moment();
    replica.step(round(side(B, THEIRS, 9), began));
    replica.write("k", &replica.row("k").token_context(), b"new");
    let (_, writes) = replica.pending.last().unwrap();
    let [Write::PutItem { row, .. }, Write::PutShardMeta { meta, .. }] = writes.as_slice() else {
        panic!("the clock is not stored: {writes:?}")
    };
    assert_eq!(Item::decode(&row.item()).unwrap().branches().len(), 1);
    assert_eq!(meta.clock.time_of(THEIRS), 9);
    // The batch is refused, and the clock with it. The next batch stores the clock again.
    let (batch, _) = replica.pending.pop().unwrap();
    let result = Err(PersistError::Full(CommitError::MapFull));
    replica.step(Event::Persisted { batch, result });
    replica.write("k", &replica.row("k").token_context(), b"new");
    let (_, writes) = replica.pending.last().unwrap();
    assert!(
        matches!(writes.as_slice(), [_, Write::PutShardMeta { meta, .. }] if meta.clock.time_of(THEIRS) == 9)
    );
}

#[test]
fn states_are_sent_whole_and_with_the_clock_that_stripped_them() {
    let mut replica = Replica::new();
    replica.write("k", &Context::empty(), b"one");
    replica.commit();
    let effects = replica.write("k", &Context::empty(), b"two");
    let [Effect::SendMerge { peers, states, .. }, ..] = effects.as_slice() else {
        panic!("{effects:?}")
    };
    assert_eq!(*peers, [B, C]);
    assert_eq!(values(&states.items[0].item()), [b"one", b"two"]);
    let clock = replica.core.clock();
    assert_eq!(
        states.clock,
        context(&[(clock.writer(), NOW.0)]),
        "of the own writer what is committed"
    );
    assert_eq!(
        *states,
        States::new(clock.advertised(), states.items.clone())
    );
}

/// The disk was rolled back without the store noticing, or a batch was refused after it was sent.
#[test]
fn a_merged_unknown_dot_of_the_own_writer_retires_it_and_is_kept() {
    let mut replica = Replica::new();
    let mine = replica.core.clock().writer();
    replica.merge(&states("k", &value(mine, 500, b"lost"), Context::empty()));
    replica.commit();
    assert_eq!(values(&replica.row("k")), [b"lost"]);
    assert_ne!(replica.core.clock().writer(), mine);

    let mut replica = Replica::new();
    let mine = replica.core.clock().writer();
    replica.merge(&states(
        "k",
        &value(THEIRS, 5, b"v"),
        context(&[(THEIRS, 4), (mine, 500)]),
    ));
    assert_ne!(
        replica.core.clock().writer(),
        mine,
        "their clock knows of dots of mine that were lost"
    );
}

/// The committer refused a merge, and will also refuse the write queued behind it. Peers already
/// have that write, so a write made before the second refusal arrives must not cover it.
#[test]
fn a_write_does_not_cover_an_earlier_one_that_only_peers_hold() {
    let mut replica = Replica::new();
    let mine = replica.core.clock().writer();
    replica.merge(&states(
        "other",
        &value(THEIRS, 5, b"theirs"),
        Context::empty(),
    ));
    replica.write("k", &Context::empty(), b"one");
    let full = PersistError::Full(CommitError::DiskFull);
    replica.step(Event::Persisted {
        batch: BatchId(0),
        result: Err(full),
    });
    let effects = replica.write("k", &Context::empty(), b"two");
    let [Effect::SendMerge { states, .. }, ..] = effects.as_slice() else {
        panic!("{effects:?}")
    };
    let mut sent = states.items[0].item().into_owned();
    sent.fill(&states.clock);
    assert_eq!(values(&sent), [b"two"]);
    assert!(
        sent.branches().iter().all(|branch| branch.writer != mine),
        "{sent:?}"
    );
}

#[test]
fn a_batch_that_was_refused_here_and_sent_to_peers_retires_the_writer() {
    let mut replica = Replica::new();
    let mine = replica.core.clock().writer();
    let effects = replica.write("k", &Context::empty(), b"sent");
    let [Effect::SendMerge { states, .. }, ..] = effects.as_slice() else {
        panic!("{effects:?}")
    };
    replica.pending.clear();
    let result = Err(PersistError::Full(CommitError::MapFull));
    replica.step(Event::Persisted {
        batch: BatchId(0),
        result,
    });
    assert_ne!(replica.core.clock().writer(), mine);
    // The peers have the write, and send it back.
    replica.merge(states);
    replica.commit();
    assert_eq!(values(&replica.row("k")), [b"sent"]);
}

#[test]
fn an_acknowledgement_from_before_a_data_loss_does_not_count() {
    let answered = |peer| Event::PeerAnswered {
        batch: BatchId(0),
        peer,
        durable: true,
    };
    let mut replica = Replica::new();
    replica.write("k", &Context::empty(), b"v");
    assert_eq!(replica.step(answered(B)), vec![]);
    assert_eq!(replica.step(Event::PeerLostData { peer: B }), vec![]);
    assert_eq!(replica.commit(), vec![]);
    assert_eq!(
        replica.step(answered(B)),
        vec![],
        "it answers a request from before the loss"
    );
    assert_eq!(replica.step(answered(C)), vec![ok(1)]);
}

#[test]
fn the_quorum_of_each_layout_version_has_to_be_durable() {
    const D: NodeId = NodeId([4; 32]);
    let plan = WritePlan::new(Layout::of(
        versions(&[&[1, 2, 3], &[2, 3, 4]]),
        BTreeMap::new(),
        0,
    ));
    let result_after = |answers: &[(NodeId, bool)]| {
        let mut shard = shard();
        let request = Request {
            plan: plan.clone(),
            ..write(1, "k", &Context::empty(), b"v", None)
        };
        shard.feed(NOW, request);
        let mut effects = shard.feed(NOW, persisted(0));
        for &(peer, durable) in answers {
            effects.extend(shard.feed(
                NOW,
                Event::PeerAnswered {
                    batch: BatchId(0),
                    peer,
                    durable,
                },
            ));
        }
        effects.into_iter().find_map(|effect| match effect {
            Effect::Answer { result, .. } => Some(result.is_ok()),
            Effect::Persist { .. }
            | Effect::SendMerge { .. }
            | Effect::ScheduleTick
            | Effect::Wake { .. } => None,
        })
    };
    assert_eq!(
        result_after(&[(B, true)]),
        None,
        "two of the old version, one of the new one"
    );
    assert_eq!(result_after(&[(B, true), (D, true)]), Some(true));
    assert_eq!(result_after(&[(B, true), (C, true)]), Some(true));
    assert_eq!(result_after(&[(B, false), (C, false)]), Some(false));
    assert_eq!(
        result_after(&[(D, true), (B, false), (C, false)]),
        Some(false),
        "the old version lacks one"
    );
    assert_eq!(result_after(&[(D, true)]), None);
}

#[test]
fn only_a_replica_of_the_shard_coordinates() {
    let mut shard = shard();
    let request = Request {
        plan: WritePlan::new(held_by(&[B, C])),
        ..write(1, "k", &Context::empty(), b"v", None)
    };
    let result = Err(WriteError::NotHere);
    assert_eq!(
        shard.feed(NOW, request),
        vec![Effect::Answer {
            request: RequestId(1),
            result
        }]
    );
}

/// The disk has lost some of the rows that it once stored.
#[test]
fn a_missing_value_is_not_taken_for_dead_once_the_clock_is_distrusted() {
    let mut replica = Replica::new();
    let began = replica.core.clock().moment();
    replica.step(round(side(B, THEIRS, 9), began));
    let sent = states("k", &value(THEIRS, 5, b"v"), Context::empty());
    replica.merge(&sent);
    assert!(
        replica.row("k").is_empty(),
        "whatever is missing was overwritten"
    );
    let writer = replica.core.clock().writer();
    replica.step(Event::Distrusted);
    assert!(!replica.core.status().may_vote());
    assert_ne!(replica.core.clock().writer(), writer);
    replica.merge(&sent);
    replica.commit();
    assert_eq!(values(&replica.row("k")), [b"v"]);
    let meta = replica.meta.unwrap();
    assert_eq!(
        (meta.state, meta.clock.time_of(THEIRS)),
        (ShardState::Clockless, 0)
    );
}

#[test]
fn the_states_of_one_item_in_a_message_become_one_row() {
    let mut replica = Replica::new();
    let mut sent = States::default();
    for (key, writer, text) in [("a", 1, b"1"), ("b", 2, b"2"), ("a", 3, b"3")] {
        sent.items
            .extend(states(key, &value(WriterId(writer), 5, text), Context::empty()).items);
    }
    replica.merge(&sent);
    let bytes = replica.core.bytes_in_flight();
    replica.commit();
    let a = replica.row("a");
    let b = replica.row("b");
    assert_eq!(
        (values(&a), values(&b)),
        (vec![&b"1"[..], b"3"], vec![&b"2"[..]])
    );
    assert_eq!(bytes, row_bytes(&a) + row_bytes(&b));
}

#[test]
fn a_damaged_row_refuses_a_merge() {
    let mut replica = Replica::new();
    let item = value(THEIRS, 5, b"v");
    replica.step(round(side(B, THEIRS, 9), replica.core.clock().moment()));
    let sent = states("k", &item, Context::empty());
    assert!(replica.core.stage_merge(NOW, &sent, &mut damaged).is_err());
}

#[test]
fn a_known_dot_of_the_own_writer_does_not_retire_it_and_each_retirement_draws_a_new_one() {
    let mut replica = Replica::new();
    let first = replica.core.clock().writer();
    replica.write("k", &Context::empty(), b"v");
    let minted = Context::of(Dot {
        writer: first,
        time: NOW.0,
    });
    replica.merge(&states("other", &value(THEIRS, 5, b"v"), minted));
    let mut writers = BTreeSet::from([replica.core.clock().writer()]);
    assert_eq!(writers, [first].into());
    for _ in 0..2 {
        replica.step(Event::Distrusted);
        assert!(writers.insert(replica.core.clock().writer()));
    }
}

/// The write is in flight, so the clock that fills the row has to cover what was minted.
#[test]
fn an_own_value_that_was_deleted_here_does_not_come_back() {
    let mut replica = Replica::new();
    let mine = replica.core.clock().writer();
    replica.write("k", &Context::empty(), b"v");
    let late = states("removed", &value(mine, NOW.0 - 1, b"old"), Context::empty());
    replica.merge(&late);
    replica.commit();
    assert!(replica.row("removed").is_tombstone());
}
