//! The next step to suggest for each error of the library.

use k2v_client::{Error, FailureReason};

/// Whether a call was a read or a write. The same error needs different advice for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    Read,
    Write,
}

const CHECK_ENDPOINT: &str = "Check the endpoint (--endpoint or K2V_ENDPOINT), and that the server runs.";

const SHORTEN_KEYS: &str = "Shorten the keys: the server's limits are in its manual.";

const REVOKED: &str = "The temporary credentials were revoked: ask their issuer for new ones.";

const SLOW_DOWN: &str = "Try again later, wait longer with --request-timeout, or have the limit raised.";

/// The next step after an error, if there is one to name.
pub(crate) fn hint_of(error: &Error, kind: CallKind) -> Option<&'static str> {
    Some(match (error, kind) {
        (Error::NoSuchKey(_), _) => {
            "Check both keys: `k2v-cli ls` lists the partitions, `k2v-cli ls PK` their items."
        }
        (Error::NoSuchBucket(_), _) => {
            "Check --bucket or K2V_BUCKET; on the server, `bucket list` shows the buckets, `bucket create` creates \
             one."
        }
        (Error::AccessDenied(remote), _) if remote.code == "HostRewritten" => {
            "The key and its secret are right. In nginx, set `proxy_set_header Host $http_host;`. Troupe's \
             docs/how-to/proxy.md has recipes for other proxies."
        }
        (Error::AccessDenied(remote), _) if remote.code == "ExpiredToken" => {
            "The temporary credentials have expired: get new ones, or unset AWS_SESSION_TOKEN and use an access key."
        }
        (Error::AccessDenied(remote), _) if remote.code == "RevokedToken" => REVOKED,
        (Error::SlowDown(_), _) => SLOW_DOWN,
        (Error::AccessDenied(_), CallKind::Read) => {
            "Check the key id, the secret, the bucket's name, and that the key may read this bucket \
             (on the server: `bucket allow BUCKET --read --key KEY`). `k2v-cli doctor` narrows it down."
        }
        (Error::AccessDenied(_), CallKind::Write) => {
            "Check the key id, the secret, the bucket's name, and that the key may write to this bucket \
             (on the server: `bucket allow BUCKET --write --key KEY`). `k2v-cli doctor` narrows it down."
        }
        (Error::ClockSkew(_), _) => {
            "Set this machine's clock (a time service such as NTP does it), then try again."
        }
        (Error::WrongRegion(_), _) => {
            "Give the region of the server's configuration (`s3_region`, by default `garage`) with --region or AWS_REGION."
        }
        (Error::Conflict(_), _) => {
            "`k2v-cli conflicts ls PK` shows such items, `k2v-cli resolve PK SK` merges the values of one."
        }
        (Error::StillConflicting { .. }, _) => "Other writers are faster: try again, or stop them first.",
        (Error::PreconditionFailed(remote), _) => refusal_hint(remote.failed.first().map(|item| item.reason)),
        (Error::Unsupported, _) => {
            "This needs a Troupe server. `get`, `rm`, and `put` without an expiry work with any."
        }
        (Error::OutcomeUnknown(cause), _) if matches!(**cause, Error::Timeout { .. }) => {
            "The write may have been applied: read before you try again. --request-timeout allows more time."
        }
        (Error::OutcomeUnknown(_), _) => {
            "The write may have been applied: read before you try again. If it persists, check the server's log."
        }
        (Error::InvalidToken(_), _) => {
            "Read the item again and give the token that comes with it, whole and unchanged."
        }
        (Error::TooLarge(remote), _) if remote.code == "KeyTooLong" => SHORTEN_KEYS,
        (Error::TooLarge(_), CallKind::Read) => SHORTEN_KEYS,
        (Error::TooLarge(_), CallKind::Write) => {
            "Split the value, or ask the operator to raise the server's limit."
        }
        (Error::Unavailable(_) | Error::Disconnected(..), CallKind::Read) => {
            "Try again; if it persists, check the server's log."
        }
        (Error::Unavailable(_) | Error::Disconnected(..), CallKind::Write) => {
            "Nothing was written. Try again; if it persists, check the server's log."
        }
        (Error::InsufficientStorage(_), _) => "Nothing was written. Free space on the server's disk.",
        (Error::QuotaExceeded(_), _) => "`k2v-cli du` shows what is stored, without deleted items.",
        (Error::Timeout { .. }, CallKind::Read) => "Try again, or allow more time with --request-timeout.",
        (Error::Timeout { .. }, CallKind::Write) => {
            "Nothing was written. Try again, or allow more time with --request-timeout."
        }
        (Error::Connect { .. }, _) => CHECK_ENDPOINT,
        (Error::Tls { .. }, _) => "Give the authority that signed the server's certificate with --ca-file.",
        (Error::ResponseTooLarge { .. }, CallKind::Read) => {
            "Ask for less at once: a narrower range, or fewer items."
        }
        (Error::InvalidResponse(..), _) => {
            "Is the endpoint that of a K2V API? The S3 and admin APIs have other ports."
        }
        _ => return None,
    })
}

fn refusal_hint(reason: Option<FailureReason>) -> &'static str {
    match reason {
        Some(FailureReason::NotInteger | FailureReason::SeveralValues) => {
            "`k2v-cli get PK SK` shows what the item holds."
        }
        Some(FailureReason::BelowMin | FailureReason::AboveMax | FailureReason::Overflow) => {
            "`k2v-cli get PK SK` shows the number."
        }
        _ => "Another writer was first. `k2v-cli get PK SK -o json` shows the item and its ETag.",
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use k2v_client::RemoteError;

    use super::*;

    #[test]
    fn the_hint_for_a_read_never_mentions_writes() {
        let remote = || {
            let status = http::StatusCode::SERVICE_UNAVAILABLE;
            Box::new(RemoteError { status, code: "C".into(), message: "m".into(), ..RemoteError::default() })
        };
        for error in [
            Error::Unavailable(remote()),
            Error::AccessDenied(remote()),
            Error::TooLarge(remote()),
            Error::Timeout { after: Duration::ZERO },
            Error::Disconnected("reset".into(), None),
        ] {
            let hint = |kind| hint_of(&error, kind).unwrap().to_lowercase();
            assert!(!hint(CallKind::Read).contains("writ"), "{error}: {}", hint(CallKind::Read));
            assert_ne!(hint(CallKind::Read), hint(CallKind::Write), "{error}");
        }
    }
}
