//! The Browse page: the folders and partitions of a bucket, and the items of a partition. Each page
//! makes a bounded number of reads, regardless of the size of the bucket.

use super::buckets::{self, address, conflicts};
use super::changes::read_when_changed;
use super::item_table::{ItemSummary, item_rows, item_table};
use super::queue;
use super::snippets;
use crate::console::fields::url;
use crate::console::folders::{FoldLimits, FoldedRow, RowKind, fold, largest};
use crate::console::frame::{Page, Updates};
use crate::console::items::ListingPage;
use crate::console::limits::{
    CELL_BYTES_MAX, FOLDER_LINKS_MAX, INDEX_READS_MAX, LIST_BYTES_MAX, ROWS_MAX,
    SORTED_INDEX_READS_MAX,
};
use crate::console::record;
use crate::console::stored_text::cell;
use crate::console::visit::Visit;
use crate::console::widgets::{
    checkbox, count, empty, field, filter, fit, more, pager, size, table,
};
use crate::endpoint::{READ_ITEMS, WRITE_ITEMS};
use crate::{CallFailure, api};
use maud::{Html, html};
use troupe_base::ids::{BucketId, Partition, PartitionKey};
use troupe_causality::Item;
use troupe_gateway::http::ApiError;
use troupe_gateway::http::k2v::Listing;
use troupe_quorum::message::receipt;
use troupe_store::range::KeyRange;

/// The query fields that determine what the Browse page lists, and in which format.
const SELECTION: &[&str] = &[
    "bucket",
    "pk",
    "prefix",
    "start",
    "end",
    "resume",
    "reverse",
    "conflicts",
    "deleted",
    "dead",
    "raw",
];

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, CallFailure> {
    let items = visit.items(READ_ITEMS)?;
    let Some(name) = visit.query.get("bucket") else {
        return choose_bucket(visit).await;
    };
    let bucket = items.bucket(name)?;

    let actions = html! {
        @if visit.may(api::GetBucketInfo) { a.button href=(url("/bucket", &[("id", &bucket.to_string())])) { "Bucket details" } }
        a.button href=(visit.query.url("/search", &["bucket"], &[("prefix", visit.query.get("pk").unwrap_or(visit.query.text("prefix")))])) { "Search" }
        @if visit.may(WRITE_ITEMS) { a.button.primary href=(visit.query.url("/item/new", &["bucket", "pk"], &[])) { "New item" } }
    };
    let (title, (body, updates)) = match visit.query.get("pk") {
        // Sorting reads the whole index, so that page is not refreshed.
        None if visit.query.has("by_size") => {
            (name, (partitions(visit, bucket).await?, Updates::Never))
        }
        None => (name, (partitions(visit, bucket).await?, Updates::Periodic)),
        Some(key) => (key, partition(visit, bucket, key).await?),
    };

    // Drop the last breadcrumb, which is this page itself.
    let mut parents = parents(visit);
    parents.pop();
    parents.extend(folder_links(visit, visit.query.text("pk")));
    Ok(Page {
        section: "Browse",
        title: title.to_owned(),
        parents,
        actions,
        body,
        updates,
    })
}

/// Returns the breadcrumbs (titles and URLs) for the list of buckets, the query's bucket, and the
/// query's partition if it has one.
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

/// Returns the breadcrumbs (titles and URLs) for the nearest folders that contain `key`, the
/// outermost first. Folders with very long paths are omitted, because their URLs would make the
/// page too large.
fn folder_links(visit: &Visit<'_>, key: &str) -> Vec<(String, String)> {
    let slashes = key.rmatch_indices('/').map(|(at, _)| at);
    let link = |slash: usize| {
        let name = key[..slash].rsplit('/').next().unwrap_or_default();
        let title = if name.is_empty() { "(empty)" } else { name };
        (title.to_owned(), folder_url(visit, &key[..=slash]))
    };

    let mut links: Vec<_> = slashes
        .filter(|slash| *slash < CELL_BYTES_MAX)
        .take(FOLDER_LINKS_MAX)
        .map(link)
        .collect();
    links.reverse();
    links
}

fn folder_url(visit: &Visit<'_>, folder: &str) -> String {
    visit
        .query
        .url("/browse", &["bucket", "by_size"], &[("prefix", folder)])
}

async fn choose_bucket(visit: &Visit<'_>) -> Result<Page, CallFailure> {
    if !visit.may(api::ListBuckets) {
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

async fn partitions(visit: &Visit<'_>, bucket: BucketId) -> Result<Html, CallFailure> {
    let items = visit.items(READ_ITEMS)?;
    let prefix = visit.query.text("prefix");
    let range = listing(visit).range().map_err(ApiError::from)?;
    let limits = |reads_max| FoldLimits {
        rows_max: ROWS_MAX,
        reads_max,
    };
    let is_by_size = visit.query.has("by_size");
    let page = if is_by_size {
        let read = async |range: KeyRange| items.index(bucket, range).await;
        largest(prefix, range, limits(SORTED_INDEX_READS_MAX), read).await?
    } else {
        let read = async |range: KeyRange| items.partitions(bucket, range).await;
        fold(prefix, range, limits(INDEX_READS_MAX), read).await?
    };
    // The token may have been revoked while the read waited.
    visit.api.require(READ_ITEMS)?;

    let columns = [
        ("Partition key", ""),
        ("Partitions", "num wide"),
        ("Items", "num"),
        ("Conflicts", "num wide"),
        ("Value bytes", "num"),
    ];
    let rows = if is_by_size {
        let is_full = page.rows.len() == ROWS_MAX || page.next.is_some();
        let (rows, left_out) = fit(page.rows, (ROWS_MAX, LIST_BYTES_MAX), |(_, row)| {
            folded_row(visit, row)
        });
        html! {
            @if let Some(next) = &page.next { p.note.warning { "Only the partitions before " (cell(next)) " were counted." } }
            (table(&columns, &rows))
            @if is_full || left_out.is_some() { (more("k2v-cli du --depth 1 --prefix PREFIX")) }
        }
    } else {
        rows(
            visit,
            page,
            |_, row| folded_row(visit, row),
            |rows| table(&columns, rows),
        )
    };
    let order = |by_size| {
        visit.query.url(
            "/browse",
            SELECTION,
            &[("resume", ""), ("by_size", by_size)],
        )
    };

    let folders = folder_links(visit, prefix);
    Ok(html! {
        section.card {
            (range_filter(visit, &html! {}, &html! {}))
            div id="list" data-live {
                @if !folders.is_empty() {
                    nav.parents aria-label="Folders" {
                        a href=(folder_url(visit, "")) { "All partitions" }
                        @for (title, href) in &folders { a href=(href) { (cell(title)) } }
                    }
                }
                nav.tabs aria-label="Order" {
                    a href=(order("")) aria-current=[(!is_by_size).then_some("true")] { "By name" }
                    a href=(order("1")) aria-current=[is_by_size.then_some("true")] { "By size" }
                }
                (rows)
            }
        }
    })
}

fn folded_row(visit: &Visit<'_>, row: &FoldedRow) -> Html {
    let is_folder = row.kind != RowKind::Partition;
    let href = if is_folder {
        folder_url(visit, &row.name)
    } else {
        visit
            .query
            .url("/browse", &["bucket"], &[("pk", &row.name)])
    };

    // Omit the folder that all rows share, so that the cell has room for the part that differs.
    let shared = visit.query.text("prefix").rfind('/').map_or(0, |at| at + 1);
    let name = row.name.get(shared..).filter(|rest| !rest.is_empty());
    let at_least = if row.kind == RowKind::LargeFolder {
        "≥ "
    } else {
        ""
    };

    html! {
        tr {
            td { a.key.folder[is_folder].partition[!is_folder] href=(href) { (cell(name.unwrap_or(&row.name))) } }
            td.num.wide { @if is_folder { (at_least) (count(row.partitions)) } }
            td.num { (at_least) (count(row.counters.entries)) }
            td.num.wide { (at_least) (conflicts(row.counters.conflicts)) }
            td.num { (at_least) (size(row.counters.bytes)) }
        }
    }
}

async fn partition(
    visit: &Visit<'_>,
    bucket: BucketId,
    key: &str,
) -> Result<(Html, Updates), CallFailure> {
    let partition = Partition::new(bucket, PartitionKey::new(key).map_err(ApiError::from)?);
    let listing = listing(visit);
    let query = &visit.query;
    let conflicts_only = query.has("conflicts");
    let with_deleted = query.has("deleted");
    let range = listing.range().map_err(ApiError::from)?;
    let summary = |sort_key: &str, item: &Item<'_>| {
        let is_wanted = !conflicts_only || item.values().len() > 1;
        let is_shown = is_wanted && !receipt::is_hidden(sort_key, &range);
        is_shown.then(|| ItemSummary::of(sort_key, item))
    };

    let read = async || {
        Ok(visit
            .items(READ_ITEMS)?
            .items(&partition, &listing, with_deleted, &summary)
            .await?)
    };
    let (page, fingerprint) =
        read_when_changed(visit, (&partition, query.get("prefix")), read).await?;
    let jobs = queue::summary(visit, &partition).await?;

    let rows = item_list(visit, page);
    let options = html! { (checkbox("Conflicts only", "conflicts", conflicts_only)) (checkbox("Include deleted", "deleted", with_deleted)) };
    let dead_letters = html! { @if jobs.is_some() { (field("Dead-letter partition", "dead", query.text("dead"), "partition key")) } };
    let body = html! {
        div id="queue" data-live { @if let Some(jobs) = &jobs { (jobs) } }
        section.card { (range_filter(visit, &dead_letters, &options)) div id="list" data-live { (rows) } }
        div id="snippets" data-live { (snippets::of_range(visit, &listing)) }
    };

    // Refresh a queue periodically, because its jobs become due without any write.
    Ok((
        body,
        if jobs.is_some() {
            Updates::Periodic
        } else {
            Updates::OnChange(fingerprint)
        },
    ))
}

/// Renders one page of a partition's items. If any value is a JSON object, adds tabs that switch
/// between field columns and raw values.
fn item_list(visit: &Visit<'_>, page: ListingPage<ItemSummary>) -> Html {
    let query = &visit.query;
    let fields = record::columns(page.rows.iter().flat_map(|(_, item)| item.records()));
    let is_raw = query.has("raw");
    let columns = if is_raw { &[] } else { fields.as_slice() };

    let render = |key: &str, item: &ItemSummary| {
        let href = query.url("/item", &["bucket", "pk"], &[("sk", key)]);
        item_rows(columns, (key, &href), item)
    };
    html! {
        @if !fields.is_empty() {
            nav.tabs aria-label="Format" {
                a href=(query.url("/browse", SELECTION, &[("raw", "")])) aria-current=[(!is_raw).then_some("true")] { "Columns" }
                a href=(query.url("/browse", SELECTION, &[("raw", "1")])) aria-current=[is_raw.then_some("true")] { "Raw" }
            }
        }
        (rows(visit, page, render, |rows| item_table(columns, rows)))
    }
}

fn range_filter(visit: &Visit<'_>, more_fields: &Html, options: &Html) -> Html {
    let query = &visit.query;
    // A browser would change the line endings in a hidden field, so send a key with control
    // characters in hex.
    let partition = hex::encode(query.text("pk"));
    let fields = html! {
        (field("Prefix", "prefix", query.text("prefix"), "any"))
        (field("Start", "start", query.text("start"), "first"))
        (field("End (exclusive)", "end", query.text("end"), "last"))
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
        &[
            ("bucket", query.text("bucket")),
            key,
            ("raw", query.text("raw")),
            ("by_size", query.text("by_size")),
        ],
        &fields,
    )
}

/// Renders the rows of `page` as a table, with links to the first and the next page.
fn rows<T>(
    visit: &Visit<'_>,
    page: ListingPage<T>,
    render: impl Fn(&str, &T) -> Html,
    into_table: impl Fn(&Html) -> Html,
) -> Html {
    let is_empty = page.rows.is_empty();
    let (markup, left_out) = fit(page.rows, (ROWS_MAX, LIST_BYTES_MAX), |(key, row)| {
        render(key, row)
    });

    let link = |resume: &str| visit.query.url("/browse", SELECTION, &[("resume", resume)]);
    let next = left_out
        .map(|(key, _)| key)
        .or(page.next)
        .map(|key| link(&key));

    html! {
        @if !is_empty { (into_table(&markup)) }
        @else if next.is_some() { (empty("No matches so far", "No item matches in this part of the range. The next page continues the search.")) }
        @else { (empty("No items", "This range contains no items.")) }
        (pager("", visit.query.has("resume").then(|| ("First", link(""))), next))
    }
}
