//! Three nodes that vote on the next decree, and what can happen to them.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use troupe_base::ids::NodeId;
use troupe_control::decree::{Acceptor, AcceptorRecovery, Decree, DecreeMessage, Proposer};

pub(super) const NODES: usize = 3;

/// The number that is decided.
const NUMBER: u64 = 2;

/// The most steps of each kind.
#[derive(Clone, Copy)]
pub(super) struct Bounds {
    pub(super) applies: u8,
    pub(super) crashes: usize,
    /// Disks that are lost or rolled back.
    pub(super) losses: usize,
    pub(super) steps: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// An operator applies a unique change. The node abandons its earlier proposal.
    Apply { at: usize },
    /// A message arrives, for the first time or again.
    Arrive { message: usize },
    /// A node starts again.
    Crash { at: usize },
    /// A node restarts with an older state of its disk, where state 0 is an empty disk. It learns
    /// of the loss before it answers any message.
    Lose { at: usize, state: usize },
    /// A node that forgot its promises asks another node and receives the answer. This is one step,
    /// because the first node does nothing else in between.
    Recall { at: usize, of: usize },
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct Message {
    pub(super) from: usize,
    pub(super) to: usize,
    body: DecreeMessage,
}

#[derive(Clone, Hash, Default)]
pub(super) struct Node {
    /// As stored.
    acceptor: Acceptor,
    /// The states that were stored before, oldest first.
    earlier: Vec<Acceptor>,
    pub(super) proposer: Option<Proposer>,
    /// What it proposes if nothing was accepted before.
    mine: Decree,
    recall: Option<AcceptorRecovery>,
    /// The decrees that it ever accepted, by their texts.
    accepted: BTreeSet<String>,
}

#[derive(Clone, Default)]
pub(super) struct Cluster {
    pub(super) nodes: [Rc<Hashed<Node>>; NODES],
    /// In the order in which they were sent.
    pub(super) messages: Vec<Rc<Hashed<Message>>>,
    /// The decrees that were chosen.
    pub(super) chosen: BTreeSet<String>,
    applies: u8,
    crashes: usize,
    losses: usize,
}

/// A value with its cached hash, shared between states.
#[derive(Clone)]
pub(super) struct Hashed<T> {
    pub(super) it: T,
    hash: u64,
}

impl<T: Hash> Hashed<T> {
    fn new(it: T) -> Rc<Hashed<T>> {
        let mut hasher = DefaultHasher::new();
        it.hash(&mut hasher);
        Rc::new(Hashed {
            it,
            hash: hasher.finish(),
        })
    }
}

impl Default for Hashed<Node> {
    fn default() -> Hashed<Node> {
        Hashed {
            it: Node::default(),
            hash: 0,
        }
    }
}

fn id(at: usize) -> NodeId {
    NodeId([u8::try_from(at + 1).unwrap_or(u8::MAX); 32])
}

fn at(id: NodeId) -> usize {
    usize::from(id.0[0]) - 1
}

/// The decree that an operator's change makes.
fn decree(text: &str) -> Decree {
    Decree {
        number: NUMBER,
        founders: BTreeSet::new(),
        rows: vec![(text.into(), Vec::new())],
    }
}

/// The text that identifies a decree.
fn text(decree: &Decree) -> String {
    decree
        .rows
        .iter()
        .map(|(key, _)| String::from_utf8_lossy(key))
        .collect()
}

fn voters() -> BTreeSet<NodeId> {
    (0..NODES).map(id).collect()
}

impl Cluster {
    pub(super) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (&self.chosen, self.applies, self.crashes, self.losses).hash(&mut hasher);
        self.nodes
            .iter()
            .for_each(|node| node.hash.hash(&mut hasher));
        // The order of the messages makes no difference.
        let hashes = self.messages.iter().map(|message| message.hash);
        hashes.fold(0, u64::wrapping_add).hash(&mut hasher);
        hasher.finish()
    }

    /// A decree that was chosen must have been accepted by a majority, and no number has two.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        let acceptors = |text: &String| {
            self.nodes
                .iter()
                .filter(|node| node.it.accepted.contains(text))
                .count()
        };
        if self.chosen.len() > 1 {
            return Err("two decrees were chosen");
        }
        if self.chosen.iter().any(|text| acceptors(text) <= NODES / 2) {
            return Err("a decree was chosen that no majority has accepted");
        }
        Ok(())
    }

    fn change(&mut self, at: usize, change: impl FnOnce(&mut Node)) {
        let mut node = self.nodes[at].it.clone();
        change(&mut node);
        self.nodes[at] = Hashed::new(node);
    }

    pub(super) fn possible_steps(&self, bounds: Bounds) -> Vec<Step> {
        let mut next = Vec::new();
        if self.applies < bounds.applies {
            // The nodes are symmetric, so node 0 proposes first.
            let proposers = if self.applies == 0 { 0..1 } else { 0..2 };
            next.extend(proposers.map(|at| Step::Apply { at }));
        }
        for message in 0..self.messages.len() {
            next.push(Step::Arrive { message });
        }
        if self.crashes < bounds.crashes {
            // Only a proposer loses state in a crash.
            let proposers = (0..NODES).filter(|at| self.nodes[*at].it.proposer.is_some());
            next.extend(proposers.map(|at| Step::Crash { at }));
        }
        for (at, node) in self.nodes.iter().enumerate() {
            if self.losses < bounds.losses {
                next.extend((0..node.it.earlier.len()).map(|state| Step::Lose { at, state }));
            }
            let questions = node.it.recall.iter().flat_map(AcceptorRecovery::requests);
            next.extend(questions.map(|(of, _)| Step::Recall {
                at,
                of: self::at(of),
            }));
        }
        next
    }

    pub(super) fn apply(&mut self, step: Step) {
        match step {
            Step::Apply { at } => {
                self.applies += 1;
                let mine = decree(&format!("changes {}", self.applies));
                let attempt = self.applies.into();
                self.change(at, |node| {
                    node.mine = mine;
                    node.proposer = Some(Proposer::new(id(at), voters(), NUMBER, attempt));
                });
                self.ask(at);
            }
            Step::Arrive { message } => self.arrive(&self.messages[message].clone().it),
            Step::Crash { at } => self.crash(at),
            Step::Lose { at, state } => self.lose(at, state),
            Step::Recall { at, of } => self.recall(at, of),
        }
    }

    fn crash(&mut self, at: usize) {
        self.crashes += 1;
        self.change(at, |node| node.proposer = None);
    }

    fn lose(&mut self, at: usize, state: usize) {
        self.losses += 1;
        self.change(at, |node| {
            node.store(node.earlier[state].clone());
            node.acceptor.mark_lost();
            node.proposer = None;
            let forgets = !node.acceptor.knows_promises(NUMBER);
            node.recall = forgets.then(|| AcceptorRecovery::new(id(at), &voters(), NUMBER));
        });
    }

    fn recall(&mut self, at: usize, of: usize) {
        let Some(mut recall) = self.nodes[at].it.recall.clone() else {
            return;
        };
        let question = recall.requests().into_iter().find(|(to, _)| *to == id(of));
        let Some((_, question)) = question else {
            return;
        };
        let mut acceptor = self.nodes[of].it.acceptor.clone();
        let Some(answer) = acceptor.answer(question) else {
            return;
        };
        self.change(of, |node| node.store(acceptor));
        recall.on_reply(id(of), &answer);
        self.change(at, |node| match recall.recovered() {
            Some(recalled) => {
                node.acceptor.restore(recalled);
                node.recall = None;
            }
            None => node.recall = Some(recall),
        });
    }

    fn arrive(&mut self, message: &Message) {
        let Message { from, to, body } = message;
        let mut acceptor = self.nodes[*to].it.acceptor.clone();
        if let Some(answer) = acceptor.answer(body.clone()) {
            let accepted = match (body, &answer) {
                (DecreeMessage::Accept { decree, .. }, DecreeMessage::Accepted { .. }) => {
                    Some(text(decree))
                }
                _ => None,
            };
            self.change(*to, |node| {
                node.store(acceptor);
                node.accepted.extend(accepted);
            });
            return self.send(Message {
                from: *to,
                to: *from,
                body: answer,
            });
        }
        let Some(mut proposer) = self.nodes[*to].it.proposer.clone() else {
            return;
        };
        let goes_on = proposer.on_reply(id(*from), body.clone());
        if goes_on {
            proposer.propose(self.nodes[*to].it.mine.clone());
            self.chosen.extend(proposer.chosen().map(text));
        }
        self.change(*to, |node| node.proposer = Some(proposer));
        if goes_on {
            self.ask(*to);
        }
    }

    fn ask(&mut self, from: usize) {
        let questions = self.nodes[from]
            .it
            .proposer
            .as_ref()
            .map_or_default(Proposer::requests);
        for (to, body) in questions {
            self.send(Message {
                from,
                to: at(to),
                body,
            });
        }
    }

    fn send(&mut self, message: Message) {
        let message = Hashed::new(message);
        if !self.messages.iter().any(|sent| sent.hash == message.hash) {
            self.messages.push(message);
        }
    }
}

impl Node {
    fn store(&mut self, acceptor: Acceptor) {
        if acceptor != self.acceptor {
            self.earlier
                .push(std::mem::replace(&mut self.acceptor, acceptor));
        }
    }
}

/// Describes a path in words.
pub(super) fn tell(before: &[Step], way: &[Step]) -> String {
    let mut cluster = Cluster::default();
    let mut scenario = String::new();
    for step in before.iter().chain(way) {
        let what = match step {
            Step::Apply { at } => format!("node {at} applies"),
            Step::Crash { at } => format!("node {at} crashes"),
            Step::Lose { at, state: 0 } => format!("node {at} starts with an empty disk"),
            Step::Lose { at, state } => {
                format!("node {at} starts with its disk as of change {state}")
            }
            Step::Recall { at, of } => {
                format!("node {at} asks node {of} what it may have promised")
            }
            Step::Arrive { message } => cluster.messages[*message].it.tell(),
        };
        scenario += &format!("  {what}\n");
        cluster.apply(*step);
    }
    scenario
}

impl Message {
    fn tell(&self) -> String {
        let what = match &self.body {
            DecreeMessage::Prepare { ballot, .. } => format!("prepare {}", ballot.round),
            DecreeMessage::Promise {
                ballot, accepted, ..
            } => {
                let accepted = accepted.as_ref().map(|accepted| text(&accepted.decree));
                format!(
                    "promise {} ({})",
                    ballot.round,
                    accepted.as_deref().unwrap_or("nothing accepted")
                )
            }
            DecreeMessage::Accept { ballot, decree } => {
                format!("accept {} ({})", ballot.round, text(decree))
            }
            DecreeMessage::Accepted { ballot, .. } => format!("accepted {}", ballot.round),
            DecreeMessage::Refused { ballot, .. } => format!("refused {}", ballot.round),
        };
        format!("{} to {}: {what}", self.from, self.to)
    }
}
