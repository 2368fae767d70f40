//! The id of an access key, and its stored form.
//!
//! ```text
//! `GK` and 24 lower-case hex digits    their 12 bytes
//! any other id                         "imported key" ‖ length varint ‖ text
//! ```

use super::{NameError, lower_hex};
use crate::limits::{KEY_ID_CHARS_MAX, KEY_ID_CHARS_MIN};
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

/// The public id of an access key. Case matters. It is held inline, so that a request copies it
/// without allocating.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId {
    /// The id's characters, padded with zeros so that ids sort in the same order as their strings.
    text: [u8; KEY_ID_CHARS_MAX],
    length: u8,
}

/// A marker in the serialised form of a key id. It replaces the 12 bytes of a standard `GK` id, and
/// means that the id follows as a string.
const TEXT_FOLLOWS: [u8; 12] = *b"imported key";

impl KeyId {
    /// The id of a new key: `GK` and these bytes in hex.
    pub const fn from_random(bytes: [u8; 12]) -> KeyId {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let mut text = [0; KEY_ID_CHARS_MAX];
        text[0] = b'G';
        text[1] = b'K';
        let mut at = 0;
        while at < bytes.len() {
            text[2 + 2 * at] = DIGITS[bytes[at] as usize / 16];
            text[3 + 2 * at] = DIGITS[bytes[at] as usize % 16];
            at += 1;
        }
        KeyId {
            text,
            length: 2 + 2 * bytes.len() as u8,
        }
    }

    /// Returns the id as the string that clients send in requests.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(self.as_bytes()).expect("an id is ASCII")
    }

    /// Returns whether the id looks generated: `GK` followed by at least 24 hex digits. Only such
    /// an id may be abbreviated in a search, or can be distinguished from a secret that was entered
    /// as the id by mistake.
    pub fn looks_random(&self) -> bool {
        let digits = self.as_bytes().strip_prefix(b"GK");
        digits.is_some_and(|digits| digits.len() >= 24 && digits.iter().all(u8::is_ascii_hexdigit))
    }

    /// Returns a 12-byte fingerprint of the id, for telling keys apart where the full id is not
    /// needed, such as in usage accounting. Do not use it for authorisation.
    pub fn fingerprint(&self) -> [u8; 12] {
        self.packed().unwrap_or_else(|| {
            let digest = Sha256::digest(self.as_bytes());
            std::array::from_fn(|at| digest[at])
        })
    }

    fn as_bytes(&self) -> &[u8] {
        &self.text[..usize::from(self.length)]
    }

    fn packed(&self) -> Option<[u8; 12]> {
        self.as_bytes()
            .strip_prefix(b"GK")
            .and_then(lower_hex)
            .filter(|bytes| *bytes != TEXT_FOLLOWS)
    }
}

impl FromStr for KeyId {
    type Err = NameError;

    fn from_str(given: &str) -> Result<KeyId, NameError> {
        let fits = (KEY_ID_CHARS_MIN..=KEY_ID_CHARS_MAX).contains(&given.len())
            && given
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
        if !fits {
            return Err(NameError::KeyId);
        }
        let mut text = [0; KEY_ID_CHARS_MAX];
        text[..given.len()].copy_from_slice(given.as_bytes());
        Ok(KeyId {
            text,
            length: given.len() as u8,
        })
    }
}

impl Hash for KeyId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyId({self})")
    }
}

impl Serialize for KeyId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.packed() {
            Some(bytes) => (bytes,).serialize(serializer),
            None => (TEXT_FOLLOWS, self.as_str()).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for KeyId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<KeyId, D::Error> {
        deserializer.deserialize_tuple(2, KeyIdVisitor)
    }
}

struct KeyIdVisitor;

impl<'de> Visitor<'de> for KeyIdVisitor {
    type Value = KeyId;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the id of an access key")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<KeyId, A::Error> {
        let bytes: [u8; 12] = parts
            .next_element()?
            .ok_or_else(|| A::Error::invalid_length(0, &self))?;
        if bytes != TEXT_FOLLOWS {
            return Ok(KeyId::from_random(bytes));
        }
        let text: String = parts
            .next_element()?
            .ok_or_else(|| A::Error::invalid_length(1, &self))?;
        text.parse().map_err(A::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn stored(id: &str) -> Vec<u8> {
        postcard::to_vec(&id.parse::<KeyId>().unwrap()).unwrap()
    }

    #[test]
    fn a_key_id_is_bounded_and_holds_no_separator_of_a_signature() {
        for text in [
            "",
            "7-chars",
            "with/slash",
            "with:colon",
            "with space",
            "éééééééé",
            &"a".repeat(129),
        ] {
            assert_eq!(text.parse::<KeyId>(), Err(NameError::KeyId), "{text}");
        }
    }

    #[test]
    fn key_ids_have_these_bytes() {
        assert_eq!(stored("GK1f1f1f1f1f1f1f1f1f1f1f1f"), [0x1f; 12]);
        assert_eq!(stored("My_app.1"), b"imported key\x08My_app.1");
        assert_eq!(
            stored("GK696d706f72746564206b6579"),
            b"imported key\x1aGK696d706f72746564206b6579"
        );
    }

    proptest! {
        #[test]
        fn a_stored_key_id_keeps_its_spelling_and_ends_by_itself(text in "GK[0-9a-fA]{24}|[A-Za-z0-9._-]{8,128}") {
            let bytes = [stored(&text), vec![7]].concat();
            let (id, rest) = postcard::take_from_bytes::<KeyId>(&bytes).unwrap();
            prop_assert_eq!((id.as_str(), rest), (text.as_str(), &[7][..]));
        }
    }
}
