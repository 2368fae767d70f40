//! When a node counts as agreeing with its peers.

use super::*;
use crate::control::message::ControlMessage;
use crate::ids::ClusterId;
use crate::layout::LayoutParameters;
use crate::limits::CUT_OFF_AFTER_MS;

const PEER: NodeId = NodeId([9; 32]);
/// When the node is linked with its only peer.
const ASKED_MS: u64 = 10_000_000;

/// A node without its cluster's rows, which must agree with a peer that has them all.
struct JoiningNode {
    core: ControlCore,
    readiness: Readiness,
    cluster: Option<ClusterId>,
}

impl JoiningNode {
    /// The node has just asked.
    fn new() -> (JoiningNode, ControlMessage) {
        let others = Plane::with_gateway(PEER, NODE);
        let core = ControlCore::load(NODE, LayoutParameters::replicated(1), &listed(&others.rows)).unwrap();
        let mut asking = JoiningNode { core, readiness: Readiness::Alone, cluster: others.snapshot.cluster };
        asking.step(START);
        asking.step(Event::Persisted);
        asking.step(Event::Tick { uptime_ms: ASKED_MS });
        let question = asking.step(Event::Link { peer: PEER, is_up: true }).expect("it asks");
        assert_eq!(asking.readiness, Readiness::Joining);
        (asking, question)
    }

    /// The message that the node sends in response, if any.
    fn step(&mut self, event: Event) -> Option<ControlMessage> {
        let mut said = None;
        for effect in self.core.step(NOW, event) {
            match effect {
                Effect::Report(status) => self.readiness = status.readiness,
                Effect::Send { envelope, .. } => said = Some(envelope.message),
                Effect::Persist { .. } | Effect::Publish(_) | Effect::Answer { .. } => {}
            }
        }
        said
    }

    fn hear(&mut self, message: ControlMessage) -> Option<ControlMessage> {
        let cluster = self.cluster;
        let envelope = Envelope { cluster, decided: 1, decreed: 0, wall_ms: NOW.0, message };
        self.step(Event::Received { from: PEER, envelope })
    }
}

/// A reply that a paused node finds in its socket may predate the deletion of a key.
#[test]
fn an_agreement_counts_from_the_time_of_the_request() {
    let (mut asking, question) = JoiningNode::new();
    let ControlMessage::Summary { asked_ms, .. } = question else { panic!("{question:?}") };
    let uptime_ms = ASKED_MS + CUT_OFF_AFTER_MS;
    asking.step(Event::Tick { uptime_ms });
    asking.hear(ControlMessage::Same { asked_ms, is_intact: true });
    assert_eq!(asking.readiness, Readiness::AgreedAt(ASKED_MS));
    assert!(!asking.readiness.serves(uptime_ms));
}

/// Otherwise a node would not serve while buckets and keys are being created.
#[test]
fn an_agreement_counts_although_rows_were_added_since() {
    let (mut asking, question) = JoiningNode::new();
    let ControlMessage::Summary { asked_ms, digest, .. } = question else { panic!("{question:?}") };
    let news = ControlState { provisioned: ["news".to_owned()].into(), ..ControlState::default() };
    asking.hear(ControlMessage::Rows { is_broadcast: true, rows: news.to_rows() });
    asking.step(Event::Persisted);
    assert!(matches!(
        asking.hear(ControlMessage::Summary { digest, asked_ms, is_intact: true }),
        Some(ControlMessage::Buckets { .. })
    ));
    asking.hear(ControlMessage::Same { asked_ms, is_intact: true });
    assert_eq!(asking.readiness, Readiness::AgreedAt(ASKED_MS));
}

/// The peer had rows that were in flight when the node asked. No further rows follow that would trigger another
/// summary.
#[test]
fn a_peer_whose_rows_no_longer_differ_is_asked_again() {
    let (mut asking, question) = JoiningNode::new();
    let ControlMessage::Summary { digest, asked_ms, .. } = question else { panic!("{question:?}") };
    let same = asking.hear(ControlMessage::Summary { digest: !digest, asked_ms, is_intact: true }).unwrap();
    assert_eq!(asking.hear(same), Some(question));
}

/// The peer may have been unsure about data loss before, which left no peer whose agreement counted.
#[test]
fn a_peer_that_becomes_intact_is_asked_at_once() {
    let (mut asking, question) = JoiningNode::new();
    let ControlMessage::Summary { digest, asked_ms, .. } = question.clone() else { panic!("{question:?}") };
    assert_eq!(asking.hear(ControlMessage::Same { asked_ms, is_intact: false }), None);
    assert_eq!(asking.readiness, Readiness::Joining);
    let theirs = ControlMessage::Summary { digest, asked_ms: 1, is_intact: false };
    assert_eq!(
        asking.hear(theirs),
        Some(ControlMessage::Same { asked_ms: 1, is_intact: true }),
        "its agreement would not count"
    );
    assert_eq!(asking.hear(ControlMessage::Summary { digest, asked_ms: 2, is_intact: true }), Some(question));
    asking.hear(ControlMessage::Same { asked_ms, is_intact: true });
    let theirs = ControlMessage::Summary { digest, asked_ms: 3, is_intact: true };
    assert_eq!(
        asking.hear(theirs),
        Some(ControlMessage::Same { asked_ms: 3, is_intact: true }),
        "it has been asked"
    );
}
