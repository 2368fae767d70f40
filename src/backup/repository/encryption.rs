//! The [age](https://age-encryption.org/v1) keys that encrypt objects, and the keys that
//! authenticate objects.
//!
//! Anybody can encrypt to a public key, so the writers of a repository also get a secret
//! *authentication key* for HMAC-SHA256. It is derived from the private key. A reader therefore
//! needs only the private key, and does not have to trust any key information in the repository.
//!
//! ```text
//! authentication key  HMAC(private key as text, "troupe backup authentication")
//! as text             hex(key ‖ the first 4 bytes of HMAC(key, "recipient " ‖ public key as text))
//! hash key            the first 16 bytes of HMAC(key, "hash key " ‖ salt); the key is zero without a recipient
//! ```

use super::Repository;
use crate::error::BackupError;
use crate::record::encode;
use hmac::{Hmac, KeyInit, Mac};
use serde::Serialize;
use sha2::Sha256;
use siphasher::sip::SipHasher24;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

/// The keys that are needed to write encrypted backups: an age public key (`age1…` or `age1pq1…`),
/// and the matching authentication key.
#[derive(Clone)]
pub struct Recipient {
    text: String,
    key: Arc<dyn age::Recipient + Send + Sync>,
    pub(super) auth_key: AuthKey,
}

/// The age private keys that decrypt and authenticate backups, as read from a file that
/// `age-keygen` created.
pub struct PrivateKeys(Vec<PrivateKey>);

struct PrivateKey {
    identity: Box<dyn age::Identity>,
    recipient: String,
    auth_key: AuthKey,
}

#[derive(Clone, Copy)]
pub(crate) struct AuthKey([u8; 32]);

impl Repository {
    /// Returns a hasher for the hashes of items that are stored unencrypted. If the repository has
    /// a recipient, only holders of its authentication key can compute these hashes. Hashes with
    /// different values of `salt` cannot be linked without that key.
    pub(crate) fn hasher(&self, salt: &impl Serialize) -> SipHasher24 {
        let auth_key = self.recipient.as_ref().map(|recipient| recipient.auth_key);
        let message = [b"hash key ", &encode(salt)[..]].concat();
        let key = auth_key.unwrap_or(AuthKey([0; 32])).tag(&message);
        SipHasher24::new_with_key(&std::array::from_fn(|at| key[at]))
    }
}

impl Recipient {
    /// Parses the age public key `text` and its authentication key. `auth_key` must be the matching
    /// entry of [`PrivateKeys::auth_keys`].
    ///
    /// # Errors
    /// Returns [`BackupError::Recipient`] if `text` is not an age public key, and
    /// [`BackupError::AuthKey`] if `auth_key` is mistyped or belongs to a different public key.
    #[expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]
    pub fn new(text: &str, auth_key: &str) -> Result<Recipient, BackupError> {
        let classic = text
            .parse::<age::x25519::Recipient>()
            .map(|key| Arc::new(key) as _);
        let key = classic.or_else(|_| {
            text.parse::<age::pq::Recipient>()
                .map(|key| Arc::new(key) as _)
        });
        let key = key.map_err(|_| BackupError::Recipient)?;
        let parsed = hex::decode(auth_key)
            .ok()
            .and_then(|bytes| bytes.first_chunk().copied())
            .map(AuthKey);
        let auth_key = parsed
            .filter(|parsed| parsed.to_text(text) == auth_key)
            .ok_or(BackupError::AuthKey)?;
        Ok(Recipient {
            text: text.to_owned(),
            key,
            auth_key,
        })
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    pub(super) fn encrypt(&self, plain: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        let encryptor = age::Encryptor::with_recipients(std::iter::once(&*self.key as _));
        let mut writer = encryptor.map_err(io::Error::other)?.wrap_output(out)?;
        writer.write_all(plain)?;
        writer.finish().map(drop)
    }
}

impl PrivateKeys {
    /// Reads an age identity file with one private key per line. Empty lines and `#` comments are
    /// ignored.
    ///
    /// # Errors
    /// Returns [`BackupError::IdentityFile`] if the file cannot be read, contains no key, or has an
    /// invalid line.
    pub fn read(path: &Path) -> Result<PrivateKeys, BackupError> {
        let failure = |reason: String| BackupError::IdentityFile {
            path: path.to_owned(),
            reason,
        };
        let text = std::fs::read_to_string(path).map_err(|error| failure(error.to_string()))?;
        let lines = text
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        match lines.map(PrivateKey::parse).collect::<Option<Vec<_>>>() {
            Some(keys) if keys.is_empty() => Err(failure("it is empty".to_owned())),
            Some(keys) => Ok(PrivateKeys(keys)),
            None => Err(failure(
                "it has a line that is neither a key nor a comment".to_owned(),
            )),
        }
    }

    /// Returns the authentication key of each private key, as text. An authentication key allows
    /// writing, and therefore forging, backups, but not decrypting them.
    pub fn auth_keys(&self) -> Vec<String> {
        self.0
            .iter()
            .map(|key| key.auth_key.to_text(&key.recipient))
            .collect()
    }

    pub(super) fn accepted(&self) -> impl Iterator<Item = AuthKey> {
        self.0.iter().map(|key| key.auth_key)
    }

    pub(super) fn decrypt<'b>(
        &self,
        body: &'b [u8],
    ) -> Result<impl Read + use<'b>, age::DecryptError> {
        age::Decryptor::new_buffered(body)?.decrypt(self.0.iter().map(|key| &*key.identity))
    }
}

impl PrivateKey {
    fn parse(line: &str) -> Option<PrivateKey> {
        let (recipient, identity): (_, Box<dyn age::Identity>) =
            match line.parse::<age::x25519::Identity>() {
                Ok(classic) => (classic.to_public().to_string(), Box::new(classic)),
                Err(_) => {
                    let hybrid: age::pq::Identity = line.parse().ok()?;
                    (hybrid.to_public().to_string(), Box::new(hybrid))
                }
            };
        let derived = hmac(
            line.to_ascii_uppercase().as_bytes(),
            b"troupe backup authentication",
        );
        Some(PrivateKey {
            identity,
            recipient,
            auth_key: AuthKey(derived.finalize().into_bytes().into()),
        })
    }
}

impl AuthKey {
    pub(super) fn tag(self, message: &[u8]) -> [u8; 32] {
        hmac(&self.0, message).finalize().into_bytes().into()
    }

    pub(super) fn accepts(self, message: &[u8], tag: &[u8]) -> bool {
        hmac(&self.0, message).verify_slice(tag).is_ok()
    }

    fn to_text(self, recipient: &str) -> String {
        hex::encode(
            [
                &self.0,
                &self.tag(format!("recipient {recipient}").as_bytes())[..4],
            ]
            .concat(),
        )
    }
}

fn hmac(key: &[u8], message: &[u8]) -> Hmac<Sha256> {
    Hmac::<Sha256>::new_from_slice(key)
        .expect("HMAC takes a key of any length")
        .chain_update(message)
}
