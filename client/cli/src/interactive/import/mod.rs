//! `import`: an export, or ordinary records, into a bucket.

mod seen_keys;
mod source;

use self::seen_keys::SeenKeys;
use self::source::{RecordOptions, Source, expect_export};
use crate::encoding::foreign;
use crate::failure::{Exit, Failure};
use crate::output::{Format, Line, count, short_key};
use crate::records::{Input, Place, ReadError};
use crate::session::Session;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use indicatif::ProgressBar;
use k2v_client::{BatchInsert, BatchRead, Bucket, Item, ItemLimits, Value};
use k2v_copy::{Change, OnRefusal, Refusal, ValueSet, WriteFailure, Writer, read_all};
use serde_json::json;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, IsTerminal, Read};

/// Import an export, or records from CSV or JSON
///
/// In an export, each line is an item: {"pk":…,"sk":…,"v":[BASE64 or null,…]}. A key that occurs in
/// several lines is imported once for each, in their order.
///
/// With --sk-field, the file holds records: CSV, JSON lines or a JSON array. Each is stored as a
/// JSON object. A CSV's first row names the fields, between commas, semicolons or tabs, and every
/// cell stays text. A record that repeats a key is invalid, unless --existing is merge.
///
/// Existing items are compared first and skipped if they are equal. So an import is idempotent, and
/// an interrupted one resumes when it is run again.
///
/// Only acknowledged writes are counted as written. A line that is invalid, or that the server
/// refuses, is reported and ends the import, or is skipped with --skip-errors; the exit code is 1
/// in both cases. With `-o json` or `jsonl`, the output is a line {"skipped":LINE,…} for each such
/// line and one with the counts.
#[derive(Debug, Args)]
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
    #[command(flatten)]
    records: RecordOptions,
}

/// How many line numbers a message lists.
const LINES_LISTED_MAX: usize = 20;

/// The hint for a line that is invalid or refused.
const SKIP: &str = "`import --skip-errors` skips such lines and continues.";

/// The hint for a repeated key.
const REPEATED: &str = "Choose fields that differ in each record. Or add --skip-errors to keep the first \
    record of each key, or --existing merge to keep all as concurrent values.";

/// The hint for a fault that hides where the next record begins.
const REST_UNREAD: &str = "The rest of the input is not imported, even with --skip-errors. \
    Correct it and run the import again.";

/// An import in progress.
struct Run<'a> {
    import: &'a Import,
    session: &'a mut Session,
    bucket: Bucket,
    bar: ProgressBar,
    writer: Writer,
    /// Only in a dry run, and if the server states them.
    limits: Option<ItemLimits>,
    /// `None` if keys may repeat.
    seen: Option<SeenKeys>,
    group: Group,
    tally: Tally,
    /// The numbers of the skipped lines.
    skipped: Vec<u64>,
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
        let bucket = session.persistent_bucket()?;
        if self.file == "-" && io::stdin().is_terminal() {
            session
                .terminal
                .remark("reading items from the terminal, a line each; Ctrl-D ends them");
        }
        let (file, length) = open(&self.file)?;
        let bar = session.terminal.byte_bar(length);
        let source = self.source(Box::new(bar.wrap_read(file)))?;

        // A merge replaces nothing.
        let needs_distinct_keys =
            self.records.are_given() && self.existing != Some(Existing::Merge);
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
            bar,
            session,
            writer: Writer::new(bucket.clone(), on_refusal),
            bucket,
            limits,
            seen: needs_distinct_keys.then(SeenKeys::new),
            group: Group::default(),
            tally: Tally::default(),
            skipped: Vec::new(),
        };

        let done = run.read(source).await;
        run.bar.finish_and_clear();
        run.report(done)
    }

    fn source(&self, file: Box<dyn Read>) -> Result<Source<'_>, Failure> {
        let input = Input::new(file).map_err(|error| self.unreadable(error.into()))?;
        if let Some(foreign) = foreign(input.head()) {
            return Err(Failure::other(format!("{} is {foreign}", self.name())));
        }
        if !self.records.are_given() {
            expect_export(&input, &self.file)?;
        }
        Source::open(input, &self.records).map_err(|error| self.unreadable(error))
    }

    fn unreadable(&self, error: ReadError) -> Failure {
        match error {
            ReadError::Io(error) => Failure::io(format!("read {}", self.name()))(error),
            error => Failure::other(error.to_string()),
        }
    }

    fn hint_for_invalid(&self, place: Place) -> String {
        let other_cause = match place.line {
            1 if self.records.are_given() => {
                " JSON must be one array of records, or have one record on each line."
            }
            1 => " A file of ordinary records needs --pk and --sk-field.",
            _ => "",
        };
        format!("Correct the line. {SKIP}{other_cause}")
    }
}

impl Run<'_> {
    async fn read(&mut self, mut source: Source<'_>) -> Result<(), Failure> {
        loop {
            match source.read() {
                Ok(Some((place, line))) => self.take(place, line).await?,
                Ok(None) => return self.apply().await,
                Err(ReadError::Invalid(place, why)) => {
                    let hint = self.import.hint_for_invalid(place);
                    self.reject(place, &why, &hint).await?;
                }
                Err(error) => {
                    self.apply().await?;
                    return Err(self.import.unreadable(error).with_hint(REST_UNREAD));
                }
            }
        }
    }

    /// Skips an invalid line, or ends the import after the lines before it.
    async fn reject(&mut self, place: Place, why: &str, hint: &str) -> Result<(), Failure> {
        let message = format!("{place} {why}");
        if self.import.skip_errors {
            return self.skip(place.line, &message);
        }
        self.apply().await?;
        Err(Failure::other(message).with_hint(hint))
    }

    async fn take(&mut self, place: Place, line: Line) -> Result<(), Failure> {
        let number = place.line;
        if let Some(seen) = &mut self.seen {
            let first = seen
                .insert(&line.pk, &line.sk, number)
                .map_err(Failure::io("keep the keys in a temporary file in TMPDIR"))?;
            if let Some(first) = first {
                let why = format!(
                    "repeats the key {} / {} of line {first}",
                    short_key(&line.pk),
                    short_key(&line.sk)
                );
                return self.reject(place, &why, REPEATED).await;
            }
        }

        // A repeated key must be compared with the result of its earlier line.
        if self.group.is_full() || self.group.holds(&line) {
            self.apply().await?;
        }
        self.group.push(Numbered { number, line });
        Ok(())
    }

    /// Compares the group with the stored items, and writes those that differ.
    async fn apply(&mut self) -> Result<(), Failure> {
        let items = std::mem::take(&mut self.group).items;
        let queries: Vec<_> = items
            .iter()
            .map(|item| BatchRead::item(&item.line.pk, &item.line.sk).tombstones())
            .collect();
        let pages = read_all(&self.bucket, &queries).await?;

        for (Numbered { number, line }, page) in items.into_iter().zip(pages) {
            let page = match page {
                Ok(page) => page,
                Err(error) => {
                    let refusal = Refusal {
                        number,
                        pk: line.pk,
                        sk: line.sk,
                        error,
                    };
                    self.writer.refuse(refusal)?;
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
                Plan::Write(writes) => self.writer.push(Change { number, writes }).await?,
            }
        }

        self.writer.flush().await?;
        self.skip_refused()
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

        let message = format!(
            "line {number} has a value of {bytes} bytes, but the server's `value_bytes_max` is {max}"
        );
        if self.import.skip_errors {
            return self.skip(number, &message);
        }
        Err(Failure::other(message).with_hint(SKIP))
    }

    fn skip_refused(&mut self) -> Result<(), Failure> {
        std::mem::take(&mut self.writer.refused)
            .into_iter()
            .try_for_each(|refusal| self.skip(refusal.number, &describe(&refusal)))
    }

    fn skip(&mut self, number: u64, why: &str) -> Result<(), Failure> {
        self.skipped.push(number);
        if self.is_json() {
            return self
                .session
                .out
                .json_line(&json!({ "skipped": number, "message": why }));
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
                "skipped": self.skipped.len(),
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
        let skipped = if self.skipped.is_empty() {
            String::new()
        } else {
            format!(", {} skipped", self.skipped.len())
        };
        self.session.terminal.remark(&format!(
            "{} read: {} {did}, {} the same already{kept}{skipped}",
            count(self.tally.total() + self.skipped.len() as u64, "item"),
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
                terminal.remark(&format!("Lines {first} to {last} were not acknowledged."));
            }
            if failure.is_transient() {
                terminal.remark("Start the same import again: it resumes where this one stopped.");
            }
            return Err(failure);
        }

        if self.import.existing.is_none() && self.tally.kept > 0 {
            let kept = count(self.tally.kept, "item");
            return Err(Failure::other(format!(
                "{kept} not imported: the bucket holds other values"
            ))
            .with_hint(
                "Start the import again with --existing replace, missing, keep or merge."
                    .to_owned(),
            ));
        }

        if self.skipped.is_empty() {
            return Ok(());
        }
        self.skipped.sort_unstable();
        let listed: Vec<_> = self
            .skipped
            .iter()
            .take(LINES_LISTED_MAX)
            .map(u64::to_string)
            .collect();
        let dots = if self.skipped.len() > LINES_LISTED_MAX {
            ", …"
        } else {
            ""
        };
        Err(Failure::other(format!(
            "{} not imported: {}{dots}",
            count(self.skipped.len() as u64, "line"),
            listed.join(", ")
        )))
    }
}

/// Describes a refused item and the reason, as part of a sentence.
fn describe(
    Refusal {
        number,
        pk,
        sk,
        error,
    }: &Refusal,
) -> String {
    format!(
        "line {number}, item {} / {}: {error}",
        short_key(pk),
        short_key(sk)
    )
}

impl From<WriteFailure> for Failure {
    fn from(failure: WriteFailure) -> Self {
        match failure {
            WriteFailure::Failed(error) => Self::write(error),
            WriteFailure::Refused(refusal) => {
                let message = describe(&refusal);
                let hint = Self::write(refusal.error)
                    .hint()
                    .map(|hint| hint + " ")
                    .unwrap_or_default();
                Self::Explained(Box::new((Exit::Other, message))).with_hint(hint + SKIP)
            }
        }
    }
}

/// Opens the input, and returns its length if it is a file.
fn open(path: &str) -> Result<(Box<dyn Read>, Option<u64>), Failure> {
    if path == "-" {
        return Ok((Box::new(io::stdin()), None));
    }
    let file = File::open(path).map_err(Failure::io(format!("open {path}")))?;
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

/// An item with its line number.
struct Numbered {
    number: u64,
    line: Line,
}

/// Items with distinct keys.
#[derive(Default)]
struct Group {
    items: Vec<Numbered>,
    keys: BTreeSet<(String, String)>,
    bytes: usize,
}

impl Group {
    fn push(&mut self, item: Numbered) {
        self.bytes += item
            .line
            .v
            .iter()
            .filter_map(Value::data)
            .map(Bytes::len)
            .sum::<usize>();
        self.keys
            .insert((item.line.pk.clone(), item.line.sk.clone()));
        self.items.push(item);
    }

    /// Whether there is an item of the same key.
    fn holds(&self, line: &Line) -> bool {
        self.keys.contains(&(line.pk.clone(), line.sk.clone()))
    }

    fn is_full(&self) -> bool {
        self.items.len() >= ITEMS_MAX || self.bytes >= BYTES_MAX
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
    /// Add the imported values as concurrent ones, to resolve later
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
        (Some(item), Existing::Missing) if !item.is_tombstone() => return Plan::Kept,
        (Some(item), Existing::Replace | Existing::Missing) => write(Some(&item.token)),
        (Some(_), Existing::Keep) => return Plan::Kept,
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
        Item {
            token: "tok".into(),
            values: values.iter().map(|&text| text.into()).collect(),
            etag: None,
            expires: Vec::new(),
        }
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
    fn the_mode_missing_fills_absent_and_deleted_items_only() {
        check(&["a"], None, Existing::Missing, &["a"]);
        check(&["a"], Some(&["newer"]), Existing::Missing, &[]);
        let deleted = Item {
            values: vec![Value::Tombstone],
            ..item(&[])
        };
        let write = BatchInsert::new("p", "s", "a").token(&"tok".into());
        assert_eq!(
            plan(&line(&["a"]), Some(&deleted), Existing::Missing),
            Plan::Write(vec![write])
        );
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
        let expiring = Item {
            expires: vec![Some(time)],
            ..item(&["a"])
        };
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
