//! Distinguishes a cluster's own backups from the backups of a clone, which has the same cluster id
//! and the same keys.
//!
//! Before a backup run writes a manifest, it records an increasing *manifest sequence number* in an
//! internal item of the cluster. A clone has only the numbers that were recorded before it was
//! cloned, and a cluster that was rolled back also lacks the later numbers. So if a manifest has a
//! higher number than the cluster has recorded for that run, the manifest comes from a diverged
//! history.
//!
//! The numbers do not show which of two histories is the original. A continuous backup that is
//! running therefore has precedence: the module `continuous` keeps a clone from starting another,
//! and [`check`] lets it carry on after a clone's one-off backup.

use crate::cluster::Cluster;
use crate::error::BackupError;
use crate::limits::{HISTORY_BACKUPS_MAX, HISTORY_SPAN};
use crate::repository::claim::{ClaimRights, Marker};
use crate::repository::names::{Manifest, ManifestBody, Name, RunId};
use crate::repository::{Repository, intact};
use futures_util::{StreamExt, TryStreamExt};
use std::collections::BTreeSet;
use std::future::ready;
use troupe_base::ids::{ClusterId, NodeId};

/// The right of a backup run to carry on after it has found the backup of a clone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Precedence {
    None,
    /// The run is a continuous backup that has already written a manifest, so it was using the
    /// repository before the clone's backup. It passes over one-off backups.
    Established,
}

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
    let run_of = |user: Option<NodeId>| RunId::of(&(id, user, repository.location.absolute()));
    let is_unused = cluster.recorded(run_of(shipper)).await? == Some(0);
    let rights = ClaimRights {
        may_begin: is_unused || rights.may_begin,
        ..rights
    };
    let claimed = repository.check_claim(id, rights).await;
    // A clone may have changed the repository's key. Supplying a different key would not help in
    // that case, so report the clone instead of the key error.
    if let Ok(_) | Err(BackupError::OtherKey(_) | BackupError::WouldBePlaintext) = claimed {
        check(cluster, repository, Precedence::None).await?;
    }
    let marker = claimed?;

    if marker == Marker::Lacking {
        repository.mark().await?;
    }
    if is_unused {
        // Continue even if the cluster cannot record the location, because a cluster with failing
        // disks needs the backup most.
        for user in [None, shipper] {
            cluster.record(run_of(user), 1).await?;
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
///
/// If `precedence` lets the caller pass over the backup, records that in the cluster instead of
/// failing, so that the cluster's other and later runs pass over it too.
pub(crate) async fn check(
    cluster: Cluster<'_>,
    repository: &Repository,
    precedence: Precedence,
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

        if !is_unknown(cluster, manifest, &body).await? {
            continue;
        }
        let passed_over = RunId::of(&("passed over", manifest.run));
        if cluster.recorded(passed_over).await? > Some(0) {
            continue;
        }

        if let Err(error) = mark_fork(repository).await {
            log::warn!(
                "cannot mark the repository as forked, so restores will not warn that a clone \
                 has used it: {error}"
            );
        }
        let may_pass_over = precedence == Precedence::Established
            && intact(repository.contents(manifest).await)?.is_some_and(|it| it.shipper.is_none());
        if !may_pass_over {
            return Err(BackupError::Diverged(repository.location.to_string()));
        }
        log::warn!(
            "the backup of {} in {} was made by a clone of this cluster",
            manifest.time,
            repository.location
        );
        cluster.record(passed_over, 1).await?;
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
    let recorded = cluster.recorded(manifest.run).await?;
    Ok(recorded.is_some_and(|recorded| recorded < body.recorded))
}
