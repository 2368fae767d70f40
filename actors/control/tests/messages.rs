//! Golden tests of the wire format of control-plane messages. Malformed encodings must be rejected.

use super::*;
use crate::decree::{Accepted, Ballot, Decree, DecreeMessage};
use crate::message::{ControlMessage, Envelope};
use troupe_base::format::FormatVersion;
use troupe_base::ids::ClusterId;

/// The message has these bytes behind the sender's cluster and clock, and is read back from them.
/// Spaces are for the reader.
fn check(message: ControlMessage, expected: &str) {
    let cluster = Some(ClusterId([0xcc; 32]));
    let envelope = Envelope {
        cluster,
        decided: 2,
        decreed: 3,
        wall_ms: 300,
        message,
    };
    let expected = format!("01{}0203ac02{}", "cc".repeat(32), expected.replace(' ', ""));
    let bytes = envelope.encode();
    assert_eq!(hex::encode(&bytes), expected, "{envelope:?}");
    assert_eq!(Envelope::decode(&bytes), Some(envelope));
    assert_eq!(Envelope::decode(&[&bytes[..], b"x"].concat()), None);
    assert_eq!(Envelope::decode(&bytes[..bytes.len() - 1]), None);
}

#[test]
fn the_bytes_of_messages_never_change() {
    let rows = vec![(vec![1, 2], vec![3]), (vec![4], vec![])];
    let whole = Some(BucketsAsOf {
        buckets: vec![255],
        asked_ms: 7,
    });
    check(
        ControlMessage::Rows {
            is_broadcast: true,
            rows,
            whole,
        },
        "00 01 02 02 0102 01 03 01 04 00 01 01ff 07",
    );
    let decree = Decree {
        number: 2,
        founders: [NODE].into(),
        rows: vec![(vec![1], vec![3])],
    };
    let content = format!("02 01 {} 01 01 01 01 03", "aa".repeat(32));
    check(
        ControlMessage::Decided {
            change: Some(300),
            decree,
        },
        &format!("01 01 ac02 {content}"),
    );
    check(ControlMessage::Held { change: 300 }, "02 ac02");
    check(
        ControlMessage::Summary {
            digest: 5,
            asked_ms: 300,
            is_intact: true,
        },
        "03 05 ac02 01",
    );
    check(
        ControlMessage::Same {
            asked_ms: 300,
            is_intact: false,
        },
        "04 ac02 00",
    );
    check(
        ControlMessage::Buckets {
            digests: vec![1, 300],
            asked_ms: Some(7),
        },
        "05 02 01 ac02 01 07",
    );
    check(
        ControlMessage::Wanted {
            buckets: vec![1, 255],
            asked_ms: None,
        },
        "06 02 01 ff 00",
    );
    check(ControlMessage::LayoutWanted { after: 300 }, "08 ac02");
    check(ControlMessage::Barrier { change: 7 }, "0b 07");
    check(
        ControlMessage::Turn {
            ticket: 7,
            has_left: true,
        },
        "0c 07 01",
    );
    check(
        ControlMessage::StoreRaised {
            version: FormatVersion(12),
        },
        "0a 0c",
    );
    check(
        ControlMessage::Absent {
            version: 2,
            nodes: [NODE].into(),
        },
        &format!("09 02 01 {}", "aa".repeat(32)),
    );
}

#[test]
fn the_bytes_of_messages_about_decrees_never_change() {
    let decree = Box::new(Decree {
        number: 2,
        ..Decree::default()
    });
    let content = "02 00 00";
    let number = 3;
    let ballot = Ballot {
        round: 300,
        node: NODE,
    };
    let node = "aa".repeat(32);
    let check =
        |message, expected: &str| check(ControlMessage::Decree(message), &format!("07 {expected}"));
    check(
        DecreeMessage::Prepare { number, ballot },
        &format!("00 03 ac02 {node}"),
    );
    check(
        DecreeMessage::Promise {
            number,
            ballot,
            accepted: None,
        },
        &format!("01 03 ac02 {node} 00"),
    );
    let accepted = Some(Accepted {
        ballot: Ballot::ZERO,
        decree: decree.clone(),
    });
    check(
        DecreeMessage::Promise {
            number,
            ballot,
            accepted,
        },
        &format!("01 03 ac02 {node} 01 00 {} {content}", "00".repeat(32)),
    );
    check(
        DecreeMessage::Accept { ballot, decree },
        &format!("02 ac02 {node} {content}"),
    );
    check(
        DecreeMessage::Accepted { number, ballot },
        &format!("03 03 ac02 {node}"),
    );
    let promised = Ballot {
        round: 1,
        node: NodeId([0xbb; 32]),
    };
    check(
        DecreeMessage::Refused {
            number,
            ballot,
            promised,
        },
        &format!("04 03 ac02 {node} 01 {}", "bb".repeat(32)),
    );
}

#[test]
fn a_node_without_a_cluster_names_none() {
    let message = ControlMessage::Summary {
        digest: 0,
        asked_ms: 0,
        is_intact: true,
    };
    let envelope = Envelope {
        cluster: None,
        decided: 0,
        decreed: 0,
        wall_ms: 0,
        message,
    };
    assert_eq!(hex::encode(envelope.encode()), "0000000003000001");
}
