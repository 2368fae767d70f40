//! The Search page, which finds the items below a prefix by text or by a JSON field.
//!
//! One request scans a bounded part of the items, and links to the next part. The console's script
//! follows these links, and rests between them, so the node keeps no state for a search.

use super::browse::parents;
use super::item_table::{ItemSummary, item_rows, item_table};
use crate::CallFailure;
use crate::console::fields::{invalid, url};
use crate::console::frame::Page;
use crate::console::limits::{LIST_BYTES_MAX, ROWS_MAX, SEARCH_STEP};
use crate::console::stored_text::cell;
use crate::console::visit::Visit;
use crate::console::widgets::{counted, field, fit};
use crate::endpoint::READ_ITEMS;
use maud::{Html, html};
use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{BucketId, Partition, PartitionKey};
use troupe_causality::{Item, Value};
use troupe_gateway::http::ApiError;
use troupe_gateway::http::k2v::Listing;
use troupe_quorum::message::receipt::is_receipt;
use troupe_search::{FieldCondition, Query};
use troupe_store::range::KeyRange;

/// The query fields that define a search.
const SEARCH: &[&str] = &["bucket", "prefix", "text", "field"];

/// The place at which a step of a search begins.
struct Position {
    partition_key: String,
    /// The first sort key, or `None` for the whole partition.
    sort_key: Option<String>,
}

struct Match {
    partition_key: String,
    sort_key: String,
    item: ItemSummary,
}

/// The result of one request's scan.
#[derive(Default)]
struct Step {
    matches: Vec<Match>,
    scanned: u64,
    /// Where the next step begins, or `None` if the search is complete.
    next: Option<Position>,
}

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, CallFailure> {
    let query = &visit.query;
    let bucket = visit.items(READ_ITEMS)?.bucket(query.text("bucket"))?;
    let condition = query.get("field").map(str::parse::<FieldCondition>);
    let condition = condition
        .transpose()
        .map_err(|error| invalid(error.to_string()))?;

    let step = if query.has("text") || query.has("field") {
        Some(scan(visit, bucket, &Query::new(query.get("text"), condition)).await?)
    } else {
        None
    };
    // The token may have been revoked while the scan ran.
    visit.api.require(READ_ITEMS)?;

    let body = html! {
        section.card {
            form.search role="search" action=(url("/search", &[])) {
                input type="hidden" name="bucket" value=(query.text("bucket"));
                (field("Partition key prefix", "prefix", query.text("prefix"), "any"))
                (field("Text", "text", query.text("text"), "in a sort key or value"))
                (field("JSON field", "field", query.text("field"), "e.g. camera.model=X100"))
                button.primary { "Search" }
            }
            @if let Some(step) = step { (results(visit, step)) }
            @else { p.hint { "A search reads every item below the prefix. Encrypted values cannot be searched." } }
        }
    };
    Ok(Page {
        title: "Search".to_owned(),
        parents: parents(visit),
        ..Page::of("Browse", body)
    })
}

/// Scans items from the position in the request's query, until a page is full, [`SEARCH_STEP`] has
/// passed, or one read of the partition index is used up.
async fn scan(visit: &Visit<'_>, bucket: BucketId, query: &Query) -> Result<Step, CallFailure> {
    let items = visit.items(READ_ITEMS)?;
    let began = monotonic_now();
    let mut range = KeyRange::prefix(visit.query.text("prefix"));
    let first_partition = visit.query.get("from_pk");
    if let Some(key) = first_partition {
        range.begin_at(key);
    }
    let partitions = items.index(bucket, range).await?;

    let scanned = AtomicU64::new(0);
    let summary = |sort_key: &str, item: &Item<'_>| {
        if is_receipt(sort_key) {
            return None;
        }
        scanned.fetch_add(1, Ordering::Relaxed);
        let values = item.values().into_iter().filter_map(Value::bytes);
        query
            .matches(sort_key, values)
            .then(|| ItemSummary::of(sort_key, item))
    };

    let mut step = Step {
        next: partitions.next.map(Position::start_of),
        ..Step::default()
    };
    for (at, (key, _)) in partitions.rows.into_iter().enumerate() {
        if at > 0 && (began.elapsed() > SEARCH_STEP || step.matches.len() == ROWS_MAX) {
            step.next = Some(Position::start_of(key));
            break;
        }

        let start = visit
            .query
            .get("from_sk")
            .filter(|_| first_partition == Some(&key));
        let listing = Listing {
            prefix: None,
            start: start.map(str::to_owned),
            end: None,
            limit: Some((ROWS_MAX - step.matches.len()) as u64),
            reverse: false,
        };
        let partition = Partition::new(bucket, PartitionKey::new(&key).map_err(ApiError::from)?);
        let page = items.items(&partition, &listing, false, &summary).await?;
        step.matches
            .extend(page.rows.into_iter().map(|(sort_key, item)| Match {
                partition_key: key.clone(),
                sort_key,
                item,
            }));
        if page.next.is_some() {
            step.next = Some(Position {
                partition_key: key,
                sort_key: page.next,
            });
            break;
        }
    }
    step.scanned = scanned.into_inner();
    Ok(step)
}

fn results(visit: &Visit<'_>, step: Step) -> Html {
    let link = |path, fields: &[(&str, &str)]| visit.query.url(path, &["bucket"], fields);
    let mut previous = String::new();
    let matches = step.matches.into_iter().map(|found| {
        let begins_partition =
            mem::replace(&mut previous, found.partition_key.clone()) != found.partition_key;
        (found, begins_partition)
    });
    let render = |(found, begins_partition): &(Match, bool)| {
        let partition = ("pk", found.partition_key.as_str());
        let item = link("/item", &[partition, ("sk", &found.sort_key)]);
        html! {
            @if *begins_partition { tr.group { th colspan="3" { a.key.partition href=(link("/browse", &[partition])) { (cell(&found.partition_key)) } } } }
            (item_rows(&[], (&found.sort_key, &item), &found.item))
        }
    };
    let (rows, left_out) = fit(matches, (ROWS_MAX, LIST_BYTES_MAX), render);

    let left_out = left_out.map(|(found, _)| Position {
        partition_key: found.partition_key,
        sort_key: Some(found.sort_key),
    });
    let next = left_out.or(step.next);
    let next_url = |next: &Position| {
        let sort_key = next.sort_key.as_deref().unwrap_or_default();
        let from = [
            ("from_pk", next.partition_key.as_str()),
            ("from_sk", sort_key),
        ];
        visit.query.url("/search", SEARCH, &from)
    };

    html! {
        nav.pager id="progress" aria-label="Progress" {
            span role="status" {
                data value=(step.scanned) { (counted(step.scanned, "item")) } " searched"
                span.place { @if let Some(next) = &next { ", up to " (cell(&next.partition_key)) } @else { ". The search is complete." } }
            }
            @if let Some(next) = &next { a.button rel="next" href=(next_url(next)) { "Continue" } }
        }
        div id="matches" { (item_table(&[], &rows)) }
    }
}

impl Position {
    fn start_of(partition_key: String) -> Position {
        Position {
            partition_key,
            sort_key: None,
        }
    }
}
