//! Plans and restores access keys and permissions. Access that was revoked after the backup stays
//! revoked, unless [`super::RestoreOptions::restores_revoked_access`] is set.

use super::{Part, Restore};
use crate::catalog::{BucketEntry, Catalog, GrantEntry, KeyEntry};
use crate::cluster::request::Request;
use crate::error::BackupError;
use crate::record::BackupTime;
use crate::repository::intact;
use crate::repository::names::{Manifest, Name};
use crate::repository::order::PointInTime;
use futures_util::TryStreamExt;
use std::collections::BTreeSet;
use troupe_control::Permissions;

const SIGNED_OUT: &str = "Temporary credentials from before the restore are refused, in all buckets \
    of the keys that it restores.";

const NO_REVOKED_ACCESS: &str = "--restore-revoked-access has no effect: only a deleted bucket or a whole \
    cluster gets permissions from a backup. `troupe bucket allow` gives them.";

impl Restore<'_> {
    /// Determines the access keys and permissions to restore from `catalog`, the catalog of the
    /// backup `chosen`, and adds them to the report.
    pub(super) async fn plan_access(
        &mut self,
        mut catalog: Catalog,
        chosen: Manifest,
    ) -> Result<(), BackupError> {
        let options = self.options;
        // Keys and permissions are restored only with a whole cluster, or with a bucket that was
        // deleted.
        let is_recreated =
            options.into.is_none() && self.parts.iter().any(|part| part.target.is_new());
        if options.bucket.is_none() || is_recreated {
            if options.restores_revoked_access {
                self.warn_of_kept_expirations(&catalog.keys);
            } else {
                self.keep_revoked(&mut catalog, chosen).await?;
            }
            self.learn_issued_ahead().await?;
            let deleted = self.cluster.ask(Request::DeletedKeys).await?;
            self.plan_keys(catalog.keys, &deleted);
            self.plan_grants();
        } else if options.restores_revoked_access {
            self.report.warnings.push(NO_REVOKED_ACCESS.to_owned());
        }
        Ok(())
    }

    /// Creates the planned access keys, and applies their restrictions.
    pub(super) async fn restore_keys(&mut self) -> Result<(), BackupError> {
        for key in &self.keys {
            let is_created: bool = self.cluster.ask(Request::CreateKey(key.clone())).await?;
            if !is_created {
                self.report.keys.retain(|id| *id != key.id);
                self.report
                    .grants
                    .retain(|grant| grant.split(' ').next() != Some(&key.id));
                self.report.warnings.push(stays_deleted(key));
            }
        }

        // Restrict the keys before granting any permission, so that revoked credentials never
        // work.
        for key in &self.restricted_keys {
            self.cluster
                .ask::<bool>(Request::RestrictKey {
                    key: key.clone(),
                    newest_backup_ms: self.newest_backup.0,
                    issued_ahead_ms: self.issued_ahead_ms,
                })
                .await?;
        }
        Ok(())
    }

    /// Raises `issued_ahead_ms` to the value in the newest backup's catalog, if that catalog is
    /// readable.
    ///
    /// Temporary credentials that were issued after the selected backup must be revoked too, even
    /// with `--restore-revoked-access`.
    async fn learn_issued_ahead(&mut self) -> Result<(), BackupError> {
        let Some(newest) = self.repository.newest(PointInTime::END).await? else {
            return Ok(());
        };
        let name = Name::Catalog(newest.run, newest.contents);
        let catalog = match self.repository.get_if_intact::<Catalog>(name).await {
            Err(BackupError::NoIdentity) => None,
            read => read?,
        };
        let ahead_ms = catalog.and_then(|catalog| catalog.issued_ahead_ms);
        self.issued_ahead_ms = self.issued_ahead_ms.max(ahead_ms);
        Ok(())
    }

    /// Removes from the planned access keys and grants all access that was revoked after the backup
    /// `chosen`, and adds warnings about it to the report. A restore rolls back items, but not
    /// revocations.
    ///
    /// Access counts as revoked if:
    ///
    /// * the newest backups that follow `chosen` lack it, regardless of their times,
    /// * the bucket lacked it when the bucket was deleted in this cluster, or
    /// * this cluster has explicitly denied it on the existing bucket.
    async fn keep_revoked(
        &mut self,
        catalog: &mut Catalog,
        chosen: Manifest,
    ) -> Result<(), BackupError> {
        let keys = catalog.keys.clone();
        let newest = self.restrict_to_later_backups(catalog, chosen).await?;

        let mut revoked: BTreeSet<&str> = keys
            .iter()
            .filter(|key| !catalog.keys.contains(key))
            .map(|key| key.id.as_str())
            .collect();
        for (Part { target, .. }, source) in self.parts.iter_mut().zip(&catalog.buckets) {
            let former: Option<Vec<GrantEntry>> = self
                .cluster
                .ask(Request::FormerGrants(source.clone()))
                .await?;
            if let Some(former) = former {
                target.settings.restrict_grants(&former);
            }

            let denied: Vec<(String, Permissions)> = self
                .cluster
                .ask(Request::Denied(source.clone(), target.id()))
                .await?;
            for (key, permissions) in denied {
                target.settings.take_away(&key, permissions);
            }

            let grants = &mut target.settings.grants;
            grants.retain(|grant| catalog.keys.iter().any(|key| key.id == grant.key));
            revoked.extend(
                source
                    .grants
                    .iter()
                    .filter(|grant| !grants.contains(grant))
                    .map(|grant| grant.key.as_str()),
            );
        }

        self.report.warnings.extend(revoked.into_iter().map(|key| {
            format!("The key {key} has lost access since the backup, and does not regain it without --restore-revoked-access.")
        }));

        // A restore into the cluster that was backed up changes no access key, so limits are
        // lowered only in a different cluster.
        if let Some(newest) = newest.filter(|_| !self.is_same_cluster) {
            let throttled = catalog.throttle_keys(&newest);
            self.report.warnings.extend(throttled.into_iter().map(|key| {
                format!("The key {key} got lower limits after the backup, and returns with those. `troupe key set` changes them.")
            }));
        }
        Ok(())
    }

    /// Restricts the access keys in `catalog`, and the planned grants, to the access that later
    /// backups still contain. Returns the newest readable catalog after `chosen`, if there is one.
    ///
    /// Reads the backups after `chosen`, newest first, until it has found the latest state of the
    /// keys and of each restored bucket's grants.
    async fn restrict_to_later_backups(
        &mut self,
        catalog: &mut Catalog,
        chosen: Manifest,
    ) -> Result<Option<Catalog>, BackupError> {
        let repository = self.repository;
        let mut newest = None;
        let mut pending: Vec<&mut BucketEntry> = self
            .parts
            .iter_mut()
            .map(|part| &mut part.target.settings)
            .collect();
        let mut seen = BTreeSet::from([(chosen.run, chosen.contents)]);
        let mut unread = None;

        let mut manifests = repository.written_manifests(PointInTime::END);
        while !(newest.is_some() && pending.is_empty())
            && let Some(manifest) = manifests
                .try_next()
                .await?
                .filter(|manifest| *manifest > chosen)
        {
            if seen.contains(&(manifest.run, manifest.contents)) {
                continue;
            }

            // Authenticate the manifest too, because a forged manifest could present an old catalog
            // as the newest.
            let read = async {
                repository.content(Name::Manifest(manifest)).await?;
                repository
                    .get::<Catalog>(Name::Catalog(manifest.run, manifest.contents))
                    .await
            };
            let later = match read.await {
                Err(BackupError::NoIdentity) => return Err(BackupError::RevocationsEncrypted),
                read => intact(read)?,
            };
            let Some(later) = later else {
                unread.get_or_insert(manifest.time);
                continue;
            };
            seen.insert((manifest.run, manifest.contents));

            pending.retain_mut(|bucket| {
                let same = later
                    .bucket(bucket.id)
                    .or_else(|| later.named(&bucket.name()));
                if let Some(same) = same {
                    bucket.restrict_grants(&same.grants);
                }
                same.is_none()
            });
            if newest.is_none() {
                catalog.restrict_keys(&later);
                newest = Some(later);
            }
        }

        self.report.warnings.extend(unread.map(|time| {
            format!("The backup of {time} cannot be read: what it revokes may return.")
        }));
        Ok(newest)
    }

    /// Adds a warning for each of `keys` that exists in the cluster with an earlier expiration time
    /// than in the backup. The earlier time remains, because a restore never lifts a restriction of
    /// an existing key.
    fn warn_of_kept_expirations(&mut self, keys: &[KeyEntry]) {
        for key in keys {
            let present = self.present.keys.iter().find(|it| it.id == key.id);
            if let Some(expires_ms) = present.and_then(|it| it.expiry_before(key.expires_ms)) {
                self.report.warnings.push(format!(
                    "The key {} keeps its expiration: {}. `troupe key set` changes it.",
                    key.id,
                    BackupTime(expires_ms)
                ));
            }
        }
    }

    fn plan_grants(&mut self) {
        for Part { target, .. } in &self.parts {
            let held = target
                .id()
                .and_then(|id| self.present.bucket(id))
                .map_or(&[][..], |bucket| &bucket.grants);

            // A permission that the key already has stays unchanged, including its prefix.
            let mut lacking = target.settings.clone();
            for grant in held {
                lacking.take_away(&grant.key, grant.permissions);
            }

            for grant in &lacking.grants {
                let mut keys = self.present.keys.iter().chain(&self.keys);
                if keys.any(|key| key.id == grant.key) {
                    let name = target.settings.name();
                    self.report.grants.push(format!(
                        "{} on {name}: {}",
                        grant.key,
                        grant.describe()
                    ));
                }
            }
        }
    }

    fn plan_keys(&mut self, keys: Vec<KeyEntry>, deleted: &BTreeSet<String>) {
        if !self.is_same_cluster {
            self.restricted_keys.clone_from(&keys);
        }
        for key in &self.restricted_keys {
            let present = self
                .present
                .keys
                .iter()
                .find(|present| present.id == key.id);
            if let Some(expires_ms) =
                present.and_then(|present| key.expiry_before(present.expires_ms))
            {
                self.report.warnings.push(format!(
                    "The key {} gets its expiration from the backup: {}. `troupe key set` changes it.",
                    key.id,
                    BackupTime(expires_ms)
                ));
            }
        }

        // If the cluster that was backed up lacks a key, the key must have been deleted.
        for key in keys
            .into_iter()
            .filter(|key| self.present.keys.iter().all(|present| present.id != key.id))
        {
            if self.is_same_cluster || deleted.contains(&key.id) {
                self.report.warnings.push(stays_deleted(&key));
            } else if key.secret.is_some() {
                self.report.keys.push(key.id.clone());
                self.keys.push(key);
            } else {
                self.report.warnings.push(format!(
                    "The backup lacks the secret of the key {0} ({1:?}). To restore its permissions, run `troupe key import \
                     {0} SECRET` before the restore.",
                    key.id, key.name
                ));
            }
        }

        if !self.restricted_keys.is_empty() {
            self.report.warnings.push(SIGNED_OUT.to_owned());
        }
    }
}

fn stays_deleted(key: &KeyEntry) -> String {
    format!(
        "The key {} ({:?}) was deleted in this cluster, and stays deleted.",
        key.id, key.name
    )
}
