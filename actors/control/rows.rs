//! The storage format of the control plane, which has one row per entity.
//!
//! ```text
//! key                                value: format (1) ‖ postcard of
//! kind ‖ postcard of the id          the entity: `kinds!` below names the field of `ControlState` for each kind
//! 0e ‖ SHA-256 of the secret[8]      ClusterSecret
//! 80                                 Acceptor: local, never sent
//! 81                                 cluster id[32] or zeros ‖ u64 BE: the cluster, and the last decree that this node applied
//! 82                                 NodeId: the node that owns this store
//! ```
//!
//! The row of a set member contains only the format byte. The row of a single-valued field has no
//! id, and is omitted while the field has its default value. `names/key_id.rs` describes the
//! encoding of an access key id. A row with an empty value was deleted, and is treated as missing.

use super::decree::Acceptor;
use super::entities::{ClusterFormat, ClusterSecret, Secrets};
use super::merge::{Latest, Merge};
use super::state::ControlState;
use crate::layout::{LayoutVersion, Tracker};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{ClusterId, NodeId};
use troupe_store::DAMAGE_ADVICE;

/// A row's key and value.
pub type Row = (Vec<u8>, Vec<u8>);

/// A stored control-plane row cannot be decoded. The node must not start, because it would behave
/// as if the row's entity had never existed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RowError {
    #[error("row {key_hex} of the control plane was written by a newer version of Troupe")]
    Newer { key_hex: String },
    /// The row's key or value is malformed.
    #[error("row {key_hex} of the control plane is corrupt: {DAMAGE_ADVICE}")]
    Corrupt { key_hex: String },
}

/// The format byte at the start of every row's value. There is only one format so far.
const FORMAT: u8 = 1;

/// Defines a row kind constant for each field of [`ControlState`], and generates the code that
/// merges, compares, encodes and decodes all fields.
macro_rules! kinds {
    ($($name:ident = $kind:literal: $field:ident,)*) => {
        $(const $name: u8 = $kind;)*

        impl ControlState {
            /// Returns a delta with the entities that merging `other` into `self` would change,
            /// with their merged values. Only the rows of this delta need to be persisted.
            pub fn gain(&self, other: &ControlState) -> ControlState {
                ControlState { $($field: self.$field.gain(&other.$field),)* }
            }

            /// The rows of every entity in this state or delta.
            pub fn to_rows(&self) -> Vec<Row> {
                let mut rows = Vec::new();
                $(rows.extend(self.$field.rows().map(|(id, value)| ([&[$name], &id[..]].concat(), value)));)*
                rows
            }

            /// Returns the encoded value of the row with `key`, or `None` if this state does not
            /// contain that entity.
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

/// The highest kind of replicated row that this build knows.
const KIND_MAX: u8 = BACKUP_NODES;

/// The first kind of node-local row. Rows of this kind and above are never sent to peers.
const LOCAL: u8 = 0x80;
const ACCEPTOR: u8 = LOCAL;
const POSITION: u8 = 0x81;
const OWNER: u8 = 0x82;

/// Encodes the node-local row that stores this node's Paxos promise and accepted proposal.
pub(super) fn acceptor_row(acceptor: &Acceptor) -> Row {
    (vec![ACCEPTOR], value(acceptor))
}

/// Encodes the node-local row that stores the cluster id and the number of the last applied decree.
pub(super) fn position_row(position: DecreePosition) -> Row {
    (vec![POSITION], [&[FORMAT][..], &position.encode()].concat())
}

/// Encodes the node-local row that stores the id of the node that owns the store.
pub(super) fn owner_row(node: NodeId) -> Row {
    (vec![OWNER], value(&node))
}

/// Decodes the id of the node that owns the store. Returns `None` if `rows` have no such row.
pub(super) fn read_owner(rows: &[Row]) -> Result<Option<NodeId>, RowError> {
    local_row(rows, OWNER, read)
}

/// Whether a row is local to this node.
pub(super) fn is_local(key: &[u8]) -> bool {
    key.first().is_some_and(|kind| *kind >= LOCAL)
}

/// Returns whether the row with `key` is changed only by consensus (decrees). Nodes write the other
/// rows on their own, and either gossip them or keep them local.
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

/// Returns whether the row with `key` may exist before the first layout is applied. Only staged
/// layout changes and cluster secrets may.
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

/// The conversion between a field of [`ControlState`] and its rows. The row keys in this trait do
/// not include the leading kind byte.
trait Field {
    fn rows(&self) -> impl Iterator<Item = Row>;

    fn row(&self, id: &[u8]) -> Option<Vec<u8>> {
        self.rows()
            .find(|(own, _)| own == id)
            .map(|(_, value)| value)
    }

    fn read(&mut self, id: &[u8], body: &[u8]) -> Option<()>;

    /// Returns the entries that merging `other` into this field would change, with their merged
    /// values. See [`ControlState::gain`].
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

/// Returns the result of merging `mine` and `theirs`, or `None` if the result equals `mine`.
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

/// Finds and decodes the row that stores the cluster id and the number of the last applied decree.
/// Returns the default position if there is no such row.
///
/// # Errors
/// [`RowError`] if the row cannot be decoded.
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

fn encode(part: &impl Serialize, mut bytes: Vec<u8>) -> Vec<u8> {
    postcard::to_extend(part, &mut bytes).expect("every map and sequence knows its length");
    bytes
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

/// The cluster that a node belongs to, and the number of the last decree (a change agreed by Paxos)
/// that it has applied. Persisted atomically with the decree's rows.
///
/// ```text
/// cluster id[32], zeros for none ‖ decided u64 BE        always 40 bytes: fits in a full store
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct DecreePosition {
    /// The cluster that the node belongs to.
    pub(super) cluster: Option<ClusterId>,
    /// The number of the last applied decree. The node has stored the rows of all decrees up to
    /// this number.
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
