//! The condition of a write.

use serde::{Serialize, Serializer};

use crate::error::InvalidArgument;
use crate::token::ETag;

/// What an item must be for a write to happen. Otherwise the write fails with
/// [`Error::PreconditionFailed`](crate::Error::PreconditionFailed).
///
/// A write with a condition replaces all values of the item. It needs the permissions to read and to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The item has no live value: it was never written, is deleted, or has expired.
    Absent,
    /// The item has a live value.
    Exists,
    /// The item has this ETag.
    Matches(ETag),
}

impl Condition {
    /// Refuses an ETag that no server has issued, which usually comes from a failed read.
    pub(crate) fn check(&self) -> Result<(), InvalidArgument> {
        let Self::Matches(etag) = self else { return Ok(()) };
        let bare = etag.as_str().trim_matches('"');
        if bare.is_empty() || bare.contains(|c: char| c == '"' || c.is_control()) {
            return Err(InvalidArgument::ETag);
        }
        Ok(())
    }
}

/// The field `if` of an entry of a batch. An ETag gets back the quotes that a shell may have removed. They keep `exists`
/// and `absent` from becoming other conditions.
impl Serialize for Condition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Absent => serializer.serialize_str("absent"),
            Self::Exists => serializer.serialize_str("exists"),
            Self::Matches(etag) => {
                serializer.collect_str(&format_args!("\"{}\"", etag.as_str().trim_matches('"')))
            }
        }
    }
}

/// The methods that set an `Option<Condition>` at the given path of fields.
macro_rules! condition_methods {
    ($($field:ident).+) => {
        /// Only if the item has no live value.
        pub fn if_absent(mut self) -> Self {
            self.$($field).+ = Some(crate::Condition::Absent);
            self
        }

        /// Only if the item has a live value.
        pub fn if_exists(mut self) -> Self {
            self.$($field).+ = Some(crate::Condition::Exists);
            self
        }

        /// Only if the item is unchanged since the read or write that returned `etag`.
        pub fn if_match(mut self, etag: &crate::ETag) -> Self {
            self.$($field).+ = Some(crate::Condition::Matches(etag.clone()));
            self
        }
    };
}
pub(crate) use condition_methods;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_etag_never_becomes_another_condition() {
        let matches = |etag: &str| Condition::Matches(etag.into());
        assert_eq!(serde_json::to_value(matches("\"3f\"")).unwrap(), "\"3f\"");
        assert_eq!(serde_json::to_value(matches("absent")).unwrap(), "\"absent\"");
        for etag in ["", "\"\"", "\"a\", \"b\"", "a\nb"] {
            assert!(matches!(matches(etag).check(), Err(InvalidArgument::ETag)), "{etag:?}");
        }
    }
}
