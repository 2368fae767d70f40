//! Every client's suite has a test for each behaviour of `tests/vectors/behaviours.md`.

use crate::source::Source;

const PAGE: &str = "tests/vectors/behaviours.md";

/// Each client's suite, and what precedes the name of a test in it.
const SUITES: &[(&str, &str)] = &[
    ("tests/rust_client/behaviours.rs", "fn "),
    ("client/python/tests/test_behaviours.py", "def test_"),
    ("client/javascript/tests/behaviours.js", "async "),
];

pub(crate) fn rule(sources: &[Source]) -> Vec<String> {
    let text = |path: &str| {
        sources
            .iter()
            .find(|source| source.path == path)
            .map_or("", |source| &source.text)
    };
    let list = text(PAGE)
        .split_once("\n## The behaviours\n")
        .map_or("", |(_, list)| list);
    let names: Vec<&str> = list
        .lines()
        .filter_map(|row| row.strip_prefix("| `")?.split('`').next())
        .collect();
    if names.is_empty() {
        return vec![format!("{PAGE} lists no behaviours")];
    }
    let mut complaints = Vec::new();
    for (path, keyword) in SUITES {
        let missing = names
            .iter()
            .filter(|name| !text(path).contains(&format!("{keyword}{name}(")));
        complaints
            .extend(missing.map(|name| format!("{path}: no test `{name}`, which {PAGE} lists")));
    }
    complaints
}

#[test]
fn a_suite_that_lacks_a_behaviour_is_found() {
    let sources = [
        Source::new(
            PAGE,
            "| `get` | a call |\n## The behaviours\n| `one` | a |\n| `two` | b |",
        ),
        Source::new(SUITES[0].0, "fn one() {} fn two() {}"),
        Source::new(SUITES[1].0, "def test_one(self): two()"),
        Source::new(SUITES[2].0, "async one() {}, async two() {}"),
    ];
    assert_eq!(
        rule(&sources),
        [format!(
            "{}: no test `two`, which {PAGE} lists",
            SUITES[1].0
        )]
    );
    assert_eq!(rule(&sources[1..]), [format!("{PAGE} lists no behaviours")]);
}
