use super::core::Event;
use super::members::Members;
use super::message::Message;
use crate::ids::NodeId;
use crate::incarnation::{self, IncarnationPort};
use crate::limits::MEMBERSHIP_INBOX_MAX;
use crate::transport::{PeerService, Refusal};
use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// A handle to the current members. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Membership {
    pub(super) members: Arc<ArcSwap<Members>>,
    pub(super) events: mpsc::Sender<Event>,
    pub(super) started: Instant,
}

impl Membership {
    /// The other nodes as of now.
    pub fn members(&self) -> Arc<Members> {
        self.members.load_full()
    }

    /// The time elapsed since a member's [`Member::since`](super::Member::since).
    pub fn ago(&self, since: Duration) -> Duration {
        self.started.elapsed().saturating_sub(since)
    }

    /// Notifies the others that this node stops. Returns once the transport has the messages.
    pub async fn leave(&self) {
        if self.events.send(Event::Leave).await.is_ok() {
            // The actor closes its inbox once it has left.
            self.events.closed().await;
        }
    }
}

/// The service to which the transport delivers membership messages: see [`inbox`].
#[derive(Debug)]
pub struct MembershipService {
    events: mpsc::Sender<Event>,
    /// The receiver of data loss detection messages.
    incarnation: OnceLock<IncarnationPort>,
    has_missed_links: Arc<AtomicBool>,
}

/// The events that wait for the membership actor.
#[derive(Debug)]
pub struct MembershipInbox {
    pub(super) events: mpsc::Receiver<Event>,
    pub(super) sender: mpsc::Sender<Event>,
    /// Whether a link event was dropped because the inbox was full. The actor must then reread the links.
    pub(super) has_missed_links: Arc<AtomicBool>,
}

/// Creates both ends of the actor's inbox. They must exist before the transport, which fills the inbox and which the
/// actor needs.
pub fn inbox() -> (Arc<MembershipService>, MembershipInbox) {
    let (sender, events) = mpsc::channel(MEMBERSHIP_INBOX_MAX);
    let has_missed_links = Arc::new(AtomicBool::new(false));
    let service = MembershipService {
        events: sender.clone(),
        incarnation: OnceLock::new(),
        has_missed_links: Arc::clone(&has_missed_links),
    };
    (Arc::new(service), MembershipInbox { events, sender, has_missed_links })
}

impl MembershipService {
    /// Forwards data loss detection messages to `port` from now on. Earlier ones are dropped, and peers resend them.
    pub fn forward_to(&self, port: IncarnationPort) {
        // A node has only one such port.
        let _ = self.incarnation.set(port);
    }
}

impl PeerService for MembershipService {
    fn serve(&self, _: NodeId, _: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        Box::pin(std::future::ready(Err(Refusal::NotServed)))
    }

    fn on_tell(&self, from: NodeId, body: Bytes) {
        let event = match Message::decode(&body) {
            Ok(Message::Gossip { wall_ms, packet }) => Event::Gossip { from, wall_ms, packet },
            Ok(Message::About(about)) => Event::About { from, about },
            Ok(Message::Incarnation(message)) => {
                if let Some(port) = self.incarnation.get() {
                    port.deliver(from, message);
                }
                return;
            }
            Err(error) => {
                log::debug!("from node {from}: {error}");
                return;
            }
        };
        // A message that finds the inbox full is dropped, like any packet on the network.
        let _ = self.events.try_send(event);
    }

    fn on_untrusted_tell(&self, from: NodeId, body: Bytes) {
        // Other messages about incarnations could convince this node that it lost its disk.
        let is_allowed = matches!(
            Message::decode(&body),
            Ok(Message::Gossip { .. }
                | Message::About(_)
                | Message::Incarnation(incarnation::Message::Query(_)))
        );
        if is_allowed {
            self.on_tell(from, body);
        }
    }

    fn link(&self, peer: NodeId, is_up: bool) {
        if let Some(port) = self.incarnation.get() {
            port.link(peer, is_up);
        }
        let event = if is_up { Event::LinkUp(peer) } else { Event::LinkDown(peer) };
        if self.events.try_send(event).is_err() {
            self.has_missed_links.store(true, Ordering::Release);
        }
    }
}
