//! Leases: empty objects named `lease-RUN-PURPOSE`, by which processes that share a repository see
//! each other.
//!
//! A scan reuses objects that no manifest may name, which are those that a prune deletes. So each
//! of the two writes its lease first, and then looks for the other's (as in Dekker's algorithm).
//! That needs no conditional write, which many S3 stores lack, but it needs listings that show
//! every finished write.
//!
//! A lease ends by itself. Its age is measured by the store's clock alone, and its holder gives up
//! well before that.

use super::Repository;
use super::names::RunId;
use crate::error::BackupError;
use crate::limits::{LEASE_EXPIRY, LEASE_RENEWAL, LEASE_VALIDITY};
use crate::record::BackupTime;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::convert::Infallible;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use troupe_base::ids::NodeId;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Purpose {
    /// The run has scanned or is scanning, and no manifest names the result yet.
    Scan,
    /// The run is this node's continuous backup. It builds on its newest manifest.
    Ship(NodeId),
    Prune,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Lease {
    pub(crate) run: RunId,
    pub(crate) purpose: Purpose,
    /// By the store's clock.
    pub(crate) renewed: BackupTime,
}

pub(crate) struct Leases<'r> {
    pub(crate) repository: &'r Repository,
    pub(crate) run: RunId,
    held: Mutex<BTreeSet<Purpose>>,
    /// When the last renewal began, by both clocks: the monotone one stands still while a machine
    /// is suspended.
    renewed: Cell<(Instant, BackupTime)>,
    /// What [`Leases::observe`] has last listed.
    observed: RefCell<Option<Vec<Lease>>>,
    /// Those of them that were new or renewed since the listing before. They are in force, whatever
    /// any clock says.
    pub(crate) active: RefCell<Vec<Lease>>,
}

impl<'r> Leases<'r> {
    pub(crate) fn new(repository: &'r Repository) -> Leases<'r> {
        let renewed = Cell::new((Instant::now(), BackupTime::now()));
        Leases {
            repository,
            run: RunId(rand::random()),
            held: Mutex::default(),
            renewed,
            observed: RefCell::default(),
            active: RefCell::default(),
        }
    }

    /// Renews the leases that `work` takes, and ends it if they lapse. Releases them afterwards.
    pub(crate) async fn keep_during<T>(
        &self,
        work: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        let result = tokio::select! {
            biased;
            Err(error) = self.keep_renewing() => Err(error),
            result = work => result,
        };
        let held = self.held.lock().await.clone();
        for purpose in held {
            self.release(purpose).await;
        }
        result
    }

    /// Takes a lease. Returns the store's time, and the leases of other runs that are in force.
    pub(crate) async fn take(
        &self,
        purpose: Purpose,
    ) -> Result<(BackupTime, Vec<Lease>), BackupError> {
        let mut held = self.held.lock().await;
        held.insert(purpose);
        self.write(purpose).await?;
        drop(held);

        let (own, others): (Vec<_>, Vec<_>) = self
            .list()
            .await?
            .into_iter()
            .partition(|lease| lease.run == self.run);
        let now = own
            .iter()
            .find(|lease| lease.purpose == purpose)
            .ok_or(BackupError::LeaseLapsed)?
            .renewed;

        let (in_force, expired): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|lease| lease.is_in_force(now));
        for lease in expired {
            let _ = self.remove(lease.run, lease.purpose).await;
        }
        Ok((now, in_force))
    }

    /// The leases of other runs that are in force. It takes one for a moment, because only a write
    /// reads the store's clock.
    pub(crate) async fn in_force(&self) -> Result<Vec<Lease>, BackupError> {
        let taken = self.take(Purpose::Scan).await;
        self.release(Purpose::Scan).await;
        Ok(taken?.1)
    }

    /// Lists the leases, and updates [`Leases::active`].
    pub(crate) async fn observe(&self) -> Result<Vec<Lease>, BackupError> {
        let listed = self.list().await?;
        if let Some(before) = self.observed.replace(Some(listed.clone())) {
            self.active.replace(
                listed
                    .iter()
                    .filter(|lease| !before.contains(lease))
                    .copied()
                    .collect(),
            );
        }
        Ok(listed)
    }

    pub(crate) async fn release(&self, purpose: Purpose) {
        let mut held = self.held.lock().await;
        if held.remove(&purpose)
            && let Err(error) = self.remove(self.run, purpose).await
        {
            log::warn!("a lease stays until it expires: {error}");
        }
    }

    /// Fails unless the leases have been in force ever since they were taken.
    pub(crate) fn check(&self) -> Result<(), BackupError> {
        let (monotone, wall) = self.renewed.get();
        if monotone.elapsed().max(BackupTime::now().since(wall)) < LEASE_VALIDITY {
            Ok(())
        } else {
            Err(BackupError::LeaseLapsed)
        }
    }

    /// The leases of all runs, expired ones included.
    async fn list(&self) -> Result<Vec<Lease>, BackupError> {
        let leases = self
            .repository
            .list("")
            .await?
            .into_iter()
            .filter_map(|child| {
                let (run, purpose) = child.name.strip_prefix("lease-")?.split_once('-')?;
                let purpose = match purpose {
                    "scan" => Purpose::Scan,
                    "prune" => Purpose::Prune,
                    node => Purpose::Ship(node.parse().ok()?),
                };
                let (_, renewed) = child.object?;
                Some(Lease {
                    run: RunId(u64::from_str_radix(run, 16).ok()?),
                    purpose,
                    renewed,
                })
            });
        Ok(leases.collect())
    }

    pub(crate) async fn remove(&self, run: RunId, purpose: Purpose) -> Result<(), BackupError> {
        self.repository.delete(&[path(run, purpose)]).await
    }

    async fn keep_renewing(&self) -> Result<Infallible, BackupError> {
        let mut pause = LEASE_RENEWAL.start;
        loop {
            sleep(pause).await;
            pause = LEASE_RENEWAL.end.min(2 * pause);
            let began = (Instant::now(), BackupTime::now());
            let held = self.held.lock().await;

            // If a lease is gone, the repository was replaced, and the run's earlier objects may be
            // gone too.
            let listed = self.observe().await?;
            for purpose in held.iter() {
                let is_listed = listed
                    .iter()
                    .any(|lease| lease.run == self.run && lease.purpose == *purpose);
                if !is_listed {
                    return Err(BackupError::LeaseLapsed);
                }
                self.write(*purpose).await?;
            }

            self.check()?;
            self.renewed.set(began);
        }
    }

    async fn write(&self, purpose: Purpose) -> Result<(), BackupError> {
        let Repository {
            storage, location, ..
        } = self.repository;
        storage
            .put(&path(self.run, purpose), Vec::new())
            .await
            .map_err(|error| location.failure(error))
    }
}

impl Lease {
    /// A date in the future must not make it last for years.
    fn is_in_force(&self, now: BackupTime) -> bool {
        now.since(self.renewed).max(self.renewed.since(now)) < LEASE_EXPIRY
    }
}

fn path(run: RunId, purpose: Purpose) -> String {
    match purpose {
        Purpose::Scan => format!("lease-{run}-scan"),
        Purpose::Ship(node) => format!("lease-{run}-{node}"),
        Purpose::Prune => format!("lease-{run}-prune"),
    }
}
