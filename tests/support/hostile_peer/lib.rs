//! Builds the messages that a malicious node sends to the RPC port.
//!
//! Forged messages are encoded with the server's own types, so that they stay well-formed when the
//! wire format changes. This is a separate package because the harness must share no code with the
//! server.

use std::net::SocketAddr;
use std::time::Duration;
use troupe_anti_entropy as anti_entropy;
use troupe_base::ids::{BucketId, Partition, PartitionKey, SortKey, WriterId};
use troupe_causality::{Context, Dot, Item, Value};
use troupe_control::{ControlMessage, ControlState, Envelope, Lifetime};
use troupe_harness::raw_peer::{RawPeer, is_let_go};
use troupe_membership as membership;
use troupe_membership::incarnation::{self, CommitReport, IncarnationId};
use troupe_shard::message::MergeRequest;
use troupe_shard::{ItemState, States};
use troupe_transport::{Environment, Refusal, Subsystem};

/// The partition key and the sort key of the item that is forged.
pub const FORGED: &str = "forged";

/// Kinds of frames, see `actors/transport/frame/mod.rs`.
const REQUEST: u8 = 2;
const ANSWER: u8 = 3;
const REFUSED: u8 = 4;
const TELL: u8 = 5;
const PING: u8 = 6;
const PONG: u8 = 7;

/// Sends garbage, an oversized frame and a slow one after TLS and before any proof. Returns whether
/// the node ended each connection.
pub fn send_bad_frames(addr: SocketAddr) -> std::io::Result<bool> {
    let mut are_ended = true;
    for bytes in [rand::random::<[u8; 4096]>().to_vec(), vec![0xff; 1 << 20]] {
        let mut raw_peer = RawPeer::try_connect(addr, 30)?;
        raw_peer.write(&bytes);
        are_ended &= is_let_go(&mut raw_peer.stream);
    }
    let mut slow = RawPeer::try_connect(addr, 30)?;
    slow.stream
        .sock
        .set_read_timeout(Some(Duration::from_millis(100)))?;
    slow.write(&[0, 0, 4, 0, 1]);
    // A byte after each timeout, for a minute: the frame is never complete.
    let is_ended = (0..600).any(|_| {
        slow.write(&[0]);
        is_let_go(&mut slow.stream)
    });
    Ok(are_ended && is_ended)
}

/// Joins with `secret` and a fresh key. Then forges a merge, a repair, a read, an operator's call,
/// the loss of the node's disk and the deletion of `bucket`, and asks for all rows. Returns what
/// the node did wrong in its answers; `None` if the link ended early.
pub fn forge(addr: SocketAddr, secret: &str, bucket: &str) -> Option<Vec<String>> {
    let bucket: BucketId = bucket.parse().expect("the id of a bucket");
    let mut member = RawPeer::try_connect(addr, 31).ok()?;
    member.greet(
        &hex::FromHex::from_hex(secret).expect("64 hex digits"),
        None,
    );
    let greeting =
        std::iter::from_fn(|| member.hear()).find_map(|frame| control_message(&frame))?;
    let tell = |member: &mut RawPeer, message| {
        let body = Envelope {
            message,
            ..greeting.clone()
        }
        .encode();
        member.say(&[&[TELL, Subsystem::Control as u8][..], &body].concat());
    };
    let deleted = ControlState {
        buckets: [(bucket, Lifetime::Deleted)].into(),
        ..ControlState::default()
    };
    tell(
        &mut member,
        ControlMessage::Rows {
            is_broadcast: true,
            rows: deleted.to_rows(),
            whole: None,
        },
    );
    tell(
        &mut member,
        ControlMessage::Wanted {
            buckets: (0..=u8::MAX).collect(),
            asked_ms: None,
        },
    );
    let memory = CommitReport {
        incarnation: IncarnationId { number: 99, id: 1 },
        boot: 1,
        store: Environment { id: 1, sequence: 1 },
    };
    let loss =
        membership::Message::Incarnation(incarnation::Message::Contradiction(memory)).encode();
    member.say(&[&[TELL, Subsystem::Membership as u8][..], &loss].concat());
    let requests = requests(bucket);
    for (subsystem, body) in &requests {
        // The subsystem's number is the request's id, too. The deadline is 16 s, and it is for no
        // client.
        member.say(
            &[
                &[
                    REQUEST,
                    *subsystem as u8,
                    0xff,
                    0x7f,
                    *subsystem as u8,
                    0,
                    0,
                    0,
                ][..],
                body,
            ]
            .concat(),
        );
    }
    let mut wrongs = Vec::new();
    let mut unanswered = requests.len();
    let mut has_layout = false;
    while unanswered > 0 || !has_layout {
        // The layout comes after every answer to the messages above.
        tell(&mut member, ControlMessage::LayoutWanted { after: 0 });
        let frame = member.hear()?;
        match frame[..] {
            [REFUSED, _, reason] if reason == Refusal::NoRole as u8 => unanswered -= 1,
            [ANSWER | REFUSED, id, ..] => {
                return Some(vec![format!("subsystem {id} took a request")]);
            }
            [PING, ref rest @ ..] => {
                let number = rest.split_inclusive(|byte| *byte < 0x80).next()?;
                member.say(&[&[PONG], number, &[0]].concat());
            }
            _ => {}
        }
        if let Some(Envelope {
            message: ControlMessage::Rows { rows, .. },
            ..
        }) = control_message(&frame)
        {
            let state = ControlState::from_peer(&rows);
            has_layout |= !state.layouts.is_empty();
            if !state.keys.is_empty() || state.secrets.oldest().is_some() {
                wrongs.push("it sent secrets".to_owned());
            }
        }
    }
    Some(wrongs)
}

/// A message of the control plane of a node that belongs to a cluster.
fn control_message(frame: &[u8]) -> Option<Envelope> {
    let body = frame.strip_prefix(&[TELL, Subsystem::Control as u8])?;
    Envelope::decode(body).filter(|envelope| envelope.cluster.is_some())
}

fn requests(bucket: BucketId) -> [(Subsystem, Vec<u8>); 4] {
    let partition = Partition::new(bucket, PartitionKey::new(FORGED).expect("a short key"));
    let shard = partition.shard();
    let hash = partition.hash.0;
    let mut item = Item::empty();
    item.write(
        Dot {
            writer: WriterId(66),
            time: 1,
        },
        &Context::empty(),
        Value::Bytes(FORGED.as_bytes().into()),
    );
    let state = ItemState::new(
        partition,
        SortKey::new(FORGED).expect("a short key"),
        item.encode().into(),
    );
    let states = States::new(Context::empty(), vec![state.expect("an item")]);
    let read = troupe_quorum::message::Message::ItemDigest {
        partition: hash,
        sort_key: FORGED,
    };
    [
        (Subsystem::Merge, MergeRequest::encode(shard, &states)),
        (
            Subsystem::AntiEntropy,
            anti_entropy::AntiEntropyRequest::Push(shard, states).encode(),
        ),
        (Subsystem::Replication, read.encode()),
        (Subsystem::Operator, br#""CreateMetadataSnapshot""#.to_vec()),
    ]
}
