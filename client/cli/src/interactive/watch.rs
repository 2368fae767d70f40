//! `watch`: prints the current content of a partition, and then every change.

use super::failed_events::FailedEvents;
use super::feed::FeedOptions;
use crate::failure::{Failure, Sentence};
use crate::filter::Span;
use crate::output::{Cell, Column, Format, Line, Out, Row, Table, key, style};
use crate::session::Session;
use crate::shell;
use crate::terminal::Terminal;
use clap::Args;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use k2v_client::{Bucket, Error, Event as Received, Events, ResetReason, SeenMarker};
use serde::Serialize;
use serde_json::json;
use std::io::{self, Write};
use std::process::Stdio;
use tokio::time::Instant;

/// Show the content of a partition, then every change
///
/// The output is a table on a terminal. Otherwise it is JSON lines with the fields pk, sk, ct
/// (causality token), v (values in base64, null for a deleted value) and `event`: "snapshot" for
/// the initial content, "change" for later changes. `-o` overrides the format.
///
/// The watch resumes after lost connections and server restarts. A change may then be reported
/// twice, but no change is missed. The watch ends only on a permanent error. If it has to start
/// over, {"event":"reset","reason":…} precedes a new snapshot. With the reason "expired", items
/// that are missing from the new snapshot were deleted. With "lost", the server may have lost them,
/// for example in a restore.
#[derive(Debug, Args)]
pub(crate) struct Watch {
    /// The partition key, or with --feed a prefix that ends with a separator such as `/`
    pk: String,
    #[command(flatten)]
    span: Span,
    /// Run this shell command for each item in turn instead of printing it. It reads the JSON line;
    /// K2V_EVENT, K2V_PARTITION_KEY and K2V_SORT_KEY are set. If it fails, the watch continues, and
    /// runs it again for that item until it succeeds or the item changes. While 100 items are
    /// waiting for that, no further changes are read
    #[arg(short = 'x', long, value_name = "COMMAND", value_parser = shell::parse_line)]
    exec: Option<String>,
    /// Resume an earlier watch from the marker that it printed: no snapshot, only the changes since
    /// then
    #[arg(short = 'S', long, value_name = "MARKER", allow_hyphen_values = true)]
    since: Option<SeenMarker>,
    /// Print a JSON line {"event":"seen","marker":…} after each group of changes, for --since
    #[arg(short, long, conflicts_with = "exec")]
    markers: bool,
    #[command(flatten)]
    feed: FeedOptions,
}

const COLUMNS: &[Column] = &[
    Column::text("EVENT"),
    Column::key("SORT KEY"),
    Column::number("SIZE"),
    Column::text("VALUE"),
];

/// Minimum column widths that suit most rows, because later rows are unknown when the first ones
/// are printed.
const WIDTHS_MIN: [usize; 3] = ["snapshot".len(), 20, "1000.0 KiB".len()];

impl Watch {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        if let Some(file) = &self.feed.feed {
            return self
                .feed
                .run(file, &self.pk, self.exec.as_deref(), session)
                .await;
        }

        let format = self.format(&session.out)?;
        let mut table = Table::new(COLUMNS).at_least(&WIDTHS_MIN);
        let bucket = session.bucket()?;
        let terminal = session.terminal;
        let remark = move |error: &Error| {
            terminal.remark(&format!("interrupted ({}); trying again", Sentence(error)));
        };

        let mut events = self.events(&bucket, remark).await;
        let mut event = "change";
        let mut failed = FailedEvents::default();
        loop {
            let received = tokio::select! {
                Some((event, failures)) = failed.next() => {
                    self.execute(event, failures, &mut failed, terminal);
                    continue;
                }
                received = events.try_next(), if !failed.is_full() => received,
            };
            let received = received.map_err(|error| explain(error, self.since.is_some()))?;
            let Some(received) = received else {
                return Ok(());
            };

            match received {
                Received::Reset { reason, .. } => {
                    event = "snapshot";
                    let reason = match reason {
                        ResetReason::New => continue,
                        ResetReason::Expired => "expired",
                        _ => "lost",
                    };
                    terminal.remark(&format!(
                        "starting over ({reason}): the following items are the complete content"
                    ));
                    if format.is_some_and(Format::is_json) {
                        session
                            .out
                            .json_line(&json!({ "event": "reset", "reason": reason }))?;
                    }
                }
                Received::Item { entry, .. } => {
                    let event = Event {
                        event,
                        line: Line::new(&self.pk, entry),
                    };
                    failed.supersede(&event.line.sk);
                    match format {
                        Some(Format::Table) => table.push(&mut session.out, event.cells())?,
                        // A watch never ends, so it cannot be a single JSON document.
                        Some(Format::Json | Format::Jsonl) => session.out.json_line(&event)?,
                        Some(Format::Raw) => session.out.line(&event.line.raw())?,
                        None => {}
                    }
                    self.execute(event, 0, &mut failed, terminal);
                }
                Received::Ready => event = "change",
                // Print markers only after the snapshot is complete. A watch that resumed in the
                // middle of the snapshot would report the rest of it as changes.
                Received::Cursor(marker) if event == "change" => {
                    if self.markers {
                        session
                            .out
                            .json_line(&json!({ "event": "seen", "marker": marker }))?;
                    }
                    table.print_so_far(&mut session.out)?;
                    session.out.flush()?;
                }
                _ => {}
            }
        }
    }

    /// Runs the command of `--exec` for `event`, if that option is given. If the command fails, adds
    /// the event to `failed`. `failures` is the number of earlier attempts for this event.
    fn execute(&self, event: Event, failures: u32, failed: &mut FailedEvents, terminal: Terminal) {
        if let Some(command) = &self.exec
            && let Err(failure) = tokio::task::block_in_place(|| run(command, &event))
        {
            let seconds = failed.add(event, failures, Instant::now()).as_secs();
            terminal.error(&format!("{failure}; trying again in {seconds} s"));
        }
    }

    /// Opens the stream of watch events, resuming from `--since` if given. Calls `remark` for each
    /// error after which the stream reconnects.
    ///
    /// For a whole partition, uses Troupe's event stream, which can also resume an interrupted
    /// snapshot. Falls back to polling for a key range, or if the server does not support the event
    /// stream (as with Garage) or denies access to it.
    async fn events(
        &self,
        bucket: &Bucket,
        remark: impl FnMut(&Error) + Copy + Send + 'static,
    ) -> BoxStream<'static, Result<Received, Error>> {
        let open = |events: Events| {
            self.since
                .clone()
                .into_iter()
                .fold(events, Events::since)
                .on_interruption(remark)
        };
        if self.span.is_everything() {
            let mut events = open(bucket.watch_partitions([&self.pk]));
            let first = events.next().await;
            if !matches!(
                first,
                Some(Err(Error::Unsupported | Error::AccessDenied(_)))
            ) {
                return stream::iter(first).chain(events).boxed();
            }
        }
        open(bucket.watch(&self.pk, self.span.poll_range())).boxed()
    }

    /// Returns the format in which to print events, or `None` if they are only passed to `--exec`.
    /// Fails if `--markers` is combined with a format other than JSON.
    fn format(&self, out: &Out) -> Result<Option<Format>, Failure> {
        let suited = if out.is_terminal() && !self.markers {
            Format::Table
        } else {
            Format::Jsonl
        };
        match out.format() {
            None if self.exec.is_some() => Ok(None),
            Some(Format::Table | Format::Raw) if self.markers => Err(Failure::usage(
                "--markers prints JSON lines: leave --output out, or choose jsonl",
            )),
            format => Ok(format.or(Some(suited))),
        }
    }
}

fn explain(error: Error, is_continued: bool) -> Failure {
    let is_about_the_marker =
        is_continued && matches!(error, Error::InvalidToken(_) | Error::InvalidRequest(_));
    let failure = Failure::from(error);
    if is_about_the_marker {
        return failure.with_hint(
            "Give the marker that an earlier watch of this partition printed, or leave --since out.",
        );
    }
    failure
}

/// One output line of `watch`: the current state of an item, labelled `snapshot` or `change`.
#[derive(Serialize)]
pub(super) struct Event {
    event: &'static str,
    #[serde(flatten)]
    pub(super) line: Line,
}

impl Event {
    pub(super) fn change(line: Line) -> Self {
        Self {
            event: "change",
            line,
        }
    }

    fn cells(&self) -> Vec<Cell> {
        let style = if self.event == "change" {
            style::GOOD
        } else {
            style::FAINT
        };
        [vec![Cell::styled(self.event, style)], self.line.cells()].concat()
    }
}

/// Runs the `--exec` command in a shell, with the event as a JSON line on its standard input, and
/// waits for the command to exit.
pub(super) fn run(command: &str, event: &Event) -> Result<(), Failure> {
    let mut input =
        serde_json::to_vec(event).map_err(|error| Failure::io("write JSON")(error.into()))?;
    input.push(b'\n');

    let mut shell = shell::command(command);
    shell.stdin(Stdio::piped()).env("K2V_EVENT", event.event);
    for (name, value) in [
        ("K2V_PARTITION_KEY", &event.line.pk),
        ("K2V_SORT_KEY", &event.line.sk),
    ] {
        // An environment variable cannot hold a zero byte. The JSON line still has the key.
        if !value.contains('\0') {
            shell.env(name, value);
        }
    }

    let mut child = shell
        .spawn()
        .map_err(Failure::io("start the command of --exec"))?;
    if let Some(mut stdin) = child.stdin.take() {
        match stdin.write_all(&input) {
            // The command is free to ignore its input.
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                let _ = child.kill();
                let _ = child.wait();
                return Err(Failure::io("talk with the command of --exec")(error));
            }
            _ => {}
        }
    }

    let status = child
        .wait()
        .map_err(Failure::io("wait for the command of --exec"))?;
    if status.success() {
        return Ok(());
    }
    Err(Failure::other(format!(
        "the command of --exec failed for {} ({status})",
        key(&event.line.sk)
    )))
}
