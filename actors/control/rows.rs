//! How the control plane is persisted: one row per entity.
//!
//! ```text
//! key                                value: format (1) ‖ postcard of
//! 02 ‖ bucket id[32]                 Lifetime<BucketState>
//! 03 ‖ alias                         Latest<Option<BucketId>>
//! 04 ‖ key id                        Lifetime<KeyState>
//! 05 ‖ key id ‖ alias                Latest<Option<BucketId>>
//! 06 ‖ key id ‖ bucket id[32]        PermissionState
//! 07 ‖ admin token id[12]            Lifetime<AdminTokenState>
//! 08 ‖ number u64 BE                 LayoutVersion
//! 09 ‖ node id[32]                   Latest<StagedRole>
//! 0a                                 Latest<ParameterChanges>
//! 0b ‖ node id[32]                   Latest<Incarnation>
//! 0c ‖ node id[32] ‖ u64 BE          Tracker of this incarnation
//! 0d ‖ node id[32]                   Skipped
//! 0e ‖ SHA-256 of the secret[8]      ClusterSecret
//! 0f ‖ bucket id[32]                 Latest<Closing>
//! 10 ‖ bucket id[32]                 Latest<Quotas>
//! 11 ‖ text                          empty: marks the text as provisioned
//! 12                                 the number u64 of the layout version whose storage nodes vote
//! 13 ‖ number u64 BE                 LayoutSignature
//! 14                                 Latest<Option<u64>>: the layout version that the nodes withdrew by themselves
//! 15 ‖ 01 ‖ postcard of Imported     empty: marks a key or a bucket as imported
//! 16                                 the import revision u64
//! 17 ‖ key id                        Latest<Limits>
//! 18 ‖ (00 | 01 ‖ key id)            u64: all temporary credentials of every key, or of this one, are revoked up to this time
//! 19                                 ClusterFormat; missing while both versions are the first
//! 80                                 Acceptor: local, never sent
//! 81                                 cluster id[32] or zeros ‖ u64 BE: the cluster, and the last decree that this node holds
//! ```
//!
//! `names.rs` has the form of a key id. A row whose value is empty was dropped: it counts as missing.

use super::decree::Acceptor;
use super::entities::{ClusterFormat, ClusterSecret, Secrets};
use super::merge::Merge;
use super::names::{AdminTokenId, Alias, KeyId};
use super::state::ControlState;
use crate::layout::{Incarnation, LayoutVersion, Tracker};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use std::sync::Arc;
use troupe_base::ids::{BucketId, ClusterId, NodeId};

/// A row's key and value.
pub type Row = (Vec<u8>, Vec<u8>);

/// A persisted row cannot be decoded. The node must not start, as it would answer as if the entity had never existed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RowError {
    #[error("row {key_hex} of the control plane was written by a newer version of Troupe")]
    Newer { key_hex: String },
    /// The row does not match the format above.
    #[error(
        "row {key_hex} of the control plane is corrupt: restore a snapshot of `metadata_dir`; in a cluster, empty it but for \
         `node_key`, and the node gets everything from the others"
    )]
    Corrupt { key_hex: String },
}

/// The format of every row's value so far.
const FORMAT: u8 = 1;

const BUCKET: u8 = 2;
const GLOBAL_ALIAS: u8 = 3;
const KEY: u8 = 4;
const LOCAL_ALIAS: u8 = 5;
const PERMISSION: u8 = 6;
const ADMIN_TOKEN: u8 = 7;
const LAYOUT: u8 = 8;
const STAGED_ROLE: u8 = 9;
const STAGED_PARAMETERS: u8 = 10;
const INCARNATION: u8 = 11;
const TRACKER: u8 = 12;
const SKIPPED: u8 = 13;
const CLUSTER_SECRET: u8 = 14;
const CLOSING: u8 = 15;
const QUOTAS: u8 = 16;
const PROVISIONED: u8 = 17;
const ELECTORATE: u8 = 18;
const LAYOUT_SIGNATURE: u8 = 19;
const WITHDRAWN: u8 = 20;
const IMPORTED: u8 = 21;
const IMPORT_REVISION: u8 = 22;
const KEY_LIMITS: u8 = 23;
const REVOKED_UP_TO: u8 = 24;
const CLUSTER_FORMAT: u8 = 25;

/// The last kind that this version knows.
const KIND_MAX: u8 = CLUSTER_FORMAT;

/// Row kinds from here on are local to this node.
const LOCAL: u8 = 0x80;
const ACCEPTOR: u8 = LOCAL;
const POSITION: u8 = 0x81;

/// The row of what this node promised and accepted.
pub(super) fn acceptor_row(acceptor: &Acceptor) -> Row {
    (key(ACCEPTOR, &[]), value(acceptor))
}

/// The row that records which decrees this node holds.
pub(super) fn position_row(position: DecreePosition) -> Row {
    (key(POSITION, &[]), [&[FORMAT][..], &position.encode()].concat())
}

/// Whether a row is local to this node.
pub(super) fn is_local(key: &[u8]) -> bool {
    key.first().is_some_and(|kind| *kind >= LOCAL)
}

/// Whether only decrees write a row. Nodes write the other rows themselves and spread them by gossip.
pub(super) fn is_decreed(key: &[u8]) -> bool {
    !matches!(key, [] | [CLUSTER_SECRET | INCARNATION | TRACKER | LOCAL.., ..] | [REVOKED_UP_TO, 0])
}

/// Whether nodes without a role may see a row: the layout, the progress of its changes, and the format version.
pub(super) fn is_public(key: &[u8]) -> bool {
    const PUBLIC: [u8; 9] = [
        LAYOUT,
        LAYOUT_SIGNATURE,
        STAGED_ROLE,
        STAGED_PARAMETERS,
        INCARNATION,
        TRACKER,
        SKIPPED,
        ELECTORATE,
        CLUSTER_FORMAT,
    ];
    key.first().is_some_and(|kind| PUBLIC.contains(kind))
}

/// Whether a row can exist before the first layout.
pub(super) fn is_kept_before_layout(key: &[u8]) -> bool {
    matches!(key.first(), Some(&(STAGED_ROLE | STAGED_PARAMETERS | CLUSTER_SECRET)))
}

impl ControlState {
    /// The rows of every entity in this state or delta.
    pub fn to_rows(&self) -> Vec<Row> {
        self.keys().into_iter().filter_map(|key| self.to_row(&key).map(|value| (key, value))).collect()
    }

    /// The keys of all rows.
    fn keys(&self) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        keys.extend(self.secrets.iter().map(|secret| key(CLUSTER_SECRET, &[&secret_name(secret)])));
        keys.extend(self.closing.keys().map(|bucket| key(CLOSING, &[&bucket.0])));
        keys.extend(self.quotas.keys().map(|bucket| key(QUOTAS, &[&bucket.0])));
        keys.extend(self.buckets.keys().map(|bucket| key(BUCKET, &[&bucket.0])));
        keys.extend(self.global_aliases.keys().map(|alias| key(GLOBAL_ALIAS, &[alias.as_str().as_bytes()])));
        keys.extend(self.keys.keys().map(|id| key(KEY, &[&key_id(id)])));
        keys.extend(self.key_limits.keys().map(|id| key(KEY_LIMITS, &[&key_id(id)])));
        keys.extend(self.revoked_up_to_ms.keys().map(|id| key(REVOKED_UP_TO, &[&key_id(id)])));
        let local = self.local_aliases.keys();
        keys.extend(local.map(|(id, alias)| key(LOCAL_ALIAS, &[&key_id(id), alias.as_str().as_bytes()])));
        keys.extend(self.permissions.keys().map(|(id, bucket)| key(PERMISSION, &[&key_id(id), &bucket.0])));
        keys.extend(self.admin_tokens.keys().map(|id| key(ADMIN_TOKEN, &[&id.0])));
        keys.extend(self.layouts.keys().map(|number| key(LAYOUT, &[&number.to_be_bytes()])));
        keys.extend(
            self.layout_signatures.keys().map(|number| key(LAYOUT_SIGNATURE, &[&number.to_be_bytes()])),
        );
        keys.extend(self.staged_roles.keys().map(|node| key(STAGED_ROLE, &[&node.0])));
        keys.extend(self.staged_parameters.iter().map(|_| key(STAGED_PARAMETERS, &[])));
        keys.extend(self.incarnations.keys().map(|node| key(INCARNATION, &[&node.0])));
        let trackers = self.trackers.keys();
        keys.extend(trackers.map(|(node, now)| key(TRACKER, &[&node.0, &now.0.to_be_bytes()])));
        keys.extend(self.skipped.keys().map(|node| key(SKIPPED, &[&node.0])));
        keys.extend(self.withdrawn.iter().map(|_| key(WITHDRAWN, &[])));
        keys.extend(self.provisioned.iter().map(|what| key(PROVISIONED, &[what.as_bytes()])));
        keys.extend(self.imported.iter().map(|mark| key(IMPORTED, &[&value(mark)])));
        keys.extend((self.import_revision > 0).then(|| key(IMPORT_REVISION, &[])));
        keys.extend((self.electorate > 0).then(|| key(ELECTORATE, &[])));
        keys.extend((self.format != ClusterFormat::default()).then(|| key(CLUSTER_FORMAT, &[])));
        keys
    }

    /// The value of one row; `None` if this state does not have its entity.
    pub(super) fn to_row(&self, key: &[u8]) -> Option<Vec<u8>> {
        let (kind, id) = key.split_first()?;
        match *kind {
            CLUSTER_SECRET => self.secrets.iter().find(|secret| secret_name(secret) == id).map(value),
            CLOSING => self.closing.get(&BucketId(fixed(id)?)).map(value),
            QUOTAS => self.quotas.get(&BucketId(fixed(id)?)).map(value),
            BUCKET => self.buckets.get(&BucketId(fixed(id)?)).map(value),
            GLOBAL_ALIAS => self.global_aliases.get(&alias(id)?).map(value),
            KEY => self.keys.get(&read::<KeyId>(id)?).map(value),
            LOCAL_ALIAS => {
                let (key, rest) = postcard::take_from_bytes::<KeyId>(id).ok()?;
                self.local_aliases.get(&(key, alias(rest)?)).map(value)
            }
            PERMISSION => {
                let (key, rest) = postcard::take_from_bytes::<KeyId>(id).ok()?;
                self.permissions.get(&(key, BucketId(fixed(rest)?))).map(value)
            }
            KEY_LIMITS => self.key_limits.get(&read::<KeyId>(id)?).map(value),
            REVOKED_UP_TO => self.revoked_up_to_ms.get(&read::<Option<KeyId>>(id)?).map(value),
            ADMIN_TOKEN => self.admin_tokens.get(&AdminTokenId(fixed(id)?)).map(value),
            LAYOUT => {
                self.layouts.get(&u64::from_be_bytes(fixed(id)?)).map(|version| value(version.as_ref()))
            }
            LAYOUT_SIGNATURE => self.layout_signatures.get(&u64::from_be_bytes(fixed(id)?)).map(value),
            STAGED_ROLE => self.staged_roles.get(&NodeId(fixed(id)?)).map(value),
            STAGED_PARAMETERS => self.staged_parameters.as_ref().map(value),
            INCARNATION => self.incarnations.get(&NodeId(fixed(id)?)).map(value),
            TRACKER => {
                let (node, rest) = id.split_first_chunk()?;
                let incarnation = Incarnation(u64::from_be_bytes(fixed(rest)?));
                self.trackers.get(&(NodeId(*node), incarnation)).map(value)
            }
            SKIPPED => self.skipped.get(&NodeId(fixed(id)?)).map(value),
            WITHDRAWN => self.withdrawn.as_ref().map(value),
            PROVISIONED => self.provisioned.contains(std::str::from_utf8(id).ok()?).then(|| value(&())),
            IMPORTED => self.imported.contains(&read(id.strip_prefix(&[FORMAT])?)?).then(|| value(&())),
            IMPORT_REVISION => (self.import_revision > 0).then(|| value(&self.import_revision)),
            ELECTORATE => (self.electorate > 0).then(|| value(&self.electorate)),
            CLUSTER_FORMAT => (self.format != ClusterFormat::default()).then(|| value(&self.format)),
            _ => None,
        }
    }

    /// Reads what [`ControlState::to_rows`] wrote.
    ///
    /// Local rows are skipped.
    ///
    /// # Errors
    /// [`RowError`] names the row.
    pub fn from_rows(rows: &[Row]) -> Result<ControlState, RowError> {
        let mut state = ControlState::default();
        for (key, value) in rows.iter().filter(|(key, value)| !is_local(key) && !value.is_empty()) {
            state.read_row(key, value)?;
        }
        Ok(state)
    }

    /// Decodes a peer's rows, and skips those that this version cannot decode.
    pub fn from_peer(rows: &[Row]) -> ControlState {
        let mut state = ControlState::default();
        for (key, value) in rows.iter().filter(|(key, _)| !is_local(key)) {
            // A row that cannot be decoded changes nothing, because it is inserted only after decoding.
            let _ = state.read_row(key, value);
        }
        state
    }

    fn read_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), RowError> {
        let corrupt = || RowError::Corrupt { key_hex: hex::encode(key) };
        let newer = || RowError::Newer { key_hex: hex::encode(key) };
        let (kind, id) = key.split_first().ok_or_else(corrupt)?;
        let (format, body) = value.split_first().ok_or_else(corrupt)?;
        if *format != FORMAT || *kind > KIND_MAX {
            return Err(newer());
        }
        self.read_entity(*kind, id, body).ok_or_else(corrupt)
    }

    fn read_entity(&mut self, kind: u8, id: &[u8], body: &[u8]) -> Option<()> {
        match kind {
            CLUSTER_SECRET if id.len() == SECRET_NAME_BYTES => self.read_secret(body)?,
            CLOSING => _ = self.closing.insert(BucketId(fixed(id)?), read(body)?),
            QUOTAS => _ = self.quotas.insert(BucketId(fixed(id)?), read(body)?),
            BUCKET => _ = self.buckets.insert(BucketId(fixed(id)?), read(body)?),
            GLOBAL_ALIAS => _ = self.global_aliases.insert(alias(id)?, read(body)?),
            KEY => _ = self.keys.insert(read::<KeyId>(id)?, read(body)?),
            LOCAL_ALIAS => {
                let (key, rest) = postcard::take_from_bytes::<KeyId>(id).ok()?;
                self.local_aliases.insert((key, alias(rest)?), read(body)?);
            }
            PERMISSION => {
                let (key, rest) = postcard::take_from_bytes::<KeyId>(id).ok()?;
                self.permissions.insert((key, BucketId(fixed(rest)?)), read(body)?);
            }
            KEY_LIMITS => _ = self.key_limits.insert(read::<KeyId>(id)?, read(body)?),
            REVOKED_UP_TO => _ = self.revoked_up_to_ms.insert(read(id)?, read(body)?),
            ADMIN_TOKEN => _ = self.admin_tokens.insert(AdminTokenId(fixed(id)?), read(body)?),
            LAYOUT => return self.read_layout(id, body),
            LAYOUT_SIGNATURE => {
                self.layout_signatures.insert(u64::from_be_bytes(fixed(id)?), read(body)?);
            }
            STAGED_ROLE => _ = self.staged_roles.insert(NodeId(fixed(id)?), read(body)?),
            STAGED_PARAMETERS if id.is_empty() => self.staged_parameters = Some(read(body)?),
            INCARNATION => _ = self.incarnations.insert(NodeId(fixed(id)?), read(body)?),
            TRACKER => {
                let (node, rest) = id.split_first_chunk()?;
                let incarnation = Incarnation(u64::from_be_bytes(fixed(rest)?));
                let mut tracker = Tracker::default();
                tracker.join(&read(body)?);
                self.trackers.insert((NodeId(*node), incarnation), tracker);
            }
            SKIPPED => _ = self.skipped.insert(NodeId(fixed(id)?), read(body)?),
            WITHDRAWN if id.is_empty() => self.withdrawn = Some(read(body)?),
            PROVISIONED => {
                let what = std::str::from_utf8(id).ok()?;
                read::<()>(body)?;
                self.provisioned.insert(what.to_owned());
            }
            IMPORTED if body.is_empty() => _ = self.imported.insert(read(id.strip_prefix(&[FORMAT])?)?),
            IMPORT_REVISION if id.is_empty() => self.import_revision = read(body)?,
            ELECTORATE if id.is_empty() => self.electorate = read(body)?,
            CLUSTER_FORMAT if id.is_empty() => self.format.merge_with(&read(body)?),
            _ => return None,
        }
        Some(())
    }

    fn read_secret(&mut self, body: &[u8]) -> Option<()> {
        self.secrets.merge_with(&Secrets::from_iter([read::<ClusterSecret>(body)?]));
        Some(())
    }

    fn read_layout(&mut self, id: &[u8], body: &[u8]) -> Option<()> {
        let number = u64::from_be_bytes(fixed(id)?);
        let version: LayoutVersion = read(body)?;
        if version.number != number || !version.assignment.is_sound() {
            return None;
        }
        self.layouts.insert(number, Arc::new(version));
        Some(())
    }
}

/// Length of the hash prefix that identifies a secret.
const SECRET_NAME_BYTES: usize = 8;

fn secret_name(secret: &ClusterSecret) -> [u8; SECRET_NAME_BYTES] {
    let mut hasher = Sha256::new();
    hasher.update(secret.drawn.encode());
    hasher.update(secret.token_key);
    let mut name = [0; SECRET_NAME_BYTES];
    name.copy_from_slice(&hasher.finalize()[..SECRET_NAME_BYTES]);
    name
}

/// Finds and decodes the acceptor's row.
///
/// # Errors
/// [`RowError`] if it cannot be decoded.
pub(super) fn read_acceptor(rows: &[Row]) -> Result<Acceptor, RowError> {
    local_row(rows, ACCEPTOR, read).map(Option::unwrap_or_default)
}

/// Finds and decodes the row that records which decrees this node holds.
///
/// # Errors
/// [`RowError`] if it cannot be decoded.
pub(super) fn read_position(rows: &[Row]) -> Result<DecreePosition, RowError> {
    local_row(rows, POSITION, DecreePosition::decode).map(Option::unwrap_or_default)
}

fn local_row<T>(rows: &[Row], kind: u8, read: impl Fn(&[u8]) -> Option<T>) -> Result<Option<T>, RowError> {
    let Some((key, value)) = rows.iter().find(|(key, _)| key == &[kind]) else { return Ok(None) };
    let corrupt = || RowError::Corrupt { key_hex: hex::encode(key) };
    let (format, body) = value.split_first().ok_or_else(corrupt)?;
    if *format != FORMAT {
        return Err(RowError::Newer { key_hex: hex::encode(key) });
    }
    read(body).map(Some).ok_or_else(corrupt)
}

fn key(kind: u8, id: &[&[u8]]) -> Vec<u8> {
    std::iter::once(kind).chain(id.iter().flat_map(|part| part.iter().copied())).collect()
}

fn key_id(id: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(id).expect("a vector takes every byte")
}

fn value(entity: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(entity, vec![FORMAT])
        .expect("a vector takes every byte, and every map and sequence knows its length")
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Option<T> {
    match postcard::take_from_bytes(body) {
        Ok((entity, [])) => Some(entity),
        Ok(_) | Err(_) => None,
    }
}

fn fixed<const N: usize>(id: &[u8]) -> Option<[u8; N]> {
    id.try_into().ok()
}

fn alias(id: &[u8]) -> Option<Alias> {
    std::str::from_utf8(id).ok()?.parse().ok()
}

/// A node's cluster and last decree. Persisted in the same transaction as the decree's rows.
///
/// ```text
/// cluster id[32], zeros for none ‖ decided u64 BE        always 40 bytes: fits in a full store
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct DecreePosition {
    /// The cluster that the node belongs to.
    pub(super) cluster: Option<ClusterId>,
    /// The node holds the rows of all decrees up to this number.
    pub(super) decided: u64,
}

impl DecreePosition {
    pub(super) fn encode(self) -> Vec<u8> {
        let cluster = self.cluster.map_or([0; 32], |cluster| cluster.0);
        [&cluster[..], &self.decided.to_be_bytes()].concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<DecreePosition> {
        let (cluster, decided) = bytes.split_first_chunk::<32>()?;
        let cluster = (*cluster != [0; 32]).then_some(ClusterId(*cluster));
        Some(DecreePosition { cluster, decided: u64::from_be_bytes(decided.try_into().ok()?) })
    }
}
