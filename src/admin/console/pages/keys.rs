//! The pages for access keys. The console shows a key's secret only once, right after creating the
//! key, and never fetches an existing secret.

use super::grants;
use crate::console::fields::{Fields, invalid, url};
use crate::console::frame::Page;
use crate::console::limits::LIST_BYTES_MAX;
use crate::console::session::Notice;
use crate::console::stored_text::cell;
use crate::console::visit::{Done, Visit};
use crate::console::widgets::{
    Tone, badge, card, confirmed, count, empty, field, filter, paged_table, popup, size, when,
};
use crate::model::{
    ApiKeyLimitChanges, ApiKeyLimits, GetKeyInfoResponse, ListKeysResponseItem,
    UpdateKeyRequestBody,
};
use crate::{CallFailure, api};
use maud::{Html, html};
use std::num::NonZeroU64;
use troupe_config::Bytes;

pub(super) async fn list_page(visit: &Visit<'_>) -> Result<Page, CallFailure> {
    let mut keys = visit.api.get(api::ListKeys, &[]).await?;
    let has_keys = !keys.is_empty();
    let search = visit.query.text("q").trim().to_lowercase();
    keys.retain(|key| {
        key.name.to_lowercase().contains(&search) || key.id.to_lowercase().starts_with(&search)
    });
    keys.sort_by(|a, b| a.name.cmp(&b.name));

    let columns = [
        ("Name", ""),
        ("Id", "wide"),
        ("Created", "num wide"),
        ("Expires", "num"),
    ];
    let row = |key: &ListKeysResponseItem| {
        html! {
            tr {
                td { a.name href=(url("/key", &[("id", &key.id)])) { (cell(if key.name.is_empty() { &key.id } else { &key.name })) } }
                td.wide { code { (key.id) } }
                td.num.wide.faint { (when(key.created.as_deref().unwrap_or_default())) }
                td.num { (expiry(key.expiration.as_deref(), key.expired)) }
            }
        }
    };

    let link = |from: &str| visit.query.url("/keys", &["q"], &[("from", from)]);
    let body = html! {
        section.card {
            @if has_keys { (filter(&url("/keys", &[]), &[], &field("Name or id", "q", visit.query.text("q"), "any"))) }
            div id="list" data-live {
                @if !has_keys { (empty("No keys yet", "An application signs its requests with an access key. `troupe key create NAME` creates one.")) }
                @else if keys.is_empty() { (empty("No matching keys", "Change the filter.")) }
                @else { (paged_table(visit, (&columns, LIST_BYTES_MAX), &keys, row, link)) }
            }
        }
    };

    let actions = html! {
        @if visit.may(api::CreateKey) { (popup(visit, ("New key", "primary"), &url("/key/create", &[]), &key_form("", "", "Create key"))) }
    };
    Ok(Page {
        actions,
        ..Page::of("Keys", body)
    })
}

pub(super) async fn page(visit: &Visit<'_>) -> Result<Page, CallFailure> {
    let id = [("id", visit.query.text("id"))];
    let key = visit.api.get(api::GetKeyInfo, &id).await?;
    let grants = grants::of_key(visit, &key).await;
    let limits = key.limits.unwrap_or_default();

    let body = html! {
        (card("Details", &html! {
            dl.facts {
                dt { "Id" } dd { code { (key.access_key_id) } }
                dt { "Created" } dd { (when(key.created.as_deref().unwrap_or_default())) }
                dt { "Expires" } dd { (expiry(key.expiration.as_deref(), key.expired)) }
                dt { "Requests per second" } dd { (limit(limits.requests_per_second, count)) }
                dt { "Bytes per second" } dd { (limit(limits.bytes_per_second, size)) }
                dt { "Stored bytes" } dd { @if let Some(used) = key.stored_bytes { (size(used)) " of " } (limit(limits.stored_bytes, size)) }
            }
        }))
        (grants)
    };

    let actions = html! {
        @if visit.may(api::UpdateKey) {
            (popup(visit, ("Edit name or expiry", ""), &url("/key/update", &id), &key_form(&key.name, key.expiration.as_deref().unwrap_or_default(), "Save")))
            (popup(visit, ("Limits", ""), &url("/key/limits", &id), &limits_form(limits)))
        }
        @if visit.may(api::DeleteKey) {
            (confirmed(visit, ("Delete", "Delete key"), &url("/key/delete", &id), &html! {
                p { "Requests with this key will be rejected immediately, including requests in \
                     flight. This cannot be undone." }
            }))
        }
    };

    let title = if key.name.is_empty() {
        key.access_key_id
    } else {
        key.name
    };
    Ok(Page {
        title,
        parents: vec![("Keys".to_owned(), url("/keys", &[]))],
        actions,
        ..Page::of("Keys", body)
    })
}

fn limit(max: Option<NonZeroU64>, unit: fn(u64) -> String) -> Html {
    html! { @if let Some(max) = max { "at most " (unit(max.get())) } @else { span.faint { "no limit" } } }
}

fn limits_form(limits: ApiKeyLimits) -> Html {
    let text = |max: Option<NonZeroU64>| max.map_or_default(|max| max.to_string());
    html! {
        (field("Requests per second, per node", "requests", &text(limits.requests_per_second), "no limit, or e.g. 1000"))
        (field("Bytes per second, per node", "bytes", &text(limits.bytes_per_second), "no limit, or e.g. 10MiB"))
        (field("Stored bytes", "stored", &text(limits.stored_bytes), "no limit, or e.g. 10GiB"))
        button.primary { "Save limits" }
    }
}

fn key_form(name: &str, expires: &str, button: &str) -> Html {
    html! {
        (field("Name", "name", name, "my-app"))
        (field("Expires", "expires", expires, "never, or e.g. 30d or 2030-01-31T12:00:00Z"))
        button.primary { (button) }
    }
}

fn expiry(date: Option<&str>, is_expired: bool) -> Html {
    match date {
        None => html! { span.faint { "never" } },
        Some(_) if is_expired => badge(Tone::Bad, "expired"),
        Some(date) => when(date),
    }
}

fn request_of(form: &Fields) -> Result<UpdateKeyRequestBody, CallFailure> {
    let expiration = form.expiry()?.map(|date| date.to_string());
    let name = form.get("name").map(str::to_owned);
    Ok(UpdateKeyRequestBody {
        name,
        never_expires: expiration.is_none(),
        expiration,
        ..Default::default()
    })
}

pub(super) async fn create(visit: &Visit<'_>, form: &Fields) -> Result<Done, CallFailure> {
    let key = visit
        .api
        .post(api::CreateKey, &[], &request_of(form)?)
        .await?;
    Ok(Done {
        next: url("/key", &[("id", &key.access_key_id)]),
        notice: creation_notice(visit, &key),
    })
}

/// Returns the notice for a new key, with the `export` lines that a client needs to use the key.
fn creation_notice(visit: &Visit<'_>, key: &GetKeyInfoResponse) -> Notice {
    let identity = &visit.console.admin.identity;
    let (endpoint, advice) = match (
        &identity.public.k2v_endpoint,
        visit.console.local_k2v_url.get(),
    ) {
        (Some(public), _) => (Some(public), ""),
        (None, Some(local)) => (
            Some(local),
            " K2V_ENDPOINT is the node's local address, because k2v_api.public_endpoint is not set.",
        ),
        (None, None) => (
            None,
            " Set K2V_ENDPOINT yourself, because k2v_api.public_endpoint is not set.",
        ),
    };

    let variables = [
        ("K2V_ENDPOINT", endpoint),
        ("AWS_REGION", Some(&identity.region)),
        ("AWS_ACCESS_KEY_ID", Some(&key.access_key_id)),
        ("AWS_SECRET_ACCESS_KEY", key.secret_access_key.as_ref()),
    ];
    // Unset `K2V_URL`, because clients would prefer it to these variables, and it may contain
    // another key.
    let mut lines = vec!["unset K2V_URL".to_owned()];
    for (name, value) in variables {
        lines.extend(
            value.map(|value| format!("export {name}={}", troupe_shell_word::quoted(value))),
        );
    }

    Notice {
        text: format!(
            "Key created. Copy its secret now, because the console shows it only once.{advice}"
        ),
        exports: Some(lines.join("\n")),
    }
}

pub(super) async fn update(visit: &Visit<'_>, form: &Fields) -> Result<Done, CallFailure> {
    let id = [("id", visit.query.text("id"))];
    visit
        .api
        .post(api::UpdateKey, &id, &request_of(form)?)
        .await?;
    Ok(Done::new(url("/key", &id), "Key updated."))
}

pub(super) async fn set_limits(visit: &Visit<'_>, form: &Fields) -> Result<Done, CallFailure> {
    let id = [("id", visit.query.text("id"))];
    let positive = |Bytes(bytes)| {
        NonZeroU64::new(bytes).ok_or_else(|| invalid("a limit must be above 0, or empty"))
    };
    let bytes = |name| {
        form.parsed(name, "a size such as 10MiB, or empty")?
            .map(positive)
            .transpose()
    };
    let limits = Some(ApiKeyLimitChanges {
        requests_per_second: Some(form.parsed("requests", "a number above 0, or empty")?),
        bytes_per_second: Some(bytes("bytes")?),
        stored_bytes: Some(bytes("stored")?),
    });

    visit
        .api
        .post(
            api::UpdateKey,
            &id,
            &UpdateKeyRequestBody {
                limits,
                ..Default::default()
            },
        )
        .await?;
    Ok(Done::new(url("/key", &id), "Limits saved."))
}

pub(super) async fn delete(visit: &Visit<'_>) -> Result<Done, CallFailure> {
    visit
        .api
        .post(api::DeleteKey, &[("id", visit.query.text("id"))], &())
        .await?;
    Ok(Done::new(url("/keys", &[]), "Key deleted."))
}
