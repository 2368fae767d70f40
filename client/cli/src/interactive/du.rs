//! `du`: reports how many items, values and bytes a bucket contains.

use crate::failure::Failure;
use crate::output::{Cell, Column, Format, Row, Table, bytes, key, style};
use crate::session::Session;
use clap::{Args, ValueEnum};
use futures_util::{StreamExt, TryStreamExt, stream};
use k2v_client::{KeyRange, PartitionCounts};
use serde::Serialize;
use std::cmp::Reverse;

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
    /// Print only the total
    #[arg(short, long)]
    summarize: bool,
    /// Print sizes in bytes instead of KiB and MiB
    #[arg(short, long)]
    bytes: bool,
    /// Sort the partitions by this count, the largest first; this reads the whole index into memory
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
        if let Some(sort) = self.sort {
            let mut all: Vec<PartitionCounts> = partitions.try_collect().await?;
            all.sort_by_key(|partition| Reverse(sort.of(partition)));
            partitions = stream::iter(all).map(Ok).boxed_local();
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
