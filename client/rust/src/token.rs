//! The opaque strings that a server issues: causality tokens and ETags for items, and seen markers
//! for ranges.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! opaque_string {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub(crate) String);

        impl $name {
            /// Returns the string exactly as the server issued it.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl From<String> for $name {
            fn from(text: String) -> Self {
                Self(text)
            }
        }

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                Self(text.to_owned())
            }
        }

        impl From<$name> for String {
            fn from(token: $name) -> Self {
                token.0
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

opaque_string! {
    /// Identifies the values of an item that a read returned. A write that carries it replaces
    /// exactly those values. A write without one adds a concurrent value.
    ///
    /// It is opaque: store it and send it back unchanged.
    CausalityToken
}

opaque_string! {
    /// Identifies the current values of an item, ignoring tombstones, for use in a
    /// [condition](crate::Condition). The string includes the surrounding quotes. All deleted or
    /// missing items have the same ETag.
    ETag
}

opaque_string! {
    /// Identifies the state of a range that a poll returned. The next
    /// [`poll_range`](crate::Bucket::poll_range) that carries it returns the changes since then.
    SeenMarker
}
