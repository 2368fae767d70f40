//! The policy of temporary credentials, which an application's backend derives from an access key
//! without contacting the cluster.
//!
//! ```text
//! session token = base64url, unpadded, of {"expires":1798761600,"bucket":"app","prefix":"u/ann/","read":true,"write":true}
//! secret        = hex of HMAC-SHA256(the key's secret, "troupe-delegation-v1\n" ‖ session token)
//! ```
//!
//! A session token is parsed only after the request's signature has been verified, which also
//! authenticates the token. A policy can only restrict the permissions of its access key. It must
//! have a prefix, a partition or `"allPartitions":true`, so that an unset variable in the backend
//! does not grant access to the whole bucket.

use super::sigv4::SESSION_TOKEN_BYTES_MAX;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Deserializer, Serialize};
use std::num::NonZeroU64;
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, PartitionKey};
use troupe_base::limits::ISSUED_AHEAD_MS_MAX;
use troupe_base::limits::PARTITION_KEY_BYTES_MAX;
use troupe_control::{AccessKey, ControlSnapshot, Limits, PartitionScope, Subject, User};

/// The maximum number of segments in a policy's prefix or partition key, where each separator ends
/// a segment. A node reads the revocations of each covering prefix, so this bounds the reads for one
/// request. A policy with more segments gets 400.
const SEGMENTS_MAX: usize = 32;

/// The restrictions on a set of temporary credentials, encoded in their session token. Unknown
/// fields are rejected, because they may be meant as restrictions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Policy {
    /// The Unix time in seconds from which the credentials are rejected.
    pub expires: u64,
    /// The only bucket that the credentials may access: an alias that is visible to the access key,
    /// or a bucket id.
    pub bucket: String,
    /// Restricts the credentials to the partitions that this prefix [covers](PartitionScope). Must
    /// not be empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// Restricts the credentials to the partition with exactly this key, even if the key ends with
    /// a separator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<String>,
    /// Whether the credentials may access all partitions of the bucket. Must be set if, and only
    /// if, there is neither a `prefix` nor a `partition`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_partitions: bool,
    /// The name of the user to whom the credentials were issued. If set, it identifies the user
    /// instead of the prefix. It grants no permission.
    #[serde(default, deserialize_with = "not_null")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<Subject>,
    /// Whether the credentials allow reads.
    #[serde(default)]
    pub read: bool,
    /// Whether the credentials allow writes.
    #[serde(default)]
    pub write: bool,
    /// The Unix time in milliseconds at which the credentials were issued. If absent, every
    /// matching revocation applies to the credentials, no matter how old the revocation is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issued: Option<u64>,
    /// See [`Limits::requests_per_second`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<NonZeroU64>,
    /// See [`Limits::bytes_per_second`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<NonZeroU64>,
    /// See [`Limits::stored_bytes`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_bytes: Option<NonZeroU64>,
}

/// The reason why the policy in a session token is invalid.
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    #[error(
        "the session token must be a JSON object in base64url without padding, of at most {SESSION_TOKEN_BYTES_MAX} bytes"
    )]
    Encoding,
    #[error("the policy in the session token cannot be read: {0}")]
    Json(#[from] serde_json::Error),
    #[error(
        "the prefix or partition in the session token may have at most {PARTITION_KEY_BYTES_MAX} bytes, and at most \
         {SEGMENTS_MAX} parts between separators"
    )]
    PrefixTooLong,
    #[error(
        "the policy in the session token needs either a \"prefix\" that is not empty, a \"partition\" or \"allPartitions\": true"
    )]
    Scope,
    #[error(
        "\"storedBytes\" would reveal how much the prefix holds, which the access key may not read: let the key read it, or \
         limit the key instead"
    )]
    UnreadableQuota,
}

impl Policy {
    pub fn parse(session_token: &str) -> Result<Policy, PolicyError> {
        if session_token.len() > SESSION_TOKEN_BYTES_MAX {
            return Err(PolicyError::Encoding);
        }
        // Require a JSON object, because serde would also accept an array of the fields' values.
        let json = URL_SAFE_NO_PAD
            .decode(session_token)
            .ok()
            .filter(|json| json.trim_ascii().starts_with(b"{"));
        let policy: Policy = serde_json::from_slice(&json.ok_or(PolicyError::Encoding)?)?;
        let segments = PartitionScope::prefixes_covering(policy.prefix()).count();
        if policy.prefix().len() > PARTITION_KEY_BYTES_MAX || segments > SEGMENTS_MAX {
            return Err(PolicyError::PrefixTooLong);
        }
        match (&policy.prefix, &policy.partition, policy.all_partitions) {
            (Some(name), None, false) | (None, Some(name), false) if !name.is_empty() => Ok(policy),
            (None, None, true) => Ok(policy),
            _ => Err(PolicyError::Scope),
        }
    }

    /// Returns the partitions that the policy permits.
    pub fn scope(&self) -> PartitionScope {
        match &self.partition {
            Some(key) => PartitionScope::One(key.clone()),
            None => PartitionScope::of_prefix(self.prefix()),
        }
    }

    /// Encodes the policy as a session token.
    pub fn session_token(&self) -> String {
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).expect("a policy has a JSON form"))
    }

    /// Returns the rate and storage limits of the user of these credentials. The access key's
    /// limits apply as well.
    pub fn limits(&self) -> Limits {
        let Policy {
            requests_per_second,
            bytes_per_second,
            stored_bytes,
            ..
        } = *self;
        Limits {
            requests_per_second,
            bytes_per_second,
            stored_bytes,
        }
    }

    /// Returns the policy's prefix or partition key, which identifies its user and its revocations.
    /// Returns an empty string if the policy covers the whole bucket.
    pub(crate) fn prefix(&self) -> &str {
        let name = self.prefix.as_ref().or(self.partition.as_ref());
        name.map_or("", String::as_str)
    }

    /// Returns the permitted prefix as a partition key, or `None` if the policy covers the whole
    /// bucket.
    pub(crate) fn prefix_key(&self) -> Option<PartitionKey> {
        PartitionKey::new(self.prefix()).ok()
    }

    /// Returns the user to whom requests with these credentials are attributed: the policy's
    /// subject if it has one, and otherwise its prefix.
    pub(crate) fn user(&self) -> User {
        match &self.subject {
            Some(subject) => User::Subject(subject.clone()),
            None => User::of_prefix(self.prefix_key()),
        }
    }

    /// Resolves the policy's bucket name with the current aliases that are visible to `key`.
    /// Returns `None` if no bucket has that name.
    pub(crate) fn bucket_id(&self, control: &ControlSnapshot, key: &AccessKey) -> Option<BucketId> {
        control
            .resolve_bucket(&self.bucket, key)
            .map(|bucket| bucket.id)
    }

    pub(crate) fn is_issued_ahead(&self, now: WallMs) -> bool {
        self.issued > Some(now.0 + ISSUED_AHEAD_MS_MAX)
    }

    pub(crate) fn is_expired(&self, now: WallMs) -> bool {
        self.expires <= now.0 / 1000
    }
}

/// Deserializes `subject`, and rejects `null`. A `null` usually comes from an unset variable in the
/// issuing backend. If it counted as "no subject", revoking the user would not affect these
/// credentials.
fn not_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Subject>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?.unwrap_or_default();
    text.parse().map(Some).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: &str) -> Result<Policy, PolicyError> {
        Policy::parse(&URL_SAFE_NO_PAD.encode(json))
    }

    #[test]
    fn a_policy_is_refused_if_its_token_is_too_long() {
        let policy = r#"{"expires":1,"bucket":"app","prefix":"u/","read":true}"#;
        assert!(parse(policy).is_ok());
        assert!(parse(&format!("{policy:SESSION_TOKEN_BYTES_MAX$}")).is_err());
    }

    #[test]
    fn a_permission_that_a_policy_does_not_name_is_not_given() {
        let json = r#"{ "read": true, "bucket": "app", "expires": 7, "prefix": null, "allPartitions": true }"#;
        let policy = parse(json).unwrap();
        assert_eq!(
            policy,
            Policy {
                expires: 7,
                bucket: "app".into(),
                prefix: None,
                all_partitions: true,
                read: true,
                write: false,
                ..Policy::default()
            }
        );
        assert_eq!(Policy::parse(&policy.session_token()).unwrap(), policy);
        assert_eq!(
            [6999, 7000].map(|ms| policy.is_expired(WallMs(ms))),
            [false, true]
        );
    }

    #[test]
    fn a_subject_is_one_bounded_text_without_control_characters() {
        let user = |fields: &str| {
            let policy = parse(&format!(r#"{{"expires":7,"bucket":"app",{fields}}}"#)).ok()?;
            Some(policy.user().subject()?.to_owned())
        };
        let of = |subject: &str| user(&format!(r#""prefix":"g/","subject":{subject}"#));
        let longest = "é".repeat(128);
        assert_eq!(of(r#""b\u00f6\"b""#).as_deref(), Some("bö\"b"));
        assert_eq!(of(&format!("\"{longest}\"")).as_ref(), Some(&longest));
        assert_eq!(user(r#""subject":"bob""#), None, "it needs a prefix");

        for subject in [
            r#""""#,
            "null",
            "7",
            r#"["bob"]"#,
            r#""bob\n""#,
            r#""\u007f""#,
            r#""\ud800""#,
            r#""ann","subject":"bob""#,
            r#""ann","\u0073ubject":"bob""#,
            r#""ann","subject":null"#,
            &format!("\"{longest}a\""),
        ] {
            let json =
                format!(r#"{{"expires":7,"bucket":"app","prefix":"g/","subject":{subject}}}"#);
            assert!(parse(&json).is_err(), "{json}");
        }
    }

    #[test]
    fn a_policy_that_may_mean_something_else_is_refused() {
        let long = format!(
            r#"{{"expires":7,"bucket":"app","prefix":"{}"}}"#,
            "p".repeat(1025)
        );
        for json in [
            r#"{"bucket":"app","prefix":"u/"}"#,
            r#"{"expires":7,"prefix":"u/"}"#,
            r#"{"expires":-7,"bucket":"app","prefix":"u/"}"#,
            r#"{"expires":7,"bucket":"app","Prefix":"u/","allPartitions":true}"#,
            r#"{"expires":7,"bucket":"app","prefix":"u/ann/","prefix":"u/"}"#,
            r#"{"expires":7,"bucket":"app","prefix":"u/","read":"false"}"#,
            r#"{"expires":7,"bucket":"app","prefix":"u/"}{}"#,
            r#"[7,"app","u/",false,true,true]"#,
            r#"{"expires":7,"bucket":"app"}"#,
            r#"{"expires":7,"bucket":"app","prefix":null}"#,
            r#"{"expires":7,"bucket":"app","prefix":""}"#,
            r#"{"expires":7,"bucket":"app","allPartitions":false}"#,
            r#"{"expires":7,"bucket":"app","prefix":"","allPartitions":true}"#,
            r#"{"expires":7,"bucket":"app","prefix":"u/","allPartitions":true}"#,
            r#"{"expires":7,"bucket":"app","prefix":"u/","requestsPerSecond":0}"#,
            r#"{"expires":7,"bucket":"app","prefix":"u/","bytesPerSecond":0.5}"#,
            r#"{"expires":7,"bucket":"app","partition":""}"#,
            r#"{"expires":7,"bucket":"app","partition":"a","prefix":"a/"}"#,
            r#"{"expires":7,"bucket":"app","partition":"a","allPartitions":true}"#,
            &long,
            &format!(
                r#"{{"expires":7,"bucket":"app","prefix":"{}"}}"#,
                "a/".repeat(33)
            ),
        ] {
            assert!(parse(json).is_err(), "{json}");
        }
    }
}
