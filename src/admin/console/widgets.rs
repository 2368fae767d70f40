//! Reusable HTML components and formatting helpers for console pages.

use super::limits::{LINE_BYTES_MAX, ROWS_MAX};
use super::stored_text::{self, ValueFormat, line};
use super::visit::Visit;
use crate::CallFailure;
use actix_web::http::StatusCode;
use jiff::Timestamp;
use maud::{Html, html};
use troupe_base::process::cluster_now;
use troupe_config::{Bytes, duration};

/// The status that determines the colour of a badge or bar.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Tone {
    Neutral,
    Good,
    Warning,
    Bad,
}

impl Tone {
    pub(super) fn class(self) -> &'static str {
        match self {
            Tone::Neutral => "neutral",
            Tone::Good => "good",
            Tone::Warning => "warning",
            Tone::Bad => "bad",
        }
    }
}

pub(super) fn badge(tone: Tone, text: &str) -> Html {
    html! { span class={ "badge " (tone.class()) } { (text) } }
}

pub(super) fn card(title: &str, content: &Html) -> Html {
    html! { section.card { h2 { (title) } (content) } }
}

/// Renders a labelled figure with the small text `below` under it. Must be placed in a `dl.stats`
/// element.
pub(super) fn stat(label: &str, value: &str, below: &Html) -> Html {
    html! { div { dt { (label) } dd { strong { (value) } small { (below) } } } }
}

/// Renders a bar that is filled to the fraction `part / whole`. It is hidden from screen readers,
/// because it only illustrates the numbers beside it.
pub(super) fn bar(part: u64, whole: u64, tone: Tone) -> Html {
    let percent = (100.0 * part as f64 / whole.max(1) as f64).min(100.0);
    html! { svg class={ "bar " (tone.class()) } aria-hidden="true" { rect width=(format!("{percent:.1}%")) height="100%" {} } }
}

/// Renders a usage bar that gets the warning colour at 80% of `limit`, and the error colour at 95%.
pub(super) fn usage_bar(used: u64, limit: u64) -> Html {
    let tone = match used as f64 / limit.max(1) as f64 {
        ..0.8 => Tone::Neutral,
        0.8..0.95 => Tone::Warning,
        _ => Tone::Bad,
    };
    bar(used, limit, tone)
}

pub(super) fn empty(title: &str, hint: &str) -> Html {
    html! { div.empty { strong { (title) } p { (sentence(hint)) } } }
}

/// Renders an admin API message as a sentence, with a capital letter and a full stop. Text in
/// backquotes becomes a `code` element.
pub(super) fn sentence(message: &str) -> Html {
    let mut chars = message.chars().take(LINE_BYTES_MAX);
    let text: String = chars
        .next()
        .map(|first| first.to_ascii_uppercase())
        .into_iter()
        .chain(chars)
        .collect();
    let part =
        |part: &str| stored_text::value(part.as_bytes(), ValueFormat::Text, 0, LINE_BYTES_MAX).0;
    html! {
        @for (at, text) in text.split('`').enumerate() {
            @if at % 2 == 1 { code { (line(text)) } } @else { (part(text)) }
        }
        @if !text.ends_with('.') { "." }
    }
}

pub(super) fn alert(failure: &CallFailure) -> Html {
    html! { p.note.bad role="alert" { (sentence(&failure.message)) } }
}

/// Returns the HTML of a page section, or a card with the error message if the section failed to
/// load. This keeps the rest of the page usable.
pub(super) fn or_reason(title: &str, part: Result<Html, CallFailure>) -> Html {
    part.unwrap_or_else(|failure| {
        let class = if failure.status == StatusCode::FORBIDDEN {
            "hint"
        } else {
            "note bad"
        };
        card(
            title,
            &html! { p class=(class) { (sentence(&failure.message)) } },
        )
    })
}

/// Renders a block of text for the user to copy. The console's script adds the Copy button.
pub(super) fn copyable(text: &str) -> Html {
    html! { div.copyable { pre { (text) } } }
}

/// Returns the length of `html` in bytes. Copies the text, because [`Html`] has no `as_str`.
pub(super) fn html_bytes(html: &Html) -> usize {
    html.clone().into_string().len()
}

/// Renders up to `rows_max` rows, as long as they fit into `bytes_max` bytes of HTML. The first row
/// is rendered even if it is too large. Also returns the first row that was omitted.
pub(super) fn fit<T>(
    rows: impl IntoIterator<Item = T>,
    (rows_max, bytes_max): (usize, usize),
    render: impl Fn(&T) -> Html,
) -> (Html, Option<T>) {
    let mut markup = String::new();
    for (at, row) in rows.into_iter().enumerate() {
        let rendered = render(&row).into_string();
        let overflows = at > 0 && markup.len() + rendered.len() > bytes_max;
        if at == rows_max || overflows {
            return (Html::from_already_escaped(markup), Some(row));
        }
        markup.push_str(&rendered);
    }
    (Html::from_already_escaped(markup), None)
}

/// The heading and CSS classes of a table column. The class `num` aligns to the right, and `wide`
/// hides the column on narrow screens.
pub(super) type Column<'a> = (&'a str, &'a str);

pub(super) fn table(columns: &[Column<'_>], rows: &Html) -> Html {
    html! {
        table {
            thead { tr { @for (label, class) in columns { th scope="col" class=(class) { (label) } } } }
            tbody { (rows) }
        }
    }
}

/// Renders a table without pagination. If the rows exceed `bytes_max`, truncates the table and adds
/// a hint that `command` lists all rows.
pub(super) fn bounded_table<T>(
    columns: &[Column<'_>],
    rows: impl IntoIterator<Item = T>,
    (bytes_max, command): (usize, &str),
    render: impl Fn(&T) -> Html,
) -> Html {
    let (rows, left_out) = fit(rows, (usize::MAX, bytes_max), render);
    html! { (table(columns, &rows)) @if left_out.is_some() { (more(command)) } }
}

/// Renders the hint below a truncated list, which says that `command` shows the full list.
pub(super) fn more(command: &str) -> Html {
    html! { p.hint { "The list is truncated. " code { (command) } " shows the full list." } }
}

/// Renders one page of `rows` as a table with pagination links, starting at the row index in the
/// query field `from`. `link` builds the URL for another value of `from`.
pub(super) fn paged_table<T>(
    visit: &Visit<'_>,
    (columns, bytes_max): (&[Column<'_>], usize),
    rows: &[T],
    render: impl Fn(&T) -> Html,
    link: impl Fn(&str) -> String,
) -> Html {
    let from = visit
        .query
        .text("from")
        .parse()
        .ok()
        .filter(|from| *from < rows.len())
        .unwrap_or(0usize);
    let (markup, next) = fit(
        rows.iter().enumerate().skip(from),
        (ROWS_MAX, bytes_max),
        |(_, row)| render(row),
    );
    let next = next.map(|(at, _)| at);

    let position = format!(
        "{} to {} of {}",
        from + 1,
        next.unwrap_or(rows.len()),
        count(rows.len() as u64)
    );
    let previous =
        (from > 0).then(|| ("Previous", link(&from.saturating_sub(ROWS_MAX).to_string())));
    html! { (table(columns, &markup)) (pager(&position, previous, next.map(|at| link(&at.to_string())))) }
}

/// Renders the pagination links of a list, or nothing if the list has only one page.
pub(super) fn pager(position: &str, back: Option<(&str, String)>, next: Option<String>) -> Html {
    html! {
        @if back.is_some() || next.is_some() {
            nav.pager aria-label="Pages" {
                span { (position) }
                @if let Some((label, href)) = back { a.button href=(href) { (label) } }
                @if let Some(href) = next { a.button rel="next" href=(href) { "Next" } }
            }
        }
    }
}

/// Renders a `POST` form that includes the session's CSRF token.
pub(super) fn post_form(visit: &Visit<'_>, action: &str, content: &Html) -> Html {
    html! {
        form.stack method="post" action=(action) {
            input type="hidden" name="form_token" value=(visit.form_token);
            (content)
        }
    }
}

/// Renders a button that opens a `POST` form in a pop-up.
pub(super) fn popup(
    visit: &Visit<'_>,
    (label, class): (&str, &str),
    action: &str,
    content: &Html,
) -> Html {
    html! { details.popup { summary class={ "button " (class) } { (label) } div.panel { (post_form(visit, action, content)) } } }
}

/// Renders a button for a destructive action. The button opens a pop-up with `warning` and a second
/// button that confirms the action.
pub(super) fn confirmed(
    visit: &Visit<'_>,
    (label, confirmation): (&str, &str),
    action: &str,
    warning: &Html,
) -> Html {
    popup(
        visit,
        (label, "danger"),
        action,
        &html! { (warning) button.destroy { (confirmation) } },
    )
}

/// Renders a labelled text input. `example` is its placeholder.
pub(super) fn field(label: &str, name: &str, value: &str, example: &str) -> Html {
    html! { label { (label) input name=(name) value=(value) placeholder=(example) dir="auto" autocomplete="off" autocapitalize="none" spellcheck="false"; } }
}

pub(super) fn checkbox(label: &str, name: &str, is_checked: bool) -> Html {
    html! { label.check { input type="checkbox" name=(name) value="1" checked[is_checked]; (label) } }
}

/// Renders a form that filters the page's list. The console's script applies the filter as the user
/// types.
pub(super) fn filter(action: &str, hidden: &[(&str, &str)], fields: &Html) -> Html {
    html! {
        form.filter role="search" action=(action) {
            @for (name, value) in hidden { input type="hidden" name=(name) value=(value); }
            (fields)
            button { "Filter" }
        }
    }
}

/// Formats a number with thousands separators, such as `1,234,567`.
pub(super) fn count(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", count(number / 1000), number % 1000),
    }
}

/// Formats a number followed by `noun`, and appends an `s` unless the number is 1.
pub(super) fn counted(number: u64, noun: &str) -> String {
    format!(
        "{} {noun}{}",
        count(number),
        if number == 1 { "" } else { "s" }
    )
}

pub(super) fn size(bytes: u64) -> String {
    Bytes(bytes).to_string()
}

pub(super) fn latency(microseconds: f64) -> String {
    match microseconds / 1000.0 {
        ms if ms < 10.0 => format!("{ms:.1} ms"),
        ms if ms < 1000.0 => format!("{ms:.0} ms"),
        ms => format!("{:.1} s", ms / 1000.0),
    }
}

/// Renders an RFC 3339 date as a time relative to now, with the exact date as its tooltip.
pub(super) fn when(date: &str) -> Html {
    let Ok(time) = date.parse::<Timestamp>() else {
        return html! { "unknown" };
    };
    let ahead = time.as_second() - i64::try_from(cluster_now().0 / 1000).unwrap_or(0);
    let span = duration(ahead.unsigned_abs());
    let exact = format!("{time:.0}");
    html! { time datetime=(exact) title=(exact) { @if ahead > 0 { "in " (span) } @else { (span) " ago" } } }
}

/// Returns the first 16 characters of an id, which is how the `troupe` commands display ids.
pub(super) fn short_id(id: &str) -> String {
    id.chars().take(16).collect()
}

/// Shortens every 64-digit hex id in `message`. An id followed by `@` stays complete, because
/// commands do not accept an id prefix in `ID@HOST:PORT`.
pub(super) fn with_short_ids(message: &str) -> String {
    let shorten = |word: &str| match word.split_at_checked(64) {
        Some((id, rest)) if hex::decode(id).is_ok() && !rest.starts_with('@') => {
            short_id(id) + rest
        }
        _ => word.to_owned(),
    };
    message
        .split(' ')
        .map(shorten)
        .collect::<Vec<_>>()
        .join(" ")
}
