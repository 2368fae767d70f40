//! Entry points for the fuzz targets and property tests: one function for each parser of untrusted
//! bytes. None may panic, loop forever or accept forged input.
//!
//! If a parser takes several parts, each line of the input is one part.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use link::{admits_first_bytes, feed_peer_bytes};
use std::collections::BTreeMap;
use std::path::Path;
use troupe_anti_entropy as anti_entropy;
use troupe_base::ids::PartitionHash;
use troupe_causality::{Item, TokenKey};
use troupe_config::Config;
use troupe_control::{ControlState, Envelope};
use troupe_gateway::http::delegation::Policy;
use troupe_gateway::http::sigv4::{
    Authentication, BodyHash, HeaderSource, RequestHead, SESSION_TOKEN_BYTES_MAX, SignerKey,
    VerifierConfig, authenticate, claimed_key_id, diagnose,
};
use troupe_membership as membership;
use troupe_shard::message::MergeRequest;

mod control;
mod http2;
mod k2v;
mod link;
#[cfg(test)]
mod tests;

const PARTITION: PartitionHash = PartitionHash([7; 16]);

fn token_key() -> TokenKey {
    TokenKey::new(&[7; 32])
}

struct Key;

impl SignerKey for Key {
    fn secret(&self) -> &'static str {
        "b892c0665f0ada8a4755dae98baa3b133590e11dae3bcc1f9d769d67f16c3835"
    }
}

struct Lines<'a>(Vec<(String, &'a [u8])>);

impl HeaderSource for Lines<'_> {
    fn visit<'a>(&'a self, mut visit: impl FnMut(&'a str, &'a [u8])) {
        for (name, value) in &self.0 {
            visit(name, value);
        }
    }
}

/// A signed request: method, path, query, then headers, a line each.
///
/// # Panics
/// If a request is accepted, which should require the secret.
pub fn signature(input: &[u8]) {
    let mut lines = input.split(|byte| *byte == b'\n');
    let mut line = || lines.next().unwrap_or_default();
    let [method, raw_path, raw_query] =
        [line(), line(), line()].map(|line| String::from_utf8_lossy(line));
    let headers = lines
        .filter_map(|line| {
            let at = line.iter().position(|byte| *byte == b':')?;
            Some((
                String::from_utf8_lossy(&line[..at]).to_ascii_lowercase(),
                line[at + 1..].trim_ascii(),
            ))
        })
        .collect();
    let headers = Lines(headers);
    let head = RequestHead {
        method: &method,
        raw_path: &raw_path,
        raw_query: &raw_query,
        headers: &headers,
    };
    let config = VerifierConfig {
        region: "garage".to_owned(),
        clock_skew_max: std::time::Duration::from_secs(900),
    };
    let is_accepted = match authenticate(&head, 1_763_596_800, &config, |_| Some(Key)) {
        Ok(Authentication::Proven(_)) => true,
        Ok(Authentication::Unproven(unproven)) => unproven.prove(BodyHash::of(input)).is_ok(),
        Err(_) => false,
    };
    let _ = (
        claimed_key_id(&head),
        diagnose(&head, BodyHash::of(input), &config, |_| Some(Key)),
    );
    assert!(!is_accepted, "a forged signature was accepted");
}

/// An item as it is stored and sent.
///
/// # Panics
/// If an item does not survive a round trip.
pub fn item(input: &[u8]) {
    let Some(item) = Item::decode(input) else {
        return;
    };
    let again = item.encode();
    assert_eq!(
        Item::decode(&again).as_ref(),
        Some(&item),
        "the value survives a round trip"
    );
    let context = item.token_context();
    assert!(item.is_covered_by(&context));
    let mut merged = item.clone();
    merged.merge(&item);
    assert_eq!(merged, item, "merging with itself changes nothing");
    let _ = (item.values(), item.is_tombstone(), item.sibling_count());
}

/// A causality token and a seen marker.
///
/// # Panics
/// If a token or marker that was never sealed is accepted.
pub fn sealed(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    assert!(
        token_key().open_token(PARTITION, "sk", &text).is_err(),
        "a forged token was opened"
    );
    assert!(
        token_key().open_marker(PARTITION, &text).is_err(),
        "a forged marker was opened"
    );
    k2v::splice_event_id(input, &token_key());
}

/// The session token of temporary credentials: as it is, and as the JSON within a token.
///
/// # Panics
/// If a policy does not survive a round trip.
pub fn session_token(input: &[u8]) {
    for token in [
        String::from_utf8_lossy(input).into_owned(),
        URL_SAFE_NO_PAD.encode(input),
    ] {
        let Ok(policy) = Policy::parse(&token).map_err(|error| error.to_string()) else {
            continue;
        };
        // Written in full, a policy may outgrow the limit that its shortest form kept.
        let again = policy.session_token();
        let is_kept = again.len() > SESSION_TOKEN_BYTES_MAX
            || Policy::parse(&again).is_ok_and(|again| again == policy);
        assert!(is_kept, "the value survives a round trip");
    }
}

/// The body of each call.
///
/// # Panics
/// If an answer or an error is longer than the memory that its request has reserved.
pub fn body(input: &[u8]) {
    k2v::parse_bodies(input, &token_key());
}

/// A request line's path and query, and an `Accept` header, a line each.
///
/// # Panics
/// If an error grows with the request.
pub fn request_line(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let mut lines = text.split('\n');
    let mut line = || lines.next().unwrap_or_default();
    k2v::parse_request_line(line(), line(), line());
}

/// The bytes that an HTTP/2 client sends after the preface.
///
/// # Panics
/// If the connection or one of its slots outlives the client.
pub fn http2(input: &[u8]) {
    http2::serve_frames(input);
}

/// A configuration file.
pub fn config(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    // Both a configuration and a printable error are valid outcomes.
    let result = Config::parse(Path::new("troupe.toml"), &text, &BTreeMap::new());
    let _ = result
        .map(|config| format!("{config:?}"))
        .map_err(|error| error.to_string());
}

/// The bytes that another node sends over a link before and after its proof of `rpc_secret`.
///
/// # Panics
/// If a peer is admitted, which should require the secret.
pub fn frames(input: &[u8]) {
    assert!(!admits_first_bytes(input), "a forged proof was accepted");
    feed_peer_bytes(input);
}

/// The body of a peer's message to any subsystem: a merge, a repair, a read, gossip, a change of
/// the control plane.
///
/// # Panics
/// If a node without a role changes the control plane, or learns more than the layout.
pub fn peer_message(input: &[u8]) {
    let merges = MergeRequest::decode(&input.to_vec().into()).unwrap_or_default();
    let mut states: Vec<_> = merges
        .into_iter()
        .flat_map(|merge| merge.states.items)
        .collect();
    if let Ok(anti_entropy::AntiEntropyRequest::Push(_, pushed)) =
        anti_entropy::AntiEntropyRequest::decode(input)
    {
        states.extend(pushed.items);
    }
    states.iter().for_each(|state| item(state.encoded()));
    let _ = (
        troupe_quorum::message::Message::decode(input),
        membership::Message::decode(input),
    );
    Envelope::decode(input)
        .into_iter()
        .for_each(control::send_without_role);
}

/// Rows of the control tables: alternating keys and values, a line each.
///
/// # Panics
/// If rows do not survive a round trip.
pub fn control_rows(input: &[u8]) {
    let lines: Vec<_> = input
        .split(|byte| *byte == b'\n')
        .map(<[u8]>::to_vec)
        .collect();
    let rows: Vec<_> = lines
        .as_chunks::<2>()
        .0
        .iter()
        .map(|[key, value]| (key.clone(), value.clone()))
        .collect();
    let Ok(state) = ControlState::from_rows(&rows) else {
        return;
    };
    let again = ControlState::from_rows(&state.to_rows());
    assert!(
        again.is_ok_and(|again| again == state),
        "the value survives a round trip"
    );
}
