//! The names by which a key's temporary credentials for a bucket are told apart.

use super::limits::SUBJECT_BYTES_MAX;
use super::names::NameError;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::str::FromStr;
use std::sync::Arc;
use troupe_base::ids::PartitionKey;

/// A name for some of a key's temporary credentials for a bucket.
///
/// Their work is counted under their subject, or else under their prefix. A revocation of either
/// ends them. The order of the variants is stored.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum User {
    /// Those that name all partitions instead of a prefix.
    AllPartitions,
    /// Those for exactly this prefix.
    Prefix(PartitionKey),
    /// Those with this subject, whatever their prefix.
    Subject(Subject),
}

/// The person or device that a backend has issued temporary credentials to. It grants nothing.
///
/// It has no control characters: with a stray line end, it would escape the revocation of the name
/// that an operator sees.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Subject(Arc<str>);

impl User {
    /// The credentials for this prefix, or for all partitions if there is none.
    pub fn of_prefix(prefix: Option<PartitionKey>) -> User {
        prefix.map_or(User::AllPartitions, User::Prefix)
    }

    /// Its prefix, which is empty for all partitions. `None` for a subject.
    pub fn prefix(&self) -> Option<&str> {
        match self {
            User::AllPartitions => Some(""),
            User::Prefix(prefix) => Some(prefix.as_str()),
            User::Subject(_) => None,
        }
    }

    /// Its subject, if it is one.
    pub fn subject(&self) -> Option<&str> {
        match self {
            User::AllPartitions | User::Prefix(_) => None,
            User::Subject(subject) => Some(subject.as_str()),
        }
    }
}

impl Subject {
    /// The text. Subjects are equal only if their bytes are.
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
