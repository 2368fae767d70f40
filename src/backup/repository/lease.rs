//! Leases are empty objects named `lease-RUN-PURPOSE`, through which the processes that share a
//! repository detect each other.
//!
//! A scan can reuse objects that no manifest references, and these are exactly the objects that a
//! prune deletes. So a scan and a prune each write their own lease first, and then look for the
//! other's lease (as in Dekker's algorithm). This requires no conditional writes, which many S3
//! object stores lack, but it requires that listings show every completed write.
//!
//! A lease expires unless it is renewed. Other processes measure its age only by the storage's
//! clock, and its holder stops working well before it expires.

use super::Repository;
use super::names::RunId;
use super::storage::Storage;
use crate::error::BackupError;
use crate::limits::{LEASE_EXPIRY, LEASE_RENEWAL, LEASE_SILENCE, LEASE_VALIDITY, STANDBY_INTERVAL};
use crate::record::BackupTime;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::convert::Infallible;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use troupe_base::ids::NodeId;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Purpose {
    /// The backup run is scanning or has finished a scan, and no manifest references the result
    /// yet. This lease blocks prunes.
    Scan,
    /// The run is the continuous backup of the given node. A prune may proceed, but must keep the
    /// run's newest backup, on which the next backup builds.
    Ship(NodeId),
    Prune,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Lease {
    pub(crate) run: RunId,
    pub(crate) purpose: Purpose,
    /// When the lease was last written, according to the clock of the repository's storage.
    pub(crate) renewed: BackupTime,
}

pub(crate) struct Leases<'r> {
    pub(crate) repository: &'r Repository,
    pub(crate) run: RunId,
    held: Mutex<BTreeSet<Purpose>>,
    /// When the last successful renewal began, according to both the monotonic clock and the wall
    /// clock. Both are needed because the monotonic clock stops while the machine is suspended.
    renewed: Cell<(Instant, BackupTime)>,
    /// The leases that the last call of [`Leases::observe`] listed, or `None` before the first
    /// call.
    observed: RefCell<Option<Vec<Lease>>>,
    /// The leases that were created or renewed between the last two calls of `observe`. Their
    /// holders are known to be alive, regardless of any clock.
    pub(crate) active: RefCell<Vec<Lease>>,
}

impl<'r> Leases<'r> {
    pub(crate) fn new(repository: &'r Repository) -> Leases<'r> {
        Leases::of_run(repository, RunId(rand::random()))
    }

    pub(crate) fn of_run(repository: &'r Repository, run: RunId) -> Leases<'r> {
        let renewed = Cell::new((Instant::now(), BackupTime::now()));
        Leases {
            repository,
            run,
            held: Mutex::default(),
            renewed,
            observed: RefCell::default(),
            active: RefCell::default(),
        }
    }

    /// Runs `work` while renewing the leases that it takes, and releases the leases afterwards. If
    /// a renewal fails or the leases lapse, cancels `work` and returns the error.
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

    /// Writes a lease for `purpose`, and deletes the expired leases of other runs. Returns the
    /// current time by the storage's clock, and the unexpired leases of other runs. Does not wait
    /// for conflicting leases.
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

    /// Returns the current time by the storage's clock, and the unexpired leases of other runs.
    /// Briefly takes a scan lease and then releases it, because writing an object is the only way
    /// to read the storage's clock.
    pub(crate) async fn in_force(&self) -> Result<(BackupTime, Vec<Lease>), BackupError> {
        let taken = self.take(Purpose::Scan).await;
        self.release(Purpose::Scan).await;
        taken
    }

    /// Finds out whether a process still holds a lease that `selects` accepts. Returns such a lease
    /// as soon as it is written or renewed, or `None` once all of them have gone without a renewal
    /// for `LEASE_SILENCE`.
    pub(crate) async fn await_renewal(
        &self,
        selects: impl Fn(&Lease) -> bool,
    ) -> Result<Option<Lease>, BackupError> {
        let (since, leases) = self.in_force().await?;
        let last_renewal = leases
            .iter()
            .filter(|it| selects(it))
            .map(|it| it.renewed)
            .max();
        let Some(last_renewal) = last_renewal else {
            return Ok(None);
        };

        let deadline = Instant::now() + LEASE_SILENCE.saturating_sub(since.since(last_renewal));
        while Instant::now() < deadline {
            sleep(STANDBY_INTERVAL).await;
            let is_renewed = |lease: &Lease| lease.renewed > since && !leases.contains(lease);
            let mut listed = self.list().await?.into_iter();
            if let Some(renewed) = listed.find(|it| selects(it) && is_renewed(it)) {
                return Ok(Some(renewed));
            }
        }
        Ok(None)
    }

    /// Returns the leases of all runs, including expired leases, and stores in [`Leases::active`]
    /// the leases that were created or renewed since the previous call.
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
            log::warn!(
                "cannot remove a lease from the repository, so it remains until it expires: \
                 {error}"
            );
        }
    }

    /// Checks that this run's leases have been valid without interruption. Fails with
    /// `BackupError::LeaseLapsed` if the last renewal began at least `LEASE_VALIDITY` ago.
    pub(crate) fn check(&self) -> Result<(), BackupError> {
        let (monotone, wall) = self.renewed.get();
        if monotone.elapsed().max(BackupTime::now().since(wall)) < LEASE_VALIDITY {
            Ok(())
        } else {
            Err(BackupError::LeaseLapsed)
        }
    }

    /// Lists the leases of all runs in the repository, including expired leases.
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

    /// Returns whether the repository is in an S3 bucket that keeps deleted objects. The object
    /// that is written to find out is this run's prune lease, because a lease expires if it is left
    /// behind. The run must not hold that lease.
    pub(crate) async fn is_storage_versioned(&self) -> Result<bool, BackupError> {
        let Storage::Objects(store) = &self.repository.storage else {
            return Ok(false);
        };
        let is_versioned = store.is_versioned(&path(self.run, Purpose::Prune)).await;
        is_versioned.map_err(|error| self.repository.location.failure(error))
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

            // If a lease has disappeared, the repository was replaced, and the run's earlier
            // objects may be gone too.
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
    /// Returns whether the lease has not yet expired at `now`. A lease that is dated `LEASE_EXPIRY`
    /// or more in the future also counts as expired, so that a wrong clock cannot make it last for
    /// years.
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
