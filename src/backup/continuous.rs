//! Runs the continuous backup inside a node.
//!
//! One node at a time, the *shipper*, writes the backups, and the other configured nodes stand by.
//! A node becomes the shipper unless another node that it can reach holds a shipping lease in the
//! repository. Two simultaneous shippers only waste work, because their runs are independent. When
//! they see each other's leases, the node with the higher id stops.
//!
//! A node that has just started cannot tell whether it was moved or cloned. If it finds a lease
//! whose holder it has never reached, it waits: after a move the lease goes stale, whereas the
//! original of a clone renews it.

use crate::capture::{BackupOptions, BackupRun, CreatedBackup};
use crate::clone_detection::{self, Precedence};
use crate::cluster::Cluster;
use crate::cluster::node::BackupService;
use crate::directory_id::DirectoryId;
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
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::panic::AssertUnwindSafe;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use troupe_base::ids::NodeId;
use troupe_base::job;
use troupe_base::job::Progress;

/// The background task that runs the cluster's continuous backup on this node, or stands by while
/// another node runs it.
pub struct ContinuousBackup {
    pub service: BackupService,
    pub directory: DirectoryId,
    pub location: RepositoryLocation,
    pub recipient: Option<Recipient>,
    pub options: BackupOptions,
    /// The interval between two backups.
    pub interval: Duration,
    pub status: Progress<BackupStatus>,
}

/// The state of the continuous backup as seen by this node. All times use the node's monotonic
/// clock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupStatus {
    /// When this node started.
    pub started: Instant,
    /// The node that currently runs the continuous backup, or `None` if no such node is known.
    pub shipper: Option<NodeId>,
    /// The time of the newest known backup. It can be a few minutes old in normal operation: a
    /// standby node checks the repository every two minutes, and an idle cluster is backed up about
    /// as often.
    pub newest: Option<Instant>,
    /// Every write that was acknowledged before this time is in the repository. `None` unless this
    /// node runs the continuous backup and has completed a backup.
    pub complete_until: Option<Instant>,
    /// The error that ended this node's last attempt to run the continuous backup. Cleared when
    /// this node completes a backup or finds that another node runs the continuous backup.
    pub failure: Option<String>,
}

/// What a node remembers from one attempt to run the continuous backup to the next.
#[derive(Default)]
struct Memory {
    /// The nodes that this process has been connected to. If such a node disappears, it has failed,
    /// and this node may take over at once.
    reached: BTreeSet<NodeId>,
    /// Whether a run has found a damaged object, on which no further backup may build.
    must_rescan: bool,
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

    /// Returns the age of the newest backup, or the time since this node started if no backup is
    /// known.
    pub fn age(&self) -> Duration {
        self.newest.unwrap_or(self.started).elapsed()
    }

    /// Returns the age of the oldest write that may be missing from the repository. Returns `None`
    /// unless this node runs the continuous backup and has completed a backup.
    pub fn lag(&self) -> Option<Duration> {
        self.complete_until.map(|time| time.elapsed())
    }

    /// Returns whether the backup is late enough for an alarm: the newest backup is older than five
    /// minutes, or the lag exceeds two minutes. The check depends only on elapsed time, so it also
    /// detects a backup that hangs.
    pub fn is_late(&self) -> bool {
        self.age() > LATE_AGE || self.lag().is_some_and(|lag| lag > LATE_LAG)
    }
}

impl ContinuousBackup {
    /// Runs the continuous backup, or stands by while another node runs it, until the future is
    /// dropped. Retries after failures. Compression and encryption use much CPU time, so run the
    /// future on a dedicated thread.
    pub fn run(self) -> LocalBoxFuture<'static, ()> {
        let mut memory = Memory::default();
        Box::pin(job::repeat(async move || {
            // Skip the attempt if the node has no role or cannot reach its peers. Both conditions
            // are reported elsewhere.
            if self.service.membership().is_ok() {
                let ended = AssertUnwindSafe(self.take_turn(&mut memory))
                    .catch_unwind()
                    .await;
                let failure = match &ended {
                    Ok(ended) => ended.as_ref().err().map(ToString::to_string),
                    Err(_) => Some(
                        "the backup task panicked: please report what the log shows".to_owned(),
                    ),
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

    async fn take_turn(&self, memory: &mut Memory) -> Result<(), BackupError> {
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
        self.stand_by(&repository, &mut memory.reached).await?;

        let leases = &Leases::of_run(&repository, self.directory.new_run());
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
                may_resume: !memory.must_rescan,
            };
            let report = &mut |backup: CreatedBackup| {
                memory.must_rescan = false;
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
                // Count only leases that are being renewed, because a node that has restarted may
                // have left a stale lease behind.
                while !is_outranked(&leases.active.take()) {
                    sleep(STANDBY_INTERVAL).await;
                }
            };
            tokio::select! {
                ended = run.capture(report) => ended.map(drop),
                () = outranked => Ok(()),
            }
        };
        let ended = leases.keep_during(ship).await;
        memory.must_rescan |= ended.as_ref().is_err_and(|error| error.object().is_some());
        ended
    }

    /// Waits until no other reachable node holds the lease for the continuous backup.
    ///
    /// Checks the repository at growing intervals, and updates the backup status each time. Between
    /// checks, only watches the connection to the node that holds the lease, and checks again early
    /// if that node becomes unreachable.
    async fn stand_by(
        &self,
        repository: &Repository,
        reached: &mut BTreeSet<NodeId>,
    ) -> Result<(), BackupError> {
        let ContinuousBackup {
            service, status, ..
        } = self;
        let leases = Leases::new(repository);
        let mut pause = STANDBY_INTERVAL;
        loop {
            let nodes = service.membership().map_or_default(|(_, nodes)| nodes);
            reached.extend(
                nodes
                    .into_iter()
                    .filter(|node| service.replicas.reaches(*node)),
            );

            let newest =
                clone_detection::check(Cluster(service), repository, Precedence::None).await?;
            // A standby node that has missed a key change should report the error now, before it
            // has to take over.
            repository.confirm_claim().await?;
            if let Some(time) = newest.and_then(|newest| self.by_own_clock(newest.complete_until)) {
                status.lock().newest = Some(time);
            }

            leases.observe().await?;
            let mut in_force = leases.active.take();
            if self.other_shipper(&in_force).is_none() {
                (_, in_force) = leases.in_force().await?;
            }
            let shipper = self.other_shipper(&in_force);
            let has_unknown_holders = in_force
                .iter()
                .any(|it| self.has_unknown_holder(it, reached));
            if shipper.is_none()
                && has_unknown_holders
                && !self.outlasts_unknown_holders(&leases, reached).await?
            {
                continue;
            }

            // Remove the leases of this node's earlier runs, which would otherwise block other
            // nodes and prunes until they expire.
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
            reached.insert(shipper);
            status.lock().shipper = Some(shipper);
            status.lock().failure = None;

            let next_look = Instant::now() + pause;
            pause = STANDBY_LOOK.min(2 * pause);
            while Instant::now() < next_look && service.replicas.reaches(shipper) {
                sleep(standby_interval()).await;
            }
        }
    }

    /// Returns whether `lease` may belong to the continuous backup of a cluster of which this
    /// cluster is a clone. `reached` is [`Memory::reached`].
    fn has_unknown_holder(&self, lease: &Lease, reached: &BTreeSet<NodeId>) -> bool {
        match lease.purpose {
            Purpose::Ship(node) if node == self.service.node => {
                DirectoryId::of_run(lease.run) != self.directory
            }
            Purpose::Ship(node) => !reached.contains(&node),
            Purpose::Scan | Purpose::Prune => false,
        }
    }

    /// Waits until the leases of [unknown holders](Self::has_unknown_holder) have gone stale, and
    /// returns `true`. Returns `false` as soon as another node renews such a lease.
    ///
    /// Fails with `BackupError::Diverged` if a lease is renewed under this node's own id, which
    /// proves that the node runs twice.
    async fn outlasts_unknown_holders(
        &self,
        leases: &Leases<'_>,
        reached: &BTreeSet<NodeId>,
    ) -> Result<bool, BackupError> {
        log::info!(
            "waiting to see whether another process still ships the continuous backup to {}",
            self.location
        );
        let Some(renewed) = leases
            .await_renewal(|it| self.has_unknown_holder(it, reached))
            .await?
        else {
            return Ok(true);
        };
        if renewed.purpose != Purpose::Ship(self.service.node) {
            return Ok(false);
        }

        // Forget the run, so that all nodes of this cluster treat its backups as a clone's from now
        // on, even while the other process is stopped.
        Cluster(&self.service).record(renewed.run, 0).await?;
        Err(BackupError::Diverged(self.location.to_string()))
    }

    /// Returns the lowest id of any other reachable node that holds a lease for the continuous
    /// backup. The caller must pass only unexpired `leases`.
    fn other_shipper(&self, leases: &[Lease]) -> Option<NodeId> {
        let nodes = leases.iter().filter_map(|lease| match lease.purpose {
            Purpose::Ship(node) => Some(node),
            Purpose::Scan | Purpose::Prune => None,
        });
        nodes
            .filter(|node| *node != self.service.node && self.service.replicas.reaches(*node))
            .min()
    }

    /// Converts the cluster time `time` to an instant of this node's monotonic clock.
    ///
    /// Returns `None` if `time` is more than five minutes in the future, because a backup with such
    /// a time would otherwise appear fresh until that time arrives.
    fn by_own_clock(&self, time: BackupTime) -> Option<Instant> {
        Instant::now().checked_sub(time.age_at(self.service.now())?)
    }
}

/// Returns a random delay between half of `STANDBY_INTERVAL` and its full length, so that standby
/// nodes do not all take over at the same moment.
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
