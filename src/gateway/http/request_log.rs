//! Logs slow and refused requests, and keeps the last ones for `troupe activity`. Sort keys and values are never logged.

use super::denial;
use super::error::ApiError;
use super::limits::REFUSAL_DETAIL_CHARS;
use super::query::Query;
use super::route::{Target, route};
use super::sigv4::RequestHead;
use crate::metrics::top::partition_digest;
use crate::metrics::{Activity, CallKind, NotedRequest};
use actix_web::http::StatusCode;
use actix_web::http::header::HeaderMap;
use std::fmt;
use std::time::Duration;
use troupe_base::clock::wall_now;
use troupe_base::ids::{BucketId, Partition};
use troupe_base::request_context::RequestContext;
use troupe_control::{Control, KeyId};

/// The caller and the call, as far as they are known.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestInfo {
    pub(super) call: CallKind,
    pub(super) bucket: Option<BucketId>,
    pub(super) key: Option<KeyId>,
}

struct OrDash<T>(Option<T>);

impl<T: fmt::Display> fmt::Display for OrDash<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(known) => known.fmt(f),
            None => f.write_str("-"),
        }
    }
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The log of slow requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlowLog {
    /// A request that takes longer is slow.
    pub(super) after: Duration,
    /// Whether a partition is named by its key, which may be personal data, and not by its hash.
    pub(super) shows_partition_keys: bool,
}

impl SlowLog {
    pub(super) fn write(
        self,
        activity: &Activity,
        asked: RequestInfo,
        partition: Option<&Partition>,
        status: u16,
        took: Duration,
        timing: &RequestContext,
    ) {
        let partition = partition.map(|partition| match self.shows_partition_keys {
            // Quoted, so that a key cannot forge a field or a line.
            true => format!("{:?}", partition.key.as_str()),
            false => partition_digest(partition),
        });
        log::warn!(
            target: "troupe::http",
            call = asked.call.name(), bucket:% = OrDash(asked.bucket), key:% = OrDash(asked.key),
            partition:% = OrDash(partition.as_ref()), status, ms = ms(took), queue_ms = ms(timing.queue()),
            disk_ms = ms(timing.disk()), journal_ms = ms(timing.journal()), peers_ms = ms(timing.peers()), peer:% = OrDash(timing.slowest_peer());
            "slow request"
        );
        let waits = [
            ("queue", timing.queue()),
            ("disk", timing.disk()),
            ("journal", timing.journal()),
            ("peers", timing.peers()),
        ];
        let longest = waits.iter().max_by_key(|(_, wait)| *wait).filter(|(_, wait)| *wait > took / 4);
        let waits = waits.map(|(name, wait)| format!("{name} {} ms", ms(wait))).join(", ");
        let peer = timing.slowest_peer().map(|peer| format!("; slowest peer {peer}")).unwrap_or_default();
        let partition = partition.map(|name| format!("; partition {name}")).unwrap_or_default();
        activity.note_slow(NotedRequest {
            at: wall_now(),
            call: asked.call.name(),
            status,
            reason: longest.map_or("other", |(name, _)| name),
            detail: format!("{waits}{peer}{partition}").chars().take(REFUSAL_DETAIL_CHARS).collect(),
            bucket: asked.bucket,
            key: asked.key,
            took: Some(took),
            count: 1,
        });
    }
}

/// A request was refused, or failed.
pub(super) fn refused(asked: RequestInfo, status: u16, code: &'static str) {
    // A missing item and a lost race are ordinary answers, and a 403 has a line of its own (`denial.rs`).
    if code == "NoSuchKey" || status == 412 || status == 403 {
        return;
    }
    log::warn!(
        target: "troupe::http",
        code, call = asked.call.name(), bucket:% = OrDash(asked.bucket), key:% = OrDash(asked.key), status;
        "a request was refused"
    );
}

/// Keeps a refusal with its reason. `signer` is the key whose signature was verified, if one was.
pub(super) fn note_refusal(
    activity: &Activity,
    control: &Control,
    head: &RequestHead<'_, HeaderMap>,
    signer: Option<KeyId>,
    error: &ApiError,
) {
    // A missing item and a failed condition are ordinary answers.
    if error.code() == "NoSuchKey" || error.status() == StatusCode::PRECONDITION_FAILED {
        return;
    }
    let control = control.snapshot();
    let id = signer.or_else(|| denial::loggable_key_id(&control, head));
    let key = id.and_then(|id| control.key_by_id(id));
    let target = Target::parse(head.raw_path).ok();
    let bucket = target.as_ref().and_then(|target| match key {
        Some(key) => control.resolve_bucket(&target.bucket, key),
        None => control.resolve_global(&target.bucket),
    });
    let call = || route(head.method, target.as_ref()?, &Query::parse(head.raw_query).ok()?).ok();
    let call = if head.method == "OPTIONS" { Some(CallKind::Options) } else { call().map(CallKind::Call) };
    let is_denial = error.status() == StatusCode::FORBIDDEN;
    let reason = if is_denial { denial::reason(error, key) } else { error.code() };
    activity.note_refusal(NotedRequest {
        at: wall_now(),
        call: call.unwrap_or(CallKind::Unknown).name(),
        status: error.status().as_u16(),
        reason,
        detail: detail(error, reason, id, bucket.is_some()).chars().take(REFUSAL_DETAIL_CHARS).collect(),
        bucket: bucket.map(|bucket| bucket.id),
        key: key.map(|key| key.id),
        took: None,
        count: 1,
    });
}

/// The cause of a refusal. It is more precise than the client's message where that hides something, and less precise
/// where that quotes keys or values.
fn detail(error: &ApiError, reason: &str, key: Option<KeyId>, has_bucket: bool) -> String {
    let text = match (reason, error) {
        ("unknown_key", _) if key.is_none() => "no access key has the id in the request",
        ("unknown_key", _) => return format!("no access key has the id {}", OrDash(key)),
        ("expired_key", _) => "the access key has expired",
        ("wrong_signature", _) => {
            "the signature does not match: the secret is wrong, or the request was changed"
        }
        (_, ApiError::Forbidden { .. }) if !has_bucket => "no bucket has the name in the request",
        ("no_read_permission", _) => "the access key may not read this bucket",
        ("no_write_permission", _) => "the access key may not write to this bucket",
        (_, ApiError::Mismatch(_)) => {
            "the signature covers another host, path or body than the node received"
        }
        (_, ApiError::Element { cause, .. }) => return detail(cause, reason, key, has_bucket),
        (_, ApiError::Json(_)) => "the body is not the JSON that this call takes",
        (_, ApiError::Listing(_)) => "the parameters of the range contradict each other",
        _ => return error.to_string(),
    };
    text.to_owned()
}
