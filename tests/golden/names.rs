//! Collects the public names from the binaries, from the clients, and from the API descriptions
//! that other tests compare with the code.

use crate::{client_names, folders_with, in_repository, read, text};
use serde_json::Value;
use std::collections::BTreeSet;
use troupe_harness::{Node, binary, run, unconfigured};

type Names = BTreeSet<String>;

/// Commands whose JSON is not an answer of the admin API. They run in this order.
const JSON_COMMANDS: &[&str] = &[
    "k2v-cli set p s 1 --ttl 1h",
    "k2v-cli get p s",
    "k2v-cli get-many p s",
    "k2v-cli incr p s",
    "k2v-cli ls",
    "k2v-cli ls p",
    "k2v-cli du",
    "k2v-cli export",
    "k2v-cli rate-limit p r 5 1h",
    "troupe node id",
    "troupe key delegate KEY --all-partitions --read --expires-in 1h",
    "troupe backup create backups",
    "troupe backup list backups",
    "troupe backup verify backups",
    "troupe backup restore backups --bucket BUCKET --dry-run",
    "troupe backup prune backups --keep 1d --dry-run",
    "k2v-cli pop p s",
];

pub(crate) fn all() -> Names {
    let mut names = client_names::all(&in_repository(""));
    let node = Node::dev();
    add_api("k2v", "docs/k2v-openapi.json", &mut names);
    add_api("admin", "docs/openapi.json", &mut names);
    add_admin_errors(&mut names);
    for binary in ["troupe", "k2v-cli"] {
        add_command(&node, binary, &Names::new(), &mut names);
    }
    for line in JSON_COMMANDS {
        let answer = output(&node, &format!("{line} -o json"));
        add_fields(
            &format!("json of {line}: "),
            &answer.parse::<Value>().expect(line),
            &mut names,
        );
    }
    add_metrics(&node, &mut names);
    add_tables("configuration", &[1, 4], &mut names);
    // A node has some metrics only with a certificate, a backup or a Garage. The page also lists
    // labels and alerts.
    add_tables("metrics", &[1], &mut names);
    add_tables("audit-log", &[1], &mut names);
    names
}

fn add_api(api: &str, file: &str, names: &mut Names) {
    let document: Value = read(&in_repository(file)).parse().unwrap();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let call = format!("{api} {}", text(&operation["operationId"]));
            names.insert(format!("{call} {method} {path}"));
            add_described(&call, operation, names);
        }
    }
    for kind in ["schemas", "responses"] {
        for (name, described) in document["components"][kind].as_object().unwrap() {
            add_described(&format!("{api} {name}"), described, names);
        }
    }
}

/// Adds the parameters, fields, headers, constants and error codes in a part of an OpenAPI
/// document.
fn add_described(owner: &str, described: &Value, names: &mut Names) {
    described
        .as_array()
        .into_iter()
        .flatten()
        .for_each(|part| add_described(owner, part, names));
    for (keyword, part) in described.as_object().into_iter().flatten() {
        let found: Vec<&str> = match (keyword.as_str(), part) {
            ("properties" | "headers", Value::Object(fields)) => {
                // Their names are no keywords, even if one is `headers`.
                for (name, field) in fields {
                    names.insert(format!("{owner} {name}"));
                    add_described(owner, field, names);
                }
                continue;
            }
            ("enum" | "x-codes", Value::Array(words)) => {
                words.iter().filter_map(Value::as_str).collect()
            }
            ("name" | "const", Value::String(word)) => vec![word.as_str()],
            ("example" | "examples", _) => continue,
            _ => Vec::new(),
        };
        names.extend(found.iter().map(|name| format!("{owner} {name}")));
        add_described(owner, part, names);
    }
}

fn add_admin_errors(names: &mut Names) {
    let source = read(&in_repository("src/admin/error.rs"));
    let pairs = source
        .split("(StatusCode::")
        .filter_map(|rest| rest.split_once(')')?.0.split_once(", \""));
    names.extend(
        pairs.map(|(status, code)| format!("admin error {status} {}", code.trim_matches('"'))),
    );
}

/// Adds a command, its variables, and its subcommands. Flags that it shares with its program are
/// not repeated.
fn add_command(node: &Node, command: &str, global: &Names, names: &mut Names) {
    let help = output(node, &format!("{command} -h"));
    let entries = help.lines().filter_map(|line| line.strip_prefix("  "));
    let flags = entries
        .clone()
        .map(|entry| entry.strip_prefix("    ").unwrap_or(entry));
    let flags = flags.flat_map(|entry| entry.split(' ').take_while(|word| word.starts_with('-')));
    let flags: Names = flags
        .map(|flag| flag.trim_end_matches(',').to_owned())
        .collect();
    names.insert(format!("command {command}"));
    names.extend(
        flags
            .difference(global)
            .map(|flag| format!("command {command} {flag}")),
    );
    let words: Vec<&str> = help.split_whitespace().collect();
    let variables = words.windows(2).filter(|pair| pair[0] == "[env:");
    names.extend(
        variables
            .filter_map(|pair| Some(format!("variable {}", pair[1].split(['=', ']']).next()?))),
    );
    if global.is_empty() || help.contains("\nCommands:") {
        for (word, _) in entries.filter_map(|entry| entry.split_once("  ")) {
            if word.starts_with(char::is_lowercase) && !word.contains(' ') && word != "help" {
                add_command(
                    node,
                    &format!("{command} {word}"),
                    if global.is_empty() { &flags } else { global },
                    names,
                );
            }
        }
    }
}

fn output(node: &Node, line: &str) -> String {
    let line = line
        .replace("KEY", &node.credentials.key_id)
        .replace("BUCKET", &node.bucket);
    let mut words = line.split(' ');
    let file = binary().with_file_name(words.next().unwrap());
    assert!(
        file.exists(),
        "{} is missing: run `cargo build --workspace`",
        file.display()
    );
    let mut command = unconfigured(&file);
    command
        .args(words)
        .current_dir(node.home.path())
        .envs(&node.exports)
        .env_remove("CLICOLOR_FORCE");
    command
        .env("TROUPE_CONFIG_FILE", &node.cli.file)
        .env("COLUMNS", "200");
    command
        .env("HOME", node.home.path())
        .env_remove("XDG_CONFIG_HOME");
    let ran = run(command);
    assert!(ran.is_success(), "{line}: {ran:?}");
    ran.text()
}

fn add_fields(path: &str, value: &Value, names: &mut Names) {
    value
        .as_array()
        .into_iter()
        .flatten()
        .for_each(|entry| add_fields(&format!("{path}[]"), entry, names));
    for (name, field) in value.as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        add_fields(&path, field, names);
        names.insert(path);
    }
}

fn add_metrics(node: &Node, names: &mut Names) {
    // The kernel may not report these.
    const OPTIONAL: [&str; 2] = [
        "troupe_major_page_faults_total",
        "troupe_disk_read_bytes_total",
    ];
    for line in node
        .admin()
        .metrics()
        .lines()
        .filter(|line| !OPTIONAL.iter().any(|name| line.contains(name)))
    {
        names.extend(
            line.strip_prefix("# TYPE ")
                .map(|metric| format!("metric {metric}")),
        );
        let alarm = line
            .strip_prefix("troupe_alarms{alarm=\"")
            .and_then(|rest| rest.split('"').next());
        names.extend(alarm.map(|alarm| format!("alarm {alarm}")));
    }
}

/// Adds what is quoted in these columns of a reference page. `name{a,b}` is a metric with two
/// labels.
fn add_tables(page: &str, columns: &[usize], names: &mut Names) {
    for row in read(&in_repository(&format!("docs/reference/{page}.md")))
        .lines()
        .filter(|line| line.starts_with('|'))
    {
        let cells = columns
            .iter()
            .filter_map(|column| row.split('|').nth(*column));
        for quoted in cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)) {
            let mut parts = quoted.split_terminator(['{', ',', '}']);
            let name = format!("{page}.md {}", parts.next().unwrap());
            names.extend(parts.map(|label| format!("{name} {label}")));
            names.insert(name);
        }
    }
}

/// Returns the recorded names that are not in `current`, unless `changelog` quotes their removed
/// words. These are the first word at which no current name begins alike, and each word that no
/// current name has.
fn unexplained<'a>(recorded: &'a str, current: &Names, changelog: &str) -> Vec<&'a str> {
    let spans = changelog.split('`').skip(1).step_by(2);
    let quoted: BTreeSet<&str> = spans.flat_map(words).collect();
    let paths: Vec<Vec<&str>> = current.iter().map(|name| words(name)).collect();
    let known: BTreeSet<&str> = paths.iter().flatten().copied().collect();

    let is_explained = |name: &str| {
        let path = words(name);
        let is_kept = |end: usize| paths.iter().any(|other| other.starts_with(&path[..=end]));
        let first = (0..path.len()).find(|&end| !is_kept(end));
        let first = path[first.unwrap_or(path.len() - 1)];
        let mut unknown = path.iter().filter(|word| !known.contains(*word));
        quoted.contains(first) && unknown.all(|word| quoted.contains(word))
    };
    let lost = recorded.lines().filter(|name| !current.contains(*name));
    lost.filter(|name| !is_explained(name)).collect()
}

fn words(text: &str) -> Vec<&str> {
    let parts = text.split(|c: char| !c.is_alphanumeric() && !"_-".contains(c));
    parts.filter(|word| !word.is_empty()).collect()
}

#[test]
fn no_public_name_disappears_without_a_line_in_the_changelog() {
    let names = all();
    let changelog = read(&in_repository("CHANGELOG.md"));
    for folder in folders_with("names.txt") {
        let heading = format!("## [{}]", folder.file_name().unwrap().display());
        let later_releases = changelog.split(&heading).next().unwrap();
        let recorded = read(&folder.join("names.txt"));
        let lost = unexplained(&recorded, &names, later_releases);
        assert!(
            lost.is_empty(),
            "{} has {lost:#?}: restore these names, or give the upgrade step in CHANGELOG.md",
            folder.display()
        );
    }
}

#[test]
fn a_changelog_must_quote_the_removed_word() {
    let current = Names::from(["json .errors", "metric errors", "top user"].map(String::from));
    let recorded = "json .errors\njson .faults\ntop errors";
    let lost = |changelog| unexplained(recorded, &current, changelog);

    assert_eq!(lost("faults, `json`"), ["json .faults", "top errors"]);
    assert_eq!(lost("`.faults`"), ["top errors"]);
    assert!(lost("`faults` and `top errors`").is_empty());
}
