//! Claims: the checks that allow only one cluster, with one key, to add backups to a repository.
//!
//! Without these checks, the empty cluster that replaces a lost cluster would write newer, empty
//! backups on top of the backups that it is about to restore. A configuration mistake could also
//! produce backups that the operator's private key cannot decrypt.
//!
//! The `repository` object identifies the cluster and the key. Every manifest does too, so losing
//! that one object does not let another cluster claim the repository.
//!
//! The key can change during a backup run. A run therefore reads `repository` again before each
//! upload of items, access keys or a manifest.

use super::names::Name;
use super::object::{KeyUsed, ObjectOrigin};
use super::{Repository, intact};
use crate::error::BackupError;
use futures_util::TryStreamExt;
use troupe_base::ids::ClusterId;

/// What a cluster may do to a repository when it claims it, in addition to adding backups. By
/// default, nothing.
#[derive(Clone, Copy, Default)]
pub(crate) struct ClaimRights {
    /// Whether the claim may initialize a new repository if the location contains none.
    pub(crate) may_begin: bool,
    /// Whether the claim may switch the repository to a different encryption key.
    pub(crate) may_change_key: bool,
}

/// The state of the `repository` object after a successful claim, which determines whether and when
/// the object must be written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Marker {
    Current,
    /// The `repository` object is missing or damaged, or the repository is getting its first key.
    /// The object must be written before the backup.
    Lacking,
    /// The `repository` object still identifies the old key. It must be rewritten only after the
    /// backup, so that a failed backup does not lock out writers with the old key.
    OfOldKey,
}

impl Repository {
    /// Checks that `cluster` may add backups to the repository with the configured recipient, and
    /// returns whether the `repository` object must be written. May create the repository's
    /// directory, but writes no object.
    pub(crate) async fn check_claim(
        &self,
        cluster: ClusterId,
        rights: ClaimRights,
    ) -> Result<Marker, BackupError> {
        self.location.prepare(rights.may_begin)?;
        self.cluster.set(Some(cluster));

        let marked = self.origin(Name::Repository).await;
        let is_marked = marked.is_ok();
        let origin = match marked {
            Ok(origin) => Some(origin),
            Err(BackupError::Missing(_)) => self.origin_of_backups().await?,
            // If there are no backups next to the damaged file, it may be an unrelated file that
            // must not be overwritten.
            Err(damaged @ BackupError::Damaged(_)) => {
                Some(self.origin_of_backups().await?.ok_or(damaged)?)
            }
            Err(error) => return Err(error),
        };

        let location = self.location.to_string();
        let key = match origin {
            Some(origin) if origin.cluster == cluster => origin.key,
            Some(_) => return Err(BackupError::OtherCluster(location)),
            None if rights.may_begin => KeyUsed::None,
            None => return Err(BackupError::Vanished(location)),
        };

        if self.recipient.is_none() {
            self.check_plaintext(key).await?;
        } else if key == KeyUsed::Other && !rights.may_change_key {
            return Err(BackupError::OtherKey(location));
        }

        let is_encrypted = self.recipient.is_some();
        let marker = match key {
            _ if !is_marked => Marker::Lacking,
            KeyUsed::None if is_encrypted => Marker::Lacking,
            KeyUsed::Other if is_encrypted => Marker::OfOldKey,
            _ => Marker::Current,
        };
        self.is_changing_key.set(marker == Marker::OfOldKey);
        Ok(marker)
    }

    /// Checks that the `repository` object still identifies the cluster and the key that this
    /// process has claimed the repository with. Success proves that all data that the caller has
    /// read so far predates any key change.
    pub(crate) async fn confirm_claim(&self) -> Result<(), BackupError> {
        let origin = self.origin(Name::Repository).await?;
        let location = self.location.to_string();
        if Some(origin.cluster) != self.cluster.get() {
            return Err(BackupError::OtherCluster(location));
        }

        match (origin.key, self.recipient.is_some()) {
            (KeyUsed::None, false) | (KeyUsed::Own, _) => Ok(()),
            (KeyUsed::Other, true) if self.is_changing_key.get() => Ok(()),
            (KeyUsed::Other, true) => Err(BackupError::OtherKey(location)),
            (KeyUsed::Other, false) => Err(BackupError::WouldBePlaintext),
            // The `repository` object was replaced by an older version, which would allow plaintext
            // backups. The next claim rewrites it.
            (KeyUsed::None, true) => Err(BackupError::NotAuthentic(Name::Repository.to_string())),
        }
    }

    /// Writes the `repository` object, which records the cluster and the key that this process has
    /// claimed the repository with.
    pub(crate) async fn mark(&self) -> Result<(), BackupError> {
        self.put(Name::Repository, &()).await?;
        self.is_changing_key.set(false);
        Ok(())
    }

    /// Checks that an unencrypted backup may be written. Fails with `BackupError::WouldBePlaintext`
    /// if the repository was `claimed` with a key, or if its newest backup has a key.
    ///
    /// This prevents a forgotten option from storing plaintext items in an encrypted repository,
    /// even if no backup with the key has been completed yet.
    async fn check_plaintext(&self, claimed: KeyUsed) -> Result<(), BackupError> {
        if claimed != KeyUsed::None {
            return Err(BackupError::WouldBePlaintext);
        }
        match self.origin_of_backups().await? {
            Some(newest) if newest.key != KeyUsed::None => Err(BackupError::WouldBePlaintext),
            _ => Ok(()),
        }
    }

    /// Returns the cluster and the key that wrote the newest intact manifest, or `None` if there is
    /// no intact manifest.
    async fn origin_of_backups(&self) -> Result<Option<ObjectOrigin>, BackupError> {
        let mut manifests = self.manifests();
        while let Some(manifest) = manifests.try_next().await? {
            if let Some(origin) = intact(self.origin(Name::Manifest(manifest)).await)? {
                return Ok(Some(origin));
            }
        }
        Ok(None)
    }

    async fn origin(&self, name: Name) -> Result<ObjectOrigin, BackupError> {
        let object = self.download(name).await?;
        self.intact_body(name, &object).map(|(origin, _)| origin)
    }
}
