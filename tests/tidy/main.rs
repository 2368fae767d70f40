//! Checks the repository's conventions that no compiler enforces, by reading the source files.
//!
//! Each rule is a function from files to a list of violations, and has a test that gives it a bad
//! file.

mod rules;
mod source;

use source::Source;

type Rule = fn(&Source) -> Vec<String>;

#[test]
fn the_sources_are_tidy() {
    let sources = source::all();
    assert!(
        sources
            .iter()
            .any(|source| source.path == "actors/engine/lib.rs"),
        "the scan found no sources"
    );
    let complaints = rules::complaints(&sources);
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}

/// Checks what a rule says of a file at `path` that holds `text`.
#[cfg(test)]
fn check(rule: Rule, path: &str, text: &str, expected_complaints: usize) {
    let complaints = rule(&Source::new(path, text));
    assert_eq!(
        complaints.len(),
        expected_complaints,
        "{path}: {text}\n{complaints:#?}"
    );
}
