//! Golden samples of the messages between nodes. Each sample has the encoded bytes, and the decoded
//! value with the names of its variants and fields.
//!
//! Postcard encodes no names, so after a type's fields or variants are reordered, old bytes often
//! still decode, but to a different value. Comparing the decoded value detects that. A field that
//! is renamed in Rust keeps its old name here with `#[serde(rename)]`.

use crate::{check_kept, read, sampler, text, versions};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use troupe_admin::{LocalAnswer, LocalCall, LocalOtherReplicas, LocalServing};
use troupe_anti_entropy as anti_entropy;
use troupe_control as control;
use troupe_control::{Latest, Lifetime, layout};
use troupe_data_plane as replication;
use troupe_membership as membership;
use troupe_quorum::message;
use troupe_shard as shard;
use troupe_transport::Subsystem;

/// A type that is sent whole.
struct Format {
    name: &'static str,
    /// The text of each sample: hex for postcard.
    samples: fn() -> Vec<String>,
    /// The meaning of such a text.
    decode: fn(&'static str) -> Result<Value, String>,
}

fn formats_of(subsystem: Subsystem) -> Vec<Format> {
    match subsystem {
        // The rows travel as bytes. That of a layout version has its golden bytes beside its type.
        Subsystem::Control => vec![
            binary::<control::Envelope>("control"),
            binary::<Lifetime<control::BucketState>>("bucket row"),
            binary::<Lifetime<control::KeyState>>("key row"),
            binary::<Lifetime<control::AdminTokenState>>("admin token row"),
            binary::<control::PermissionState>("permission row"),
            binary::<control::ClusterSecret>("secret row"),
            binary::<control::ClusterFormat>("format row"),
            binary::<control::LayoutSignature>("signature row"),
            binary::<control::Imported>("import row"),
            binary::<Latest<control::Closing>>("closing row"),
            binary::<Latest<control::Quotas>>("quotas row"),
            binary::<Latest<control::Limits>>("limits row"),
            binary::<Latest<layout::StagedRole>>("role row"),
            binary::<Latest<layout::ParameterChanges>>("parameters row"),
            binary::<Latest<layout::Incarnation>>("incarnation row"),
            binary::<layout::Tracker>("tracker row"),
            binary::<layout::Skipped>("skipped row"),
        ],
        // A new version of foca may change its packets.
        Subsystem::Membership => vec![
            binary::<membership::Message>("membership"),
            binary::<foca::Header<membership::MemberId>>("gossip header"),
            binary::<foca::Member<membership::MemberId>>("gossip update"),
        ],
        Subsystem::Merge => vec![
            binary::<shard::message::Message<'_>>("merge"),
            binary::<Vec<shard::ValueCopy>>("merge copies"),
            binary::<shard::message::MergeAnswer>("merge answer"),
        ],
        Subsystem::Replication => vec![
            binary::<message::Message<'_>>("replication"),
            binary::<message::WriteAnswer>("write answer"),
            binary::<message::DigestAnswer>("digest answer"),
            binary::<message::StateAnswer<'_>>("state answer"),
            binary::<message::ItemsAnswer<'_>>("items answer"),
            binary::<message::PageAnswer<'_>>("page answer"),
            binary::<message::PartitionsAnswer<'_>>("partitions answer"),
            binary::<message::SubscribeAnswer>("subscribe answer"),
            binary::<message::ChangesAnswer<'_>>("changes answer"),
            binary::<troupe_quorum::message::HistoryAnswer>("history answer"),
            binary::<message::ChangedKeysAnswer<'_>>("changed keys answer"),
            binary::<message::RegisterAnswer>("register answer"),
            binary::<message::transaction::RequestResult>("outcome"),
            binary_with_map::<replication::CollectedTotals>("bucket totals"),
            binary::<replication::RangeTotals>("range totals"),
            binary::<shard::LogPage>("log page"),
            binary::<message::transaction::Resolution>("verdict"),
        ],
        Subsystem::AntiEntropy => vec![
            binary::<anti_entropy::AntiEntropyRequest>("anti-entropy"),
            binary::<anti_entropy::AntiEntropyResponse>("anti-entropy answer"),
        ],
        // The other answers are those of the admin API, whose fields are public names.
        Subsystem::Operator => vec![
            json::<LocalCall>("operator"),
            json::<LocalAnswer>("operator answer"),
            json::<LocalServing>("serving answer"),
            json::<LocalOtherReplicas>("other replicas answer"),
        ],
    }
}

/// Each format with the number of its subsystem.
fn formats() -> Vec<(Option<u8>, Format)> {
    let mut formats = vec![(None, binary::<troupe_transport::frame::Head>("frame"))];
    for subsystem in Subsystem::ALL {
        formats.extend(
            formats_of(subsystem)
                .into_iter()
                .map(|format| (Some(subsystem as u8), format)),
        );
    }
    formats
}

fn binary<T: Serialize + Deserialize<'static>>(name: &'static str) -> Format {
    Format {
        name,
        samples: || sampler::samples::<T>().iter().map(encode).collect(),
        decode: |sent| decode::<T>(sent).map(|message| with_hex(json!(message))),
    }
}

/// For a type with a map whose keys JSON cannot have.
fn binary_with_map<T: Serialize + Deserialize<'static> + std::fmt::Debug>(
    name: &'static str,
) -> Format {
    Format {
        decode: |sent| decode::<T>(sent).map(|message| format!("{message:?}").into()),
        ..binary::<T>(name)
    }
}

fn encode<T: Serialize>(message: &T) -> String {
    hex::encode(postcard::to_vec(message).unwrap())
}

fn decode<T: Serialize + Deserialize<'static>>(sent: &str) -> Result<T, String> {
    let message = postcard::from_bytes(hex::decode(sent).unwrap().leak())
        .map_err(|error| error.to_string())?;
    let again = encode(&message);
    if again == sent {
        Ok(message)
    } else {
        Err(format!("it is now sent as {again}"))
    }
}

fn json<T: Serialize + Deserialize<'static>>(name: &'static str) -> Format {
    Format {
        name,
        samples: || {
            sampler::samples::<T>()
                .iter()
                .map(|message| json!(message).to_string())
                .collect()
        },
        decode: |sent| {
            serde_json::from_str::<T>(sent)
                .and_then(serde_json::to_value)
                .map_err(|error| error.to_string())
        },
    }
}

/// Shortens lists of bytes.
fn with_hex(value: Value) -> Value {
    if let Ok(bytes) = Vec::<u8>::deserialize(&value) {
        return hex::encode(bytes).into();
    }
    match value {
        Value::Array(list) => list.into_iter().map(with_hex).collect(),
        Value::Object(fields) => fields
            .into_iter()
            .map(|(name, field)| (name, with_hex(field)))
            .collect(),
        other => other,
    }
}

pub(crate) fn samples() -> Vec<Value> {
    let mut samples = Vec::new();
    for (
        subsystem,
        Format {
            name,
            samples: make,
            decode,
        },
    ) in formats()
    {
        for sent in make() {
            let meaning = decode(sent.clone().leak())
                .unwrap_or_else(|error| panic!("{name} {sent}: {error}"));
            samples.push(
                json!({ "format": name, "meaning": meaning, "sent": sent, "subsystem": subsystem }),
            );
        }
    }
    samples
}

fn recorded() -> Vec<Value> {
    let lines: String = versions()
        .iter()
        .map(|folder| read(&folder.join("messages.jsonl")))
        .collect();
    lines.lines().map(|line| line.parse().unwrap()).collect()
}

#[test]
fn recorded_messages_keep_their_bytes_and_their_meaning() {
    let formats = formats();
    for sample in &*recorded().leak() {
        let found = formats
            .iter()
            .find(|(_, format)| sample["format"] == format.name);
        let (subsystem, format) = found.unwrap_or_else(|| panic!("no format reads {sample}"));
        assert_eq!(sample["subsystem"], json!(subsystem), "{sample}");
        let meaning = (format.decode)(text(&sample["sent"]))
            .unwrap_or_else(|error| panic!("{sample}: {error}"));
        check_kept(format.name, &sample["meaning"], &meaning);
    }
}

#[test]
fn every_variant_of_every_message_is_recorded() {
    let recorded = recorded();
    for sample in samples() {
        assert!(
            recorded.contains(&sample),
            "{sample} is new, and older nodes cannot read it: see \"Golden files\" in tests/golden/README.md"
        );
    }
}
