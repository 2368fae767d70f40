//! Keys of [age](https://age-encryption.org/v1).

use crate::error::BackupError;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

/// The public key that backups are encrypted to: `age1…`, or the post-quantum `age1pq1…`.
#[derive(Clone)]
pub struct Recipient {
    text: String,
    key: Arc<dyn age::Recipient + Send + Sync>,
}

/// The private keys of a file that `age-keygen` wrote.
#[derive(Clone)]
pub struct PrivateKeys(Arc<[Box<dyn age::Identity + Send + Sync>]>);

impl FromStr for Recipient {
    type Err = BackupError;

    #[expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]
    fn from_str(text: &str) -> Result<Recipient, BackupError> {
        let classic = text.parse::<age::x25519::Recipient>().map(|key| Arc::new(key) as _);
        let key = classic.or_else(|_| text.parse::<age::pq::Recipient>().map(|key| Arc::new(key) as _));
        Ok(Recipient { text: text.to_owned(), key: key.map_err(|_| BackupError::Recipient)? })
    }
}

impl Recipient {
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
    /// Reads a file with one key on each line.
    ///
    /// # Errors
    /// [`BackupError::IdentityFile`].
    pub fn read(path: &Path) -> Result<PrivateKeys, BackupError> {
        let file = File::open(path).and_then(|file| age::IdentityFile::from_buffer(BufReader::new(file)));
        let reason = match file.map(age::IdentityFile::into_identities) {
            Ok(Ok(keys)) if keys.is_empty() => "it is empty".to_owned(),
            Ok(Ok(keys)) => return Ok(PrivateKeys(keys.into())),
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        Err(BackupError::IdentityFile { path: path.to_owned(), reason })
    }

    pub(super) fn decrypt<'b>(&self, body: &'b [u8]) -> Result<impl Read + use<'b>, age::DecryptError> {
        age::Decryptor::new_buffered(body)?.decrypt(self.0.iter().map(|key| &**key as _))
    }
}

impl std::fmt::Debug for Recipient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}
