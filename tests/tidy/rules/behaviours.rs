//! The tests of the clients are those that `tests/vectors/behaviours.md` lists. A client lacks one
//! only for a reason that the page gives.

use crate::source::Source;

const PAGE: &str = "tests/vectors/behaviours.md";

/// The tests of one language, or those that are written once for all.
struct Suite {
    /// As the page names the client that lacks a behaviour.
    client: &'static str,
    /// The headings under which its tests are listed.
    sections: &'static [&'static str],
    files: &'static [TestFile],
}

struct TestFile {
    path: &'static str,
    /// What precedes the name of a test on its line.
    opening: &'static str,
    /// What ends the head of a function, which begins with that name.
    closing: &'static str,
    /// Tells a test from another function by its head.
    is_test: fn(&str) -> bool,
}

/// A file whose tests have heads of one line.
const fn file(path: &'static str, opening: &'static str, is_test: fn(&str) -> bool) -> TestFile {
    TestFile {
        path,
        opening,
        closing: "\n",
        is_test,
    }
}

fn is_scripted(head: &str) -> bool {
    head.contains("(client: Client) -> None")
}

const ON_A_CLUSTER: &[&str] = &["The behaviours", "Behaviours that some clients lack"];

const SUITES: &[Suite] = &[
    Suite {
        client: "Python",
        sections: ON_A_CLUSTER,
        files: &[file(
            "client/python/tests/test_behaviours.py",
            "def test_",
            |_| true,
        )],
    },
    Suite {
        client: "JavaScript",
        sections: ON_A_CLUSTER,
        files: &[
            file("client/javascript/tests/behaviours.js", "async ", |head| {
                head.contains('_')
            }),
            file(
                "client/javascript/tests/behaviours.test.js",
                "test(",
                |_| true,
            ),
        ],
    },
    Suite {
        client: "Rust",
        sections: ON_A_CLUSTER,
        files: &[TestFile {
            path: "tests/rust_client/behaviours.rs",
            opening: "async fn ",
            closing: "{",
            // A behaviour gets its partition, and returns nothing.
            is_test: |head| head.contains("&Partition") && !head.contains("->"),
        }],
    },
    Suite {
        client: "the scripted nodes",
        sections: &["Scripted behaviours"],
        files: &[
            file(
                "tests/clients/python_js/scripted/stories.py",
                "def ",
                is_scripted,
            ),
            file(
                "tests/clients/python_js/scripted/sweeps.py",
                "def ",
                is_scripted,
            ),
        ],
    },
];

pub(crate) fn rule(sources: &[Source]) -> Vec<String> {
    SUITES
        .iter()
        .flat_map(|suite| check(suite, sources))
        .collect()
}

fn check(suite: &Suite, sources: &[Source]) -> Vec<String> {
    let text = |path: &str| {
        sources
            .iter()
            .find(|source| source.path == path)
            .map_or("", |source| &source.text)
    };
    let rows: Vec<_> = suite
        .sections
        .iter()
        .flat_map(|heading| rows(text(PAGE), heading))
        .collect();
    let client = suite.client;
    if rows.is_empty() {
        return vec![format!("{PAGE} lists no behaviours for {client}")];
    }
    let tests: Vec<_> = suite
        .files
        .iter()
        .flat_map(|file| tests(text(file.path), file))
        .collect();

    let mut complaints = Vec::new();
    for (name, not_for) in &rows {
        let (lacking, reason) = not_for.split_once(':').unwrap_or((not_for, ""));
        let has_test = tests.iter().any(|test| test == name);
        if !lacking.is_empty() && reason.is_empty() {
            complaints.push(format!("{PAGE}: say why `{name}` is not for {lacking}"));
        } else if !has_test && !lacking.contains(client) {
            complaints.push(format!("{PAGE}: there is no test `{name}` for {client}"));
        }
    }

    let unlisted = tests
        .iter()
        .filter(|test| rows.iter().all(|(name, _)| name != test));
    complaints.extend(unlisted.map(|name| format!("{PAGE}: list the test `{name}` of {client}")));
    complaints
}

/// The name of each behaviour under a heading, and its cell "not for".
fn rows<'a>(page: &'a str, heading: &str) -> Vec<(&'a str, &'a str)> {
    let section = page
        .split("\n## ")
        .find(|section| section.lines().next() == Some(heading));
    let row = |line: &'a str| {
        let (name, cells) = line.strip_prefix("| `")?.split_once('`')?;
        Some((name, cells.split('|').nth(2).unwrap_or_default().trim()))
    };
    section
        .unwrap_or_default()
        .lines()
        .filter_map(row)
        .collect()
}

/// The names of a file's tests. A sentence in quotes counts in the spelling of a function.
fn tests(text: &str, file: &TestFile) -> Vec<String> {
    let name = |rest: &str| match rest.chars().next() {
        Some(quote @ ('"' | '\'')) => rest.split(quote).nth(1).map(|sentence| {
            let words = sentence.to_lowercase();
            words.replace(|letter: char| !letter.is_alphanumeric(), "_")
        }),
        _ => rest.split('(').next().map(str::to_owned),
    };
    let line_starts = text.match_indices('\n').map(|(at, _)| at + 1);
    std::iter::once(0)
        .chain(line_starts)
        .filter_map(|at| {
            text[at..]
                .trim_start_matches(' ')
                .strip_prefix(file.opening)
        })
        .filter_map(|rest| rest.split(file.closing).next())
        .filter(|head| (file.is_test)(head))
        .filter_map(name)
        .collect()
}

#[test]
fn a_missing_test_an_unlisted_one_and_a_missing_reason_are_found() {
    let page = "| `get` | a call |
## The behaviours
| `one` | a |
| `two` | b |
## Behaviours that some clients lack
| `three` | c | Python, Rust: no need |
| `four` | d | Python |
| `five` | e | Rust: unlike Python, it has none |
## Another list
| `six` | f |";
    let tests = "    def test_one(self): two()\n    def test_seven(self):";
    let python = &SUITES[0];
    let sources = [
        Source::new(PAGE, page),
        Source::new(python.files[0].path, tests),
    ];
    assert_eq!(
        check(python, &sources),
        [
            "there is no test `two` for Python",
            "say why `four` is not for Python",
            "there is no test `five` for Python",
            "list the test `seven` of Python",
        ]
        .map(|complaint| format!("{PAGE}: {complaint}"))
    );
    assert_eq!(rule(&sources[1..]).len(), SUITES.len());
}

#[test]
fn an_unlisted_behaviour_in_rust_is_found_and_other_functions_are_not() {
    let page = "\n## The behaviours\n| `listed` | a |";
    let tests = [
        "async fn listed(partition: &Partition) {}",
        "async fn short(_: &Partition, bucket: &Bucket) {}",
        "async fn wrapped(\n    partition: &Partition,\n) {}",
        "async fn text(\n    partition: &Partition,\n) -> String {}",
        "async fn kill(cluster: &mut Cluster) {}",
    ];
    let rust = &SUITES[2];
    let sources = [
        Source::new(PAGE, page),
        Source::new(rust.files[0].path, &tests.join("\n")),
    ];
    assert_eq!(
        check(rust, &sources),
        ["short", "wrapped"].map(|name| format!("{PAGE}: list the test `{name}` of Rust"))
    );
}
