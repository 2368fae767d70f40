//! The page of one item: its values side by side, the editor, and downloads.
//!
//! Every form includes the ETag that the item had when the page was rendered, and is rejected if
//! the item has changed since. An unconditional write could create a sibling, which would break a
//! lock or counter that applications maintain with conditional writes.

use super::browse::parents;
use super::changes::{fingerprint, read_when_changed};
use super::snippets;
use crate::CallFailure;
use crate::console::fields::{Fields, failure, invalid, url};
use crate::console::frame::{Page, Updates};
use crate::console::items::{ItemView, ValueView};
use crate::console::limits::{
    CELL_BYTES_MAX, EDITING_BYTES_MAX, LIST_BYTES_MAX, SIBLINGS_MAX, VALUES_BYTES_MAX,
};
use crate::console::stored_text::{self, ValueFormat};
use crate::console::value_kind::{ImageFormat, looks_encrypted};
use crate::console::visit::{Done, Visit};
use crate::console::widgets::{
    Tone, badge, card, checkbox, confirmed, count, empty, field, fit, html_bytes, pager, post_form,
    size, when,
};
use crate::dates::rfc3339;
use crate::endpoint::{READ_ITEMS, ScopeEntry, WRITE_ITEMS};
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use actix_web::http::header::{CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_SECURITY_POLICY};
use maud::{Html, ToHtml, html};
use serde::de::IgnoredAny;
use troupe_base::ids::{Partition, PartitionKey, SortKey};
use troupe_causality::ETag;
use troupe_gateway::http::ApiError;

/// The query fields that identify an item.
const ITEM: &[&str] = &["bucket", "pk", "sk"];

/// The query fields that identify an item and the value that is loaded into the editor.
const EDITED_VALUE: &[&str] = &["bucket", "pk", "sk", "edit"];

/// The content security policy of a response whose body is a stored value.
const VALUE_POLICY: &str = "default-src 'none'; sandbox";

/// The label of the checkbox that confirms replacing JSON with something else.
const NOT_JSON_LABEL: &str = "Save it even if it is not valid JSON";

pub(super) async fn page(visit: &Visit<'_>) -> Result<HttpResponse, CallFailure> {
    let query = &visit.query;
    let (partition, sort_key) = address(visit, READ_ITEMS, query)?;
    let read = async || Ok(visit.items(READ_ITEMS)?.read(&partition, &sort_key).await?);
    let (item, seen) =
        read_when_changed(visit, (&partition, Some(sort_key.as_str())), read).await?;

    let is_editing = query.has("edit") && visit.may(WRITE_ITEMS);
    let values = if query.has("whole") {
        value_card(
            visit,
            "Value",
            chosen(visit, &item, "whole")?,
            LIST_BYTES_MAX,
        )
    } else {
        values(visit, &item)
    };
    let body = html! {
        @if is_editing { (editor_of(visit, &item, EDITING_BYTES_MAX.saturating_sub(html_bytes(&values)))) }
        div.sections id="values" data-live { (values) }
        @if !is_editing { (snippets::of_item(visit)) }
    };

    // The URL of a single value identifies it by its content, so that page cannot follow changes to
    // the item.
    let updates = if query.has("whole") {
        Updates::Never
    } else {
        Updates::OnChange(seen)
    };
    let page = Page {
        section: "Browse",
        title: sort_key.as_str().to_owned(),
        parents: parents(visit),
        body,
        updates,
        ..Page::default()
    };
    Ok(item.attach_share(page.respond(visit)))
}

pub(super) fn new_page(visit: &Visit<'_>) -> Result<Page, CallFailure> {
    let query = &visit.query;
    visit.api.require(WRITE_ITEMS)?;
    visit.console.items.bucket(query.text("bucket"))?;
    let form = html! {
        @if !query.has("pk") { (field("Partition key", "pk", "", "")) }
        (field("Sort key", "sk", "", ""))
        (etag_field(ETag::ABSENT))
        (editor_fields(&[], None, 0))
        p.hint { "If the item already has a value, nothing is saved." }
        div.buttons { button.primary { "Save" } }
    };
    let body = html! { section.card { (post_form(visit, &query.url("/item/save", &["bucket", "pk"], &[]), &form)) } };
    Ok(Page {
        title: "New item".to_owned(),
        parents: parents(visit),
        ..Page::of("Browse", body)
    })
}

/// Serves one value of an item as a file download. The headers prevent browsers from rendering the
/// content.
pub(super) async fn download(visit: &Visit<'_>) -> Result<HttpResponse, CallFailure> {
    let (item, bytes) = read_value(visit).await?;
    let name: String = visit
        .query
        .text("sk")
        .chars()
        .take(64)
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .collect();

    let response = HttpResponse::Ok()
        .content_type("application/octet-stream")
        .insert_header((
            CONTENT_DISPOSITION,
            format!("attachment; filename=\"{name}.bin\""),
        ))
        .insert_header((CONTENT_SECURITY_POLICY, VALUE_POLICY))
        .body(bytes);
    Ok(item.attach_share(response))
}

/// Serves one value of an item for display, if it is an image.
pub(super) async fn image(visit: &Visit<'_>) -> Result<HttpResponse, CallFailure> {
    let (item, bytes) = read_value(visit).await?;
    let format = ImageFormat::of(&bytes).ok_or_else(|| invalid("this value is not an image"))?;
    let response = HttpResponse::Ok()
        .content_type(format.media_type)
        .insert_header((CACHE_CONTROL, "no-store"))
        .insert_header((CONTENT_SECURITY_POLICY, VALUE_POLICY))
        .body(bytes);
    Ok(item.attach_share(response))
}

/// Reads the item that the query identifies, and the bytes of the value that it selects.
async fn read_value(visit: &Visit<'_>) -> Result<(ItemView, Vec<u8>), CallFailure> {
    let (partition, sort_key) = address(visit, READ_ITEMS, &visit.query)?;
    let item = visit.items(READ_ITEMS)?.read(&partition, &sort_key).await?;
    // The token may have been revoked while the read waited.
    visit.api.require(READ_ITEMS)?;

    let bytes = chosen(visit, &item, "value")?.bytes.clone();
    Ok((item, bytes.unwrap_or_default()))
}

/// Returns the partition and sort key of the item that the query identifies. A key that is missing
/// from the query is taken from `form`. Fails if the session's token lacks `scope`.
fn address(
    visit: &Visit<'_>,
    scope: ScopeEntry,
    form: &Fields,
) -> Result<(Partition, SortKey), CallFailure> {
    let bucket = visit
        .items_for(scope, form)?
        .bucket(visit.query.text("bucket"))?;
    let key = |name| visit.query.get(name).unwrap_or(form.text(name));
    let partition = Partition::new(
        bucket,
        PartitionKey::new(key("pk")).map_err(ApiError::from)?,
    );
    Ok((partition, SortKey::new(key("sk")).map_err(ApiError::from)?))
}

/// Returns the id by which links refer to one value of an item. The id is a hash of the content,
/// because the value's position can change with other writes.
fn value_id(value: &ValueView) -> String {
    format!("{:x}", fingerprint(&value.bytes))
}

fn chosen<'i>(
    visit: &Visit<'_>,
    item: &'i ItemView,
    field: &str,
) -> Result<&'i ValueView, CallFailure> {
    let value = item
        .values
        .iter()
        .find(|value| value_id(value) == visit.query.text(field));
    value.ok_or_else(|| {
        failure(
            StatusCode::NOT_FOUND,
            "the item no longer has this value: reload the item's page",
        )
    })
}

fn values(visit: &Visit<'_>, item: &ItemView) -> Html {
    let query = &visit.query;
    let siblings = item.values.len();
    let is_live = item.values.iter().any(|value| value.bytes.is_some());
    let from = query
        .text("from")
        .parse()
        .ok()
        .filter(|from| *from < siblings)
        .unwrap_or(0usize);

    let bytes_each = (VALUES_BYTES_MAX / siblings.clamp(1, SIBLINGS_MAX)).max(CELL_BYTES_MAX);
    // Reserve room for the page's links, which are long if the item's keys are long.
    let bytes_max = LIST_BYTES_MAX
        .saturating_sub(4 * query.url("/item", ITEM, &[]).len())
        .max(1);
    let (cards, next) = fit(
        item.values.iter().enumerate().skip(from),
        (SIBLINGS_MAX, bytes_max),
        |(at, value)| {
            let title = if siblings == 1 {
                "Value".to_owned()
            } else {
                format!("Sibling {}", at + 1)
            };
            value_card(visit, &title, value, bytes_each)
        },
    );

    let link = |from: usize| {
        query.url(
            "/item",
            ITEM,
            &[("as", query.text("as")), ("from", &from.to_string())],
        )
    };
    let next = next.map(|(at, _)| at);

    html! {
        @if siblings > 1 {
            p.note.warning {
                strong { (count(siblings as u64)) " concurrent values. " }
                "These values were written without seeing each other, so all of them were kept."
                @if visit.may(WRITE_ITEMS) { " To merge them into one value, start from any of them." }
            }
        }
        (toolbar(visit, item, is_live))
        @if is_live { div.values { (cards) } }
        @else if siblings > 0 { section.card { (empty("Deleted or expired", "The item has no value.")) } }
        @else { section.card { (empty("No such item", "It was never written, or was deleted more than a day ago.")) } }
        (pager(&format!("{} to {} of {siblings}", from + 1, next.unwrap_or(siblings)), (from > 0).then(|| ("First", link(0))), next.map(link)))
    }
}

fn toolbar(visit: &Visit<'_>, item: &ItemView, is_live: bool) -> Html {
    let query = &visit.query;
    html! {
        div.heading {
            @if is_live {
                nav.tabs aria-label="Format" {
                    @for (label, format) in [("Auto", ""), ("Text", "text"), ("JSON", "json"), ("Hex", "hex")] {
                        a href=(query.url("/item", ITEM, &[("as", format)])) aria-current=[(format == query.text("as")).then_some("true")] { (label) }
                    }
                }
            }
            @if visit.may(WRITE_ITEMS) && is_live {
                (confirmed(visit, ("Delete", "Delete item"), &query.url("/item/delete", ITEM, &[]), &html! {
                    (etag_field(item.etag))
                    p { "This deletes the values that this page shows. If the item has changed since, nothing is deleted." }
                }))
            } @else if visit.may(WRITE_ITEMS) {
                a.button href=(query.url("/item", ITEM, &[("edit", "new")])) { "Write a value" }
            }
        }
    }
}

fn value_card(visit: &Visit<'_>, title: &str, value: &ValueView, bytes_max: usize) -> Html {
    let Some(bytes) = &value.bytes else {
        return html! { section.card.value { div.heading { h2 { (title) } } p { (badge(Tone::Bad, "deleted")) } } };
    };

    let id = value_id(value);
    let format = ValueFormat::of(bytes, visit.query.text("as"));
    let query = &visit.query;
    let is_whole = visit.query.has("whole");
    let image = ImageFormat::of(bytes).filter(|_| !query.has("as") && !is_whole);
    let from = query
        .text("at")
        .parse()
        .ok()
        .filter(|from| is_whole && *from < bytes.len())
        .unwrap_or(0);
    let (content, next) = stored_text::value(bytes, format, from, bytes_max);

    let link = |path, name| query.url(path, ITEM, &[(name, &id), ("as", query.text("as"))]);
    let page_link = |at: usize| format!("{}&at={at}", link("/item", "whole"));
    let position = format!(
        "Bytes {} to {}",
        count(from as u64 + 1),
        count(next.unwrap_or(bytes.len()) as u64)
    );

    html! {
        section.card.value {
            div.heading {
                h2 { (title) " " small { (size(bytes.len() as u64)) ", " (image.map_or(format.name(), |image| image.name)) } }
                @if looks_encrypted(bytes) { (badge(Tone::Neutral, "encrypted")) }
                @if let Some(unix_ms) = value.expires { span.badge.neutral { "expires " (when(&rfc3339(unix_ms))) } }
            }
            @if let Some(image) = image { img.value src=(link("/item/image", "value")) alt=(image.name); }
            @else { pre class=(format.name()) tabindex="0" { "\n" (content) } }
            div.buttons {
                @if visit.may(WRITE_ITEMS) { a.button href=(link("/item", "edit")) { @if title == "Value" { "Edit" } @else { "Merge from this" } } }
                a.button href=(link("/item/download", "value")) { "Download" }
                @if next.is_some() && !is_whole && image.is_none() { a.button href=(link("/item", "whole")) { "Show all" } }
            }
            @if is_whole { (pager(&position, (from > 0).then(|| ("First", page_link(0))), next.map(page_link))) }
        }
    }
}

fn editor_of(visit: &Visit<'_>, item: &ItemView, bytes_max: usize) -> Html {
    // Reserve room for the item's URL, which appears in both the form and the Cancel link.
    let bytes_max = bytes_max.saturating_sub(2 * visit.query.url("/item", ITEM, &[]).len());
    let value = chosen(visit, item, "edit");
    let bytes = value
        .as_ref()
        .ok()
        .and_then(|value| value.bytes.as_deref())
        .unwrap_or_default();

    let form = html! {
        (etag_field(item.etag))
        @if value.is_err() && visit.query.text("edit") != "new" { p.note.warning { "The item has changed. Its current values are shown below." } }
        (editor_fields(bytes, latest_expiry(item), bytes_max))
        @if holds_json(item) { (checkbox(NOT_JSON_LABEL, "allow_invalid_json", false)) }
        div.buttons {
            button.primary { @if item.values.len() > 1 { "Replace all " (item.values.len()) " siblings" } @else { "Save" } }
            a.button href=(visit.query.url("/item", ITEM, &[])) { "Cancel" }
        }
    };

    card(
        if item.values.len() > 1 {
            "Merge"
        } else {
            "Edit"
        },
        &post_form(
            visit,
            &visit.query.url("/item/save", EDITED_VALUE, &[]),
            &form,
        ),
    )
}

fn etag_field(etag: ETag) -> Html {
    html! { input type="hidden" name="etag" value=(etag.to_string().trim_matches('"')); }
}

/// Returns the latest expiry time among the item's live values, in milliseconds since 1970. Returns
/// `None` if any live value never expires, or if there is no live value.
fn latest_expiry(item: &ItemView) -> Option<u64> {
    let live = item.values.iter().filter(|value| value.bytes.is_some());
    live.map(|value| value.expires)
        .collect::<Option<Vec<u64>>>()?
        .into_iter()
        .max()
}

/// Returns whether any value of the item is a JSON object or array.
fn holds_json(item: &ItemView) -> bool {
    let mut live = item
        .values
        .iter()
        .filter_map(|value| value.bytes.as_deref());
    live.any(|bytes| ValueFormat::of(bytes, "") == ValueFormat::Json)
}

/// Returns the indented text of a JSON object or array. Returns `None` for any other value, and
/// for a value that is too long for the editor.
fn indented_json(bytes: &[u8]) -> Option<String> {
    if bytes.len() > EDITING_BYTES_MAX || ValueFormat::of(bytes, "") != ValueFormat::Json {
        return None;
    }
    str::from_utf8(bytes).ok().map(stored_text::indented)
}

/// Renders the fields of the editor. JSON is indented if the result fits into `bytes_max` bytes of
/// markup. The editor is empty if the value does not fit without indentation either.
fn editor_fields(bytes: &[u8], expires: Option<u64>, bytes_max: usize) -> Html {
    let fitting = |bytes: &[u8]| {
        let (text, is_hex) = (bytes.len() <= bytes_max).then(|| editable(bytes))?;
        let fits = html_bytes(&text.to_html()) <= bytes_max;
        fits.then_some((text, is_hex))
    };
    let edited = indented_json(bytes)
        .and_then(|json| fitting(json.as_bytes()))
        .filter(|(_, is_hex)| !is_hex)
        .or_else(|| fitting(bytes));

    let is_too_long = edited.is_none();
    let (text, is_hex) = edited.unwrap_or_default();
    let rows = text.lines().count().clamp(8, 24);
    html! {
        @if is_too_long {
            p.note.warning {
                "With " (bytes.len()) " bytes, this value is too long to be edited here. "
                "Download it above to keep a copy: what you type replaces it."
            }
        }
        // Start with a newline, because browsers drop the first newline of a text area.
        label { "Value" textarea name="value" rows=(rows) dir="auto" spellcheck="false" { "\n" (text) } }
        div.pair {
            label { "Encoding" select name="encoding" { option value="text" { "text" } option value="hex" selected[is_hex] { "hex" } } }
            (field("Expires", "expires", &expires.map_or_default(rfc3339), "never, or e.g. 12h or 2030-01-31T12:00:00Z"))
        }
    }
}

/// Converts a value to text for the editor, and returns whether that text is hex. Hex is used
/// unless a browser would display the value faithfully and send it back unchanged.
fn editable(bytes: &[u8]) -> (String, bool) {
    let is_plain = |c: char| {
        !stored_text::is_invisible(c)
            || matches!(c, '\n' | '\t' | '\u{a0}' | '\u{200c}' | '\u{200d}')
    };
    match str::from_utf8(bytes) {
        Ok(text) if text.chars().all(is_plain) => (text.to_owned(), false),
        _ => (
            bytes
                .chunks(32)
                .map(hex::encode)
                .collect::<Vec<_>>()
                .join("\n"),
            true,
        ),
    }
}

pub(super) async fn save(visit: &Visit<'_>, form: &Fields) -> Result<Done, CallFailure> {
    let bytes = match form.text("encoding") {
        "hex" => hex::decode(form.text("value").split_whitespace().collect::<String>())
            .map_err(|_| invalid("a value in hex must be pairs of the digits 0 to 9 and a to f"))?,
        // A browser sends every line end as CR LF.
        _ => form.text("value").replace("\r\n", "\n").into_bytes(),
    };
    let bytes = if visit.query.has("edit") {
        edited_value(visit, form, bytes).await?
    } else {
        bytes
    };

    let expires = form
        .expiry()?
        .map(|date| u64::try_from(date.as_millisecond()).unwrap_or(0));
    write(
        visit,
        form,
        ValueView {
            bytes: Some(bytes),
            expires,
        },
        "Value saved.",
    )
    .await
}

/// Compares the contents of the editor with the stored item, and returns the bytes to store.
///
/// If the user has not changed the indented JSON, returns the stored bytes, so that saving a new
/// expiry or choosing a sibling does not reformat the value. Fails if `typed` would replace JSON
/// with something else and the user has not confirmed that.
async fn edited_value(
    visit: &Visit<'_>,
    form: &Fields,
    typed: Vec<u8>,
) -> Result<Vec<u8>, CallFailure> {
    let (partition, sort_key) = address(visit, WRITE_ITEMS, form)?;
    let item = visit.items(READ_ITEMS)?.read(&partition, &sort_key).await?;
    if item.etag != etag_of(form)? {
        return Err(item_has_changed());
    }

    if let Ok(original) = chosen(visit, &item, "edit")
        && let Some(stored) = &original.bytes
        && indented_json(stored).is_some_and(|shown| shown.as_bytes() == typed)
    {
        return Ok(stored.clone());
    }

    if holds_json(&item) && !form.has("allow_invalid_json") {
        check_json(&typed).map_err(|reason| {
            invalid(format!(
                "the item holds JSON, but the new value is not valid JSON: {reason}. Nothing was \
                 changed: correct the value, or select \"{NOT_JSON_LABEL}\""
            ))
        })?;
    }
    Ok(typed)
}

/// Checks that `bytes` is valid JSON. The error says what is wrong, and where.
fn check_json(bytes: &[u8]) -> Result<(), String> {
    let text = str::from_utf8(bytes).map_err(|error| error.to_string())?;
    serde_json::from_str::<IgnoredAny>(text).map_err(|error| error.to_string())?;
    Ok(())
}

pub(super) async fn delete(visit: &Visit<'_>, form: &Fields) -> Result<Done, CallFailure> {
    write(
        visit,
        form,
        ValueView {
            bytes: None,
            expires: None,
        },
        "Item deleted.",
    )
    .await
}

async fn write(
    visit: &Visit<'_>,
    form: &Fields,
    value: ValueView,
    notice: &str,
) -> Result<Done, CallFailure> {
    let (partition, sort_key) = address(visit, WRITE_ITEMS, form)?;
    let etag = etag_of(form)?;

    match visit
        .items(WRITE_ITEMS)?
        .write(&partition, &sort_key, etag, value)
        .await
    {
        Err(error) if error.status() == StatusCode::PRECONDITION_FAILED => {
            return Err(item_has_changed());
        }
        written => written?,
    }

    let item = [
        ("bucket", visit.query.text("bucket")),
        ("pk", partition.key.as_str()),
        ("sk", sort_key.as_str()),
    ];
    Ok(Done::new(url("/item", &item), notice))
}

/// Returns the ETag that the item had when the form was shown.
fn etag_of(form: &Fields) -> Result<ETag, CallFailure> {
    ETag::from_digits(form.text("etag")).map_err(|_| {
        invalid("the form lacks the ETag of the item, and nothing was done: reload the page")
    })
}

fn item_has_changed() -> CallFailure {
    let message = "the item was modified or has expired since this form was loaded. Nothing was changed: \
         copy what you typed, and open the item again";
    failure(StatusCode::PRECONDITION_FAILED, message)
}
