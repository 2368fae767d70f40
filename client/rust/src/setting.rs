//! Removes stray white space and quotes from settings that come from environment variables, files
//! and shells.

/// Removes surrounding white space and byte order marks from `text`, and then one pair of quotes,
/// which `docker run --env-file` leaves in values.
///
/// Only one pair is removed, so a secret that itself begins and ends with quotes can be given
/// inside a second pair.
pub(crate) fn cleaned(text: &str) -> &str {
    let text = text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    let unquoted = ['"', '\'']
        .into_iter()
        .find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    unquoted.unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn surrounding_white_space_and_quotes_are_removed() {
        for text in [
            "hush",
            "hush\n",
            "hush\r\n",
            " hush\t",
            "\u{feff}hush\r\n",
            "\"hush\"",
            "'hush'\n",
        ] {
            assert_eq!(cleaned(text), "hush", "{text:?}");
        }
        assert_eq!(cleaned("a \"b\""), "a \"b\"");
        assert_eq!((cleaned(" \n"), cleaned("\"")), ("", "\""));
    }
}
