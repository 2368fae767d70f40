//! Checks that every command in the documentation exists.

use crate::definitions;
use std::path::Path;

/// The front pages, and every page of the book.
fn pages() -> Vec<&'static str> {
    let links = include_str!("../../../docs/SUMMARY.md").split("](").skip(1);
    links
        .filter_map(|rest| rest.split(')').next())
        .chain(["../README.md", "../CHANGELOG.md"])
        .collect()
}

/// The text after each `troupe `, up to the end of its code span or line.
fn commands(page: &str) -> Vec<String> {
    let ends = |c: char| "`|&;)#\n\"".contains(c);
    let begins = |before: &str| {
        before.is_empty() || before.ends_with(['`', '\n', '(']) || before.ends_with("| ")
    };
    let is_code = |at: usize| {
        let line = page[..at].rsplit('\n').next().unwrap_or_default();
        let is_in_block = page[..at].matches("```").count() % 2 == 1;
        is_in_block && !line.contains('#') || line.matches('`').count() % 2 == 1
    };
    page.match_indices("troupe ")
        .filter(|(at, _)| begins(&page[..*at]) && is_code(*at))
        .map(|(at, word)| {
            page[at + word.len()..]
                .split(ends)
                .next()
                .unwrap_or_default()
                .to_owned()
        })
        .collect()
}

/// Describes the first unknown subcommand or flag in a command line, if any.
fn mistake(line: &str) -> Option<String> {
    let mut command = definitions();
    command.build();
    let mut words = line.split_whitespace().peekable();
    if words.next_if_eq(&"-c").is_some() {
        words.next();
    }
    let mut command = &command;
    for word in words {
        if let Some(flag) = word.strip_prefix("--") {
            let is_known = command
                .get_arguments()
                .any(|argument| argument.get_long() == Some(flag));
            if !is_known {
                return Some(format!("`troupe {line}`: there is no --{flag}"));
            }
        } else if command.has_subcommands() && !word.starts_with(['-', '…']) {
            match command.find_subcommand(word) {
                Some(found) => command = found,
                None => return Some(format!("`troupe {line}`: there is no command {word}")),
            }
        }
    }
    None
}

#[test]
fn every_command_that_a_page_names_exists() {
    let book = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    let mut count = 0;
    for page in pages() {
        let text = std::fs::read_to_string(book.join(page)).unwrap();
        let commands = commands(&text);
        count += commands.len();
        let mistakes: Vec<_> = commands.iter().filter_map(|line| mistake(line)).collect();
        assert!(mistakes.is_empty(), "{page}: {mistakes:#?}");
    }
    assert!(count > 100, "only {count} commands were found");
}

#[test]
fn a_command_that_does_not_exist_is_found() {
    let page = "`troupe status`\n```sh\ntroupe bukket list   # troupe is called\n(troupe key list --all)\n```\ntroupe is";
    assert_eq!(commands(page).len(), 3);
    assert_eq!(
        commands(page)
            .iter()
            .filter_map(|line| mistake(line))
            .count(),
        2
    );
}
