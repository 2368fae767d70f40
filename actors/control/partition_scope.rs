//! The rule that says which partitions a prefix covers, in permissions, temporary credentials,
//! revocations and quotas.
//!
//! A prefix that ends with a *separator* covers every partition whose key begins with it. Any other
//! prefix covers only the partition with exactly that key, so `cart/1` never covers `cart/10`. The
//! `prefix` parameters of K2V's listings do not follow this rule, and compare bytes.

use std::fmt;
use std::ops::Bound;
use troupe_base::ids::PartitionKey;
use troupe_store::range::KeyRange;

/// A set of partitions within one bucket.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PartitionScope {
    /// The partitions whose keys begin with these bytes.
    Under(String),
    /// The partition with exactly this key.
    One(String),
}

impl PartitionScope {
    /// All partitions of the bucket.
    pub const ALL: PartitionScope = PartitionScope::Under(String::new());

    /// Returns the partitions that `prefix` covers. The empty prefix covers all partitions.
    pub fn of_prefix(prefix: &str) -> PartitionScope {
        if prefix.is_empty() || prefix.ends_with(is_separator) {
            PartitionScope::Under(prefix.to_owned())
        } else {
            PartitionScope::One(prefix.to_owned())
        }
    }

    /// Returns the partitions that a permission with this `prefix` covers, which are all partitions
    /// if the permission has no prefix.
    pub fn of_permission(prefix: Option<&PartitionKey>) -> PartitionScope {
        PartitionScope::of_prefix(prefix.map_or("", PartitionKey::as_str))
    }

    /// Returns the non-empty prefixes that cover `name`, a prefix or a partition key. They are
    /// ordered by length, and the last is `name` itself.
    pub fn prefixes_covering(name: &str) -> impl Iterator<Item = &str> {
        name.split_inclusive(is_separator)
            .scan(0, move |end, segment| {
                *end += segment.len();
                Some(&name[..*end])
            })
    }

    /// Returns the prefix or the partition key that defines the scope.
    pub fn name(&self) -> &str {
        let (PartitionScope::Under(name) | PartitionScope::One(name)) = self;
        name
    }

    /// Returns whether the scope is the whole bucket.
    pub fn is_all(&self) -> bool {
        self.name().is_empty()
    }

    /// Returns whether every partition of `other` is in this scope.
    pub fn covers(&self, other: &PartitionScope) -> bool {
        match self {
            // Test for emptiness first: some CPUs compare empty strings slowly, because their
            // pointers refer to unmapped memory.
            PartitionScope::Under(prefix) => prefix.is_empty() || other.name().starts_with(prefix),
            PartitionScope::One(_) => self == other,
        }
    }

    /// Returns the partitions that are in both scopes, or `None` if there are none. Two scopes are
    /// either nested or disjoint, so the result is one of the two.
    pub fn intersection(self, other: PartitionScope) -> Option<PartitionScope> {
        if self.covers(&other) {
            Some(other)
        } else {
            other.covers(&self).then_some(self)
        }
    }

    /// Widens this scope to the smallest scope that also covers `other`.
    pub fn widen_to(&mut self, other: &PartitionScope) {
        if self.covers(other) {
            return;
        }
        let pairs = self.name().chars().zip(other.name().chars());
        let common = pairs.map_while(|(own, other)| (own == other).then_some(own));
        *self = PartitionScope::Under(common.collect());
    }

    /// Returns the ascending range of the scope's partition keys.
    pub fn range(&self) -> KeyRange {
        let mut range = KeyRange::prefix(self.name());
        if let PartitionScope::One(key) = self {
            range.high = Bound::Included(key.as_bytes().to_vec());
        }
        range
    }
}

/// Describes the partitions for a message, as in "the partition 'cart/1'".
impl fmt::Display for PartitionScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PartitionScope::Under(prefix) => {
                write!(f, "the partitions whose keys begin with '{prefix}'")
            }
            PartitionScope::One(key) => write!(f, "the partition '{key}'"),
        }
    }
}

/// Returns whether `character` is a separator: an ASCII character other than a letter or a digit.
/// The definition needs no Unicode tables, so that it is the same in every client.
fn is_separator(character: char) -> bool {
    character.is_ascii() && !character.is_ascii_alphanumeric()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const KEY: &str = "[1éè/:]{1,3}";

    fn scope() -> impl Strategy<Value = PartitionScope> {
        prop_oneof![
            "[1éè/:]{0,2}".prop_map(PartitionScope::Under),
            KEY.prop_map(PartitionScope::One),
        ]
    }

    fn contains(scope: &PartitionScope, key: &str) -> bool {
        scope.covers(&PartitionScope::One(key.to_owned()))
    }

    #[test]
    fn only_a_prefix_that_ends_with_a_separator_covers_longer_keys() {
        for prefix in ["cart/1", "u/ann", "u/zoë", "名前", "u/🙂"] {
            let scope = PartitionScope::of_prefix(prefix);
            assert!(contains(&scope, prefix));
            for rest in ["0", "/", "/notes", "\0"] {
                assert!(!contains(&scope, &format!("{prefix}{rest}")), "{prefix}");
            }
        }
        for prefix in ["", "u/ann/", "user:1:", "tenant-", "USER#1#", "a\0"] {
            let scope = PartitionScope::of_prefix(prefix);
            assert!(contains(&scope, &format!("{prefix}0")), "{prefix}");
        }
    }

    proptest! {
        #[test]
        fn all_operations_agree_on_the_partitions_of_a_scope(left in scope(), right in scope(), key in KEY) {
            let both = left.clone().intersection(right.clone());
            let mut widened = left.clone();
            widened.widen_to(&right);
            prop_assert!(widened.covers(&left) && widened.covers(&right));

            for key in [&key, left.name(), right.name()] {
                prop_assert_eq!(left.range().contains(key), contains(&left, key));
                prop_assert_eq!(
                    both.as_ref().is_some_and(|both| contains(both, key)),
                    contains(&left, key) && contains(&right, key)
                );
            }
        }

        #[test]
        fn the_covering_prefixes_are_exactly_those_that_cover_a_key(key in "[1é/:]{1,6}") {
            let beginnings = (1..=key.len()).filter_map(|end| key.get(..end));
            let covering = beginnings.filter(|prefix| contains(&PartitionScope::of_prefix(prefix), &key));
            prop_assert_eq!(Vec::from_iter(PartitionScope::prefixes_covering(&key)), Vec::from_iter(covering));
        }
    }
}
