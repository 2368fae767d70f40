//! The Activity page: the recent failed and slow K2V requests of all nodes, with their reasons. An
//! operator can sign out the users who made them.

use crate::console::fields::url;
use crate::console::frame::{Page, Updates};
use crate::console::limits::LIST_BYTES_MAX;
use crate::console::stored_text::{cell, line, user};
use crate::console::visit::{ALL_NODES, Done, Visit};
use crate::console::widgets::{
    Tone, badge, bounded_table, card, confirmed, count, counted, empty, field, filter, latency,
    sentence, short_id, when,
};
use crate::model::{RecentRequest, RecentRequestsResp, RevokeCredentialsRequest};
use crate::{CallFailure, api};
use jiff::Timestamp;
use maud::{Html, html};
use std::cmp::Reverse;

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, CallFailure> {
    let recent = visit.api.get(api::ListRecentRequests, ALL_NODES).await?;
    let search = visit.query.text("q").trim().to_lowercase();

    let list = |of_node: fn(&RecentRequestsResp) -> &Vec<RecentRequest>, when_empty: Html| {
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
            ("Request", "wide"),
            ("Key and user", "caller"),
            ("Last seen", "num wide"),
            ("Actions", "end"),
        ];
        match requests.is_empty() {
            true => when_empty,
            false => bounded_table(
                &columns,
                requests,
                (LIST_BYTES_MAX, "troupe activity"),
                |(node, request)| row(visit, node, request),
            ),
        }
    };

    let refused = list(
        |node| &node.errors,
        empty(
            "No failed requests",
            "Requests that fail with 403 or another error appear here, with the cause.",
        ),
    );
    let slow = list(
        |node| &node.slow,
        empty(
            "No slow requests",
            "Slow requests appear here, with a breakdown of their waiting time.",
        ),
    );

    let body = html! {
        (filter(&url("/activity", &[]), &[], &field("Reason, status, call, bucket, key, user or request id", "q", visit.query.text("q"), "any")))
        div.sections id="list" data-live {
            @if !recent.error.is_empty() {
                p.note.warning { "Requests from " (counted(recent.error.len() as u64, "node")) " are missing, because no response arrived." }
            }
            (card("Failed requests", &refused))
            (card("Slow requests", &slow))
        }
    };
    Ok(Page {
        updates: Updates::Periodic,
        ..Page::of("Activity", body)
    })
}

/// Revokes the temporary credentials of the user that the query identifies. `RevokeCredentials`
/// rejects a request that identifies no user or several users, so a missing prefix is never treated
/// as "all partitions".
pub(super) async fn sign_out(visit: &Visit<'_>) -> Result<Done, CallFailure> {
    let query = &visit.query;
    let request = RevokeCredentialsRequest {
        access_key_id: query.text("key").to_owned(),
        bucket_id: query.text("bucket").to_owned(),
        prefix: query.get("prefix").map(str::to_owned),
        all_partitions: query.has("all_partitions"),
        subject: query.get("subject").map(str::to_owned),
    };
    visit
        .api
        .post(api::RevokeCredentials, &[], &request)
        .await?;
    Ok(Done::new(
        query.url("/activity", &["q"], &[]),
        "The user has been signed out. The application can still issue new credentials.",
    ))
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

fn row(visit: &Visit<'_>, node: &str, request: &RecentRequest) -> Html {
    let result = match request.milliseconds {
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
                (result) " " code { (cell(&request.reason)) }
                @if request.count > 1 { " " span.faint { "× " (count(request.count)) } }
                small { (sentence(&request.detail)) }
            }
            td.wide { (cell(&request.call)) @if let Some(bucket) = &request.bucket { small { (cell(bucket)) } } }
            td {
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
            td.end { @if let Some(form) = sign_out_form(visit, request) { (form) } }
        }
    }
}

/// Renders the button that signs out the user who made `request`. Returns `None` unless the request
/// used temporary credentials and the session may revoke them.
fn sign_out_form(visit: &Visit<'_>, request: &RecentRequest) -> Option<Html> {
    if !visit.may(api::RevokeCredentials) {
        return None;
    }
    let key = request.access_key_id.as_deref()?;
    // Use the bucket of the credentials, because a rejected request may have addressed a different
    // bucket.
    let bucket = request.user_bucket_id.as_deref()?;

    let (user_field, whose) = match (request.subject.as_deref(), request.prefix.as_deref()) {
        (Some(subject), _) => (
            ("subject", subject),
            html! { "for the subject " code { (line(subject)) } ", regardless of their prefix." },
        ),
        (None, Some("")) => (
            ("all_partitions", "1"),
            html! { "for all partitions, including credentials with a subject. Credentials with a \
            prefix stay valid." },
        ),
        (None, Some(prefix)) => (
            ("prefix", prefix),
            html! { "for the prefix " code { (line(prefix)) } " and everything that it covers, including credentials with a subject." },
        ),
        (None, None) => return None,
    };

    let action = visit.query.url(
        "/activity/sign-out",
        &["q"],
        &[("key", key), ("bucket", bucket), user_field],
    );
    let warning = html! {
        p { "This revokes the temporary credentials that this key has issued so far for the \
             user's bucket and " (whose) }
        p.hint { "The application can issue new credentials. To keep the user out, first remove the \
             user from the application." }
    };
    Some(confirmed(
        visit,
        ("Sign out", "Sign out user"),
        &action,
        &warning,
    ))
}
