//! The membership actor, its handle, and the service through which the transport delivers messages
//! to the actor.

use super::core::{Effect, Event, MembershipCore, Now};
use super::identity::{About, MemberId, Members};
use super::message::Message;
use crate::incarnation::{self, IncarnationHandle};
use actix::prelude::*;
use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use troupe_base::clock::{WallMs, monotonic_now};
use troupe_base::cluster_time::{ClockReport, ClusterClock, ReportSource};
use troupe_base::ids::NodeId;
use troupe_base::limits::MEMBERSHIP_INBOX_MAX;
use troupe_transport::{LinkState, PeerService, Peers, Refusal, Subsystem};

/// A handle to the membership actor, which provides the current list of members. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Membership {
    members: Arc<ArcSwap<Members>>,
    events: mpsc::Sender<Event>,
    started: Instant,
}

impl Membership {
    /// Starts the membership actor on the current Actix arbiter. Returns its handle, and the
    /// service to register with the transport.
    ///
    /// The service passes the clock report in each peer's gossip to `time`, and data loss detection
    /// messages to `incarnation`.
    pub fn start(
        peers: Peers,
        own: MemberId,
        about: About,
        seed: u64,
        time: ClusterClock,
        incarnation: IncarnationHandle,
    ) -> (Membership, MembershipService) {
        let (sender, mut events) = mpsc::channel(MEMBERSHIP_INBOX_MAX);
        let members = Arc::new(ArcSwap::from_pointee(Members::default()));
        let has_missed_links = Arc::new(AtomicBool::new(false));
        let started = Instant::now();

        MembershipActor::create(|context| {
            context.add_stream(poll_fn(move |waker| events.poll_recv(waker)));
            MembershipActor {
                core: MembershipCore::new(own, about, seed),
                peers: peers.clone(),
                started,
                members: Arc::clone(&members),
                time: time.clone(),
                has_missed_links: Arc::clone(&has_missed_links),
                alarm: None,
            }
        });

        let service = MembershipService {
            events: sender.clone(),
            incarnation,
            peers,
            time,
            has_missed_links,
        };
        let membership = Membership {
            members,
            events: sender,
            started,
        };
        (membership, service)
    }

    /// Returns a snapshot of the current state of all other nodes.
    pub fn members(&self) -> Arc<Members> {
        self.members.load_full()
    }

    /// Returns the time elapsed since `since`, which is a member's
    /// [`Member::since`](super::Member::since).
    pub fn ago(&self, since: Duration) -> Duration {
        self.started.elapsed().saturating_sub(since)
    }

    /// Notifies the other nodes that this node is stopping. Returns once the messages have been
    /// handed to the transport.
    pub async fn leave(&self) {
        if self.events.send(Event::Leave).await.is_ok() {
            // The actor closes its inbox once it has left.
            self.events.closed().await;
        }
    }
}

/// The service to which the transport delivers membership messages.
pub struct MembershipService {
    events: mpsc::Sender<Event>,
    incarnation: IncarnationHandle,
    peers: Peers,
    time: ClusterClock,
    /// Whether a link event was dropped because the inbox was full. The actor must then reread the
    /// links.
    has_missed_links: Arc<AtomicBool>,
}

impl MembershipService {
    fn record_clock(&self, peer: NodeId, report: ClockReport) {
        let links = self.peers.links();
        let link = links.get(&peer);
        let source = ReportSource {
            peer,
            boot: link.map_or(0, |link| link.boot),
            // Use the whole round trip, because one direction may account for most of it.
            transit_ms: link.and_then(|link| link.round_trip_us).unwrap_or(0) / 1000,
        };
        self.time.report(source, report);
    }

    /// Sends this node's clock report to `peer` on a new link, before any response uses the link.
    ///
    /// The peer may have been paused, and must learn that from the report before it acknowledges a
    /// write. The actor's regular gossip could arrive too late.
    fn tell_clock(&self, peer: NodeId) {
        let message = Message::gossip(self.time.own_report(), Vec::new());
        // If sending fails because the link is down again, no response is sent over it either.
        let _ = self
            .peers
            .tell(peer, Subsystem::Membership, message.encode());
    }
}

impl PeerService for MembershipService {
    fn serve(&self, _: NodeId, _: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        Box::pin(std::future::ready(Err(Refusal::NotServed)))
    }

    fn on_tell(&self, from: NodeId, body: Bytes) {
        let event = match Message::decode(&body) {
            Ok(Message::Gossip {
                wall_ms,
                untrusted_ms,
                monotonic_ms,
                packet,
            }) => {
                let report = ClockReport {
                    wall: WallMs(wall_ms),
                    untrusted_ms,
                    monotonic_ms,
                };
                self.record_clock(from, report);
                if packet.is_empty() {
                    return;
                }
                Event::Gossip {
                    from,
                    wall_ms,
                    packet,
                }
            }
            Ok(Message::About(about)) => Event::About { from, about },
            Ok(Message::Incarnation(message)) => return self.incarnation.deliver(from, message),
            Err(error) => {
                log::debug!("from node {from}: {error}");
                return;
            }
        };

        // If the inbox is full, the message is dropped, like a packet lost in the network.
        let _ = self.events.try_send(event);
    }

    fn on_untrusted_tell(&self, from: NodeId, body: Bytes) {
        // Other incarnation messages would let an untrusted peer convince this node that it has
        // lost data.
        let is_allowed = matches!(
            Message::decode(&body),
            Ok(Message::Gossip { .. }
                | Message::About(_)
                | Message::Incarnation(incarnation::Message::Query { .. }))
        );
        if is_allowed {
            self.on_tell(from, body);
        }
    }

    fn link(&self, peer: NodeId, is_up: bool) {
        self.incarnation.link(peer, is_up);
        let event = if is_up {
            self.tell_clock(peer);
            Event::LinkUp(peer)
        } else {
            Event::LinkDown(peer)
        };
        if self.events.try_send(event).is_err() {
            self.has_missed_links.store(true, Ordering::Release);
        }
    }
}

/// The actor that runs a [`MembershipCore`] and performs its I/O: it sends messages, sets timers
/// and publishes the member list.
struct MembershipActor {
    core: MembershipCore,
    peers: Peers,
    started: Instant,
    members: Arc<ArcSwap<Members>>,
    time: ClusterClock,
    has_missed_links: Arc<AtomicBool>,
    alarm: Option<SpawnHandle>,
}

impl Actor for MembershipActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        self.sync_links(context);
    }
}

impl StreamHandler<Event> for MembershipActor {
    fn handle(&mut self, event: Event, context: &mut Context<Self>) {
        let leaves = event == Event::Leave;
        self.run(event, context);
        if self.has_missed_links.swap(false, Ordering::AcqRel) {
            self.sync_links(context);
        }
        if leaves {
            context.stop();
        }
    }
}

impl MembershipActor {
    /// Reports the current state of every link to the core, at startup or after link events were
    /// dropped. Repeating an event is harmless: a peer that is already a member just responds
    /// again.
    fn sync_links(&mut self, context: &mut Context<Self>) {
        for (peer, link) in self.peers.links().iter() {
            self.run(
                if link.is_up {
                    Event::LinkUp(*peer)
                } else {
                    Event::LinkDown(*peer)
                },
                context,
            );
        }
    }

    fn tick(&mut self, context: &mut Context<Self>) {
        let links = self.peers.links();
        let up = || links.values().filter(|link| link.is_up);
        let now = monotonic_now();
        let silences = up().map(|link| {
            link.answered_at
                .map_or(Duration::MAX, |at| now.saturating_duration_since(at))
        });
        let silence = silences.max().unwrap_or_default();
        let transit = up().map(LinkState::transit).max().unwrap_or_default();
        self.run(Event::Links { silence, transit }, context);
        self.run(Event::Tick, context);
    }

    fn run(&mut self, event: Event, context: &mut Context<Self>) {
        let now = Now {
            monotone: self.started.elapsed(),
            clock: self.time.own_report(),
        };

        for effect in self.core.step(now, event) {
            match effect {
                Effect::Tell { to, message } => {
                    // The protocol tolerates lost messages.
                    let _ = self.peers.tell(to, Subsystem::Membership, message.encode());
                }
                Effect::WakeAt(at) => {
                    let after = at.saturating_sub(now.monotone);
                    let alarm = context.run_later(after, Self::tick);
                    if let Some(replaced) = self.alarm.replace(alarm) {
                        context.cancel_future(replaced);
                    }
                }
                Effect::Changed(members) => self.publish(&members),
                Effect::Dropped { from, why } => {
                    log::debug!("membership: dropped a packet of node {from}: {why}");
                }
            }
        }
    }

    fn publish(&mut self, members: &Arc<Members>) {
        let before = self.members.swap(Arc::clone(members));
        for (node, member) in members.iter() {
            if before
                .get(node)
                .is_none_or(|before| before.state != member.state)
            {
                log::info!("node {node} is {}", member.state);
            }
        }
    }
}
