//! One rule for the text of a setting, whether it comes from the file, a variable, a secret's file or an argument.

/// The text without surrounding white space, byte order marks, and the quotes that `docker run --env-file` keeps.
pub fn cleaned(text: &str) -> &str {
    let text = text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    let unquoted = ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    unquoted.unwrap_or(text)
}

/// A cleaned environment variable. An empty one counts as unset, because compose files set unused variables to the
/// empty string.
pub fn variable(name: &str) -> Option<String> {
    Some(cleaned(&std::env::var(name).ok()?).to_owned()).filter(|text| !text.is_empty())
}
