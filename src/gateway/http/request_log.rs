//! Counts and logs requests, and keeps the most recent slow and rejected requests for
//! `troupe activity`. Sort keys and values are never logged. The logger adds the request id to each
//! line.

use super::error::ApiError;
use super::limits::{DENIAL_KEY_CHARS, REFUSAL_DETAIL_CHARS};
use super::query::Query;
use super::requester::{LoggedUser, Requester};
use super::route::{Target, route};
use super::sigv4::{Mismatch, RequestHead, SigV4Error, claimed_key_id};
use crate::call::{Access, Call};
use crate::metrics::top::partition_digest;
use crate::metrics::{CallKind, CallMetrics, RecordedRequest, Top};
use actix_web::http::StatusCode;
use actix_web::http::header::HeaderMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::clock::wall_now;
use troupe_base::ids::{BucketId, Partition};
use troupe_base::process::cluster_now;
use troupe_base::request_context::{REQUEST_LOG_TARGET, RequestContext, current_correlation_id};
use troupe_control::{AccessKey, Control, ControlSnapshot, KeyId};
use troupe_shard::WriteError;

/// Records the requests of a gateway in the log and the metrics.
#[derive(Clone)]
pub(super) struct RequestLog {
    pub(super) metrics: Arc<CallMetrics>,
    pub(super) top: Arc<Top>,
    /// The duration above which a request is logged as slow.
    pub(super) slow_after: Duration,
    /// Whether the log shows partition keys, which may be personal data, instead of their hashes.
    pub(super) shows_partition_keys: bool,
}

/// The details of a request for the log and the metrics, as far as they are known.
pub(super) struct RequestInfo<'r> {
    pub(super) call: CallKind,
    /// Whether the request waits for changes. Such a request is never reported as slow.
    pub(super) is_poll: bool,
    pub(super) requester: Option<&'r Requester>,
    pub(super) bucket: Option<BucketId>,
    /// The partition that the request accessed. For a batch, this is one of its partitions.
    pub(super) partition: Option<&'r Partition>,
}

struct OrDash<T>(Option<T>);

impl RequestLog {
    /// Records a request in the metrics and the debug log when its response begins, and reports the
    /// request if it was slow.
    pub(super) fn answered(&self, asked: &RequestInfo<'_>, status: u16, took: Duration) {
        self.metrics.answered(asked.call, status, took);
        if asked.call == CallKind::Call(Call::Pipeline) && status == 200 {
            // Each entry of the pipeline is recorded as a separate request.
            return;
        }

        self.metrics
            .activity
            .count((!asked.is_poll).then_some(took));
        if took > self.slow_after && !asked.is_poll {
            self.slow(asked, status, took);
        }
        let user = LoggedUser::of(asked.requester);
        log::debug!(
            target: REQUEST_LOG_TARGET,
            call = asked.call.name(), bucket:% = OrDash(asked.bucket), key:% = OrDash(key_of(asked.requester)),
            partition:% = OrDash(self.partition_name(asked)), status, ms = ms(took), (user.field()):% = user;
            "answered a client"
        );
    }

    /// Logs a failed request with its reason, and records it for `troupe activity`. Skips missing
    /// items and failed conditions, which are normal results. `requester` is `Some` if the
    /// signature was verified.
    pub(super) fn refused(
        &self,
        control: &Control,
        head: &RequestHead<'_, HeaderMap>,
        requester: Option<&Requester>,
        error: &ApiError,
    ) {
        // A missing item and a failed condition are normal results.
        if error.code() == "NoSuchKey" || error.status() == StatusCode::PRECONDITION_FAILED {
            return;
        }

        let control = control.snapshot();
        let id = key_of(requester).or_else(|| loggable_key_id(&control, head));
        let key = id.and_then(|id| control.key_by_id(id));
        let target = Target::parse(head.raw_path).ok();
        let bucket = target.as_ref().and_then(|target| match key {
            Some(key) => control.resolve_bucket(&target.bucket, key),
            None => control.resolve_global(&target.bucket),
        });

        let call = call_of(head, target.as_ref()).name();
        let status = error.status().as_u16();
        let bucket = bucket.map(|bucket| bucket.id);

        let reason = if error.status() == StatusCode::FORBIDDEN {
            let reason = reason(error, key);
            // Only the name of an existing bucket is recorded, because a client can invent any.
            let name = target
                .as_ref()
                .filter(|_| bucket.is_some())
                .map_or("-", |target| &target.bucket);
            self.denied(reason, id, key, name, requester);
            reason
        } else {
            let user = LoggedUser::of(requester);
            log::warn!(
                target: "troupe::http",
                code = error.code(), call, bucket:% = OrDash(bucket), key:% = OrDash(key_of(requester)), status,
                (user.field()):% = user;
                "a request was refused"
            );
            error.code()
        };

        // Count the user under the bucket in its policy, even if the request named another bucket.
        let user = requester.and_then(Requester::user);
        let user_bucket = requester
            .and_then(|requester| requester.policy.as_deref())
            .and_then(|policy| policy.bucket_id(&control, key?));
        if let (Some(key), Some(user), Some(bucket)) = (key, user, user_bucket.or(bucket)) {
            self.top.count_error(&key.id, user, bucket);
        }

        self.metrics.activity.record_error(RecordedRequest {
            at: wall_now(),
            id: current_correlation_id(),
            call,
            status,
            reason,
            detail: printable(&detail(error, reason, id, bucket.is_some())),
            bucket,
            key: key.map(|key| key.id),
            tenant: requester.map(Requester::tenant),
            user: user.cloned(),
            user_bucket,
            took: None,
            count: 1,
        });
    }

    /// Logs and counts a 403. `id` is the access key id that the request claims, and `key` is that
    /// access key if it exists.
    fn denied(
        &self,
        reason: &'static str,
        id: Option<KeyId>,
        key: Option<&AccessKey>,
        bucket: &str,
        requester: Option<&Requester>,
    ) {
        let shown = id.as_ref().map_or("-", |id| {
            if id.looks_random() {
                abbreviated(id)
            } else {
                id.as_str()
            }
        });
        let user = LoggedUser::of(requester);
        // The response does not distinguish an unknown key from a wrong secret; the log and the
        // metrics do.
        log::warn!(
            target: "troupe::http",
            reason, key = shown, bucket, (user.field()):% = user;
            "a request was denied"
        );

        // Label the metric only with existing keys, because invented ids would exhaust the limit on
        // metric series.
        let counted = key.map_or("-", |key| abbreviated(&key.id));
        self.metrics.denials.count(reason, counted, bucket);
    }

    fn slow(&self, asked: &RequestInfo<'_>, status: u16, took: Duration) {
        let context = RequestContext::current().unwrap_or_default();
        let partition = self.partition_name(asked);
        let user = LoggedUser::of(asked.requester);
        log::warn!(
            target: "troupe::http",
            call = asked.call.name(), bucket:% = OrDash(asked.bucket), key:% = OrDash(key_of(asked.requester)),
            partition:% = OrDash(partition.as_ref()), status, ms = ms(took), queue_ms = ms(context.queue()),
            disk_ms = ms(context.disk()), journal_ms = ms(context.journal()), peers_ms = ms(context.peers()),
            peer:% = OrDash(context.slowest_peer()), (user.field()):% = user;
            "slow request"
        );

        let waits = [
            ("queue", context.queue()),
            ("disk", context.disk()),
            ("journal", context.journal()),
            ("peers", context.peers()),
        ];
        // The longest wait is named as the cause only if it explains over a quarter of the time.
        let longest = waits
            .iter()
            .max_by_key(|(_, wait)| *wait)
            .filter(|(_, wait)| *wait > took / 4);
        let waits = waits
            .map(|(name, wait)| format!("{name} {} ms", ms(wait)))
            .join(", ");
        let peer = context
            .slowest_peer()
            .map_or_default(|peer| format!("; slowest peer {peer}"));
        let partition = partition.map_or_default(|name| format!("; partition {name}"));

        self.metrics.activity.record_slow(RecordedRequest {
            at: wall_now(),
            id: current_correlation_id(),
            call: asked.call.name(),
            status,
            reason: longest.map_or("other", |(name, _)| name),
            detail: format!("{waits}{peer}{partition}")
                .chars()
                .take(REFUSAL_DETAIL_CHARS)
                .collect(),
            bucket: asked.bucket,
            key: key_of(asked.requester),
            tenant: asked.requester.map(Requester::tenant),
            user: asked.requester.and_then(Requester::user).cloned(),
            // A request is admitted only to the bucket of its policy.
            user_bucket: asked.requester.and_then(Requester::user).and(asked.bucket),
            took: Some(took),
            count: 1,
        });
    }

    fn partition_name(&self, asked: &RequestInfo<'_>) -> Option<String> {
        asked
            .partition
            .map(|partition| match self.shows_partition_keys {
                // Quoted, so that a key cannot forge a field or a line.
                true => format!("{:?}", partition.key.as_str()),
                false => partition_digest(partition),
            })
    }
}

impl<T: fmt::Display> fmt::Display for OrDash<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(known) => known.fmt(f),
            None => f.write_str("-"),
        }
    }
}

fn key_of(requester: Option<&Requester>) -> Option<KeyId> {
    requester.map(|requester| requester.key)
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Determines which call a rejected request was trying to make, or `Unknown` if the request cannot
/// be routed.
fn call_of(head: &RequestHead<'_, HeaderMap>, target: Option<&Target<'_>>) -> CallKind {
    if head.method == "OPTIONS" {
        return CallKind::Options;
    }
    let call = target.and_then(|target| {
        let query = Query::parse(head.raw_query).ok()?;
        route(head.method, target, &query).ok()
    });
    call.map_or(CallKind::Unknown, CallKind::Call)
}

/// Makes text that may contain client input safe to display: escapes control and formatting
/// characters, and truncates the text to [`REFUSAL_DETAIL_CHARS`].
fn printable(text: &str) -> String {
    let escaped = |c: char| {
        c.escape_debug()
            .skip(usize::from(matches!(c, '"' | '\'' | '\\')))
    };
    text.chars()
        .flat_map(escaped)
        .take(REFUSAL_DETAIL_CHARS)
        .collect()
}

/// Returns the explanation of a rejected request for operators. Unlike the client's error message,
/// it includes causes that are hidden from clients, such as an unknown key id, and omits quoted
/// keys and values.
fn detail(error: &ApiError, reason: &str, key: Option<KeyId>, has_bucket: bool) -> String {
    let text = match (reason, error) {
        ("unknown_key", _) if key.is_none() => "no access key has the id in the request",
        ("unknown_key", _) => return format!("no access key has the id {}", OrDash(key)),
        ("expired_key", _) => "the access key has expired",
        ("wrong_signature", _) => {
            "the signature does not match: the secret is wrong, or the request was changed"
        }
        (_, ApiError::Forbidden { .. }) if !has_bucket => "no bucket has the name in the request",
        ("no_read_permission", _) => "the credentials may not read this bucket",
        ("no_write_permission", _) => "the credentials may not write to this bucket",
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

/// Returns the access key id that a request claims, if the id is safe to log: the key exists, or
/// the id has the format of a generated id. Any other text may be a secret that was sent in place
/// of the id, because many secrets are syntactically valid ids.
fn loggable_key_id(control: &ControlSnapshot, head: &RequestHead<'_, HeaderMap>) -> Option<KeyId> {
    let id: KeyId = claimed_key_id(head)?.parse().ok()?;
    (id.looks_random() || control.key_by_id(id).is_some()).then_some(id)
}

/// Returns the start of an access key id: at most [`DENIAL_KEY_CHARS`] characters, and at most half
/// of the id. Full ids are hidden because metrics are often readable by the whole network.
fn abbreviated(id: &KeyId) -> &str {
    let id = id.as_str();
    &id[..DENIAL_KEY_CHARS.min(id.len() / 2)]
}

pub(super) fn reason(error: &ApiError, key: Option<&AccessKey>) -> &'static str {
    match error {
        ApiError::Signature(SigV4Error::NoCredentials) => "unsigned",
        ApiError::Signature(SigV4Error::TimeTooSkewed { .. }) => "clock_skew",
        ApiError::Signature(SigV4Error::Expired) => "expired_url",
        ApiError::Signature(_) | ApiError::Mismatch(Mismatch::Unexplained { .. }) => match key {
            None => "unknown_key",
            Some(key) if key.is_expired(cluster_now().0) => "expired_key",
            Some(_) => "wrong_signature",
        },
        ApiError::Mismatch(Mismatch::Host { .. }) => "host_rewritten",
        ApiError::Mismatch(Mismatch::PathEncodedOnce) => "path_encoded_once",
        ApiError::Mismatch(Mismatch::EmptyBody) => "empty_body_signed",
        ApiError::Mismatch(Mismatch::StraySessionToken) => "stray_session_token",
        ApiError::ExpiredToken | ApiError::IssuedAhead => "expired_token",
        ApiError::RevokedToken => "revoked_token",
        ApiError::MayNotRevoke => "may_not_revoke",
        ApiError::OutsidePrefix { .. } => "outside_prefix",
        ApiError::Element { cause, .. } => reason(cause, key),
        ApiError::Forbidden {
            needed: Access::Read,
        } => "no_read_permission",
        ApiError::Forbidden {
            needed: Access::Write,
        } => "no_write_permission",
        ApiError::CorsForbidden => "cors",
        ApiError::Write(WriteError::QuotaExceeded(_)) | ApiError::TooManyRevocations { .. } => {
            "quota"
        }
        other => other.code(),
    }
}
