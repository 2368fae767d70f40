//! Formats the values of items, for `troupe backup history` and for the dry run of a restore.

use crate::report::{harmless_line, table};
use troupe_backup::{HistoryOptions, ItemHistory, ShownContent, ShownValue, ValueChange};
use troupe_config::Bytes;
use troupe_shell_word::quoted;

/// The maximum number of characters of a value in a table. `-o json` shows more.
const EXCERPT_CHARS: usize = 56;

/// The number of characters that an excerpt shows before the first difference between two values.
const CONTEXT_CHARS: usize = 16;

/// Returns the table cells for an item's current and restored values.
pub(super) fn change(ValueChange { current, restored }: &ValueChange) -> [String; 2] {
    [excerpt(current, restored), excerpt(restored, current)]
}

pub(super) fn history(history: &ItemHistory, options: &HistoryOptions) -> String {
    let versions = &history.versions;
    let rows = versions.iter().enumerate().map(|(at, version)| {
        let neighbour = versions.get(at + 1).or(versions.get(at.saturating_sub(1)));
        let neighbour = neighbour.map_or(&[][..], |other| &other.values);
        let value = excerpt(&version.values, neighbour);
        vec![version.from.to_string(), version.until.to_string(), value]
    });
    let mut text = table(&["First backup", "Last backup", "Value"], rows) + "\n";

    if history.has_more {
        text += "\nThere are older versions, which a higher --limit lists.";
    }
    for object in &history.unreadable {
        text += &format!("\nThe backups that need {object} were not searched.");
    }
    if versions.iter().any(|version| !version.values.is_empty()) {
        text += &format!(
            "\nTo restore a value, run `troupe backup restore` with --bucket={} --partition={} --sort-key={} \
             --mode=exact, and one of its times as --at.",
            quoted(&options.bucket),
            quoted(options.partition.as_str()),
            quoted(options.sort_key.as_str()),
        );
    }
    text
}

/// Describes an item's values in one line. Long text is cut to the part where it begins to differ
/// from `other`, because two versions of a record usually begin alike.
fn excerpt(values: &[ShownValue], other: &[ShownValue]) -> String {
    let other = match other.first().map(|value| &value.content) {
        Some(ShownContent::Text(text)) => text,
        _ => "",
    };
    let describe = |value: &ShownValue| {
        let content = match &value.content {
            ShownContent::Text(text) if text.is_empty() => "(empty)".to_owned(),
            ShownContent::Text(text) => harmless_line(&around_difference(text, other)),
            ShownContent::Hex(_) => format!("(binary, {})", Bytes(value.size as u64)),
        };
        match value.expires {
            Some(time) => format!("{content} (expires {time})"),
            None => content,
        }
    };

    match values {
        [] => "(absent)".to_owned(),
        _ => values.iter().map(describe).collect::<Vec<_>>().join(" | "),
    }
}

fn around_difference(text: &str, other: &str) -> String {
    let length = text.chars().count();
    let shared = text
        .chars()
        .zip(other.chars())
        .take_while(|(a, b)| a == b)
        .count();
    let skipped = if length <= EXCERPT_CHARS || text == other {
        0
    } else {
        shared.saturating_sub(CONTEXT_CHARS)
    };

    let shown: String = text.chars().skip(skipped).take(EXCERPT_CHARS).collect();
    let ellipsis = |is_cut| if is_cut { "…" } else { "" };
    format!(
        "{}{shown}{}",
        ellipsis(skipped > 0),
        ellipsis(skipped + EXCERPT_CHARS < length)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_shows_where_long_values_differ() {
        let record = |title| format!("{}{title}{}", "é".repeat(200), ".".repeat(200));
        let shown = around_difference(&record("cake"), &record("asdf"));
        assert_eq!(shown, format!("…{}cake{}…", "é".repeat(16), ".".repeat(36)));
        assert_eq!(around_difference("a cake", "a cave"), "a cake");
    }
}
