//! `read-range`, `poll-range` and `delete-range`: the commands for the items of a partition.

use super::json_list::{EntryJson, Head, JsonList};
use super::{Heading, ListOutput, key_text, print_unchanged, value_line};
use crate::address::PartitionAddress;
use crate::failure::Failure;
use crate::filter::{Filter, Keys};
use crate::interactive::ls;
use crate::output::{Format, Out, sorted};
use crate::session::Session;
use clap::Args;
use futures_util::{Stream, TryStreamExt, stream};
use k2v_client::{Changes, Entry, Error, Page, SeenMarker};
use serde_json::json;
use std::time::Duration;

/// Read the items of a partition that a filter selects
///
/// The output is in ascending key order even with --reverse, which only changes what --start, --end
/// and --limit select. With --limit, the start key of the next page is printed too.
#[derive(Debug, Args)]
pub(crate) struct ReadRange {
    #[command(flatten)]
    address: PartitionAddress,
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    output: ListOutput,
}

impl ReadRange {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        let query = self.filter.batch_read(self.address.pk());
        let format = self.output.format(&session.out);
        let items = ls::items(&bucket, &query).receipts();
        if matches!(format, Format::Jsonl | Format::Raw) {
            return ls::list_items(session, &query.partition_key, items).await;
        }

        let out = &mut session.out;
        if self.filter.page.is_streamable() {
            return print_entries(out, format, Head::NextKey(None), items).await;
        }

        // Buffer the results in two cases. With `--limit`, read a single page, because the next key
        // is printed first and only the server knows it. With `--reverse`, read the whole range, to
        // sort it in ascending order.
        let Page {
            mut items,
            next_start,
        } = match query.range.limit {
            Some(_) => bucket.read_batch(&[query]).await?.remove(0),
            None => Page {
                items: items.try_collect().await?,
                next_start: None,
            },
        };
        items.sort_by(|a, b| a.sort_key.cmp(&b.sort_key));
        print_entries(
            out,
            format,
            Head::NextKey(next_start),
            stream::iter(items.into_iter().map(Ok)),
        )
        .await
    }
}

/// Prints `head` and then the items: as human-readable text for `Format::Table`, and otherwise as a
/// JSON list.
async fn print_entries(
    out: &mut Out,
    format: Format,
    head: Head,
    entries: impl Stream<Item = Result<Entry, Error>>,
) -> Result<(), Failure> {
    let mut entries = std::pin::pin!(entries);
    if format != Format::Table {
        let mut list = JsonList::begin(out, &head)?;
        while let Some(entry) = entries.try_next().await? {
            list.push(out, &EntryJson::from(entry))?;
        }
        return list.finish(out);
    }
    print_head(out, &head)?;
    while let Some(entry) = entries.try_next().await? {
        out.line(&format!("sort_key: {}", key_text(out, &entry.sort_key)))?;
        out.line(&format!("causality: {}", entry.item.token.as_str()))?;
        for value in sorted(entry.item.values) {
            out.line(&value_line(&value, Heading::List, out.is_terminal()))?;
        }
    }
    Ok(())
}

/// Prints the next key or the seen marker that precedes a human-readable list. Prints nothing if
/// there is no next key.
pub(super) fn print_head(out: &mut Out, head: &Head) -> Result<(), Failure> {
    match head {
        Head::NextKey(None) => Ok(()),
        Head::NextKey(Some(key)) => out.line(&format!("next key: {}", key_text(out, key))),
        Head::SeenMarker(marker) => out.line(&format!("seen marker: {marker}")),
    }
}

/// Wait until items of a partition change, then print them
///
/// Without a seen marker, prints the whole range immediately, together with a marker. With a seen
/// marker, prints the changes since that marker as soon as there are any. On a timeout, prints a
/// notice (with --json: null) and exits with 0. (`watch` does this in a loop.)
#[derive(Debug, Args)]
pub(crate) struct PollRange {
    #[command(flatten)]
    address: PartitionAddress,
    /// The seen marker of the previous poll
    #[arg(short = 'S', long, value_name = "MARKER", allow_hyphen_values = true)]
    seen_marker: Option<SeenMarker>,
    /// How long to wait, in seconds [default: the server's, 300]
    #[arg(short = 'T', long, value_name = "SECS")]
    timeout: Option<u64>,
    #[command(flatten)]
    keys: Keys,
    #[command(flatten)]
    output: ListOutput,
}

impl PollRange {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        let pk = self.address.pk();
        let range = self.keys.span.poll_range();
        let timeout = self.timeout.map(Duration::from_secs);
        let changes = bucket
            .poll_range(pk, &range, self.seen_marker.as_ref(), timeout)
            .await?;
        let out = &mut session.out;
        let format = self.output.format(out);
        match changes {
            Some(changes) => print(out, format, changes).await,
            None => print_unchanged(out, format),
        }
    }
}

async fn print(out: &mut Out, format: Format, changes: Changes) -> Result<(), Failure> {
    let Changes {
        mut items, marker, ..
    } = changes;
    items.sort_by(|a, b| a.sort_key.cmp(&b.sort_key));
    match format {
        Format::Table | Format::Json => {
            let head = Head::SeenMarker(marker.into());
            print_entries(out, format, head, stream::iter(items.into_iter().map(Ok))).await
        }
        Format::Jsonl => {
            let values: Vec<_> = items.into_iter().map(EntryJson::from).collect();
            out.json_line(&json!({ "seen_marker": marker, "values": values }))
        }
        Format::Raw => items.iter().try_for_each(|entry| out.line(&entry.sort_key)),
    }
}

/// Delete the items of a partition that a filter selects
///
/// --prefix, --start and --end select a range, and --all selects the whole partition. Prints how
/// many items were deleted. Never asks for confirmation, because scripts can also run on a
/// terminal. (`rm` does ask.)
#[derive(Debug, Args)]
pub(crate) struct DeleteRange {
    #[command(flatten)]
    address: PartitionAddress,
    #[command(flatten)]
    keys: Keys,
    #[command(flatten)]
    output: ListOutput,
}

impl DeleteRange {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let Keys { span, all } = &self.keys;
        span.refuse_empty_bounds()?;
        if span.is_everything() && !all {
            return Err(Failure::usage(
                "say what to delete: --prefix, --start, --end, or --all for the whole partition",
            ));
        }
        let bucket = session.bucket()?;
        let deleted = bucket
            .delete_batch(&[span.batch_delete(self.address.pk())])
            .await;
        let deleted = deleted.map_err(Failure::write)?;
        let deleted: u64 = deleted.into_iter().sum();
        match self.output.format(&session.out) {
            Format::Table => session.out.line(&format!("deleted {deleted} keys")),
            Format::Json | Format::Jsonl | Format::Raw => session.out.line(&deleted.to_string()),
        }
    }
}
