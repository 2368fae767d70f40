//! Job queue commands: `enqueue` adds a job, `work` processes jobs, and `queue` counts them.

use super::supervisor::{Supervisor, check_program};
use super::value_source::ValueSource;
use super::{parse_delay, parse_duration, parse_positive};
use crate::failure::Failure;
use crate::output::{Format, key};
use crate::session::Session;
use clap::Args;
use k2v_client::{Error, Job, Queue, Seconds};
use serde_json::json;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::time::Duration;
use tokio::sync::Notify;

/// Add a job to a queue
///
/// The job's payload is the second argument, a file, or the standard input.
#[derive(Debug, Args)]
pub(crate) struct Enqueue {
    /// The partition key of the queue
    pk: String,
    #[command(flatten)]
    source: ValueSource,
    /// Delay before a worker can take the job: seconds, or a number with s, m, h or d
    #[arg(long, value_name = "TIME", value_parser = parse_delay, default_value = "0")]
    delay: Duration,
}

impl Enqueue {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let queue = Queue::new(&session.bucket()?.partition(self.pk));
        queue
            .put_delayed(self.source.read(session)?, self.delay)
            .await
            .map(drop)
            .map_err(Failure::write)
    }
}

/// Count the jobs of a queue
///
/// Prints how many jobs are due, delayed, leased and dead, and for how many seconds the oldest due
/// job has been waiting.
#[derive(Debug, Args)]
pub(crate) struct Stats {
    /// The partition key of the queue
    pk: String,
    /// The partition key of the dead-letter queue; without this option, dead jobs are not counted
    #[arg(long, value_name = "PK")]
    dead_letter: Option<String>,
}

impl Stats {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        let mut queue = Queue::new(&bucket.partition(self.pk));
        if let Some(pk) = &self.dead_letter {
            queue = queue.dead_letter(1, &bucket.partition(pk));
        }
        let stats = queue.stats().await?;
        let fields = [
            ("due", json!(stats.due)),
            ("delayed", json!(stats.delayed)),
            ("leased", json!(stats.leased)),
            ("dead", json!(self.dead_letter.map(|_| stats.dead))),
            ("oldest_age", json!(Seconds::from(stats.oldest_age))),
        ];
        if session.out.format().is_some_and(Format::is_json) {
            return session.out.json_line(&serde_json::Value::from_iter(fields));
        }
        let mut known = fields.iter().filter(|(_, value)| !value.is_null());
        known.try_for_each(|(name, value)| session.out.line(&format!("{name}: {value}")))
    }
}

/// Run a command for each job of a queue
///
/// The command reads the job from its standard input, and finds K2V_JOB (the job's name) and
/// K2V_ATTEMPTS in the environment. The job's lease is extended while the command or its
/// descendants run. If the command succeeds, the job is deleted; otherwise the job is retried. No
/// job is lost, but a job may run twice.
///
/// After a signal, the worker exits once the running command has ended. The first SIGTERM lets the
/// command finish, and other signals are forwarded to the command. A job that is being fetched when
/// the first signal arrives still runs, so that it does not lose an attempt. The worker keeps
/// running through an outage of the cluster.
#[derive(Debug, Args)]
pub(crate) struct Work {
    /// The partition key of the queue
    pk: String,
    /// How long after a worker crashes its job goes to another worker. Below 10s, the failure of
    /// one node can also cause this
    #[arg(long, value_name = "TIME", value_parser = parse_positive, default_value = "30s")]
    lease: Duration,
    /// How long to wait before retrying a failed job
    #[arg(long, value_name = "TIME", value_parser = parse_delay, default_value = "30s")]
    retry_after: Duration,
    /// Exit if no job has been due for this long, or 10s later with 6 or 7 if no node responds
    /// [default: keep waiting]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    wait: Option<Duration>,
    /// Move a job to --dead-letter after this many attempts
    #[arg(long, value_name = "N", requires = "dead_letter")]
    max_attempts: Option<u32>,
    /// The partition key of the queue that receives jobs after --max-attempts attempts
    #[arg(long, value_name = "PK", requires = "max_attempts")]
    dead_letter: Option<String>,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl Work {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        check_program(&self.command)?;
        let bucket = session.bucket()?;
        let terminal = session.terminal;
        let report = terminal.interruptions();
        let mut queue = Queue::new(&bucket.partition(&self.pk))
            .lease(self.lease)
            .on_interruption(move |error| {
                // Skip `LeaseLost`: its message has advice for Rust callers, and the loop below
                // reports a lost lease anyway.
                if !matches!(error, Error::LeaseLost { .. }) {
                    report(error);
                }
            });
        if let (Some(max_attempts), Some(pk)) = (self.max_attempts, &self.dead_letter) {
            queue = queue.dead_letter(max_attempts, &bucket.partition(pk));
        }

        let mut supervisor = Supervisor::new()?.letting_finish();
        let wait = self.wait.unwrap_or(Duration::MAX);
        let report_move = |name: String| {
            terminal.remark(&format!(
                "job {} has no attempt left: moved to the dead letters",
                key(&name)
            ));
        };

        loop {
            let stop = Notify::new();
            let take = queue.take_until(wait, 1, stop.notified(), report_move);
            let job = tokio::select! {
                biased;
                () = supervisor.interrupted_twice(|| stop.notify_one()) => None,
                jobs = take => jobs.map_err(Failure::write)?.pop(),
            };
            let Some(job) = job.map(Job::keep) else {
                return supervisor
                    .interruption()
                    .map_or(Ok(()), |code| Err(Failure::Command(code)));
            };

            let name = job.name.clone();
            let is_last_attempt = job.is_last_attempt();
            let code = self.run_job(&mut supervisor, &job).await?;

            let settled = if code == 0 {
                job.ack().await
            } else {
                terminal.remark(&format!("job {} failed with exit code {code}", key(&name)));
                job.retry(self.retry_after).await
            };
            if !settled.map_err(Failure::write)? {
                terminal.remark(&format!(
                    "the lease of job {} has ended: it may run again",
                    key(&name)
                ));
            } else if code != 0 && is_last_attempt {
                report_move(name);
            }
        }
    }

    /// Runs the user's command for `job`, with the job's value as standard input, and returns the
    /// command's exit code.
    async fn run_job(&self, supervisor: &mut Supervisor, job: &Job) -> Result<u8, Failure> {
        let input =
            input_file(&job.value).map_err(Failure::io("write the job to a temporary file"))?;
        // An environment variable cannot hold a zero byte.
        let variables = [
            ("K2V_JOB", job.name.replace('\0', "\u{fffd}")),
            ("K2V_ATTEMPTS", job.attempts.to_string()),
        ];
        supervisor.run(&self.command, &variables, Some(input)).await
    }
}

/// Writes `value` to a temporary file, to be used as the command's standard input. Unlike a pipe, a
/// file cannot block the worker if the command does not read its input.
fn input_file(value: &[u8]) -> io::Result<File> {
    let mut file = tempfile::tempfile()?;
    file.write_all(value)?;
    file.rewind()?;
    Ok(file)
}
