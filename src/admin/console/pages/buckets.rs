//! The list of buckets.

use crate::console::fields::{Fields, url};
use crate::console::frame::Page;
use crate::console::limits::LIST_BYTES_MAX;
use crate::console::stored_text::cell;
use crate::console::visit::{Done, Visit};
use crate::console::widgets::{
    Tone, badge, count, empty, field, filter, paged_table, popup, short_id, size, when,
};
use crate::endpoint::READ_ITEMS;
use crate::model::{CreateBucketRequest, ListBucketsResponseItem};
use crate::{CallFailure, api};
use maud::{Html, html};
use std::cmp::Reverse;

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, CallFailure> {
    let actions = html! {
        @if visit.may(api::CreateBucket) {
            (popup(visit, ("New bucket", "primary"), &url("/bucket/create", &[]), &html! {
                (field("Name", "name", "", "my-app"))
                button.primary { "Create bucket" }
            }))
        }
    };
    let body = list(visit, "/buckets", |bucket| {
        url("/bucket", &[("id", &bucket.id)])
    })
    .await?;
    Ok(Page {
        actions,
        ..Page::of("Buckets", body)
    })
}

/// Returns the name by which K2V calls address a bucket: its first global alias, or else its id.
pub(super) fn address<'b>(global_aliases: &'b [String], id: &'b str) -> &'b str {
    global_aliases.first().map_or(id, String::as_str)
}

/// Returns the name to display for a bucket: its first global alias, or else its shortened id.
pub(super) fn display_name(global_aliases: &[String], id: &str) -> String {
    global_aliases
        .first()
        .cloned()
        .unwrap_or_else(|| short_id(id))
}

/// Renders the filter form and the table of buckets for the page at `path`. `link` returns the URL
/// that a bucket's name links to.
pub(super) async fn list(
    visit: &Visit<'_>,
    path: &str,
    link: impl Fn(&ListBucketsResponseItem) -> String,
) -> Result<Html, CallFailure> {
    let mut buckets = visit
        .api
        .get(api::ListBuckets, &[("totals", "true")])
        .await?;
    if buckets.is_empty() {
        let hint =
            "A bucket holds the items of one application. `troupe bucket create NAME` creates one.";
        return Ok(html! { section.card { (empty("No buckets yet", hint)) } });
    }

    let search = visit.query.text("q").trim().to_lowercase();
    let order = visit.query.text("order");
    buckets.retain(|bucket| {
        bucket.id.starts_with(&search)
            || bucket
                .global_aliases
                .iter()
                .any(|name| name.contains(&search))
    });

    buckets.sort_by_cached_key(|bucket| {
        let totals = bucket.totals.unwrap_or_default();
        let weight = match order {
            "stored bytes" => totals.stored_bytes,
            "items" => totals.entries,
            "conflicts" => totals.conflicts,
            _ => 0,
        };
        (
            Reverse(weight),
            display_name(&bucket.global_aliases, &bucket.id),
        )
    });

    let columns = [
        ("Name", ""),
        ("Stored bytes", "num"),
        ("Value bytes", "num wide"),
        ("Items", "num"),
        ("Partitions", "num wide"),
        ("Conflicts", "num wide"),
        ("Created", "num wide"),
    ];
    let page_link = |from: &str| visit.query.url(path, &["q", "order"], &[("from", from)]);
    Ok(html! {
        section.card {
            (filter(&url(path, &[]), &[], &html! {
                (field("Name or id", "q", visit.query.text("q"), "any"))
                label { "Sort" select name="order" {
                    @for name in ["name", "stored bytes", "items", "conflicts"] { option value=(name) selected[name == order] { "by " (name) } }
                } }
            }))
            div id="list" data-live {
                @if buckets.is_empty() { (empty("No matching buckets", "Change the filter.")) }
                @else { (paged_table(visit, (&columns, LIST_BYTES_MAX), &buckets, |bucket| row(visit, bucket, &link(bucket)), page_link)) }
            }
        }
    })
}

fn row(visit: &Visit<'_>, bucket: &ListBucketsResponseItem, href: &str) -> Html {
    let browse = url(
        "/browse",
        &[("bucket", address(&bucket.global_aliases, &bucket.id))],
    );
    html! {
        tr {
            td { a.name href=(href) { (cell(&display_name(&bucket.global_aliases, &bucket.id))) } }
            @if let Some(totals) = bucket.totals {
                td.num { (size(totals.stored_bytes)) }
                td.num.wide { (size(totals.bytes)) }
                td.num { @if totals.entries > 0 && visit.may(READ_ITEMS) { a href=(browse) { (count(totals.entries)) } } @else { (count(totals.entries)) } }
                td.num.wide { (count(totals.partitions)) }
                td.num.wide { (conflicts(totals.conflicts)) }
            } @else {
                td.num.faint { "unknown" } td.wide {} td.num.faint { "unknown" } td.wide {} td.wide {}
            }
            td.num.wide.faint { (when(&bucket.created)) }
        }
    }
}

pub(super) fn conflicts(number: u64) -> Html {
    if number == 0 {
        html! { span.faint { "0" } }
    } else {
        badge(Tone::Warning, &count(number))
    }
}

pub(super) async fn create(visit: &Visit<'_>, form: &Fields) -> Result<Done, CallFailure> {
    let request = CreateBucketRequest {
        global_alias: Some(form.text("name").trim().to_owned()),
        local_alias: None,
    };
    let bucket = visit.api.post(api::CreateBucket, &[], &request).await?;
    Ok(Done::new(
        url("/bucket", &[("id", &bucket.id)]),
        "Bucket created. To use it, grant a key access.",
    ))
}
