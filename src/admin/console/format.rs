//! Numbers, times and ids in words.

use jiff::Timestamp;
use maud::{Markup, html};
use troupe_base::clock::wall_now;
use troupe_config::Bytes;
use troupe_config::duration::duration;

/// `1234567` as `1,234,567`.
pub(super) fn count(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", count(number / 1000), number % 1000),
    }
}

/// A number with its noun, which takes an `s` in the plural.
pub(super) fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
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

/// A date in RFC 3339, relative to now. The date itself is the tooltip.
pub(super) fn when(date: &str) -> Markup {
    let Ok(time) = date.parse::<Timestamp>() else { return html! { "unknown" } };
    let ahead = time.as_second() - i64::try_from(wall_now().0 / 1000).unwrap_or(0);
    let (span, exact) = (duration(ahead.unsigned_abs()), format!("{time:.0}"));
    html! { time datetime=(exact) title=(exact) { @if ahead > 0 { "in " (span) } @else { (span) " ago" } } }
}

/// Milliseconds since 1970 in RFC 3339.
pub(super) fn date(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(|unix_ms| Timestamp::from_millisecond(unix_ms).ok());
    time.unwrap_or(Timestamp::MAX).to_string()
}

/// The beginning of an id, as the commands show it.
pub(super) fn short_id(id: &str) -> String {
    id.chars().take(16).collect()
}

/// A message with each whole id shortened. Commands accept the beginning of an id, except before `@`.
pub(super) fn with_short_ids(message: &str) -> String {
    let shorten = |word: &str| match word.split_at_checked(64) {
        Some((id, rest)) if hex::decode(id).is_ok() && !rest.starts_with('@') => short_id(id) + rest,
        _ => word.to_owned(),
    };
    message.split(' ').map(shorten).collect::<Vec<_>>().join(" ")
}
