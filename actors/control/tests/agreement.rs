//! Tests of when a node's control-plane state counts as agreeing with that of its peers.

use super::*;
use crate::layout::LayoutParameters;
use crate::message::ControlMessage;
use troupe_base::ids::ClusterId;
use troupe_base::limits::CUT_OFF_AFTER_MS;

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
        let core = ControlCore::load(NODE, LayoutParameters::replicated(1), &listed(&others.rows))
            .unwrap();
        let mut node = JoiningNode {
            core,
            readiness: Readiness::Alone,
            cluster: others.snapshot.cluster,
        };
        node.step(START);
        node.step(Event::Persisted);
        node.step(Event::Tick {
            uptime_ms: ASKED_MS,
        });
        let request = node
            .step(Event::Link {
                peer: PEER,
                is_up: true,
            })
            .expect("it asks");
        assert_eq!(node.readiness, Readiness::Joining);
        (node, request)
    }

    /// The message that the node sends in response, if any.
    fn step(&mut self, event: Event) -> Option<ControlMessage> {
        let mut sent = None;
        for effect in self.core.step(NOW, event) {
            match effect {
                Effect::Report(status) => self.readiness = status.readiness,
                Effect::Send { envelope, .. } => sent = Some(envelope.message),
                Effect::Persist { .. } | Effect::Publish(_) | Effect::Answer { .. } => {}
            }
        }
        sent
    }

    fn receive(&mut self, message: ControlMessage) -> Option<ControlMessage> {
        let cluster = self.cluster;
        let envelope = Envelope {
            cluster,
            decided: 1,
            decreed: 0,
            wall_ms: NOW.0,
            message,
        };
        self.step(Event::Received {
            from: PEER,
            envelope,
        })
    }
}

/// A reply that a paused node finds in its socket may predate the deletion of a key.
#[test]
fn an_agreement_counts_from_the_time_of_the_request() {
    let (mut node, request) = JoiningNode::new();
    let ControlMessage::Summary { asked_ms, .. } = request else {
        panic!("{request:?}")
    };
    let uptime_ms = ASKED_MS + CUT_OFF_AFTER_MS;
    node.step(Event::Tick { uptime_ms });
    node.receive(ControlMessage::Same {
        asked_ms,
        is_intact: true,
    });
    assert_eq!(node.readiness, Readiness::AgreedAt(ASKED_MS));
    assert!(!node.readiness.serves(uptime_ms));
}

/// Otherwise a node would not serve while buckets and keys are being created.
#[test]
fn an_agreement_counts_although_rows_were_added_since() {
    let (mut node, request) = JoiningNode::new();
    let ControlMessage::Summary {
        asked_ms, digest, ..
    } = request
    else {
        panic!("{request:?}")
    };
    let added = ControlState {
        provisioned: ["news".to_owned()].into(),
        ..ControlState::default()
    };
    node.receive(ControlMessage::Rows {
        is_broadcast: true,
        rows: added.to_rows(),
        whole: None,
    });
    node.step(Event::Persisted);
    assert!(matches!(
        node.receive(ControlMessage::Summary {
            digest,
            asked_ms,
            is_intact: true
        }),
        Some(ControlMessage::Buckets { .. })
    ));
    node.receive(ControlMessage::Same {
        asked_ms,
        is_intact: true,
    });
    assert_eq!(node.readiness, Readiness::AgreedAt(ASKED_MS));
}

/// A stream of decrees leaves no moment at which the digests are equal.
#[test]
fn differing_buckets_count_as_agreed_once_each_has_arrived_whole_and_is_durable() {
    let (mut node, request) = JoiningNode::new();
    let ControlMessage::Summary {
        digest, asked_ms, ..
    } = request
    else {
        panic!("{request:?}")
    };
    let own = node.receive(ControlMessage::Summary {
        digest: !digest,
        asked_ms,
        is_intact: true,
    });
    let Some(ControlMessage::Buckets { mut digests, .. }) = own else {
        panic!("{own:?}")
    };
    digests[3] ^= 1;
    digests[4] ^= 1;
    let wanted = node.receive(ControlMessage::Buckets {
        digests,
        asked_ms: Some(asked_ms),
    });
    assert_eq!(
        wanted,
        Some(ControlMessage::Wanted {
            buckets: vec![3, 4],
            asked_ms: Some(asked_ms)
        })
    );
    node.step(Event::Tick {
        uptime_ms: ASKED_MS + 500,
    });
    let reply = |bucket: u8, asked_ms| ControlMessage::Rows {
        is_broadcast: false,
        rows: ControlState {
            provisioned: [bucket.to_string()].into(),
            ..ControlState::default()
        }
        .to_rows(),
        whole: Some(BucketsAsOf {
            buckets: vec![bucket],
            asked_ms,
        }),
    };
    // The second reply is to a request from before a restart.
    for (bucket, asked_ms) in [(5, asked_ms), (4, u64::MAX), (3, asked_ms)] {
        node.receive(reply(bucket, asked_ms));
        node.step(Event::Persisted);
    }
    node.receive(ControlMessage::Rows {
        is_broadcast: false,
        rows: ControlState {
            provisioned: ["last".to_owned()].into(),
            ..ControlState::default()
        }
        .to_rows(),
        whole: Some(BucketsAsOf {
            buckets: vec![4],
            asked_ms: asked_ms + 250,
        }),
    });
    assert_eq!(node.readiness, Readiness::Joining);
    node.step(Event::Persisted);
    assert_eq!(node.readiness, Readiness::AgreedAt(ASKED_MS));
}

/// The peer had rows that were in flight when the node asked. No further rows follow that would
/// trigger another summary.
#[test]
fn a_peer_whose_rows_no_longer_differ_is_asked_again() {
    let (mut node, request) = JoiningNode::new();
    let ControlMessage::Summary {
        digest, asked_ms, ..
    } = request
    else {
        panic!("{request:?}")
    };
    let same = node
        .receive(ControlMessage::Summary {
            digest: !digest,
            asked_ms,
            is_intact: true,
        })
        .unwrap();
    assert_eq!(node.receive(same), Some(request));
}

/// The peer may have been unsure about data loss before, which left no peer whose agreement
/// counted.
#[test]
fn a_peer_that_becomes_intact_is_asked_at_once() {
    let (mut node, request) = JoiningNode::new();
    let ControlMessage::Summary {
        digest, asked_ms, ..
    } = request.clone()
    else {
        panic!("{request:?}")
    };
    assert_eq!(
        node.receive(ControlMessage::Same {
            asked_ms,
            is_intact: false
        }),
        None
    );
    assert_eq!(node.readiness, Readiness::Joining);
    let theirs = ControlMessage::Summary {
        digest,
        asked_ms: 1,
        is_intact: false,
    };
    assert_eq!(
        node.receive(theirs),
        Some(ControlMessage::Same {
            asked_ms: 1,
            is_intact: true
        }),
        "its agreement would not count"
    );
    assert_eq!(
        node.receive(ControlMessage::Summary {
            digest,
            asked_ms: 2,
            is_intact: true
        }),
        Some(request)
    );
    node.receive(ControlMessage::Same {
        asked_ms,
        is_intact: true,
    });
    let theirs = ControlMessage::Summary {
        digest,
        asked_ms: 3,
        is_intact: true,
    };
    assert_eq!(
        node.receive(theirs),
        Some(ControlMessage::Same {
            asked_ms: 3,
            is_intact: true
        }),
        "it has been asked"
    );
}

#[test]
fn without_news_each_peer_is_visited_every_ten_seconds() {
    let linked = std::collections::BTreeSet::from([1, 3].map(|number| NodeId([number; 32])));
    let mut schedule = crate::exchange::ExchangeSchedule::new(NodeId([2; 32]));
    let mut is_due = |second: &u64| {
        if *second == 32 {
            schedule.record_news(32_000);
        }
        !schedule.periodic(second * 1000, &linked).is_empty()
    };
    let expected = (1..=10).chain([15, 20, 25, 30]).chain(32..=42).chain([47]);
    assert_eq!(
        (1..50).filter(&mut is_due).collect::<Vec<_>>(),
        expected.collect::<Vec<_>>()
    );
}
