//! Distinguishes a cluster's own backups from the backups of a clone, which has the same cluster id
//! and the same keys.
//!
//! Before a backup run writes a manifest, it records an increasing *manifest sequence number* in an
//! internal item of the cluster. A clone has only the numbers that were recorded before it was
//! cloned, and a cluster that was rolled back also lacks the later numbers. So if a manifest has a
//! higher number than the cluster has recorded for that run, the manifest comes from a diverged
//! history.

use crate::cluster::Cluster;
use crate::cluster::request::Request;
use crate::error::BackupError;
use crate::limits::{HISTORY_BACKUPS_MAX, HISTORY_SPAN};
use crate::record::encode;
use crate::repository::Repository;
use crate::repository::claim::{ClaimRights, Marker};
use crate::repository::names::{Manifest, ManifestBody, Name, RunId};
use futures_util::{StreamExt, TryStreamExt};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::future::ready;
use troupe_base::ids::{ClusterId, NodeId};

/// [Claims](Repository::check_claim) a repository for the backups of the cluster `id`. `shipper` is
/// the node that runs the continuous backup, or `None` for a command.
///
/// The cluster records that it has used the location. If the location is later found empty, its
/// disk is assumed to be unmounted and the claim fails, unless `rights` allow a new repository.
///
/// All checks precede the first write, so a rejected claim writes no object except the `fork`
/// marker, which records that a clone was detected.
pub(crate) async fn claim(
    cluster: Cluster<'_>,
    id: ClusterId,
    repository: &Repository,
    shipper: Option<NodeId>,
    rights: ClaimRights,
) -> Result<Marker, BackupError> {
    let run_of = |user: Option<NodeId>| {
        let digest = Sha256::digest(encode(&(id, user, repository.location.absolute())));
        RunId(u64::from_be_bytes(std::array::from_fn(|at| digest[at])))
    };

    let recorded: Option<u64> = cluster
        .ask(Request::RecordedSequenceNumber(run_of(shipper)))
        .await?;
    let is_unused = recorded == Some(0);
    let rights = ClaimRights {
        may_begin: is_unused || rights.may_begin,
        ..rights
    };
    let claimed = repository.check_claim(id, rights).await;
    // A clone may have changed the repository's key. Supplying a different key would not help in
    // that case, so report the clone instead of the key error.
    if let Ok(_) | Err(BackupError::OtherKey(_) | BackupError::WouldBePlaintext) = claimed {
        check(cluster, repository).await?;
    }
    let marker = claimed?;

    if marker == Marker::Lacking {
        repository.mark().await?;
    }
    if is_unused {
        // Continue even if the cluster cannot record the location, because a cluster with failing
        // disks needs the backup most.
        for user in [None, shipper] {
            let _: bool = cluster
                .ask(Request::RecordSequenceNumber {
                    run: run_of(user),
                    number: 1,
                })
                .await?;
        }
    }
    Ok(marker)
}

/// Checks the repository's recent backups for one that comes from a clone of the cluster, or from
/// before a rollback. Returns the newest manifest, or `None` if there is no backup.
///
/// If such a backup exists, writes the `fork` marker so that restores can warn about it, and fails
/// with `BackupError::Diverged`. Backups that were written with a different key are checked too,
/// because a key change would otherwise hide them.
pub(crate) async fn check(
    cluster: Cluster<'_>,
    repository: &Repository,
) -> Result<Option<Manifest>, BackupError> {
    let mut newest = None;
    let is_recent = |manifest: &Manifest| {
        let newest = newest.get_or_insert(*manifest);
        ready(Ok(
            newest.complete_until.since(manifest.time) <= HISTORY_SPAN
        ))
    };
    let recent: Vec<Manifest> = repository
        .manifests()
        .take(HISTORY_BACKUPS_MAX)
        .try_take_while(is_recent)
        .try_collect()
        .await?;

    let mut known_runs = BTreeSet::new();
    for manifest in recent {
        // Only the newest intact manifest of each run is checked.
        if known_runs.contains(&manifest.run) {
            continue;
        }
        let Some(body) = repository.body_of_any_key(manifest).await? else {
            continue;
        };
        known_runs.insert(manifest.run);

        if is_unknown(cluster, manifest, &body).await? {
            if let Err(error) = mark_fork(repository).await {
                log::warn!(
                    "cannot mark the repository as forked, so restores will not warn that a clone \
                     has used it: {error}"
                );
            }
            return Err(BackupError::Diverged(repository.location.to_string()));
        }
    }
    Ok(newest)
}

async fn mark_fork(repository: &Repository) -> Result<(), BackupError> {
    if !repository.has(Name::Fork).await? {
        repository.put(Name::Fork, &()).await?;
    }
    Ok(())
}

/// Returns whether the manifest's sequence number is higher than any that the cluster has recorded
/// for the manifest's run, which means that the manifest comes from a clone or from before a
/// rollback. Returns `false` if too few replicas respond to be certain.
pub(crate) async fn is_unknown(
    cluster: Cluster<'_>,
    manifest: Manifest,
    body: &ManifestBody,
) -> Result<bool, BackupError> {
    let recorded: Option<u64> = cluster
        .ask(Request::RecordedSequenceNumber(manifest.run))
        .await?;
    Ok(recorded.is_some_and(|recorded| recorded < body.recorded))
}
