//! The binary format of a repository object.
//!
//! ```text
//! object  "troupe" ‖ format u8 ‖ cluster id ‖ body ‖ tag ‖ SHA-256(digest ‖ tag)
//! body    0 ‖ zstd(content) ‖ padding | 1 ‖ age(zstd(content) ‖ padding)
//! digest  SHA-256(name ‖ 0 ‖ all before the tag)
//! tag     HMAC-SHA256(authentication key, digest); zeros without a recipient
//! ```
//!
//! The checksum detects damage without any key. The tag binds the bytes to the object's name and
//! cluster, and is checked before anything is decrypted or decompressed. The `repository` object
//! only tells readers which cluster to expect, so readers do not check its tag. Writers check that
//! tag to learn which key is in use.

use super::Repository;
use super::encryption::{PrivateKeys, Recipient};
use super::layer::is_delta;
use super::names::Name;
use crate::error::BackupError;
use crate::limits::{EXPANSION_MAX, OBJECT_BYTES_MAX};
use sha2::{Digest, Sha256};
use std::io::{self, Read};
use troupe_base::ids::ClusterId;

const MAGIC: &[u8] = b"troupe";
const FORMAT: u8 = 5;
/// The format of deltas, so that release 0.1.0 reports another format for them, and not damage.
const DELTA_FORMAT: u8 = 6;
const NO_TAG: [u8; 32] = [0; 32];

/// The zstd compression level. This is the fastest regular level, because a continuous backup
/// shares the node's CPU with client requests.
const ZSTD_LEVEL: i32 = 1;

/// The base-2 logarithm of the largest window that decompression accepts. [`ZSTD_LEVEL`] needs a
/// window of only 2^19 bytes.
const ZSTD_WINDOW_LOG_MAX: u32 = 21;

/// The cluster that wrote an object, and the key that its authentication tag was made with.
#[derive(Clone, Copy)]
pub(super) struct ObjectOrigin {
    pub(super) cluster: ClusterId,
    pub(super) key: KeyUsed,
}

/// Which key, if any, an object's authentication tag was made with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyUsed {
    None,
    /// The tag matches one of the keys that the repository was opened with.
    Own,
    Other,
}

impl Repository {
    pub(crate) fn pack(
        &self,
        name: Name,
        content: &[u8],
        to: Option<&Recipient>,
    ) -> io::Result<Vec<u8>> {
        let cluster = self
            .cluster
            .get()
            .ok_or_else(|| io::Error::other("the repository was not claimed"))?;

        let mut compressed = zstd::bulk::compress(content, ZSTD_LEVEL)?;
        // The padding keeps the object within the expansion that `unpack` accepts.
        compressed.resize(compressed.len().max(content.len() / EXPANSION_MAX), 0);
        let format = format_of(name, content);
        let mut object = [MAGIC, &[format], &cluster.0, &[u8::from(to.is_some())]].concat();
        match to {
            Some(recipient) => recipient.encrypt(&compressed, &mut object)?,
            None => object.extend(compressed),
        }

        let digest = digest(name, &object);
        let tag = self
            .recipient
            .as_ref()
            .map_or(NO_TAG, |recipient| recipient.auth_key.tag(&digest));
        object.extend([tag, checksum(&digest, &tag)].concat());

        if content.len().max(object.len()) as u64 >= OBJECT_BYTES_MAX {
            return Err(io::Error::other(
                "it contains an item of more than 100 MiB, which could not be restored",
            ));
        }
        Ok(object)
    }

    /// Checks and authenticates the stored bytes of an object, and returns its decrypted and
    /// decompressed content.
    ///
    /// Fails with [`BackupError::NoIdentity`] if the object is encrypted and no private key is
    /// available. In that case, the checksum has already been verified.
    pub(crate) fn unpack(&self, name: Name, object: &[u8]) -> Result<Vec<u8>, BackupError> {
        self.expand(name, self.authentic_body(name, object)?, object.len())
    }

    /// Unpacks an object like [`Repository::unpack`], but accepts an authentication tag from any
    /// key, or no tag. The returned content may therefore be forged.
    pub(super) fn unpack_of_any_key(
        &self,
        name: Name,
        object: &[u8],
    ) -> Result<Vec<u8>, BackupError> {
        let (origin, body) = self.intact_body(name, object)?;
        if self.cluster.get() != Some(origin.cluster) {
            return Err(BackupError::NotAuthentic(name.to_string()));
        }
        self.expand(name, body, object.len())
    }

    /// Decrypts and decompresses an object's `body`. `object_bytes` is the stored size of the whole
    /// object, which limits how large the decompressed content may be.
    fn expand(&self, name: Name, body: &[u8], object_bytes: usize) -> Result<Vec<u8>, BackupError> {
        let damaged = || BackupError::Damaged(name.to_string());
        let compressed: Box<dyn Read> = match body {
            [0, body @ ..] => Box::new(body),
            [1, body @ ..] => Box::new(
                self.keys
                    .as_ref()
                    .ok_or(BackupError::NoIdentity)?
                    .decrypt(body)
                    .map_err(|_| damaged())?,
            ),
            _ => return Err(damaged()),
        };

        let bytes_max = OBJECT_BYTES_MAX.min(object_bytes.saturating_mul(EXPANSION_MAX) as u64);
        let mut content = Vec::new();
        let read = zstd::Decoder::new(compressed).and_then(|mut body| {
            body.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
            body.single_frame()
                .take(bytes_max)
                .read_to_end(&mut content)
        });
        if read.is_ok_and(|bytes| (bytes as u64) < bytes_max) {
            Ok(content)
        } else {
            Err(damaged())
        }
    }

    /// Checks an object's checksum, format version, authentication tag and cluster id, and returns
    /// its body. The tag is not checked if the repository was opened without keys, or for the
    /// `repository` object. If no cluster id is expected yet, remembers the object's cluster id.
    pub(super) fn authentic_body<'o>(
        &self,
        name: Name,
        object: &'o [u8],
    ) -> Result<&'o [u8], BackupError> {
        let (origin, body) = self.intact_body(name, object)?;
        let has_keys = self.keys.is_some() || self.recipient.is_some();
        let needs_tag = has_keys && name != Name::Repository;
        let is_trusted = !needs_tag || origin.key == KeyUsed::Own;
        let is_of_other_cluster = self
            .cluster
            .get()
            .is_some_and(|expected| expected != origin.cluster);
        if !is_trusted || is_of_other_cluster {
            return Err(BackupError::NotAuthentic(name.to_string()));
        }

        self.cluster.set(Some(origin.cluster));
        Ok(body)
    }

    /// Checks an object's checksum and format version. Returns the cluster and key that wrote the
    /// object, and its body. Does not reject an unknown key or cluster.
    pub(super) fn intact_body<'o>(
        &self,
        name: Name,
        object: &'o [u8],
    ) -> Result<(ObjectOrigin, &'o [u8]), BackupError> {
        let damaged = || BackupError::Damaged(name.to_string());
        let (rest, sum) = object.split_last_chunk().ok_or_else(damaged)?;
        let (rest, tag) = rest.split_last_chunk().ok_or_else(damaged)?;
        let digest = digest(name, rest);
        let checked = rest
            .strip_prefix(MAGIC)
            .filter(|_| checksum(&digest, tag) == *sum);
        let [FORMAT | DELTA_FORMAT, rest @ ..] = checked.ok_or_else(damaged)? else {
            return Err(BackupError::OtherFormat(name.to_string()));
        };
        let (cluster, body) = rest.split_first_chunk().ok_or_else(damaged)?;

        let own = self.recipient.iter().map(|recipient| recipient.auth_key);
        let mut accepted = self.keys.iter().flat_map(PrivateKeys::accepted).chain(own);
        let key = if *tag == NO_TAG {
            KeyUsed::None
        } else if accepted.any(|key| key.accepts(&digest, tag)) {
            KeyUsed::Own
        } else {
            KeyUsed::Other
        };
        let cluster = ClusterId(*cluster);
        Ok((ObjectOrigin { cluster, key }, body))
    }
}

/// Returns the oldest format that can express `content`. Backups share objects by their names, so
/// an older binary must be able to read each object that it could have written.
fn format_of(name: Name, content: &[u8]) -> u8 {
    if is_delta(name, content) {
        DELTA_FORMAT
    } else {
        FORMAT
    }
}

fn digest(name: Name, bytes: &[u8]) -> [u8; 32] {
    Sha256::new()
        .chain_update(name.to_string())
        .chain_update([0])
        .chain_update(bytes)
        .finalize()
        .into()
}

fn checksum(digest: &[u8; 32], tag: &[u8; 32]) -> [u8; 32] {
    Sha256::new()
        .chain_update(digest)
        .chain_update(tag)
        .finalize()
        .into()
}
