//! The continuous backup of a node.
//!
//! A node ships unless another one that it can reach holds a lease for that. Two that ship at once
//! only waste work, because their runs are independent. When they see each other, the one with the
//! higher id stops.

use crate::capture::{BackupOptions, BackupRun, CreatedBackup};
use crate::clone_detection;
use crate::cluster::Cluster;
use crate::cluster::node::BackupService;
use crate::error::BackupError;
use crate::limits::{LATE_AGE, LATE_LAG, STANDBY_INTERVAL, STANDBY_LOOK};
use crate::meter::Meter;
use crate::record::BackupTime;
use crate::repository::Repository;
use crate::repository::encryption::Recipient;
use crate::repository::lease::{Lease, Leases, Purpose};
use crate::repository::location::RepositoryLocation;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use std::ops::ControlFlow;
use std::panic::AssertUnwindSafe;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use troupe_base::ids::NodeId;
use troupe_base::job;
use troupe_base::job::Progress;

/// A node's part in the continuous backup of its cluster.
pub struct ContinuousBackup {
    pub service: BackupService,
    pub location: RepositoryLocation,
    pub recipient: Option<Recipient>,
    pub options: BackupOptions,
    /// The time from one backup to the next.
    pub interval: Duration,
    pub status: Progress<BackupStatus>,
}

/// What a node knows about the continuous backup. Times are by its monotonic clock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupStatus {
    /// When this node started.
    pub started: Instant,
    /// The node that ships; `None` if none is known to.
    pub shipper: Option<NodeId>,
    /// The time of the newest backup. A node that does not ship looks every two minutes, and an
    /// idle cluster is backed up as often.
    pub newest: Option<Instant>,
    /// If this node ships: every write that was acknowledged before this time is in the repository.
    pub complete_until: Option<Instant>,
    /// Why this node's last attempt failed, until it completes a backup or finds that another node
    /// ships.
    pub failure: Option<String>,
}

impl BackupStatus {
    pub fn starting() -> BackupStatus {
        BackupStatus {
            started: Instant::now(),
            shipper: None,
            newest: None,
            complete_until: None,
            failure: None,
        }
    }

    /// The age of the newest backup. If none is known, the time since this node started.
    pub fn age(&self) -> Duration {
        self.newest.unwrap_or(self.started).elapsed()
    }

    /// If this node ships: the age of the oldest write that the repository may lack.
    pub fn lag(&self) -> Option<Duration> {
        self.complete_until.map(|time| time.elapsed())
    }

    /// Whether an operator should look. It goes by the clock, so it also holds if the backup hangs.
    pub fn is_late(&self) -> bool {
        self.age() > LATE_AGE || self.lag().is_some_and(|lag| lag > LATE_LAG)
    }
}

impl ContinuousBackup {
    /// Ships or stands by, until the future is dropped. It compresses and encrypts, so it needs a
    /// thread of its own.
    pub fn run(self) -> LocalBoxFuture<'static, ()> {
        Box::pin(job::repeat(async move || {
            // A node that has no role or no peers reports that elsewhere.
            if self.service.membership().is_ok() {
                let ended = AssertUnwindSafe(self.take_turn()).catch_unwind().await;
                let failure = match &ended {
                    Ok(ended) => ended.as_ref().err().map(ToString::to_string),
                    Err(_) => Some("it panicked: please report what the log shows".to_owned()),
                };
                let mut status = self.status.lock();
                *status = BackupStatus {
                    shipper: None,
                    complete_until: None,
                    failure,
                    ..*status
                };
                if let Ok(Err(BackupError::Diverged(_))) = ended {
                    return Some(STANDBY_LOOK / 4);
                }
            }
            Some(standby_interval())
        }))
    }

    async fn take_turn(&self) -> Result<(), BackupError> {
        let ContinuousBackup {
            service,
            options,
            interval,
            status,
            ..
        } = self;
        let repository = Repository::open_or_create(&self.location, self.recipient.clone())?;
        let (id, _) = service.membership()?;
        clone_detection::claim(
            Cluster(service),
            id,
            &repository,
            Some(service.node),
            options.rights(),
        )
        .await?;
        self.stand_by(&repository).await?;

        let leases = &Leases::new(&repository);
        let meter = &Meter::default();
        let is_outranked = |others: &[Lease]| {
            self.other_shipper(others)
                .is_some_and(|node| node < service.node)
        };
        let ship = async {
            let (_, others) = leases.take(Purpose::Ship(service.node)).await?;
            let has_earlier_run = others
                .iter()
                .any(|lease| lease.purpose == Purpose::Ship(service.node));
            if is_outranked(&others) || has_earlier_run {
                return Ok(());
            }

            log::info!("this node ships the continuous backup to {}", self.location);
            status.lock().shipper = Some(service.node);
            let shipper = Some(service.node);
            let run = BackupRun {
                cluster: Cluster(service),
                id,
                leases,
                options,
                meter,
                interval: *interval,
                shipper,
            };
            let report = &mut |backup: CreatedBackup| {
                let newest = Some(Instant::now());
                let complete_until = self.by_own_clock(backup.complete_until).or(newest);
                let mut status = status.lock();
                *status = BackupStatus {
                    newest,
                    complete_until,
                    failure: None,
                    ..*status
                };
                ControlFlow::Continue(())
            };

            let outranked = async {
                // Only a lease that is being renewed counts: a node that has restarted may have
                // left one behind.
                while !is_outranked(&leases.active.take()) {
                    sleep(STANDBY_INTERVAL).await;
                }
            };
            tokio::select! {
                ended = run.capture(report) => ended.map(drop),
                () = outranked => Ok(()),
            }
        };
        leases.keep_during(ship).await
    }

    /// Waits until no other node ships. Between two looks into the repository, it watches only its
    /// link to that node.
    async fn stand_by(&self, repository: &Repository) -> Result<(), BackupError> {
        let ContinuousBackup {
            service, status, ..
        } = self;
        let leases = Leases::new(repository);
        let mut pause = STANDBY_INTERVAL;
        loop {
            let newest = clone_detection::check(Cluster(service), repository).await?;
            // A node that has missed a change of the key should say so before it is needed.
            repository.confirm_claim().await?;
            if let Some(time) = newest.and_then(|newest| self.by_own_clock(newest.complete_until)) {
                status.lock().newest = Some(time);
            }

            leases.observe().await?;
            let mut in_force = leases.active.take();
            if self.other_shipper(&in_force).is_none() {
                in_force = leases.in_force().await?;
            }
            let shipper = self.other_shipper(&in_force);

            // The leases of this node's earlier runs would keep the other nodes and a prune
            // waiting.
            for own in in_force
                .iter()
                .filter(|lease| lease.purpose == Purpose::Ship(service.node))
            {
                leases.remove(own.run, Purpose::Scan).await?;
                leases.remove(own.run, own.purpose).await?;
            }

            let Some(shipper) = shipper else {
                return Ok(());
            };
            status.lock().shipper = Some(shipper);
            status.lock().failure = None;

            let next_look = Instant::now() + pause;
            pause = STANDBY_LOOK.min(2 * pause);
            while Instant::now() < next_look && service.replicas.reaches(shipper) {
                sleep(standby_interval()).await;
            }
        }
    }

    /// `leases` are in force.
    fn other_shipper(&self, leases: &[Lease]) -> Option<NodeId> {
        let nodes = leases.iter().filter_map(|lease| match lease.purpose {
            Purpose::Ship(node) => Some(node),
            Purpose::Scan | Purpose::Prune => None,
        });
        nodes
            .filter(|node| *node != self.service.node && self.service.replicas.reaches(*node))
            .min()
    }

    /// `None` for a time in the future: such a backup must not pass for a fresh one until then.
    fn by_own_clock(&self, time: BackupTime) -> Option<Instant> {
        Instant::now().checked_sub(time.age_at(self.service.now())?)
    }
}

/// Varied, so that the nodes do not take over at once.
fn standby_interval() -> Duration {
    STANDBY_INTERVAL.mul_f64(rand::random_range(0.5..1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_late_if_it_is_old_or_lags_or_never_came() {
        let ago = |seconds| Instant::now() - Duration::from_secs(seconds);
        let status = BackupStatus::starting;
        assert!(
            !status().is_late()
                && BackupStatus {
                    started: ago(400),
                    ..status()
                }
                .is_late()
        );
        assert!(
            !BackupStatus {
                started: ago(400),
                newest: Some(ago(150)),
                ..status()
            }
            .is_late()
        );
        assert!(
            BackupStatus {
                newest: Some(ago(400)),
                ..status()
            }
            .is_late()
        );
        assert!(
            BackupStatus {
                newest: Some(ago(150)),
                complete_until: Some(ago(150)),
                ..status()
            }
            .is_late()
        );
    }
}
