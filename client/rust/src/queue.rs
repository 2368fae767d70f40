//! A job queue that redelivers each job until a worker acknowledges it.

use crate::call::{Call, CallQueue};
use crate::error::{Error, InvalidArgument, InvalidResponse};
use crate::future::CallFuture;
use crate::item::Value;
use crate::json::TryIntoData;
use crate::limits;
use crate::nonce::nonce;
use crate::op::{Op, WirePage, WireTake};
use crate::outage::{Reporter, Wait};
use crate::partition::Partition;
use crate::range::KeyRange;
use crate::retry::jittered_backoff;
use crate::seconds::Seconds;
use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt, TryStreamExt};
use futures_util::{FutureExt, TryFutureExt, stream};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, oneshot};
use tokio::time::{Instant, timeout};

/// A job queue stored in one partition. Jobs are delivered in the order in which they become due.
///
/// A worker that takes a job gets a lease on it. Unless the worker acknowledges the job, the job is
/// delivered again when the lease expires. So no job is lost, but a job may run more than once.
///
/// ```no_run
/// # async fn example(mail: k2v_client::Partition) -> Result<(), k2v_client::Error> {
/// use futures_util::TryStreamExt;
/// let queue = k2v_client::Queue::new(&mail);
/// queue.put("welcome ann").await?;
/// let mut jobs = queue.jobs_until(tokio::signal::ctrl_c());
/// while let Some(job) = jobs.try_next().await? {
///     println!("{:?}", job.value);
///     job.ack().await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Queue {
    partition: Partition,
    lease: Duration,
    dead_letter: Option<(u32, Partition)>,
    reporter: Reporter,
}

impl Queue {
    /// Creates a handle to the queue in `partition`, with a job lease of 30 seconds. No request is
    /// sent.
    pub fn new(partition: &Partition) -> Self {
        Self {
            partition: partition.clone(),
            lease: limits::LEASE,
            dead_letter: None,
            reporter: Reporter::default(),
        }
    }

    /// Sets how long a worker has to finish a job before the job is delivered again, unless the
    /// worker [extends](Job::extend) the lease.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Moves a job to the dead-letter queue in `partition` once it has failed `max_attempts` times.
    /// If a worker crashes during the move, the job may end up in the dead-letter queue twice.
    pub fn dead_letter(self, max_attempts: u32, partition: &Partition) -> Self {
        Self {
            dead_letter: Some((max_attempts, partition.clone())),
            ..self
        }
    }

    /// Sets a callback for the errors that the queue handles itself. By default, such errors are
    /// logged as warnings.
    ///
    /// The callback gets the temporary errors that occur while waiting for a job or while a job is
    /// [renewed automatically](Job::keep), and [`Error::LeaseLost`].
    pub fn on_interruption(self, report: impl Fn(&Error) + Send + Sync + 'static) -> Self {
        Self {
            reporter: Reporter(Arc::new(report)),
            ..self
        }
    }

    /// Adds a job, and returns its random name.
    pub fn put(&self, value: impl TryIntoData) -> CallFuture<String> {
        self.put_delayed(value, Duration::ZERO)
    }

    /// Adds a job that is due after `delay`, and returns its random name.
    pub fn put_delayed(&self, value: impl TryIntoData, delay: Duration) -> CallFuture<String> {
        let name = nonce();
        let enqueuing = self
            .partition
            .transact(&[Op::enqueue(&name, value).delay(delay)]);
        CallFuture::new(enqueuing.map_ok(|_| name))
    }

    /// Leases up to `limit` jobs (at most 1,000), and returns them. Returns an empty list if no job
    /// becomes due within `wait`. Temporary errors are retried during the wait.
    ///
    /// Leasing a job uses up one of its attempts. So a job that was taken before, or that is
    /// allowed only one attempt, is returned alone. If the future is dropped, a job may still have
    /// been leased and have used up an attempt.
    pub fn take(&self, wait: Duration, limit: u64) -> CallFuture<Vec<Job>> {
        let queue = self.clone();

        CallFuture::new(async move { queue.take_until(wait, limit, pending(), drop).await })
    }

    /// Leases jobs like [`take`](Self::take), but also stops waiting when the future `stop`
    /// completes.
    ///
    /// If the request that is in flight at that moment has leased jobs, they are returned, and the
    /// caller should run them. `on_moved` is called with the name of each job that is moved to the
    /// dead-letter queue.
    pub async fn take_until(
        &self,
        wait: Duration,
        limit: u64,
        stop: impl Future<Output = ()>,
        on_moved: impl Fn(String),
    ) -> Result<Vec<Job>, Error> {
        self.check()?;
        let limit = if matches!(self.dead_letter, Some((1, _))) {
            limit.min(1)
        } else {
            limit
        };
        let range = KeyRange::all().limit(limit);

        // This is locked while a job moves to the dead-letter queue. Stopping waits for the lock,
        // because an interrupted move would duplicate the job.
        let moving = Mutex::new(());
        let stopped = async {
            stop.await;
            timeout(limits::STOP_GRACE, moving.lock()).await.is_ok()
        };

        let waiting = Wait::default();
        let take = |wait| self.take_live(&range, wait, &moving, &on_moved);
        let was_taking = tokio::select! {
            biased;
            was_taking = stopped => was_taking,
            jobs = waiting.outlast(wait, &self.reporter, take) => return jobs,
        };
        let Some(id) = waiting.abandon().filter(|_| was_taking) else {
            return Ok(Vec::new());
        };

        let closing = Box::pin(self.close_take(id, &range, &on_moved));
        let closed = Wait::default()
            .bound(Duration::ZERO, limits::STOP_GRACE, closing)
            .await;
        Ok(closed
            .inspect_err(|error| self.reporter.0(error))
            .unwrap_or_default())
    }

    /// Returns an endless stream of jobs.
    ///
    /// Each job is leased only when the stream is polled for it, and its lease is
    /// [renewed automatically](Job::keep). The stream waits through outages instead of returning an
    /// error. A worker that needs to shut down cleanly should use [`jobs_until`](Self::jobs_until).
    pub fn jobs(&self) -> BoxStream<'static, Result<Job, Error>> {
        self.jobs_until(pending::<()>())
    }

    /// Returns a stream of [jobs](Self::jobs) that ends when the future `stop` completes, for
    /// example on a signal.
    ///
    /// A job that is being leased at that moment is still returned. So stopping does not waste one
    /// of a job's attempts, which dropping the stream can do.
    ///
    /// During an outage, the stream can take [`limits::STOP_GRACE`] to end, and a job may lose an
    /// attempt.
    pub fn jobs_until<'a>(
        &self,
        stop: impl Future + Send + 'a,
    ) -> BoxStream<'a, Result<Job, Error>> {
        let stop = async move { _ = stop.await }.shared();
        let jobs = stream::unfold((self.clone(), stop), |(queue, stop)| async move {
            let taken = queue.take_until(Duration::MAX, 1, stop.clone(), drop).await;
            let job = taken.map(|mut jobs| jobs.pop()).transpose()?;
            Some((job.map(Job::keep), (queue, stop)))
        });
        jobs.fuse().boxed()
    }

    /// Counts the jobs in each state, using one request per 1,000 jobs. A job that changes its
    /// state during the count may be counted twice, or not at all.
    pub fn stats(&self) -> CallFuture<QueueStats> {
        let queue = self.clone();

        CallFuture::new(async move {
            let mut stats = count(&queue.partition).await?;
            if let Some((_, target)) = &queue.dead_letter {
                let dead = count(target).await?;
                stats.dead = dead.due + dead.delayed + dead.leased;
            }
            Ok(stats)
        })
    }

    async fn take_live(
        &self,
        range: &KeyRange,
        wait: Duration,
        moving: &Mutex<()>,
        on_moved: &impl Fn(String),
    ) -> Result<Vec<Job>, Error> {
        let started = Instant::now();
        // The name and error of the first job that could not be moved to the dead-letter queue.
        // That job stays leased, and must not block the jobs behind it.
        let mut stuck: Option<(String, Error)> = None;
        loop {
            // If a stop is waiting for the previous move to finish, let it proceed before the next
            // take.
            drop(moving.lock().await);

            let wait = if stuck.is_some() {
                Duration::ZERO
            } else {
                wait.saturating_sub(started.elapsed())
            };
            let jobs = self
                .partition
                .send_take(range, Some(self.lease), wait, |body| self.parse(body))
                .await?;

            let Some(job) = jobs
                .first()
                .filter(|job| stuck.as_ref().is_none_or(|(name, _)| job.name != *name))
            else {
                return stuck.map_or(Ok(jobs), |(_, error)| Err(error));
            };

            // Move a job with no attempts left to the dead-letter queue, and then take the next
            // job.
            let Some(target) = job.dead_letter_target() else {
                return Ok(jobs);
            };
            let _moving = moving.lock().await;
            match job.move_to(target, &job.key().await).await {
                Ok(()) => on_moved(job.name.clone()),
                Err(error) => stuck = stuck.or(Some((job.name.clone(), error))),
            }
        }
    }

    /// Finds out which jobs an interrupted take has leased, by retrying it with its idempotency key
    /// `id` and without waiting for jobs.
    ///
    /// The response contains the jobs that an earlier attempt has leased. Afterwards, no delayed
    /// attempt can lease more jobs. A job with no attempts left is moved to the dead-letter queue
    /// instead of being returned.
    async fn close_take(
        &self,
        id: String,
        range: &KeyRange,
        on_moved: &impl Fn(String),
    ) -> Result<Vec<Job>, Error> {
        let bucket = &self.partition.bucket;
        let take = WireTake {
            range,
            lease: Some(self.lease.into()),
            wait: None,
            cancel: false,
        };
        let call = Call {
            line: CallQueue::Leases,
            retried_id: Some(id),
            ..Call::take(&bucket.name, &self.partition.key, &take)?
        };
        let jobs = bucket
            .client
            .write(&call, |answer| answer.json(|body| self.parse(body)))
            .await?;

        if let Some(job) = jobs.first()
            && let Some(target) = job.dead_letter_target()
        {
            job.move_to(target, &job.key().await).await?;
            on_moved(job.name.clone());
            return Ok(Vec::new());
        }
        Ok(jobs)
    }

    fn check(&self) -> Result<(), InvalidArgument> {
        let is_own = |other: &Partition| {
            other.key == self.partition.key && other.bucket.name == self.partition.bucket.name
        };
        match &self.dead_letter {
            Some((max_attempts, other)) if *max_attempts == 0 || is_own(other) => {
                Err(InvalidArgument::DeadLetter)
            }
            _ if self.lease.is_zero() => Err(InvalidArgument::ZeroDuration { name: "lease" }),
            _ => Ok(()),
        }
    }

    fn parse(&self, body: &[u8]) -> Result<Vec<Job>, InvalidResponse> {
        let job = |WireJob {
                       sk,
                       name,
                       attempts,
                       v,
                   }| {
            let value = v
                .iter()
                .find_map(Value::data)
                .ok_or(InvalidResponse::NoValues)?
                .clone();
            let lease = JobLease {
                partition: self.partition.clone(),
                key: sk,
                length: self.lease,
                since: Instant::now(),
                loss: Some(Error::LeaseLost { name: name.clone() }),
            };
            Ok(Job {
                value,
                name,
                attempts,
                lease: Arc::new(Mutex::new(lease)),
                keeper: None,
                queue: self.clone(),
            })
        };

        serde_json::from_slice::<WirePage<WireJob>>(body)?
            .items
            .into_iter()
            .map(job)
            .collect()
    }
}

/// The number of jobs in each state in a [`Queue`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueStats {
    /// The number of jobs that are due and waiting for a worker.
    pub due: u64,
    /// The number of jobs that were added or retried with a delay, and are not due yet.
    pub delayed: u64,
    /// The number of jobs that are currently leased by a worker.
    pub leased: u64,
    /// The number of jobs in the [dead-letter queue](Queue::dead_letter), or 0 if none is
    /// configured.
    pub dead: u64,
    /// How long the oldest due job has been waiting. Zero if no job is due.
    pub oldest_age: Duration,
}

async fn count(partition: &Partition) -> Result<QueueStats, Error> {
    let mut stats = QueueStats::default();
    let mut keys = partition.keys(KeyRange::all().prefix("~job/"));
    while let Some(key) = keys.try_next().await? {
        let Some((due, is_leased)) = parse_job_key(&key) else {
            continue;
        };
        match Seconds::from(partition.bucket.client.node_time())
            .duration()
            .checked_sub(due)
        {
            Some(age) => {
                stats.due += 1;
                stats.oldest_age = stats.oldest_age.max(age);
            }
            None if is_leased => stats.leased += 1,
            None => stats.delayed += 1,
        }
    }
    Ok(stats)
}

/// Parses a job's sort key, and returns the job's due time (since the Unix epoch) and whether it is
/// leased. Returns `None` for a key that a node would not treat as a job.
fn parse_job_key(key: &str) -> Option<(Duration, bool)> {
    const NAME_BYTES_MAX: usize = 960;
    let [_, due, serial, attempts, name] = key.splitn(5, '/').collect::<Vec<_>>()[..] else {
        return None;
    };
    let (serial, delay) = serial.split_once('-').unwrap_or((serial, "0"));
    u64::from_str_radix(serial, 16).ok()?;
    u64::from_str_radix(delay, 16).ok()?;
    attempts
        .strip_suffix('L')
        .unwrap_or(attempts)
        .parse::<u32>()
        .ok()?;
    let is_job = due.len() == 13 && (1..=NAME_BYTES_MAX).contains(&name.len());
    is_job.then_some((
        Duration::from_millis(due.parse().ok()?),
        attempts.ends_with('L'),
    ))
}

/// A job that this worker has leased from a [`Queue`].
///
/// `ack`, `retry` and `extend` return `false` if the lease has expired and another worker has taken
/// the job. The queue also [reports](Queue::on_interruption) the lost lease.
#[derive(Debug)]
pub struct Job {
    /// The job's payload, as it was passed to [`Queue::put`].
    pub value: Bytes,
    /// The job's name. It stays the same across attempts, so it can be used to recognize work that
    /// was already done.
    pub name: String,
    /// How many times the job has been leased, including this time. It is 1 on the first delivery.
    pub attempts: u32,
    /// The job's lease. It is locked during each request, because every request changes the job's
    /// sort key, which the next request needs.
    lease: Arc<Mutex<JobLease>>,
    /// Set while a background task renews the lease. Dropping this sender stops the task.
    keeper: Option<oneshot::Sender<()>>,
    queue: Queue,
}

impl Job {
    /// The value, parsed as JSON: see [`AsJson`](crate::AsJson).
    ///
    /// # Errors
    /// [`Error::Json`] if it is not a `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(&self.value).map_err(Error::Json)
    }

    /// Returns the job's current sort key.
    ///
    /// A transaction on the queue's partition can use `Op::delete(key).if_exists()` to acknowledge
    /// the job and store its result together, exactly once. Every lease renewal changes the key. If
    /// the job is renewed automatically, call [`extend`](Self::extend) first, so that no renewal is
    /// due during the transaction.
    pub async fn key(&self) -> String {
        self.lease.lock().await.key.clone()
    }

    /// Starts a background task that renews the lease whenever a third of it has passed, until the
    /// job is dropped.
    ///
    /// If `ack` or `retry` of such a job fails because of an outage, the call
    /// [reports](Queue::on_interruption) the error and returns `false` instead of failing.
    #[must_use]
    pub fn keep(self) -> Self {
        let (keeper, done) = oneshot::channel();
        tokio::spawn(renew_until(
            done,
            Arc::clone(&self.lease),
            self.queue.clone(),
        ));
        Self {
            keeper: Some(keeper),
            ..self
        }
    }

    /// Returns whether this is the job's last attempt, so that the job moves to the
    /// [dead-letter queue](Queue::dead_letter) if the attempt fails.
    #[must_use]
    pub fn is_last_attempt(&self) -> bool {
        self.queue
            .dead_letter
            .as_ref()
            .is_some_and(|(max_attempts, _)| self.attempts >= *max_attempts)
    }

    /// Acknowledges that the job is done, and deletes it from the queue. Returns `false` if the
    /// lease was lost.
    pub async fn ack(self) -> Result<bool, Error> {
        let mut lease = self.lease.lock().await;
        let result = self.queue.partition.delete(&lease.key).on_lease().await;
        self.settled(&mut lease, result)
    }

    /// Returns the job to the queue like [`retry`](Self::retry), with a delay of 10 s after the
    /// first attempt. The delay doubles with each further attempt, up to an hour.
    pub async fn retry_later(self) -> Result<bool, Error> {
        let first = limits::JOB_RETRY_DELAY;
        let delay = jittered_backoff(first, limits::JOB_RETRY_DELAY_MAX, self.attempts, 1.0);
        self.retry(delay).await
    }

    /// Returns the job to the queue, where it becomes due again after `delay`. If this was the
    /// job's last attempt, moves it to the dead-letter queue immediately instead. Returns `false`
    /// if the lease was lost.
    pub async fn retry(self, delay: Duration) -> Result<bool, Error> {
        let mut lease = self.lease.lock().await;
        let result = match self
            .queue
            .dead_letter
            .as_ref()
            .filter(|_| self.is_last_attempt())
        {
            // Discard the job's new key, so that a late renewal cannot lease the job again.
            None => lease
                .requeue(|op| op.delay(delay))
                .await
                .map(|key| key.is_some()),
            // Extending the lease proves that no other worker has moved the job, and keeps other
            // workers from taking it during the move.
            Some((_, target)) => match lease.extend(self.queue.lease).await {
                Ok(true) => self.move_to(target, &lease.key).await.map(|()| true),
                result => result,
            },
        };
        self.settled(&mut lease, result)
    }

    /// Sets the job's lease to expire `lease` from now. Returns `false` if the lease was already
    /// lost.
    pub fn extend(&self, lease: Duration) -> CallFuture<bool> {
        let current = Arc::clone(&self.lease);
        let reporter = self.queue.reporter.clone();
        CallFuture::new(async move {
            let mut current = current.lock().await;
            let is_held = current.extend(lease).await?;
            if !is_held {
                current.report_loss(&reporter);
            }
            Ok(is_held)
        })
    }

    fn settled(&self, lease: &mut JobLease, result: Result<bool, Error>) -> Result<bool, Error> {
        if matches!(result, Ok(false)) {
            lease.report_loss(&self.queue.reporter);
        }
        lease.loss = None;

        match result {
            Err(error) if self.keeper.is_some() => {
                self.queue.reporter.excuse(error).map(|()| false)
            }
            result => result,
        }
    }

    /// Returns the dead-letter partition if the job has been leased more than `max_attempts` times,
    /// in which case it must be moved there instead of being run.
    fn dead_letter_target(&self) -> Option<&Partition> {
        let (max_attempts, target) = self.queue.dead_letter.as_ref()?;
        (self.attempts > *max_attempts).then_some(target)
    }

    /// Moves the job with the sort key `key` to the dead-letter queue in `target`.
    ///
    /// The job is added to `target` before it is deleted from this queue, so a crash in between
    /// duplicates the job instead of losing it.
    async fn move_to(&self, target: &Partition, key: &str) -> Result<(), Error> {
        target
            .transact(&[Op::enqueue(&self.name, &self.value)])
            .await?;
        self.queue.partition.delete(key).await.map(drop)
    }
}

#[derive(Debug)]
struct JobLease {
    partition: Partition,
    key: String,
    length: Duration,
    since: Instant,
    /// The `LeaseLost` error to report if the job turns out to be gone. `None` once the error has
    /// been reported, or after `ack` or `retry`.
    loss: Option<Error>,
}

impl JobLease {
    async fn extend(&mut self, length: Duration) -> Result<bool, Error> {
        let since = Instant::now();
        let Some(key) = self.requeue(|op| op.lease(length)).await? else {
            return Ok(false);
        };
        self.key = key;
        self.length = length;
        self.since = since;
        Ok(true)
    }

    /// Requeues the job, with the delay or lease that `timed` adds to the operation. Returns the
    /// job's new sort key, or `None` if no job has the current key any more.
    async fn requeue(&self, timed: impl FnOnce(Op) -> Op) -> Result<Option<String>, Error> {
        self.partition
            .write(timed(Op::requeue(&self.key)), |result| Ok(result.sort_key))
            .on_lease()
            .unless_refused()
            .await
    }

    fn report_loss(&mut self, reporter: &Reporter) {
        if let Some(loss) = self.loss.take() {
            reporter.0(&loss);
        }
    }

    fn until_renewal(&self) -> Duration {
        (self.length / 3).saturating_sub(self.since.elapsed())
    }
}

async fn renew_until(mut done: oneshot::Receiver<()>, lease: Arc<Mutex<JobLease>>, queue: Queue) {
    let mut pause = lease.lock().await.until_renewal();
    while timeout(pause.min(queue.lease / 3), &mut done)
        .await
        .is_err()
    {
        let mut lease = lease.lock().await;
        let is_due = lease.until_renewal().is_zero();
        let result = if is_due {
            lease.extend(queue.lease).await
        } else {
            Ok(true)
        };
        pause = match result {
            Ok(true) => lease.until_renewal(),
            // If the job is gone this early in its lease, the worker has acknowledged it in its own
            // transaction, so report no loss.
            Ok(false) if lease.since.elapsed() < lease.length / 3 * 2 => return,
            Ok(false) => return lease.report_loss(&queue.reporter),
            Err(error) => {
                queue.reporter.0(&error);
                queue.lease / 10
            }
        };
    }
}

#[derive(Deserialize)]
struct WireJob {
    sk: String,
    name: String,
    attempts: u32,
    v: Vec<Value>,
}
