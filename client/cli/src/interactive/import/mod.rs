//! `import`: writes the items of an export, or ordinary CSV, TSV or JSON records, to a bucket.

mod advice;
mod seen_keys;
mod source;
mod survey;

use self::advice::{Advice, Imported};
use self::seen_keys::SeenKeys;
use self::source::{RecordOptions, Source};
use self::survey::expect_export;
use crate::failure::{Exit, Failure};
use crate::output::{Format, Line, count, short_key};
use crate::records::{Fault, Input, Place, ReadError};
use crate::session::Session;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use encoding_rs::{Encoding, UTF_8};
use indicatif::ProgressBar;
use k2v_client::{BatchInsert, BatchRead, Bucket, Item, ItemLimits, Value};
use k2v_copy::{Change, OnRefusal, Refusal, ValueSet, WriteFailure, Writer, read_all};
use serde_json::json;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, IsTerminal, Read};

/// Import an export, or records from CSV, TSV or JSON
///
/// In an export, each line is an item: {"pk":…,"sk":…,"v":[BASE64 or null,…]}. If a key occurs in
/// several lines, each line is imported, in order.
///
/// With --sk-field or --sk-row-number, the file contains records: CSV, TSV, JSON lines or a JSON
/// array. Each record is stored as a JSON object, unless --value-field is given. In CSV and TSV, a
/// header names the fields, and every cell is stored as text. In TSV, a cell that begins with a
/// quote requires --format tsv-plain or tsv-quoted. A record that repeats a key is invalid, unless
/// --existing is merge.
///
/// Existing items are compared first and skipped if they are equal. An import is therefore
/// idempotent, and an interrupted import resumes when it is run again.
///
/// Only acknowledged writes are counted as written. A line that is invalid, or that the server
/// rejects, is reported and ends the import, or is skipped with --skip-errors; the exit code is 1
/// in both cases. With `-o json` or `jsonl`, the output is a line {"skipped":LINE,…} for each
/// skipped line, and a final line with the counts. For a JSON array, "record" is the number of the
/// skipped element.
#[derive(Clone, Debug, Args)]
pub(crate) struct Import {
    /// The file; - is the standard input
    #[arg(default_value = "-")]
    file: String,
    /// What to do with existing items that differ. Without this option, items that have a value are
    /// kept, and the exit code is 1
    #[arg(long, value_enum, value_name = "HOW")]
    existing: Option<Existing>,
    /// Continue after invalid lines and after items that the server rejects
    #[arg(long)]
    skip_errors: bool,
    /// Only report what would be written. Checks the sizes of keys and values, but not write
    /// permission, quotas or the limits on concurrent values
    #[arg(short = 'n', long)]
    dry_run: bool,
    /// The file's encoding, such as windows-1252, shift_jis or utf-16le. A byte order mark takes
    /// precedence [default: utf-8]
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    encoding: Option<&'static Encoding>,
    #[command(flatten)]
    records: RecordOptions,
}

fn encoding(name: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(name.as_bytes()).ok_or(
        "it must be an encoding that browsers know, such as windows-1252; `iconv` converts others",
    )
}

/// The maximum number of skipped lines whose line numbers are listed in the final message.
const LINES_LISTED_MAX: usize = 20;

/// The hint shown when the import stops at a line that the server rejects or would reject.
const SKIP: &str = "`import --skip-errors` skips such lines and continues.";

/// The hint shown when the input cannot be read any further, for example because the start of the
/// next record cannot be found.
const REST_UNREAD: &str = "The rest of the input is not imported, even with --skip-errors.";

/// The hint shown when items were not imported because the bucket already has different values for
/// them.
const KEPT: &str = "Start the import again with --existing replace, missing, keep or merge.";

/// Replaces the `KEPT` hint with `--sk-row-number`, where the likely cause is that a different file
/// was imported with the same row numbers.
const KEPT_NUMBERS: &str = "The numbers of every file begin at 1, so another file needs another partition. \
    For a newer version of the same file, add --existing replace.";

/// The hint shown when the input file does not exist.
const NOT_FOUND: &str = "If k2v-cli runs in a container, it sees only the container's files. \
    Pass the file as the standard input instead: `k2v-cli import < FILE`.";

/// An import in progress.
struct Run<'a> {
    import: &'a Import,
    advice: Advice,
    session: &'a mut Session,
    bucket: Bucket,
    bar: ProgressBar,
    writer: Writer,
    /// The server's size limits for items. Set only in a dry run, and only if the server reports
    /// its limits.
    limits: Option<ItemLimits>,
    /// The keys read so far, used to reject duplicates. `None` if keys need not be checked for
    /// duplicates.
    seen: Option<SeenKeys>,
    group: Group,
    /// The input positions of the items in the most recently applied group. `writer` identifies an
    /// item by its index in this list.
    places: Vec<Place>,
    /// Whether the values of all valid records read so far are ASCII.
    is_ascii: bool,
    tally: Tally,
    skipped: Skipped,
}

/// A summary of the input lines that were skipped. Keeps only a count and the first few positions,
/// because there may be millions.
#[derive(Default)]
struct Skipped {
    count: u64,
    /// The positions of the first `LINES_LISTED_MAX` skipped lines, in input order.
    listed: Vec<Place>,
    first_fault: Option<Fault>,
}

impl Skipped {
    fn add(&mut self, place: Place) {
        // Keep the list sorted, because the server may reject a line after later lines were already
        // skipped as invalid.
        self.count += 1;
        self.listed.push(place);
        self.listed.sort_by_key(|place| place.number());
        self.listed.truncate(LINES_LISTED_MAX);
    }

    fn summary(&self) -> Option<String> {
        let amount = count(self.count, self.listed.first()?.unit());
        let numbers = self.listed.iter().map(|place| place.number().to_string());
        let mut numbers = Vec::from_iter(numbers);
        if self.count > LINES_LISTED_MAX as u64 {
            numbers.push("…".to_owned());
        }
        Some(format!("{amount} not imported: {}", numbers.join(", ")))
    }
}

impl Import {
    /// The name of the input, for messages.
    fn name(&self) -> &str {
        if self.file == "-" {
            "the standard input"
        } else {
            &self.file
        }
    }

    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        self.records.check()?;
        let bucket = session.persistent_bucket()?;
        if self.file == "-" && io::stdin().is_terminal() {
            session
                .terminal
                .remark("reading items from the terminal, a line each; Ctrl-D ends them");
        }
        let (file, length) = open(&self.file)?;
        let bar = session.terminal.byte_bar(length);

        let globals = &session.globals;
        let advice = Advice::new(&self, globals.options.or_short(&globals.short));
        let input = Input::new(
            Box::new(bar.wrap_read(file)),
            self.encoding.unwrap_or(UTF_8),
        )
        .map_err(Failure::io(format!("read {}", self.name())))?;
        let advice = advice.with_encoding(input.encoding());
        if !self.records.are_given() {
            expect_export(&input, &advice)?;
        }
        let mut source = Source::open(input, &self.records)
            .map_err(|error| self.unreadable(error, &advice, Imported::Nothing))?;

        // Only `--sk-field` needs a duplicate check, because row numbers are unique. With
        // `--existing merge`, duplicates are allowed because they overwrite nothing.
        let needs_distinct_keys =
            self.records.sk_field.is_some() && self.existing != Some(Existing::Merge);
        let on_refusal = if self.skip_errors {
            OnRefusal::Continue
        } else {
            OnRefusal::Stop
        };
        let limits = if self.dry_run {
            bucket.client().item_limits().await?
        } else {
            None
        };

        let mut run = Run {
            import: &self,
            advice,
            bar,
            session,
            writer: Writer::new(bucket.clone(), on_refusal),
            bucket,
            limits,
            seen: needs_distinct_keys.then(SeenKeys::new),
            group: Group::default(),
            places: Vec::new(),
            is_ascii: true,
            tally: Tally::default(),
            skipped: Skipped::default(),
        };

        let done = run.read(&mut source).await;
        run.bar.finish_and_clear();
        if let Some(omissions) = source.omissions() {
            run.session.terminal.remark(&omissions);
        }
        run.report(done)
    }

    fn unreadable(&self, error: ReadError, advice: &Advice, imported: Imported) -> Failure {
        let remedy = error
            .fault()
            .and_then(|fault| advice.remedy(fault, imported));
        let failure = match error {
            ReadError::Io(error) => Failure::io(format!("read {}", self.name()))(error),
            ReadError::Unreadable(fault) => Failure::other(format!("{} {fault}", self.name())),
            error => Failure::other(error.to_string()),
        };
        match remedy {
            Some(remedy) => failure.with_hint(remedy),
            None => failure,
        }
    }
}

impl Run<'_> {
    async fn read(&mut self, source: &mut Source<'_>) -> Result<(), Failure> {
        loop {
            match source.read() {
                Ok(Some((place, line))) => self.take(place, line).await?,
                Ok(None) => return self.apply().await,
                Err(ReadError::Invalid(place, fault)) => self.reject(place, fault).await?,
                Err(error) => {
                    self.apply().await?;
                    self.advice.avoid_partitions_of(&self.bucket).await;
                    let failure = self.import.unreadable(error, &self.advice, self.imported());
                    let next_step = failure.hint();
                    let next_step = next_step
                        .as_deref()
                        .unwrap_or("Correct it and run the import again.");
                    return Err(failure.with_hint(format!("{REST_UNREAD} {next_step}")));
                }
            }
        }
    }

    /// Handles an invalid input line. With `--skip-errors`, reports and skips the line. Otherwise
    /// imports the preceding lines that are still buffered, and returns an error with advice.
    async fn reject(&mut self, place: Place, fault: Fault) -> Result<(), Failure> {
        let message = format!("{place} {fault}");
        if self.skipped.first_fault.is_none() {
            self.advice.avoid_partitions_of(&self.bucket).await;
        }
        if self.import.skip_errors {
            self.skipped.first_fault.get_or_insert(fault);
            return self.skip(place, &message);
        }
        self.apply().await?;

        let mut hints = Vec::from_iter(self.remedy(&fault));
        if place.line == 1 && !self.import.records.are_given() {
            let purpose = "If the file holds ordinary records, and is not an export";
            hints.push(self.advice.numbered().offer(purpose));
        }
        // If no record has been imported yet, these errors probably affect every record, so do not
        // suggest `--skip-errors`.
        let is_general = matches!(
            fault,
            Fault::NoField { .. } | Fault::NoKey(_) | Fault::Unclosed
        ) && self.places.is_empty();
        if !is_general {
            hints.push(self.advice.skipping());
        }
        Err(Failure::other(message).with_hint(hints.join("\n")))
    }

    fn remedy(&self, fault: &Fault) -> Option<String> {
        self.advice.remedy(fault, self.imported())
    }

    fn imported(&self) -> Imported {
        match self.writer.acknowledged + self.tally.unchanged {
            0 => Imported::Nothing,
            _ if self.is_ascii => Imported::Ascii,
            _ => Imported::OtherText,
        }
    }

    async fn take(&mut self, place: Place, line: Line) -> Result<(), Failure> {
        if let Some(seen) = &mut self.seen {
            let first = seen
                .insert(&line.pk, &line.sk, place.number())
                .map_err(Failure::io("keep the keys in a temporary file in TMPDIR"))?;
            if let Some(first) = first {
                let key = format!("{} / {}", short_key(&line.pk), short_key(&line.sk));
                let first = format!("{} {first}", place.unit());
                return self.reject(place, Fault::Repeated { key, first }).await;
            }
        }

        // If the group already contains this key, apply the group first, so that this line is
        // compared with the result of the earlier line.
        if self.group.is_full() || self.group.holds(&line) {
            self.apply().await?;
        }
        let mut values = line.v.iter().filter_map(Value::data);
        self.is_ascii &= values.all(|value| value.is_ascii());
        self.group.push(place, line);
        Ok(())
    }

    /// Reads the stored items for the buffered group of lines, compares them, and writes the items
    /// that need to change according to `--existing`. A dry run only counts the writes.
    async fn apply(&mut self) -> Result<(), Failure> {
        let Group { lines, places, .. } = std::mem::take(&mut self.group);
        if lines.is_empty() {
            return Ok(());
        }
        self.places = places;

        let queries: Vec<_> = lines
            .iter()
            .map(|line| BatchRead::item(&line.pk, &line.sk).tombstones())
            .collect();
        let pages = read_all(&self.bucket, &queries).await?;

        for (number, (line, page)) in (0..).zip(lines.into_iter().zip(pages)) {
            let page = match page {
                Ok(page) => page,
                Err(error) => {
                    let refusal = Refusal {
                        number,
                        pk: line.pk,
                        sk: line.sk,
                        error,
                    };
                    if !self.import.skip_errors {
                        // The import ends at this line, so first send the writes for the preceding
                        // lines.
                        self.flush().await?;
                    }
                    let refused = self.writer.refuse(refusal);
                    refused.map_err(|failure| self.explain(failure))?;
                    continue;
                }
            };

            let held = page.items.into_iter().next().map(|entry| entry.item);
            match plan(
                &line,
                held.as_ref(),
                self.import.existing.unwrap_or(Existing::Missing),
            ) {
                Plan::Unchanged => self.tally.unchanged += 1,
                Plan::Kept => self.tally.kept += 1,
                Plan::Write(writes) if self.import.dry_run => self.foresee(number, &writes)?,
                Plan::Write(writes) => {
                    let pushed = self.writer.push(Change { number, writes }).await;
                    pushed.map_err(|failure| self.explain(failure))?;
                }
            }
        }

        self.flush().await?;
        self.skip_refused()
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        let flushed = self.writer.flush().await;
        flushed.map_err(|failure| self.explain(failure))
    }

    /// Returns the input position of the item with index `number` in the most recently applied
    /// group.
    fn place(&self, number: u64) -> Place {
        self.places[number as usize]
    }

    /// Formats an item that the server rejected, for an error message: its input position, its keys
    /// and the error.
    fn describe(&self, refusal: &Refusal) -> String {
        format!(
            "{}, item {} / {}: {}",
            self.place(refusal.number),
            short_key(&refusal.pk),
            short_key(&refusal.sk),
            refusal.error
        )
    }

    fn explain(&self, failure: WriteFailure) -> Failure {
        match failure {
            WriteFailure::Failed(error) => Failure::write(error),
            WriteFailure::Refused(refusal) => {
                let message = self.describe(&refusal);
                let hint = Failure::write(refusal.error)
                    .hint()
                    .map_or_default(|hint| hint + " ");
                Failure::Explained(Box::new((Exit::Other, message))).with_hint(hint + SKIP)
            }
        }
    }

    /// In a dry run, counts item `number` as written. If one of its values exceeds the server's
    /// size limit, skips the item or fails instead, depending on `--skip-errors`.
    fn foresee(&mut self, number: u64, writes: &[BatchInsert]) -> Result<(), Failure> {
        let max = self
            .limits
            .map_or(usize::MAX, |limits| limits.value_bytes_max);
        let values = writes.iter().filter_map(|write| write.value.data());
        let Some(bytes) = values.map(Bytes::len).find(|bytes| *bytes > max) else {
            self.tally.written += 1;
            return Ok(());
        };

        let place = self.place(number);
        let message = format!(
            "{place} has a value of {bytes} bytes, but the server's `value_bytes_max` is {max}"
        );
        if self.import.skip_errors {
            return self.skip(place, &message);
        }
        Err(Failure::other(message).with_hint(SKIP))
    }

    fn skip_refused(&mut self) -> Result<(), Failure> {
        std::mem::take(&mut self.writer.refused)
            .into_iter()
            .try_for_each(|refusal| self.skip(self.place(refusal.number), &self.describe(&refusal)))
    }

    fn skip(&mut self, place: Place, why: &str) -> Result<(), Failure> {
        self.skipped.add(place);
        if self.is_json() {
            let mut skipped = json!({ "skipped": place.line, "message": why });
            if let Some(element) = place.element {
                skipped["record"] = element.into();
            }
            return self.session.out.json_line(&skipped);
        }
        self.bar.suspend(|| self.session.terminal.error(why));
        Ok(())
    }

    fn is_json(&self) -> bool {
        self.session.out.format().is_some_and(Format::is_json)
    }

    fn print_tally(&mut self) -> Result<(), Failure> {
        if self.is_json() {
            self.session.out.json_line(&json!({
                "written": self.tally.written,
                "unchanged": self.tally.unchanged,
                "kept": self.tally.kept,
                "skipped": self.skipped.count,
            }))?;
        }

        let did = if self.import.dry_run {
            "would be written"
        } else {
            "written"
        };
        let kept = if self.tally.kept == 0 {
            String::new()
        } else {
            format!(", {} kept", self.tally.kept)
        };
        let skipped = if self.skipped.count == 0 {
            String::new()
        } else {
            format!(", {} skipped", self.skipped.count)
        };
        self.session.terminal.remark(&format!(
            "{} read: {} {did}, {} the same already{kept}{skipped}",
            count(self.tally.total() + self.skipped.count, "item"),
            self.tally.written,
            self.tally.unchanged
        ));
        Ok(())
    }

    /// Prints the final counts of the import. Returns an error if the import failed (`done`), if
    /// lines were skipped, or if differing items were kept although `--existing` was not given.
    fn report(mut self, done: Result<(), Failure>) -> Result<(), Failure> {
        self.skip_refused()?;
        self.tally.written += self.writer.acknowledged;
        self.print_tally()?;

        let terminal = self.session.terminal;
        if let Err(failure) = done {
            let unknown = self.writer.unacknowledged();
            if let (Some(first), Some(last)) = (unknown.first(), unknown.last()) {
                let first = self.place(*first);
                let last = self.place(*last).number();
                let units = if first.element.is_some() {
                    "Records"
                } else {
                    "Lines"
                };
                let first = first.number();
                terminal.remark(&format!("{units} {first} to {last} were not acknowledged."));
            }
            if failure.is_transient() {
                terminal.remark("Start the same import again: it resumes where this one stopped.");
            }
            return Err(failure);
        }

        if self.import.existing.is_none() && self.tally.kept > 0 {
            let kept = count(self.tally.kept, "item");
            let message = format!("{kept} not imported: the bucket holds other values");
            let hint = match self.import.records.sk_row_number {
                true => KEPT_NUMBERS,
                false => KEPT,
            };
            return Err(Failure::other(message).with_hint(hint));
        }

        let Some(summary) = self.skipped.summary() else {
            return Ok(());
        };
        let first_fault = self.skipped.first_fault.as_ref();
        Err(match first_fault.and_then(|fault| self.remedy(fault)) {
            Some(remedy) => Failure::other(summary).with_hint(remedy),
            None => Failure::other(summary),
        })
    }
}

/// Opens the file at `path`, or the standard input for `-`. Also returns the length in bytes if the
/// input is a regular file.
fn open(path: &str) -> Result<(Box<dyn Read>, Option<u64>), Failure> {
    if path == "-" {
        return Ok((Box::new(io::stdin()), None));
    }
    let file = File::open(path).map_err(|error| {
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        let failure = Failure::io(format!("open {path}"))(error);
        match is_missing {
            true => failure.with_hint(NOT_FOUND),
            false => failure,
        }
    })?;
    let metadata = file
        .metadata()
        .map_err(Failure::io(format!("read the metadata of {path}")))?;
    let length = metadata.is_file().then_some(metadata.len());
    Ok((Box::new(file), length))
}

/// The maximum number of items in a `Group`, which is compared with the bucket as one batch.
const ITEMS_MAX: usize = 500;

/// The total size of keys and values at which a `Group` is full and is compared with the bucket.
const BYTES_MAX: usize = 4 * 1024 * 1024;

/// A batch of input items with distinct keys, which are compared with the bucket and written
/// together.
#[derive(Default)]
struct Group {
    lines: Vec<Line>,
    /// The input position of each element of `lines`.
    places: Vec<Place>,
    keys: BTreeSet<(String, String)>,
    bytes: usize,
}

impl Group {
    fn push(&mut self, place: Place, line: Line) {
        self.bytes += line
            .v
            .iter()
            .filter_map(Value::data)
            .map(Bytes::len)
            .sum::<usize>();
        self.bytes += line.pk.len() + line.sk.len();
        self.keys.insert((line.pk.clone(), line.sk.clone()));
        self.lines.push(line);
        self.places.push(place);
    }

    /// Returns whether the group already contains an item with the same partition key and sort key
    /// as `line`.
    fn holds(&self, line: &Line) -> bool {
        self.keys.contains(&(line.pk.clone(), line.sk.clone()))
    }

    fn is_full(&self) -> bool {
        self.lines.len() >= ITEMS_MAX || self.bytes >= BYTES_MAX
    }
}

/// The values of `import --existing`: what to do if an item already exists and differs from the
/// imported item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Existing {
    /// Replace the existing item with the imported item
    Replace,
    /// Replace the existing item only if it is deleted
    Missing,
    /// Keep the existing item unchanged, even if it is deleted
    Keep,
    /// Add the imported values as concurrent values, to resolve later; replace a deleted item
    Merge,
}

/// What `import` does with one item, after comparing it with the stored item.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// Perform these writes to import the item.
    Write(Vec<BatchInsert>),
    /// Write nothing, because the stored item already has the imported values.
    Unchanged,
    /// Write nothing although the stored item differs, because [`Existing::Keep`] or
    /// [`Existing::Missing`] applies.
    Kept,
}

/// The counts of imported items, by result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Tally {
    /// Items that were written and acknowledged by the server. In a dry run, items that would be
    /// written.
    written: u64,
    /// Items that already had the imported values.
    unchanged: u64,
    /// Items that differed from the imported values, but were left unchanged.
    kept: u64,
}

impl Tally {
    fn total(self) -> u64 {
        self.written + self.unchanged + self.kept
    }
}

/// Decides which writes are needed to import `wanted`, given the stored item `held` (`None` if it
/// does not exist) and the `--existing` policy.
pub(crate) fn plan(wanted: &Line, held: Option<&Item>, existing: Existing) -> Plan {
    let goal = ValueSet::from_iter(wanted.timed_values());
    let have = ValueSet::of(held);
    if goal == have {
        return Plan::Unchanged;
    }
    let write = |token| goal.writes(&wanted.pk, &wanted.sk, token);
    let is_new = |write: &BatchInsert| have.values().iter().all(|(held, _)| *held != write.value);
    let writes: Vec<_> = match (held, existing) {
        (None, _) => write(None),
        (Some(item), Existing::Missing | Existing::Merge) if item.is_tombstone() => {
            write(Some(&item.token))
        }
        (Some(item), Existing::Replace) => write(Some(&item.token)),
        (Some(_), Existing::Missing | Existing::Keep) => return Plan::Kept,
        (Some(_), Existing::Merge) => write(None).into_iter().filter(is_new).collect(),
    };
    if writes.is_empty() {
        Plan::Unchanged
    } else {
        Plan::Write(writes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k2v_client::Value;
    use std::time::{Duration, UNIX_EPOCH};

    fn line(values: &[&str]) -> Line {
        Line::of_values(
            "p",
            "s".into(),
            values.iter().map(|&text| (text.into(), None)).collect(),
        )
    }

    fn item(values: &[&str]) -> Item {
        Item::new(
            "tok".into(),
            values.iter().map(|&text| text.into()).collect(),
        )
    }

    /// The writes as text: `value` or `value@token`.
    fn check(wanted: &[&str], held: Option<&[&str]>, existing: Existing, expected: &[&str]) {
        let held = held.map(item);
        let writes = match plan(&line(wanted), held.as_ref(), existing) {
            Plan::Write(writes) => writes,
            Plan::Unchanged | Plan::Kept => Vec::new(),
        };
        let writes: Vec<_> = writes
            .iter()
            .map(|write| {
                let text = String::from_utf8(write.value.data().unwrap().to_vec()).unwrap();
                let token = write
                    .token
                    .as_ref()
                    .map_or_default(|token| format!("@{token}"));
                text + &token
            })
            .collect();
        assert_eq!(writes, expected);
    }

    #[test]
    fn a_missing_item_is_written_without_a_token() {
        check(&["a", "b"], None, Existing::Replace, &["a", "b"]);
        check(&["a"], None, Existing::Keep, &["a"]);
    }

    #[test]
    fn a_deleted_item_is_filled_like_an_absent_one() {
        check(&["a"], None, Existing::Missing, &["a"]);
        check(&["a"], Some(&["newer"]), Existing::Missing, &[]);
        let deleted = Item::new("tok".into(), vec![Value::Tombstone]);
        let write = BatchInsert::new("p", "s", "a").token(&"tok".into());
        for existing in [Existing::Missing, Existing::Merge] {
            assert_eq!(
                plan(&line(&["a"]), Some(&deleted), existing),
                Plan::Write(vec![write.clone()])
            );
        }
    }

    #[test]
    fn an_equal_item_is_skipped_in_any_order() {
        check(&["a", "b"], Some(&["b", "a"]), Existing::Replace, &[]);
        check(&["a", "a"], Some(&["a"]), Existing::Merge, &[]);
    }

    #[test]
    fn a_differing_item_is_replaced_kept_or_merged() {
        check(
            &["a", "b"],
            Some(&["b", "c"]),
            Existing::Replace,
            &["a@tok", "b@tok"],
        );
        check(&["a", "b"], Some(&["b", "c"]), Existing::Keep, &[]);
        check(&["a", "b"], Some(&["b", "c"]), Existing::Merge, &["a"]);
        check(&["a"], Some(&["a", "b"]), Existing::Merge, &[]);
    }

    #[test]
    fn a_value_with_another_time_of_expiry_differs() {
        let time = UNIX_EPOCH + Duration::from_millis(7_001);
        let wanted = Line {
            expires: vec![Some(time.into())],
            ..line(&["a"])
        };
        let write = BatchInsert::new("p", "s", "a")
            .token(&"tok".into())
            .expires_at(time);
        assert_eq!(
            plan(&wanted, Some(&item(&["a"])), Existing::Replace),
            Plan::Write(vec![write])
        );
        let mut expiring = item(&["a"]);
        expiring.expires = vec![Some(time)];
        assert_eq!(
            plan(&wanted, Some(&expiring), Existing::Replace),
            Plan::Unchanged
        );
        assert_eq!(
            plan(&wanted, Some(&item(&["a"])), Existing::Merge),
            Plan::Unchanged
        );
    }

    #[test]
    fn a_tombstone_is_a_value_like_any_other() {
        let wanted = Line {
            v: vec![Value::Tombstone, "a".into()],
            ..line(&[])
        };
        let Plan::Write(writes) = plan(&wanted, Some(&item(&["a"])), Existing::Replace) else {
            panic!("it differs");
        };
        assert_eq!(writes.len(), 2);
        assert!(writes[0].value.is_tombstone());
    }
}
