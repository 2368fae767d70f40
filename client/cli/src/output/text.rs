//! Formats untrusted text and numbers for a terminal.

use k2v_client::Value;
use std::borrow::Cow;
use std::fmt::Write;
use unicode_width::UnicodeWidthChar;

/// Escapes every control character. Keys and values are untrusted: printed raw, they could move the
/// cursor, hide lines or rename the window.
pub(crate) fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        if is_harmless(character) {
            out.push(character);
        } else {
            out.extend(character.escape_default());
        }
    }
    out
}

/// Returns equivalent JSON that is safe to print to a terminal. Replaces the control and text
/// direction characters that JSON allows unescaped in strings with `\uXXXX` escapes.
pub(crate) fn printable_json(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for character in json.chars() {
        if character <= '~' || is_harmless(character) {
            out.push(character);
        } else {
            // Writing to a `String` cannot fail.
            let _ = write!(out, "\\u{:04x}", u32::from(character));
        }
    }
    out
}

/// Returns whether a character is safe to print to a terminal. Control characters are not safe, and
/// neither are Unicode's line separators and directional marks, which break or reorder the
/// displayed text.
fn is_harmless(character: char) -> bool {
    !character.is_control()
        && !matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Formats a key for a table or a message: unchanged if it is unambiguous, otherwise quoted and
/// escaped. No two keys have the same form.
///
/// Quotes are used for empty keys, for spaces that would be invisible (at an end, or two in a row),
/// and for characters that are invisible, that combine with the previous one, or that the tables
/// use themselves (`…`, and `"` or `(` at the start).
pub(crate) fn key(text: &str) -> Cow<'_, str> {
    if is_unmistakable(text) {
        Cow::Borrowed(text)
    } else {
        Cow::Owned(in_quotes(text))
    }
}

/// The number of characters after which `short_key` truncates a key in a message.
const KEY_CHARS_MAX: usize = 60;

/// Like [`key`], but truncates a long key.
pub(crate) fn short_key(text: &str) -> Cow<'_, str> {
    match text.char_indices().nth(KEY_CHARS_MAX) {
        None => key(text),
        Some((end, _)) => Cow::Owned(format!("{}…", key(&text[..end]))),
    }
}

fn is_unmistakable(text: &str) -> bool {
    !text.is_empty()
        && !text.starts_with(['"', '(', ' '])
        && !text.ends_with(' ')
        && !text.contains("  ")
        && can_be_typed(text)
}

/// Returns whether `text` consists only of visible characters and ordinary spaces, so that a user
/// could retype it from the screen.
fn can_be_typed(text: &str) -> bool {
    text.chars()
        .all(|character| character == ' ' || is_visible(character))
}

fn in_quotes(text: &str) -> String {
    let mut out = String::from("\"");
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            ' ' => out.push(' '),
            _ if is_visible(character) => out.push(character),
            _ => out.extend(character.escape_default()),
        }
    }
    out.push('"');
    out
}

/// Whether a terminal prints a distinct glyph for the character and does nothing else.
///
/// This excludes control characters, white space, directional marks, zero-width characters
/// (joiners, combining accents, variation selectors), blank letters, and the ellipsis that marks a
/// truncation.
fn is_visible(character: char) -> bool {
    match character {
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' => {
            false
        }
        '\u{115f}'
        | '\u{1160}'
        | '\u{3164}'
        | '\u{ffa0}'
        | '\u{2800}'
        | '\u{fff9}'..='\u{fffb}' => false,
        '\u{e000}'..='\u{f8ff}' | '\u{f0000}'.. | '…' => false,
        _ => !character.is_control() && !character.is_whitespace() && character.width() > Some(0),
    }
}

/// The maximum number of characters of a value that `preview` shows, even if the table has no width
/// limit.
const PREVIEW_CHARS_MAX: usize = 200;

/// Returns a one-line preview of a value, for tables and messages.
///
/// Deleted, empty and binary values are labelled in parentheses, as in `(deleted)`. A value that
/// itself starts with a parenthesis is quoted, so it cannot be mistaken for a label.
pub(crate) fn preview(value: &Value) -> String {
    let Some(data) = value.data() else {
        return "(deleted)".into();
    };
    if data.is_empty() {
        return "(empty)".into();
    }

    // Truncating may split a multi-byte character. In that case, treat the preceding bytes as text.
    let head = &data[..data.len().min(PREVIEW_CHARS_MAX * 4)];
    let text = match std::str::from_utf8(head) {
        Ok(text) => text,
        Err(error) if head.len() < data.len() && error.error_len().is_none() => {
            std::str::from_utf8(&head[..error.valid_up_to()]).unwrap_or_default()
        }
        Err(_) => return format!("(binary) {}", hex::encode(&data[..data.len().min(32)])),
    };

    let shown: String = text.chars().take(PREVIEW_CHARS_MAX).collect();
    let dots = if shown.len() < data.len() { "…" } else { "" };
    // Quote text that resembles the separators of a row with several values.
    let looks_like_siblings = shown.contains(" | ") || shown.contains(" siblings: ");
    let shown = if looks_like_siblings {
        Cow::Owned(in_quotes(&shown))
    } else {
        key(&shown)
    };
    format!("{shown}{dots}")
}

/// Wraps a text between words to at most `width` columns, keeping its line breaks.
pub(crate) fn wrap(text: &str, width: Option<usize>) -> Vec<String> {
    // Do not break inside words or at hyphens, so that options and URLs can be copied.
    let options = textwrap::Options::new(width.unwrap_or(usize::MAX))
        .break_words(false)
        .word_splitter(textwrap::WordSplitter::NoHyphenation);
    textwrap::wrap(text, options)
        .into_iter()
        .map(Cow::into_owned)
        .collect()
}

/// Formats a number of bytes with a binary unit. It rounds down, unlike `bytesize`.
pub(crate) fn bytes(count: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if count < 1024 {
        return format!("{count} B");
    }
    let mut tenths = u128::from(count) * 10 / 1024;
    let mut unit = 0;
    while tenths >= 10_240 && unit + 1 < UNITS.len() {
        tenths /= 1024;
        unit += 1;
    }
    format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[unit])
}

/// Formats a count with its noun in the singular or plural: `1 item`, `2 items`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(
            printable("a\x1b[2Jb\n\u{202e}c é🦀"),
            "a\\u{1b}[2Jb\\n\\u{202e}c é🦀"
        );
    }

    #[test]
    fn similar_keys_are_printed_differently() {
        for plain in [
            "a",
            "a b",
            "it's",
            "C:\\dir",
            "日本語",
            "é",
            "a\"b",
            "a(b)",
            "🦀",
        ] {
            assert_eq!(key(plain), plain);
        }
        for (text, shown) in [
            ("", r#""""#),
            ("a ", r#""a ""#),
            (" a", r#"" a""#),
            ("a  3 B", r#""a  3 B""#),
            ("a\n", r#""a\n""#),
            ("\"a\"", r#""\"a\"""#),
            ("\"a\\", r#""\"a\\""#),
            ("(deleted)", r#""(deleted)""#),
            ("a\u{200b}", r#""a\u{200b}""#),
            ("a\u{202e}b", r#""a\u{202e}b""#),
            ("e\u{301}", r#""e\u{301}""#),
            ("a\u{a0}b", r#""a\u{a0}b""#),
            ("long…", r#""long\u{2026}""#),
        ] {
            assert_eq!(key(text), shown);
        }
    }

    proptest! {
        /// The alphabet consists of the characters of escapes and quotes.
        #[test]
        fn no_two_keys_have_the_same_form(
            one in r#"[a n"\\( u{}0…\n\u{200b}]{0,6}"#,
            other in r#"[a n"\\( u{}0…\n\u{200b}]{0,6}"#,
        ) {
            prop_assert_eq!(one == other, key(&one) == key(&other));
        }
    }

    #[test]
    fn previews_say_what_a_value_is() {
        assert_eq!(preview(&Value::Tombstone), "(deleted)");
        assert_eq!(preview(&"(deleted)".into()), "\"(deleted)\"");
        assert_eq!(preview(&"".into()), "(empty)");
        assert_eq!(preview(&"one\ntwo".into()), "\"one\\ntwo\"");
        assert_eq!(
            preview(&"2 siblings: a | b".into()),
            "\"2 siblings: a | b\""
        );
        assert_eq!(preview(&[0xff_u8, 0].into()), "(binary) ff00");
        let long = "é".repeat(1_000);
        assert_eq!(
            preview(&long.into()),
            format!("{}…", "é".repeat(PREVIEW_CHARS_MAX))
        );
    }

    #[test]
    fn a_value_that_ends_within_a_character_is_binary() {
        assert_eq!(preview(&[b'a', 0xc3].into()), "(binary) 61c3");
    }

    #[test]
    fn texts_are_broken_between_words() {
        assert_eq!(wrap("one two three", Some(7)), ["one two", "three"]);
        assert_eq!(wrap("far too long", Some(2)), ["far", "too", "long"]);
        assert_eq!(
            wrap("a:\n  1: x  y\n\nb", Some(80)),
            ["a:", "  1: x  y", "", "b"]
        );
        assert_eq!(wrap("use --ca-file", Some(9)), ["use", "--ca-file"]);
        assert_eq!(wrap("one two", None), ["one two"]);
    }

    #[test]
    fn sizes_have_one_decimal() {
        assert_eq!(bytes(1_023), "1023 B");
        assert_eq!(bytes(1_024), "1.0 KiB");
        assert_eq!(bytes(1_587), "1.5 KiB");
        assert_eq!(bytes(1_048_576), "1.0 MiB");
        assert_eq!(bytes(u64::MAX), "15.9 EiB");
    }
}
