//! `get`, `get-many`, `take` and `pop`: commands that print the values of items. `take` and `pop`
//! also delete the items.

use super::import::{Existing, Plan, plan};
use super::{conflict, parse_duration};
use crate::failure::Failure;
use crate::filter::Span;
use crate::output::{Format, Line, Listing, count, describe, key, readable, text::printable_json};
use crate::session::Session;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use k2v_client::{BatchRead, Bucket, Entry, Error, Item, Taken, Value};
use k2v_copy::with_expiry;
use std::time::Duration;

/// Print the value of an item, byte for byte
///
/// On a terminal, control characters are escaped and binary values are shown in base64; `-o raw`
/// prints the bytes unchanged. If the item has concurrent values, they are listed with instructions
/// for resolving them, and the exit code is 4; `-o json` prints them all. `-o table` and `-o json`
/// also show the ETag and when the value expires.
#[derive(Debug, Args)]
pub(crate) struct Get {
    /// The partition key
    pk: String,
    /// The sort key
    sk: String,
}

impl Get {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        let item = bucket.read_item(&self.pk, &self.sk).await?;
        match session.out.format_or(Format::Raw) {
            Format::Raw => print_value(session, &self.pk, &self.sk, &item),
            Format::Table => describe(&mut session.out, &item),
            Format::Json => session.out.json_document(&line(self, item)),
            Format::Jsonl => session.out.json_line(&line(self, item)),
        }
    }
}

/// Read up to 1000 items of a partition atomically
///
/// The output format is the same as for `ls`. The exit code is 3 if any of the items is missing.
#[derive(Debug, Args)]
pub(crate) struct GetMany {
    /// The partition key
    pk: String,
    /// The sort keys
    #[arg(required = true)]
    sk: Vec<String>,
}

impl GetMany {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let items = session
            .bucket()?
            .partition(&self.pk)
            .get_many(self.sk)
            .await?;

        let mut listing = Listing::new::<Line>(session.out.format_or(Format::Table));
        let mut missing = Vec::new();
        for (sort_key, item) in items {
            if item.is_tombstone() {
                missing.push(key(&sort_key).into_owned());
            } else {
                listing.push(
                    &mut session.out,
                    &Line::new(&self.pk, Entry { sort_key, item }),
                )?;
            }
        }
        listing.finish(&mut session.out)?;

        if missing.is_empty() {
            return Ok(());
        }
        Err(Failure::NotFound(format!(
            "not in {}: {}",
            key(&self.pk),
            missing.join(", ")
        )))
    }
}

fn line(get: Get, item: Item) -> Line {
    Line::new(
        &get.pk,
        Entry {
            sort_key: get.sk,
            item,
        },
    )
}

fn print_value(session: &mut Session, pk: &str, sk: &str, item: &Item) -> Result<(), Failure> {
    match item.values.as_slice() {
        [Value::Data(data)] => print_data(session, data),
        [Value::Tombstone] => Err(Failure::NotFound(
            "the item is deleted, or has expired".into(),
        )),
        _ => Err(conflict(pk, sk, item)),
    }
}

/// Prints a value byte for byte. If the output is a terminal and no format was requested, prints an
/// escaped or base64 form instead.
fn print_data(session: &mut Session, data: &[u8]) -> Result<(), Failure> {
    if session.out.is_terminal() && session.out.format().is_none() {
        show_value(session, data)
    } else {
        session.out.bytes(data)
    }
}

/// Prints a value safely to a terminal: escapes control characters, encodes binary data as base64,
/// and ends with a newline. Tells the user if the printed text differs from the value.
fn show_value(session: &mut Session, data: &[u8]) -> Result<(), Failure> {
    let text = readable(data).unwrap_or_else(|| STANDARD.encode(data));
    session.out.text(&text)?;
    if !text.ends_with('\n') {
        session.out.text("\n")?;
    }
    if text.as_bytes() != data {
        session.out.flush()?;
        session
            .terminal
            .remark("(not plain text, so not shown as it is; `-o raw` prints the bytes)");
    }
    Ok(())
}

/// Print and delete an item atomically
///
/// If several callers pop the same item, one gets the value, and the rest exit with 3. The output
/// format is the same as for `take`.
#[derive(Debug, Args)]
pub(crate) struct Pop {
    /// The partition key
    pk: String,
    /// The sort key
    sk: String,
}

impl Pop {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let format = lossless(session.out.format_or(Format::Raw))?;
        let taken = session
            .bucket()?
            .partition(&self.pk)
            .pop(self.sk)
            .await
            .map_err(Failure::write)?;
        print(session, format, &self.pk, Vec::from_iter(taken)).await
    }
}

/// Print and delete the first items of a range
///
/// Each value goes to at most one caller, even if many run concurrently. The exit code is 3 if
/// there is nothing to take. Items that cannot be printed are put back. After exit code 6 or 7, or
/// an interruption, an item may have been deleted although no caller received it. Use `work` if no
/// job may be lost.
///
/// A value is printed as `get` prints it, and concurrent values are separated by a line feed. With
/// --limit, the items are printed as JSON lines, which `import` can read.
#[derive(Debug, Args)]
pub(crate) struct Take {
    /// The partition key
    pk: String,
    #[command(flatten)]
    span: Span,
    /// Take the first item, whatever its key
    #[arg(long, conflicts_with = "limit", help_heading = "Filter")]
    first: bool,
    /// Take up to this many items, at most 1000
    #[arg(short, long, value_name = "N", help_heading = "Filter", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Take in descending order: --start is then the highest key
    #[arg(short, long, help_heading = "Filter")]
    reverse: bool,
    /// If the range is empty, wait this long for an item
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "0")]
    wait: Duration,
}

impl Take {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        self.span.refuse_empty_bounds()?;
        if self.span.is_everything() && !self.first && self.limit.is_none() && !self.reverse {
            return Err(Failure::usage(
                "say what to take: --first, --limit, --prefix, --start or --end",
            ));
        }
        let format = lossless(session.out.format_or(if self.limit.is_some() {
            Format::Jsonl
        } else {
            Format::Raw
        }))?;
        let partition = session.bucket()?.partition(&self.pk);
        let mut range = self.span.key_range();
        range.limit = self.limit;
        range.reverse = self.reverse;
        let taken = partition
            .take_waiting(&range, self.wait)
            .await
            .map_err(Failure::write)?;
        print(session, format, &self.pk, taken).await
    }
}

fn lossless(format: Format) -> Result<Format, Failure> {
    if format == Format::Table {
        return Err(Failure::usage(
            "a table would cut the values that are taken: choose raw, json or jsonl",
        ));
    }
    Ok(format)
}

/// Prints the `taken` items of the partition `pk`. If the output fails, puts back the items that it
/// has not completely accepted.
async fn print(
    session: &mut Session,
    format: Format,
    pk: &str,
    taken: Vec<Taken>,
) -> Result<(), Failure> {
    if taken.is_empty() {
        return Err(Failure::NotFound("there is nothing to take".into()));
    }
    let lines = taken.into_iter().map(|item| {
        let values = item.values.into_iter().map(Value::Data).collect();
        Line::of_values(pk, item.sort_key, with_expiry(values, &item.expires))
    });
    let lines: Vec<_> = lines.collect();

    // A reader can use each JSON line alone, but the other formats only as a whole.
    let unit = if format == Format::Jsonl {
        1
    } else {
        lines.len()
    };
    for (index, chunk) in lines.chunks(unit).enumerate() {
        if let Err(failure) = print_whole(session, format, chunk) {
            session.out.discard();
            let unprinted = &lines[index * unit..];
            return Err(put_back(&session.persistent_bucket()?, unprinted, &failure).await);
        }
    }
    Ok(())
}

fn print_whole(session: &mut Session, format: Format, lines: &[Line]) -> Result<(), Failure> {
    if format == Format::Raw {
        let values = lines
            .iter()
            .flat_map(|line| &line.v)
            .filter_map(Value::data);
        let values: Vec<&[u8]> = values.map(|data| &data[..]).collect();
        print_data(session, &values.join(&b'\n'))?;
    } else {
        let mut listing = Listing::new::<Line>(format);
        for line in lines {
            listing.push(&mut session.out, line)?;
        }
        listing.finish(&mut session.out)?;
    }
    session.out.flush()
}

/// Stores `lines` again after the output has failed with `cause`, and returns the command's error.
/// If the server does not store them, that error contains the lines.
async fn put_back(bucket: &Bucket, lines: &[Line], cause: &Failure) -> Failure {
    let items = count(lines.len() as u64, "item");
    let Err(error) = merge(bucket, lines).await else {
        return Failure::other(format!("{cause}; {items} put back"));
    };

    let json = lines.iter().flat_map(serde_json::to_string);
    let json: String = json
        .map(|line| format!("\n  {}", printable_json(&line)))
        .collect();
    Failure::other(format!("{cause}; {items} could not be put back: {error}")).with_hint(format!(
        "Pass these lines to `k2v-cli import --existing merge`:{json}"
    ))
}

/// Writes `lines` as `import --existing merge` does, which keeps a value that was written meanwhile.
async fn merge(bucket: &Bucket, lines: &[Line]) -> Result<(), Error> {
    for line in lines {
        let query = BatchRead::item(&line.pk, &line.sk).tombstones();
        let pages = bucket.read_batch(&[query]).await?;
        let held = pages.iter().flat_map(|page| &page.items).next();
        if let Plan::Write(writes) = plan(line, held.map(|entry| &entry.item), Existing::Merge) {
            bucket.insert_batch(&writes).await?;
        }
    }
    Ok(())
}
