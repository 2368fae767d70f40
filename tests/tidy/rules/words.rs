//! Checks for words and statements that must not appear in finished code.

use crate::source::Source;

const UNFINISHED: &[&str] = &["todo!", "unimplemented!", "dbg!"];

/// The modules that may use `unsafe`, which is needed to open and map the store's files.
const UNSAFE_ALLOWED: &[&str] = &["actors/store/lmdb/"];

pub(crate) fn rule(source: &Source) -> Vec<String> {
    let mut complaints = Vec::new();
    for word in UNFINISHED {
        complaints.extend(source.complaints_at(&source.code, word, "finish it"));
    }
    let complaint = "ignores the mailbox's bound and drops silently: use `try_send` or `send`";
    complaints.extend(source.complaints_at(&source.code, "do_send", complaint));
    let complaint = "a module lies where its name says: move shared code into a package";
    complaints.extend(source.complaints_at(&source.code, "#[path", complaint));
    if !UNSAFE_ALLOWED
        .iter()
        .any(|allowed| source.path.starts_with(allowed))
    {
        complaints.extend(source.complaints_at(&source.code, "unsafe", "only the LMDB store may"));
    }
    complaints.extend(skipped_tests(source));
    complaints.extend(tuple_assignments(source));
    complaints
}

/// The `#[ignore]` attributes of tests that `cargo test` skips, and that CI or long CI runs.
const TIERS: [&str; 4] = [
    "#[ignore = \"slow: run `.ci/run`\"]",
    "#[ignore = \"slow: run `.ci/run slow_tests`\"]",
    "#[ignore = \"long: run `.ci/run simulator`\"]",
    "#[ignore = \"long: run `.ci/run simulator_sample`\"]",
];

/// A test that cannot run must not count as passed. `.ci/run` provides what an ignored test needs,
/// and runs it.
fn skipped_tests(source: &Source) -> Vec<String> {
    let mut complaints = Vec::new();
    let lines: Vec<&str> = source.text.lines().map(str::trim_start).collect();
    for (at, code) in source.code.lines().enumerate() {
        let next = lines.get(at + 1).copied().unwrap_or_default();
        let has_a_reason =
            lines[at].starts_with("#[ignore = \"needs ") || TIERS.contains(&lines[at]);
        let names_its_need = has_a_reason && next.contains("fn ");
        let prints_a_skip = code.contains("println!(")
            && (lines[at].contains("(\"skip") || next.starts_with("\"skip"))
            && !source.path.contains("benches/");
        if (code.contains("#[ignore") && !names_its_need) || prints_a_skip {
            let advice = "write `#[ignore = \"needs …\"]` right above the test's `fn`, and let it fail without that";
            complaints.push(format!("{}:{}: {advice}", source.path, at + 1));
        }
    }
    complaints
}

/// `let (a, b) = (x, y);` and `(a, b) = (x, y);` hide several statements in one.
fn tuple_assignments(source: &Source) -> Vec<String> {
    let assigns_tuple = |statement: &str| {
        let after_names = after_tuple(statement.strip_prefix("let ").unwrap_or(statement))?;
        let (annotation, value) = after_names.split_once('=')?;
        let is_assignment = annotation.trim().is_empty() || annotation.starts_with(':');
        Some(is_assignment && after_tuple(value.trim_start())?.starts_with(';'))
    };
    let mut complaints = Vec::new();
    let mut rest = source.code.as_str();
    for (number, line) in (1..).zip(source.code.split_inclusive('\n')) {
        if assigns_tuple(rest.trim_start_matches(' ')) == Some(true) {
            complaints.push(format!(
                "{}:{number}: assign each variable in a statement of its own",
                source.path
            ));
        }
        rest = &rest[line.len()..];
    }
    complaints
}

/// The code after the tuple that `code` begins with, if it does.
fn after_tuple(code: &str) -> Option<&str> {
    let inside = code.strip_prefix('(')?;
    let mut depth = 0;
    let mut has_comma = false;
    for (at, character) in inside.char_indices() {
        match character {
            ')' if depth == 0 => return has_comma.then_some(&inside[at + 1..]),
            ',' if depth == 0 => has_comma = true,
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
    }
    None
}

#[test]
fn a_test_that_skips_itself_or_is_ignored_without_a_need_is_found() {
    use crate::check;
    check(
        rule,
        "tests/x.rs",
        "#[ignore]\nfn f() {}\n#[ignore = \"slow\"]\nfn g() {}",
        2,
    );
    check(
        rule,
        "tests/x.rs",
        "return println!(\"skipped: no root\");\neprintln!(\n    \"skipping\"\n);",
        2,
    );
    check(
        rule,
        "tests/x.rs",
        "#[test]\n#[ignore = \"needs root\"]\nfn f() {}",
        0,
    );
    check(rule, "benches/x.rs", "println!(\"skipped: no etcd\");", 0);
}

#[test]
fn a_tuple_that_is_built_only_to_be_taken_apart_is_found() {
    use crate::check;
    check(
        rule,
        "src/x.rs",
        "let (a, b) = (f(1, 2), [3, 4]);\n    (self.a, b) =\n        (x, \")\");",
        2,
    );
    check(rule, "src/x.rs", "let (a, mut b): (u8, u8) = (1, 2);", 1);
    check(
        rule,
        "src/x.rs",
        "let (a, b) = f(x, y);\nlet (a, b) = (self.f)(x, y);\nlet pair = (x, y);",
        0,
    );
    check(
        rule,
        "src/x.rs",
        "let (Some(a), Some(b)) = (x, y) else { return };\n(a, b) => (x, y);",
        0,
    );
}

#[test]
fn unfinished_and_unsafe_code_is_found() {
    use crate::check;
    check(rule, "src/cli/main.rs", "fn f() { todo!() }", 1);
    check(
        rule,
        "src/cli/main.rs",
        "fn f() { unimplemented!(\"x\") } fn g() { dbg!(1) }",
        2,
    );
    check(
        rule,
        "src/cli/main.rs",
        "addr.do_send(x); addr.do_send::<X>(x)",
        2,
    );
    check(rule, "src/cli/main.rs", "fn f() { unsafe { g() } }", 1);
    check(rule, "actors/store/memory.rs", "unsafe fn f() {}", 1);
}

#[test]
fn a_module_from_another_place_is_found() {
    use crate::check;
    check(
        rule,
        "tests/x/main.rs",
        "#[path = \"../y/load.rs\"]\nmod load;",
        1,
    );
    check(rule, "tests/x/main.rs", "// #[path]\nmod path;", 0);
}

#[test]
fn words_about_it_are_not() {
    use crate::check;
    check(
        rule,
        "src/cli/main.rs",
        "// todo! do_send\nlet x = \"dbg!\"; #![deny(unsafe_code)]",
        0,
    );
    check(rule, UNSAFE_ALLOWED[0], "unsafe { open() }", 0);
}
