//! The last refused and slow requests of all nodes, with their reasons.

use crate::CallFailure;
use crate::console::fields::url;
use crate::console::frame::{Page, Updates};
use crate::console::limits::LIST_BYTES_MAX;
use crate::console::stored_text::{cell, user};
use crate::console::visit::{ALL_NODES, Visit};
use crate::console::widgets::{
    Tone, badge, bounded_table, card, count, counted, empty, field, filter, latency, sentence,
    short_id, when,
};
use crate::model::{MultiResponse, RecentRequest, RecentRequestsResp};
use jiff::Timestamp;
use maud::{Markup, html};
use std::cmp::Reverse;

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, CallFailure> {
    let recent: MultiResponse<RecentRequestsResp> =
        visit.api.get("ListRecentRequests", ALL_NODES).await?;
    let search = visit.query.text("q").trim().to_lowercase();

    let list = |of_node: fn(&RecentRequestsResp) -> &Vec<RecentRequest>, when_empty: Markup| {
        let all = recent
            .success
            .iter()
            .flat_map(|(node, lists)| of_node(lists).iter().map(move |request| (node, request)));
        let mut requests: Vec<_> = all
            .filter(|(_, request)| matches(request, &search))
            .collect();
        requests.sort_by_cached_key(|(_, request)| Reverse(request.time.parse::<Timestamp>().ok()));

        let columns = [
            ("Reason", ""),
            ("Request", ""),
            ("Key", "wide"),
            ("Last", "num wide"),
        ];
        match requests.is_empty() {
            true => when_empty,
            false => bounded_table(
                &columns,
                requests,
                (LIST_BYTES_MAX, "troupe activity"),
                |(node, request)| row(node, request),
            ),
        }
    };

    let refused = list(
        |node| &node.refused,
        empty(
            "No refused requests",
            "Each 403 and each other error appears here with its cause.",
        ),
    );
    let slow = list(
        |node| &node.slow,
        empty(
            "No slow requests",
            "A slow request appears here with what it waited for.",
        ),
    );

    let body = html! {
        (filter(&url("/activity", &[]), &[], &field("Reason, status, call, bucket, key, prefix or request id", "q", visit.query.text("q"), "any")))
        div.sections id="list" data-live {
            @if !recent.error.is_empty() {
                p.note.warning { "The requests of " (counted(recent.error.len() as u64, "node")) " are missing: no answer came." }
            }
            (card("Refused", &refused))
            (card("Slow", &slow))
        }
    };
    Ok(Page {
        updates: Updates::Periodic,
        ..Page::of("Activity", body)
    })
}

fn matches(request: &RecentRequest, search: &str) -> bool {
    let status = request.status.to_string();
    let optional = [
        &request.bucket,
        &request.access_key_id,
        &request.key_name,
        &request.prefix,
        &request.subject,
        &request.request_id,
    ]
    .into_iter()
    .flatten();
    optional
        .chain([&request.reason, &request.call, &status])
        .any(|text| text.to_lowercase().contains(search))
}

fn row(node: &str, request: &RecentRequest) -> Markup {
    let outcome = match request.milliseconds {
        Some(ms) => badge(Tone::Warning, &latency(ms as f64 * 1000.0)),
        None => badge(
            if request.status >= 500 {
                Tone::Bad
            } else {
                Tone::Warning
            },
            &request.status.to_string(),
        ),
    };

    html! {
        tr {
            td {
                (outcome) " " code { (cell(&request.reason)) }
                @if request.count > 1 { " " span.faint { "× " (count(request.count)) } }
                small { (sentence(&request.detail)) }
            }
            td.whole { (cell(&request.call)) @if let Some(bucket) = &request.bucket { small { (cell(bucket)) } } }
            td.wide {
                @if let Some(id) = &request.access_key_id {
                    a href=(url("/key", &[("id", id)])) { (cell(request.key_name.as_deref().filter(|name| !name.is_empty()).unwrap_or(id))) }
                } @else { span.faint { "none" } }
                @if request.prefix.is_some() || request.subject.is_some() {
                    small { "for " (user(request.prefix.as_deref(), request.subject.as_deref())) }
                }
            }
            td.num.wide {
                (when(&request.time)) small { "on " (short_id(node)) }
                @if let Some(id) = &request.request_id { small title="Request id" { code { (cell(id)) } } }
            }
        }
    }
}
