//! The table of a partition's items, with one row per value. The fields of JSON objects become
//! columns, and any other value spans all columns.

use super::queue;
use crate::console::limits::{CELL_BYTES_MAX, LISTED_SIBLINGS_MAX};
use crate::console::record::{Field, FieldColumn, FieldValue, Record};
use crate::console::stored_text::{cell, preview};
use crate::console::widgets::{Tone, badge, count, counted, size, when};
use crate::dates::rfc3339;
use maud::{Html, html};
use troupe_causality::Item;
use troupe_quorum::message::receipt::is_receipt;
use troupe_quorum::message::transaction::JobKey;

/// The part of an item that is shown in an item list.
#[derive(Hash)]
pub(super) struct ItemSummary {
    /// Up to [`LISTED_SIBLINGS_MAX`] of the item's values. `None` represents a tombstone.
    values: Vec<Option<ValueSummary>>,
    /// The total number of the item's values, including values that are not listed.
    siblings: usize,
    /// The earliest expiry time among the item's values, in milliseconds since 1970.
    expires: Option<u64>,
}

#[derive(Hash)]
struct ValueSummary {
    beginning: Vec<u8>,
    bytes: usize,
    /// The value's fields, if it is a JSON object.
    record: Option<Record>,
}

impl ItemSummary {
    pub(super) fn of(sort_key: &str, item: &Item<'_>) -> ItemSummary {
        // A receipt's fields are not application data, so they do not become columns.
        let is_receipt = is_receipt(sort_key);
        let summarise = |bytes: &[u8]| ValueSummary {
            beginning: bytes[..bytes.len().min(CELL_BYTES_MAX + 4)].to_vec(),
            bytes: bytes.len(),
            record: Record::parse(bytes).filter(|_| !is_receipt),
        };

        let values = item.values();
        let listed = values.iter().take(LISTED_SIBLINGS_MAX);
        ItemSummary {
            values: listed.map(|value| value.bytes().map(summarise)).collect(),
            siblings: values.len(),
            expires: values
                .iter()
                .filter_map(|value| Some(value.expiry()?.unix_ms()))
                .min(),
        }
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        let values = self.values.iter().flatten();
        values.filter_map(|value| value.record.as_ref())
    }
}

/// Wraps the output of [`item_rows`] in a table with headings. If `columns` is empty, the table has
/// a single column for raw values.
pub(super) fn item_table(columns: &[FieldColumn], rows: &Html) -> Html {
    html! {
        div.scrolls {
            table.items.records[!columns.is_empty()] {
                thead { tr {
                    th scope="col" { "Sort key" }
                    @for column in columns {
                        th.field.num[column.is_numeric] scope="col" {
                            @if column.name.is_empty() { i { "no name" } } @else { (cell(&column.name)) }
                        }
                    }
                    @if columns.is_empty() { th scope="col" { "Value" } }
                    th.num.wide scope="col" { "Size" }
                } }
                tbody { (rows) }
            }
        }
    }
}

/// Renders one table row for each listed value of `item`. The sort key links to `href`.
pub(super) fn item_rows(
    columns: &[FieldColumn],
    (sort_key, href): (&str, &str),
    item: &ItemSummary,
) -> Html {
    let has_siblings = item.siblings > 1;
    html! {
        @for (at, value) in item.values.iter().enumerate() {
            tr.sibling[has_siblings] {
                @if at == 0 {
                    th scope="row" rowspan=[has_siblings.then_some(item.values.len())] { (label(sort_key, href, item)) }
                }
                @if let Some(value) = value {
                    (value_cells(columns, value))
                    td.num.wide { (size(value.bytes as u64)) }
                } @else {
                    td colspan=(columns.len().max(1)) { (badge(Tone::Bad, "deleted")) }
                    td.wide {}
                }
            }
        }
    }
}

fn label(sort_key: &str, href: &str, item: &ItemSummary) -> Html {
    html! {
        @if let Some(job) = JobKey::parse(sort_key) { (queue::label(&job, href)) } @else { a.key href=(href) { (cell(sort_key)) } }
        @if is_receipt(sort_key) { " " (badge(Tone::Neutral, "receipt of a local copy")) }
        @if item.siblings > 1 { " " (badge(Tone::Warning, &counted(item.siblings as u64, "sibling"))) }
        @if let Some(unix_ms) = item.expires { " " span.badge.neutral { "expires " (when(&rfc3339(unix_ms))) } }
        @if item.siblings > item.values.len() { small { "the first " (item.values.len()) " are shown" } }
    }
}

fn value_cells(columns: &[FieldColumn], value: &ValueSummary) -> Html {
    let has_a_column = |record: &&Record| {
        let mut names = columns.iter().map(|column| &column.name);
        names.any(|name| record.field(name).is_some())
    };
    let Some(record) = value.record.as_ref().filter(has_a_column) else {
        return html! { td.preview colspan=(columns.len().max(1)) { (preview(&value.beginning)) } };
    };

    let outside = record.fields_outside(columns);
    html! {
        @for (at, column) in columns.iter().enumerate() {
            td class=[column.is_numeric.then_some("num")] {
                @if let Some(field) = record.field(&column.name) { (field_values(field)) }
                // Put the badge in the first column, which is visible without scrolling.
                @if at == 0 && outside > 0 { (badge(Tone::Neutral, &counted(outside as u64, "more field"))) }
            }
        }
    }
}

fn field_values(field: &Field<FieldValue>) -> Html {
    html! {
        @for value in &field.values {
            @match value {
                FieldValue::Text(text) => { p { (cell(text)) } }
                FieldValue::Number(digits) => { data { (digits) } }
                FieldValue::LongNumber(length) => { (badge(Tone::Neutral, &format!("a number of {} characters", count(*length as u64)))) }
                FieldValue::Json(json) => { code { (cell(json)) } }
            }
        }
        @if field.times > 1 { (badge(Tone::Warning, &format!("field occurs {} times", count(field.times as u64)))) }
    }
}
