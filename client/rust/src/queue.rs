//! A queue whose jobs come back until they are acknowledged.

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

/// The jobs of a partition, in the order in which they become due.
///
/// A job that is taken comes back after its lease unless it is acknowledged. So no job is lost, and
/// one may run twice.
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
    /// The queue of a partition, with a lease of 30 seconds. Nothing is sent yet.
    pub fn new(partition: &Partition) -> Self {
        Self {
            partition: partition.clone(),
            lease: limits::LEASE,
            dead_letter: None,
            reporter: Reporter::default(),
        }
    }

    /// How long a worker has for a job, unless it [extends](Job::extend) that.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// A job that has failed `max_attempts` times moves to the queue of another partition. A worker
    /// that crashes during the move may leave it there twice.
    pub fn dead_letter(self, max_attempts: u32, partition: &Partition) -> Self {
        Self {
            dead_letter: Some((max_attempts, partition.clone())),
            ..self
        }
    }

    /// Calls `report` with each error that a wait or a [kept](Job::keep) job outlasts, and with
    /// [`Error::LeaseLost`], instead of logging a warning.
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

    /// Leases up to `limit` jobs (at most 1,000). Returns none if no job becomes due within `wait`,
    /// which outlasts an outage. Each job spends an attempt, so one that was taken before, or has
    /// only one attempt, comes alone. If the future is dropped, a job may still spend an attempt.
    pub fn take(&self, wait: Duration, limit: u64) -> CallFuture<Vec<Job>> {
        let queue = self.clone();

        CallFuture::new(async move { queue.take_until(wait, limit, pending(), drop).await })
    }

    /// Like [`take`](Self::take), but the wait also ends at `stop`. If the request that is under
    /// way then has leased jobs, they are returned, and the caller should run them. `on_moved` gets
    /// the name of each job that is moved to the dead letters.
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

        // A move to the dead letters holds this, because an interrupted move doubles its job.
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

    /// The jobs, without end. Each is taken only when it is asked for, and is [kept](Job::keep). An
    /// outage is no error. A worker that may be stopped needs [`jobs_until`](Self::jobs_until).
    pub fn jobs(&self) -> BoxStream<'static, Result<Job, Error>> {
        self.jobs_until(pending::<()>())
    }

    /// The [jobs](Self::jobs) until `stop`, such as a signal. A job that was being taken at that
    /// moment still comes, so the stop costs no job an attempt, as dropping the stream may.
    ///
    /// In an outage, the end can take [`limits::STOP_GRACE`] and cost an attempt.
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

    /// Counts the jobs, with one request for each thousand. A job that moves meanwhile may count
    /// twice, or not at all.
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
        // The first dead letter that could not be moved. It stays leased, and must not hide the
        // jobs behind it.
        let mut stuck: Option<(String, Error)> = None;
        loop {
            // A stop that has waited for a move comes before the next take.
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

            // A job without attempts left goes to the dead letters, and the next one is taken.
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

    /// Repeats a take under its id, without its wait. The answer has the jobs that an earlier copy
    /// has leased, and after it no copy can lease any.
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

/// The jobs of a [`Queue`], by their states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueStats {
    /// Jobs that wait for a worker.
    pub due: u64,
    /// Jobs that were put or retried with a delay, and are not yet due.
    pub delayed: u64,
    /// Jobs that a worker has.
    pub leased: u64,
    /// Jobs in the [dead letters](Queue::dead_letter); 0 if the queue has none.
    pub dead: u64,
    /// How long the oldest due job has been due; zero if none is.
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

/// A job's due time, and whether it is leased. `None` for a key that a node does not take for a
/// job.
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

/// A leased job. Its calls return false if the lease has ended and another worker has taken the
/// job. The queue also [reports](Queue::on_interruption) that.
#[derive(Debug)]
pub struct Job {
    /// What was put.
    pub value: Bytes,
    /// The same in every attempt, so it can serve to recognise work that was done already.
    pub name: String,
    /// How often the job was taken: 1 at first.
    pub attempts: u32,
    /// Locked during a request, because each changes the key that the next one needs.
    lease: Arc<Mutex<JobLease>>,
    /// Dropping it ends the renewals.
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

    /// The present sort key. With `Op::delete(key).if_exists()`, a transaction on the queue's
    /// partition acknowledges the job and stores its result, exactly once. A renewal changes the
    /// key: [`extend`](Self::extend) a kept job first.
    pub async fn key(&self) -> String {
        self.lease.lock().await.key.clone()
    }

    /// Renews the lease in a task, whenever a third of it has passed, until the job is dropped. In
    /// an outage, `ack` and `retry` then [report](Queue::on_interruption) their error and return
    /// false.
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

    /// Whether the job goes to the [dead letters](Queue::dead_letter) unless this attempt succeeds.
    #[must_use]
    pub fn is_last_attempt(&self) -> bool {
        self.queue
            .dead_letter
            .as_ref()
            .is_some_and(|(max_attempts, _)| self.attempts >= *max_attempts)
    }

    /// Deletes the job, because it is done.
    pub async fn ack(self) -> Result<bool, Error> {
        let mut lease = self.lease.lock().await;
        let result = self.queue.partition.delete(&lease.key).on_lease().await;
        self.settled(&mut lease, result)
    }

    /// Gives the job back. It is due again after `delay`. After its last attempt it moves to the
    /// dead letters at once.
    pub async fn retry(self, delay: Duration) -> Result<bool, Error> {
        let mut lease = self.lease.lock().await;
        let result = match self
            .queue
            .dead_letter
            .as_ref()
            .filter(|_| self.is_last_attempt())
        {
            // The new key is dropped, so that a late renewal does not lease the job again.
            None => lease
                .requeue(|op| op.delay(delay))
                .await
                .map(|key| key.is_some()),
            // The extension shows that no other worker has moved the job, and keeps them from it.
            Some((_, target)) => match lease.extend(self.queue.lease).await {
                Ok(true) => self.move_to(target, &lease.key).await.map(|()| true),
                result => result,
            },
        };
        self.settled(&mut lease, result)
    }

    /// Keeps the job for `lease` from now on.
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

    /// The dead letters, if the job was taken more often than it may run.
    fn dead_letter_target(&self) -> Option<&Partition> {
        let (max_attempts, target) = self.queue.dead_letter.as_ref()?;
        (self.attempts > *max_attempts).then_some(target)
    }

    /// In this order, a crash doubles the job instead of losing it.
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
    /// What to report if the job is gone. `None` once it is reported, or the job is settled.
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

    /// The job's new key, unless the job is gone.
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
            // A job that is gone early in its lease was acknowledged by the worker's transaction.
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
