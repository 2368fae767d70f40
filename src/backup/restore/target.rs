//! Determines the bucket of the cluster into which a backed-up bucket is restored.
//!
//! A new bucket is filled first, and gets its permissions and aliases last, so that no application
//! sees it half restored. Its id is derived from the backup, so that a retried restore finds the
//! same bucket.

use crate::catalog::{BucketEntry, Catalog};
use crate::cluster::Cluster;
use crate::cluster::request::Request;
use crate::error::BackupError;
use troupe_base::ids::BucketId;

pub(super) struct Target {
    /// The settings to apply if the bucket is newly created. `settings.id` is the id in the backup,
    /// which can differ from the id in the cluster.
    pub(super) settings: BucketEntry,
    pub(super) state: TargetState,
    /// Whether the restore creates a separate copy of the bucket (`--into`), which must not use the
    /// original bucket's id.
    is_copy: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TargetState {
    /// The target bucket already exists and is in use.
    Existing(BucketId),
    /// The target bucket was created by an interrupted restore, and has no alias yet. `is_private`
    /// is set if no access key has a permission on it and its id differs from the id in the backup.
    Unfinished {
        id: BucketId,
        is_private: bool,
    },
    Absent,
}

impl Target {
    /// Determines the bucket into which `source` is restored, using `present`, the cluster's
    /// current catalog. `given` is the name or id with which the operator selected `source`, and
    /// `into` is the name of a new copy, if one was requested.
    ///
    /// Fails if `into` is already taken, or if the restore would unexpectedly write into a
    /// different bucket that now has the same name or id.
    pub(super) fn find(
        present: &Catalog,
        source: &BucketEntry,
        given: Option<&str>,
        into: Option<&str>,
    ) -> Result<Target, BackupError> {
        let settings = into.map_or_else(
            || source.clone(),
            |name| BucketEntry::new(source.id, name.to_owned()),
        );
        let mut target = Target {
            settings,
            state: TargetState::Absent,
            is_copy: into.is_some(),
        };

        let named = present.named(&target.settings.name());
        let original = present.bucket(source.id).filter(|_| into.is_none());
        if let Some((name, _)) = into.zip(named) {
            return Err(BackupError::NameTaken(name.to_owned()));
        }

        // An id selects the original bucket or a bucket that a restore recreated from it, but never
        // a different bucket with the same name.
        let is_given_by_id = given.is_some_and(|given| {
            given.parse().ok() == Some(source.id)
                && !source.aliases.iter().any(|name| name == given)
        });
        if is_given_by_id && named.is_some_and(|named| target.ids().all(|id| id != named.id)) {
            return Err(BackupError::Refused(format!(
                "the name `{0}` of this bucket now belongs to another one: restore into a new \
                 bucket with --into, or into the other bucket with `--bucket {0}`",
                source.name()
            )));
        }

        let is_unfinished =
            |bucket: &BucketEntry| bucket.may_be_unfinished() && !target.settings.is_nameless();
        let found = named
            .or(original)
            .or_else(|| target.created_earlier(present));
        target.state = match found {
            None => TargetState::Absent,
            Some(bucket) if is_unfinished(bucket) => TargetState::Unfinished {
                id: bucket.id,
                is_private: bucket.grants.is_empty() && bucket.id != source.id,
            },
            Some(_) if target.is_copy => TargetState::Absent,
            Some(bucket) if bucket.is_imported && !source.is_imported => {
                return Err(BackupError::Refused(format!(
                    "the id or the name of the bucket `{}` now belongs to one that Garage manages: restore it with --into",
                    source.name()
                )));
            }
            Some(bucket) => TargetState::Existing(bucket.id),
        };
        Ok(target)
    }

    pub(super) fn id(&self) -> Option<BucketId> {
        match self.state {
            TargetState::Existing(id) | TargetState::Unfinished { id, .. } => Some(id),
            TargetState::Absent => None,
        }
    }

    pub(super) fn is_new(&self) -> bool {
        !matches!(self.state, TargetState::Existing(_))
    }

    /// Returns the id of the target bucket, and creates the bucket first if it does not exist.
    pub(super) async fn open(
        &self,
        cluster: Cluster<'_>,
        present: &Catalog,
    ) -> Result<BucketId, BackupError> {
        if let Some(id) = self.id() {
            return Ok(id);
        }
        for id in self.ids().filter(|id| present.bucket(*id).is_none()) {
            if cluster.ask(Request::CreateBucket(id)).await? {
                return Ok(id);
            }
        }
        Err(BackupError::NameTaken(self.settings.name()))
    }

    /// Returns the bucket that an earlier restore created for this target, if it exists and has no
    /// global alias.
    fn created_earlier<'c>(&self, present: &'c Catalog) -> Option<&'c BucketEntry> {
        let candidates: Vec<_> = present
            .buckets
            .iter()
            .filter(|bucket| bucket.aliases.is_empty())
            .collect();
        if candidates.is_empty() {
            return None;
        }
        self.ids()
            .find_map(|id| candidates.iter().copied().find(|bucket| bucket.id == id))
    }

    /// Returns the candidate ids for the target bucket in the order to try them: the original id
    /// unless the target is a copy, and then derived ids. Several are needed because the id of a
    /// deleted bucket is never reused.
    fn ids(&self) -> impl Iterator<Item = BucketId> + use<> {
        (!self.is_copy)
            .then_some(self.settings.id)
            .into_iter()
            .chain(self.settings.successors())
    }
}
