//! The replicas of one item, their leaders, and the messages between them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, ItemKey, NodeId, Partition, PartitionKey, SortKey};
use troupe_causality::{Context, Item, Value};
use troupe_control::layout::{Layout, LayoutParameters, LayoutVersion, NodeRole, StagedRole};
use troupe_replication::conditional::core::{self as leader, Decision, DecisionPlan, LeaderTerm, PhaseId};
use troupe_replication::conditional::{ConditionalRequest, LeaderTime};
use troupe_shard::{
    Condition, Effect, Event, ItemState, ItemWrite, PeerSide, Register, RegisterRequest, RequestId, RoundEnd,
    ShardCore, ShardLimits, Staged, States, Transition, UnknownCause, WriteError, WritePlan,
};
use troupe_store::lane::{BatchId, Fence};
use troupe_store::{Epoch, Position, StoreError, StoredItem, Write};

/// Added to a racer's number, it names the decision that settles the racer's proposal.
const SETTLING: usize = 100;

/// The number of the first request to a shard that is a leader's, and not a racer's.
const FIRST_STORE: usize = 1_000;

const NOW: WallMs = WallMs(1_000);

static PARTITION: LazyLock<Partition> =
    LazyLock::new(|| Partition::new(BucketId([1; 32]), PartitionKey::new("p").expect("it is short")));

/// A client that creates the item, with its own number as the value.
#[derive(Clone, Copy)]
pub(crate) struct Racer {
    /// Its leader.
    pub(crate) node: usize,
    /// How many layout versions that node knows then.
    pub(crate) versions: usize,
    /// The other replicas that the leader can reach, the nearest first.
    pub(crate) peers: &'static [usize],
    /// Whether it writes without a condition.
    pub(crate) is_plain: bool,
    /// Whether it writes nothing, as the group that finishes an idle proposal.
    pub(crate) is_empty: bool,
}

/// How often each fault may occur, and the length of a path.
#[derive(Clone, Copy)]
pub(crate) struct Bounds {
    pub(crate) timeouts: usize,
    pub(crate) crashes: usize,
    pub(crate) wipes: usize,
    pub(crate) stalls: usize,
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
    outcomes: Vec<Option<Result<(), WriteError>>>,
    /// The racers that were acknowledged when each one began.
    acknowledged_before: Vec<usize>,
    /// The racers whose value some row has held.
    ever_stored: BTreeSet<u8>,
    timeouts: usize,
    crashes: usize,
    stalls: usize,
    /// The racers whose proposals were handed over. A second attempt finds no leader.
    handed_over: BTreeSet<usize>,
    /// After a wipe: the replicas that the node has yet to be compared with.
    uncompared: Option<BTreeSet<usize>>,
}

#[derive(Clone)]
struct Node {
    shard: ShardCore,
    row: Item<'static>,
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
    Register { racer: usize, phase: PhaseId, request: RegisterRequest },
    Store { racer: usize, phase: PhaseId, states: States },
    Settle { racer: usize, register: Register },
    Merge { batch: BatchId, states: States },
}

fn id(node: usize) -> NodeId {
    NodeId([node as u8 + 1; 32])
}

fn hash_of(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn layouts(versions: &[&[usize]]) -> Vec<Layout> {
    let role = NodeRole { zone: "zone".to_owned(), capacity_bytes: Some(1 << 30), tags: Vec::new() };
    let mut all: Vec<Arc<LayoutVersion>> = Vec::new();
    for nodes in versions {
        let last = all.last().cloned().unwrap_or_else(|| Arc::new(LayoutVersion::empty()));
        let mut roles: BTreeMap<_, _> = last.roles.keys().map(|node| (*node, StagedRole::Remove)).collect();
        roles.extend(nodes.iter().map(|node| (id(*node), StagedRole::Assign(role.clone()))));
        let version = last.next(&roles, LayoutParameters::replicated(nodes.len() as u8));
        all.push(Arc::new(version.expect("there is a node for each replica")));
    }
    (1..=all.len()).map(|known| Layout::of(all[..known].to_vec(), BTreeMap::new(), 0)).collect()
}

impl Node {
    fn new(node: usize, epoch: u64) -> Node {
        let (shard, epoch) = (PARTITION.shard(), Epoch(100 * epoch + node as u64));
        let shard =
            ShardCore::open(shard, id(node), None, epoch, ShardLimits::default(), Fence::first(0), [7; 32]);
        Node {
            shard,
            row: Item::empty(),
            term: LeaderTerm::default(),
            deciding: None,
            stores: Vec::new(),
            inputs: 0,
        }
    }

    fn stored(&self) -> Result<Option<StoredItem<'static>>, StoreError> {
        Ok(Some(StoredItem { changed: Position(0), item: self.row.clone() }))
    }

    fn holds(&self, racer: usize) -> bool {
        self.row.siblings().any(|(_, value)| value.bytes() == Some(&[racer as u8]))
    }
}

impl Cluster {
    pub(crate) fn new(versions: &'static [&'static [usize]], racers: &'static [Racer]) -> Cluster {
        let nodes = versions.iter().flat_map(|nodes| *nodes).max().map_or(0, |last| last + 1);
        Cluster {
            racers,
            layouts: Rc::new(layouts(versions)),
            versions,
            nodes: (0..nodes).map(|node| Rc::new(Node::new(node, 1))).collect(),
            messages: Vec::new(),
            outcomes: Vec::new(),
            acknowledged_before: Vec::new(),
            ever_stored: BTreeSet::new(),
            timeouts: 0,
            crashes: 0,
            stalls: 0,
            handed_over: BTreeSet::new(),
            uncompared: None,
        }
    }

    pub(crate) fn possible_steps(&self, bounds: Bounds) -> Vec<Step> {
        let mut steps = Vec::new();
        if let Some(next) = self.racers.get(self.outcomes.len())
            && (self.nodes[next.node].deciding.is_none() || self.is_direct(next))
        {
            steps.push(Step::Begin);
        }
        for (message, sent) in self.messages.iter().enumerate() {
            steps.push(Step::Arrive { message });
            steps.extend(
                (sent.is_awaited && self.timeouts < bounds.timeouts).then_some(Step::TimeOut { message }),
            );
        }
        if self.crashes < bounds.crashes {
            let leaders = self.nodes.iter().enumerate().filter(|(_, node)| node.deciding.is_some());
            steps.extend(leaders.map(|(node, _)| Step::Crash { node }));
        }
        if self.stalls < bounds.stalls {
            let leaders = self.nodes.iter().enumerate().filter(|(_, node)| node.deciding.is_some());
            steps.extend(leaders.map(|(node, _)| Step::Stall { node }));
        }
        match &self.uncompared {
            Some(others) => steps.extend(others.iter().map(|with| Step::Compare { with: *with })),
            None => steps.extend((bounds.wipes > 0).then_some(Step::Wipe)),
        }
        steps
    }

    pub(crate) fn apply(&mut self, step: Step) {
        match step {
            Step::Begin => self.begin(),
            Step::Arrive { message } => {
                let message = self.messages.remove(message);
                self.arrive(&message);
            }
            Step::TimeOut { message } => {
                self.timeouts += 1;
                Rc::make_mut(&mut self.messages[message]).is_awaited = false;
                let message = Rc::clone(&self.messages[message]);
                self.reply(&message, Err(WriteError::Unknown(UnknownCause::Timeout)), None);
            }
            Step::Crash { node } => {
                self.crashes += 1;
                let node = self.node(node);
                (node.deciding, node.term, node.inputs) = (None, LeaderTerm::default(), 0);
            }
            Step::Stall { node } => {
                self.stalls += 1;
                if let Some((racer, _)) = self.nodes[node].deciding {
                    self.leader_steps(node, racer, leader::Event::Stalled);
                }
            }
            Step::Wipe => self.wipe(),
            Step::Compare { with } => self.compare(with),
        }
        self.messages.sort_by_key(|message| (message.hash, message.is_awaited));
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        let node = |node: &Rc<Node>| {
            let (register, may_vote) = (node.shard.register(), node.shard.status().may_vote());
            (node.row.encode(), register.encode(), may_vote, node.inputs)
        };
        let nodes: Vec<_> = self.nodes.iter().map(node).collect();
        let messages: Vec<_> =
            self.messages.iter().map(|message| (message.hash, message.is_awaited)).collect();
        let outcome = |outcome: &Option<Result<(), WriteError>>| {
            outcome.as_ref().map(|outcome| outcome.as_ref().map_err(|error| error.class() as u8).copied())
        };
        let outcomes: Vec<_> = self.outcomes.iter().map(outcome).collect();
        let faults = (self.timeouts, self.crashes, self.stalls, &self.handed_over, &self.uncompared);
        hash_of(&(nodes, messages, outcomes, &self.acknowledged_before, &self.ever_stored, faults))
    }

    pub(crate) fn has_winner(&self) -> bool {
        self.outcomes
            .iter()
            .zip(self.racers)
            .any(|(outcome, racer)| *outcome == Some(Ok(())) && !racer.is_plain && !racer.is_empty)
    }

    /// Checks the promises of conditional writes.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        let require = |holds: bool, promise| if holds { Ok(()) } else { Err(promise) };
        let is_conditional = |racer: &usize| !self.racers[*racer].is_plain && !self.racers[*racer].is_empty;
        let winners: Vec<usize> =
            self.ever_stored.iter().map(|racer| usize::from(*racer)).filter(is_conditional).collect();
        require(winners.len() <= 1, "at most one racer creates the item")?;
        let saw_none = winners.iter().all(|winner| self.acknowledged_before[*winner] == 0);
        require(saw_none, "a racer sees what was acknowledged before it began")?;
        // A replica that has lost its disk is not read.
        let is_read = |is_shown: &dyn Fn(&Node) -> bool| {
            let lacks = |node: &&usize| {
                self.nodes[**node].shard.status().may_vote() && !is_shown(&self.nodes[**node])
            };
            self.versions[0].iter().filter(lacks).count() <= self.versions[0].len() / 2
        };
        for (racer, outcome) in self.outcomes.iter().enumerate().filter(|(racer, _)| is_conditional(racer)) {
            match outcome {
                Some(Ok(())) => require(is_read(&|node| node.holds(racer)), "every read finds the winner")?,
                Some(Err(error)) if error.is_certainly_not_stored() => {
                    require(!winners.contains(&racer), "a refused write never takes effect")?;
                    let is_lost = matches!(error, WriteError::ConditionFailed(_));
                    require(
                        !is_lost || is_read(&|node| !node.row.is_tombstone()),
                        "every read finds why a racer lost",
                    )?;
                }
                Some(Err(_)) => {
                    require(self.is_disturbed(), "an outcome is unknown only after a fault")?;
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Whether there was a fault. Leaders that compete or stall are none.
    fn is_disturbed(&self) -> bool {
        self.timeouts > 0 || self.crashes > 0 || self.uncompared.is_some()
    }

    fn node(&mut self, node: usize) -> &mut Node {
        Rc::make_mut(&mut self.nodes[node])
    }

    fn layout(&self, racer: &Racer) -> Layout {
        self.layouts[racer.versions.min(self.layouts.len()) - 1].clone()
    }

    /// Whether the racer's write goes straight to the shard.
    fn is_direct(&self, racer: &Racer) -> bool {
        racer.is_plain || self.layout(racer).is_sole_holder(id(racer.node), PARTITION.shard())
    }

    fn begin(&mut self) {
        let (number, racer) = (self.outcomes.len(), self.racers[self.outcomes.len()]);
        let is_written =
            |(outcome, racer): &(&Option<_>, &Racer)| **outcome == Some(Ok(())) && !racer.is_empty;
        self.acknowledged_before.push(self.outcomes.iter().zip(self.racers).filter(is_written).count());
        self.outcomes.push(None);
        let writes = vec![ItemWrite {
            partition: PARTITION.clone(),
            sort_key: SortKey::new("k").expect("it is short"),
            context: Context::empty(),
            value: Value::Bytes(vec![number as u8].into()),
            condition: (!racer.is_plain).then_some(Condition::Absent),
        }];
        let layout = self.layout(&racer);
        if self.is_direct(&racer) {
            let Node { shard, row, .. } = self.node(racer.node);
            let staged = shard.stage(NOW, &writes, WritePlan::new(layout), &mut |_| Ok(Some(row.clone())));
            self.outcomes[number] = self.submit(racer.node, RequestId(number as u64), staged);
            return;
        }
        let (peers, limits) = (racer.peers.iter().copied().map(id).collect(), ShardLimits::default());
        let leader = number as u64 + 1;
        let plan =
            DecisionPlan { node: id(racer.node), shard: PARTITION.shard(), layout, peers, leader, limits };
        let writes = if racer.is_empty { Vec::new() } else { writes };
        let requests = vec![ConditionalRequest { writes: writes.into(), quota: None }];
        let (decision, effects) = Decision::start(self.nodes[racer.node].term, plan, requests);
        self.node(racer.node).deciding = Some((number, decision));
        self.run(racer.node, number, effects);
    }

    fn send(&mut self, from: usize, to: usize, body: Body) {
        let hash = hash_of(&(from, to, format!("{body:?}")));
        self.messages.push(Rc::new(Message { from, to, body, is_awaited: true, hash }));
    }

    fn leader_steps(&mut self, at: usize, racer: usize, event: leader::Event) {
        let node = self.node(at);
        let Some((_, decision)) = node.deciding.as_mut().filter(|(deciding, _)| *deciding == racer) else {
            return;
        };
        node.inputs = hash_of(&(node.inputs, format!("{event:?}")));
        let effects = decision.step(LeaderTime { wall: NOW, cluster: NOW.into() }, event);
        self.run(at, racer, effects);
    }

    fn run(&mut self, at: usize, racer: usize, effects: Vec<leader::Effect>) {
        for effect in effects {
            match effect {
                leader::Effect::Ask { phase, node, request } => {
                    self.send(at, usize::from(node.0[0]) - 1, Body::Register { racer, phase, request });
                }
                leader::Effect::Store(phase, states) => {
                    self.send(at, at, Body::Store { racer, phase, states });
                }
                leader::Effect::HandOver(register) => match self.handed_over.insert(racer) {
                    true => self.send(
                        at,
                        self.racers[racer].peers[0],
                        Body::Settle { racer, register: *register },
                    ),
                    false => self.leader_steps(at, racer, leader::Event::Settled(None)),
                },
                leader::Effect::Pause(_) => {
                    let peers = self.peers(at, racer).into_iter().map(id).collect();
                    self.leader_steps(at, racer, leader::Event::Resumed(peers));
                }
                leader::Effect::Finish(mut outcomes) => {
                    let node = self.node(at);
                    let verdict = node.deciding.as_ref().and_then(|(_, decision)| decision.verdict());
                    node.term = node.deciding.take().map(|(_, decision)| decision.term()).unwrap_or_default();
                    node.inputs = hash_of(&format!("{:?}", node.term));
                    match racer.checked_sub(SETTLING) {
                        Some(racer) => {
                            self.leader_steps(
                                self.racers[racer].node,
                                racer,
                                leader::Event::Settled(verdict),
                            );
                        }
                        None => self.outcomes[racer] = outcomes.pop().map(|outcome| outcome.map(drop)),
                    }
                }
            }
        }
    }

    /// The replicas that the leader `at` asks. One that settles a proposal leaves out the node that handed it over.
    fn peers(&self, at: usize, racer: usize) -> Vec<usize> {
        self.racers[racer % SETTLING].peers.iter().copied().filter(|peer| *peer != at).collect()
    }

    fn settle(&mut self, message: &Message, racer: usize, register: Register) {
        let (at, number) = (message.to, racer + SETTLING);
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
        };
        let (decision, effects) = Decision::settle(self.nodes[at].term, plan, register);
        self.node(at).deciding = Some((number, decision));
        self.run(at, number, effects);
    }

    fn arrive(&mut self, message: &Message) {
        let layout = match &message.body {
            Body::Store { racer, .. } => Some(self.layout(&self.racers[*racer % SETTLING])),
            Body::Settle { racer, register } => return self.settle(message, *racer, register.clone()),
            Body::Register { .. } | Body::Merge { .. } => None,
        };
        let node = self.node(message.to);
        let (stored, mut reply) = (node.stored(), None);
        let mut read = |_: &ItemKey| stored.clone();
        let (request, staged) = match (&message.body, layout) {
            (Body::Register { request, .. }, _) => {
                let staged =
                    node.shard.stage_register(request, &mut |key| Ok(read(key)?.map(|row| row.item)));
                (u64::MAX, staged.map(|(staged, replied)| (reply = Some(replied), staged).1))
            }
            (Body::Settle { .. }, _) => return,
            (Body::Store { racer, phase, states }, Some(layout)) => {
                node.stores.push((*racer, *phase));
                (
                    (FIRST_STORE + node.stores.len() - 1) as u64,
                    node.shard.stage_decided(NOW, states, layout, &mut read),
                )
            }
            (Body::Merge { states, .. } | Body::Store { states, .. }, _) => {
                (u64::MAX, node.shard.stage_merge(NOW, states, &mut read))
            }
        };
        if let Some(outcome) =
            self.submit(message.to, RequestId(request), staged).filter(|_| message.is_awaited)
        {
            self.reply(message, outcome, reply);
        }
    }

    fn reply(
        &mut self,
        message: &Message,
        outcome: Result<(), WriteError>,
        reply: Option<troupe_shard::RegisterReply>,
    ) {
        let (from, peer) = (message.from, id(message.to));
        match message.body {
            Body::Register { racer, phase, .. } => {
                let reply = outcome.map(|()| reply.expect("a request that succeeds has a reply"));
                self.leader_steps(from, racer, leader::Event::Replied { phase, node: peer, reply });
            }
            Body::Store { racer, phase, .. } => {
                self.leader_steps(from, racer, leader::Event::Stored(phase, outcome));
            }
            Body::Settle { racer, .. } => self.leader_steps(from, racer, leader::Event::Settled(None)),
            Body::Merge { batch, .. } => {
                self.acknowledgement(from, Event::PeerAnswered { batch, peer, durable: outcome.is_ok() });
            }
        }
    }

    /// Has a shard count or void a replica's acknowledgement, and passes on the answer that may follow.
    fn acknowledgement(&mut self, at: usize, event: Event) {
        let node = self.node(at);
        if node.shard.awaits_answers() {
            node.inputs = hash_of(&(node.inputs, format!("{event:?}")));
        }
        match self.shard_steps(at, event) {
            Some((racer, outcome)) if racer < FIRST_STORE => self.outcomes[racer] = Some(outcome),
            Some((store, outcome)) => {
                let (racer, phase) = self.nodes[at].stores[store - FIRST_STORE];
                self.leader_steps(at, racer, leader::Event::Stored(phase, outcome));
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
            Ok(staged) => self.shard_steps(at, Event::Submit { request, staged }).map(|(_, outcome)| outcome),
            Err(error) => Some(Err(error)),
        }
    }

    fn shard_steps(&mut self, at: usize, event: Event) -> Option<(usize, Result<(), WriteError>)> {
        let mut answer = None;
        for effect in self.node(at).shard.step(event) {
            match effect {
                Effect::Persist { batch, writes, .. } => {
                    for write in writes {
                        let Write::PutItem { row, .. } = write else { continue };
                        let row = Item::decode(&row.item()).expect("a shard stores items").into_owned();
                        self.ever_stored
                            .extend(row.siblings().filter_map(|(_, value)| value.bytes()).flatten());
                        self.node(at).row = row;
                    }
                    answer = self.shard_steps(at, Event::Persisted { batch, outcome: Ok(()) });
                }
                Effect::SendMerge { batch, peers, states } => {
                    for peer in peers {
                        self.send(
                            at,
                            usize::from(peer.0[0]) - 1,
                            Body::Merge { batch, states: states.clone() },
                        );
                    }
                }
                Effect::Answer { request, outcome } => answer = Some((request.0 as usize, outcome)),
                Effect::ScheduleTick | Effect::Wake { .. } => {}
            }
        }
        answer
    }

    fn wiped(&self) -> usize {
        self.versions[0][self.versions[0].len() - 1]
    }

    fn wipe(&mut self) {
        let wiped = self.wiped();
        self.nodes[wiped] = Rc::new(Node::new(wiped, 2));
        self.node(wiped).shard.step(Event::Transition(Transition::DataLost));
        let others: BTreeSet<usize> =
            self.versions[0].iter().copied().filter(|node| *node != wiped).collect();
        for &other in &others {
            if let Some((racer, _)) = self.nodes[other].deciding {
                self.leader_steps(other, racer, leader::Event::PeerLostData);
            }
            self.acknowledgement(other, Event::PeerLostData { peer: id(wiped) });
        }
        self.uncompared = Some(others);
    }

    fn compare(&mut self, with: usize) {
        let (wiped, other) = (self.wiped(), Rc::clone(&self.nodes[with]));
        let sort_key = SortKey::new("k").expect("it is short");
        let items =
            ItemState::new(PARTITION.clone(), sort_key, other.row.encode().into()).into_iter().collect();
        let states = States::new(other.shard.clock().advertised(), items);
        self.arrive(&Message {
            from: with,
            to: wiped,
            body: Body::Merge { batch: BatchId(0), states },
            is_awaited: false,
            hash: 0,
        });
        let (writer, committed) = (other.shard.clock().writer(), other.shard.clock().committed());
        let end = RoundEnd {
            began: self.nodes[wiped].shard.clock().moment(),
            side: PeerSide {
                peer: id(with),
                writer,
                committed,
                is_complete: true,
                finished: other.shard.clock().finished(),
            },
            others: self.versions[0].iter().filter(|node| **node != wiped).map(|node| id(*node)).collect(),
            under_way: BTreeSet::new(),
            is_answer: true,
            clock: other.shard.clock().advertised(),
            register: other.shard.register().clone(),
        };
        self.shard_steps(wiped, Event::RoundStored(end));
        if self.uncompared.as_mut().is_some_and(|others| others.remove(&with) && others.is_empty()) {
            let losses = self.nodes[wiped].shard.status().losses;
            self.shard_steps(wiped, Event::Transition(Transition::CaughtUp(losses)));
        }
        self.shard_steps(wiped, Event::StoreRow);
    }
}

/// No search is deep enough for the harm that this would do: it takes four decisions.
#[test]
fn a_leader_that_fails_to_finish_an_open_proposal_does_not_use_its_ballot_again() {
    use troupe_base::mutation::{Mutation, turn_on};
    const RACERS: &[Racer] = &[super::at(1, &[0]), super::at(0, &[1]), super::at(0, &[2])];
    let uses_it_again = |mutation| {
        turn_on(mutation);
        let mut cluster = Cluster::new(super::THREE, RACERS);
        // Delivers Prepare messages until the racer asks its own replica to accept, and returns that message.
        let propose = |cluster: &mut Cluster, racer: usize| loop {
            let is_of_racer =
                |sent: &Rc<Message>| matches!(sent.body, Body::Register { racer: of, .. } if of == racer);
            let message = cluster
                .messages
                .iter()
                .position(|sent| is_of_racer(sent) && (sent.to == sent.from || is_prepare(sent)));
            let message = message.expect("the racer is at work");
            if !is_prepare(&cluster.messages[message]) {
                return message;
            }
            cluster.apply(Step::Arrive { message });
        };
        cluster.apply(Step::Begin);
        let message = propose(&mut cluster, 0);
        cluster.apply(Step::Arrive { message });
        cluster.apply(Step::Begin);
        let message = propose(&mut cluster, 1);
        cluster.apply(Step::TimeOut { message });
        let promised = cluster.nodes[0].shard.register().promised;
        cluster.apply(Step::Begin);
        turn_on(None);
        cluster.messages.iter().any(|sent| {
            matches!(&sent.body, Body::Register { racer: 2, request: RegisterRequest::Prepare { ballot, .. }, .. } if *ballot == promised)
        })
    };
    assert!(!uses_it_again(None));
    assert!(uses_it_again(Some(Mutation::BallotKeptOverAnOpenProposal)));
}

fn is_prepare(message: &Message) -> bool {
    matches!(message.body, Body::Register { request: RegisterRequest::Prepare { .. }, .. })
}
