//! Keeps a spreadsheet from running the cells of an exported table as formulas.
//!
//! An export puts [`MARK`] before text that could be a formula, and an import removes it again.
//! Text that already has a mark before a formula gets a further one, so every text comes back as it
//! was.

use std::borrow::Cow;

/// The prefix of an escaped formula. The usual prefix is only the apostrophe. The space tells an
/// import that an export has added the prefix, because other files contain cells such as `'-'`.
const MARK: &str = "' ";

/// The characters at which a spreadsheet may begin a new cell within a cell of a comma-separated
/// file, depending on its locale and its import settings.
const SEPARATORS: [char; 2] = [';', '\t'];

pub(super) fn escape(cell: &str) -> Cow<'_, str> {
    if !cell.split_inclusive(SEPARATORS).any(needs_mark) {
        return cell.into();
    }
    let marked = |part| [if needs_mark(part) { MARK } else { "" }, part];
    cell.split_inclusive(SEPARATORS).flat_map(marked).collect()
}

pub(super) fn unescape(cell: &str) -> Cow<'_, str> {
    if !cell.contains(MARK) {
        return cell.into();
    }
    let parts = cell.split_inclusive(SEPARATORS);
    parts
        .map(|part| {
            let unmarked = part.strip_prefix(MARK);
            unmarked.filter(|rest| needs_mark(rest)).unwrap_or(part)
        })
        .collect()
}

fn needs_mark(text: &str) -> bool {
    let text = text.trim_start_matches(MARK);
    if text.starts_with(['\t', '\r', '\n']) {
        return true;
    }

    // A spreadsheet may trim a cell, and removes the quotes that plain TSV has as text. East Asian
    // versions also accept full-width signs.
    let text = text.trim_start_matches(|first: char| first.is_whitespace() || first == '"');
    match text.strip_prefix(['+', '-', '＋', '－']) {
        Some(digits) => !is_number(digits.trim_end_matches(SEPARATORS)),
        None => text.starts_with(['=', '@', '＝', '＠']),
    }
}

/// Returns whether `text`, which follows a sign, is empty or a number in any locale. A negative
/// number must stay a number.
fn is_number(text: &str) -> bool {
    let is_digit = |next: char| next.is_ascii_digit() || matches!(next, '.' | ',');
    let exponent = text.trim_start_matches(is_digit);
    exponent.is_empty() || (exponent != text && format!("1{exponent}").parse::<f64>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn formulas_are_marked_and_numbers_are_not() {
        for formula in ["=1+1", "+1+1", "-1+1", "@A1", " =1", "\"=1\"", "-e1", "＝1"] {
            assert_eq!(escape(formula), format!("' {formula}"));
        }
        assert_eq!(escape("a;=1;-2"), "a;' =1;-2");
        assert_eq!(escape("\t=1"), "' \t' =1");

        for text in [
            "", "-", "-5", "-0,80", "+4722", "-1.5e-3", "a=1", "'=1", "' a",
        ] {
            assert_eq!(escape(text), text);
            assert_eq!(unescape(text), text);
        }
    }

    proptest! {
        #[test]
        fn every_text_comes_back_as_it_was(text in "(' |['=;\t\n \"e1-]){0,8}") {
            let escaped = escape(&text);
            prop_assert!(!escaped.split(SEPARATORS).any(|part| part.starts_with('=')));
            prop_assert_eq!(unescape(&escaped), text.as_str());
        }
    }
}
