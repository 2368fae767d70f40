//! Code and documents use the terms of the field, and name the subject of a sentence.

use crate::source::Source;

/// Phrases that are refused in any case, also within snake_case names, and what to write instead.
const PHRASES: &[(&str, &str)] = &[
    (
        "whoever",
        "name the subject: the caller, a client, the replica",
    ),
    (
        "says so",
        "write what happens: logs a warning, returns an error",
    ),
    ("hears of", "write `receives`"),
    ("nobody's", "name the subject"),
    ("none of theirs", "name the subject"),
    ("nothing is to be done", "write `no action is needed`"),
    ("lost its memory", "write `lost data`"),
    ("lost memory", "write `data loss`"),
    ("amnesiac", "write `recovering`"),
    ("look through", "write `verify rows` or `row check`"),
    ("looked through", "write `verified`"),
    ("mend", "write `repair`"),
    ("mends", "write `repairs`"),
    ("mended", "write `repaired`"),
    ("courier", "write `batch sender`"),
];

/// Names that do not tell a reader what a type is.
const VAGUE_TYPES: &[&str] = &[
    "Bag", "Ears", "Held", "Letters", "Memory", "News", "Rung", "Shown", "Standing", "Telling",
    "Told",
];

/// The files that people write. Recorded data and test vectors have other extensions.
const WRITTEN: &[&str] = &[
    ".rs", ".md", ".sh", ".py", ".js", ".toml", ".yml", ".yaml", ".ci/run",
];

pub(crate) fn rule(source: &Source) -> Vec<String> {
    if source.path == file!() || !WRITTEN.iter().any(|ending| source.path.ends_with(ending)) {
        return Vec::new();
    }
    let words = source.text.to_ascii_lowercase().replace('_', " ");
    let mut complaints = Vec::new();
    for (phrase, advice) in PHRASES {
        complaints.extend(source.complaints_at(&words, phrase, advice));
    }
    for keyword in ["struct", "enum", "trait", "type"] {
        for name in VAGUE_TYPES {
            let definition = format!("{keyword} {name}");
            complaints.extend(source.complaints_at(
                &source.code,
                &definition,
                "choose a specific name",
            ));
        }
    }
    complaints
}

#[test]
fn dialect_is_found_in_comments_names_and_documents() {
    use crate::check;
    check(
        rule,
        "src/cli/main.rs",
        "// Whoever hears of it says so.",
        3,
    );
    check(
        rule,
        "src/cli/main.rs",
        "fn look_through_first() {} const MEND_BYTES: u8 = 1;",
        2,
    );
    check(
        rule,
        "src/cli/main.rs",
        "pub struct Standing; enum Told {}",
        2,
    );
    check(rule, "docs/x.md", "A node that lost its memory.", 1);
}

#[test]
fn longer_words_and_recorded_data_are_not_dialect() {
    use crate::check;
    check(
        rule,
        "docs/x.md",
        "We recommend an amendment. The log says something.",
        0,
    );
    check(
        rule,
        "src/cli/main.rs",
        "struct MemoryStore; enum Kind { Memory } // struct Held",
        0,
    );
    check(rule, "tests/rust_client/recorded/calls.jsonl", "whoever", 0);
}
