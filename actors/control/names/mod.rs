//! Validated names and identifiers of the control plane. They are parsed once, where they enter the
//! system.

mod key_id;

pub use key_id::KeyId;

use super::limits::{
    KEY_ID_CHARS_MAX, KEY_ID_CHARS_MIN, SECRET_CHARS_MAX, SECRET_CHARS_MIN, SUBJECT_BYTES_MAX,
};
use core::net::Ipv4Addr;
use serde::{Deserialize, Serialize};
use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;
use troupe_base::limits::{ALIAS_BYTES, CONTROL_TEXT_BYTES_MAX};

/// Why a text is not a valid name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The text is not a valid bucket alias.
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
    /// A display name is empty, is too long or contains control characters.
    #[error("a name has 1 to {CONTROL_TEXT_BYTES_MAX} bytes and no control characters")]
    FreeText,
    /// The subject of temporary credentials is empty, is too long or contains control characters.
    #[error("a subject has 1 to {SUBJECT_BYTES_MAX} bytes and no control characters")]
    Subject,
}

/// A bucket's name. It follows S3's naming rules, so that a bucket migrated from Garage can keep
/// its name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Alias(String);

impl Alias {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for Alias {
    fn borrow(&self) -> &str {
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

/// The public id of an admin token, which is the part of the bearer token before the dot.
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

/// Decodes exactly 24 lower-case hex digits, or returns `None` for any other input. This runs on
/// every request to identify its tenant, so it avoids the `hex` crate, which branches on each
/// digit.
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
    /// Creates a secret key by hex-encoding 32 random bytes.
    pub fn from_random(bytes: [u8; 32]) -> SecretKey {
        SecretKey(hex::encode(bytes))
    }

    /// Returns the secret in plaintext, for deriving signing keys or for output that must contain
    /// the secret.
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

#[cfg(test)]
mod tests {
    use super::*;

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
}
