//! The keys that a device knows, and the encryption of values with them.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use ring::hmac;

use super::KeyError;
use super::cipher::{Bytes, Cipher, KeyId, derive, key_id_of};
use super::contents::Contents;
use super::secret::{Role, Secret};
use super::update::{Change, RingUpdate};
use crate::engine::Host;

/// The end of the key of the partition that contains a key ring.
pub const RING_PARTITION: &str = "~keys";

/// The number of derived keys that a ring keeps. If exceeded, all are derived again when needed.
const CIPHERS_MAX: usize = 1024;
/// The length of a keyed name. 128 bits make collisions negligible.
const NAME_BYTES: usize = 16;

/// The keys of one user or group. Clones share their keys.
///
/// A new value has no keys. It gets them from the server through [`KeyRing::update`], and from the
/// file of a local copy that is opened with it.
#[derive(Clone)]
pub struct KeyRing(Arc<Shared>);

struct Shared {
    partition_key: String,
    context: String,
    role: Role,
    known: Mutex<Known>,
}

pub(super) struct Known {
    pub secret: Secret,
    pub contents: Contents,
    /// The derived keys, by their data keys and partition keys. The id alone is not enough, because a trusted key may
    /// replace a distrusted key.
    ciphers: HashMap<(KeyId, Bytes<32>, String), Arc<Cipher>>,
    hosts: Vec<Weak<dyn Host>>,
}

impl KeyRing {
    /// Prepares the ring in the partition `{prefix}~keys`. `secret` is a recovery code or an
    /// invitation. Values are bound to `context`, which defaults to the name of the bucket.
    ///
    /// # Errors
    /// [`KeyError::MistypedSecret`].
    pub fn new(
        bucket: &str,
        prefix: &str,
        secret: &str,
        context: Option<&str>,
    ) -> Result<Self, KeyError> {
        let (secret, role) = Secret::parse(secret)?;
        Ok(Self(Arc::new(Shared {
            partition_key: format!("{prefix}{RING_PARTITION}"),
            context: context.unwrap_or(bucket).to_owned(),
            role,
            known: Mutex::new(Known {
                secret,
                contents: Contents::default(),
                ciphers: HashMap::new(),
                hosts: Vec::new(),
            }),
        })))
    }

    /// Returns a new random recovery code.
    pub fn new_secret() -> String {
        Secret::random().text(Role::Owner)
    }

    /// Returns the recovery code or invitation that opens this ring.
    pub fn secret(&self) -> String {
        self.known().secret.text(self.role())
    }

    /// Returns the key of the partition that contains the ring.
    pub fn partition_key(&self) -> &str {
        &self.0.partition_key
    }

    /// Returns the prefix of the partitions that the ring is meant for.
    pub(crate) fn prefix(&self) -> &str {
        let key = self.partition_key();
        &key[..key.len() - RING_PARTITION.len()]
    }

    /// Begins to read the stored ring, and to apply `change` to it.
    ///
    /// # Errors
    /// [`KeyError::NotOwner`], or [`KeyError::MistypedSecret`] for a new recovery code.
    pub fn update(&self, change: Change) -> Result<RingUpdate, KeyError> {
        RingUpdate::new(self.clone(), change)
    }

    /// Returns the names of the current members, in order.
    ///
    /// # Errors
    /// [`KeyError::NotOwner`].
    pub fn members(&self) -> Result<Vec<String>, KeyError> {
        self.check_owner()?;
        let known = self.known();
        let names: BTreeSet<&str> = known
            .contents
            .current_members()
            .map(|(_, name)| name)
            .collect();
        Ok(names.into_iter().map(str::to_owned).collect())
    }

    /// Returns the secret of a member after [`Change::Invite`].
    ///
    /// # Errors
    /// [`KeyError::UnknownMember`].
    pub fn invitation(&self, member: &str) -> Result<String, KeyError> {
        let secret = self.known().contents.invitation_of(member);
        let secret = secret.ok_or_else(|| KeyError::UnknownMember(member.to_owned()))?;
        Ok(secret.text(Role::Member))
    }

    /// Returns a keyed hash of `text` in 32 hex digits, for use in a sort key or partition key. It
    /// is the same for all members, and after every rotation.
    ///
    /// # Errors
    /// [`KeyError::NoKeyRing`] if the ring has no keys yet.
    pub fn name(&self, text: &str) -> Result<String, KeyError> {
        let (_, first) = self
            .known()
            .contents
            .first_key()
            .ok_or(KeyError::NoKeyRing)?;
        let key = hmac::Key::new(hmac::HMAC_SHA256, &derive(&first.key.0, &["troupe name"]));
        Ok(hex::encode(
            &hmac::sign(&key, text.as_bytes()).as_ref()[..NAME_BYTES],
        ))
    }

    /// Encrypts a value for one item, with the newest known key.
    ///
    /// # Errors
    /// [`KeyError::NoKeyRing`] if the ring has no keys yet.
    pub fn seal(
        &self,
        partition_key: &str,
        sort_key: &str,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, KeyError> {
        let (id, _) = self
            .known()
            .contents
            .newest_key()
            .ok_or(KeyError::NoKeyRing)?;
        Ok(self.cipher(id, partition_key)?.seal(sort_key, plaintext))
    }

    /// Decrypts a value of one item.
    ///
    /// # Errors
    /// [`KeyError::UnknownKey`] or [`KeyError::Unreadable`].
    pub fn unseal(
        &self,
        partition_key: &str,
        sort_key: &str,
        value: &[u8],
    ) -> Result<Vec<u8>, KeyError> {
        let id = key_id_of(value).ok_or(KeyError::Unreadable)?;
        self.cipher(id, partition_key)?.unseal(sort_key, value)
    }

    /// Returns a number that grows with the known keys. Only then can an unreadable value become readable.
    pub(crate) fn key_version(&self) -> usize {
        self.known().contents.key_version()
    }

    /// Returns a number that grows with the ring's contents.
    pub(crate) fn size(&self) -> usize {
        let contents = &self.known().contents;
        contents.key_version() + contents.members.len() + contents.revoked.len()
    }

    /// Returns whether `value` names a key that the ring lacks.
    pub(crate) fn lacks_key_of(&self, value: &[u8]) -> bool {
        key_id_of(value).is_some_and(|id| !self.known().contents.keys.contains_key(&id))
    }

    /// Adds the keys of the sealed rings that a file has saved. Returns whether the file has the whole ring.
    pub(crate) fn load(&self, saved: impl AsRef<[Vec<u8>]>) -> bool {
        let (current, _) = self.absorb(saved.as_ref());
        current == self.known().contents
    }

    /// Returns the sealed rings with which a file replaces the rings that it has `saved`. Those of other secrets stay.
    pub(crate) fn saved_with(&self, mut saved: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        self.absorb(&saved);
        let known = self.known();
        saved.retain(|ring| self.unseal_ring(known.secret, ring).is_none());
        saved.push(self.seal_ring(known.secret, self.role(), &known.contents));
        saved
    }

    /// Wakes the driver of a local copy after each update that makes the ring grow, so that the ring is saved.
    pub(crate) fn wake_on_growth(&self, host: &Arc<dyn Host>) {
        let mut known = self.known();
        known.hosts.retain(|host| host.strong_count() > 0);
        known.hosts.push(Arc::downgrade(host));
    }

    pub(super) fn wake_hosts(&self) {
        let hosts = self.known().hosts.clone();
        for host in hosts.iter().filter_map(Weak::upgrade) {
            host.wake();
        }
    }

    /// Adds the keys of the sealed `rings` that the secret opens. Returns the union of those that
    /// the current secret has sealed, and whether all could be opened.
    pub(super) fn absorb(&self, rings: &[Vec<u8>]) -> (Contents, bool) {
        let mut known = self.known();
        let mut current = Contents::default();
        let mut others = Vec::new();
        for ring in rings {
            match self.unseal_ring(known.secret, ring) {
                Some(contents) => current.merge(&contents),
                None => others.push(ring),
            }
        }
        known.contents.merge(&current);

        let mut are_all_open = true;
        for ring in others {
            let Contents {
                revoked, members, ..
            } = &known.contents;
            let mut former_codes = revoked
                .iter()
                .filter(|secret| !members.contains_key(secret));
            match former_codes.find_map(|code| self.unseal_ring(*code, ring)) {
                Some(contents) => known.contents.merge(&contents.distrusted()),
                None => are_all_open = false,
            }
        }
        (current, are_all_open)
    }

    pub(super) fn seal_ring(&self, secret: Secret, role: Role, contents: &Contents) -> Vec<u8> {
        let json = serde_json::to_vec(contents).expect("all keys of the maps are strings");
        secret
            .cipher(&self.0.context, self.partition_key())
            .seal(&secret.sort_key(role), &json)
    }

    pub(super) fn unseal_ring(&self, secret: Secret, ring: &[u8]) -> Option<Contents> {
        let cipher = secret.cipher(&self.0.context, self.partition_key());
        let json = cipher.unseal(&secret.sort_key(self.role()), ring).ok()?;
        serde_json::from_slice(&json)
            .ok()
            .filter(Contents::is_valid)
    }

    pub(super) fn role(&self) -> Role {
        self.0.role
    }

    pub(super) fn check_owner(&self) -> Result<(), KeyError> {
        match self.role() {
            Role::Owner => Ok(()),
            Role::Member => Err(KeyError::NotOwner),
        }
    }

    pub(super) fn known(&self) -> MutexGuard<'_, Known> {
        self.0.known.lock()
    }

    fn cipher(&self, id: KeyId, partition_key: &str) -> Result<Arc<Cipher>, KeyError> {
        let mut known = self.known();
        let data_key = known
            .contents
            .keys
            .get(&id)
            .ok_or(KeyError::UnknownKey)?
            .key;
        if known.ciphers.len() >= CIPHERS_MAX {
            known.ciphers.clear();
        }
        let derived = || Arc::new(Cipher::new(id, &data_key.0, &self.0.context, partition_key));
        Ok(Arc::clone(
            known
                .ciphers
                .entry((id, data_key, partition_key.to_owned()))
                .or_insert_with(derived),
        ))
    }
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("KeyRing")
            .field("partition_key", &self.partition_key())
            .finish_non_exhaustive()
    }
}
