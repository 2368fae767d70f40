//! The table of permissions that access keys have on buckets. A bucket's page lists the keys that
//! may use the bucket, and a key's page lists the buckets that the key may use.

use super::buckets::{address, display_name};
use crate::console::fields::{Fields, invalid, url};
use crate::console::limits::{LIST_BYTES_MAX, SUGGESTIONS_MAX};
use crate::console::stored_text::{cell, plain};
use crate::console::visit::{Done, Visit};
use crate::console::widgets::{Tone, badge, checkbox, field, paged_table, popup};
use crate::endpoint::ScopeEntry;
use crate::model::{
    ApiBucketKeyPerm, BucketKeyPermChangeRequest, GetBucketInfoResponse, GetKeyInfoResponse,
};
use crate::{CallFailure, api};
use maud::{Html, html};
use troupe_control::PartitionScope;

/// Whether the permissions table is on a bucket's page or on a key's page. The page's query has the
/// `id` of that bucket or key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Bucket,
    Key,
}

/// A row of the permissions table: the permissions of one key on one bucket.
struct GrantRow<'a> {
    /// The id of the key (on a bucket's page) or of the bucket (on a key's page).
    id: &'a str,
    name: String,
    permissions: ApiBucketKeyPerm,
    /// The partition key prefixes to which reading and writing are restricted, in that order.
    prefixes: [Option<&'a str>; 2],
}

impl Side {
    fn of_form(visit: &Visit<'_>) -> Side {
        if visit.query.text("page") == "/key" {
            Side::Key
        } else {
            Side::Bucket
        }
    }

    fn path(self) -> &'static str {
        if self == Side::Bucket {
            "/bucket"
        } else {
            "/key"
        }
    }

    /// Returns the column heading, the page path and the lookup endpoint for what the table lists:
    /// keys on a bucket's page, and buckets on a key's page.
    fn other(self) -> (&'static str, &'static str, ScopeEntry) {
        if self == Side::Bucket {
            ("Key", "/key", api::GetKeyInfo.into())
        } else {
            ("Bucket", "/bucket", api::GetBucketInfo.into())
        }
    }
}

pub(super) async fn of_bucket(visit: &Visit<'_>, bucket: &GetBucketInfoResponse) -> Html {
    let rows = bucket.keys.iter().map(|key| GrantRow {
        id: &key.access_key_id,
        name: key.name.clone(),
        permissions: key.permissions,
        prefixes: [key.read_prefix.as_deref(), key.write_prefix.as_deref()],
    });
    let keys = visit.api.get(api::ListKeys, &[]).await.unwrap_or_default();
    section(
        visit,
        Side::Bucket,
        &rows.collect::<Vec<_>>(),
        keys.iter().map(|key| key.name.as_str()),
    )
}

pub(super) async fn of_key(visit: &Visit<'_>, key: &GetKeyInfoResponse) -> Html {
    let rows = key.buckets.iter().map(|bucket| GrantRow {
        id: &bucket.id,
        name: display_name(&bucket.global_aliases, &bucket.id),
        permissions: bucket.permissions,
        prefixes: [
            bucket.read_prefix.as_deref(),
            bucket.write_prefix.as_deref(),
        ],
    });
    let buckets = visit
        .api
        .get(api::ListBuckets, &[])
        .await
        .unwrap_or_default();
    let names = buckets
        .iter()
        .map(|bucket| address(&bucket.global_aliases, &bucket.id));
    section(visit, Side::Key, &rows.collect::<Vec<_>>(), names)
}

fn section<'n>(
    visit: &Visit<'_>,
    side: Side,
    rows: &[GrantRow<'_>],
    names: impl Iterator<Item = &'n str>,
) -> Html {
    let (noun, path, lookup) = side.other();
    let action = |path, other: &str| {
        visit
            .query
            .url(path, &["id"], &[("page", side.path()), ("other", other)])
    };
    let may_deny = visit.may(api::DenyBucketKey);
    let columns = [(noun, ""), ("Permissions", ""), ("Actions", "end")];

    let row = |row: &GrantRow<'_>| {
        let ApiBucketKeyPerm { read, write, owner } = row.permissions;
        let held = [
            ("read", read, row.prefixes[0]),
            ("write", write, row.prefixes[1]),
            ("owner", owner, None),
        ];
        let held = held.iter().filter(|(_, is_held, _)| *is_held);
        html! {
            tr {
                td { a.name href=(url(path, &[("id", row.id)])) { (cell(&row.name)) } }
                td { @for (name, _, prefix) in held.clone() {
                    span.grant { (badge(Tone::Neutral, name)) @if let Some(prefix) = prefix { " only " code { (cell(prefix)) @if matches!(PartitionScope::of_prefix(prefix), PartitionScope::Under(_)) { "…" } } } } " "
                } }
                @if may_deny { td.end { (popup(visit, ("Revoke", "danger"), &action("/grant/deny", row.id), &html! {
                    div.buttons { @for (name, _, _) in held { (checkbox(name, name, true)) } }
                    button.destroy { "Revoke selected" }
                })) } }
            }
        }
    };

    let form = html! {
        label { (noun) " name or id" input name="other" list="names" required autocomplete="off"; }
        datalist id="names" { @for name in names.take(SUGGESTIONS_MAX).filter(|name| plain(name) == *name) { option value=(name) {} } }
        div.buttons { (checkbox("read", "read", true)) (checkbox("write", "write", true)) (checkbox("owner", "owner", false)) }
        (field("Only this partition, or this prefix with a final separator", "prefix", "", "keep the current prefix, if any"))
        (checkbox("Remove the prefix restriction", "whole_bucket", false))
        button.primary { "Grant" }
    };

    let link = |from: &str| visit.query.url(side.path(), &["id"], &[("from", from)]);
    html! {
        section.card {
            div.heading {
                h2 { "Access" }
                @if visit.may(api::AllowBucketKey) && visit.may(lookup) { (popup(visit, ("Grant or restrict", ""), &action("/grant/allow", ""), &form)) }
            }
            @if rows.is_empty() {
                p.hint { @if side == Side::Bucket { "No key has access to this bucket." } @else { "This key has no access to any bucket." } }
            } @else {
                (paged_table(visit, (&columns[..2 + usize::from(may_deny)], LIST_BYTES_MAX), rows, row, link))
            }
        }
    }
}

pub(super) async fn allow(visit: &Visit<'_>, form: &Fields) -> Result<Done, CallFailure> {
    let side = Side::of_form(visit);
    let search = [("search", form.text("other").trim())];
    let other = match side {
        Side::Bucket => visit.api.get(api::GetKeyInfo, &search).await?.access_key_id,
        Side::Key => visit.api.get(api::GetBucketInfo, &search).await?.id,
    };
    change(visit, form, api::AllowBucketKey, other).await
}

pub(super) async fn deny(visit: &Visit<'_>, form: &Fields) -> Result<Done, CallFailure> {
    change(
        visit,
        form,
        api::DenyBucketKey,
        visit.query.text("other").to_owned(),
    )
    .await
}

async fn change(
    visit: &Visit<'_>,
    form: &Fields,
    call: api::Post<BucketKeyPermChangeRequest, GetBucketInfoResponse>,
    other: String,
) -> Result<Done, CallFailure> {
    let side = Side::of_form(visit);
    let own = visit.query.text("id");
    let permissions = ApiBucketKeyPerm {
        read: form.has("read"),
        write: form.has("write"),
        owner: form.has("owner"),
    };
    if permissions == ApiBucketKeyPerm::default() {
        return Err(invalid("choose at least one permission"));
    }

    let (bucket_id, access_key_id) = if side == Side::Bucket {
        (own.to_owned(), other)
    } else {
        (other, own.to_owned())
    };
    let prefix = form.get("prefix").map(str::to_owned);
    let whole_bucket = form.has("whole_bucket");
    let request = BucketKeyPermChangeRequest {
        bucket_id,
        access_key_id,
        permissions,
        prefix,
        whole_bucket,
    };

    visit.api.post(call, &[], &request).await?;
    Ok(Done::new(
        url(side.path(), &[("id", own)]),
        "Permissions updated.",
    ))
}
