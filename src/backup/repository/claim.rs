//! Who may add backups to a repository: one cluster, with one key.
//!
//! Otherwise the empty cluster that replaces a lost one would bury the backups that it is about to
//! restore, and a slip in the settings would make backups that the key in the safe does not open.
//!
//! The object `repository` shows the cluster and the key. So does every manifest, so the loss of
//! that one object gives the repository to nobody else.
//!
//! The key can change while a run goes on. So a run reads `repository` again before each upload of
//! items, keys or a manifest.

use super::names::Name;
use super::object::{KeyUsed, ObjectOrigin};
use super::{Repository, intact};
use crate::error::BackupError;
use futures_util::TryStreamExt;
use troupe_base::ids::ClusterId;

/// What a claim may do besides adding backups. By default, nothing.
#[derive(Clone, Copy, Default)]
pub(crate) struct ClaimRights {
    /// Whether it may begin a repository where there is none.
    pub(crate) may_begin: bool,
    /// Whether its recipient may replace another one.
    pub(crate) may_change_key: bool,
}

/// What the object `repository` lacks after a claim was accepted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Marker {
    Current,
    /// It is lost, or the repository gets its first key. It is written before the backup.
    Lacking,
    /// It shows the old key. It is written after the backup, so one that fails locks nobody out.
    OfOldKey,
}

impl Repository {
    /// Checks that `cluster` may add backups with this recipient. It writes no object.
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
            // Without backups beside it, the file may be somebody else's.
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

    /// Checks that the object `repository` still shows the cluster and the key of the claim. If it
    /// does, then all that the caller has read so far is from before any change of the key.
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
            // It is an older copy, which would admit plain backups. The next claim writes it again.
            (KeyUsed::None, true) => Err(BackupError::NotAuthentic(Name::Repository.to_string())),
        }
    }

    /// Writes the object `repository`, with the cluster and the key of the claim.
    pub(crate) async fn mark(&self) -> Result<(), BackupError> {
        self.put(Name::Repository, &()).await?;
        self.is_changing_key.set(false);
        Ok(())
    }

    /// A forgotten option must not put plain items into a repository that was `claimed` with a key,
    /// even if no backup with that key was completed.
    async fn check_plaintext(&self, claimed: KeyUsed) -> Result<(), BackupError> {
        if claimed != KeyUsed::None {
            return Err(BackupError::WouldBePlaintext);
        }
        match self.origin_of_backups().await? {
            Some(newest) if newest.key != KeyUsed::None => Err(BackupError::WouldBePlaintext),
            _ => Ok(()),
        }
    }

    /// The origin of the newest manifest that is intact.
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
