//! Help, completions and man pages.

use crate::binary::Binary;
use troupe_harness::{Home, Node};

const COMMANDS: [&str; 38] = [
    "set",
    "set-many",
    "get-many",
    "incr",
    "touch",
    "pop",
    "transact",
    "lock",
    "enqueue",
    "work",
    "queue",
    "rate-limit",
    "get",
    "put",
    "rm",
    "take",
    "ls",
    "find",
    "du",
    "watch",
    "conflicts",
    "resolve",
    "export",
    "import",
    "copy",
    "doctor",
    "profile",
    "insert",
    "read",
    "list",
    "delete",
    "poll-item",
    "poll-range",
    "read-index",
    "read-range",
    "delete-range",
    "completions",
    "man",
];

#[test]
fn every_command_has_help_a_completion_and_a_man_page() {
    let binary = Binary::nowhere();
    let home = Home::new();
    let directory = home.path().join("man1");
    binary.ok_args(&["man", directory.to_str().unwrap()]);
    let offered = completed(&binary, &["k2v-cli", ""]);
    for command in COMMANDS {
        let help = binary.ok_args(&[command, "--help"]).text();
        assert!(help.contains("Usage: k2v-cli"), "{command}: {help}");
        assert!(offered.iter().any(|word| word == command), "{command}");
        let page = std::fs::read_to_string(directory.join(format!("k2v-cli-{command}.1"))).unwrap();
        assert!(page.contains(".SH NAME"), "{command}");
    }
    for shell in ["zsh", "fish", "elvish", "powershell"] {
        let script = binary.ok_args(&["completions", shell]).text();
        assert!(
            script.contains("k2v-cli") && !script.contains("target/"),
            "{shell}: {script}"
        );
    }
}

/// The examples at the end of a command's help.
fn examples(binary: &Binary, command: &str) -> Vec<String> {
    let help = binary.ok(&format!("{command} --help")).text();
    let (_, examples) = help
        .rsplit_once("Examples:\n")
        .unwrap_or_else(|| panic!("{command}: {help}"));
    examples
        .lines()
        .map(|line| line.trim().to_owned())
        .collect()
}

#[test]
fn the_two_examples_of_each_command_work_one_after_the_other() {
    /// Ordered so that each command finds the data it needs.
    const IN_TURN: &str = "set,set-many,get-many,incr,touch,pop,transact,lock,enqueue,work,queue,rate-limit,\
        put,get,ls,du,conflicts,conflicts ls,resolve,export,import,profile,profile add,profile ls,\
        profile use,doctor,copy,completions,man,insert,read,list,poll-item,poll-range,read-index,read-range,delete,\
        delete-range,rm,take";
    let node = Node::dev();
    let home = Home::new();
    Binary::at(&node, "archive");
    let binary = Binary::at(&node, "examples").with("HOME", home.path().to_str().unwrap());
    home.write("ann.jpg", "a photo");
    home.write("old.secret", &node.credentials.secret);
    let mut script = format!("cd '{}'\n", home.path().display());
    script += r#"
        mkdir -p ~/.local/share/bash-completion/completions ~/.config/fish/completions
        for name in bob yan zoe; do k2v-cli put carts $name one; k2v-cli put --blind carts $name two; done
        k2v-cli set people ann@example.org '{"email":"ann@example.org"}'
        marker=$(k2v-cli poll-range carts -a -j | sed -n 's/.*"seen_marker": "\(.*\)",/\1/p')
    "#;
    for command in IN_TURN.split(',') {
        let examples = examples(&binary, command);
        assert_eq!(examples.len(), 2, "{command}: {examples:?}");
        if command == "poll-item" {
            script += "k2v-cli put carts eve '2 pears'\n";
        }
        script += &format!("echo '# {command}'\n{}\n", examples.join("\n"));
    }
    // `watch` runs for ever. It is enough that its examples parse.
    for example in examples(&binary, "watch") {
        script += &format!("{example} --help | grep -q Usage\n");
    }
    let ran = binary.shell(&script);
    assert_eq!(
        ran.code,
        0,
        "{}\n{}",
        String::from_utf8_lossy(&ran.out),
        ran.err
    );
}

#[test]
fn help_shows_the_commands_in_groups_those_of_people_first() {
    let help = Binary::nowhere().ok("--help").text();
    let at = |words: &str| {
        help.find(words)
            .unwrap_or_else(|| panic!("{words}: {help}"))
    };
    let order = [
        "\nItems:\n",
        "  get ",
        "\nWhole buckets:\n",
        "\nScripts",
        "  insert ",
        "--profile",
        "Exit codes:",
    ]
    .map(at);
    assert!(order.is_sorted(), "{help}");
    let (commands, _) = help.split_once("\nOptions:\n").unwrap();
    assert!(
        commands.lines().all(|line| line.chars().count() <= 80),
        "{help}"
    );
    assert!(help.contains("-V, --version"), "{help}");
}

#[test]
fn completions_are_a_script_that_bash_understands() {
    let binary = Binary::nowhere();
    let ran = binary.shell("k2v-cli completions bash | bash -n");
    assert_eq!((ran.code, ran.err.as_str()), (0, ""), "{ran:?}");
}

/// What a real bash offers for the last word.
fn completed(binary: &Binary, words: &[&str]) -> Vec<String> {
    let script = r#"
        source <(k2v-cli completions bash)
        COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
        last=$COMP_CWORD
        # The function that bash would call, with the arguments that it would pass.
        function=$(complete -p k2v-cli | sed 's/.*-F \([^ ]*\).*/\1/')
        "$function" k2v-cli "${COMP_WORDS[last]}" "${COMP_WORDS[last - 1]}"
        printf '%s\n' "${COMPREPLY[@]}"
    "#;
    let words: Vec<_> = words.iter().map(|word| format!("'{word}'")).collect();
    let line = format!(
        "exec bash -c '{}' bash {}",
        script.replace('\'', "'\\''"),
        words.join(" ")
    );
    let ran = binary.shell(&line);
    assert_eq!((ran.code, ran.err.as_str()), (0, ""), "{ran:?}");
    ran.text()
        .lines()
        .map(|word| word.trim_end().to_owned())
        .collect()
}

#[test]
fn bash_completes_commands_options_and_values_after_a_command() {
    let binary = Binary::nowhere();
    let check = |words: &[&str], offered: &[&str], not_offered: &[&str]| {
        let found = completed(&binary, words);
        for word in offered {
            assert!(
                found.iter().any(|found| found == word),
                "{words:?} offers no {word}: {found:?}"
            );
        }
        for word in not_offered {
            assert!(
                !found.iter().any(|found| found == word),
                "{words:?} offers {word}: {found:?}"
            );
        }
    };
    check(&["k2v-cli", "ge"], &["get"], &["put"]);
    check(
        &["k2v-cli", "put", "--"],
        &["--blind", "--causality", "--bucket"],
        &["--dry-run"],
    );
    check(
        &["k2v-cli", "-b", "bucket", "rm", "--d"],
        &["--dry-run"],
        &["--blind"],
    );
    check(
        &["k2v-cli", "import", "--existing", ""],
        &["replace", "keep", "merge"],
        &["--dry-run"],
    );
    check(
        &["k2v-cli", "get", "pk", "sk", "-o", ""],
        &["table", "json", "jsonl", "raw"],
        &[],
    );
    check(&["k2v-cli", "conflicts", ""], &["ls"], &[]);
    check(
        &["k2v-cli", "delete-range", "--"],
        &["--prefix"],
        &["--blind"],
    );
}

#[test]
fn tab_offers_the_profiles() {
    let home = Home::new();
    std::fs::create_dir(home.path().join("k2v")).unwrap();
    home.write("k2v/config.toml", "[profile.home]\n[profile.work]\n");
    let binary = Binary::nowhere().with("XDG_CONFIG_HOME", home.path().to_str().unwrap());
    for words in [
        &["k2v-cli", "--profile", ""][..],
        &["k2v-cli", "get", "pk", "--profile", ""],
        &["k2v-cli", "profile", "use", ""],
        &["k2v-cli", "copy", "--to-profile", ""],
    ] {
        let offered = completed(&binary, words);
        assert!(
            ["home", "work"]
                .iter()
                .all(|name| offered.iter().any(|word| word == name)),
            "{words:?}: {offered:?}"
        );
    }
}

#[test]
fn help_shows_no_value_of_the_environment() {
    let binary = Binary::nowhere().with("AWS_SECRET_ACCESS_KEY", "hush-hush-hush");
    let help = binary.ok("--help").text();
    assert!(help.contains("AWS_SECRET_ACCESS_KEY") && !help.contains("hush-hush-hush"));
    assert!(help.contains("4  conflict"), "{help}");
}
