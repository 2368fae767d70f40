//! `enqueue` and `work`: the two ends of a job queue.

use super::supervisor::Supervisor;
use super::{ValueSource, parse_delay, parse_duration, parse_positive};
use crate::failure::Failure;
use crate::output::key;
use crate::session::Session;
use crate::terminal::Terminal;
use clap::Args;
use k2v_client::{Error, Job, Queue};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Seek, Write};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Add a job to a queue
///
/// The job is the second argument, a file, or the standard input.
#[derive(Debug, Args)]
pub(crate) struct Enqueue {
    /// The partition key of the queue
    pk: String,
    #[command(flatten)]
    source: ValueSource,
    /// The job is due after this time: seconds, or a number with s, m, h or d
    #[arg(long, value_name = "TIME", value_parser = parse_delay, default_value = "0")]
    delay: Duration,
}

impl Enqueue {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let queue = Queue::new(&session.bucket()?.partition(self.pk));
        queue.put_delayed(self.source.read(session)?, self.delay).await.map(drop).map_err(Failure::write)
    }
}

/// Run a command for each job of a queue
///
/// The command reads the job from its standard input, and finds K2V_JOB (its name) and K2V_ATTEMPTS in the environment.
/// The lease is extended while it runs. If it succeeds, the job is deleted, and otherwise tried again. So no job is
/// lost, and one may run twice.
///
/// A signal is passed on to the command, and ends the worker after it. The worker also ends if the cluster stays away.
#[derive(Debug, Args)]
pub(crate) struct Work {
    /// The partition key of the queue
    pk: String,
    /// After this time, the job of a worker that has crashed goes to another
    #[arg(long, value_name = "TIME", value_parser = parse_positive, default_value = "30s")]
    lease: Duration,
    /// After this time, a job that has failed is due again
    #[arg(long, value_name = "TIME", value_parser = parse_delay, default_value = "30s")]
    retry_after: Duration,
    /// End when no job was due for this time [default: keep waiting]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    wait: Option<Duration>,
    /// Move a job to --dead-letter after this many attempts
    #[arg(long, value_name = "N", requires = "dead_letter")]
    max_attempts: Option<u32>,
    /// The queue for such jobs
    #[arg(long, value_name = "PK", requires = "max_attempts")]
    dead_letter: Option<String>,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl Work {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        let mut queue = Queue::new(&bucket.partition(&self.pk)).lease(self.lease);
        if let (Some(max_attempts), Some(pk)) = (self.max_attempts, &self.dead_letter) {
            queue = queue.dead_letter(max_attempts, &bucket.partition(pk));
        }
        let mut supervisor = Supervisor::new()?;
        let terminal = session.terminal;
        let wait = self.wait.unwrap_or(Duration::MAX);
        let report_move = |name: String| {
            terminal.remark(&format!("job {} has no attempt left: moved to the dead letters", key(&name)));
        };
        loop {
            let mut jobs = tokio::select! {
                biased;
                code = supervisor.interrupted() => return Err(Failure::Command(code)),
                jobs = queue.take_reporting(wait, 1, report_move) => jobs.map_err(Failure::write)?,
            };
            let Some(mut job) = jobs.pop() else { return Ok(()) };
            let name = job.name.clone();
            let is_last_attempt = job.is_last_attempt();
            let code = self.run_job(&mut supervisor, &mut job, terminal).await?;
            let settled = if code == 0 {
                job.ack().await
            } else {
                terminal.remark(&format!("job {} failed with exit code {code}", key(&name)));
                job.retry(self.retry_after).await
            };
            if let Err(error @ Error::SlowDown(_)) = &settled {
                terminal.remark(&format!("job {} will run again: {error}", key(&name)));
            } else if !settled.map_err(Failure::write)? {
                terminal.remark(&format!("the lease of job {} has ended: it may run again", key(&name)));
            } else if code != 0 && is_last_attempt {
                report_move(name);
            }
        }
    }

    /// Returns the exit code of the command.
    async fn run_job(
        &self,
        supervisor: &mut Supervisor,
        job: &mut Job,
        terminal: Terminal,
    ) -> Result<u8, Failure> {
        let input = input_file(&job.value).map_err(Failure::io("write the job to a temporary file"))?;
        // An environment variable cannot hold a zero byte.
        let variables =
            [("K2V_JOB", job.name.replace('\0', "\u{fffd}")), ("K2V_ATTEMPTS", job.attempts.to_string())];
        let (running, mut ended) = oneshot::channel::<()>();
        let command = async {
            let _running = running;
            supervisor.run(&self.command, &variables, Some(input)).await
        };
        // The end of the command does not interrupt an extension, because that changes the job's key.
        let extensions = async {
            while timeout(self.lease / 3, &mut ended).await.is_err() {
                match job.extend(self.lease).await {
                    Ok(true) => {}
                    Ok(false) => break,
                    Err(error) => {
                        let name = key(&job.name);
                        let reason = Failure::write(error);
                        terminal.remark(&format!("cannot extend the lease of job {name}: {reason}"));
                    }
                }
            }
        };
        tokio::join!(command, extensions).0
    }
}

/// Unlike a pipe, a file cannot block the worker if the command does not read it.
fn input_file(value: &[u8]) -> io::Result<File> {
    let mut file = tempfile::tempfile()?;
    file.write_all(value)?;
    file.rewind()?;
    Ok(file)
}
