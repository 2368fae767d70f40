//! `take`: reads and deletes items in one step.

use clap::Args;
use k2v_client::{KeyRange, Taken, Value};
use k2v_copy::with_expiry;

use super::get::print_data;
use crate::failure::Failure;
use crate::filter::Span;
use crate::output::{Format, Line, Listing};
use crate::session::Session;

/// Print and delete an item in one step
///
/// Each value goes to at most one taker, however many there are. With --first or a filter instead of a sort key, the
/// first item of the range is taken. The exit code is 3 if there is nothing to take. After exit code 6 or 7, an item may
/// be deleted that no taker has received.
///
/// The value is printed as `get` prints it, and concurrent values with a line feed between them. With --limit, the
/// items are printed as JSON lines, which `import` reads.
#[derive(Debug, Args)]
pub(crate) struct Take {
    /// The partition key
    pk: String,
    /// The sort key
    #[arg(conflicts_with_all = ["prefix", "start", "end", "first", "limit", "reverse"])]
    sk: Option<String>,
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
}

impl Take {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        self.span.refuse_empty_bounds()?;
        // The sort key may be missing because its variable is empty.
        if self.sk.is_none()
            && self.span.is_everything()
            && !self.first
            && self.limit.is_none()
            && !self.reverse
        {
            return Err(Failure::usage(
                "say what to take: a sort key, --first, --limit, --prefix, --start or --end",
            ));
        }
        let format = session.out.format_or(if self.limit.is_some() { Format::Jsonl } else { Format::Raw });
        if format == Format::Table {
            return Err(Failure::usage(
                "a table would cut the values that are taken: choose raw, json or jsonl",
            ));
        }
        let partition = session.bucket()?.partition(&self.pk);
        let range = KeyRange { limit: self.limit, reverse: self.reverse, ..self.span.key_range() };
        let taken = match &self.sk {
            Some(sk) => partition.take_item(sk).await.map(Vec::from_iter),
            None => partition.take(&range).await,
        };
        let taken = taken.map_err(Failure::write)?;
        if taken.is_empty() {
            return Err(Failure::NotFound("there is nothing to take".into()));
        }
        if format == Format::Raw {
            let values: Vec<&[u8]> =
                taken.iter().flat_map(|item| &item.values).map(|data| &data[..]).collect();
            return print_data(session, &values.join(&b'\n'));
        }
        let mut listing = Listing::new::<Line>(format);
        for Taken { sort_key, values, expires } in taken {
            let values = with_expiry(values.into_iter().map(Value::Data).collect(), &expires);
            listing.push(&mut session.out, &Line::of_values(&self.pk, sort_key, values))?;
        }
        listing.finish(&mut session.out)
    }
}
