//! Tests that this build can read what each release wrote, and still has each release's public
//! names.
//!
//! Each version has a directory here. `tests/golden/README.md` explains how to generate it.
//!
//! | file | content | module |
//! |---|---|---|
//! | `files.tar.zst` | the data directory of a node that was killed, a snapshot, two backup repositories, an export and a profile | [`record`] writes, [`stored`] reads |
//! | `answers.json` | that node's responses, and the state that its clients kept | [`record`] writes, [`stored`] reads |
//! | `messages.jsonl` | a sample of each variant of each message between nodes | [`messages`] |
//! | `names.txt` | the public names | [`names`] |

mod client_names;
mod messages;
mod migration;
mod names;
mod record;
mod sampler;
mod stored;

use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Once;

/// Returns the folder of each numbered version.
fn versions() -> Vec<PathBuf> {
    folders_with("messages.jsonl")
}

/// Returns the folders that have `file`. If it is asked for, that of this version is written first.
fn folders_with(file: &str) -> Vec<PathBuf> {
    static WRITE: Once = Once::new();
    if std::env::var_os("TROUPE_TEST_WRITE_GOLDEN").is_some() {
        WRITE.call_once(|| write(env!("CARGO_PKG_VERSION")));
    }
    let paths = fs::read_dir(in_repository("tests/golden"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    paths.filter(|path| path.join(file).exists()).collect()
}

fn write(version: &str) {
    assert!(
        changelog().contains(&(version.to_owned(), "Unreleased".to_owned())),
        "the golden files of a release never change, and CHANGELOG.md does not call {version} unreleased: raise the \
         version in Cargo.toml, and begin its entry with `## [VERSION] - Unreleased`"
    );
    let folder = in_repository("tests/golden").join(version);
    fs::create_dir_all(&folder).unwrap();
    let save = |name, bytes| fs::write(folder.join(name), bytes).unwrap();

    let (archive, answers) = record::files_and_answers();
    save("files.tar.zst", archive);
    save("answers.json", format!("{answers:#}\n").into_bytes());
    save("messages.jsonl", lines(messages::samples()));
    save("names.txt", lines(names::all()));
}

fn lines(rows: impl IntoIterator<Item = impl ToString>) -> Vec<u8> {
    rows.into_iter()
        .flat_map(|row| (row.to_string() + "\n").into_bytes())
        .collect()
}

/// Each version with its date.
fn changelog() -> Vec<(String, String)> {
    let text = read(&in_repository("CHANGELOG.md"));
    let headings = text
        .lines()
        .filter_map(|line| line.strip_prefix("## [")?.split_once("] - "));
    headings
        .map(|(version, date)| (version.to_owned(), date.to_owned()))
        .collect()
}

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// Checks that `now` equals `recorded`, except that its objects may have gained fields.
fn check_kept(place: &str, recorded: &Value, now: &Value) {
    match (recorded, now) {
        (Value::Object(fields), Value::Object(now)) => {
            for (name, field) in fields {
                let now = now
                    .get(name)
                    .unwrap_or_else(|| panic!("{place} has lost `{name}`"));
                check_kept(&format!("{place}.{name}"), field, now);
            }
        }
        (Value::Array(list), Value::Array(now)) if list.len() == now.len() => {
            list.iter()
                .zip(now)
                .for_each(|(recorded, now)| check_kept(place, recorded, now));
        }
        _ => assert_eq!(recorded, now, "{place}"),
    }
}

#[test]
fn every_version_in_the_changelog_has_golden_files() {
    let folders = versions();
    let listed = changelog();
    assert!(!listed.is_empty());
    for (version, _) in listed {
        assert!(
            folders.iter().any(|folder| folder.ends_with(&version)),
            "{version}: see tests/golden/README.md"
        );
    }
}
