//! Checks the shell blocks of the guides. A pasted block runs without `set -e`, so a block that
//! changes a machine or a layout must itself stop at its first failure.

use crate::source::Source;

/// Commands that do harm after an earlier step has failed.
const CONSEQUENTIAL: &[&str] = &[
    "apt-get install",
    "bucket allow",
    "chown",
    "compose up",
    "layout apply",
    "rolling-up.sh",
    "systemctl",
    "upgrade finalize",
];

pub(crate) fn rule(source: &Source) -> Vec<String> {
    if !source.path.starts_with("docs/how-to/") {
        return Vec::new();
    }

    let blocks = source.text.split("```sh\n").skip(1);
    blocks
        .filter_map(|rest| unguarded_line(rest.split("```").next()?))
        .map(|line| {
            format!(
                "{}: `{line}` also runs after a failure: join the block's commands with `&&`, or begin it with `(set -e`",
                source.path
            )
        })
        .collect()
}

fn unguarded_line(block: &str) -> Option<&str> {
    if block.starts_with("(set -e\n") {
        return None;
    }

    let commands = block
        .lines()
        .filter_map(|line| line.split('#').next())
        .map(str::trim);
    let mut after_first_chain = commands
        .skip_while(|line| line.is_empty() || line.ends_with("&&") || line.ends_with('\\'))
        .skip(1);
    after_first_chain.find(|line| CONSEQUENTIAL.iter().any(|command| line.contains(command)))
}

#[test]
fn a_block_that_goes_on_after_a_failure_is_found() {
    for (block, complaints) in [
        ("mkdir a\nchown ann a", 1),
        ("cd b\nmkdir a &&\nchown ann a", 1),
        ("mkdir a &&   # why\nchown ann a", 0),
        ("(set -e\nmkdir a\nchown ann a\n)", 0),
    ] {
        crate::check(
            rule,
            "docs/how-to/x.md",
            &format!("```sh\n{block}\n```"),
            complaints,
        );
    }
}
