//! Names of the control plane, parsed once at the edge.

use super::limits::{KEY_ID_CHARS_MAX, KEY_ID_CHARS_MIN, SECRET_CHARS_MAX, SECRET_CHARS_MIN};
use core::net::Ipv4Addr;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;
use troupe_base::limits::{ALIAS_BYTES, CONTROL_TEXT_BYTES_MAX};

/// Why a text is not a valid name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// Not a bucket alias.
    #[error(
        "a bucket name has 3 to 63 characters: lower-case letters, digits, `-` and `.`; it begins and ends with a letter \
         or digit, has no two dots in a row and is not an IP address"
    )]
    Alias,
    #[error(
        "an access key id has {KEY_ID_CHARS_MIN} to {KEY_ID_CHARS_MAX} characters: ASCII letters, digits, `-`, `_` and `.`"
    )]
    KeyId,
    #[error(
        "a secret key has {SECRET_CHARS_MIN} to {SECRET_CHARS_MAX} visible ASCII characters, without spaces"
    )]
    SecretKey,
    #[error("the id of an admin token is 24 lower-case hex digits")]
    AdminTokenId,
    /// Free text out of bounds.
    #[error("a name has 1 to {CONTROL_TEXT_BYTES_MAX} bytes and no control characters")]
    FreeText,
}

/// A bucket's name, by S3's rules, so that a bucket of Garage keeps its name here.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Alias(String);

impl Alias {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Alias {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Alias, NameError> {
        let is_plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
        let bytes = text.as_bytes();
        let fits = ALIAS_BYTES.contains(&bytes.len())
            && bytes
                .iter()
                .all(|b| is_plain(*b) || matches!(b, b'-' | b'.'))
            && bytes.first().is_some_and(|b| is_plain(*b))
            && bytes.last().is_some_and(|b| is_plain(*b))
            && !text.contains("..")
            && text.parse::<Ipv4Addr>().is_err();
        if fits {
            Ok(Alias(text.to_owned()))
        } else {
            Err(NameError::Alias)
        }
    }
}

impl fmt::Display for Alias {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The id of an admin token: the part of it before the dot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct AdminTokenId(pub [u8; 12]);

impl FromStr for AdminTokenId {
    type Err = NameError;

    fn from_str(text: &str) -> Result<AdminTokenId, NameError> {
        lower_hex(text.as_bytes())
            .map(AdminTokenId)
            .ok_or(NameError::AdminTokenId)
    }
}

impl fmt::Display for AdminTokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// Decodes 24 lower-case hex digits. Every request does so for its account, and the crate `hex`
/// branches on each digit.
fn lower_hex(digits: &[u8]) -> Option<[u8; 12]> {
    let digits: &[u8; 24] = digits.try_into().ok()?;
    let value = |digit: u8| (digit & 0xf) + 9 * (digit >> 6);
    let are_digits = digits.iter().fold(true, |all, digit| {
        all & matches!(digit, b'0'..=b'9' | b'a'..=b'f')
    });
    are_digits
        .then(|| std::array::from_fn(|at| value(digits[2 * at]) << 4 | value(digits[2 * at + 1])))
}

/// The secret of an access key. Signatures are derived from the text, so its spelling is preserved.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SecretKey(String);

impl SecretKey {
    /// 32 random bytes as a secret key.
    pub fn from_random(bytes: [u8; 32]) -> SecretKey {
        SecretKey(hex::encode(bytes))
    }

    /// The text, for deriving signing keys and for the one response that contains it.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl FromStr for SecretKey {
    type Err = NameError;

    fn from_str(text: &str) -> Result<SecretKey, NameError> {
        let fits = (SECRET_CHARS_MIN..=SECRET_CHARS_MAX).contains(&text.len())
            && text.bytes().all(|b| b.is_ascii_graphic());
        if fits {
            Ok(SecretKey(text.to_owned()))
        } else {
            Err(NameError::SecretKey)
        }
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretKey(…)")
    }
}

/// The display name of an access key or an admin token. Need not be unique.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct FreeText(String);

impl FreeText {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for FreeText {
    type Err = NameError;

    fn from_str(text: &str) -> Result<FreeText, NameError> {
        let fits = (1..=CONTROL_TEXT_BYTES_MAX).contains(&text.len())
            && !text.chars().any(char::is_control);
        if fits {
            Ok(FreeText(text.to_owned()))
        } else {
            Err(NameError::FreeText)
        }
    }
}

impl fmt::Display for FreeText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

// The id of an access key, and its stored form.
//
// ```text
// `GK` and 24 lower-case hex digits    their 12 bytes
// any other id                         "imported key" ‖ length varint ‖ text
// ```

/// The public id of an access key. Case matters. It is held inline, so that a request copies it
/// without allocating.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId {
    /// Padded with zeros, so that ids sort as their texts do.
    text: [u8; KEY_ID_CHARS_MAX],
    length: u8,
}

/// Stands in the place of the 12 bytes if the text follows.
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

    /// The id as requests spell it.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(self.as_bytes()).expect("an id is ASCII")
    }

    /// Whether it is `GK` and at least 24 hex digits. Only such an id can be abbreviated, or told
    /// from a secret.
    pub fn looks_random(&self) -> bool {
        let digits = self.as_bytes().strip_prefix(b"GK");
        digits.is_some_and(|digits| digits.len() >= 24 && digits.iter().all(u8::is_ascii_hexdigit))
    }

    /// Tells keys apart where the text is not needed. It is not for deciding permissions.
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

    #[test]
    fn aliases_follow_the_rules_of_bucket_names() {
        for text in ["abc", "my-bucket", "a.b.c", "0-0", &"a".repeat(63)] {
            assert!(text.parse::<Alias>().is_ok(), "{text}");
        }
        for text in [
            "",
            "ab",
            "My-bucket",
            "a_b",
            "-ab",
            "ab-",
            "a..b",
            "10.0.0.1",
            "é23",
            &"a".repeat(64),
        ] {
            assert_eq!(text.parse::<Alias>(), Err(NameError::Alias), "{text}");
        }
    }

    #[test]
    fn a_secret_keeps_its_spelling_and_never_shows_in_debug_output() {
        let text = "AB".repeat(32);
        let secret: SecretKey = text.parse().unwrap();
        assert_eq!(secret.reveal(), text);
        assert_eq!(format!("{secret:?}"), "SecretKey(…)");
        assert_eq!("AB".parse::<SecretKey>(), Err(NameError::SecretKey));
        assert_eq!(
            "é".repeat(32).parse::<SecretKey>(),
            Err(NameError::SecretKey)
        );
    }

    #[test]
    fn free_text_is_bounded_and_holds_no_control_characters() {
        assert!("My key, 1st".parse::<FreeText>().is_ok());
        for text in [
            "",
            "a\nb",
            "\u{1b}[31m",
            &"x".repeat(CONTROL_TEXT_BYTES_MAX + 1),
        ] {
            assert_eq!(text.parse::<FreeText>(), Err(NameError::FreeText));
        }
    }

    fn stored(id: &str) -> Vec<u8> {
        postcard::to_stdvec(&id.parse::<KeyId>().unwrap()).unwrap()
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
