//! The replicas of one item and two counters, their leaders, and the messages between them.

mod promises;
mod scenarios;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::mem::discriminant;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, ItemKey, NodeId, Partition, PartitionKey, SortKey};
use troupe_causality::{Context, Item, Value};
use troupe_control::layout::{Layout, LayoutParameters, LayoutVersion, NodeRole, StagedRole};
use troupe_quorum::message::transaction::{
    Idempotency, ItemAction, ItemOperation, RequestResult, TakeKind, TakeQuery, Transaction,
    TransactionBody,
};
use troupe_shard::{
    Condition, Effect, Event, ItemState, ItemWrite, PeerSide, Register, RegisterRequest, RepairEnd,
    RequestId, ShardCore, ShardLimits, Staged, States, Transition, UnknownCause, WriteError,
    WritePlan,
};
use troupe_store::committer::{BatchId, Fence};
use troupe_store::idempotency::{IdempotencyState, TransactionId};
use troupe_store::range::KeyRange;
use troupe_store::{Epoch, SequenceNumber, StoredItem, Write};
use troupe_transactions::core::{self as leader, Decision, DecisionPlan, LeaderTerm, PhaseId};
use troupe_transactions::{LeaderTime, QueuedTransaction, TakeCandidates};

/// The offset that is added to a racer's number to identify the decision that resolves the racer's
/// in-doubt proposal.
const RESOLVING: usize = 100;

/// The number of the first request to a shard that is a leader's, and not a racer's.
const FIRST_STORE: usize = 1_000;

const NOW: WallMs = WallMs(1_000);

/// The sort keys of the rows, and the places of the item and the counters among them.
const SORT_KEYS: [&str; 3] = ["k", "m", "n"];
const ITEM: usize = 0;
const COUNTERS: [usize; 2] = [1, 2];

const ID: TransactionId = TransactionId {
    time_ms: NOW.0,
    hash: [1; 16],
};

static PARTITION: LazyLock<Partition> = LazyLock::new(|| {
    Partition::new(
        BucketId([1; 32]),
        PartitionKey::new("p").expect("it is short"),
    )
});

/// A client with one request.
#[derive(Clone, Copy)]
pub(crate) struct Racer {
    /// Its leader.
    pub(crate) node: usize,
    /// How many layout versions that node knows then.
    pub(crate) versions: usize,
    /// The other replicas that the leader can reach, the nearest first.
    pub(crate) peers: &'static [usize],
    pub(crate) wish: Wish,
    /// Whether the racer starts only while no leader is active. Messages of earlier leaders may
    /// still be in flight.
    pub(crate) waits: bool,
    /// Whether its leader may make an offer.
    pub(crate) offers: bool,
    /// Whether it runs to its end in one step. What it sends to replicas other than its peers is
    /// lost.
    pub(crate) runs_alone: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wish {
    /// Writes the racer's number to the item if that is absent.
    Create,
    /// The same without a condition, and so without a leader.
    Plain,
    /// The group without requests that finishes an idle proposal.
    Nothing,
    /// Adds 1 to both counters, if the condition holds for the item. All copies have the id [`ID`].
    Count {
        condition: Option<Condition>,
        copies: usize,
    },
    /// Reads both counters.
    Read,
    /// Takes the item, with the candidates of its leader's replica and the id [`ID`].
    Take,
}

/// How often each fault may occur, and the length of a path.
#[derive(Clone, Copy)]
pub(crate) struct Bounds {
    pub(crate) timeouts: usize,
    pub(crate) crashes: usize,
    pub(crate) wipes: usize,
    pub(crate) stalls: usize,
    pub(crate) hedges: usize,
    pub(crate) purges: usize,
    pub(crate) repairs: usize,
    pub(crate) steps: usize,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    /// The next racer's request reaches its leader.
    Begin,
    Arrive {
        message: usize,
    },
    /// The sender gives up on a message, which may still arrive.
    TimeOut {
        message: usize,
    },
    /// A leader forgets its decision and its ballot.
    Crash {
        node: usize,
    },
    /// A leader finds that its disk has stalled.
    Stall {
        node: usize,
    },
    /// A leader asks all replicas, because a reply is late.
    Hedge {
        node: usize,
    },
    /// A replica purges the outcome.
    Purge {
        node: usize,
    },
    /// A read repair or anti-entropy moves the first counter, and nothing else.
    Repair {
        from: usize,
        to: usize,
    },
    /// The last node of the oldest version loses its disk.
    Wipe,
    /// That node is compared with another replica.
    Compare {
        with: usize,
    },
}

#[derive(Clone)]
pub(crate) struct Cluster {
    racers: &'static [Racer],
    /// For each number of known versions, from one on.
    layouts: Rc<Vec<Layout>>,
    versions: &'static [&'static [usize]],
    nodes: Vec<Rc<Node>>,
    /// Ordered by their hashes, so that the order of sending does not distinguish states.
    messages: Vec<Rc<Message>>,
    /// The answer to each racer that has begun.
    results: Vec<Option<Result<(), WriteError>>>,
    /// The racers that were acknowledged when each one began.
    acknowledged_before: Vec<usize>,
    /// The racers whose value some row has held.
    ever_stored: BTreeSet<u8>,
    /// The state hashes that the first counter has had in some row, each with its value.
    counts: BTreeSet<(u64, Vec<u8>)>,
    /// The hashes of the final answers to copies.
    answers: BTreeSet<u64>,
    /// For each racer that has read, which counters it found.
    reads: BTreeMap<usize, Vec<bool>>,
    purges: usize,
    repairs: usize,
    timeouts: usize,
    crashes: usize,
    stalls: usize,
    hedges: usize,
    /// The racers whose take has found nothing.
    found_nothing: BTreeSet<usize>,
    /// The racers whose proposals were handed over. A second attempt finds no leader.
    handed_over: BTreeSet<usize>,
    /// After a wipe: the replicas that the node has yet to be compared with.
    uncompared: Option<BTreeSet<usize>>,
}

#[derive(Clone)]
struct Node {
    shard: ShardCore,
    rows: [Item<'static>; 3],
    result: IdempotencyState,
    term: LeaderTerm,
    /// The racer whose request this node decides.
    deciding: Option<(usize, Decision)>,
    /// The decisions and phases that its shard has stored states for.
    stores: Vec<(usize, PhaseId)>,
    /// A hash of all inputs of its leader, and of the replies to its merges.
    inputs: u64,
}

#[derive(Clone)]
struct Message {
    from: usize,
    to: usize,
    body: Body,
    /// Whether the sender still waits for the reply.
    is_awaited: bool,
    hash: u64,
}

#[derive(Clone, Debug)]
enum Body {
    Register {
        racer: usize,
        phase: PhaseId,
        request: RegisterRequest,
    },
    Store {
        racer: usize,
        phase: PhaseId,
        states: Arc<States>,
    },
    Resolve {
        racer: usize,
        register: Register,
    },
    Merge {
        batch: BatchId,
        states: States,
    },
}

fn id(node: usize) -> NodeId {
    NodeId([node as u8 + 1; 32])
}

fn sort_key(row: usize) -> SortKey {
    SortKey::new(SORT_KEYS[row]).expect("it is short")
}

fn row_of(sort_key: &SortKey) -> usize {
    SORT_KEYS
        .iter()
        .position(|key| *key == sort_key.as_str())
        .expect("no racer names another key")
}

fn hash_of(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn layouts(versions: &[&[usize]]) -> Vec<Layout> {
    let role = NodeRole {
        zone: "zone".to_owned(),
        capacity_bytes: Some(1 << 30),
        tags: Vec::new(),
    };
    let mut all: Vec<Arc<LayoutVersion>> = Vec::new();
    for nodes in versions {
        let last = all
            .last()
            .cloned()
            .unwrap_or_else(|| Arc::new(LayoutVersion::empty()));
        let mut roles: BTreeMap<_, _> = last
            .roles
            .keys()
            .map(|node| (*node, StagedRole::Remove))
            .collect();
        roles.extend(
            nodes
                .iter()
                .map(|node| (id(*node), StagedRole::Assign(role.clone()))),
        );
        let version = last.next(&roles, LayoutParameters::replicated(nodes.len() as u8));
        all.push(Arc::new(version.expect("there is a node for each replica")));
    }
    (1..=all.len())
        .map(|known| Layout::of(all[..known].to_vec(), BTreeMap::new(), 0))
        .collect()
}

impl Node {
    fn new(node: usize, epoch: u64) -> Node {
        let shard = PARTITION.shard();
        let epoch = Epoch(100 * epoch + node as u64);
        let shard = ShardCore::open(
            shard,
            id(node),
            None,
            epoch,
            ShardLimits::default(),
            Fence::first(0),
            [7; 32],
        );
        Node {
            shard,
            rows: Default::default(),
            result: IdempotencyState::Unseen,
            term: LeaderTerm::default(),
            deciding: None,
            stores: Vec::new(),
            inputs: 0,
        }
    }

    fn stage_plain(&mut self, racer: usize, layout: Layout) -> Result<Staged, WriteError> {
        let partition = PARTITION.clone();
        let value = Value::Bytes(vec![racer as u8].into());
        let write = ItemWrite {
            partition,
            sort_key: sort_key(ITEM),
            context: Context::empty(),
            value,
        };
        self.shard
            .stage(NOW, &[write], WritePlan::new(layout), &mut |_| {
                Ok(Some(self.rows[ITEM].clone()))
            })
    }

    fn take(&self) -> QueuedTransaction {
        let kind = TakeKind::Delete(KeyRange::prefix(SORT_KEYS[ITEM]));
        let mut candidates =
            TakeCandidates::new(PARTITION.hash, kind.clone(), NOW, self.term.finished_time());
        candidates.add_local(
            &Vec::from_iter((!self.rows[ITEM].is_tombstone()).then(|| sort_key(ITEM))),
            false,
            0,
        );
        let transaction = Arc::new(Transaction {
            partition: PARTITION.clone(),
            once: Some(Idempotency {
                id: ID,
                fingerprint: [0; 8],
            }),
            body: TransactionBody::Take(TakeQuery {
                kind,
                items_max: 1,
                will_wait: false,
            }),
            answer_bytes_max: usize::MAX,
            quota: None,
        });
        QueuedTransaction {
            transaction,
            candidates: Some(candidates.into()),
            quota: None,
            may_record: true,
        }
    }

    /// Some of its rows, as anti-entropy sends them.
    fn states(&self, rows: &[usize]) -> States {
        let state = |row: &usize| {
            ItemState::new(
                PARTITION.clone(),
                sort_key(*row),
                self.rows[*row].encode().into(),
            )
        };
        States::new(
            self.shard.clock().advertised(),
            rows.iter().filter_map(state).collect(),
        )
    }
}

impl Wish {
    /// The group that a leader decides for this racer.
    fn requests(self, racer: usize, leader: &Node) -> Vec<QueuedTransaction> {
        let operation = |row, condition, action| ItemOperation {
            sort_key: sort_key(row),
            condition,
            wants_values: self == Wish::Read,
            action,
        };
        let (operations, once, copies) = match self {
            Wish::Plain | Wish::Nothing => return Vec::new(),
            Wish::Take => return vec![leader.take()],
            Wish::Create => {
                let set = ItemAction::Set(Value::Bytes(vec![racer as u8].into()));
                (
                    vec![operation(ITEM, Some(Condition::Absent), Some(set))],
                    None,
                    1,
                )
            }
            Wish::Count { condition, copies } => {
                let add = ItemAction::Add {
                    amount: 1,
                    min: None,
                    max: None,
                    expiry: None,
                };
                let mut operations =
                    Vec::from(COUNTERS.map(|row| operation(row, None, Some(add.clone()))));
                operations.extend(condition.map(|_| operation(ITEM, condition, None)));
                (
                    operations,
                    Some(Idempotency {
                        id: ID,
                        fingerprint: [0; 8],
                    }),
                    copies,
                )
            }
            Wish::Read => (
                COUNTERS.map(|row| operation(row, None, None)).into(),
                None,
                1,
            ),
        };
        let partition = PARTITION.clone();
        let body = TransactionBody::Operations(operations);
        let transaction = Arc::new(Transaction {
            partition,
            once,
            body,
            answer_bytes_max: usize::MAX,
            quota: None,
        });
        vec![
            QueuedTransaction {
                transaction,
                candidates: None,
                quota: None,
                may_record: true
            };
            copies
        ]
    }
}

impl Cluster {
    pub(crate) fn new(versions: &'static [&'static [usize]], racers: &'static [Racer]) -> Cluster {
        let nodes = versions
            .iter()
            .flat_map(|nodes| *nodes)
            .max()
            .map_or(0, |last| last + 1);
        Cluster {
            racers,
            layouts: Rc::new(layouts(versions)),
            versions,
            nodes: (0..nodes).map(|node| Rc::new(Node::new(node, 1))).collect(),
            messages: Vec::new(),
            results: Vec::new(),
            acknowledged_before: Vec::new(),
            ever_stored: BTreeSet::new(),
            counts: BTreeSet::new(),
            answers: BTreeSet::new(),
            reads: BTreeMap::new(),
            purges: 0,
            repairs: 0,
            timeouts: 0,
            crashes: 0,
            stalls: 0,
            hedges: 0,
            found_nothing: BTreeSet::new(),
            handed_over: BTreeSet::new(),
            uncompared: None,
        }
    }

    pub(crate) fn possible_steps(&self, bounds: Bounds) -> Vec<Step> {
        let mut steps = Vec::new();
        if let Some(next) = self.racers.get(self.results.len())
            && (self.nodes[next.node].deciding.is_none() || next.wish == Wish::Plain)
            && !(next.waits && self.nodes.iter().any(|node| node.deciding.is_some()))
        {
            steps.push(Step::Begin);
        }
        for (message, sent) in self.messages.iter().enumerate() {
            steps.push(Step::Arrive { message });
            steps.extend(
                (sent.is_awaited && self.timeouts < bounds.timeouts)
                    .then_some(Step::TimeOut { message }),
            );
        }
        for node in (0..self.nodes.len()).filter(|node| self.nodes[*node].deciding.is_some()) {
            steps.extend((self.crashes < bounds.crashes).then_some(Step::Crash { node }));
            steps.extend((self.stalls < bounds.stalls).then_some(Step::Stall { node }));
            steps.extend((self.hedges < bounds.hedges).then_some(Step::Hedge { node }));
        }
        for (at, node) in self.nodes.iter().enumerate() {
            if self.purges < bounds.purges && matches!(node.result, IdempotencyState::Recorded(_)) {
                steps.push(Step::Purge { node: at });
            }
            if self.repairs < bounds.repairs && !node.rows[COUNTERS[0]].is_empty() {
                let lacking =
                    (0..self.nodes.len()).filter(|to| self.nodes[*to].rows[COUNTERS[0]].is_empty());
                steps.extend(lacking.map(|to| Step::Repair { from: at, to }));
            }
        }
        match &self.uncompared {
            Some(others) => steps.extend(others.iter().map(|with| Step::Compare { with: *with })),
            None => steps.extend((bounds.wipes > 0).then_some(Step::Wipe)),
        }
        steps
    }

    pub(crate) fn apply(&mut self, step: Step) {
        match step {
            Step::Begin => {
                let racer = self.racers[self.results.len()];
                self.begin();
                while racer.runs_alone && !self.messages.is_empty() {
                    let message = self.messages.remove(0);
                    if message.to == racer.node || racer.peers.contains(&message.to) {
                        self.arrive(&message);
                    }
                }
            }
            Step::Arrive { message } => {
                let message = self.messages.remove(message);
                self.arrive(&message);
            }
            Step::TimeOut { message } => {
                self.timeouts += 1;
                Rc::make_mut(&mut self.messages[message]).is_awaited = false;
                let message = Rc::clone(&self.messages[message]);
                self.reply(
                    &message,
                    Err(WriteError::Unknown(UnknownCause::Timeout)),
                    None,
                );
            }
            Step::Crash { node } => {
                self.crashes += 1;
                let node = self.node(node);
                node.deciding = None;
                node.term = LeaderTerm::default();
                node.inputs = 0;
            }
            Step::Stall { node } => {
                self.stalls += 1;
                if let Some((racer, _)) = self.nodes[node].deciding {
                    self.leader_steps(node, racer, leader::Event::Stalled);
                }
            }
            Step::Hedge { node } => {
                self.hedges += 1;
                if let Some((racer, _)) = self.nodes[node].deciding {
                    self.leader_steps(node, racer, leader::Event::Late);
                }
            }
            Step::Purge { node } => {
                self.purges += 1;
                self.node(node).result = IdempotencyState::Forgotten;
            }
            Step::Repair { from, to } => {
                self.repairs += 1;
                self.merge(from, to, self.nodes[from].states(&COUNTERS[..1]));
            }
            Step::Wipe => self.wipe(),
            Step::Compare { with } => self.compare(with),
        }
        self.messages
            .sort_by_key(|message| (message.hash, message.is_awaited));
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        let node = |node: &Rc<Node>| {
            let register = node.shard.register();
            let may_vote = node.shard.status().may_vote();
            let result = (discriminant(&node.result), node.result.bytes());
            (
                node.rows.each_ref().map(Item::encode),
                result,
                register.encode(),
                may_vote,
                node.inputs,
            )
        };
        let nodes: Vec<_> = self.nodes.iter().map(node).collect();
        let messages: Vec<_> = self
            .messages
            .iter()
            .map(|message| (message.hash, message.is_awaited))
            .collect();
        let result = |result: &Option<Result<(), WriteError>>| {
            result
                .as_ref()
                .map(|result| result.as_ref().map_err(discriminant).copied())
        };
        let results: Vec<_> = self.results.iter().map(result).collect();
        let faults = (
            self.timeouts,
            self.crashes,
            self.stalls,
            self.hedges,
            &self.handed_over,
            &self.uncompared,
        );
        let counted = (
            &self.counts,
            &self.answers,
            &self.reads,
            &self.found_nothing,
            self.purges,
            self.repairs,
        );
        hash_of(&(
            nodes,
            messages,
            results,
            &self.acknowledged_before,
            &self.ever_stored,
            counted,
            faults,
        ))
    }

    fn node(&mut self, node: usize) -> &mut Node {
        Rc::make_mut(&mut self.nodes[node])
    }

    fn layout(&self, racer: &Racer) -> Layout {
        self.layouts[racer.versions.min(self.layouts.len()) - 1].clone()
    }

    fn begin(&mut self) {
        let number = self.results.len();
        let racer = self.racers[self.results.len()];
        self.acknowledged_before.push(
            self.acknowledged()
                .filter(|wish| *wish != Wish::Read)
                .count(),
        );
        self.results.push(None);
        let layout = self.layout(&racer);
        if racer.wish == Wish::Plain {
            let staged = self.node(racer.node).stage_plain(number, layout);
            self.results[number] = self.submit(racer.node, RequestId(number as u64), staged);
            return;
        }
        let peers = racer.peers.iter().copied().map(id).collect();
        let limits = ShardLimits::default();
        let leader = number as u64 + 1;
        let node = id(racer.node);
        let may_offer = racer.offers;
        let plan = DecisionPlan {
            node,
            shard: PARTITION.shard(),
            layout,
            peers,
            leader,
            limits,
            may_offer,
            may_omit_copies: false,
        };
        let requests = racer.wish.requests(number, &self.nodes[racer.node]);
        let (decision, effects) = Decision::start(self.nodes[racer.node].term, plan, requests);
        self.node(racer.node).deciding = Some((number, decision));
        self.run(racer.node, number, effects);
    }

    fn send(&mut self, from: usize, to: usize, body: Body) {
        let hash = hash_of(&(from, to, format!("{body:?}")));
        self.messages.push(Rc::new(Message {
            from,
            to,
            body,
            is_awaited: true,
            hash,
        }));
    }

    fn leader_steps(&mut self, at: usize, racer: usize, event: leader::Event) {
        let node = self.node(at);
        let Some((_, decision)) = node
            .deciding
            .as_mut()
            .filter(|(deciding, _)| *deciding == racer)
        else {
            return;
        };
        node.inputs = hash_of(&(node.inputs, format!("{event:?}")));
        let effects = decision.step(
            LeaderTime {
                wall: NOW,
                cluster: NOW.into(),
                jobs: NOW,
                step: troupe_base::cluster_time::ClockStep::default(),
            },
            event,
        );
        self.run(at, racer, effects);
    }

    fn run(&mut self, at: usize, racer: usize, effects: Vec<leader::Effect>) {
        for effect in effects {
            match effect {
                leader::Effect::Ask {
                    phase,
                    node,
                    request,
                } => {
                    self.send(
                        at,
                        usize::from(node.0[0]) - 1,
                        Body::Register {
                            racer,
                            phase,
                            request,
                        },
                    );
                }
                leader::Effect::Store(phase, states, _) => {
                    self.send(
                        at,
                        at,
                        Body::Store {
                            racer,
                            phase,
                            states,
                        },
                    );
                }
                leader::Effect::HandOver(register) => {
                    match self.racers[racer]
                        .peers
                        .first()
                        .filter(|_| self.handed_over.insert(racer))
                    {
                        Some(peer) => self.send(
                            at,
                            *peer,
                            Body::Resolve {
                                racer,
                                register: *register,
                            },
                        ),
                        None => self.leader_steps(at, racer, leader::Event::Resolved(None)),
                    }
                }
                leader::Effect::Backoff(_) => {
                    let peers = self.peers(at, racer).into_iter().map(id).collect();
                    self.leader_steps(at, racer, leader::Event::Resumed(peers));
                }
                leader::Effect::Finish(results) => {
                    let node = self.node(at);
                    let status = node
                        .deciding
                        .as_ref()
                        .and_then(|(_, decision)| decision.proposal_status());
                    node.term = node
                        .deciding
                        .take()
                        .map_or_default(|(_, decision)| decision.term());
                    node.inputs = hash_of(&format!("{:?}", node.term));
                    match racer.checked_sub(RESOLVING) {
                        Some(racer) => {
                            self.leader_steps(
                                self.racers[racer].node,
                                racer,
                                leader::Event::Resolved(status),
                            );
                        }
                        None => results
                            .into_iter()
                            .for_each(|result| self.answer(racer, result)),
                    }
                }
            }
        }
    }

    fn answer(&mut self, racer: usize, outcome: RequestResult) {
        match (self.racers[racer].wish, &outcome) {
            (Wish::Count { .. }, Ok(_) | Err(WriteError::ConditionFailed(_))) => {
                self.answers.insert(hash_of(&format!("{outcome:?}")));
            }
            (Wish::Read, Ok(results)) => {
                self.reads.insert(
                    racer,
                    results
                        .iter()
                        .map(|result| !result.values.is_empty())
                        .collect(),
                );
            }
            (Wish::Take, Ok(results)) if results.is_empty() => _ = self.found_nothing.insert(racer),
            _ => {}
        }
        self.results[racer] = Some(outcome.map(drop));
    }

    /// Returns the replicas that the leader `at` contacts for `racer`: the racer's peers without
    /// `at` itself. A leader that resolves a proposal therefore does not contact the node that
    /// handed it over.
    fn peers(&self, at: usize, racer: usize) -> Vec<usize> {
        self.racers[racer % RESOLVING]
            .peers
            .iter()
            .copied()
            .filter(|peer| *peer != at)
            .collect()
    }

    fn resolve(&mut self, message: &Message, racer: usize, register: Register) {
        let at = message.to;
        let number = racer + RESOLVING;
        if self.nodes[at].deciding.is_some() || !self.versions[0].contains(&at) {
            return self.reply(message, Err(WriteError::Overloaded), None);
        }
        let plan = DecisionPlan {
            node: id(at),
            shard: PARTITION.shard(),
            layout: self.layout(&self.racers[racer]),
            peers: self.peers(at, racer).into_iter().map(id).collect(),
            leader: number as u64,
            limits: ShardLimits::default(),
            may_offer: false,
            may_omit_copies: false,
        };
        let (decision, effects) = Decision::resolve(self.nodes[at].term, plan, register);
        self.node(at).deciding = Some((number, decision));
        self.run(at, number, effects);
    }

    fn arrive(&mut self, message: &Message) {
        let layout = match &message.body {
            Body::Store { racer, .. } | Body::Register { racer, .. } => {
                self.layout(&self.racers[*racer % RESOLVING])
            }
            Body::Resolve { racer, register } => {
                return self.resolve(message, *racer, register.clone());
            }
            Body::Merge { .. } => self.layouts[0].clone(),
        };
        let Node {
            shard,
            rows,
            result,
            stores,
            ..
        } = self.node(message.to);
        let mut reply = None;
        let mut read = |key: &ItemKey| {
            Ok(Some(StoredItem {
                changed: SequenceNumber(0),
                item: rows[row_of(&key.sort_key)].clone(),
            }))
        };
        let (request, staged) = match &message.body {
            Body::Register { request, .. } => {
                let is_sole = layout.is_sole_replica(id(message.to), PARTITION.shard());
                let item = ItemKey {
                    partition: PARTITION.hash,
                    sort_key: sort_key(ITEM),
                };
                let is_unlisted = request.heads().iter().any(|head| head.keys.is_empty());
                let unlisted =
                    Vec::from_iter((is_unlisted && !rows[ITEM].is_tombstone()).then_some(item));
                let result = &|_| Ok(result.clone());
                let staged =
                    shard.stage_register(NOW, request, is_sole, &mut read, result, Some(&unlisted));
                (
                    u64::MAX,
                    staged.map(|(staged, replied)| (reply = Some(replied), staged).1),
                )
            }
            Body::Resolve { .. } => return,
            Body::Store {
                racer,
                phase,
                states,
            } => {
                stores.push((*racer, *phase));
                (
                    (FIRST_STORE + stores.len() - 1) as u64,
                    shard.stage_decided(NOW, states, layout, &mut read),
                )
            }
            Body::Merge { states, .. } => (u64::MAX, shard.stage_merge(NOW, states, &mut read)),
        };
        if let Some(result) = self
            .submit(message.to, RequestId(request), staged)
            .filter(|_| message.is_awaited)
        {
            self.reply(message, result, reply);
        }
    }

    fn reply(
        &mut self,
        message: &Message,
        result: Result<(), WriteError>,
        reply: Option<troupe_shard::RegisterReply>,
    ) {
        let from = message.from;
        let peer = id(message.to);
        match message.body {
            Body::Register { racer, phase, .. } => {
                let reply = result.map(|()| reply.expect("a request that succeeds has a reply"));
                self.leader_steps(
                    from,
                    racer,
                    leader::Event::Replied {
                        phase,
                        node: peer,
                        reply,
                    },
                );
            }
            Body::Store { racer, phase, .. } => {
                self.leader_steps(from, racer, leader::Event::Stored(phase, result));
            }
            Body::Resolve { racer, .. } => {
                self.leader_steps(from, racer, leader::Event::Resolved(None));
            }
            Body::Merge { batch, .. } => {
                self.acknowledgement(
                    from,
                    Event::PeerAnswered {
                        batch,
                        peer,
                        durable: result.is_ok(),
                    },
                );
            }
        }
    }

    /// Passes `event`, which counts or invalidates a replica's acknowledgement, to the shard of
    /// node `at`. If that completes a request, passes the result to the racer or the leader that
    /// waits for it.
    fn acknowledgement(&mut self, at: usize, event: Event) {
        let node = self.node(at);
        if node.shard.awaits_answers() {
            node.inputs = hash_of(&(node.inputs, format!("{event:?}")));
        }
        match self.shard_steps(at, event) {
            Some((racer, result)) if racer < FIRST_STORE => self.results[racer] = Some(result),
            Some((store, result)) => {
                let (racer, phase) = self.nodes[at].stores[store - FIRST_STORE];
                self.leader_steps(at, racer, leader::Event::Stored(phase, result));
            }
            None => {}
        }
    }

    /// Commits what was staged. Returns the answer, unless that waits for other replicas.
    fn submit(
        &mut self,
        at: usize,
        request: RequestId,
        staged: Result<Staged, WriteError>,
    ) -> Option<Result<(), WriteError>> {
        match staged {
            Ok(staged) => self
                .shard_steps(at, Event::Submit { request, staged })
                .map(|(_, result)| result),
            Err(error) => Some(Err(error)),
        }
    }

    fn shard_steps(&mut self, at: usize, event: Event) -> Option<(usize, Result<(), WriteError>)> {
        let mut answer = None;
        for effect in self.node(at).shard.step(event) {
            match effect {
                Effect::Persist { batch, writes, .. } => {
                    writes.into_iter().for_each(|write| self.store(at, write));
                    answer = self.shard_steps(
                        at,
                        Event::Persisted {
                            batch,
                            result: Ok(()),
                        },
                    );
                }
                Effect::SendMerge {
                    batch,
                    peers,
                    states,
                } => {
                    for peer in peers {
                        self.send(
                            at,
                            usize::from(peer.0[0]) - 1,
                            Body::Merge {
                                batch,
                                states: states.clone(),
                            },
                        );
                    }
                }
                Effect::Answer { request, result } => answer = Some((request.0 as usize, result)),
                Effect::ScheduleTick | Effect::Wake { .. } => {}
            }
        }
        answer
    }

    fn store(&mut self, at: usize, write: Write) {
        if let Write::PutItem { sort_key, row, .. } = write {
            let item = Item::decode(&row.item())
                .expect("a shard stores items")
                .into_owned();
            let row = row_of(&sort_key);
            let bytes = item.siblings().filter_map(|(_, value)| value.bytes());
            let bytes: Vec<u8> = bytes.flatten().copied().collect();
            if row == ITEM {
                self.ever_stored.extend(bytes);
            } else if row == COUNTERS[0] && !bytes.is_empty() {
                self.counts.insert((item.state_hash(), bytes));
            }
            self.node(at).rows[row] = item;
        } else if let Write::IdempotencyRecords { mut added, .. } = write {
            let known = &mut self.node(at).result;
            *known = match added.recorded.pop() {
                Some((_, record)) => IdempotencyState::Recorded(record),
                None => known.clone().max(IdempotencyState::Forgotten),
            };
        }
    }

    fn merge(&mut self, from: usize, to: usize, states: States) {
        let body = Body::Merge {
            batch: BatchId(0),
            states,
        };
        self.arrive(&Message {
            from,
            to,
            body,
            is_awaited: false,
            hash: 0,
        });
    }

    fn wiped(&self) -> usize {
        self.versions[0][self.versions[0].len() - 1]
    }

    fn wipe(&mut self) {
        let wiped = self.wiped();
        self.nodes[wiped] = Rc::new(Node::new(wiped, 2));
        self.node(wiped)
            .shard
            .step(Event::Transition(Transition::DataLost));
        let others: BTreeSet<usize> = self.versions[0]
            .iter()
            .copied()
            .filter(|node| *node != wiped)
            .collect();
        for &other in &others {
            if let Some((racer, _)) = self.nodes[other].deciding {
                self.leader_steps(other, racer, leader::Event::PeerLostData);
            }
            self.acknowledgement(other, Event::PeerLostData { peer: id(wiped) });
        }
        self.uncompared = Some(others);
    }

    fn compare(&mut self, with: usize) {
        let wiped = self.wiped();
        let other = Rc::clone(&self.nodes[with]);
        let mut states = other.states(&[ITEM, COUNTERS[0], COUNTERS[1]]);
        match &other.result {
            IdempotencyState::Unseen => {}
            IdempotencyState::Forgotten => states.idempotency_records.forgotten.insert(ID),
            IdempotencyState::Recorded(record) => states
                .idempotency_records
                .recorded
                .push((ID, record.clone())),
        }
        self.merge(with, wiped, states);
        let writer = other.shard.clock().writer();
        let committed = other.shard.clock().committed();
        let end = RepairEnd {
            began: self.nodes[wiped].shard.clock().moment(),
            side: PeerSide {
                peer: id(with),
                writer,
                committed,
                is_in_sync: true,
                finished: other.shard.clock().finished(),
            },
            others: self.versions[0]
                .iter()
                .filter(|node| **node != wiped)
                .map(|node| id(*node))
                .collect(),
            in_progress: BTreeSet::new(),
            is_answer: true,
            clock: other.shard.clock().advertised(),
            register: other.shard.register().clone(),
        };
        self.shard_steps(wiped, Event::RepairStored(end));
        if self
            .uncompared
            .as_mut()
            .is_some_and(|others| others.remove(&with) && others.is_empty())
        {
            let losses = self.nodes[wiped].shard.status().losses;
            self.shard_steps(wiped, Event::Transition(Transition::CaughtUp(losses)));
        }
        self.shard_steps(wiped, Event::StoreRow);
    }
}
