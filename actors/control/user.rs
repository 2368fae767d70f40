//! Identifies the users of the temporary credentials that were issued with one access key for one
//! bucket.

use super::limits::SUBJECT_BYTES_MAX;
use super::names::NameError;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::str::FromStr;
use std::sync::Arc;
use troupe_base::ids::PartitionKey;

/// A user of temporary credentials, within one access key and bucket. A user is identified by a
/// subject or by the partition-key prefix that the credentials allow.
///
/// Usage is accounted to the credentials' subject, or to their prefix if they have no subject.
/// Revoking the subject, or any prefix that [covers](crate::PartitionScope) the credentials' prefix,
/// revokes the credentials. The order of the variants is part of the stored format.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum User {
    /// The temporary credentials that allow all partitions instead of a prefix.
    AllPartitions,
    /// The temporary credentials that are restricted to this prefix, or to the partition with this
    /// key.
    Prefix(PartitionKey),
    /// The temporary credentials with this subject, regardless of their prefix.
    Subject(Subject),
}

/// The name of the person or device to which an application backend has issued temporary
/// credentials. It does not grant any permission.
///
/// Control characters are not allowed. Otherwise a subject with a stray newline would not be
/// covered when an operator revokes the name as it is displayed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Subject(Arc<str>);

impl User {
    /// Returns the user that stands for the credentials with `prefix`, or `User::AllPartitions` if
    /// `prefix` is `None`.
    pub fn of_prefix(prefix: Option<PartitionKey>) -> User {
        prefix.map_or(User::AllPartitions, User::Prefix)
    }

    /// Returns the user's partition-key prefix, which is empty for `AllPartitions`. Returns `None`
    /// if the user is a subject.
    pub fn prefix(&self) -> Option<&str> {
        match self {
            User::AllPartitions => Some(""),
            User::Prefix(prefix) => Some(prefix.as_str()),
            User::Subject(_) => None,
        }
    }

    /// Returns the user's subject, or `None` if the user is not identified by a subject.
    pub fn subject(&self) -> Option<&str> {
        match self {
            User::AllPartitions | User::Prefix(_) => None,
            User::Subject(subject) => Some(subject.as_str()),
        }
    }
}

impl Subject {
    /// Returns the subject as a string. Subjects are compared byte by byte, without normalisation.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Subject {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Subject, NameError> {
        if (1..=SUBJECT_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control) {
            Ok(Subject(text.into()))
        } else {
            Err(NameError::Subject)
        }
    }
}

impl Serialize for Subject {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Subject {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Subject, D::Error> {
        // Owned, because a JSON string with escapes cannot be borrowed.
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}
