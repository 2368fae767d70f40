//! `import`: JSON lines into a bucket.

use std::io::{self, BufRead, IsTerminal, Read};

use clap::Args;
use indicatif::ProgressBar;
use k2v_client::{BatchRead, Bucket};
use k2v_copy::{Change, OnRefusal, Refusal, WriteFailure, Writer, read_all};
use serde_json::json;

use super::import_group::{Group, Numbered};
use super::import_source;
use super::reconcile::{Existing, Plan, Tally, plan};
use crate::encoding::{foreign, without_mark};
use crate::failure::{Exit, Failure};
use crate::output::{Format, Line, count, short_key};
use crate::session::Session;

/// Import JSON lines, as `export` writes them
///
/// Each line is an item: {"pk":…,"sk":…,"v":[BASE64 or null,…]}. Existing items are compared first and skipped if they
/// are equal. So an import is idempotent, and an interrupted one resumes when it is run again. A key that occurs in
/// several lines is imported once for each, in their order.
///
/// Only acknowledged writes are counted as written. A line that is not an item, or that the server refuses, is reported
/// and ends the import, or is skipped with --skip-errors; the exit code is 1 in both cases. With `-o json` or `jsonl`,
/// the output is a line {"skipped":LINE,…} for each such line and one with the counts.
#[derive(Debug, Args)]
pub(crate) struct Import {
    /// The file; - is the standard input
    #[arg(default_value = "-")]
    file: String,
    /// What to do with existing items that differ. Without this option, those that hold a value are kept, and the exit
    /// code is 1
    #[arg(long, value_enum, value_name = "HOW")]
    existing: Option<Existing>,
    /// Continue after invalid lines and after items that the server refuses
    #[arg(long)]
    skip_errors: bool,
    /// Only report what would be written
    #[arg(short = 'n', long)]
    dry_run: bool,
}

/// The longest line that is read into memory: longer than the largest item that a server allows.
const LINE_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// How many line numbers a message lists.
const LINES_LISTED_MAX: usize = 20;

/// The hint for a line that is invalid or refused.
const SKIP: &str = "`import --skip-errors` skips such lines and continues.";

/// An import in progress.
struct Run<'a> {
    import: &'a Import,
    session: &'a mut Session,
    bucket: Bucket,
    bar: ProgressBar,
    writer: Writer,
    group: Group,
    tally: Tally,
    /// The numbers of the skipped lines.
    skipped: Vec<u64>,
}

impl Import {
    /// The name of the input, for messages.
    fn name(&self) -> &str {
        if self.file == "-" { "the standard input" } else { &self.file }
    }

    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.persistent_bucket()?;
        if self.file == "-" && io::stdin().is_terminal() {
            session.terminal.remark("reading items from the terminal, a line each; Ctrl-D ends them");
        }
        let (mut input, length) = import_source::open(&self.file)?;
        let on_refusal = if self.skip_errors { OnRefusal::Continue } else { OnRefusal::Stop };
        let mut run = Run {
            import: &self,
            bar: match length {
                Some(length) => session.terminal.byte_bar(length),
                None => session.terminal.byte_counter(),
            },
            session,
            writer: Writer::new(bucket.clone(), on_refusal),
            bucket,
            group: Group::default(),
            tally: Tally::default(),
            skipped: Vec::new(),
        };
        let done = run.read(&mut *input).await;
        run.bar.finish_and_clear();
        run.report(done)
    }
}

impl Run<'_> {
    async fn read(&mut self, input: &mut dyn BufRead) -> Result<(), Failure> {
        let (mut text, mut number) = (Vec::new(), 0_u64);
        loop {
            text.clear();
            let read = Read::take(&mut *input, LINE_BYTES_MAX).read_until(b'\n', &mut text);
            let length = read.map_err(Failure::io(format!("read {}", self.import.name())))?;
            if length == 0 {
                return self.apply().await;
            }
            number += 1;
            if let Some(foreign) = foreign(&text).filter(|_| number == 1) {
                return Err(Failure::other(format!("{} is {foreign}", self.import.name())));
            }
            if length as u64 == LINE_BYTES_MAX {
                self.apply().await?;
                return Err(Failure::other(format!("line {number} is longer than {LINE_BYTES_MAX} bytes")));
            }
            if !text.trim_ascii().is_empty() {
                match parse(&text, number) {
                    Ok(line) => self.take(Numbered { number, line }).await?,
                    Err(failure) if self.import.skip_errors => self.skip(number, &failure.to_string())?,
                    Err(failure) => {
                        // Import the buffered lines first.
                        self.apply().await?;
                        return Err(failure);
                    }
                }
            }
            self.bar.inc(length as u64);
        }
    }

    async fn take(&mut self, item: Numbered) -> Result<(), Failure> {
        // A repeated key must be compared with the result of its earlier line.
        if self.group.is_full() || self.group.holds(&item.line) {
            self.apply().await?;
        }
        self.group.push(item);
        Ok(())
    }

    /// Compares the group with the stored items, and writes those that differ.
    async fn apply(&mut self) -> Result<(), Failure> {
        let items = std::mem::take(&mut self.group).into_items();
        let queries: Vec<_> =
            items.iter().map(|item| BatchRead::item(&item.line.pk, &item.line.sk).tombstones()).collect();
        let pages = read_all(&self.bucket, &queries).await?;
        for (item, page) in items.into_iter().zip(pages) {
            let Numbered { number, line } = item;
            let page = match page {
                Ok(page) => page,
                Err(error) => {
                    let refusal = Refusal { number, pk: line.pk, sk: line.sk, error };
                    self.writer.refuse(refusal)?;
                    continue;
                }
            };
            let held = page.items.into_iter().next().map(|entry| entry.item);
            match plan(&line, held.as_ref(), self.import.existing.unwrap_or(Existing::Missing)) {
                Plan::Unchanged => self.tally.unchanged += 1,
                Plan::Kept => self.tally.kept += 1,
                Plan::Write(_) if self.import.dry_run => self.tally.written += 1,
                Plan::Write(writes) => self.writer.push(Change { number, writes }).await?,
            }
        }
        self.writer.flush().await?;
        self.skip_refused()
    }

    fn skip_refused(&mut self) -> Result<(), Failure> {
        std::mem::take(&mut self.writer.refused)
            .into_iter()
            .try_for_each(|refusal| self.skip(refusal.number, &describe(&refusal)))
    }

    /// Reports a skipped line.
    fn skip(&mut self, number: u64, why: &str) -> Result<(), Failure> {
        self.skipped.push(number);
        if self.is_json() {
            return self.session.out.json_line(&json!({ "skipped": number, "message": why }));
        }
        self.bar.suspend(|| self.session.terminal.error(why));
        Ok(())
    }

    fn is_json(&self) -> bool {
        self.session.out.format().is_some_and(Format::is_json)
    }

    fn report(mut self, done: Result<(), Failure>) -> Result<(), Failure> {
        self.skip_refused()?;
        let terminal = self.session.terminal;
        self.tally.written += self.writer.acknowledged;
        if self.is_json() {
            self.session.out.json_line(&json!({
                "written": self.tally.written,
                "unchanged": self.tally.unchanged,
                "kept": self.tally.kept,
                "skipped": self.skipped.len(),
            }))?;
        }
        let did = if self.import.dry_run { "would be written" } else { "written" };
        let kept = if self.tally.kept == 0 { String::new() } else { format!(", {} kept", self.tally.kept) };
        let skipped =
            if self.skipped.is_empty() { String::new() } else { format!(", {} skipped", self.skipped.len()) };
        terminal.remark(&format!(
            "{} read: {} {did}, {} the same already{kept}{skipped}",
            count(self.tally.total() + self.skipped.len() as u64, "item"),
            self.tally.written,
            self.tally.unchanged
        ));
        if let Err(failure) = done {
            let unknown = self.writer.unacknowledged();
            if let (Some(first), Some(last)) = (unknown.first(), unknown.last()) {
                terminal.remark(&format!("Lines {first} to {last} were not acknowledged."));
            }
            if failure.is_transient() {
                terminal.remark("Start the same import again: it resumes where this one stopped.");
            }
            return Err(failure);
        }
        if self.import.existing.is_none() && self.tally.kept > 0 {
            let kept = count(self.tally.kept, "item");
            return Err(Failure::other(format!("{kept} not imported: the bucket holds other values"))
                .with_hint(
                    "Start the import again with --existing replace, missing, keep or merge.".to_owned(),
                ));
        }
        if self.skipped.is_empty() {
            return Ok(());
        }
        self.skipped.sort_unstable();
        let listed: Vec<_> = self.skipped.iter().take(LINES_LISTED_MAX).map(u64::to_string).collect();
        let dots = if self.skipped.len() > LINES_LISTED_MAX { ", …" } else { "" };
        Err(Failure::other(format!(
            "{} not imported: {}{dots}",
            count(self.skipped.len() as u64, "line"),
            listed.join(", ")
        )))
    }
}

fn parse(text: &[u8], number: u64) -> Result<Line, Failure> {
    // In concatenated files, any line may start with a byte order mark.
    let line: Line = serde_json::from_slice(without_mark(text))
        .map_err(|error| bad_line(format!("line {number} is not an exported item ({error})")))?;
    if line.v.is_empty() {
        return Err(bad_line(format!("line {number} has no value, not even null")));
    }
    if !line.expires.is_empty() && line.expires.len() != line.v.len() {
        return Err(bad_line(format!("line {number} needs one entry in `expires` for each value")));
    }
    Ok(line)
}

fn bad_line(message: String) -> Failure {
    Failure::other(message).with_hint(format!("Correct the line. {SKIP}"))
}

/// Describes a refused item and the reason, as part of a sentence.
fn describe(Refusal { number, pk, sk, error }: &Refusal) -> String {
    format!("line {number}, item {} / {}: {error}", short_key(pk), short_key(sk))
}

impl From<WriteFailure> for Failure {
    fn from(failure: WriteFailure) -> Self {
        match failure {
            WriteFailure::Failed(error) => Self::write(error),
            WriteFailure::Refused(refusal) => {
                let message = describe(&refusal);
                let hint = Self::write(refusal.error).hint().map(|hint| hint + " ").unwrap_or_default();
                Self::Explained(Box::new((Exit::Other, message))).with_hint(hint + SKIP)
            }
        }
    }
}
