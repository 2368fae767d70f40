//! The continuous backup of a node.
//!
//! A node ships unless another one that it can reach holds a lease for that. Two that ship at once only waste work, because
//! their runs are independent. When they see each other, the one with the higher id stops.

use crate::capture::{BackupOptions, CreatedBackup, Run};
use crate::cluster::Cluster;
use crate::cluster::node::BackupService;
use crate::error::BackupError;
use crate::limits::{CLOCK_SKEW_MAX, HEARTBEAT, LATE_AGE, LATE_LAG, LEASE_RENEWAL, STANDBY_PAUSE};
use crate::meter::Meter;
use crate::record::BackupTime;
use crate::repository::Repository;
use crate::repository::lease::{Lease, Leases, Purpose};
use crate::repository::location::RepositoryLocation;
use crate::repository::names::Name;
use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, TryStreamExt};
use std::ops::ControlFlow;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use troupe_base::ids::NodeId;
use troupe_base::job;
use troupe_base::job::Progress;

/// A node's part in the continuous backup of its cluster.
pub struct ContinuousBackup {
    /// Reads the cluster.
    pub service: BackupService,
    /// Where the backups go.
    pub location: RepositoryLocation,
    /// How they are encrypted.
    pub options: BackupOptions,
    /// The time from one backup to the next.
    pub interval: Duration,
    /// A file of the node, which names the repository once that exists. It tells a lost repository from a new one.
    pub witness: PathBuf,
    /// Where it reports.
    pub status: Progress<BackupStatus>,
}

/// What a node knows about the continuous backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupStatus {
    /// When this node started.
    pub started: BackupTime,
    /// The node that ships; `None` if none is known to.
    pub shipper: Option<NodeId>,
    /// The time of the newest backup. A node that does not ship looks twice a minute, and an idle cluster is backed up
    /// once a minute.
    pub newest: Option<BackupTime>,
    /// If this node ships: every write that was acknowledged before this time is in the repository.
    pub complete_until: Option<BackupTime>,
    /// Why this node's last attempt failed, until it completes a backup or sees a new one.
    pub failure: Option<String>,
}

impl BackupStatus {
    /// The status of a node that starts now.
    pub fn starting() -> BackupStatus {
        BackupStatus {
            started: BackupTime::now(),
            shipper: None,
            newest: None,
            complete_until: None,
            failure: None,
        }
    }

    /// The age of the newest backup. If none is known, the time since this node started.
    pub fn age(&self) -> Duration {
        BackupTime::now().since(self.newest.unwrap_or(self.started))
    }

    /// If this node ships: the age of the oldest write that the repository may lack.
    pub fn lag(&self) -> Option<Duration> {
        self.complete_until.map(|time| BackupTime::now().since(time))
    }

    /// Whether an operator should look. It goes by the clock, so it also holds if the backup hangs.
    pub fn is_late(&self) -> bool {
        self.age() > LATE_AGE || self.lag().is_some_and(|lag| lag > LATE_LAG)
    }
}

impl ContinuousBackup {
    /// Ships or stands by, until the future is dropped. It compresses and encrypts, so it needs a thread of its own.
    pub fn run(self) -> LocalBoxFuture<'static, ()> {
        Box::pin(job::repeat(async move || {
            // A node that has no role or no peers reports that elsewhere.
            if self.service.membership().is_ok() {
                let failure = match AssertUnwindSafe(self.take_turn()).catch_unwind().await {
                    Ok(ended) => ended.err().map(|error| error.to_string()),
                    Err(_) => Some("it panicked: please report what the log shows".to_owned()),
                };
                let mut status = self.status.lock();
                *status = BackupStatus { shipper: None, complete_until: None, failure, ..*status };
            }
            Some(STANDBY_PAUSE.mul_f64(rand::random_range(0.5..1.0)))
        }))
    }

    async fn take_turn(&self) -> Result<(), BackupError> {
        let ContinuousBackup { service, options, interval, status, .. } = self;
        let repository = Repository::open_or_create(&self.location)?;
        let (id, _) = service.membership()?;
        let name = format!("{id} {}\n", self.location);
        let has_existed = std::fs::read_to_string(&self.witness).is_ok_and(|known| known == name);
        if has_existed && !repository.has(Name::Repository).await? {
            return Err(BackupError::Vanished(self.location.to_string()));
        }
        repository.claim(id, options.recipient.is_some()).await?;
        if !has_existed && let Err(error) = std::fs::write(&self.witness, name) {
            log::warn!("cannot write {}: {error}", self.witness.display());
        }
        self.stand_by(&repository).await?;
        let leases = &Leases::new(&repository);
        let meter = &Meter::default();
        let is_outranked =
            |others: &[Lease]| self.other_shipper(others).is_some_and(|node| node < service.node);
        let ship = async {
            if is_outranked(&leases.take(Purpose::Ship(service.node)).await?.1) {
                return Ok(());
            }
            log::info!("this node ships the continuous backup to {}", self.location);
            status.lock().shipper = Some(service.node);
            let run = Run { cluster: Cluster(service), id, leases, options, meter, interval: *interval };
            let report = &mut |backup: CreatedBackup| {
                let newest = Some(backup.time);
                let complete_until = Some(backup.complete_until);
                let mut status = status.lock();
                *status = BackupStatus {
                    shipper: Some(service.node),
                    newest,
                    complete_until,
                    failure: None,
                    ..*status
                };
                ControlFlow::Continue(())
            };
            let outranked = async {
                // Only a lease that is being renewed counts: a node that has restarted may have left one behind.
                let mut seen = leases.list().await?;
                loop {
                    sleep(LEASE_RENEWAL).await;
                    let listed = leases.list().await?;
                    let renewed: Vec<Lease> =
                        listed.iter().filter(|lease| !seen.contains(lease)).copied().collect();
                    if is_outranked(&renewed) {
                        return Ok(());
                    }
                    seen = listed;
                }
            };
            tokio::select! {
                ended = run.capture(report) => ended.map(drop),
                ended = outranked => ended,
            }
        };
        leases.keep_during(ship).await
    }

    /// Waits until no other node ships.
    async fn stand_by(&self, repository: &Repository) -> Result<(), BackupError> {
        let leases = Leases::new(repository);
        let mut next_look = Instant::now();
        loop {
            if Instant::now() >= next_look {
                next_look = Instant::now() + HEARTBEAT / 2;
                let newest =
                    repository.manifests(Some(BackupTime::now().plus(CLOCK_SKEW_MAX))).try_next().await?;
                let newest = newest.map(|manifest| manifest.time);
                let mut status = self.status.lock();
                if newest.is_some() && std::mem::replace(&mut status.newest, newest) < newest {
                    status.failure = None;
                }
            }
            let listed = leases.list().await?;
            // The leases of this node's earlier runs would keep the other nodes and a prune waiting.
            for own in listed.iter().filter(|lease| lease.purpose == Purpose::Ship(self.service.node)) {
                leases.remove(own.run, Purpose::Scan).await;
                leases.remove(own.run, own.purpose).await;
            }
            let Some(shipper) = self.other_shipper(&listed) else { return Ok(()) };
            self.status.lock().shipper = Some(shipper);
            sleep(STANDBY_PAUSE).await;
        }
    }

    fn other_shipper(&self, leases: &[Lease]) -> Option<NodeId> {
        let nodes =
            leases.iter().filter(|lease| lease.is_in_force(BackupTime::now())).filter_map(
                |lease| match lease.purpose {
                    Purpose::Ship(node) => Some(node),
                    Purpose::Scan | Purpose::Prune => None,
                },
            );
        nodes.filter(|node| *node != self.service.node && self.service.replicas.reaches(*node)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_late_if_it_is_old_or_lags_or_never_came() {
        let ago = |seconds| BackupTime::now().minus(Duration::from_secs(seconds));
        let status = BackupStatus::starting;
        assert!(!status().is_late() && BackupStatus { started: ago(400), ..status() }.is_late());
        assert!(!BackupStatus { started: ago(400), newest: Some(ago(150)), ..status() }.is_late());
        assert!(BackupStatus { newest: Some(ago(400)), ..status() }.is_late());
        assert!(
            BackupStatus { newest: Some(ago(150)), complete_until: Some(ago(150)), ..status() }.is_late()
        );
    }
}
