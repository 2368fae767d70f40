//! A lock with a lease and a fencing number.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::error::{Error, InvalidArgument, InvalidResponse};
use crate::expiry::Expiry;
use crate::future::CallFuture;
use crate::limits;
use crate::nonce::nonce;
use crate::op::{Op, OpResult};
use crate::outage::{Reporter, Wait};
use crate::partition::Partition;
use crate::token::ETag;
use crate::transact::written;

/// A lock that one client holds at a time. It passes on when its holder releases it or stops
/// renewing its lease. It is neither fair nor reentrant.
///
/// A paused holder may act after its lease has ended, and a lease ends early if the cluster's
/// clocks jump ahead. So pass the [fencing number](HeldLock::fence) to what the lock protects, and
/// have that refuse lower ones.
///
/// ```no_run
/// # async fn back_up(_: u64) {}
/// # async fn example(locks: k2v_client::Partition) -> Result<(), k2v_client::Error> {
/// let held = k2v_client::Lock::new(&locks, "backup").acquire().await?;
/// held.run(|fence| back_up(fence)).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Lock {
    partition: Partition,
    name: String,
    lease: Duration,
    reporter: Reporter,
}

impl Lock {
    /// The lock under the sort key `name`, with a lease of 30 seconds. Nothing is sent yet.
    pub fn new(partition: &Partition, name: impl Into<String>) -> Self {
        Self {
            partition: partition.clone(),
            name: name.into(),
            lease: limits::LEASE,
            reporter: Reporter::default(),
        }
    }

    /// How long the lock is held without a renewal. Below 10 seconds, the fault of one node can
    /// cost it.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Calls `report` with each error that a wait outlasts, instead of logging a warning.
    pub fn on_interruption(self, report: impl Fn(&Error) + Send + Sync + 'static) -> Self {
        Self {
            reporter: Reporter(Arc::new(report)),
            ..self
        }
    }

    /// Waits for the lock, also through an outage. If the future is dropped, the lock may stay
    /// taken for one lease.
    pub fn acquire(&self) -> CallFuture<HeldLock> {
        let lock = self.clone();

        CallFuture::new(async move {
            loop {
                if let Some(held) = lock.try_acquire(Duration::MAX).await? {
                    return Ok(held);
                }
            }
        })
    }

    /// Tries at least once. `None` if another client still holds the lock after `wait`. See
    /// [`limits::WAIT_GRACE`].
    pub fn try_acquire(&self, wait: Duration) -> CallFuture<Option<HeldLock>> {
        let lock = self.clone();

        CallFuture::new(async move {
            if lock.lease.is_zero() {
                return Err(InvalidArgument::ZeroDuration { name: "lease" }.into());
            }
            Wait::default()
                .outlast(wait, &lock.reporter, |wait| lock.claim(wait))
                .await
        })
    }

    async fn claim(&self, wait: Duration) -> Result<Option<HeldLock>, Error> {
        let started = Instant::now();
        loop {
            let claim = Op::set(&self.name, nonce())
                .if_absent()
                .expiry(Expiry::In(self.lease));
            let since = clocks();
            match self.partition.transact(&[claim]).await {
                Ok(results) => {
                    let mut held = self.held(&results[0], since)?;
                    // A late answer may have used up the lease.
                    if !held.until_renewal().is_zero() || held.renew().await? {
                        return Ok(Some(held));
                    }
                }
                Err(Error::PreconditionFailed(refusal)) if !refusal.failed.is_empty() => {
                    // A release wakes the poll, and so does the end of the lease. If the poll
                    // fails, the next claim waits for the cluster.
                    let token = &refusal.failed[0].token;
                    let poll = self
                        .partition
                        .poll(&self.name, token, limits::WATCH_POLL_TIMEOUT);
                    if let Ok(Err(error)) =
                        timeout(wait.saturating_sub(started.elapsed()), poll).await
                        && !error.is_transient()
                    {
                        return Err(error);
                    }
                }
                Err(error) => return Err(error),
            }

            if started.elapsed() >= wait {
                return Ok(None);
            }
        }
    }

    fn held(&self, claim: &OpResult, since: Clocks) -> Result<HeldLock, InvalidResponse> {
        let etag = claim
            .etag
            .clone()
            .ok_or(InvalidResponse::MissingField("etag"))?;
        let fencing_token = claim
            .revision
            .ok_or(InvalidResponse::MissingField("revision"))?;
        Ok(HeldLock {
            lock: self.clone(),
            etag,
            fencing_token,
            since: Some(since),
        })
    }
}

/// A [`Lock`] that was acquired. If it is dropped, the lock passes on at the end of the lease.
#[derive(Debug)]
#[must_use = "only `run` and `renew` keep the lock"]
pub struct HeldLock {
    lock: Lock,
    etag: ETag,
    fencing_token: u64,
    /// From before the request that began the lease, so it ends here first. `None` after a refused
    /// renewal. Only the wall clock counts a suspension.
    since: Option<Clocks>,
}

/// Both of this machine's clocks at one moment.
type Clocks = (Instant, SystemTime);

fn clocks() -> Clocks {
    (Instant::now(), SystemTime::now())
}

impl HeldLock {
    /// A number that is higher than that of every earlier holder: the
    /// [revision](OpResult::revision) of the claim.
    #[must_use]
    pub fn fencing_token(&self) -> u64 {
        self.fencing_token
    }

    /// Whether the lease still runs, by both of this machine's clocks.
    #[must_use]
    pub fn is_held(&self) -> bool {
        !self.time_left().is_zero()
    }

    /// Begins the lease again. False if the lock is lost.
    pub async fn renew(&mut self) -> Result<bool, Error> {
        let Lock {
            partition,
            name,
            lease,
            ..
        } = &self.lock;
        let since = clocks();
        let touch = partition.write(Op::touch(name, Expiry::In(*lease)), written);

        // A 429 that outlasts the lease is returned, so that the holder learns why it loses the
        // lock.
        let time_limit = self.is_held().then(|| self.time_left() / 4 * 3);
        match touch
            .on_lease()
            .time_limit(time_limit)
            .if_match(&self.etag)
            .unless_refused()
            .await?
        {
            Some(renewed) => {
                self.etag = renewed.etag;
                self.since = Some(since);
            }
            None => self.since = None,
        }
        Ok(self.since.is_some())
    }

    /// Lets the next client have the lock. False if it was lost before.
    pub async fn release(self) -> Result<bool, Error> {
        let deletion = self
            .lock
            .partition
            .delete(&self.lock.name)
            .on_lease()
            .if_match(&self.etag);
        Ok(deletion.unless_refused().await?.is_some())
    }

    /// Runs `work`, which gets the fencing number, while a task renews the lease. The lock is
    /// released afterwards, and also if this future is dropped. If the release fails, the lock
    /// passes on at the end of the lease.
    ///
    /// # Errors
    /// [`Error::LockLost`] if the lease ended before the work, or the lock was deleted.
    /// Unfinished work is dropped at that moment.
    pub async fn run<F: Future>(self, work: impl FnOnce(u64) -> F) -> Result<F::Output, Error> {
        if !self.is_held() {
            return Err(Error::LockLost(None));
        }
        let fencing_token = self.fencing_token;
        let (working, done) = oneshot::channel();
        let mut keeper = tokio::spawn(self.keep_until(done));
        let output = tokio::select! {
            biased;
            kept = &mut keeper => return Err(kept.ok().and_then(Result::err).unwrap_or(Error::LockLost(None))),
            output = work(fencing_token) => output,
        };
        // An error means that the keeper has ended, with its reason.
        let _ = working.send(clocks());
        keeper
            .await
            .unwrap_or(Err(Error::LockLost(None)))
            .map(|()| output)
    }

    /// Renews until `done`, then releases. Fails as soon as the lock is lost.
    async fn keep_until(mut self, mut done: oneshot::Receiver<Clocks>) -> Result<(), Error> {
        let mut cause = None;
        // `done` does not interrupt a renewal, because the release needs its ETag.
        while self.is_held() && timeout(self.until_renewal(), &mut done).await.is_err() {
            match timeout(self.time_left(), self.renew()).await {
                Ok(Ok(true)) => cause = None,
                Ok(Err(error)) => {
                    let pause = error.retry_after().unwrap_or(limits::RENEWAL_BACKOFF);
                    sleep(pause.min(self.time_left())).await;
                    cause = Some(Box::new(error));
                }
                Ok(Ok(false)) | Err(_) => {}
            }
        }

        // The last renewal may have outlasted both the work and the lease.
        let work_ended = done.try_recv().unwrap_or_else(|_| clocks());
        if self.time_left_at(work_ended).is_zero() {
            return Err(Error::LockLost(cause));
        }
        match timeout(self.time_left(), self.release()).await {
            Ok(Ok(false)) => Err(Error::LockLost(cause)),
            // The work ended within the lease. If the release fails, the lease ends by itself.
            _ => Ok(()),
        }
    }

    fn time_left(&self) -> Duration {
        self.time_left_at(clocks())
    }

    fn time_left_at(&self, (monotonic, wall): Clocks) -> Duration {
        let Some((monotonic_since, wall_since)) = self.since else {
            return Duration::ZERO;
        };
        let by_wall = wall.duration_since(wall_since).unwrap_or_default();
        let passed = monotonic.duration_since(monotonic_since).max(by_wall);
        self.lock.lease.saturating_sub(passed)
    }

    /// A renewal is due after a third of the lease, which leaves it time to fail over.
    fn until_renewal(&self) -> Duration {
        self.time_left().saturating_sub(self.lock.lease / 3 * 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::K2vClient;

    #[tokio::test(start_paused = true)]
    async fn lease_ends_by_either_clock() {
        let client = K2vClient::new("garage", "http://node", "id", "secret").unwrap();
        let (monotonic, wall) = clocks();
        let held = HeldLock {
            lock: Lock::new(&client.bucket("b").partition("p"), "lock"),
            etag: "e".into(),
            fencing_token: 1,
            since: Some((monotonic, wall)),
        };

        let third = limits::LEASE / 3;
        let after_suspension = (monotonic + third, wall + 2 * third);
        let after_correction = (monotonic + third, wall - limits::LEASE);
        assert_eq!(held.time_left_at(after_suspension), third);
        assert_eq!(held.time_left_at(after_correction), 2 * third);
    }
}
