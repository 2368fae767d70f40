//! `import`: an export, or ordinary records, into a bucket.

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
use encoding_rs::Encoding;
use indicatif::ProgressBar;
use k2v_client::{BatchInsert, BatchRead, Bucket, Item, ItemLimits, Value};
use k2v_copy::{Change, OnRefusal, Refusal, ValueSet, WriteFailure, Writer, read_all};
use serde_json::json;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, IsTerminal, Read};

/// Import an export, or records from CSV, TSV or JSON
///
/// In an export, each line is an item: {"pk":…,"sk":…,"v":[BASE64 or null,…]}. A key that occurs in
/// several lines is imported once for each, in their order.
///
/// With --sk-field or --sk-row-number, the file holds records: CSV, TSV, JSON lines or a JSON
/// array. Each is stored as a JSON object. A table's first row names the fields, and every cell
/// stays text. Between tabs, a cell that begins with a quote needs --format tsv-plain or
/// tsv-quoted. A record that repeats a key is invalid, unless --existing is merge.
///
/// Existing items are compared first and skipped if they are equal. So an import is idempotent, and
/// an interrupted one resumes when it is run again.
///
/// Only acknowledged writes are counted as written. A line that is invalid, or that the server
/// refuses, is reported and ends the import, or is skipped with --skip-errors; the exit code is 1
/// in both cases. With `-o json` or `jsonl`, the output is a line {"skipped":LINE,…} for each such
/// line and one with the counts. In a JSON array, "record" is the number of the skipped element.
#[derive(Clone, Debug, Args)]
pub(crate) struct Import {
    /// The file; - is the standard input
    #[arg(default_value = "-")]
    file: String,
    /// What to do with existing items that differ. Without this option, those that hold a value are
    /// kept, and the exit code is 1
    #[arg(long, value_enum, value_name = "HOW")]
    existing: Option<Existing>,
    /// Continue after invalid lines and after items that the server refuses
    #[arg(long)]
    skip_errors: bool,
    /// Only report what would be written. It checks the sizes of keys and values, but not the
    /// permission to write, quotas or the limits on concurrent values
    #[arg(short = 'n', long)]
    dry_run: bool,
    /// The file's encoding, such as windows-1252, shift_jis or utf-16le. A byte order mark outranks
    /// it [default: utf-8]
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

/// How many numbers of skipped lines a message lists.
const LINES_LISTED_MAX: usize = 20;

/// The hint for a line that is refused.
const SKIP: &str = "`import --skip-errors` skips such lines and continues.";

/// The hint for a fault that hides where the next record begins.
const REST_UNREAD: &str = "The rest of the input is not imported, even with --skip-errors.";

/// The hint for items that differ from those in the bucket.
const KEPT: &str = "Start the import again with --existing replace, missing, keep or merge.";

/// The same for numbered records, whose keys are those of any other file.
const KEPT_NUMBERS: &str = "The numbers of every file begin at 1, so another file needs another partition. \
    For a newer version of the same file, add --existing replace.";

/// The hint for a file that is not found.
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
    /// Only in a dry run, and if the server states them.
    limits: Option<ItemLimits>,
    /// `None` if keys may repeat.
    seen: Option<SeenKeys>,
    group: Group,
    /// The places of the group that was applied last. The writer numbers its items by their index.
    places: Vec<Place>,
    /// Whether all valid records so far are ASCII.
    is_ascii: bool,
    tally: Tally,
    skipped: Skipped,
}

/// The lines that were skipped. There may be millions.
#[derive(Default)]
struct Skipped {
    count: u64,
    /// The first few, in their order.
    listed: Vec<Place>,
    first_fault: Option<Fault>,
}

impl Skipped {
    fn add(&mut self, place: Place) {
        // The server's refusals arrive after the faults of later lines.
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
        let input = Input::new(Box::new(bar.wrap_read(file)), self.encoding)
            .map_err(|error| self.unreadable(error, &advice, Imported::Nothing))?;
        let advice = advice.with_encoding(input.encoding());
        if !self.records.are_given() {
            expect_export(&input, &advice)?;
        }
        let source = Source::open(input, &self.records)
            .map_err(|error| self.unreadable(error, &advice, Imported::Nothing))?;

        // A merge replaces nothing, and numbers do not repeat.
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

        let done = run.read(source).await;
        run.bar.finish_and_clear();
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
    async fn read(&mut self, mut source: Source<'_>) -> Result<(), Failure> {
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

    /// Skips an invalid line, or ends the import after the lines before it.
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
            let purpose = "If the file holds ordinary records, and is no export";
            hints.push(self.advice.numbered().offer(purpose));
        }
        // Some faults are those of all records, of which skipping would leave none.
        let is_general =
            matches!(fault, Fault::NoKey { .. } | Fault::Unclosed) && self.places.is_empty();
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

        // A repeated key must be compared with the result of its earlier line.
        if self.group.is_full() || self.group.holds(&line) {
            self.apply().await?;
        }
        let mut values = line.v.iter().filter_map(Value::data);
        self.is_ascii &= values.all(|value| value.is_ascii());
        self.group.push(place, line);
        Ok(())
    }

    /// Compares the group with the stored items, and writes those that differ.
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
                        // The import ends here, after the lines before this one.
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

    /// The place of an item, by the number that the writer has for it.
    fn place(&self, number: u64) -> Place {
        self.places[number as usize]
    }

    /// Describes a refused item and the reason, as part of a sentence.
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
                    .map(|hint| hint + " ")
                    .unwrap_or_default();
                Failure::Explained(Box::new((Exit::Other, message))).with_hint(hint + SKIP)
            }
        }
    }

    /// Counts a line of a dry run as written, unless a value is too large for the server.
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

    /// Prints what was imported, and fails if anything was not.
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

/// Opens the input, and returns its length if it is a file.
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

/// How many items are compared at a time.
const ITEMS_MAX: usize = 500;

/// How many bytes of values are compared at a time.
const BYTES_MAX: usize = 4 * 1024 * 1024;

/// Items with distinct keys.
#[derive(Default)]
struct Group {
    lines: Vec<Line>,
    /// The place of each line.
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
        self.keys.insert((line.pk.clone(), line.sk.clone()));
        self.lines.push(line);
        self.places.push(place);
    }

    /// Whether there is an item of the same key.
    fn holds(&self, line: &Line) -> bool {
        self.keys.contains(&(line.pk.clone(), line.sk.clone()))
    }

    fn is_full(&self) -> bool {
        self.lines.len() >= ITEMS_MAX || self.bytes >= BYTES_MAX
    }
}

/// What to do with an existing item that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Existing {
    /// Replace it with the imported item
    Replace,
    /// Replace it only if it is deleted
    Missing,
    /// Keep it unchanged, also if it is deleted
    Keep,
    /// Add the imported values as concurrent ones, to resolve later; replace it if it is deleted
    Merge,
}

/// The action for one item.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// These writes make the item equal to the wanted one.
    Write(Vec<BatchInsert>),
    /// The item is already equal.
    Unchanged,
    /// The item differs, but [`Existing::Keep`] or [`Existing::Missing`] applies.
    Kept,
}

/// The number of items by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Tally {
    /// Written, and acknowledged by the server.
    written: u64,
    /// Already equal.
    unchanged: u64,
    /// Different, but kept.
    kept: u64,
}

impl Tally {
    fn total(self) -> u64 {
        self.written + self.unchanged + self.kept
    }
}

/// Plans the writes that make an item equal to `wanted`.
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
                    .map(|token| format!("@{token}"))
                    .unwrap_or_default();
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
