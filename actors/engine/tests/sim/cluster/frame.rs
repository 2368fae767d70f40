//! Messages between nodes: requests, their answers, and one-way messages.

use super::change_reports::{ChangesAnswer, ChangesRequest};
use super::changes::ChangesStep;
use super::client::RequestNumber;
use super::entropy::EntropySender;
use super::leaders::{Place, RegisterCaller, Reply};
use super::machine::Inside;
use super::ranges::{PageAsk, PageNumber};
use super::shards::Origin;
use super::world::{Cluster, Message};
use crate::invariants::Violation;
use crate::keyspace::ItemIndex;
use crate::oracle::{History, WriteId};
use crate::shape::Part;
use bytes::Bytes;
use troupe_anti_entropy::AskId;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_causality::Context;
use troupe_quorum::item_read::core::ReplicaItem;
use troupe_quorum::message::WireWatched;
use troupe_quorum::page::merge::ReplicaPage;
use troupe_quorum::write::core::WriteAttempt;
use troupe_shard::WriteError;
use troupe_shard::{Event, RegisterRequest, States};
use troupe_store::lane::BatchId;
use troupe_transactions::core::PhaseId;
use troupe_transport::{RequestError, UnknownOutcome};

/// The deadline of a request.
pub(super) const DEADLINE_US: u64 = 400_000;

/// What a message weighs on a thin uplink. Simulated values are tiny, so a message that may carry
/// some counts as a large one.
const SMALL_MESSAGE_BYTES: usize = 100;
const LARGE_MESSAGE_BYTES: usize = 8 << 10;

/// Identifies a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct CallNumber(pub(crate) u64);

/// A message in flight between two nodes.
#[derive(Clone)]
pub(crate) struct Frame {
    from: usize,
    /// The sender's process. A message of an earlier process is dropped once a later one is
    /// connected.
    boot: u64,
    to: usize,
    /// The receiver's process that the sender was connected to.
    to_boot: u64,
    body: Body,
}

#[derive(Clone)]
enum Body {
    Ask(CallNumber, Ask),
    Answer(CallNumber, PeerAnswer),
    Tell(Tell),
}

/// A one-way message.
#[derive(Clone)]
pub(crate) enum Tell {
    /// A commit matched the other node's subscription. This message and the next are lost only with
    /// their link.
    Signal { poll: u64, hash: Option<u64> },
    /// Ends a subscription.
    Unsubscribe { poll: u64 },
    /// An encoded membership or incarnation message.
    Membership(Bytes),
    /// An encoded message of the control plane.
    Control(Bytes),
}

/// A request.
#[derive(Clone)]
pub(crate) enum Ask {
    /// Writes of one shard, with what their tokens cover, planned by this layout version.
    Coordinate {
        shard: usize,
        version: u64,
        writes: Vec<(WriteId, Context)>,
    },
    /// States to merge, with the oracle's histories of them.
    Merge {
        shard: usize,
        states: States,
        known: Vec<(ItemIndex, History)>,
    },
    /// A request of a leader that knows this layout version.
    Register {
        shard: usize,
        version: u64,
        request: RegisterRequest,
    },
    /// One item.
    State(ItemIndex),
    /// The hash of one item.
    Hash(ItemIndex),
    /// A page of a range.
    Page(PageAsk),
    /// Subscribes to commits.
    Subscribe {
        poll: u64,
        watched: WireWatched<'static>,
    },
    /// What changed in a range.
    Changes(ChangesRequest),
    /// An encoded anti-entropy request.
    AntiEntropy(Vec<u8>, EntropySender),
}

/// An answer.
#[derive(Clone)]
pub(crate) enum PeerAnswer {
    /// The outcome of the writes.
    Coordinated(Result<(), WriteError>),
    /// Whether the states are durable.
    Merged(bool),
    /// The reply of a register.
    Register(Reply),
    /// An item and the oracle's history of it. `None` if the replica may not vote.
    State(Option<Box<(ReplicaItem, History)>>),
    /// The item's hash. `None` if the replica may not vote.
    Hash(Option<u64>),
    /// The replica's page. `None` if it may not vote.
    Page(Option<Box<ReplicaPage<'static>>>),
    /// Whether the replica signals commits, and may vote.
    Subscribed(bool),
    /// The changes. `None` if the replica may not vote.
    Changes(Option<ChangesAnswer>),
    /// An encoded anti-entropy answer.
    AntiEntropy(Vec<u8>, EntropySender),
}

/// The operation that resumes when a request is answered or times out.
#[derive(Clone)]
pub(crate) enum Then {
    /// A write that was forwarded to a coordinator.
    Coordinated {
        request: RequestNumber,
        shard: usize,
    },
    /// A batch that other replicas have to hold, too.
    Merged { shard: usize, batch: BatchId },
    /// A phase of a conditional write.
    Register(Place, PhaseId),
    /// A read repair.
    Repaired { request: RequestNumber },
    /// A read.
    Read { request: RequestNumber },
    /// A page of a range.
    Page {
        request: RequestNumber,
        page: PageNumber,
    },
    /// Polls that wait for a replica's signals.
    Subscribed { poll: u64 },
    /// A read of the changes in a range.
    Changes(ChangesStep),
    /// A repair by such a read.
    ChangesStored(ChangesStep),
    /// Anti-entropy, which asked about these shards.
    AntiEntropy(AskId, Vec<ShardIndex>),
}

impl Frame {
    pub(super) fn receiver(&self) -> usize {
        self.to
    }
}

impl Cluster {
    pub(super) fn node_id(&self, node: usize) -> NodeId {
        self.machines[node].id
    }

    pub(super) fn node_of(&self, id: NodeId) -> usize {
        self.machines
            .iter()
            .position(|machine| machine.id == id)
            .expect("a node of this cluster")
    }

    /// Sends a request. The caller resumes without an answer if the deadline passes.
    pub(super) fn call(&mut self, from: usize, to: usize, ask: Ask, then: Then) {
        self.calls_made += 1;
        let call = CallNumber(self.calls_made);
        let Some(process) = &mut self.machines[from].process else {
            return;
        };
        process.calls.insert(call, (to, then));
        self.inside(from, self.stretched(DEADLINE_US), Inside::Deadline(call));
        self.post(from, to, &Body::Ask(call, ask));
    }

    /// Answers another node.
    pub(super) fn answer_call(
        &mut self,
        from: usize,
        to: usize,
        call: CallNumber,
        answer: PeerAnswer,
    ) {
        self.post(from, to, &Body::Answer(call, answer));
    }

    /// Sends a one-way message.
    pub(super) fn tell(&mut self, from: usize, to: usize, tell: Tell) {
        self.post(from, to, &Body::Tell(tell));
    }

    fn post(&mut self, from: usize, to: usize, body: &Body) {
        let boot = self.machines[from].boot;
        let to_boot = self.machines[to].boot;
        let is_doubled = body.may_come_twice() && self.random.percent(5);
        let is_steady = !self.shape.has(Part::LostMessages)
            || matches!(
                body,
                Body::Tell(Tell::Signal { .. } | Tell::Unsubscribe { .. })
            );
        if !is_steady
            && body.bytes() == LARGE_MESSAGE_BYTES
            && self.network.loses_large_messages(from, to)
        {
            return;
        }
        let departure_us = self
            .network
            .departure_us(self.scheduler.now_us(), from, body.bytes());
        for _ in 0..1 + u64::from(is_doubled) {
            let delay_us = self
                .network
                .travel_us(&mut self.random, from, to, is_steady);
            if let Some(delay_us) = delay_us {
                let frame = Frame {
                    from,
                    boot,
                    to,
                    to_boot,
                    body: body.clone(),
                };
                self.scheduler
                    .send(departure_us + delay_us, Message::Frame(frame));
            }
        }
    }

    pub(super) fn frame_arrives(&mut self, frame: Frame) -> Result<(), Violation> {
        let Frame {
            from,
            boot,
            to,
            to_boot,
            body,
        } = frame;
        let sender = &self.machines[from];
        // The link was cut in the meantime, or a newer connection replaced it.
        let is_over = sender.process.is_some() && sender.boot != boot;
        if is_over || self.network.is_cut(from, to) || self.machines[to].process.is_none() {
            return Ok(());
        }
        match body {
            Body::Ask(call, ask) => self.asked(to, from, call, ask),
            Body::Answer(call, answer) => self.goes_on(to, call, Some(answer)),
            // A request may reach a later process of the receiver. A one-way message may not.
            Body::Tell(_) if self.machines[to].boot != to_boot => Ok(()),
            Body::Tell(tell) => self.tell_arrives(to, from, &tell),
        }
    }

    fn asked(
        &mut self,
        node: usize,
        from: usize,
        call: CallNumber,
        ask: Ask,
    ) -> Result<(), Violation> {
        match ask {
            Ask::Coordinate {
                shard,
                version,
                writes,
            } => {
                let layout = self.layout_of(node);
                if layout.version().number < version || !self.is_holder(node, shard) {
                    let refused = PeerAnswer::Coordinated(Err(WriteError::NoCoordinator));
                    self.answer_call(node, from, call, refused);
                    return Ok(());
                }
                self.coordinate(node, shard, Origin::Node { from, call }, layout, writes)
            }
            Ask::Merge { shard, .. } if !self.is_holder(node, shard) => {
                self.answer_call(node, from, call, PeerAnswer::Merged(false));
                Ok(())
            }
            Ask::Merge {
                shard,
                states,
                known,
            } => self.merge(node, shard, Origin::Node { from, call }, &states, known),
            Ask::Register {
                shard,
                version,
                request,
            } => self.register_asked_by_peer(
                node,
                shard,
                version,
                RegisterCaller::Peer(from, call),
                &request,
            ),
            Ask::State(at) => {
                let answer = PeerAnswer::State(self.show(node, at)?.map(Box::new));
                self.answer_call(node, from, call, answer);
                Ok(())
            }
            Ask::Hash(at) => {
                let hash = self
                    .show(node, at)?
                    .map(|(returned, _)| returned.item.state_hash());
                self.answer_call(node, from, call, PeerAnswer::Hash(hash));
                Ok(())
            }
            Ask::Page(ask) => {
                let page = self.replica_page(node, &ask);
                self.answer_call(node, from, call, PeerAnswer::Page(page));
                Ok(())
            }
            Ask::Subscribe { poll, watched } => {
                self.subscription_requested(node, from, call, poll, watched)
            }
            Ask::Changes(question) => {
                let report = self.report_changes(node, &question);
                self.answer_call(node, from, call, PeerAnswer::Changes(report));
                Ok(())
            }
            Ask::AntiEntropy(body, sender) => self.entropy_asked(node, call, &body, &sender),
        }
    }

    /// Resumes the caller of a request that was answered or timed out.
    pub(super) fn goes_on(
        &mut self,
        node: usize,
        call: CallNumber,
        answer: Option<PeerAnswer>,
    ) -> Result<(), Violation> {
        let process = self.machines[node].process.as_mut();
        let Some((peer, then)) = process.and_then(|process| process.calls.remove(&call)) else {
            return Ok(());
        };
        let durable = matches!(answer, Some(PeerAnswer::Merged(true)));
        match then {
            Then::Coordinated { request, shard } => {
                let outcome = match answer {
                    Some(PeerAnswer::Coordinated(outcome)) => WriteAttempt::Remote(outcome),
                    _ => WriteAttempt::NoAnswer(RequestError::Unknown(UnknownOutcome::Deadline)),
                };
                self.coordination_goes_on(node, request, shard, outcome)
            }
            Then::Merged { shard, batch } => {
                let peer = self.node_id(peer);
                self.shard_steps(
                    node,
                    shard,
                    Event::PeerAnswered {
                        batch,
                        peer,
                        durable,
                    },
                    Vec::new(),
                )
            }
            Then::Register(place, phase) => {
                let reply = if let Some(PeerAnswer::Register(reply)) = answer {
                    Some(reply)
                } else {
                    None
                };
                self.leader_receives(node, (place, phase), peer, reply)
            }
            Then::Repaired { request } => self.repaired(node, request, peer, durable),
            Then::Read { request } => self.read_receives(node, request, peer, answer),
            Then::Page { request, page } => self.page_came(node, request, page, answer),
            Then::Subscribed { poll } => {
                let is_subscribed = matches!(answer, Some(PeerAnswer::Subscribed(true)));
                self.subscription_answered(node, peer, poll, is_subscribed)
            }
            Then::Changes(place) => {
                let report = if let Some(PeerAnswer::Changes(report)) = answer {
                    report
                } else {
                    None
                };
                self.changes_come(node, place, report)
            }
            Then::ChangesStored(place) => self.changes_stored(node, place, durable),
            Then::AntiEntropy(ask, asked) => self.entropy_answered(node, ask, &asked, answer),
        }
    }
}

impl Body {
    fn bytes(&self) -> usize {
        match self {
            Body::Ask(_, Ask::Coordinate { .. } | Ask::Merge { .. } | Ask::Register { .. })
            | Body::Answer(_, PeerAnswer::State(_) | PeerAnswer::Page(_)) => LARGE_MESSAGE_BYTES,
            _ => SMALL_MESSAGE_BYTES,
        }
    }

    /// Whether the network may duplicate the request. A duplicate of a write would be a second
    /// write, and one of an offer would take back its refusal.
    fn may_come_twice(&self) -> bool {
        match self {
            Body::Ask(
                _,
                Ask::Coordinate { .. }
                | Ask::Subscribe { .. }
                | Ask::Register {
                    request: RegisterRequest::Prepare { offer: Some(_), .. },
                    ..
                },
            )
            | Body::Tell(Tell::Signal { .. } | Tell::Unsubscribe { .. }) => false,
            Body::Ask(
                _,
                Ask::Merge { .. }
                | Ask::Register { .. }
                | Ask::State(_)
                | Ask::Hash(_)
                | Ask::Page(_)
                | Ask::Changes(_)
                | Ask::AntiEntropy(..),
            )
            | Body::Answer(..)
            | Body::Tell(Tell::Membership(_) | Tell::Control(_)) => true,
        }
    }
}
