//! A continuous backup that runs concurrently with the steps of a scenario.

use super::site::Site;
use crate::capture::BackupRun;
use crate::cluster::request::Request;
use crate::repository::lease::{Leases, Purpose};
use crate::repository::names::RunId;
use crate::{
    BackupError, BackupOptions, BackupRequest, BackupService, BackupTime, Cluster, ClusterAccess,
    CreatedBackup, Meter, Repository,
};
use futures_util::future::LocalBoxFuture;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::timeout;

/// Only a run that hangs takes so long for a backup, in virtual time.
const TIME_LIMIT: Duration = Duration::from_secs(600);

pub(super) struct Shipper {
    pub(super) run: RunId,
    /// The time of its last backup of all buckets, also if it had nothing to write for that.
    backed_up: watch::Receiver<BackupTime>,
    task: JoinHandle<BackupError>,
}

/// One of the site's nodes. A round that it serves sees no change of the site.
struct ShippingNode {
    site: Rc<Site>,
    service: BackupService,
}

impl Shipper {
    /// The `repository` was claimed.
    pub(super) async fn start(
        site: &Rc<Site>,
        repository: Repository,
        options: BackupOptions,
    ) -> Shipper {
        let interval = Duration::from_secs(site.pick(&[1, 1, 2, 5]));
        let node = ShippingNode {
            site: Rc::clone(site),
            service: site.some_node(),
        };
        let (report, backed_up) = watch::channel(BackupTime(0));
        let (tell_run, run) = oneshot::channel();

        let task = spawn_local(Box::pin(async move {
            let leases = &Leases::new(&repository);
            leases.take(Purpose::Ship(node.service.node)).await.unwrap();
            tell_run.send(leases.run).unwrap();

            let run = BackupRun {
                cluster: Cluster(&node),
                id: node.site.id,
                leases,
                options: &options,
                meter: &Meter::default(),
                interval,
                shipper: Some(node.service.node),
                may_resume: true,
            };
            let on_backup = &mut |backup: CreatedBackup| {
                node.site.end_round();
                report.send_replace(backup.complete_until);
                ControlFlow::Continue(())
            };
            let ended = leases.keep_during(run.capture(on_backup)).await;
            ended.unwrap_err()
        }));
        Shipper {
            run: run.await.unwrap(),
            backed_up,
            task,
        }
    }

    /// Waits for a backup that holds all writes so far.
    pub(super) async fn catch_up(&mut self) {
        if let Some(error) = self.next_backup().await {
            panic!("the continuous backup has failed: {error}");
        }
    }

    /// The error with which it ends, instead of backing up the writes so far.
    pub(super) async fn failure(mut self) -> String {
        let failure = self.next_backup().await;
        failure.expect("the continuous backup goes on").to_string()
    }

    /// Ends it as the end of its process does, so its leases stay.
    pub(super) async fn kill(self) {
        self.task.abort();
        assert!(self.task.await.unwrap_err().is_cancelled());
    }

    async fn next_backup(&mut self) -> Option<BackupError> {
        let now = BackupTime::now();
        let backup = self.backed_up.wait_for(|time| *time > now);
        let has_ended = timeout(TIME_LIMIT, backup).await.unwrap().is_err();
        if has_ended {
            Some((&mut self.task).await.unwrap())
        } else {
            None
        }
    }
}

impl ClusterAccess for ShippingNode {
    fn call<'a>(
        &'a self,
        request: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>> {
        Box::pin(async move {
            if matches!(request.0, Request::Describe { .. }) {
                self.site.begin_round().await;
            }
            self.site.serve(&self.service, request).await
        })
    }
}

impl Drop for ShippingNode {
    fn drop(&mut self) {
        self.site.end_round();
    }
}
