//! Revoke: lets an access key revoke the temporary credentials that it has issued for one prefix or
//! one subject.

use super::hang_up::despite_hang_up;
use super::request::{null_is_false, parse};
use super::service::{Admitted, CallResult, Service};
use crate::http::error::ApiError;
use actix_web::HttpResponse;
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;
use troupe_audit::Initiator;
use troupe_base::clock::WallMs;
use troupe_base::ids::PartitionKey;
use troupe_base::limits::{ISSUED_AHEAD_MS_MAX, REVOCATION_BYTES_DEFAULT, REVOCATION_BYTES_MIN};
use troupe_base::process::cluster_time;
use troupe_control::{Revocation, Subject, User};
use troupe_shard::{UnknownCause, WriteError};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawRevoke {
    prefix: Option<String>,
    #[serde(default, deserialize_with = "null_is_false")]
    all_partitions: bool,
    subject: Option<Subject>,
    /// The current time on the clock that sets the credentials' `issued` field, in Unix
    /// milliseconds.
    now: Option<u64>,
}

/// Parses the body of a Revoke request. Returns the user whose temporary credentials are revoked,
/// and a cutoff in Unix milliseconds: credentials issued up to that time are rejected.
///
/// The cutoff is the later of the client's time and the node's time `now`. Clock skew can therefore
/// revoke credentials that were issued after the call, but never spares older credentials.
pub fn parse_revoke(body: &[u8], now: WallMs) -> Result<(User, u64), ApiError> {
    let asked: RawRevoke = parse(body)?;
    let user = match (asked.prefix, asked.subject, asked.all_partitions) {
        (Some(prefix), None, false) => User::Prefix(PartitionKey::new(&prefix)?),
        (None, Some(subject), false) => User::Subject(subject),
        (None, None, true) => User::AllPartitions,
        _ => {
            return Err(ApiError::Field {
                name: "prefix",
                rule: "or 'subject' or \"allPartitions\": true is needed, but only one of them",
            });
        }
    };

    let up_to_ms = asked.now.unwrap_or(0).max(now.0);
    if up_to_ms - now.0 > ISSUED_AHEAD_MS_MAX {
        return Err(ApiError::Field {
            name: "now",
            rule: "is far ahead of the node's clock: send the current time in Unix milliseconds",
        });
    }
    Ok((user, up_to_ms))
}

pub(super) fn serve(service: &Service, request: &Admitted<'_>) -> Result<CallResult, ApiError> {
    let allowance = request.grant.allowance();
    if allowance.tenant.is_user() || request.is_body_open {
        return Err(ApiError::MayNotRevoke);
    }

    let time = cluster_time();
    let now = time.current()?;
    let (user, asked_ms) = parse_revoke(request.body, now)?;
    let up_to_ms = asked_ms.max(time.for_revocations()?.0);

    let bucket = request
        .control
        .bucket(request.grant.bucket())
        .ok_or(ApiError::NoSuchBucket)?;
    let key = request.grant.key();

    let initiator = Initiator {
        who: "key".to_owned(),
        via: "k2v",
        from: request.grant.requester().address(),
    };
    let line = initiator.begin("RevokeCredentials");
    line.record_fields(json!({
        "accessKeyId": key.as_str(),
        "bucketId": bucket.id.to_string(),
        "prefix": user.prefix().filter(|prefix| !prefix.is_empty()),
        "subject": user.subject(),
        "allPartitions": user == User::AllPartitions,
    }));

    let date = request.control.clock_corrections.date(up_to_ms);
    let revocation = Revocation::new(key, user, bucket, date);
    let bytes_max = allowance
        .key
        .stored_bytes
        .map_or(REVOCATION_BYTES_DEFAULT, |max| {
            max.get().max(REVOCATION_BYTES_MIN)
        });

    let replicas = service.replicas.clone();
    let write = async move {
        let written = replicas.revoke(revocation, now, Some(bytes_max)).await;
        line.finish(if written.is_ok() { "ok" } else { "failed" });
        written
    };
    CallResult::later(async move {
        despite_hang_up(write)
            .await
            .unwrap_or(Err(WriteError::Unknown(UnknownCause::Remote)))
            .map_err(|error| match error {
                // Replace the error, because `QuotaExceeded` advises deleting values, which frees
                // no space for revocations.
                WriteError::QuotaExceeded(_) => ApiError::TooManyRevocations { bytes_max },
                other => other.into(),
            })?;

        // Wait, so that credentials issued after the response do not fall into the last revoked
        // millisecond.
        sleep(Duration::from_millis(1)).await;
        Ok(HttpResponse::NoContent().finish())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revocation_names_one_scope_and_reaches_up_to_the_later_clock() {
        let up_to = |body: &str| {
            parse_revoke(body.as_bytes(), WallMs(50))
                .ok()
                .map(|(_, ms)| ms)
        };
        assert_eq!(up_to(r#"{"allPartitions":true}"#), Some(50));
        assert_eq!(up_to(r#"{"prefix":"u/","now":40}"#), Some(50));
        assert_eq!(up_to(r#"{"prefix":"u/","now":60}"#), Some(60));
        assert_eq!(up_to(r#"{"subject":"bob","now":40}"#), Some(50));
        assert_eq!(up_to(r#"{"subject":"bob","now":60}"#), Some(60));
        for body in [
            "{}",
            r#"{"prefix":""}"#,
            r#"{"prefix":"u/","allPartitions":true}"#,
            r#"{"prefix":"u/","now":900051}"#,
            r#"{"subject":"bob","now":900051}"#,
        ] {
            assert_eq!(up_to(body), None, "{body}");
        }
    }
}
