//! Revoke: an access key ends the temporary credentials that it has issued for one prefix.
//!
//! Strangers can make a backend revoke, by signing out. So no count refuses the call: calls that wait share a decree, and the
//! key's archive keeps what the control plane has no room for.

use super::request::{null_is_false, parse};
use super::revocation_queue::WaitingCall;
use super::service::{Admitted, Outcome, Service};
use crate::edge;
use crate::http::error::ApiError;
use crate::http::limits::{ISSUED_AHEAD_MS_MAX, REVOCATION_ARCHIVE_TIMEOUT, REVOCATION_PAUSE};
use actix_web::HttpResponse;
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use troupe_audit::{AuditLine, Initiator};
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::cluster_time;
use troupe_base::ids::PartitionKey;
use troupe_base::limits::WRITE_TIMEOUT_S;
use troupe_base::request_context::{RequestContext, on_account};
use troupe_control::{Command, Revocation};
use troupe_replication::revocation_archive;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawRevoke {
    prefix: Option<String>,
    #[serde(default, deserialize_with = "null_is_false")]
    all_partitions: bool,
    /// The time by the clock that sets `issued`, in milliseconds since 1970.
    now: Option<u64>,
}

/// The prefix, or `None` for all partitions, and the latest time of issue to refuse. That is the later of the two clocks,
/// so a skew may refuse credentials that are newer than the call, but spares none that are older.
pub fn parse_revoke(body: &[u8], now: WallMs) -> Result<(Option<PartitionKey>, u64), ApiError> {
    let asked: RawRevoke = parse(body)?;
    if asked.prefix.is_some() == asked.all_partitions {
        return Err(ApiError::Field {
            name: "prefix",
            rule: "or \"allPartitions\": true is needed, but not both",
        });
    }
    let up_to_ms = asked.now.unwrap_or(0).max(now.0);
    if up_to_ms - now.0 > ISSUED_AHEAD_MS_MAX {
        return Err(ApiError::Field {
            name: "now",
            rule: "is far ahead of the node's clock: it counts Unix milliseconds",
        });
    }
    Ok((asked.prefix.as_deref().map(PartitionKey::new).transpose()?, up_to_ms))
}

pub(super) fn serve(service: &Service, request: &Admitted<'_>) -> Result<Outcome, ApiError> {
    let account = request.grant.allowance().account;
    if account.is_user() || request.is_body_open {
        return Err(ApiError::MayNotRevoke);
    }
    let (prefix, up_to_ms) = parse_revoke(request.body, cluster_time().current()?)?;
    let bucket = request.control.bucket(request.grant.bucket()).ok_or(ApiError::NoSuchBucket)?;
    let key = request.grant.key();
    let revocation = bucket.revocation(key, prefix, up_to_ms);
    let initiator = Initiator { who: "key".to_owned(), via: "k2v", from: edge::client_address(request.head) };
    let context = RequestContext::current().unwrap_or_default();
    let (confirm, confirmed) = oneshot::channel();
    if service.revocations.push(account, WaitingCall { key, revocation, initiator, context, confirm }) {
        actix_rt::spawn(serve_queue(service.clone()));
    }
    Outcome::later(async move {
        let confirmed = timeout(Duration::from_secs(WRITE_TIMEOUT_S), confirmed).await;
        confirmed.ok().and_then(Result::ok).ok_or(ApiError::RevocationUnknown)?;
        // Credentials that are issued after the answer must not fall into the revoked millisecond.
        sleep(Duration::from_millis(1)).await;
        Ok(HttpResponse::NoContent().finish())
    })
}

async fn serve_queue(service: Service) {
    while let Some((account, calls)) = service.revocations.next_calls() {
        on_account(account, decide(&service, calls)).await;
        sleep(REVOCATION_PAUSE).await;
    }
}

/// Decides some calls of one key in one decree.
async fn decide(service: &Service, calls: Vec<WaitingCall>) {
    let key = calls[0].key;
    let lines: Vec<AuditLine> = calls.iter().map(WaitingCall::audit_line).collect();
    let archive = async |call: &WaitingCall| {
        let write = revocation_archive::write(&service.replicas, key, call.revocation.clone());
        let is_archived = timeout(REVOCATION_ARCHIVE_TIMEOUT, write).await == Ok(Some(()));
        Revocation { is_archived, ..call.revocation.clone() }
    };
    let revocations = join_all(calls.iter().map(archive)).await;
    let is_decided = service.control.change(Command::Revoke { key, revocations }).await.is_ok();
    for (call, line) in calls.into_iter().zip(lines) {
        call.context.enter(|| line.finish(if is_decided { "ok" } else { "failed" }));
        if is_decided {
            // The caller may have hung up.
            let _ = call.confirm.send(());
        }
    }
}

impl WaitingCall {
    fn audit_line(&self) -> AuditLine {
        let Revocation { bucket, prefix, .. } = &self.revocation;
        let line = self.initiator.begin("RevokeCredentials");
        line.note_fields(json!({
            "accessKeyId": self.key.as_str(),
            "bucketId": bucket.to_string(),
            "prefix": prefix.as_ref().map(PartitionKey::as_str),
            "allPartitions": prefix.is_none(),
        }));
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revocation_names_one_scope_and_reaches_up_to_the_later_clock() {
        let up_to = |body: &str| parse_revoke(body.as_bytes(), WallMs(50)).ok().map(|(_, ms)| ms);
        assert_eq!(up_to(r#"{"allPartitions":true}"#), Some(50));
        assert_eq!(up_to(r#"{"prefix":"u/","now":40}"#), Some(50));
        assert_eq!(up_to(r#"{"prefix":"u/","now":60}"#), Some(60));
        for body in [
            "{}",
            r#"{"prefix":""}"#,
            r#"{"prefix":"u/","allPartitions":true}"#,
            r#"{"prefix":"u/","now":900051}"#,
        ] {
            assert_eq!(up_to(body), None, "{body}");
        }
    }
}
