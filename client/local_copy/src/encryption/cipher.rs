//! The format of an encrypted value, and the derivation of keys.
//!
//! ```text
//! value           = version (1 byte), key id (8), random nonce (12), AES-256-GCM ciphertext, tag (16)
//! associated data = version, key id, sort key
//! partition's key = derive(data key, "troupe value", context, partition key)
//! ```
//!
//! `tests/vectors/encryption.json` has examples.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::SystemRandom;
use serde::{Deserialize, Serialize};

use super::KeyError;

/// The number of bytes by which encryption lengthens a value.
pub const OVERHEAD_BYTES: usize = HEADER_BYTES + NONCE_LEN + TAG_BYTES;

/// The first byte of a value. It never occurs in UTF-8, so no text looks encrypted.
const VERSION: u8 = 0xF5;
const HEADER_BYTES: usize = 1 + size_of::<KeyId>();
const TAG_BYTES: usize = 16;

/// The public name of a key, which each value contains.
pub(super) type KeyId = Bytes<8>;

/// A fixed number of bytes, which JSON contains in hex.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(super) struct Bytes<const N: usize>(pub [u8; N]);

/// The key for the values of one partition.
pub(super) struct Cipher {
    id: KeyId,
    key: LessSafeKey,
}

impl Cipher {
    pub(super) fn new(id: KeyId, data_key: &[u8], context: &str, partition_key: &str) -> Self {
        let key = derive(data_key, &["troupe value", context, partition_key]);
        let key = UnboundKey::new(&AES_256_GCM, &key).expect("a derived key has 256 bits");
        Self {
            id,
            key: LessSafeKey::new(key),
        }
    }

    pub(super) fn seal(&self, sort_key: &str, plaintext: &[u8]) -> Vec<u8> {
        let Bytes(nonce) = Bytes::random();
        let mut value = Vec::with_capacity(plaintext.len() + OVERHEAD_BYTES);
        value.push(VERSION);
        value.extend(self.id.0);
        value.extend(nonce);
        value.extend(plaintext);

        let nonce = Nonce::assume_unique_for_key(nonce);
        let body = &mut value[HEADER_BYTES + NONCE_LEN..];
        let tag = self
            .key
            .seal_in_place_separate_tag(nonce, self.associated_data(sort_key), body)
            .expect("a value is shorter than GCM's limit of 64 GiB");
        value.extend(tag.as_ref());
        value
    }

    pub(super) fn unseal(&self, sort_key: &str, value: &[u8]) -> Result<Vec<u8>, KeyError> {
        if key_id_of(value) != Some(self.id) {
            return Err(KeyError::Unreadable);
        }
        let (nonce, body) = value[HEADER_BYTES..]
            .split_first_chunk()
            .ok_or(KeyError::Unreadable)?;
        let nonce = Nonce::assume_unique_for_key(*nonce);

        let mut plaintext = body.to_vec();
        self.key
            .open_in_place(nonce, self.associated_data(sort_key), &mut plaintext)
            .map_err(|_| KeyError::Unreadable)?;
        plaintext.truncate(body.len() - TAG_BYTES);
        Ok(plaintext)
    }

    fn associated_data(&self, sort_key: &str) -> Aad<Vec<u8>> {
        Aad::from([&[VERSION], &self.id.0[..], sort_key.as_bytes()].concat())
    }
}

/// Returns the id of the key that `value` names, or `None` if `value` is not in this format.
pub(super) fn key_id_of(value: &[u8]) -> Option<KeyId> {
    match value {
        [VERSION, rest @ ..] if value.len() >= OVERHEAD_BYTES => {
            rest.first_chunk().copied().map(Bytes)
        }
        _ => None,
    }
}

/// Does the same as [`key_id_of`] for other modules, which only compare ids.
pub(crate) fn key_id_in(value: &[u8]) -> Option<[u8; 8]> {
    key_id_of(value).map(|id| id.0)
}

/// Derives a key with HKDF-SHA-256 and no salt. The info consists of `parts`, each preceded by its
/// length in bytes as a big-endian 32-bit number.
pub(super) fn derive(key: &[u8], parts: &[&str]) -> [u8; 32] {
    let mut info = Vec::new();
    for part in parts {
        let length = u32::try_from(part.len()).expect("a name is shorter than 4 GiB");
        info.extend(length.to_be_bytes());
        info.extend(part.as_bytes());
    }

    let mut derived = [0; 32];
    Salt::new(HKDF_SHA256, &[])
        .extract(key)
        .expand(&[&info], HKDF_SHA256)
        .and_then(|output| output.fill(&mut derived))
        .expect("HKDF can produce the length of its hash");
    derived
}

impl<const N: usize> Bytes<N> {
    /// Asks the operating system each time, because a generator in the process would repeat nonces
    /// after a `fork`.
    pub(super) fn random() -> Self {
        let mut bytes = [0; N];
        ring::rand::SecureRandom::fill(&SystemRandom::new(), &mut bytes)
            .expect("the operating system provides random bytes");
        Self(bytes)
    }
}

impl<const N: usize> From<Bytes<N>> for String {
    fn from(bytes: Bytes<N>) -> Self {
        hex::encode(bytes.0)
    }
}

impl<const N: usize> TryFrom<String> for Bytes<N> {
    type Error = hex::FromHexError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let mut bytes = [0; N];
        hex::decode_to_slice(text, &mut bytes)?;
        Ok(Self(bytes))
    }
}
