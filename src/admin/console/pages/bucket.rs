//! The page of one bucket: its usage, quotas and permissions, and its largest and busiest
//! partitions.

use super::buckets::{address, display_name};
use super::grants;
use crate::console::fields::{Fields, url};
use crate::console::frame::Page;
use crate::console::limits::{PARTITIONS_SCANNED, SIDE_LIST_BYTES_MAX};
use crate::console::stored_text::{self, cell};
use crate::console::visit::{ALL_NODES, Done, Visit};
use crate::console::widgets::{
    Tone, bar, bounded_table, card, confirmed, count, counted, field, or_reason, popup, size, stat,
    usage_bar, when,
};
use crate::endpoint::READ_ITEMS;
use crate::model::{
    ApiBucketQuotas, GetBucketInfoResponse, PartitionSize, TopUser, UpdateBucketRequestBody,
};
use crate::{CallFailure, api};
use maud::{Html, html};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use troupe_config::Bytes;
use troupe_gateway::metrics::TOP_SECONDS_DEFAULT;

/// The maximum number of rows in the tables of the largest and the busiest partitions.
const PARTITION_ROWS: usize = 10;

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, CallFailure> {
    let id = [("id", visit.query.text("id"))];
    let bucket = visit.api.get(api::GetBucketInfo, &id).await?;
    let (totals, largest, busiest, grants) = tokio::join!(
        visit.api.get(api::GetBucketTotals, &id),
        largest(visit, &bucket),
        busiest(visit, &bucket),
        grants::of_bucket(visit, &bucket),
    );

    let quota = |used, limit: Option<u64>, unit: fn(u64) -> String| match limit {
        Some(limit) => {
            html! { (usage_bar(used, limit)) "Quota: " (unit(used)) " of " (unit(limit)) " used" }
        }
        None => html! { "no quota" },
    };
    let conflicts = totals.map_or("unknown".to_owned(), |totals| count(totals.conflicts));
    let body = html! {
        dl.stats {
            (stat("Stored bytes", &size(bucket.stored_bytes), &quota(bucket.stored_bytes, bucket.quotas.max_size, size)))
            (stat("Value bytes", &size(bucket.bytes), &html! { "without keys and overhead" }))
            (stat("Tombstone bytes", &size(bucket.tombstone_bytes), &html! { "not counted in the quota, nor are " (size(bucket.idempotency_bytes)) " of idempotency records" }))
            (stat("Items", &count(bucket.objects), &quota(bucket.objects, bucket.quotas.max_objects, count)))
            (stat("Partitions", &count(bucket.partitions), &html! { "with at least one item" }))
            (stat("Conflicts", &conflicts, &html! { "items with siblings" }))
        }
        (grants)
        div.columns { (or_reason("Largest partitions", largest)) (or_reason("Busiest partitions", busiest)) }
        (card("Details", &html! {
            dl.facts {
                dt { "Id" } dd { code { (bucket.id) } }
                dt { "Names" } dd { (cell(&bucket.global_aliases.join(", "))) }
                dt { "Created" } dd { (when(&bucket.created)) }
                dt { "CORS" } dd { (counted(bucket.cors_rules.len() as u64, "rule")) }
            }
        }))
    };

    Ok(Page {
        title: display_name(&bucket.global_aliases, &bucket.id),
        parents: vec![("Buckets".to_owned(), url("/buckets", &[]))],
        actions: actions(visit, &bucket),
        ..Page::of("Buckets", body)
    })
}

fn actions(visit: &Visit<'_>, bucket: &GetBucketInfoResponse) -> Html {
    let id = [("id", bucket.id.as_str())];
    let ApiBucketQuotas {
        max_size,
        max_objects,
    } = bucket.quotas;
    html! {
        @if visit.may(READ_ITEMS) {
            a.button.primary href=(url("/browse", &[("bucket", address(&bucket.global_aliases, &bucket.id))])) { "Browse" }
        }
        @if visit.may(api::UpdateBucket) {
            (popup(visit, ("Quotas", ""), &url("/bucket/quotas", &id), &html! {
                (field("Maximum stored bytes", "size", &max_size.map_or_default(exact_size), "no limit, or e.g. 10 GB"))
                (field("Maximum items", "items", &max_objects.map_or_default(|max| max.to_string()), "no limit"))
                button.primary { "Save quotas" }
            }))
        }
        @if visit.may(api::DeleteBucket) {
            (confirmed(visit, ("Delete", "Delete bucket"), &url("/bucket/delete", &id), &html! {
                p { "Only an empty bucket can be deleted. Its names can be reused immediately." }
            }))
        }
    }
}

/// Formats a size for an input field. Uses a unit only if the result parses back to exactly
/// `bytes`.
pub(super) fn exact_size(bytes: u64) -> String {
    Some(size(bytes))
        .filter(|text| text.parse() == Ok(Bytes(bytes)))
        .unwrap_or_else(|| bytes.to_string())
}

fn partition_link(visit: &Visit<'_>, bucket: &GetBucketInfoResponse, key: &str) -> Html {
    let href = url(
        "/browse",
        &[
            ("bucket", address(&bucket.global_aliases, &bucket.id)),
            ("pk", key),
        ],
    );
    html! { @if visit.may(READ_ITEMS) { a.key href=(href) { (cell(key)) } } @else { span.key { (cell(key)) } } }
}

async fn largest(visit: &Visit<'_>, bucket: &GetBucketInfoResponse) -> Result<Html, CallFailure> {
    let scan = if visit.query.has("scan") {
        String::new()
    } else {
        PARTITIONS_SCANNED.to_string()
    };
    let found = visit
        .api
        .get(
            api::ListLargestPartitions,
            &[("id", &bucket.id), ("scan", &scan)],
        )
        .await?;
    let Some(first) = found.partitions.first() else {
        return Ok(card(
            "Largest partitions",
            &html! { p.hint { "The bucket is empty." } },
        ));
    };

    let columns = [
        ("Partition", ""),
        ("Items", "num wide"),
        ("Stored bytes", "num"),
        ("Tombstone bytes", "num"),
    ];
    let both = |row: &PartitionSize| row.stored_bytes.saturating_add(row.tombstone_bytes);
    let rows = found.partitions.iter().take(PARTITION_ROWS);
    let content = html! {
        (bounded_table(&columns, rows, (SIDE_LIST_BYTES_MAX, "troupe bucket largest"), |row| html! {
            tr {
                td { (partition_link(visit, bucket, &row.partition_key)) (bar(both(row), both(first), Tone::Neutral)) }
                td.num.wide { (count(row.entries)) }
                td.num { (size(row.stored_bytes)) }
                td.num { (size(row.tombstone_bytes)) }
            }
        }))
        @if !found.complete {
            p.hint {
                "Among the first " (count(found.scanned)) " partitions. "
                @if !scan.is_empty() { a href=(visit.query.url("/bucket", &["id"], &[("scan", "1")])) { "Scan up to a million partitions" } }
            }
        }
    };
    Ok(card("Largest partitions", &content))
}

/// Renders the card with the bucket's busiest partitions and users. Nodes count operations per
/// partition only during a sample, and the page takes a sample only if the query has the field
/// `sample`.
async fn busiest(visit: &Visit<'_>, bucket: &GetBucketInfoResponse) -> Result<Html, CallFailure> {
    visit.api.require(api::GetTop)?;

    let mut sums: BTreeMap<String, (u64, u64)> = BTreeMap::new();
    let mut users = Vec::new();
    if visit.query.has("sample") {
        let samples = visit.api.get(api::GetTop, ALL_NODES).await?;
        users = TopUser::sums(samples.success.values());
        users.retain(|user| user.bucket == address(&bucket.global_aliases, &bucket.id));
        let prefix = format!("{}/", address(&bucket.global_aliases, &bucket.id));
        for row in samples
            .success
            .values()
            .flat_map(|sample| &sample.partitions)
        {
            if let Some(key) = row.name.strip_prefix(&prefix) {
                let (reads, writes) = sums.entry(key.to_owned()).or_default();
                *reads = reads.saturating_add(row.reads);
                *writes = writes.saturating_add(row.writes);
            }
        }
    }

    let mut rows = Vec::from_iter(sums);
    rows.sort_by_key(|(_, (reads, writes))| Reverse(reads.saturating_add(*writes)));

    let rate = |count: u64| format!("{:.1}", count as f64 / f64::from(TOP_SECONDS_DEFAULT));
    let columns = [("Partition", ""), ("Reads/s", "num"), ("Writes/s", "num")];
    let user_columns = [
        ("Temporary credentials for", ""),
        ("Operations/s", "num"),
        ("Errors/s", "num"),
    ];
    let content = html! {
        @if !rows.is_empty() {
            (bounded_table(&columns, rows.iter().take(PARTITION_ROWS), (SIDE_LIST_BYTES_MAX, "troupe top"), |(key, (reads, writes))| html! {
                tr { td { (partition_link(visit, bucket, key)) } td.num { (rate(*reads)) } td.num { (rate(*writes)) } }
            }))
        } @else if visit.query.has("sample") {
            p.hint { "No partition of this bucket was among the hundred busiest of any node." }
        } @else {
            p.hint { "Nodes count requests by partition only while you take a sample." }
        }
        @if !users.is_empty() {
            (bounded_table(&user_columns, users.iter().take(PARTITION_ROWS), (SIDE_LIST_BYTES_MAX, "troupe top"), |user| html! {
                tr {
                    td { (stored_text::user(user.prefix.as_deref(), user.subject.as_deref())) small { (cell(&user.access_key_id)) } }
                    td.num { (rate(user.reads.saturating_add(user.writes))) } td.num { (rate(user.errors)) }
                }
            }))
        }
        div.buttons { a.button href=(visit.query.url("/bucket", &["id"], &[("sample", "1")])) { "Sample for " (TOP_SECONDS_DEFAULT) " seconds" } }
    };
    Ok(card("Busiest partitions", &content))
}

pub(super) async fn set_quotas(visit: &Visit<'_>, form: &Fields) -> Result<Done, CallFailure> {
    let id = [("id", visit.query.text("id"))];
    let max_size = form
        .parsed("size", "a size such as 10 GB, or empty")?
        .map(|Bytes(bytes)| bytes);
    let quotas = Some(ApiBucketQuotas {
        max_size,
        max_objects: form.parsed("items", "a number, or empty")?,
    });
    visit
        .api
        .post(
            api::UpdateBucket,
            &id,
            &UpdateBucketRequestBody {
                quotas,
                ..Default::default()
            },
        )
        .await?;
    Ok(Done::new(url("/bucket", &id), "Quotas saved."))
}

pub(super) async fn delete(visit: &Visit<'_>) -> Result<Done, CallFailure> {
    visit
        .api
        .post(api::DeleteBucket, &[("id", visit.query.text("id"))], &())
        .await?;
    Ok(Done::new(url("/buckets", &[]), "Bucket deleted."))
}
