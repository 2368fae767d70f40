//! The scripting commands `read-index`, which lists partitions, and `list`, which lists the items
//! of a partition.

use super::json_list::{Head, JsonList};
use super::range::print_head;
use super::{ListOutput, key_text};
use crate::address::PartitionAddress;
use crate::failure::Failure;
use crate::filter::{Filter, Paged};
use crate::interactive::ls;
use crate::output::{Cell, Column, Format, Out, Table};
use crate::session::Session;
use clap::Args;
use futures_util::{Stream, TryStreamExt, stream};
use k2v_client::{Error, Page, PartitionCounts};
use serde_json::json;

/// List the partitions of a bucket, with counts
///
/// The output is in ascending key order even with --reverse, which only changes what --start, --end
/// and --limit select. With --limit, the start key of the next page is printed too.
#[derive(Debug, Args)]
pub(crate) struct ReadIndex {
    #[command(flatten)]
    page: Paged,
    #[command(flatten)]
    output: ListOutput,
}

impl ReadIndex {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        let format = self.output.format(&session.out);
        let partitions = bucket.partitions().receipts().range(self.page.key_range());
        if matches!(format, Format::Jsonl | Format::Raw) {
            return ls::list_partitions(session, partitions).await;
        }

        let out = &mut session.out;
        if self.page.is_streamable() {
            return print(out, format, Head::NextKey(None), partitions).await;
        }

        // With `--limit` or `--reverse`, buffer the results, because the next key is printed first
        // and the output must be in ascending order.
        let Page {
            mut items,
            next_start,
        } = match self.page.limit {
            Some(_) => bucket.read_index(&self.page.key_range()).await?,
            None => Page {
                items: partitions.try_collect().await?,
                next_start: None,
            },
        };
        items.sort_by(|a, b| a.partition_key.cmp(&b.partition_key));
        print(
            out,
            format,
            Head::NextKey(next_start),
            stream::iter(items.into_iter().map(Ok)),
        )
        .await
    }
}

/// The columns of `read-index`. The counts are text columns so that they are left-aligned, as in
/// Garage's older `k2v-cli`.
const COLUMNS: &[Column] = &[
    Column::text("partition_key"),
    Column::text("entries"),
    Column::text("conflicts"),
    Column::text("values"),
    Column::text("bytes"),
];

async fn print(
    out: &mut Out,
    format: Format,
    head: Head,
    partitions: impl Stream<Item = Result<PartitionCounts, Error>>,
) -> Result<(), Failure> {
    let mut partitions = std::pin::pin!(partitions);
    if format == Format::Table {
        print_head(out, &head)?;
        let mut table = Table::plain(COLUMNS);
        while let Some(partition) = partitions.try_next().await? {
            let PartitionCounts {
                partition_key,
                entries,
                conflicts,
                values,
                bytes,
                ..
            } = partition;
            let mut row = vec![Cell::plain(key_text(out, &partition_key))];
            row.extend([entries, conflicts, values, bytes].map(Cell::number));
            table.push(out, row)?;
        }
        return table.finish(out);
    }

    let mut list = JsonList::begin(out, &head)?;
    while let Some(partition) = partitions.try_next().await? {
        let PartitionCounts {
            partition_key,
            entries,
            conflicts,
            values,
            bytes,
            ..
        } = partition;
        let row = json!({
            "bytes": bytes,
            "conflicts": conflicts,
            "entries": entries,
            "partition_key": partition_key,
            "values": values,
        });
        list.push(out, &row)?;
    }
    list.finish(out)
}

/// List the items of a partition
#[derive(Debug, Args)]
pub(crate) struct List {
    #[command(flatten)]
    address: PartitionAddress,
    #[command(flatten)]
    filter: Filter,
}

impl List {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        let query = self.filter.batch_read(self.address.pk());
        let items = ls::items(&bucket, &query).receipts();
        ls::list_items(session, &query.partition_key, items).await
    }
}
