//! Checks that no module has a catch-all name instead of a name that describes its subject.

use crate::source::Source;

const DRAWERS: &[&str] = &[
    "utils", "util", "helpers", "helper", "common", "misc", "types",
];

pub(crate) fn rule(source: &Source) -> Vec<String> {
    let parts = source
        .path
        .split('/')
        .map(|part| part.trim_end_matches(".rs"));
    let drawers = parts.filter(|part| source.is_rust() && DRAWERS.contains(part));
    drawers
        .map(|drawer| format!("{}: `{drawer}` is a drawer, not an idea", source.path))
        .collect()
}

#[test]
fn a_drawer_is_found() {
    use crate::check;
    check(rule, "src/gateway/http/utils.rs", "", 1);
    check(rule, "actors/engine/common/mod.rs", "", 1);
    check(rule, "src/gateway/http/commons.rs", "", 0);
    check(rule, "docs/types.md", "", 0);
}
