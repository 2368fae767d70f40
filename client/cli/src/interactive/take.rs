//! `pop` and `take`: read and delete items in one step.

use std::time::Duration;

use clap::Args;
use k2v_client::{KeyRange, Taken, Value};
use k2v_copy::with_expiry;

use super::expiry::parse_duration;
use super::get::print_data;
use crate::failure::Failure;
use crate::filter::Span;
use crate::output::{Format, Line, Listing};
use crate::session::Session;

/// Print and delete an item in one step
///
/// Of several callers, one gets the value, and the others exit with 3. It is printed as `take` prints it.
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
        let taken = session.bucket()?.partition(&self.pk).pop(self.sk).await.map_err(Failure::write)?;
        print(session, format, &self.pk, Vec::from_iter(taken))
    }
}

/// Print and delete the first items of a range
///
/// Each value goes to at most one taker, however many there are. The exit code is 3 if there is nothing to take. After
/// exit code 6 or 7, or an interruption, an item may be deleted that no taker has received. `work` loses no job.
///
/// The value is printed as `get` prints it, and concurrent values with a line feed between them. With --limit, the
/// items are printed as JSON lines, which `import` reads.
#[derive(Debug, Args)]
pub(crate) struct Take {
    /// The partition key
    pk: String,
    #[command(flatten)]
    span: Span,
    /// Take the first item, whichever it is
    #[arg(long, conflicts_with = "limit", help_heading = "Filter")]
    first: bool,
    /// Take up to this many items, at most 1000
    #[arg(short, long, value_name = "N", help_heading = "Filter", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// From the highest key down: --start is then the highest key
    #[arg(short, long, help_heading = "Filter")]
    reverse: bool,
    /// Wait this long for an item
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "0")]
    wait: Duration,
}

impl Take {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        self.span.refuse_empty_bounds()?;
        if self.span.is_everything() && !self.first && self.limit.is_none() && !self.reverse {
            return Err(Failure::usage("say what to take: --first, --limit, --prefix, --start or --end"));
        }
        let format =
            lossless(session.out.format_or(if self.limit.is_some() { Format::Jsonl } else { Format::Raw }))?;
        let partition = session.bucket()?.partition(&self.pk);
        let range = KeyRange { limit: self.limit, reverse: self.reverse, ..self.span.key_range() };
        let taken = partition.take_waiting(&range, self.wait).await.map_err(Failure::write)?;
        print(session, format, &self.pk, taken)
    }
}

fn lossless(format: Format) -> Result<Format, Failure> {
    if format == Format::Table {
        return Err(Failure::usage("a table would cut the values that are taken: choose raw, json or jsonl"));
    }
    Ok(format)
}

fn print(session: &mut Session, format: Format, pk: &str, taken: Vec<Taken>) -> Result<(), Failure> {
    if taken.is_empty() {
        return Err(Failure::NotFound("there is nothing to take".into()));
    }
    if format == Format::Raw {
        let values: Vec<&[u8]> = taken.iter().flat_map(|item| &item.values).map(|data| &data[..]).collect();
        return print_data(session, &values.join(&b'\n'));
    }
    let mut listing = Listing::new::<Line>(format);
    for Taken { sort_key, values, expires } in taken {
        let values = with_expiry(values.into_iter().map(Value::Data).collect(), &expires);
        listing.push(&mut session.out, &Line::of_values(pk, sort_key, values))?;
    }
    listing.finish(&mut session.out)
}
