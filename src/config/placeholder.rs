//! Recognises template placeholders that were never expanded. Such a text would otherwise become a
//! working secret that everybody can guess.

/// The opening and closing characters of placeholders that make up a whole value: a command
/// substitution, a template expression, and a blank from a manual.
const BRACKETS: [(&str, &str); 3] = [("$(", ")"), ("{{", "}}"), ("<", ">")];

/// Returns whether `text` contains `${NAME}`, or is a placeholder such as `$NAME`, `$(command)`,
/// `{{ name }}` or `<name>`. A `$` or a bracket within a random password does not count.
pub fn is_placeholder(text: &str) -> bool {
    let begins_name = |c: char| c.is_ascii_alphabetic() || c == '_';
    let has_variable = text.split("${").skip(1).any(|rest| {
        let after = rest.trim_start_matches(|c: char| begins_name(c) || c.is_ascii_digit());
        let is_closed = after.starts_with(['}', ':', '-', '?']) && after.contains('}');
        rest.starts_with(begins_name) && is_closed
    });

    // A random password almost always has letters of both cases, and a variable almost never.
    let is_variable = text.strip_prefix('$').is_some_and(|name| {
        let has_one_case = name == name.to_ascii_uppercase() || name == name.to_ascii_lowercase();
        let is_name = name.chars().all(|c| begins_name(c) || c.is_ascii_digit());
        name.starts_with(begins_name) && is_name && has_one_case
    });

    let is_bracketed = BRACKETS
        .iter()
        .any(|(open, close)| text.starts_with(open) && text.ends_with(close));
    has_variable || is_variable || is_bracketed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_told_apart_from_passwords() {
        for text in [
            "${TOKEN}",
            "${token:-}",
            "/srv/${NAME}/meta",
            "$GARAGE_ADMIN_TOKEN",
            "$admin_token",
            "$(openssl rand -hex 32)",
            "{{ admin_token }}",
            "<your token>",
        ] {
            assert!(is_placeholder(text), "{text}");
        }
        for text in [
            "",
            "$",
            "$2b$12$abc",
            "$eCr3t",
            "pa$$word",
            "a${9}",
            "x${a#",
            "a<b>",
        ] {
            assert!(!is_placeholder(text), "{text}");
        }
    }
}
