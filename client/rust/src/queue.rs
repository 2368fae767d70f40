//! A queue whose jobs come back until they are acknowledged.

use crate::error::{Error, InvalidArgument, InvalidResponse};
use crate::item::{IntoData, Value};
use crate::limits;
use crate::nonce::nonce;
use crate::op::{Op, WirePage};
use crate::partition::Partition;
use crate::range::KeyRange;
use bytes::Bytes;
use futures_util::stream;
use futures_util::stream::{BoxStream, StreamExt, TryStreamExt};
use serde::Deserialize;
use std::time::Duration;
use tokio::time::Instant;

/// The jobs of a partition, in the order in which they become due.
///
/// A job that is taken comes back after its lease unless it is acknowledged. So no job is lost, and one may run twice.
///
/// ```no_run
/// # async fn example(mail: k2v_client::Partition) -> Result<(), k2v_client::Error> {
/// use futures_util::TryStreamExt;
/// let queue = k2v_client::Queue::new(&mail);
/// queue.put("welcome ann").await?;
/// let mut jobs = queue.jobs();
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
}

impl Queue {
    /// The queue of a partition, with a lease of 30 seconds. Nothing is sent yet.
    pub fn new(partition: &Partition) -> Self {
        Self { partition: partition.clone(), lease: limits::LEASE, dead_letter: None }
    }

    /// How long a worker has for a job, unless it [extends](Job::extend) that.
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// A job that has failed `max_attempts` times moves to the queue of another partition. A worker that crashes
    /// during the move may leave it there twice.
    pub fn dead_letter(self, max_attempts: u32, partition: &Partition) -> Self {
        Self { dead_letter: Some((max_attempts, partition.clone())), ..self }
    }

    /// Adds a job, and returns its random name.
    pub async fn put(&self, value: impl IntoData) -> Result<String, Error> {
        self.put_delayed(value, Duration::ZERO).await
    }

    /// Adds a job that is due after `delay`, and returns its random name.
    pub async fn put_delayed(&self, value: impl IntoData, delay: Duration) -> Result<String, Error> {
        let name = nonce();
        self.partition.transact(&[Op::enqueue(&name, value).delay(delay)]).await?;
        Ok(name)
    }

    /// Leases up to `limit` jobs (at most 1,000). Returns none if no job becomes due within `wait`.
    /// Each job that is taken spends an attempt, also if the worker never gets to it.
    pub async fn take(&self, wait: Duration, limit: u64) -> Result<Vec<Job>, Error> {
        self.take_reporting(wait, limit, drop).await
    }

    /// Like [`take`](Self::take). `on_moved` gets the name of each job that it moves to the dead letters.
    pub async fn take_reporting(
        &self,
        wait: Duration,
        limit: u64,
        mut on_moved: impl FnMut(String),
    ) -> Result<Vec<Job>, Error> {
        self.check()?;
        let started = Instant::now();
        let range = KeyRange::all().limit(limit);
        // The first dead letter that could not be moved. It stays leased, and must not hide the jobs behind it.
        let mut stuck: Option<(String, Error)> = None;
        loop {
            let wait = if stuck.is_some() { Duration::ZERO } else { wait.saturating_sub(started.elapsed()) };
            let taken =
                self.partition.send_take(&range, Some(self.lease), wait, |body| self.parse(body)).await?;
            let is_at_end = taken.is_empty()
                || stuck.as_ref().is_some_and(|(name, _)| taken.iter().any(|job| job.name == *name));
            let (live, failure) = self.move_dead_letters(taken, &mut on_moved).await;
            if !live.is_empty() {
                return Ok(live);
            }
            stuck = stuck.or(failure);
            if is_at_end {
                return stuck.map_or(Ok(live), |(_, error)| Err(error));
            }
        }
    }

    /// The jobs, without end. Each is taken only when it is asked for. The stream goes on after an error.
    pub fn jobs(&self) -> BoxStream<'_, Result<Job, Error>> {
        let takes = stream::repeat(()).then(|()| self.take(Duration::MAX, 1));
        takes.map_ok(|jobs| stream::iter(jobs).map(Ok)).try_flatten().boxed()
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

    /// Returns the other jobs, and the name and the error of the job at which the moving stopped.
    async fn move_dead_letters(
        &self,
        jobs: Vec<Job>,
        on_moved: &mut impl FnMut(String),
    ) -> (Vec<Job>, Option<(String, Error)>) {
        let Some((max_attempts, target)) = &self.dead_letter else { return (jobs, None) };
        let (live, dead): (Vec<_>, Vec<_>) = jobs.into_iter().partition(|job| job.attempts <= *max_attempts);
        for job in dead {
            if let Err(error) = job.move_to(target).await {
                return (live, Some((job.name, error)));
            }
            on_moved(job.name);
        }
        (live, None)
    }

    fn parse(&self, body: &[u8]) -> Result<Vec<Job>, InvalidResponse> {
        let job = |WireJob { sk, name, attempts, v }| {
            let value = v.iter().find_map(Value::data).ok_or(InvalidResponse::NoValues)?.clone();
            Ok(Job { value, name, attempts, key: sk, queue: self.clone() })
        };
        serde_json::from_slice::<WirePage<WireJob>>(body)?.items.into_iter().map(job).collect()
    }
}

/// A leased job. Its calls return false if the lease has ended and another worker has taken the job.
#[derive(Debug)]
pub struct Job {
    /// What was put.
    pub value: Bytes,
    /// The same in every attempt, so it can serve to recognise work that was done already.
    pub name: String,
    /// How often the job was taken: 1 at first.
    pub attempts: u32,
    key: String,
    queue: Queue,
}

impl Job {
    /// The present sort key. With `Op::delete(job.key()).if_exists()`, a transaction on the queue's partition
    /// acknowledges the job and stores its result, exactly once.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Whether the job goes to the [dead letters](Queue::dead_letter) unless this attempt succeeds.
    #[must_use]
    pub fn is_last_attempt(&self) -> bool {
        self.queue.dead_letter.as_ref().is_some_and(|(max_attempts, _)| self.attempts >= *max_attempts)
    }

    /// Deletes the job, because it is done.
    pub async fn ack(self) -> Result<bool, Error> {
        self.queue.partition.delete(self.key).await
    }

    /// Gives the job back. It is due again after `delay`. After its last attempt it moves to the dead letters at once.
    pub async fn retry(mut self, delay: Duration) -> Result<bool, Error> {
        let Some((_, target)) = self.queue.dead_letter.clone().filter(|_| self.is_last_attempt()) else {
            return self.extend(delay).await;
        };
        // The extension shows that no other worker has moved the job, and keeps them from it.
        let is_held = self.extend(self.queue.lease).await?;
        if is_held {
            self.move_to(&target).await?;
        }
        Ok(is_held)
    }

    /// Keeps the job for `lease` from now on.
    pub async fn extend(&mut self, lease: Duration) -> Result<bool, Error> {
        let requeue =
            self.queue.partition.write(Op::requeue(&self.key).delay(lease), |result| Ok(result.sort_key));
        let Some(key) = requeue.unless_refused().await? else { return Ok(false) };
        self.key = key;
        Ok(true)
    }

    /// In this order, a crash doubles the job instead of losing it.
    async fn move_to(&self, target: &Partition) -> Result<(), Error> {
        target.transact(&[Op::enqueue(&self.name, &self.value)]).await?;
        self.queue.partition.delete(&self.key).await.map(drop)
    }
}

#[derive(Deserialize)]
struct WireJob {
    sk: String,
    name: String,
    attempts: u32,
    v: Vec<Value>,
}
