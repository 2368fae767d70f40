//! How the control plane is persisted: one row per entity.
//!
//! ```text
//! key                                value: format (1) ‖ postcard of
//! kind ‖ postcard of the id          the entity: `kinds!` below names the field of `ControlState` for each kind
//! 0e ‖ SHA-256 of the secret[8]      ClusterSecret
//! 80                                 Acceptor: local, never sent
//! 81                                 cluster id[32] or zeros ‖ u64 BE: the cluster, and the last decree that this node holds
//! ```
//!
//! A member of a set has no entity. A single value has no id, and no row while it is the default.
//! `names.rs` has the form of a key id. A row whose value is empty was dropped: it counts as
//! missing.

use super::decree::Acceptor;
use super::entities::{ClusterFormat, ClusterSecret, Secrets};
use super::merge::{Latest, Merge};
use super::state::ControlState;
use crate::layout::{LayoutVersion, Tracker};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::ClusterId;
use troupe_store::DAMAGE_ADVICE;

/// A row's key and value.
pub type Row = (Vec<u8>, Vec<u8>);

/// A persisted row cannot be decoded. The node must not start, as it would answer as if the entity
/// had never existed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RowError {
    #[error("row {key_hex} of the control plane was written by a newer version of Troupe")]
    Newer { key_hex: String },
    /// The row does not match the format above.
    #[error("row {key_hex} of the control plane is corrupt: {DAMAGE_ADVICE}")]
    Corrupt { key_hex: String },
}

/// The format of every row's value so far.
const FORMAT: u8 = 1;

/// Defines the kinds of rows, and all that is done for each field of [`ControlState`].
macro_rules! kinds {
    ($($name:ident = $kind:literal: $field:ident,)*) => {
        $(const $name: u8 = $kind;)*

        impl ControlState {
            /// The entities that merging `other` would change, with their merged values. Their rows
            /// are the ones to persist.
            pub fn gain(&self, other: &ControlState) -> ControlState {
                ControlState { $($field: self.$field.gain(&other.$field),)* }
            }

            /// The rows of every entity in this state or delta.
            pub fn to_rows(&self) -> Vec<Row> {
                let mut rows = Vec::new();
                $(rows.extend(self.$field.rows().map(|(id, value)| ([&[$name], &id[..]].concat(), value)));)*
                rows
            }

            /// The value of one row; `None` if this state does not have its entity.
            pub(super) fn to_row(&self, key: &[u8]) -> Option<Vec<u8>> {
                match key {
                    $([$name, id @ ..] => self.$field.row(id),)*
                    _ => None,
                }
            }

            fn read_field(&mut self, kind: u8, id: &[u8], body: &[u8]) -> Option<()> {
                match kind {
                    $($name => self.$field.read(id, body),)*
                    _ => None,
                }
            }
        }

        impl Merge for ControlState {
            fn merge_with(&mut self, other: &ControlState) {
                $(self.$field.merge_with(&other.$field);)*
            }
        }
    };
}

kinds! {
    BUCKET = 0x02: buckets,
    GLOBAL_ALIAS = 0x03: global_aliases,
    KEY = 0x04: keys,
    LOCAL_ALIAS = 0x05: local_aliases,
    PERMISSION = 0x06: permissions,
    ADMIN_TOKEN = 0x07: admin_tokens,
    LAYOUT = 0x08: layouts,
    STAGED_ROLE = 0x09: staged_roles,
    STAGED_PARAMETERS = 0x0a: staged_parameters,
    INCARNATION = 0x0b: incarnations,
    TRACKER = 0x0c: trackers,
    SKIPPED = 0x0d: skipped,
    CLUSTER_SECRET = 0x0e: secrets,
    CLOSING = 0x0f: closing,
    QUOTAS = 0x10: quotas,
    PROVISIONED = 0x11: provisioned,
    VOTER_VERSION = 0x12: voter_version,
    LAYOUT_SIGNATURE = 0x13: layout_signatures,
    CANCELLED = 0x14: cancelled,
    IMPORTED = 0x15: imported,
    IMPORT_REVISION = 0x16: import_revision,
    KEY_LIMITS = 0x17: key_limits,
    REVOKED_UP_TO = 0x18: revoked_up_to_ms,
    CLUSTER_FORMAT = 0x19: format,
    CLOCK_CORRECTION = 0x1a: clock_corrections,
    BACKUP_NODES = 0x1b: backup_nodes,
}

/// The last kind that this version knows.
const KIND_MAX: u8 = BACKUP_NODES;

/// Row kinds from here on are local to this node.
const LOCAL: u8 = 0x80;
const ACCEPTOR: u8 = LOCAL;
const POSITION: u8 = 0x81;

/// The row of what this node promised and accepted.
pub(super) fn acceptor_row(acceptor: &Acceptor) -> Row {
    (vec![ACCEPTOR], value(acceptor))
}

/// The row that records which decrees this node holds.
pub(super) fn position_row(position: DecreePosition) -> Row {
    (vec![POSITION], [&[FORMAT][..], &position.encode()].concat())
}

/// Whether a row is local to this node.
pub(super) fn is_local(key: &[u8]) -> bool {
    key.first().is_some_and(|kind| *kind >= LOCAL)
}

/// Whether only decrees write a row. Nodes write the other rows themselves and spread them by
/// gossip.
pub(super) fn is_decreed(key: &[u8]) -> bool {
    !matches!(
        key,
        [] | [CLUSTER_SECRET | INCARNATION | TRACKER | LOCAL.., ..] | [REVOKED_UP_TO, 0]
    )
}

/// Whether nodes without a role may see a row: the layout, the progress of its changes, and the
/// format version.
pub(super) fn is_public(key: &[u8]) -> bool {
    const PUBLIC: [u8; 9] = [
        LAYOUT,
        LAYOUT_SIGNATURE,
        STAGED_ROLE,
        STAGED_PARAMETERS,
        INCARNATION,
        TRACKER,
        SKIPPED,
        VOTER_VERSION,
        CLUSTER_FORMAT,
    ];
    key.first().is_some_and(|kind| PUBLIC.contains(kind))
}

/// Whether a row can exist before the first layout.
pub(super) fn is_kept_before_layout(key: &[u8]) -> bool {
    matches!(
        key.first(),
        Some(&(STAGED_ROLE | STAGED_PARAMETERS | CLUSTER_SECRET))
    )
}

impl ControlState {
    /// Reads what [`ControlState::to_rows`] wrote.
    ///
    /// Local rows are skipped.
    ///
    /// # Errors
    /// [`RowError`] names the row.
    pub fn from_rows(rows: &[Row]) -> Result<ControlState, RowError> {
        let mut state = ControlState::default();
        for (key, value) in rows
            .iter()
            .filter(|(key, value)| !is_local(key) && !value.is_empty())
        {
            state.read_row(key, value)?;
        }
        Ok(state)
    }

    /// Decodes a peer's rows, and skips those that this version cannot decode.
    pub fn from_peer(rows: &[Row]) -> ControlState {
        let mut state = ControlState::default();
        for (key, value) in rows.iter().filter(|(key, _)| !is_local(key)) {
            // A row that cannot be decoded changes nothing, because it is inserted only after
            // decoding.
            let _ = state.read_row(key, value);
        }
        state
    }

    fn read_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), RowError> {
        let corrupt = || RowError::Corrupt {
            key_hex: hex::encode(key),
        };
        let newer = || RowError::Newer {
            key_hex: hex::encode(key),
        };
        let (kind, id) = key.split_first().ok_or_else(corrupt)?;
        let (format, body) = value.split_first().ok_or_else(corrupt)?;
        if *format != FORMAT || *kind > KIND_MAX {
            return Err(newer());
        }
        self.read_entity(*kind, id, body).ok_or_else(corrupt)
    }

    fn read_entity(&mut self, kind: u8, id: &[u8], body: &[u8]) -> Option<()> {
        let is_sound = match kind {
            LAYOUT => read::<LayoutVersion>(body).is_some_and(|version| {
                read(id) == Some(version.number) && version.assignment.is_sound()
            }),
            TRACKER => read::<Tracker>(body).is_some_and(|tracker| {
                tracker
                    .synced
                    .keys()
                    .all(|version| *version > tracker.retired)
            }),
            _ => true,
        };
        is_sound.then(|| self.read_field(kind, id, body))?
    }
}

/// A field of [`ControlState`], as rows. Their keys lack the kind here.
trait Field {
    fn rows(&self) -> impl Iterator<Item = Row>;

    fn row(&self, id: &[u8]) -> Option<Vec<u8>> {
        self.rows()
            .find(|(own, _)| own == id)
            .map(|(_, value)| value)
    }

    fn read(&mut self, id: &[u8], body: &[u8]) -> Option<()>;

    /// See [`ControlState::gain`].
    fn gain(&self, other: &Self) -> Self;
}

impl<K, V> Field for BTreeMap<K, V>
where
    K: Clone + Ord + Serialize + DeserializeOwned,
    V: Clone + Merge + PartialEq + Serialize + DeserializeOwned,
{
    fn rows(&self) -> impl Iterator<Item = Row> {
        self.iter()
            .map(|(id, entity)| (encode(id, Vec::new()), value(entity)))
    }

    fn row(&self, id: &[u8]) -> Option<Vec<u8>> {
        self.get(&read::<K>(id)?).map(value)
    }

    fn read(&mut self, id: &[u8], body: &[u8]) -> Option<()> {
        self.insert(read(id)?, read(body)?);
        Some(())
    }

    fn gain(&self, other: &Self) -> Self {
        let gained = |(id, theirs): (&K, &V)| {
            let entity = self
                .get(id)
                .map_or_else(|| Some(theirs.clone()), |mine| changed(mine, theirs))?;
            Some((id.clone(), entity))
        };
        other.iter().filter_map(gained).collect()
    }
}

impl<K: Clone + Ord + Serialize + DeserializeOwned> Field for BTreeSet<K> {
    fn rows(&self) -> impl Iterator<Item = Row> {
        self.iter().map(|id| (encode(id, Vec::new()), value(&())))
    }

    fn row(&self, id: &[u8]) -> Option<Vec<u8>> {
        self.contains(&read::<K>(id)?).then(|| value(&()))
    }

    fn read(&mut self, id: &[u8], body: &[u8]) -> Option<()> {
        self.insert(read::<()>(body).and(read(id))?);
        Some(())
    }

    fn gain(&self, other: &Self) -> Self {
        other - self
    }
}

trait SingleValue: Clone + Default + Merge + PartialEq + Serialize + DeserializeOwned {}
impl SingleValue for u64 {}
impl SingleValue for ClusterFormat {}
impl<T: Clone + Ord + Serialize + DeserializeOwned> SingleValue for Option<Latest<T>> {}

impl<T: SingleValue> Field for T {
    fn rows(&self) -> impl Iterator<Item = Row> {
        (*self != T::default())
            .then(|| (Vec::new(), value(self)))
            .into_iter()
    }

    fn read(&mut self, id: &[u8], body: &[u8]) -> Option<()> {
        id.is_empty()
            .then_some(read(body)?)
            .map(|single| self.merge_with(&single))
    }

    fn gain(&self, other: &T) -> T {
        changed(self, other).unwrap_or_default()
    }
}

impl Field for Secrets {
    fn rows(&self) -> impl Iterator<Item = Row> {
        self.iter()
            .map(|secret| (secret_name(secret).to_vec(), value(secret)))
    }

    fn read(&mut self, _: &[u8], body: &[u8]) -> Option<()> {
        read(body).map(|secret| self.merge_with(&Secrets::from_iter([secret])))
    }

    fn gain(&self, other: &Secrets) -> Secrets {
        changed(self, other).unwrap_or_default().without(self)
    }
}

/// The merge of the two, unless that is `mine`.
fn changed<T: Clone + Merge + PartialEq>(mine: &T, theirs: &T) -> Option<T> {
    let mut merged = theirs.clone();
    merged.merge_with(mine);
    (merged != *mine).then_some(merged)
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

fn local_row<T>(
    rows: &[Row],
    kind: u8,
    read: impl Fn(&[u8]) -> Option<T>,
) -> Result<Option<T>, RowError> {
    let Some((key, value)) = rows.iter().find(|(key, _)| key == &[kind]) else {
        return Ok(None);
    };
    let corrupt = || RowError::Corrupt {
        key_hex: hex::encode(key),
    };
    let (format, body) = value.split_first().ok_or_else(corrupt)?;
    if *format != FORMAT {
        return Err(RowError::Newer {
            key_hex: hex::encode(key),
        });
    }
    read(body).map(Some).ok_or_else(corrupt)
}

fn encode(part: &impl Serialize, before: Vec<u8>) -> Vec<u8> {
    postcard::to_extend(part, before)
        .expect("a vector takes every byte, and every map and sequence knows its length")
}

fn value(entity: &impl Serialize) -> Vec<u8> {
    encode(entity, vec![FORMAT])
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Option<T> {
    match postcard::take_from_bytes(body) {
        Ok((entity, [])) => Some(entity),
        Ok(_) | Err(_) => None,
    }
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
        Some(DecreePosition {
            cluster,
            decided: u64::from_be_bytes(decided.try_into().ok()?),
        })
    }
}
