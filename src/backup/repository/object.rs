//! The bytes of an object.
//!
//! ```text
//! object  "troupe" ‖ format u8 ‖ body ‖ SHA-256(name ‖ all before it)
//! body    0 ‖ zstd(content) | 1 ‖ age(zstd(content))
//! ```
//!
//! The checksum covers the stored bytes, so damage is found without the private key. It covers the name, so an object in
//! the wrong place is damaged too.

use super::encryption::{PrivateKeys, Recipient};
use super::names::Name;
use crate::error::BackupError;
use crate::limits::OBJECT_BYTES_MAX;
use sha2::{Digest, Sha256};
use std::io::{self, Read};

const MAGIC: &[u8] = b"troupe";
const FORMAT: u8 = 4;

/// The fastest regular level: a continuous backup shares its processor with clients.
const ZSTD_LEVEL: i32 = 1;

pub(crate) fn pack(name: Name, content: &[u8], recipient: Option<&Recipient>) -> io::Result<Vec<u8>> {
    let compressed = zstd::bulk::compress(content, ZSTD_LEVEL)?;
    let mut object = [MAGIC, &[FORMAT, u8::from(recipient.is_some())]].concat();
    match recipient {
        Some(recipient) => recipient.encrypt(&compressed, &mut object)?,
        None => object.extend(compressed),
    }
    object.extend(checksum(name, &object));
    if content.len().max(object.len()) as u64 >= OBJECT_BYTES_MAX {
        return Err(io::Error::other("it has an item of more than 100 MiB, which could not be restored"));
    }
    Ok(object)
}

/// [`BackupError::NoIdentity`] and [`BackupError::WrongIdentity`] imply that the checksum is right.
pub(crate) fn unpack(name: Name, object: &[u8], keys: Option<&PrivateKeys>) -> Result<Vec<u8>, BackupError> {
    let damaged = || BackupError::Damaged(name.to_string());
    let checked = object.split_last_chunk().filter(|(rest, sum)| checksum(name, rest) == **sum);
    let compressed: Box<dyn Read> =
        match checked.and_then(|(rest, _)| rest.strip_prefix(MAGIC)).ok_or_else(damaged)? {
            [FORMAT, 0, body @ ..] => Box::new(body),
            [FORMAT, 1, body @ ..] => match keys.ok_or(BackupError::NoIdentity)?.decrypt(body) {
                Ok(body) => Box::new(body),
                Err(age::DecryptError::NoMatchingKeys) => return Err(BackupError::WrongIdentity),
                Err(_) => return Err(damaged()),
            },
            _ => return Err(BackupError::OtherFormat(name.to_string())),
        };
    let mut content = Vec::new();
    match zstd::Decoder::new(compressed)
        .and_then(|body| body.take(OBJECT_BYTES_MAX).read_to_end(&mut content))
    {
        Ok(bytes) if (bytes as u64) < OBJECT_BYTES_MAX => Ok(content),
        Ok(_) | Err(_) => Err(damaged()),
    }
}

fn checksum(name: Name, bytes: &[u8]) -> [u8; 32] {
    Sha256::new().chain_update(name.to_string()).chain_update(bytes).finalize().into()
}
