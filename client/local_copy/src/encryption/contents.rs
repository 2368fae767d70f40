//! What a key ring contains, in the JSON that is sealed and stored. Contents only grow, so two
//! versions of a ring merge by their union.
//!
//! ```json
//! {"keys": {"ID": {"generation": 1, "key": "HEX"}}, "members": {"SECRET": "bob"}, "revoked": ["SECRET"]}
//! ```

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::cipher::{Bytes, KeyId};
use super::secret::Secret;

/// The maximum number of current members. One transaction writes all their copies of the ring, and
/// its 16 MiB then leave room for about 700 keys.
pub(super) const MEMBERS_MAX: usize = 200;

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Contents {
    pub keys: BTreeMap<KeyId, DataKey>,
    /// The name of each member who was ever invited, by the secret of the invitation.
    pub members: BTreeMap<Secret, String>,
    /// The invitations that have ended, and the former recovery codes.
    pub revoked: BTreeSet<Secret>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DataKey {
    /// New values use the key with the highest generation. A key of generation 0 only decrypts.
    pub generation: usize,
    pub key: Bytes<32>,
}

impl Contents {
    /// Returns whether no generation exceeds the number of keys. Otherwise a thief of the recovery
    /// code could add a key with a generation that no later key can exceed.
    pub(super) fn is_valid(&self) -> bool {
        self.keys
            .values()
            .all(|key| key.generation <= self.keys.len())
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (id, key) in &other.keys {
            let own = self.keys.entry(*id).or_insert(*key);
            // A thief may have chosen the bytes of a distrusted key.
            if own.generation == 0 && key.generation > 0 {
                *own = *key;
            }
            own.generation = own.generation.max(key.generation);
        }
        self.members.extend(other.members.clone());
        self.revoked.extend(&other.revoked);
    }

    /// Returns what may be taken from a ring that a former recovery code has sealed. A thief may
    /// have written that ring, so its keys only decrypt, and its members are ignored.
    pub(super) fn distrusted(mut self) -> Self {
        for key in self.keys.values_mut() {
            key.generation = 0;
        }
        Self {
            keys: self.keys,
            ..Self::default()
        }
    }

    /// Returns the ring as members get it, without the secrets.
    pub(super) fn for_members(&self) -> Self {
        Self {
            keys: self.keys.clone(),
            ..Self::default()
        }
    }

    pub(super) fn add_key(&mut self) {
        let generation = self.newest_key().map_or(0, |(_, key)| key.generation) + 1;
        self.keys.insert(
            Bytes::random(),
            DataKey {
                generation,
                key: Bytes::random(),
            },
        );
    }

    pub(super) fn newest_key(&self) -> Option<(KeyId, DataKey)> {
        self.trusted_keys()
            .max_by_key(|(id, key)| (key.generation, *id))
    }

    pub(super) fn first_key(&self) -> Option<(KeyId, DataKey)> {
        self.trusted_keys()
            .min_by_key(|(id, key)| (key.generation, *id))
    }

    /// Returns the secrets and names of the members whose invitations have not ended.
    pub(super) fn current_members(&self) -> impl Iterator<Item = (Secret, &str)> {
        let members = self
            .members
            .iter()
            .map(|(secret, name)| (*secret, name.as_str()));
        members.filter(|(secret, _)| !self.revoked.contains(secret))
    }

    pub(super) fn invitation_of(&self, member: &str) -> Option<Secret> {
        self.current_members()
            .find(|(_, name)| *name == member)
            .map(|(secret, _)| secret)
    }

    /// Returns a number that grows when a key is added, and when a trusted key replaces a distrusted key.
    pub(super) fn key_version(&self) -> usize {
        self.keys.len() + self.trusted_keys().count()
    }

    fn trusted_keys(&self) -> impl Iterator<Item = (KeyId, DataKey)> {
        self.keys
            .iter()
            .map(|(id, key)| (*id, *key))
            .filter(|(_, key)| key.generation > 0)
    }
}
