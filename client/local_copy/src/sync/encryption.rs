//! Connects a local copy to its key ring. `client/encryption.md` explains the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use super::leader::Context;
use super::remote;
use super::session::Session;
use super::term::{Condition, Term};
use crate::encryption::{Change, KeyError, KeyRing};
use crate::file::disk::Disk;
use crate::file::state::Header;
use crate::rules::receipt::RECEIPT_PREFIX;
use crate::rules::record::{ItemWrite, Record, RemoteItem, Sibling};
use crate::rules::value::Value;
use crate::{Error, ErrorKind, Result, code, limits};

impl Context {
    pub(super) fn ring(&self) -> Option<&KeyRing> {
        self.copy.options.encryption.as_ref()
    }

    /// Saves the ring whenever it has grown. If that fails, nothing is sent before a later attempt has succeeded.
    pub(super) async fn keep_ring_saved(&self, ring: &KeyRing) -> Infallible {
        loop {
            let size = ring.size();
            save_ring(&self.disk, ring).ok();
            self.runtime.until(|| ring.size() != size).await;
        }
    }

    /// Returns the sort keys of the unreadable items, by their partition keys.
    pub(super) fn unreadable(&self) -> BTreeMap<String, BTreeSet<String>> {
        let mut keys = BTreeMap::<_, BTreeSet<_>>::new();
        for (key, error) in self.disk.status().refused.iter() {
            if error.code == code::UNREADABLE {
                keys.entry(key.partition_key.clone())
                    .or_default()
                    .insert(key.sort_key.clone());
            }
        }
        keys
    }

    fn has_unreadable(&self) -> bool {
        self.disk
            .status()
            .refused
            .iter()
            .any(|(_, error)| error.code == code::UNREADABLE)
    }
}

impl Term {
    /// Reads the server's ring, writes back what it lacks, and saves the result. Reports if the device cannot use the
    /// server's ring.
    pub(super) async fn read_ring(&self, ring: &KeyRing) -> Result<()> {
        ring.load(sealed_rings(&self.disk.header()));
        loop {
            if let Err(error) = self.refresh(ring).await {
                if [KeyError::WrongSecret.code(), KeyError::NoKeyRing.code()]
                    .contains(&error.code.as_str())
                {
                    let errors = vec![error.summary()];
                    self.report(
                        ring.partition_key(),
                        Condition {
                            errors,
                            is_following: true,
                            is_behind: false,
                        },
                    );
                }
                return Err(error);
            }

            // A new recovery code opens the saved ring only now, with the former codes from the server.
            let size = ring.size();
            ring.load(sealed_rings(&self.disk.header()));
            if ring.size() == size {
                self.withdraw(ring.partition_key());
                return save_ring(&self.disk, ring);
            }
        }
    }

    /// Reads the ring, but lets neither a failure nor a slow response hold up the receiver. `watch_ring` tries again.
    pub(super) async fn try_to_read_ring(&self, ring: &KeyRing) {
        self.runtime
            .timeout(limits::RING_WAIT_MAX, self.read_ring(ring))
            .await;
    }

    /// Reads the ring whenever the local copy has become live, because the server may have lost keys meanwhile. Reads it
    /// again from time to time while that fails or items are unreadable.
    pub(super) async fn watch_ring(&self, ring: &KeyRing) -> Infallible {
        let is_live = || self.is_live_apart_from(ring.partition_key());
        let lacks_keys = || self.is_reporting(ring.partition_key()) || self.has_unreadable();

        let mut pause = limits::PASSING_BACKOFF_MIN;
        loop {
            self.runtime.until(is_live).await;
            if self.read_ring(ring).await.is_ok() && !lacks_keys() {
                pause = limits::PASSING_BACKOFF_MIN;
                self.runtime.until(|| !is_live() || lacks_keys()).await;
            } else {
                self.runtime
                    .timeout(pause, self.runtime.until(|| !is_live()))
                    .await;
                pause = limits::PASSING_BACKOFF_MAX.min(pause * 2);
            }
        }
    }

    /// Wakes the partitions of a prefix that have unreadable items: at once, and whenever the ring has a new key.
    pub(super) async fn wake_unreadable(&self, ring: &KeyRing) -> Infallible {
        loop {
            let version = ring.key_version();
            for partition_key in self.unreadable().keys() {
                self.agenda.lock().wake(partition_key);
            }
            self.runtime.until(|| ring.key_version() != version).await;
        }
    }

    /// Serves the term of a process that has opened an encrypted file without its key ring, which only reports that.
    pub(super) async fn report_missing_key(&self) -> Infallible {
        let message =
            "this local copy is encrypted, so it syncs only if it is opened with `encryption`";
        let error = Error::new(ErrorKind::Denied, code::NEEDS_KEY, message);
        self.report(
            "",
            Condition {
                errors: vec![error.clone()],
                ..Condition::default()
            },
        );
        loop {
            self.back_off(&error, u32::MAX, self.disk.header().asked, || false)
                .await;
        }
    }

    async fn refresh(&self, ring: &KeyRing) -> Result<()> {
        let mut update = ring.update(Change::Refresh)?;
        while let Some(body) = update.request() {
            match remote::transact(&self.runtime, ring.partition_key(), body).await {
                Ok(response) => update.respond(200, &response.body)?,
                Err(error) if error.kind == ErrorKind::PreconditionFailed => {
                    update.respond(412, &[])?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl Session {
    /// Restarts the watch when new keys may open unreadable items, which the receiver then tries again.
    pub(super) async fn retry_unreadable(&self, ring: &KeyRing) -> Infallible {
        loop {
            let is_due = || {
                let flags = self.flags();
                flags.is_ready
                    && !flags.is_receiving
                    && flags.tried_key_version != ring.key_version()
            };
            self.term.runtime.until(is_due).await;
            if self.term.unreadable().contains_key(self.key()) {
                self.restart_watch();
            } else {
                self.flags().tried_key_version = ring.key_version();
            }
        }
    }
}

/// Gives `ring` the keys that the file has, and saves the ring if it has more.
pub(super) fn save_ring(disk: &Disk, ring: &KeyRing) -> Result<()> {
    if ring.load(sealed_rings(&disk.header())) {
        return Ok(());
    }
    disk.write(|step| {
        let rings = ring.saved_with(sealed_rings(&step.header));
        step.header.key_rings = Some(rings.into_iter().map(|ring| Value(ring.into())).collect());
        Ok(())
    })
}

/// Returns the writes of a batch with their values encrypted, except for the receipt.
pub(super) fn sealed(
    ring: &KeyRing,
    partition_key: &str,
    mut writes: Vec<ItemWrite>,
) -> Result<Vec<ItemWrite>> {
    for write in writes
        .iter_mut()
        .filter(|write| !write.key.starts_with(RECEIPT_PREFIX))
    {
        for value in &mut write.values {
            *value = Value(ring.seal(partition_key, &write.key, &value.0)?.into());
        }
    }
    Ok(writes)
}

/// Decrypts an item of the server. If any value is unreadable, returns the encrypted item with a list of such values.
pub(super) fn opened(
    ring: &KeyRing,
    partition_key: &str,
    sort_key: &str,
    item: RemoteItem,
) -> RemoteItem {
    let mut siblings = Vec::new();
    let mut unreadable = Vec::new();
    for (at, value) in item.values.iter().enumerate() {
        match ring.unseal(partition_key, sort_key, &value.0) {
            Ok(plaintext) => siblings.push(Sibling {
                value: Value(plaintext.into()),
                expires: item.expires[at],
                token: item.tokens.get(at).cloned(),
            }),
            Err(_) => unreadable.push(value.clone()),
        }
    }
    if unreadable.is_empty() {
        RemoteItem::new(siblings, item.etag)
    } else {
        RemoteItem { unreadable, ..item }
    }
}

/// Returns whether `ring` opens any of the values that were unreadable when `record` was stored.
pub(super) fn has_become_readable(ring: &KeyRing, partition_key: &str, record: &Record) -> bool {
    let mut values = record.unreadable.iter().flat_map(|item| &item.unreadable);
    values.any(|value| ring.unseal(partition_key, &record.key, &value.0).is_ok())
}

fn sealed_rings(header: &Header) -> Vec<Vec<u8>> {
    header
        .key_rings
        .iter()
        .flatten()
        .map(|ring| ring.0.to_vec())
        .collect()
}
