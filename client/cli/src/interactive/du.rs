//! `du`: reports how many items, values and bytes a bucket contains.

use crate::failure::Failure;
use crate::output::{Cell, Column, Format, Row, Table, bytes, key, style};
use crate::session::Session;
use clap::{Args, ValueEnum};
use futures_util::{StreamExt, TryStreamExt, stream};
use k2v_client::{KeyRange, PartitionCounts};
use serde::Serialize;
use std::cmp::Reverse;
use std::num::NonZeroUsize;

/// Count items, values and value bytes, per partition and in total
///
/// The numbers come from the server's index, so no items are read. Value bytes are the lengths of
/// the values alone. Quotas limit stored bytes, which include keys and overhead.
#[derive(Debug, Args)]
pub(crate) struct Du {
    /// Only this partition
    pk: Option<String>,
    /// Only partitions whose key begins with this prefix
    #[arg(short, long, value_name = "TEXT", conflicts_with = "pk")]
    prefix: Option<String>,
    /// Add up the partitions whose keys are equal up to the Nth `/` after the prefix, and list the
    /// largest sums first
    #[arg(short, long, value_name = "N", conflicts_with_all = ["pk", "summarize"])]
    depth: Option<NonZeroUsize>,
    /// Print only the total
    #[arg(short, long)]
    summarize: bool,
    /// Print sizes in bytes instead of KiB and MiB
    #[arg(short, long)]
    bytes: bool,
    /// Sort the partitions by this count, the largest first; this keeps all rows in memory
    #[arg(long, value_name = "WHAT", conflicts_with = "summarize")]
    sort: Option<SortBy>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum SortBy {
    Bytes,
    Items,
    Values,
    Conflicts,
}

impl SortBy {
    fn of(self, partition: &PartitionCounts) -> u64 {
        match self {
            SortBy::Bytes => partition.bytes,
            SortBy::Items => partition.entries,
            SortBy::Values => partition.values,
            SortBy::Conflicts => partition.conflicts,
        }
    }
}

#[derive(Clone, Copy, Default, Serialize)]
struct Total {
    partitions: u64,
    entries: u64,
    conflicts: u64,
    values: u64,
    bytes: u64,
}

const COLUMNS: &[Column] = &[
    Column::number("VALUE BYTES"),
    Column::number("ITEMS"),
    Column::number("VALUES"),
    Column::number("CONFLICTS"),
    Column::key("PARTITION KEY"),
];

impl Du {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        let out = &mut session.out;
        let format = out.format_or(Format::Table);
        let mut table = Table::new(COLUMNS);
        let mut total = Total::default();
        if format == Format::Json {
            out.text("{\"partitions\":[")?;
        }

        let mut partitions = bucket.partitions().range(self.range()).boxed_local();
        let mut merged = 0;
        if let Some(sort) = self.sort.or(self.depth.and(Some(SortBy::Bytes))) {
            let mut rows: Vec<PartitionCounts> = Vec::new();
            while let Some(mut partition) = partitions.try_next().await? {
                let folder_length = self.folder(&partition.partition_key).len();
                partition.partition_key.truncate(folder_length);
                match rows.last_mut() {
                    Some(last) if last.partition_key == partition.partition_key => {
                        add_counts(last, &partition);
                        merged += 1;
                    }
                    _ => rows.push(partition),
                }
            }
            rows.sort_by_key(|row| Reverse(sort.of(row)));
            partitions = stream::iter(rows).map(Ok).boxed_local();
        }

        while let Some(partition) = partitions.try_next().await? {
            if self
                .pk
                .as_ref()
                .is_some_and(|pk| *pk != partition.partition_key)
            {
                break;
            }

            let is_first = total.partitions == 0;
            total.add(&partition);
            if self.summarize {
                continue;
            }

            match format {
                Format::Table => {
                    let name = Cell::styled(key(&partition.partition_key), style::KEY);
                    table.push(out, self.row(total_of(&partition), name))?;
                }
                Format::Json => {
                    out.text(if is_first { "" } else { "," })?;
                    out.json(&partition)?;
                }
                Format::Jsonl => out.json_line(&partition)?,
                Format::Raw => out.line(&format!("{}\t{}", partition.bytes, partition.raw()))?,
            }
        }

        // The index omits the partitions that the credentials cannot read, but a read is rejected.
        if let Some(pk) = self.pk.as_ref().filter(|_| total.partitions == 0) {
            bucket.items(pk).limit(1).try_next().await?;
        }

        total.partitions += merged;
        match format {
            Format::Table => {
                let noun = crate::output::count(total.partitions, "partition");
                table.push(
                    out,
                    self.row(
                        total,
                        Cell::styled(format!("(total of {noun})"), style::HEADING),
                    ),
                )?;
                table.finish(out)
            }
            Format::Json => {
                out.text("],\"total\":")?;
                out.json(&total)?;
                out.line("}")
            }
            Format::Jsonl => out.json_line(&serde_json::json!({ "total": total })),
            Format::Raw => out.line(&total.bytes.to_string()),
        }
    }

    /// Returns the beginning of `key` that `--depth` selects, or the whole key if it is not that
    /// deep.
    fn folder<'k>(&self, key: &'k str) -> &'k str {
        let prefix_length = self.prefix.as_ref().map_or(0, String::len);
        let mut slashes = key
            .match_indices('/')
            .filter(|(at, _)| *at >= prefix_length);
        let last = self.depth.and_then(|depth| slashes.nth(depth.get() - 1));
        last.map_or(key, |(at, _)| &key[..=at])
    }

    fn range(&self) -> KeyRange {
        let mut range = KeyRange::all();
        range.prefix.clone_from(&self.prefix);
        range.start.clone_from(&self.pk);
        range.limit = self.pk.as_ref().map(|_| 1);
        range
    }

    fn row(&self, total: Total, key: Cell) -> Vec<Cell> {
        let size = if self.bytes {
            total.bytes.to_string()
        } else {
            bytes(total.bytes)
        };
        vec![
            Cell::plain(size),
            Cell::number(total.entries),
            Cell::number(total.values),
            Cell::number(total.conflicts),
            key,
        ]
    }
}

fn add_counts(sum: &mut PartitionCounts, partition: &PartitionCounts) {
    sum.entries = sum.entries.saturating_add(partition.entries);
    sum.conflicts = sum.conflicts.saturating_add(partition.conflicts);
    sum.values = sum.values.saturating_add(partition.values);
    sum.bytes = sum.bytes.saturating_add(partition.bytes);
}

fn total_of(partition: &PartitionCounts) -> Total {
    let mut total = Total::default();
    total.add(partition);
    total
}

impl Total {
    fn add(&mut self, partition: &PartitionCounts) {
        self.partitions += 1;
        self.entries = self.entries.saturating_add(partition.entries);
        self.conflicts = self.conflicts.saturating_add(partition.conflicts);
        self.values = self.values.saturating_add(partition.values);
        self.bytes = self.bytes.saturating_add(partition.bytes);
    }
}
