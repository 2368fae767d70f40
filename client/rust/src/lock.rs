//! A distributed lock with a lease and a fencing token.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::error::{Error, InvalidArgument, InvalidResponse};
use crate::expiry::Expiry;
use crate::future::CallFuture;
use crate::limits;
use crate::lock_waiters::Waiter;
use crate::nonce::nonce;
use crate::op::{Op, OpResult};
use crate::outage::{Reporter, Wait};
use crate::partition::Partition;
use crate::token::{CausalityToken, ETag};
use crate::transact::written;

/// A distributed lock, which at most one client holds at a time. The lock becomes free when its
/// holder releases it or stops renewing the lease. It is neither fair nor reentrant.
///
/// A holder whose process was paused may still act after its lease has expired, and a lease expires
/// early if the cluster's clocks jump ahead. So pass the [fencing token](HeldLock::fencing_token)
/// to the resource that the lock protects, and have the resource reject tokens lower than the
/// highest it has seen.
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
    /// Creates a handle to the lock that is stored in `partition` under the sort key `name`, with a
    /// lease of 30 seconds. No request is sent.
    pub fn new(partition: &Partition, name: impl Into<String>) -> Self {
        Self {
            partition: partition.clone(),
            name: name.into(),
            lease: limits::LEASE,
            reporter: Reporter::default(),
        }
    }

    /// Sets how long the lock stays held without a renewal. With a lease below 10 seconds, the
    /// failure of a single node can make the holder lose the lock.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Sets a callback for the temporary errors that are retried while waiting for the lock. By
    /// default, such errors are logged as warnings.
    pub fn on_interruption(self, report: impl Fn(&Error) + Send + Sync + 'static) -> Self {
        Self {
            reporter: Reporter(Arc::new(report)),
            ..self
        }
    }

    /// Waits until the lock is acquired, retrying through outages. If the future is dropped, the
    /// lock may already have been acquired, and then stays held until its lease expires.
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

    /// Tries to acquire the lock for up to `wait`, with at least one attempt. Returns `None` if
    /// another client still holds the lock after that time.
    ///
    /// If the server does not respond, the call can take longer than `wait`: see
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
        let Partition { bucket, key } = &self.partition;
        let id = (Arc::clone(&bucket.name), Arc::clone(key), self.name.clone());
        let waiter = bucket.client.lock_waiters().join(id);

        loop {
            let claim = Op::set(&self.name, nonce())
                .if_absent()
                .expiry(Expiry::In(self.lease));
            let since = clocks();
            match self.partition.transact(&[claim]).await {
                Ok(results) => {
                    let mut held = self.held(&results[0], since)?;
                    // If the response was slow, much of the lease may be used up, so renew it
                    // first.
                    if !held.until_renewal().is_zero() || held.renew().await? {
                        return Ok(Some(held));
                    }
                }
                Err(Error::PreconditionFailed(refusal)) if !refusal.failed.is_empty() => {
                    let chance = self.await_chance(&waiter, &refusal.failed[0].token);
                    if let Ok(Err(error)) =
                        timeout(wait.saturating_sub(started.elapsed()), chance).await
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

    /// Waits until another attempt to acquire the lock is worthwhile.
    ///
    /// The first waiter polls until the lock is released or its lease expires. If the poll fails
    /// temporarily, the next attempt to acquire the lock waits for the cluster to recover.
    ///
    /// The other waiters wait for their turn, but no longer than a poll would take, so that a first
    /// waiter whose future is no longer polled cannot keep them from a free lock.
    async fn await_chance(&self, waiter: &Waiter<'_>, token: &CausalityToken) -> Result<(), Error> {
        if waiter.is_first() {
            self.partition
                .poll(&self.name, token, limits::WATCH_POLL_TIMEOUT)
                .await?;
        } else {
            _ = timeout(limits::WATCH_POLL_TIMEOUT, waiter.turn()).await;
        }
        Ok(())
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

/// A [`Lock`] that this client has acquired. Dropping this value does not release the lock, which
/// then becomes free when its lease expires.
#[derive(Debug)]
#[must_use = "only `run` and `renew` keep the lock"]
pub struct HeldLock {
    lock: Lock,
    etag: ETag,
    fencing_token: u64,
    /// The local clock readings from just before the request that started or last renewed the
    /// lease, so that the lease expires for the client no later than for the cluster. `None` if a
    /// renewal was rejected.
    ///
    /// The wall clock is included because the monotonic clock does not advance while the machine is
    /// suspended.
    since: Option<Clocks>,
}

/// Readings of the local monotonic clock and wall clock, taken at the same moment.
type Clocks = (Instant, SystemTime);

fn clocks() -> Clocks {
    (Instant::now(), SystemTime::now())
}

impl HeldLock {
    /// Returns the fencing token, which is higher than the token of every earlier holder of the
    /// lock. It is the [revision](OpResult::revision) of the write that acquired the lock.
    #[must_use]
    pub fn fencing_token(&self) -> u64 {
        self.fencing_token
    }

    /// Returns whether the lease is still valid according to both the local monotonic clock and the
    /// local wall clock. No request is sent.
    #[must_use]
    pub fn is_held(&self) -> bool {
        !self.time_left().is_zero()
    }

    /// Renews the lease for its full duration. Returns `false` if the lock has been lost.
    pub async fn renew(&mut self) -> Result<bool, Error> {
        let Lock {
            partition,
            name,
            lease,
            ..
        } = &self.lock;
        let since = clocks();
        let touch = partition.write(Op::touch(name, Expiry::In(*lease)), written);

        // Stop retrying 429 responses before the lease expires, and return the error, so that the
        // holder learns why it loses the lock.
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

    /// Releases the lock, so that another client can acquire it. Returns `false` if the lock had
    /// already been lost.
    pub async fn release(self) -> Result<bool, Error> {
        let deletion = self
            .lock
            .partition
            .delete(&self.lock.name)
            .on_lease()
            .if_match(&self.etag);
        Ok(deletion.unless_refused().await?.is_some())
    }

    /// Runs `work` while a background task renews the lease. `work` receives the fencing token.
    ///
    /// The lock is released when the work ends or this future is dropped. If the release fails, the
    /// lock becomes free when its lease expires.
    ///
    /// # Errors
    /// [`Error::LockLost`] if the lease expired before the work finished, or the lock was deleted.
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
        // Sending fails only if the renewal task has already ended, and awaiting the task returns
        // the reason.
        let _ = working.send(clocks());
        keeper
            .await
            .unwrap_or(Err(Error::LockLost(None)))
            .map(|()| output)
    }

    /// Keeps renewing the lease until `done` receives the time at which the work ended, or its
    /// sender is dropped. Then releases the lock.
    ///
    /// Fails with [`Error::LockLost`] as soon as the lock is lost.
    async fn keep_until(mut self, mut done: oneshot::Receiver<Clocks>) -> Result<(), Error> {
        let mut cause = None;
        // `done` must not cancel a renewal, because the release needs the ETag that the renewal
        // returns.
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

        // The work may have finished in time, although the lease expired during the last renewal.
        // So check the lease at the time when the work ended.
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

    /// Returns the time until the lease should be renewed. A renewal is due after a third of the
    /// lease, which leaves enough time to fail over to another node.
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
