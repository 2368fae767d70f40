//! Tests restores into buckets that clients use, on in-memory engines. [`super::seeds`] tests the
//! rules for modes, expiring items and jobs at random.

use super::nodes::{create_mail, service};
use super::world::slow;
use crate::cluster::request::{Description, Request};
use crate::limits::LOSS_RECOVERY_SPAN;
use crate::record::{decode, encode};
use crate::{
    BackupError, BackupOptions, BackupRequest, BackupService, BackupTime, Cluster, ClusterAccess,
    Meter, PartitionFilter, Repository, Restore, RestoreMode, RestoreOptions, RestoreReport,
};
use futures_util::future::LocalBoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::ids::ClusterId;
use troupe_causality::Context;
use troupe_in_memory_cluster::{BUCKET, Cluster as Engines, with_nodes};

/// Gives a cluster an id of its own, because all engines in memory have the same id.
struct OtherCluster(BackupService);

impl ClusterAccess for OtherCluster {
    fn call<'a>(
        &'a self,
        request: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>> {
        Box::pin(async {
            let answer = self.0.call(request).await?;
            Ok(match request.0 {
                Request::Describe { .. } => encode(&Description {
                    cluster: ClusterId([9; _]),
                    ..decode(&answer).unwrap()
                }),
                _ => answer,
            })
        })
    }
}

fn options(bucket: Option<&str>, mode: Option<RestoreMode>) -> RestoreOptions {
    RestoreOptions {
        bucket: bucket.map(str::to_owned),
        partitions: PartitionFilter::All,
        into: None,
        at: None,
        mode,
        restores_expiring_and_jobs: false,
        restores_revoked_access: false,
        skips_damaged: false,
    }
}

async fn back_up(service: &BackupService, repository: &Repository) -> BackupTime {
    sleep(Duration::from_secs(5)).await;
    let options = BackupOptions::default();
    let meter = Meter::default();
    let created = crate::create(Cluster(service), repository, &options, &meter).await;
    sleep(Duration::from_secs(5)).await;
    created.unwrap().time
}

async fn restore(
    target: &dyn ClusterAccess,
    repository: &Repository,
    options: RestoreOptions,
) -> Result<RestoreReport, BackupError> {
    let meter = Meter::default();
    Restore::plan(Cluster(target), repository, &options, &meter)
        .await?
        .apply()
        .await
}

#[test]
fn a_restore_into_a_new_cluster_fails_if_a_client_writes_before_its_item_is_restored() {
    with_nodes(1, 1, async |old| {
        create_mail(&old.nodes[0]).await;
        old.write(0, "invoices", Context::default(), "5000")
            .await
            .unwrap();
        let repository = slow(&Arc::default(), None, None);
        back_up(&service(&old.nodes[0]), &repository).await;

        let new = Engines::start(1, 1).await;
        create_mail(&new.nodes[0]).await;
        let target = OtherCluster(service(&new.nodes[0]));
        let default = options(None, None);
        let meter = Meter::default();
        let planned = Restore::plan(Cluster(&target), &repository, &default, &meter).await;
        new.write(0, "invoices", Context::default(), "1")
            .await
            .unwrap();
        let during = planned.unwrap().apply().await;
        assert!(
            matches!(
                during,
                Err(BackupError::WrittenDuringRestore { items: 1, .. })
            ),
            "{during:?}"
        );

        let before = restore(&target, &repository, options(None, None)).await;
        assert!(
            matches!(before, Err(BackupError::WrittenBeforeRestore(_))),
            "{before:?}"
        );
        let exact = restore(
            &target,
            &repository,
            options(None, Some(RestoreMode::Exact)),
        )
        .await;
        assert_eq!(exact.unwrap().buckets[0].items.changed, 1);

        // A restore that is repeated finds only its own items.
        let again = restore(&target, &repository, options(None, None)).await;
        assert_eq!(again.unwrap().buckets[0].items.unchanged, 1);
    });
}

#[test]
fn after_an_accepted_loss_missing_items_come_from_the_last_backup_before_it_once() {
    with_nodes(1, 1, async |cluster| {
        create_mail(&cluster.nodes[0]).await;
        let service = service(&cluster.nodes[0]);
        let repository = slow(&Arc::default(), None, None);
        back_up(&service, &repository).await;
        let before = back_up(&service, &repository).await;
        let loss = service.now();
        service.record_data_loss(loss).await;
        let after = back_up(&service, &repository).await;

        let in_mode = |mode| restore(&service, &repository, options(Some("mail"), Some(mode)));
        let replaced = in_mode(RestoreMode::Replace).await.unwrap();
        assert_eq!(replaced.time, after);
        assert!(replaced.warnings.concat().contains(&format!("--at {loss}")));

        let too_late = loss.plus(LOSS_RECOVERY_SPAN);
        let pending =
            crate::data_loss::DataLoss::pending(Cluster(&service), BUCKET, too_late).await;
        assert!(pending.unwrap().is_none());

        assert_eq!(in_mode(RestoreMode::Missing).await.unwrap().time, before);
        let settled = in_mode(RestoreMode::Missing).await.unwrap();
        assert_eq!((settled.time, settled.warnings), (after, Vec::new()));
    });
}
