//! `find`: searches the items of many partitions by text, or by the value of a JSON field.

use super::export;
use crate::failure::Failure;
use crate::filter::Span;
use crate::output::{Cell, Column, Format, Line, Listing, Row, count, key, style};
use crate::session::Session;
use crate::terminal;
use clap::{ArgGroup, Args};
use k2v_client::Value;
use serde::Serialize;
use troupe_search::{FieldCondition, Query};

/// Search items by text, or by the value of a JSON field
///
/// The search reads every item of the selected partitions, and prints each match as it finds it.
/// Press Ctrl-C to stop. It has one request under way at a time, and rests for as long as it has
/// worked, so that it yields to applications. Encrypted values cannot be searched.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("query").required(true).multiple(true)))]
pub(crate) struct Find {
    /// Find items that contain this text in the sort key or the value, in any letter case
    #[arg(group = "query", allow_negative_numbers = true)]
    text: Option<String>,
    /// Find JSON values in which this field, or an element of it, has this value; dots lead into
    /// nested objects
    #[arg(short, long, value_name = "NAME=VALUE", group = "query")]
    field: Option<FieldCondition>,
    /// Only partitions whose key begins with this prefix
    #[arg(short, long, value_name = "TEXT")]
    prefix: Option<String>,
}

/// A matching item. Unlike the rows of `ls`, its row also shows the partition key.
#[derive(Serialize)]
struct Match<'a>(&'a Line);

impl Find {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        let query = Query::new(self.text.as_deref(), self.field);
        let bar = terminal::bar(session.terminal, &bucket, self.prefix.as_deref()).await?;
        let out = &mut session.out;
        let mut matches = Listing::new::<Match<'_>>(out.format_or(Format::Table));

        let mut binary = 0;
        let mut sink = |line: &Line| {
            let values = line.v.iter().filter_map(Value::data);
            binary += u64::from(values.clone().any(|data| str::from_utf8(data).is_err()));
            if !query.matches(&line.sk, values.map(|data| &data[..])) {
                return Ok(());
            }
            bar.suspend(|| {
                matches.push(out, &Match(line))?;
                matches.flush(out)
            })
        };
        let partitions = Span {
            prefix: self.prefix,
            ..Span::default()
        };
        let scanned = export::scan(&bucket, partitions.key_range(), &mut sink, &bar).await;
        bar.finish_and_clear();

        let summary = format!("found {} among {}", matches.rows, count(scanned?, "item"));
        matches.finish(out)?;
        out.flush()?;
        session.terminal.remark(&summary);
        if binary > 0 {
            let skipped = count(binary, "item");
            session.terminal.remark(&format!(
                "the binary or encrypted values of {skipped} were not searched"
            ));
        }
        Ok(())
    }
}

impl Row for Match<'_> {
    const COLUMNS: &'static [Column] = &[
        Column::key("PARTITION KEY"),
        Column::key("SORT KEY"),
        Column::number("SIZE"),
        Column::text("VALUE"),
    ];

    fn cells(&self) -> Vec<Cell> {
        let mut cells = self.0.cells();
        cells.insert(0, Cell::styled(key(&self.0.pk), style::KEY));
        cells
    }

    fn raw(&self) -> String {
        format!("{}\t{}", self.0.pk, self.0.sk)
    }
}
