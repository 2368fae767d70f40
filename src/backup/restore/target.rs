//! Which bucket of the cluster receives a bucket of the backup.
//!
//! A new bucket is filled first, and gets its permissions and names last, so no application sees it
//! half restored. Its id follows from the backup, so that a restore that is run again finds it.

use crate::catalog::{BucketEntry, Catalog};
use crate::cluster::Cluster;
use crate::cluster::request::Request;
use crate::error::BackupError;
use troupe_base::ids::BucketId;

pub(super) struct Target {
    /// The settings of a new bucket, under the id that it has in the backup.
    pub(super) settings: BucketEntry,
    pub(super) state: TargetState,
    /// Whether it is made beside the original, and so must not take its id.
    is_copy: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TargetState {
    /// The bucket is in use.
    Existing(BucketId),
    /// An interrupted restore has created it. It `is_private` while no key has a permission on it.
    Unfinished {
        id: BucketId,
        is_private: bool,
    },
    Absent,
}

impl Target {
    /// `given` is the name or the id by which the operator has chosen `source`.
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

        // An id means one bucket, or what a restore has made in its place, but no namesake.
        let is_given_by_id = given.is_some_and(|given| {
            given.parse().ok() == Some(source.id)
                && !source.aliases.iter().any(|name| name == given)
        });
        if is_given_by_id && named.is_some_and(|named| target.ids().all(|id| id != named.id)) {
            return Err(BackupError::Refused(format!(
                "the name `{0}` of this bucket now belongs to another one: restore it beside that with --into, \
                 or into it with `--bucket {0}`",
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

    /// Creates the bucket if it is absent.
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

    /// The bucket without a global name that an earlier restore has created for this target.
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

    /// The ids to try, in order. The id of a deleted bucket is never used again.
    fn ids(&self) -> impl Iterator<Item = BucketId> + use<> {
        (!self.is_copy)
            .then_some(self.settings.id)
            .into_iter()
            .chain(self.settings.successors())
    }
}
