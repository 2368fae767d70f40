//! Tells a cluster's own backups from those of a copy of it, which has the same id and the same
//! keys.
//!
//! Before a run writes a manifest, it has the cluster *note* a rising number in an item. A copy has
//! only the notes from before it was made, and so has a cluster that was set back. A manifest whose
//! note it lacks is therefore of another history.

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

/// [Claims](Repository::check_claim) a repository for the commands, or also for a node's continuous
/// backup. The cluster notes the location, and from then on an empty one is a disk that is not
/// mounted, unless the `rights` allow a new repository.
///
/// All checks come before the first write, so a refusal leaves nothing but the mark of a fork.
pub(crate) async fn claim(
    cluster: Cluster<'_>,
    id: ClusterId,
    repository: &Repository,
    shipper: Option<NodeId>,
    rights: ClaimRights,
) -> Result<Marker, BackupError> {
    let sequence_number_of = |user: Option<NodeId>| {
        let digest = Sha256::digest(encode(&(id, user, repository.location.absolute())));
        RunId(u64::from_be_bytes(std::array::from_fn(|at| digest[at])))
    };

    let recorded: Option<u64> = cluster
        .ask(Request::RecordedSequenceNumber(sequence_number_of(shipper)))
        .await?;
    let is_unused = recorded == Some(0);
    let rights = ClaimRights {
        may_begin: is_unused || rights.may_begin,
        ..rights
    };
    let claimed = repository.check_claim(id, rights).await;
    // A copy may have changed the key, and then no other key helps: the fork is reported first.
    if let Ok(_) | Err(BackupError::OtherKey(_) | BackupError::WouldBePlaintext) = claimed {
        check(cluster, repository).await?;
    }
    let marker = claimed?;

    if marker == Marker::Lacking {
        repository.mark().await?;
    }
    if is_unused {
        // The backup goes on even if the note is not stored: a cluster whose disks fail needs it
        // most.
        for user in [None, shipper] {
            let _: bool = cluster
                .ask(Request::RecordSequenceNumber {
                    run: sequence_number_of(user),
                    number: 1,
                })
                .await?;
        }
    }
    Ok(marker)
}

/// Fails if the repository's last backups include one of another history, and then marks the
/// repository for restores. Backups with another key count too, or a new key would hide them.
/// Returns the newest backup.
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
                log::warn!("restores will not warn of the copy: {error}");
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

/// Whether the cluster certainly lacks the note that a manifest names, and any later one of its
/// run.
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
