//! The partitions of a bucket and the items of a partition. A page reads only its own rows, however
//! many there are.

use super::buckets::{self, address, conflicts};
use super::changes::read_when_changed;
use super::queue;
use super::snippets;
use crate::CallFailure;
use crate::console::fields::url;
use crate::console::frame::{Page, Updates};
use crate::console::items::ListingPage;
use crate::console::limits::{CELL_BYTES_MAX, LIST_BYTES_MAX, ROWS_MAX};
use crate::console::stored_text::{cell, preview};
use crate::console::visit::Visit;
use crate::console::widgets::{
    Column, Tone, badge, checkbox, count, empty, field, filter, fit, pager, size, table, when,
};
use crate::dates::rfc3339;
use crate::endpoint::{READ_ITEMS, WRITE_ITEMS};
use maud::{Markup, html};
use troupe_base::ids::{BucketId, Partition, PartitionKey};
use troupe_causality::Item;
use troupe_gateway::http::ApiError;
use troupe_gateway::http::k2v::Listing;
use troupe_quorum::message::transaction::JobKey;

/// The fields of the query that select rows, besides `start`.
const SELECTION: &[&str] = &[
    "bucket",
    "pk",
    "prefix",
    "end",
    "reverse",
    "conflicts",
    "deleted",
    "dead",
];

/// Begins the sort key of the item in which a device's `LocalCopy` notes its last batch.
const RECEIPT_PREFIX: &str = "~copy/";

/// What a list shows of an item.
#[derive(Hash)]
struct ItemSummary {
    /// The beginning of its first value; `None` if it is deleted.
    beginning: Option<Vec<u8>>,
    siblings: usize,
    bytes: usize,
    /// When its first value expires, in milliseconds since 1970.
    expires: Option<u64>,
}

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, CallFailure> {
    let items = visit.items(READ_ITEMS)?;
    let Some(name) = visit.query.get("bucket") else {
        return choose_bucket(visit).await;
    };
    let bucket = items.bucket(name)?;

    let actions = html! {
        @if visit.may("GetBucketInfo") { a.button href=(url("/bucket", &[("id", &bucket.to_string())])) { "About the bucket" } }
        @if visit.may(WRITE_ITEMS) { a.button.primary href=(visit.query.url("/item/new", &["bucket", "pk"], &[])) { "New item" } }
    };
    let (title, (body, updates)) = match visit.query.get("pk") {
        None => (name, (partitions(visit, bucket).await?, Updates::Periodic)),
        Some(key) => (key, partition(visit, bucket, key).await?),
    };

    // The last of them is this page itself.
    let mut parents = parents(visit);
    parents.pop();
    Ok(Page {
        section: "Browse",
        title: title.to_owned(),
        parents,
        actions,
        body,
        updates,
    })
}

/// The pages from the list of buckets down to the query's partition, if it names one.
pub(super) fn parents(visit: &Visit<'_>) -> Vec<(String, String)> {
    let link = |title: &str, kept| (title.to_owned(), visit.query.url("/browse", kept, &[]));
    let partition = visit
        .query
        .get("pk")
        .map(|key| link(key, &["bucket", "pk"]));
    [
        link("Browse", &[]),
        link(visit.query.text("bucket"), &["bucket"]),
    ]
    .into_iter()
    .chain(partition)
    .collect()
}

async fn choose_bucket(visit: &Visit<'_>) -> Result<Page, CallFailure> {
    if !visit.may("ListBuckets") {
        let form = html! { form.card.stack { (field("Bucket name or id", "bucket", "", "")) button.primary { "Open" } } };
        return Ok(Page::of("Browse", form));
    }
    let list = buckets::list(visit, "/browse", |bucket| {
        url(
            "/browse",
            &[("bucket", address(&bucket.global_aliases, &bucket.id))],
        )
    });
    Ok(Page::of("Browse", list.await?))
}

fn listing(visit: &Visit<'_>) -> Listing {
    let text = |name| visit.query.get(name).map(str::to_owned);
    let limit = Some(ROWS_MAX as u64);
    let reverse = visit.query.has("reverse");
    Listing {
        prefix: text("prefix"),
        start: text("resume").or_else(|| text("start")),
        end: text("end"),
        limit,
        reverse,
    }
}

async fn partitions(visit: &Visit<'_>, bucket: BucketId) -> Result<Markup, CallFailure> {
    let name = visit.query.text("bucket");
    let listing = listing(visit);
    let page = visit
        .items(READ_ITEMS)?
        .partitions(bucket, &listing)
        .await?;
    // The token may have been revoked while the read waited.
    visit.api.require(READ_ITEMS)?;

    let columns = [
        ("Partition key", ""),
        ("Items", "num"),
        ("Conflicts", "num wide"),
        ("Size", "num"),
    ];
    let rows = rows(visit, &columns, page, |key, counters| {
        html! {
            tr {
                td { a.key href=(url("/browse", &[("bucket", name), ("pk", key)])) { (cell(key)) } }
                td.num { (count(counters.entries)) }
                td.num.wide { (conflicts(counters.conflicts)) }
                td.num { (size(counters.bytes)) }
            }
        }
    });
    Ok(
        html! { section.card { (range_filter(visit, &html! {}, &html! {})) div id="list" data-live { (rows) } } },
    )
}

async fn partition(
    visit: &Visit<'_>,
    bucket: BucketId,
    key: &str,
) -> Result<(Markup, Updates), CallFailure> {
    let partition = Partition::new(bucket, PartitionKey::new(key).map_err(ApiError::from)?);
    let listing = listing(visit);
    let query = &visit.query;
    let conflicts_only = query.has("conflicts");
    let with_deleted = query.has("deleted");
    let summary =
        |item: &Item<'_>| Some(summarise(item)).filter(|item| item.siblings > 1 || !conflicts_only);

    let read = async || {
        Ok(visit
            .items(READ_ITEMS)?
            .items(&partition, &listing, with_deleted, &summary)
            .await?)
    };
    let (page, fingerprint) =
        read_when_changed(visit, (&partition, query.get("prefix")), read).await?;
    let jobs = queue::summary(visit, &partition).await?;

    let columns = [("Sort key", "third"), ("Value", ""), ("Size", "num wide")];
    let rows = rows(visit, &columns, page, |key, item| {
        let href = query.url("/item", &["bucket", "pk"], &[("sk", key)]);
        html! {
            tr {
                td { @if let Some(job) = JobKey::parse(key) { (queue::label(&job, &href)) } @else { a.key href=(href) { (cell(key)) } } }
                td.preview {
                    @if key.starts_with(RECEIPT_PREFIX) { (badge(Tone::Neutral, "receipt of a local copy")) " " }
                    @if item.siblings > 1 { (badge(Tone::Warning, &format!("{} siblings", item.siblings))) " " }
                    @if let Some(unix_ms) = item.expires { span.badge.neutral { "expires " (when(&rfc3339(unix_ms))) } " " }
                    @if let Some(bytes) = &item.beginning { (preview(bytes)) } @else { (badge(Tone::Bad, "deleted")) }
                }
                td.num.wide { (size(item.bytes as u64)) }
            }
        }
    });

    let options = html! { (checkbox("Conflicts only", "conflicts", conflicts_only)) (checkbox("Deleted too", "deleted", with_deleted)) };
    let dead_letters = html! { @if jobs.is_some() { (field("Dead letters", "dead", query.text("dead"), "partition key")) } };
    let body = html! {
        div id="queue" data-live { @if let Some(jobs) = &jobs { (jobs) } }
        section.card { (range_filter(visit, &dead_letters, &options)) div id="list" data-live { (rows) } }
        div id="snippets" data-live { (snippets::of_range(visit, &listing)) }
    };

    // Jobs become due without a write.
    Ok((
        body,
        if jobs.is_some() {
            Updates::Periodic
        } else {
            Updates::OnChange(fingerprint)
        },
    ))
}

fn summarise(item: &Item<'_>) -> ItemSummary {
    let values = item.values();
    let live = || values.iter().filter_map(|value| value.bytes());
    ItemSummary {
        beginning: live()
            .next()
            .map(|bytes| bytes[..bytes.len().min(CELL_BYTES_MAX + 4)].to_vec()),
        siblings: values.len(),
        bytes: live().map(<[u8]>::len).sum(),
        expires: values
            .iter()
            .filter_map(|value| Some(value.expiry()?.unix_ms()))
            .min(),
    }
}

fn range_filter(visit: &Visit<'_>, more_fields: &Markup, options: &Markup) -> Markup {
    let query = &visit.query;
    // A hidden field would change the line ends in a key, so such a key travels in hex.
    let partition = hex::encode(query.text("pk"));
    let fields = html! {
        (field("Prefix", "prefix", query.text("prefix"), "any"))
        (field("Start", "start", query.text("start"), "first"))
        (field("End, exclusive", "end", query.text("end"), "last"))
        (more_fields)
        div.buttons { (checkbox("Reverse", "reverse", query.has("reverse"))) (options) }
    };
    let key = if query.text("pk").contains(char::is_control) {
        ("pk_hex", partition.as_str())
    } else {
        ("pk", query.text("pk"))
    };
    filter(
        &url("/browse", &[]),
        &[("bucket", query.text("bucket")), key],
        &fields,
    )
}

/// The table of a page, and the links to the next one and the first.
fn rows<T>(
    visit: &Visit<'_>,
    columns: &[Column<'_>],
    page: ListingPage<T>,
    render: impl Fn(&str, &T) -> Markup,
) -> Markup {
    let is_empty = page.rows.is_empty();
    let (markup, left_out) = fit(page.rows, (ROWS_MAX, LIST_BYTES_MAX), |(key, row)| {
        render(key, row)
    });

    let link = |resume: &str| {
        visit.query.url(
            "/browse",
            SELECTION,
            &[("start", visit.query.text("start")), ("resume", resume)],
        )
    };
    let next = left_out
        .map(|(key, _)| key)
        .or(page.next)
        .map(|key| link(&key));

    html! {
        @if !is_empty { (table(columns, &markup)) }
        @else if next.is_some() { (empty("Nothing so far", "No item matches in this part of the range. The next page continues the search.")) }
        @else { (empty("Nothing here", "No item is in this range.")) }
        (pager("", visit.query.has("resume").then(|| ("First", link(""))), next))
    }
}
