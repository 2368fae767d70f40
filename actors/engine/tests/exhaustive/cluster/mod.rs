//! Replicas made of production cores, the disks below them, and the messages between them.

mod answers;
mod fingerprint;
mod reads;
mod repairs;

use crate::step::Step;
use fingerprint::SharedReplica;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::LazyLock;
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, NodeId, Partition, PartitionKey, SortKey, WriterId};
use troupe_causality::{Context, Dot, Item, Value};
use troupe_control::layout::Consistency;
use troupe_shard::{
    Effect, Event, ItemWrite, Moment, PeerSide, RepairEnd, RequestId, ShardCore, ShardLimits,
    States, Transition, WritePlan,
};
use troupe_store::committer::{BatchId, Fence};
use troupe_store::{Epoch, SequenceNumber, ShardMeta, StoredItem, Write};
use troupe_test_fakes::layouts::held_by;

/// The plans for one to five copies. Computed once, because a plan holds a whole layout.
static PLANS: LazyLock<Vec<WritePlan>> = LazyLock::new(|| {
    (1..=5)
        .map(|copies| WritePlan::new(held_by(&(0..copies).map(node).collect::<Vec<_>>())))
        .collect()
});

const NOW: WallMs = WallMs(1);

fn node(at: usize) -> NodeId {
    NodeId([u8::try_from(at).unwrap_or(u8::MAX); 32])
}

fn partition() -> Partition {
    static PARTITION: LazyLock<Partition> = LazyLock::new(|| {
        Partition::new(
            BucketId([1; 32]),
            PartitionKey::new("p").expect("a short key"),
        )
    });
    PARTITION.clone()
}

fn sort_key() -> SortKey {
    SortKey::new("k").expect("a short key")
}

/// What is durable.
#[derive(Clone, Default)]
struct Disk {
    row: Option<Item<'static>>,
    meta: Option<ShardMeta>,
}

/// The requester that waits for a shard's answer.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Requester {
    /// A writing client.
    Client { write: usize },
    /// The coordinator of a write, in one of its incarnations.
    Coordinator {
        at: usize,
        incarnation: u64,
        batch: u64,
    },
    /// A round.
    Repair {
        other: usize,
        began: u64,
        writer: WriterId,
        committed: u64,
        is_in_sync: bool,
        in_progress: BTreeSet<WriterId>,
    },
}

#[derive(Clone)]
struct Replica {
    core: ShardCore,
    disk: Disk,
    image: Option<Disk>,
    pending: VecDeque<(BatchId, Vec<Write>)>,
    asked: BTreeMap<u64, Requester>,
    requests: u64,
    incarnation: u64,
    /// The complete replicas that this one was compared with since it lost data.
    compared: BTreeSet<usize>,
}

/// A merge on its way.
#[derive(Clone)]
struct Message {
    to: usize,
    from: usize,
    incarnation: u64,
    batch: u64,
    states: Rc<States>,
}

/// The states that one side of a round will receive.
#[derive(Clone)]
struct RepairHalf {
    to: usize,
    incarnation: u64,
    asked: Requester,
    states: Rc<States>,
}

/// The oracle's record of a write.
#[derive(Clone, Default)]
pub(crate) struct Promise {
    pub(crate) is_acknowledged: bool,
    /// The writes whose tokens covered it.
    pub(crate) covered_by: BTreeSet<usize>,
    dot: Option<Dot>,
}

/// The state that a replica returns to its peers at one moment.
#[derive(Clone)]
pub(crate) struct View {
    item: Item<'static>,
}

impl View {
    /// What two replicas compare.
    pub(crate) fn state_hash(&self) -> u64 {
        self.item.state_hash()
    }
}

/// The number of steps of each kind so far.
#[derive(Clone, Copy, Default, Hash)]
pub(crate) struct StepCounts {
    pub(crate) writes: usize,
    pub(crate) deletions: usize,
    pub(crate) repairs: usize,
    pub(crate) crashes: usize,
    pub(crate) wipes: usize,
    pub(crate) images: usize,
    pub(crate) reads: usize,
}

#[derive(Clone)]
pub(crate) struct Cluster {
    replicas: Vec<SharedReplica>,
    messages: Vec<Message>,
    halves: Vec<RepairHalf>,
    writes: Vec<Promise>,
    /// The replica at which a read began, its state then, and the writes that were acknowledged
    /// then.
    read: Option<(usize, View, Vec<bool>)>,
    spent: StepCounts,
    incarnations: u64,
    /// The acknowledgements that coordinators received, and those that they voided.
    received: BTreeSet<Received>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Received {
    /// The coordinator's incarnation, its batch, and the replica that stored it.
    Stored(u64, u64, usize),
    /// The coordinator's incarnation, the replica that restarted, and the number of rounds until
    /// then.
    Restarted(u64, usize, usize),
}

fn open(at: usize, meta: Option<ShardMeta>, incarnation: u64) -> ShardCore {
    let shard = partition().shard();
    let seed = [u8::try_from(incarnation).unwrap_or(u8::MAX); 32];
    ShardCore::open(
        shard,
        node(at),
        meta,
        Epoch(incarnation),
        ShardLimits::default(),
        Fence::first(incarnation),
        seed,
    )
}

impl Cluster {
    /// Creates `copies` replicas of one item.
    pub(crate) fn new(copies: usize) -> Cluster {
        let replica = |at: usize| {
            let incarnation = at as u64 + 1;
            Replica {
                core: open(at, None, incarnation),
                disk: Disk::default(),
                image: None,
                pending: VecDeque::new(),
                asked: BTreeMap::new(),
                requests: 0,
                incarnation,
                compared: BTreeSet::new(),
            }
        };
        Cluster {
            replicas: (0..copies).map(replica).map(SharedReplica::new).collect(),
            messages: Vec::new(),
            halves: Vec::new(),
            writes: Vec::new(),
            read: None,
            spent: StepCounts::default(),
            incarnations: copies as u64,
            received: BTreeSet::new(),
        }
    }

    pub(crate) fn copies(&self) -> usize {
        self.replicas.len()
    }

    /// Every pair of replicas.
    pub(crate) fn pairs(&self) -> Vec<(usize, usize)> {
        let copies = self.copies();
        (0..copies)
            .flat_map(|a| (a + 1..copies).map(move |b| (a, b)))
            .collect()
    }

    /// Every read quorum. With three or four replicas it is a pair. With two it is one replica,
    /// which is written as both sides of a pair.
    pub(crate) fn read_quorums(&self) -> Vec<(usize, usize)> {
        match Consistency::Consistent.read_quorum(self.copies()) {
            1 => (0..self.copies()).map(|at| (at, at)).collect(),
            _ => self.pairs(),
        }
    }

    pub(crate) fn spent(&self) -> StepCounts {
        self.spent
    }

    pub(crate) fn writes(&self) -> &[Promise] {
        &self.writes
    }

    pub(crate) fn votes(&self, at: usize) -> bool {
        self.replicas[at].core.status().may_vote()
    }

    pub(crate) fn has_pending(&self, at: usize) -> bool {
        !self.replicas[at].pending.is_empty()
    }

    pub(crate) fn has_image(&self, at: usize) -> bool {
        self.replicas[at].image.is_some()
    }

    pub(crate) fn half_count(&self) -> usize {
        self.halves.len()
    }

    /// Every message, unless it is being merged or its receiver must wait for its disk first.
    pub(crate) fn messages_that_may_arrive(&self) -> Vec<usize> {
        let may_arrive = |number: &usize| {
            let Message {
                to,
                from,
                incarnation,
                batch,
                ..
            } = self.messages[*number];
            let asked = Requester::Coordinator {
                at: from,
                incarnation,
                batch,
            };
            let Replica {
                pending,
                asked: waiting,
                ..
            } = &*self.replicas[to];
            pending.len() < 2 && !waiting.values().any(|other| *other == asked)
        };
        (0..self.messages.len()).filter(may_arrive).collect()
    }

    pub(crate) fn apply(&mut self, step: Step) {
        match step {
            Step::Write {
                at,
                read_at,
                deletes,
            } => self.write(at, read_at, deletes),
            Step::Commit { at } => self.commit(at),
            Step::Arrive { message } => {
                let Message {
                    to,
                    from,
                    incarnation,
                    batch,
                    states,
                } = self.messages[message].clone();
                self.merge(
                    to,
                    &states,
                    Requester::Coordinator {
                        at: from,
                        incarnation,
                        batch,
                    },
                );
            }
            Step::RepairBegins { a, b } => self.repair_begins(a, b),
            Step::RepairArrives { half } => {
                let RepairHalf {
                    to,
                    incarnation,
                    asked,
                    states,
                } = self.halves.remove(half);
                if self.replicas[to].incarnation == incarnation {
                    self.merge(to, &states, asked);
                }
            }
            Step::ReadBegins { at } => {
                self.spent.reads += 1;
                let acknowledged = self
                    .writes
                    .iter()
                    .map(|write| write.is_acknowledged)
                    .collect();
                self.read = Some((at, self.view(at), acknowledged));
            }
            Step::Crash { at } => {
                self.spent.crashes += 1;
                let disk = self.replicas[at].disk.clone();
                self.starts(at, disk);
            }
            Step::Wipe { at } => {
                self.spent.wipes += 1;
                self.starts(at, Disk::default());
                self.has_lost_data(at);
            }
            Step::Image { at } => {
                self.spent.images += 1;
                self.replicas[at].image = Some(self.replicas[at].disk.clone());
            }
            Step::Restore { at } => {
                let image = self.replicas[at].image.take().unwrap_or_default();
                self.starts(at, image);
                self.has_lost_data(at);
            }
        }
    }

    fn starts(&mut self, at: usize, disk: Disk) {
        self.incarnations += 1;
        let replica = &mut *self.replicas[at];
        replica.incarnation = self.incarnations;
        replica.core = open(at, disk.meta.clone(), self.incarnations);
        replica.disk = disk;
        replica.pending.clear();
        replica.asked.clear();
        replica.compared.clear();
    }

    fn has_lost_data(&mut self, at: usize) {
        self.learns(at, Event::Transition(Transition::DataLost));
        self.commit_all(at);
    }

    fn write(&mut self, at: usize, read_at: Option<(usize, usize)>, deletes: bool) {
        let number = self.writes.len();
        self.spent.writes += 1;
        self.spent.deletions += usize::from(deletes);
        let mut context = Context::empty();
        if let Some((a, b)) = read_at {
            let a = self.view(a);
            let b = self.view(b);
            context = self.merged(&a, &b).token_context();
            for covered in self.returned_by(&a, &b) {
                self.writes[covered].covered_by.insert(number);
            }
        }
        let value = if deletes {
            Value::Tombstone
        } else {
            Value::Bytes(vec![number as u8].into())
        };
        let write = ItemWrite {
            partition: partition(),
            sort_key: sort_key(),
            context,
            value,
        };
        let plan = PLANS[self.copies() - 1].clone();
        let replica = &mut *self.replicas[at];
        let row = replica.disk.row.clone();
        let staged = replica
            .core
            .stage(NOW, &[write], plan, &mut |_| Ok(row.clone()));
        let staged = staged.expect("nothing refuses it");
        self.writes.push(Promise::default());
        let request = self.asks(at, Requester::Client { write: number });
        self.feed(at, Event::Submit { request, staged });
        let writer = self.replicas[at].core.clock().writer();
        let minted = self.replicas[at]
            .pending
            .back()
            .and_then(|(_, writes)| newest_dot(writes, writer));
        self.writes[number].dot = minted;
    }

    fn merge(&mut self, at: usize, states: &States, asked: Requester) {
        let row = self.replicas[at].disk.row.clone();
        // No subscriber reads the position.
        let row = row.map(|item| StoredItem {
            changed: SequenceNumber(0),
            item,
        });
        let staged = self.replicas[at]
            .core
            .stage_merge(NOW, states, &mut |_| Ok(row.clone()));
        let staged = staged.expect("nothing refuses it");
        let request = self.asks(at, asked);
        self.feed(at, Event::Submit { request, staged });
    }

    fn asks(&mut self, at: usize, asked: Requester) -> RequestId {
        let replica = &mut *self.replicas[at];
        replica.requests += 1;
        replica.asked.insert(replica.requests, asked);
        RequestId(replica.requests)
    }

    fn commit(&mut self, at: usize) {
        let Some((batch, writes)) = self.replicas[at].pending.pop_front() else {
            return;
        };
        for write in writes {
            let disk = &mut self.replicas[at].disk;
            match write {
                Write::PutItem { row, .. } => {
                    disk.row = Item::decode(&row.item()).map(Item::into_owned);
                }
                Write::RemoveItem { .. } => disk.row = None,
                Write::PutShardMeta { meta, .. } => disk.meta = Some(meta),
                Write::PutRegister { .. }
                | Write::IdempotencyRecords { .. }
                | Write::PutControl { .. }
                | Write::EmptyChange
                | Write::PutAdoptedHistory(_)
                | Write::RaiseFormat(_)
                | Write::Recount { .. } => {}
            }
        }
        self.feed(
            at,
            Event::Persisted {
                batch,
                result: Ok(()),
            },
        );
    }

    /// Feeds the event and stores the shard's row if it changed, as the shell does.
    fn learns(&mut self, at: usize, event: Event) {
        self.feed(at, event);
        if self.replicas[at].core.has_row_to_store() {
            self.feed(at, Event::StoreRow);
        }
    }

    fn feed(&mut self, at: usize, event: Event) {
        for effect in self.replicas[at].core.step(event) {
            match effect {
                Effect::Persist { batch, writes, .. } => {
                    self.replicas[at].pending.push_back((batch, writes));
                }
                Effect::SendMerge {
                    batch,
                    peers,
                    states,
                } => {
                    let states = Rc::new(states);
                    for to in (0..self.copies()).filter(|to| peers.contains(&node(*to))) {
                        let incarnation = self.replicas[at].incarnation;
                        let states = Rc::clone(&states);
                        self.messages.push(Message {
                            to,
                            from: at,
                            incarnation,
                            batch: batch.0,
                            states,
                        });
                    }
                }
                Effect::Answer { request, result } => {
                    let asked = self.replicas[at].asked.remove(&request.0);
                    if let (Some(asked), Ok(())) = (asked, result) {
                        self.answered(at, asked);
                    }
                }
                Effect::ScheduleTick | Effect::Wake { .. } => {}
            }
        }
    }
}

fn newest_dot(writes: &[Write], writer: WriterId) -> Option<Dot> {
    writes.iter().find_map(|write| match write {
        Write::PutItem { row, .. } => {
            let item = row.item();
            let item = Item::decode(&item)?;
            item.siblings()
                .map(|(dot, _)| dot)
                .filter(|dot| dot.writer == writer)
                .max_by_key(|dot| dot.time)
        }
        Write::RemoveItem { .. }
        | Write::PutShardMeta { .. }
        | Write::PutRegister { .. }
        | Write::IdempotencyRecords { .. }
        | Write::PutControl { .. }
        | Write::EmptyChange
        | Write::PutAdoptedHistory(_)
        | Write::RaiseFormat(_)
        | Write::Recount { .. } => None,
    })
}
