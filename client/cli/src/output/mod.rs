//! Prints results: the output stream, the formats and the terminal width.

mod out;
pub(crate) mod style;
mod table;
pub(crate) mod text;

pub(crate) use out::{ColorChoice, Format, Out, stderr_width};
pub(crate) use table::{Cell, Column, Table};
pub(crate) use text::{bytes, count, key, preview, printable, short_key, wrap};
pub(crate) use troupe_shell_word::quoted;

use super::failure::Failure;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::{Stream, TryStreamExt};
use k2v_client::{Entry, Error, Item, Seconds, Value};
use k2v_copy::{TimedValue, with_expiry};
use serde::{Deserialize, Serialize};

/// An item together with its keys, as the CLI prints it: a row of `ls` and `conflicts ls`, or a
/// line of `export` and `watch`.
///
/// The fields use the K2V protocol's names: `pk` (partition key), `sk` (sort key), `ct` (causality
/// token), `etag`, `v` (values in base64, `null` for a tombstone) and `expires`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Line {
    pub(crate) pk: String,
    pub(crate) sk: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ct: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) etag: Option<String>,
    pub(crate) v: Vec<Value>,
    /// The expiry time of each value in `v`, in Unix seconds. Empty if no value expires.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) expires: Vec<Option<Seconds>>,
}

impl Line {
    pub(crate) fn new(pk: &str, Entry { sort_key, item }: Entry) -> Self {
        let line = Self::of_values(pk, sort_key, with_expiry(item.values, &item.expires));
        Self {
            ct: Some(item.token.into()),
            etag: item.etag.map(String::from),
            ..line
        }
    }

    /// Creates a line from keys and values, without a causality token or ETag. The values are put
    /// in the same order as by [`sorted`].
    pub(crate) fn of_values(pk: &str, sk: String, mut values: Vec<TimedValue>) -> Self {
        values.sort();
        let (v, mut expires): (Vec<_>, Vec<_>) = values.into_iter().unzip();
        if expires.iter().all(Option::is_none) {
            expires.clear();
        }
        Self {
            pk: pk.to_owned(),
            sk,
            ct: None,
            etag: None,
            v,
            expires,
        }
    }

    pub(crate) fn timed_values(&self) -> Vec<TimedValue> {
        let expiry = |index: usize, value: &Value| {
            value.data().and(self.expires.get(index).copied().flatten())
        };
        self.v
            .iter()
            .enumerate()
            .map(|(index, value)| (value.clone(), expiry(index, value)))
            .collect()
    }
}

/// Formats an expiry time as a UTC timestamp, or as Unix seconds if it is outside the supported
/// range of dates.
fn date(seconds: Seconds) -> String {
    let time = seconds
        .time()
        .and_then(|time| jiff::Timestamp::try_from(time).ok());
    time.map_or_else(|| seconds.to_string(), |time| time.to_string())
}

impl Row for Line {
    const COLUMNS: &'static [Column] = &[
        Column::key("SORT KEY"),
        Column::number("SIZE"),
        Column::text("VALUE"),
    ];

    fn cells(&self) -> Vec<Cell> {
        let size = self
            .v
            .iter()
            .filter_map(Value::data)
            .map(|data| data.len() as u64)
            .sum();
        let mut value = match self.v.as_slice() {
            [single @ Value::Tombstone] => Cell::styled(preview(single), style::FAINT),
            [single] => Cell::plain(preview(single)),
            several => Cell::styled(conflict_preview(several), style::ODD),
        };
        // Put the expiry before the value, because the end of a long cell is truncated.
        if let Some(seconds) = self.expires.iter().flatten().min() {
            value.text = format!("(expires {}) {}", date(*seconds), value.text);
        }
        vec![
            Cell::styled(key(&self.sk), style::KEY),
            Cell::plain(bytes(size)),
            value,
        ]
    }

    fn raw(&self) -> String {
        self.sk.clone()
    }
}

pub(crate) fn conflict_preview(siblings: &[Value]) -> String {
    let previews: Vec<_> = siblings.iter().map(preview).collect();
    format!("{} siblings: {}", siblings.len(), previews.join(" | "))
}

/// Sorts an item's concurrent values, so that `--keep 2` selects the same value whichever server
/// responds.
pub(crate) fn sorted(mut values: Vec<Value>) -> Vec<Value> {
    values.sort();
    values
}

/// Prints an item in human-readable form: the token and the ETag, then each value.
pub(crate) fn describe(out: &mut Out, item: &Item) -> Result<(), Failure> {
    let mut values = with_expiry(item.values.clone(), &item.expires);
    values.sort();
    let token = out.styled(style::FAINT, item.token.as_str());
    out.line(&format!("causality: {token}"))?;
    if let Some(etag) = &item.etag {
        out.line(&format!(
            "etag: {}",
            out.styled(style::FAINT, etag.as_str())
        ))?;
    }

    let several = values.len() > 1;
    for (index, (value, expiry)) in values.iter().enumerate() {
        let number = if several {
            format!(" {}", index + 1)
        } else {
            String::new()
        };
        // The text before the colon is always a label, never part of the value.
        let line = match value.data().map(|data| (data, readable(data))) {
            None => format!("value{number} is {}", out.styled(style::FAINT, "deleted")),
            Some((_, Some(text))) => format!("value{number}: {text}"),
            Some((data, None)) => {
                let encoding = out.styled(style::FAINT, "(base64)");
                format!("value{number} {encoding}: {}", STANDARD.encode(data))
            }
        };
        out.line(&line)?;
        if let Some(seconds) = expiry {
            out.line(&format!("expires{number}: {}", date(*seconds)))?;
        }
    }

    if several {
        let warning = format!(
            "{} concurrent values: `k2v-cli resolve` merges them into one",
            values.len()
        );
        out.line(&out.styled(style::ODD, &warning))?;
    }
    Ok(())
}

/// Returns `data` as text, with all control characters escaped except line feeds and tabs. Returns
/// `None` if `data` is not UTF-8.
pub(crate) fn readable(data: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(data).ok()?;
    let line = |line: &str| {
        line.split('\t')
            .map(printable)
            .collect::<Vec<_>>()
            .join("\t")
    };
    Some(text.split('\n').map(line).collect::<Vec<_>>().join("\n"))
}

/// A value that can be printed as one row of a listing, in every output format. The JSON formats
/// use its `Serialize` implementation.
pub(crate) trait Row: Serialize {
    const COLUMNS: &'static [Column];
    /// Returns the row's table cells, one for each entry of `COLUMNS`.
    fn cells(&self) -> Vec<Cell>;
    /// Returns the line to print with `-o raw`, usually the row's key.
    fn raw(&self) -> String;
}

/// Prints a stream as a [`Listing`], by default as a table. Returns the number of rows.
pub(crate) async fn list<R: Row>(
    out: &mut Out,
    mut rows: impl Stream<Item = Result<R, Error>> + Unpin,
) -> Result<u64, Failure> {
    let mut listing = Listing::new::<R>(out.format_or(Format::Table));
    while let Some(row) = rows.try_next().await? {
        listing.push(out, &row)?;
    }
    let count = listing.rows;
    listing.finish(out).map(|()| count)
}

/// Prints a list incrementally, row by row, in one of the output formats.
pub(crate) struct Listing {
    format: Format,
    table: Table,
    pub(crate) rows: u64,
}

impl Listing {
    pub(crate) fn new<R: Row>(format: Format) -> Self {
        Self {
            format,
            table: Table::new(R::COLUMNS),
            rows: 0,
        }
    }

    pub(crate) fn push(&mut self, out: &mut Out, row: &impl Row) -> Result<(), Failure> {
        self.rows += 1;
        match self.format {
            Format::Table => self.table.push(out, row.cells()),
            Format::Json => {
                out.text(if self.rows == 1 { "[\n" } else { ",\n" })?;
                out.json(row)
            }
            Format::Jsonl => out.json_line(row),
            Format::Raw => out.line(&row.raw()),
        }
    }

    /// Prints the rows that have been pushed so far, without waiting for further rows.
    pub(crate) fn flush(&mut self, out: &mut Out) -> Result<(), Failure> {
        if self.format == Format::Table {
            self.table.print_so_far(out)?;
        }
        out.flush()
    }

    pub(crate) fn finish(self, out: &mut Out) -> Result<(), Failure> {
        match self.format {
            Format::Table => self.table.finish(out),
            Format::Json => out.text(if self.rows == 0 { "[]\n" } else { "\n]\n" }),
            Format::Jsonl | Format::Raw => Ok(()),
        }
    }
}
