//! `read-index` and `list`.

use super::range::print_head;
use super::{Head, JsonList, ListOutput, PartitionJson, key_text};
use crate::address::PartitionAddress;
use crate::failure::Failure;
use crate::filter::{Filter, Paged};
use crate::interactive::ls;
use crate::output::{Format, Out};
use crate::session::Session;
use clap::Args;
use futures_util::{Stream, TryStreamExt, stream};
use k2v_client::{Bucket, Error, Page, PartitionCounts};
use unicode_width::UnicodeWidthStr;

/// List the partitions of a bucket, with counts
///
/// The output is in ascending key order even with --reverse, which only changes what --start, --end and --limit select.
/// With --limit, the start key of the next page is printed too.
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
        if matches!(format, Format::Jsonl | Format::Raw) {
            return ls::list_partitions(session, &bucket, self.page.key_range()).await;
        }
        let out = &mut session.out;
        if self.page.is_streamable() {
            let partitions = bucket.partitions().range(self.page.key_range());
            return print(out, format, Head::NextKey(None), partitions).await;
        }
        let Page { mut items, next_start } = self.read(&bucket).await?;
        items.sort_by(|a, b| a.partition_key.cmp(&b.partition_key));
        print(out, format, Head::NextKey(next_start), stream::iter(items.into_iter().map(Ok))).await
    }

    /// Reads the results that must be buffered before printing, as for `read-range`.
    async fn read(&self, bucket: &Bucket) -> Result<Page<PartitionCounts>, Error> {
        if self.page.limit.is_some() {
            return bucket.read_index(&self.page.key_range()).await;
        }
        let items = bucket.partitions().range(self.page.key_range()).try_collect().await?;
        Ok(Page { items, next_start: None })
    }
}

async fn print(
    out: &mut Out,
    format: Format,
    head: Head,
    partitions: impl Stream<Item = Result<PartitionCounts, Error>>,
) -> Result<(), Failure> {
    let mut partitions = std::pin::pin!(partitions);
    if format == Format::Table {
        print_head(out, &head)?;
        let mut table = IndexTable::default();
        while let Some(partition) = partitions.try_next().await? {
            table.push(out, &partition)?;
        }
        return table.finish(out);
    }
    let mut list = JsonList::begin(out, &head)?;
    while let Some(partition) = partitions.try_next().await? {
        list.push(out, &PartitionJson::from(partition))?;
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
        ls::list_items(session, &bucket, self.address.pk(), self.filter.selection()).await
    }
}

// The table of `read-index`: five left-aligned columns, separated by two spaces.

const TITLES: [&str; 5] = ["partition_key", "entries", "conflicts", "values", "bytes"];

/// How many rows determine the column widths. Later rows are streamed, so memory does not grow with the index. A later
/// key that is longer shifts the rest of its line.
const ROWS_MEASURED: usize = 10_000;

/// A table that is being printed.
#[derive(Default)]
struct IndexTable {
    waiting: Vec<[String; 5]>,
    widths: Option<[usize; 5]>,
}

impl IndexTable {
    fn push(&mut self, out: &mut Out, partition: &PartitionCounts) -> Result<(), Failure> {
        let PartitionCounts { partition_key, entries, conflicts, values, bytes } = partition;
        let [entries, conflicts, values, bytes] =
            [entries, conflicts, values, bytes].map(ToString::to_string);
        let row = [key_text(out, partition_key), entries, conflicts, values, bytes];
        if let Some(widths) = &self.widths {
            return out.line(&padded(&row, widths));
        }
        self.waiting.push(row);
        if self.waiting.len() == ROWS_MEASURED { self.print_waiting(out) } else { Ok(()) }
    }

    /// Prints the buffered rows. A table without rows still has its header.
    fn finish(mut self, out: &mut Out) -> Result<(), Failure> {
        if self.widths.is_none() { self.print_waiting(out) } else { Ok(()) }
    }

    fn print_waiting(&mut self, out: &mut Out) -> Result<(), Failure> {
        let mut widths = TITLES.map(UnicodeWidthStr::width);
        for row in &self.waiting {
            for (width, text) in widths.iter_mut().zip(row) {
                *width = (*width).max(text.width());
            }
        }
        out.line(&padded(&TITLES, &widths))?;
        for row in self.waiting.drain(..) {
            out.line(&padded(&row, &widths))?;
        }
        self.widths = Some(widths);
        Ok(())
    }
}

fn padded(row: &[impl AsRef<str>; 5], widths: &[usize; 5]) -> String {
    let mut line = String::new();
    for (text, width) in row.iter().map(AsRef::as_ref).zip(widths) {
        line.push_str(text);
        line.extend(std::iter::repeat_n(' ', width.saturating_sub(text.width()) + 2));
    }
    line.truncate(line.trim_end_matches(' ').len());
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_left_aligned_by_display_width() {
        let widths = [6, 2, 1, 1, 1];
        assert_eq!(padded(&["ü", "1", "2", "3", "4"], &widths), "ü       1   2  3  4");
        assert_eq!(padded(&["longer than", "1", "2", "3", "4"], &widths), "longer than  1   2  3  4");
    }
}
