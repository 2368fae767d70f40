//! Each mutation has a switch, in the one form that a reader can skip, and a test that catches it.

use crate::source::Source;

const LIST: &str = "actors/base/mutation.rs";

pub(crate) fn rule(sources: &[Source]) -> Vec<String> {
    let Some(list) = sources.iter().find(|source| source.path == LIST) else {
        return vec![format!("there is no {LIST}")];
    };

    let mut complaints = Vec::new();
    let mut switched = Vec::new();
    let mut named_by_tests = Vec::new();
    let is_user = |source: &&Source| {
        source.is_rust() && source.path != LIST && source.code.contains("utation")
    };
    for source in sources.iter().filter(is_user) {
        if source.is_test() {
            // Literals count: the simulator of nodes names its mutations in command lines.
            let is_code = |line: &&str| !line.trim_start().starts_with("//");
            named_by_tests.extend(source.text.lines().filter(is_code).flat_map(words));
        } else {
            let (code, tests) = source.code.split_at(source.production_code().len());
            named_by_tests.extend(words(tests));

            let switches = code.split("mutation!(").skip(1);
            switched.extend(switches.filter_map(|switch| words(switch).next()));
            let complaint = "write a switch as `mutation!(Name => statement)`";
            complaints.extend(source.complaints_at(code, "Mutation::", complaint));
        }
    }

    for name in names(list) {
        if !switched.contains(&name) {
            complaints.push(format!("{LIST}: {name} has no switch"));
        }
        if !named_by_tests.contains(&name) {
            complaints.push(format!("{LIST}: no test turns {name} on"));
        }
    }
    complaints
}

fn names(list: &Source) -> impl Iterator<Item = &str> {
    let (_, rest) = list.code.split_once("mutations! {").expect("a list");
    let (names, _) = rest.split_once('}').expect("the list ends");
    words(names)
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric())
        .filter(|word| !word.is_empty())
}

#[test]
fn a_mutation_without_a_switch_or_a_test_or_in_another_form_is_found() {
    let complaints = |core, test| {
        let sources = [
            Source::new(LIST, "mutations! {\n/// A bug.\nBug,\n}"),
            Source::new("actors/x/core.rs", core),
            Source::new("actors/x/tests.rs", test),
        ];
        rule(&sources).len()
    };
    let switch = "mutation!(Bug => return);";
    let test = "turn_on(Some(Mutation::Bug));";

    assert_eq!(complaints(switch, test), 0);
    assert_eq!(complaints("", test), 1);
    assert_eq!(complaints(switch, "// Bug\nMutation::OtherBug"), 1);
    assert_eq!(complaints("a || is_on(Mutation::Bug)", test), 2);
}
