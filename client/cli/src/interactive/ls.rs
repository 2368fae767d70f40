//! `ls`: lists the partitions of a bucket, or the items of a partition.

use crate::failure::Failure;
use crate::filter::Span;
use crate::output::{Cell, Column, Format, Line, Row, bytes, key, list, style};
use crate::session::Session;
use clap::Args;
use futures_util::TryStreamExt;
use k2v_client::{BatchRead, Bucket, Items, PartitionCounts, Partitions};

/// List partitions, or the items of a partition
///
/// `-o raw` prints only the keys. A Troupe server then does not send the values at all.
///
/// The receipts of local copies are not counted, and are listed only with `--prefix '~copy/'`.
#[derive(Debug, Args)]
pub(crate) struct Ls {
    /// The partition key; without it, the partitions themselves are listed
    pk: Option<String>,
    #[command(flatten)]
    span: Span,
    /// The maximum number of results
    #[arg(short, long, value_name = "N", help_heading = "Filter")]
    limit: Option<u64>,
    /// List in descending order: --start is then the highest key
    #[arg(short, long, help_heading = "Filter")]
    reverse: bool,
    /// Only items with concurrent values
    #[arg(short, long, requires = "pk", help_heading = "Filter")]
    conflicts_only: bool,
    /// Include deleted items
    #[arg(short, long, requires = "pk", help_heading = "Filter")]
    tombstones: bool,
}

impl Ls {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        let mut range = self.span.key_range();
        range.limit = self.limit;
        range.reverse = self.reverse;
        let Some(pk) = &self.pk else {
            return list_partitions(session, bucket.partitions().range(range)).await;
        };
        let mut query = BatchRead::range(pk, range);
        query.conflicts_only = self.conflicts_only;
        query.tombstones = self.tombstones;
        list_items(session, pk, items(&bucket, &query)).await
    }
}

pub(crate) fn items(bucket: &Bucket, query: &BatchRead) -> Items {
    let mut items = bucket
        .items(&query.partition_key)
        .range(query.range.clone());
    if query.conflicts_only {
        items = items.conflicts_only();
    }
    if query.tombstones {
        items = items.tombstones();
    }
    items
}

pub(crate) async fn list_items(
    session: &mut Session,
    pk: &str,
    items: Items,
) -> Result<(), Failure> {
    let out = &mut session.out;
    if out.format() == Some(Format::Raw) {
        let mut keys = items.keys();
        while let Some(key) = keys.try_next().await? {
            out.line(&key)?;
        }
        return Ok(());
    }
    let lines = items.map_ok(|entry| Line::new(pk, entry));
    list(out, lines)
        .await
        .map(|rows| remark_if_empty(session, rows))
}

pub(crate) async fn list_partitions(
    session: &mut Session,
    partitions: Partitions,
) -> Result<(), Failure> {
    list(&mut session.out, partitions)
        .await
        .map(|rows| remark_if_empty(session, rows))
}

fn remark_if_empty(session: &Session, rows: u64) {
    if rows == 0 && session.out.is_terminal() {
        session.terminal.remark("nothing matches");
    }
}

impl Row for PartitionCounts {
    const COLUMNS: &'static [Column] = &[
        Column::key("PARTITION KEY"),
        Column::number("ITEMS"),
        Column::number("CONFLICTS"),
        Column::number("VALUES"),
        Column::number("VALUE BYTES"),
    ];

    fn cells(&self) -> Vec<Cell> {
        let conflicts = self.conflicts.to_string();
        vec![
            Cell::styled(key(&self.partition_key), style::KEY),
            Cell::number(self.entries),
            if self.conflicts == 0 {
                Cell::plain(conflicts)
            } else {
                Cell::styled(conflicts, style::ODD)
            },
            Cell::number(self.values),
            Cell::plain(bytes(self.bytes)),
        ]
    }

    fn raw(&self) -> String {
        self.partition_key.clone()
    }
}
