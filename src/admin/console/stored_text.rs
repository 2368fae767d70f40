//! Renders stored keys, names and values as HTML.
//!
//! Users choose this text, so it is untrusted. It must not be able to inject HTML, reorder or hide
//! the surrounding text, look like a different key, or make a page too large.

use super::limits::{CELL_BYTES_MAX, INDENT_LEVELS_MAX, LINE_BYTES_MAX};
use super::value_kind::{ImageFormat, looks_encrypted};
use maud::{Html, ToHtml, html};
use serde::de::IgnoredAny;
use std::fmt::Write;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ValueFormat {
    Text,
    Json,
    Hex,
}

impl ValueFormat {
    /// Chooses the display format for a value. Uses the format named by `asked` if the value can be
    /// shown in it, and otherwise the most readable format.
    pub(super) fn of(bytes: &[u8], asked: &str) -> ValueFormat {
        let is_json =
            || serde_json::from_slice::<IgnoredAny>(bytes).is_ok() && str::from_utf8(bytes).is_ok();
        match asked {
            "hex" => ValueFormat::Hex,
            "text" => ValueFormat::Text,
            _ if is_json()
                && (asked == "json" || matches!(bytes.trim_ascii_start(), [b'{' | b'[', ..])) =>
            {
                ValueFormat::Json
            }
            _ if str::from_utf8(bytes).is_ok() && !bytes.contains(&0) => ValueFormat::Text,
            _ => ValueFormat::Hex,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            ValueFormat::Text => "text",
            ValueFormat::Json => "JSON",
            ValueFormat::Hex => "hex",
        }
    }
}

/// Renders an untrusted key or name for a table cell. Escapes invisible characters, and truncates
/// the text at [`CELL_BYTES_MAX`].
pub(super) fn cell(text: &str) -> Html {
    isolated(text, CELL_BYTES_MAX)
}

/// Renders the user of temporary credentials for a table cell: the subject if there is one, and
/// otherwise the partition key prefix.
pub(super) fn user(prefix: Option<&str>, subject: Option<&str>) -> Html {
    match (subject, prefix) {
        (Some(subject), _) => html! { "subject " code { (cell(subject)) } },
        (None, None | Some("")) => html! { "all partitions" },
        (None, Some(prefix)) => html! { code { (cell(prefix)) } },
    }
}

/// Renders an untrusted heading or message. Escapes invisible characters, and truncates the text at
/// [`LINE_BYTES_MAX`].
pub(super) fn line(text: &str) -> Html {
    isolated(text, LINE_BYTES_MAX)
}

/// Returns the first 80 characters of `text`, with invisible characters replaced. Used where HTML
/// is not allowed, such as in the document title.
pub(super) fn plain(text: &str) -> String {
    text.chars()
        .take(80)
        .map(|c| {
            if is_invisible(c) {
                char::REPLACEMENT_CHARACTER
            } else {
                c
            }
        })
        .collect()
}

/// Renders a one-line preview of a value, as text or in hex. `bytes` is the beginning of the value,
/// and may end in the middle of a UTF-8 character.
pub(super) fn preview(bytes: &[u8]) -> Html {
    let text = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    if bytes.is_empty() {
        html! { span.faint { "empty" } }
    } else if looks_encrypted(bytes) {
        html! { span.badge.neutral { "encrypted" } }
    } else if let Some(image) = ImageFormat::of(bytes) {
        html! { span.badge.neutral { (image.name) } }
    } else if text.contains('\0') || (text.len() < bytes.len() && text.len() + 3 < CELL_BYTES_MAX) {
        html! { span.faint { @for byte in bytes.iter().take(24) { (format!("{byte:02x} ")) } } }
    } else {
        cell(&text.split_ascii_whitespace().collect::<Vec<_>>().join(" "))
    }
}

/// Renders a value, starting at byte offset `from`, in about `bytes_max` bytes of HTML. If the
/// output was truncated, also returns the offset of the first byte that is not shown.
pub(super) fn value(
    bytes: &[u8],
    format: ValueFormat,
    from: usize,
    bytes_max: usize,
) -> (Html, Option<usize>) {
    let from = from.min(bytes.len());
    let mut out = Clipped {
        at: from,
        ..Clipped::new(bytes_max)
    };
    match format {
        ValueFormat::Text => out.bytes(&bytes[from..]),
        ValueFormat::Json => out.json(str::from_utf8(bytes).unwrap_or_default()),
        ValueFormat::Hex => out.hex(&bytes[from..]),
    }
    let next = out.is_cut.then_some(out.at);
    (out.finish(), next)
}

/// Indents valid JSON. Only the whitespace between tokens changes, so the digits of numbers, escape
/// sequences, the order of fields and repeated fields stay as they are.
pub(super) fn indented(json: &str) -> String {
    let mut text = String::new();
    for JsonToken { token, indent, .. } in json_tokens(json) {
        text.extend(line_break(indent));
        text.push_str(token);
        if token == ":" {
            text.push(' ');
        }
    }
    text
}

/// Returns whether a character is invisible, can be mistaken for an ordinary space, or changes the
/// direction of text.
pub(super) fn is_invisible(c: char) -> bool {
    c.is_control()
        || (c.is_whitespace() && c != ' ')
        || matches!(
            c,
            '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}' | '\u{1160}' | '\u{180e}' | '\u{200b}'
                ..='\u{200f}'
        )
        || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{3164}' | '\u{feff}' | '\u{ffa0}')
        || matches!(c, '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e0fff}')
}

fn isolated(text: &str, bytes_max: usize) -> Html {
    let mut out = Clipped::new(bytes_max);
    let inner = text.len() - text.trim_start_matches(' ').len()..text.trim_end_matches(' ').len();
    for (at, c) in text.char_indices() {
        if !out.char(c, is_invisible(c) || !inner.contains(&at)) {
            break;
        }
    }
    html! { bdi { (out.finish()) } }
}

/// An HTML buffer that stops accepting text once it reaches a size limit.
struct Clipped {
    markup: String,
    bytes_max: usize,
    is_cut: bool,
    /// The offset of the first byte of the value that has not been rendered yet.
    at: usize,
}

impl Clipped {
    fn new(bytes_max: usize) -> Clipped {
        Clipped {
            markup: String::new(),
            bytes_max,
            is_cut: false,
            at: 0,
        }
    }

    fn has_room(&mut self) -> bool {
        self.is_cut |= self.markup.len() >= self.bytes_max;
        !self.is_cut
    }

    /// Appends `c`, or a visible escape sequence for it if `is_escaped` is set. Returns false
    /// without appending if the size limit is reached.
    fn char(&mut self, c: char, is_escaped: bool) -> bool {
        if !self.has_room() {
            return false;
        }
        match c {
            ' ' if is_escaped => self.mark("␣"),
            '\0' | '\t' | '\n' | '\r' if is_escaped => self.mark(c.escape_debug()),
            _ if is_escaped => self.mark(c.escape_unicode()),
            '&' => self.markup.push_str("&amp;"),
            '<' => self.markup.push_str("&lt;"),
            '>' => self.markup.push_str("&gt;"),
            _ => self.markup.push(c),
        }
        self.at += c.len_utf8();
        true
    }

    /// Appends an escape sequence in a `mark` element, which distinguishes it from the same
    /// characters in the stored text.
    fn mark(&mut self, sequence: impl std::fmt::Display) {
        // Writing into a string cannot fail.
        let _ = write!(self.markup, "<mark>{sequence}</mark>");
    }

    /// Appends multi-line text, and returns false if the size limit is reached. Newlines, tabs, and
    /// the zero-width joiners used in Persian and in emoji are not escaped.
    fn text(&mut self, text: &str) -> bool {
        text.chars().all(|c| {
            self.char(
                c,
                is_invisible(c) && !matches!(c, '\n' | '\t' | '\u{200c}' | '\u{200d}'),
            )
        })
    }

    fn bytes(&mut self, bytes: &[u8]) {
        for chunk in bytes.utf8_chunks() {
            if !self.text(chunk.valid()) || (!chunk.invalid().is_empty() && !self.has_room()) {
                return;
            }
            chunk
                .invalid()
                .iter()
                .for_each(|byte| self.mark(format_args!("\\x{byte:02x}")));
            self.at += chunk.invalid().len();
        }
    }

    fn hex(&mut self, bytes: &[u8]) {
        for bytes in bytes.chunks(16) {
            if !self.has_room() {
                return;
            }
            let digits: String = bytes.iter().map(|byte| format!("{byte:02x} ")).collect();
            let ascii: String = bytes
                .iter()
                .map(|b| {
                    if b.is_ascii_graphic() {
                        char::from(*b)
                    } else {
                        '.'
                    }
                })
                .collect();
            let line = format!("{:06x}  {digits:48} {ascii}\n", self.at);
            self.markup.push_str(&line.to_html().into_string());
            self.at += bytes.len();
        }
    }

    /// Appends valid JSON, indented and coloured.
    fn json(&mut self, json: &str) {
        for JsonToken {
            token,
            start,
            indent,
        } in json_tokens(json)
        {
            if !self.has_room() {
                return;
            }

            // Skip the tokens that earlier pages have shown. They are scanned only to find the
            // indentation depth.
            let skipped = token.floor_char_boundary(self.at.saturating_sub(start));
            if skipped == token.len() {
                continue;
            }
            self.at = start + skipped;

            if skipped == 0 {
                self.markup.extend(line_break(indent));
            }

            let rest = &json[start + token.len()..];
            let (open, close) = match token {
                ":" => ("", " "),
                "{" | "}" | "[" | "]" | "," => ("", ""),
                _ if rest.trim_ascii_start().starts_with(':') => ("<bdi class=n>", "</bdi>"),
                _ if token.starts_with('"') => ("<bdi class=s>", "</bdi>"),
                _ => ("<bdi class=l>", "</bdi>"),
            };
            self.markup.push_str(open);
            self.text(&token[skipped..]);
            self.markup.push_str(close);
        }
    }

    fn finish(mut self) -> Html {
        if self.is_cut {
            self.markup.push('…');
        }
        Html::from_already_escaped(self.markup)
    }
}

/// A token of valid JSON, and its place in the indented text.
struct JsonToken<'j> {
    token: &'j str,
    /// The offset of the token in the JSON, in bytes.
    start: usize,
    /// The level of indentation, if the token begins a line other than the first.
    indent: Option<usize>,
}

/// Splits valid JSON into its tokens, without the whitespace between them.
fn json_tokens(json: &str) -> impl Iterator<Item = JsonToken<'_>> {
    let mut rest = json;
    let mut depth = 0usize;
    let mut previous = "";
    std::iter::from_fn(move || {
        rest = rest.trim_ascii_start();
        if rest.is_empty() {
            return None;
        }
        let start = json.len() - rest.len();
        let token;
        (token, rest) = rest.split_at(token_length(rest));

        let closes = matches!(token, "}" | "]");
        let follows_opening = matches!(previous, "{" | "[");
        depth = (depth + usize::from(follows_opening)).saturating_sub(usize::from(closes));
        // A line begins after an opening bracket or before a closing one, but `{}` and `[]` stay
        // together.
        let begins_line = closes != follows_opening || previous == ",";
        previous = token;

        let indent = begins_line.then_some(depth.min(INDENT_LEVELS_MAX));
        Some(JsonToken {
            token,
            start,
            indent,
        })
    })
}

/// Returns the whitespace that precedes a token with this [`JsonToken::indent`].
fn line_break(indent: Option<usize>) -> Option<String> {
    indent.map(|levels| format!("\n{}", "  ".repeat(levels)))
}

/// Returns the length in bytes of the first token of `json`, which must be part of valid JSON.
pub(super) fn token_length(json: &str) -> usize {
    let is_punctuation = |c: char| "{}[],:".contains(c);
    if json.starts_with(is_punctuation) {
        return 1;
    }
    if !json.starts_with('"') {
        return json
            .find(|c: char| is_punctuation(c) || c.is_ascii_whitespace())
            .unwrap_or(json.len());
    }
    let mut is_escaped = false;
    let end = json.bytes().skip(1).position(|byte| {
        let ends = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        ends
    });
    end.map_or(json.len(), |end| end + 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn without_own_tags(markup: &Html) -> String {
        let tags = [
            "<bdi>",
            "<bdi class=n>",
            "<bdi class=s>",
            "<bdi class=l>",
            "</bdi>",
            "<mark>",
            "</mark>",
        ];
        tags.iter().fold(markup.clone().into_string(), |text, tag| {
            text.replace(tag, "")
        })
    }

    #[test]
    fn a_key_shows_what_would_be_invisible() {
        let expected =
            r"<bdi><mark>␣</mark>a b<mark>\u{202e}</mark>&lt;ع<mark>\n</mark><mark>␣</mark></bdi>";
        assert_eq!(cell(" a b\u{202e}<ع\n ").into_string(), expected);
    }

    #[test]
    fn json_is_indented_and_keeps_its_order_and_its_digits() {
        let json = br#"{"z":[1.10,{},"a\"],\\"], "a":123456789012345678901234567890}"#;
        let expected = "{\n  \"z\": [\n    1.10,\n    {},\n    \"a\\\"],\\\\\"\n  ],\n  \"a\": 123456789012345678901234567890\n}";
        assert_eq!(
            without_own_tags(&value(json, ValueFormat::of(json, ""), 0, 1000).0),
            expected
        );
    }

    proptest! {
        #[test]
        fn no_value_becomes_markup_or_exceeds_its_limit(
            text in "[<>&\"a\\\\\\x00\\x1b\u{202e}ع\\[\\]{}:, ]{0,200}",
            tail in proptest::collection::vec(any::<u8>(), 0..8),
            from in 0..300_usize,
        ) {
            let json = serde_json::json!({ &text: [&text] }).to_string().into_bytes();
            for bytes in [[text.as_bytes(), &tail].concat(), json] {
                let page = |asked| value(&bytes, ValueFormat::of(&bytes, asked), from, 240).0;
                for markup in ["", "text", "json", "hex"].map(page).into_iter().chain([cell(&text)]) {
                    prop_assert!(markup.clone().into_string().len() < 400);
                    let forbidden = ['<', '\0', '\x1b', '\u{202e}'];
                    prop_assert!(!without_own_tags(&markup).contains(forbidden));
                }
            }
        }

        #[test]
        fn the_pages_of_a_value_show_all_of_it_once(text in "[<\"a\u{202e}ع,]{0,200}", tail: Vec<u8>) {
            let json = serde_json::json!({ &text: [[1, 2], &text, {}] }).to_string().into_bytes();
            let shown = |markup: &Html| without_own_tags(markup).replace([' ', '\n', '…'], "");
            for bytes in [[text.as_bytes(), &tail].concat(), json] {
                for format in ["text", "json", "hex"].map(|asked| ValueFormat::of(&bytes, asked)) {
                    let mut pages = String::new();
                    let mut next = Some(0);
                    while let Some(from) = next {
                        let page;
                        (page, next) = value(&bytes, format, from, 60);
                        pages += &shown(&page);
                    }
                    prop_assert_eq!(pages, shown(&value(&bytes, format, 0, usize::MAX).0));
                }
            }
        }
    }
}
