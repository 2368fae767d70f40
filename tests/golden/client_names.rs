//! Collects the names that the three client libraries export, from their formatted source.

use crate::read;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Returns the exported items of the clients in the source tree `root`, and the items' members.
pub(crate) fn all(root: &Path) -> BTreeSet<String> {
    let languages = [
        ("python", python(&root.join("client/python/src/troupe_k2v"))),
        ("javascript", javascript(&root.join("client/javascript"))),
        ("rust", rust(&root.join("client/rust/src"))),
    ];
    let mut names = BTreeSet::new();
    for (language, found) in languages {
        assert!(found.len() > 100, "{language} has only {found:?}");
        names.extend(found.iter().map(|name| format!("{language} {name}")));
    }
    names
}

/// Returns the names in `__all__`, and the public methods and attributes of these classes.
fn python(package: &Path) -> Vec<String> {
    let init = read(&package.join("__init__.py"));
    let list = init.split_once("__all__").unwrap().1;
    let exports: Vec<&str> = list.split('"').skip(1).step_by(2).collect();

    let member = |line: &str| {
        let line = without(line, &["async "]);
        let name = word(without(line, &["def ", "    self."]));
        let is_attribute = line.starts_with("    self.") && line.contains(" = ");
        let rest = line.strip_prefix(name).unwrap_or_default();
        let is_field = rest.starts_with(": ") || rest.starts_with(" = ");
        let is_member = line.starts_with("def ") || is_attribute || is_field;
        (is_member && !name.starts_with('_')).then(|| name.to_owned())
    };
    // `BaseJob` has the members that `Job` shares with `AsyncJob`.
    let owner =
        |line: &str| Some(word(without(line.strip_prefix("class ")?, &["Base"])).to_owned());
    exported(&exports, members(package, ".py", "    ", owner, member))
}

/// Returns the exports of the type declarations, and their members, including inherited members.
fn javascript(package: &Path) -> Vec<String> {
    let owner = |line: &str| {
        let line = line
            .strip_prefix("export ")
            .or(line.strip_prefix("declare "))?;
        let line = without(line, &["default ", "abstract "]);
        let kinds = ["class ", "interface ", "type ", "const ", "function "];
        Some(word(without(line, &kinds)).to_owned())
    };
    let member = |line: &str| {
        let line = without(line, &["static ", "readonly ", "get "]);
        let name = word(line);
        let is_member = line[name.len()..].starts_with(['(', '<', '?', ':']);
        is_member.then(|| name.to_owned())
    };
    let mut names = members(package, ".d.ts", "  ", owner, member);

    for file in files(package, ".d.ts") {
        for line in read(&file).lines() {
            let (Some(heir), Some((_, rest))) = (owner(line), line.rsplit_once(" extends ")) else {
                continue;
            };
            let base = format!("{} ", word(rest));
            let members = names.iter().filter_map(|name| name.strip_prefix(&base));
            let inherited: Vec<_> = members.map(|member| format!("{heir} {member}")).collect();
            names.extend(inherited);
        }
    }
    names
}

/// Returns what `lib.rs` re-exports, with public methods, fields and variants, and the limits.
fn rust(source: &Path) -> Vec<String> {
    let lib = read(&source.join("lib.rs"));
    let uses = lib.split("\npub use ").skip(1);
    let exports: Vec<&str> = uses
        .filter_map(|rest| rest.split_once(';')?.0.rsplit("::").next())
        .flat_map(|list| list.split(['{', ',', '}']))
        .map(str::trim)
        .filter(|name| !name.is_empty())
        .collect();

    let owner = |line: &str| {
        if !line.starts_with("impl") {
            let kinds = ["pub struct ", "pub enum "];
            let rest = kinds.iter().find_map(|kind| line.strip_prefix(kind))?;
            return Some(word(rest).to_owned());
        }
        let implemented = line.trim_end_matches(" {").rsplit(' ').next()?;
        (!line.contains(" for ")).then(|| word(implemented).to_owned())
    };
    let member = |line: &str| match line.strip_prefix("pub ") {
        Some(rest) => Some(word(without(rest, &["const ", "async ", "fn "])).to_owned()),
        None => line
            .starts_with(char::is_uppercase)
            .then(|| word(line).to_owned()),
    };
    let mut names = exported(&exports, members(source, ".rs", "    ", owner, member));

    let limits = read(&source.join("limits.rs"));
    let constants = limits.split("\npub const ").skip(1);
    names.extend(constants.map(|rest| format!("limits {}", word(rest))));
    names
}

/// Returns `OWNER` for each unindented line that `owner` recognises, and `OWNER MEMBER` for each
/// line of its block that `member` recognises after one `indent`.
fn members(
    directory: &Path,
    extension: &str,
    indent: &str,
    owner: impl Fn(&str) -> Option<String>,
    member: impl Fn(&str) -> Option<String>,
) -> Vec<String> {
    let mut names = Vec::new();
    for file in files(directory, extension) {
        let mut current = None;
        for line in read(&file).lines().filter(|line| !line.is_empty()) {
            let Some(inner) = line.strip_prefix(indent) else {
                current = owner(line);
                names.extend(current.clone());
                continue;
            };
            let found = member(inner).filter(|name| !name.is_empty());
            if let (Some(owner), Some(member)) = (&current, found) {
                names.push(format!("{owner} {member}"));
            }
        }
    }
    names
}

/// Returns `exports`, and those of `names` that belong to an export.
fn exported(exports: &[&str], mut names: Vec<String>) -> Vec<String> {
    names.retain(|name| exports.contains(&word(name)));
    names.extend(exports.iter().map(|name| (*name).to_owned()));
    names
}

fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && !path.ends_with("node_modules") {
            found.extend(files(&path, extension));
        } else if path.to_string_lossy().ends_with(extension) {
            found.push(path);
        }
    }
    found
}

/// Removes each of `prefixes` that is present, in their order.
fn without<'a>(line: &'a str, prefixes: &[&str]) -> &'a str {
    prefixes.iter().fold(line, |rest, prefix| {
        rest.strip_prefix(prefix).unwrap_or(rest)
    })
}

/// Returns the identifier at the start of `text`.
fn word(text: &str) -> &str {
    let mut parts = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    parts.next().unwrap_or_default()
}
