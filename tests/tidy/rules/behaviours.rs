//! Checks that the scenarios for the clients match the list in `tests/vectors/behaviours.md`, and
//! that the page gives a reason whenever a client skips a scenario.

use crate::source::Source;

const PAGE: &str = "tests/vectors/behaviours.md";

/// Scenarios that are written once for all clients.
struct Suite {
    /// Under it, the page lists them.
    heading: &'static str,
    folder: &'static str,
    /// How the head of a scenario ends, and that of no other function.
    ending: &'static str,
}

const SUITES: &[Suite] = &[
    Suite {
        heading: "The behaviours",
        folder: "tests/clients/python_js/behaviours/scenarios/",
        ending: ") -> None:",
    },
    Suite {
        heading: "Scripted behaviours",
        folder: "tests/clients/python_js/scripted/",
        ending: "(client: Client) -> None:",
    },
];

pub(crate) fn rule(sources: &[Source]) -> Vec<String> {
    SUITES
        .iter()
        .flat_map(|suite| check(suite, sources))
        .map(|complaint| format!("{PAGE}: {complaint}"))
        .collect()
}

fn check(suite: &Suite, sources: &[Source]) -> Vec<String> {
    let page = sources.iter().find(|source| source.path == PAGE);
    let rows = rows(page.map_or("", |page| &page.text), suite.heading);
    if rows.is_empty() {
        return vec![format!("nothing is listed under \"{}\"", suite.heading)];
    }
    let scenarios = scenarios(suite, sources);

    let mut complaints = Vec::new();
    for (name, not_for) in &rows {
        let (lacking, reason) = not_for.split_once(':').unwrap_or((not_for, ""));
        if !lacking.is_empty() && reason.is_empty() {
            complaints.push(format!("say why `{name}` is not for {lacking}"));
        }
        if !scenarios.contains(name) {
            complaints.push(format!("there is no scenario `{name}`"));
        }
    }

    let unlisted = scenarios
        .iter()
        .filter(|scenario| rows.iter().all(|(name, _)| name != *scenario));
    complaints.extend(unlisted.map(|name| format!("list the scenario `{name}`")));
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

fn scenarios<'a>(suite: &Suite, sources: &'a [Source]) -> Vec<&'a str> {
    sources
        .iter()
        .filter(|source| source.path.starts_with(suite.folder))
        .flat_map(|source| source.text.lines())
        .filter(|line| line.ends_with(suite.ending))
        .filter_map(|line| line.strip_prefix("def ")?.split('(').next())
        .collect()
}

#[test]
fn a_missing_scenario_an_unlisted_one_and_a_missing_reason_are_found() {
    let page = "| `get` | a call |
## The behaviours
| `one` | a | |
| `two` | b | |
| `three` | c | asyncio, Rust: no need |
| `four` | d | Rust |
## Another list
| `five` | e |";
    let scenarios = "def one(items) -> None:
    def two() -> None:
def three(stage) -> None:
def four(stage) -> None:
def six(stage) -> None:
def seven(items) -> str:";
    let suite = &SUITES[0];
    let sources = [
        Source::new(PAGE, page),
        Source::new(&format!("{}data.py", suite.folder), scenarios),
    ];
    assert_eq!(
        check(suite, &sources),
        [
            "there is no scenario `two`",
            "say why `four` is not for Rust",
            "list the scenario `six`",
        ]
    );
    assert_eq!(rule(&sources[1..]).len(), SUITES.len());
}
