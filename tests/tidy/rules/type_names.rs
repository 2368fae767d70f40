//! No two public types of the server and the actors have the same name.

use crate::source::Source;
use std::collections::BTreeMap;

/// Every core has its own type of these names, and callers qualify them with the module.
const PER_CORE: &[&str] = &["Effect", "Event", "Message", "RequestId"];

/// The client is a library for other programs, and has its own names.
const FOLDERS: &[&str] = &["src/", "actors/"];

/// Unlike the other rules, this one compares files with each other.
pub(crate) fn rule(sources: &[Source]) -> Vec<String> {
    let is_checked = |source: &&Source| {
        !source.is_test() && FOLDERS.iter().any(|folder| source.path.starts_with(folder))
    };
    let mut definitions: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for source in sources.iter().filter(is_checked) {
        for name in source.production_code().lines().filter_map(public_type) {
            definitions.entry(name).or_default().push(&source.path);
        }
    }
    definitions
        .into_iter()
        .filter(|(name, paths)| paths.len() > 1 && !PER_CORE.contains(name))
        .map(|(name, paths)| {
            format!(
                "{}: several public types are named `{name}`",
                paths.join(", ")
            )
        })
        .collect()
}

/// The name of the public type that this line defines, if any.
fn public_type(line: &str) -> Option<&str> {
    let (keyword, rest) = line.trim_start().strip_prefix("pub ")?.split_once(' ')?;
    let name = rest
        .split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .next()?;
    // The name is empty where a macro supplies it.
    (["struct", "enum", "trait", "type"].contains(&keyword) && !name.is_empty()).then_some(name)
}

#[cfg(test)]
fn complaints_about(one: &str, other_path: &str, other: &str) -> usize {
    rule(&[Source::new("src/a.rs", one), Source::new(other_path, other)]).len()
}

#[test]
fn two_public_types_of_one_name_are_found() {
    assert_eq!(
        complaints_about(
            "pub struct Page<T>(T);",
            "actors/engine/b.rs",
            "pub enum Page {}"
        ),
        1
    );
    assert_eq!(
        complaints_about(
            "pub type Page = u8;",
            "src/b.rs",
            "    pub trait Page: Send {}"
        ),
        1
    );
}

#[test]
fn private_types_test_types_and_the_types_of_cores_may_repeat() {
    assert_eq!(
        complaints_about("pub struct Page;", "src/b.rs", "pub(crate) struct Page;"),
        0
    );
    assert_eq!(
        complaints_about(
            "pub struct Page;",
            "src/b.rs",
            "pub struct Pages; // pub struct Page;"
        ),
        0
    );
    assert_eq!(
        complaints_about("pub struct Page;", "src/b/tests.rs", "pub struct Page;"),
        0
    );
    assert_eq!(
        complaints_about(
            "pub struct Page;",
            "client/rust/src/b.rs",
            "pub struct Page;"
        ),
        0
    );
    assert_eq!(
        complaints_about("pub enum Event {}", "src/b.rs", "pub enum Event {}"),
        0
    );
    assert_eq!(
        complaints_about("pub struct $name;", "src/b.rs", "pub struct $name;"),
        0
    );
}
