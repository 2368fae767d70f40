//! Logs and counts each 403 with its key, bucket and reason. The response does not distinguish an unknown key from a
//! wrong secret; the log and the metrics do.

use super::error::ApiError;
use super::grant::{LoggedPrefix, Requester};
use super::limits::DENIAL_KEY_CHARS;
use super::route::Target;
use super::sigv4::{Mismatch, RequestHead, SigV4Error, claimed_key_id};
use crate::call::Access;
use crate::metrics::Denials;
use actix_web::http::header::HeaderMap;
use troupe_base::clock::wall_now;
use troupe_control::{AccessKey, ControlSnapshot, KeyId};
use troupe_shard::WriteError;

/// Logs and counts a 403. `requester` is known if the signature was verified.
pub(super) fn record(
    denials: &Denials,
    control: &ControlSnapshot,
    head: &RequestHead<'_, HeaderMap>,
    requester: Option<&Requester>,
    error: &ApiError,
) {
    let id = requester.map(|requester| requester.key).or_else(|| loggable_key_id(control, head));
    let known = id.and_then(|id| control.key_by_id(id));
    let key = id.as_ref().map_or("-", |id| if id.looks_random() { abbreviated(id) } else { id.as_str() });
    let target = Target::parse(head.raw_path).ok().filter(|target| match known {
        Some(known) => control.resolve_bucket(&target.bucket, known).is_some(),
        None => control.resolve_global(&target.bucket).is_some(),
    });
    let bucket = target.as_ref().map_or("-", |target| &target.bucket);
    let reason = reason(error, known);
    log::warn!(target: "troupe::http", reason, key, bucket, prefix:% = LoggedPrefix(requester); "a request was denied");
    // Invented ids would exhaust the limit of metric series.
    denials.count(reason, known.map_or("-", |key| abbreviated(&key.id)), bucket);
}

/// The key id that a request claims, unless it may be a misplaced secret: many secrets are valid ids.
pub(super) fn loggable_key_id(control: &ControlSnapshot, head: &RequestHead<'_, HeaderMap>) -> Option<KeyId> {
    let id: KeyId = claimed_key_id(head)?.parse().ok()?;
    (id.looks_random() || control.key_by_id(id).is_some()).then_some(id)
}

/// At most half of an id, because metrics are often open to the whole network.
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
            Some(key) if key.is_expired(wall_now().0) => "expired_key",
            Some(_) => "wrong_signature",
        },
        ApiError::Mismatch(Mismatch::Host { .. }) => "host_rewritten",
        ApiError::Mismatch(Mismatch::PathEncodedOnce) => "path_encoded_once",
        ApiError::Mismatch(Mismatch::EmptyBody) => "empty_body_signed",
        ApiError::Mismatch(Mismatch::StraySessionToken) => "stray_session_token",
        ApiError::ExpiredToken => "expired_token",
        ApiError::RevokedToken => "revoked_token",
        ApiError::MayNotRevoke => "may_not_revoke",
        ApiError::OutsidePrefix { .. } => "outside_prefix",
        ApiError::Element { cause, .. } => reason(cause, key),
        ApiError::Forbidden { needed: Access::Read } => "no_read_permission",
        ApiError::Forbidden { needed: Access::Write } => "no_write_permission",
        ApiError::CorsForbidden => "cors",
        ApiError::Write(WriteError::QuotaExceeded(_)) => "quota",
        other => other.code(),
    }
}
