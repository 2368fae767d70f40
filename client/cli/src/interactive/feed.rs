//! `watch --feed`: delivers the changes of all partitions under a prefix, and keeps its progress in
//! a file.

use super::failed_events::pause_after;
use super::watch::{self, Event};
use crate::failure::{Exit, Failure};
use crate::output::{Format, Line};
use crate::session::Session;
use crate::terminal::Terminal;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use k2v_client::{Seconds, Value};
use std::path::{Path, PathBuf};
use std::time::Duration;
use troupe_local_copy::{
    ChangeFeed, Changes, Error, ErrorKind, Item, Options, QueuedChange, Scope,
};

/// The number of changes whose progress is recorded with one disk commit. At most this many are
/// delivered again after a crash.
const CHANGES_PER_COMMIT: usize = 500;

#[derive(Debug, Args)]
#[command(next_help_heading = "Change feed")]
pub(super) struct FeedOptions {
    /// Watch all partitions whose keys begin with PK, and keep a copy of their items and the
    /// progress in this file. A later run reports only what has changed, also after days or a
    /// restart of the cluster. Each line is a "change", and has no ct. A change counts as delivered
    /// once it is printed, or once the command of --exec has succeeded, which is tried again before
    /// any later change
    #[arg(long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["prefix", "start", "end", "since", "markers"])]
    pub(super) feed: Option<PathBuf>,
    /// Leave out the partitions whose keys contain this text. May be given several times. If an
    /// earlier run included such a partition, its items are reported as deleted
    #[arg(long, value_name = "TEXT", requires = "feed")]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    exclude: Vec<String>,
    /// Exit after the changes made so far. A failure of the command of --exec ends the run
    #[arg(long, requires = "feed")]
    once: bool,
}

impl FeedOptions {
    /// Delivers the changes under `prefix` to the output and to the command `exec`.
    pub(super) async fn run(
        &self,
        file: &Path,
        prefix: &str,
        exec: Option<&str>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let prints = match session.out.format() {
            Some(Format::Table | Format::Raw) => {
                return Err(Failure::usage(
                    "--feed prints JSON lines: leave --output out, or choose jsonl",
                ));
            }
            format => format.is_some() || exec.is_none(),
        };
        let excluded = self.exclude.clone();
        let options =
            Options::default().include(move |key| !excluded.iter().any(|text| key.contains(text)));
        let feed = ChangeFeed::open(
            &session.bucket()?,
            Scope::Prefix(prefix.into()),
            file,
            options,
        )?;

        let remarks = tokio::spawn(remark_outages(
            feed.local_copy().changes(),
            session.terminal,
        ));
        let delivered = self.deliver_all(&feed, prints, exec, session).await;
        remarks.abort();
        feed.local_copy().close().await?;
        delivered
    }

    async fn deliver_all(
        &self,
        feed: &ChangeFeed,
        prints: bool,
        exec: Option<&str>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        if self.once {
            feed.local_copy().sync(Duration::MAX).await?;
            // Otherwise steady writes would keep the queue from ever becoming empty.
            feed.local_copy().suspend().await;
        }

        let mut failures: u32 = 0;
        loop {
            let changes = if self.once {
                feed.try_read(CHANGES_PER_COMMIT)?
            } else {
                feed.read(CHANGES_PER_COMMIT).await?
            };
            if changes.is_empty() {
                return Ok(());
            }

            let mut delivered: Option<&QueuedChange> = None;
            let mut failure = None;
            for change in &changes {
                let event = Event::change(line_of(&change.item));
                if let Some(command) = exec
                    && let Err(error) = tokio::task::block_in_place(|| watch::run(command, &event))
                {
                    failure = Some(error);
                    break;
                }
                if prints {
                    session.out.json_line(&event)?;
                }
                delivered = Some(change);
            }
            if let Some(last) = delivered {
                session.out.flush()?;
                feed.acknowledge(last)?;
                failures = 0;
            }

            match failure {
                Some(failure) if self.once => return Err(failure),
                Some(failure) => {
                    let pause = pause_after(failures);
                    session
                        .terminal
                        .error(&format!("{failure}; trying again in {} s", pause.as_secs()));
                    failures = failures.saturating_add(1);
                    tokio::time::sleep(pause).await;
                }
                None => {}
            }
        }
    }
}

/// Prints a remark at the start of each outage.
async fn remark_outages(mut changes: Changes, terminal: Terminal) {
    let mut was_offline = false;
    while let Some(change) = changes.recv().await {
        let status = change.status;
        if let Some(error) = status.error.filter(|_| status.offline && !was_offline) {
            terminal.remark(&format!("interrupted ({error}); trying again"));
        }
        was_offline = status.offline;
    }
}

fn line_of(item: &Item) -> Line {
    let seconds = |time: &Option<f64>| {
        Duration::try_from_secs_f64((*time)?)
            .ok()
            .map(rounded_to_millis)
    };
    let values = item.values.iter().cloned().map(Value::Data);
    let mut values: Vec<_> = values.zip(item.expires.iter().map(seconds)).collect();
    if values.is_empty() {
        values.push((Value::Tombstone, None));
    }
    Line::of_values(&item.partition_key, item.sort_key.clone(), values)
}

/// Removes the error of a floating-point time, which `Seconds` would round up to the next
/// millisecond.
fn rounded_to_millis(time: Duration) -> Seconds {
    time.saturating_sub(Duration::from_micros(500)).into()
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match error.kind {
            ErrorKind::InvalidRequest => Exit::Usage,
            ErrorKind::Denied => Exit::Authentication,
            ErrorKind::Unavailable | ErrorKind::SlowDown => Exit::Unavailable,
            _ => Exit::Other,
        };
        Self::Explained(Box::new((exit, error.message)))
    }
}
