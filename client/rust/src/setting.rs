//! Cleans settings that come from variables, files and shells.

/// Removes surrounding white space and byte order marks, and the quotes that
/// `docker run --env-file` keeps. Only one pair is removed, so a secret that is itself in quotes
/// can be given in a second pair.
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
