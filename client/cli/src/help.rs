//! Additions to `--help`: the commands in groups, and two examples for each.

use std::fmt::Write as _;

use clap::builder::StyledStr;
use clap::{Arg, ArgAction, Command};

/// The headings of the top-level help, each with the names of the commands listed under it.
const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Items",
        &[
            "get", "set", "rm", "pop", "incr", "touch", "ls", "find", "du", "watch",
        ],
    ),
    (
        "Several items in one step",
        &["get-many", "set-many", "take", "transact"],
    ),
    (
        "Coordination",
        if cfg!(unix) {
            &["lock", "enqueue", "work", "queue", "rate-limit"]
        } else {
            &["rate-limit"]
        },
    ),
    ("Concurrent values", &["put", "conflicts", "resolve"]),
    ("Whole buckets", &["export", "import", "copy"]),
    (
        "This program and its server",
        &["doctor", "profile", "completions", "man", "help"],
    ),
    (
        "Scripts, with the output of Garage's k2v-cli",
        &[
            "insert",
            "read",
            "list",
            "delete",
            "poll-item",
            "poll-range",
            "read-index",
            "read-range",
            "delete-range",
        ],
    ),
];

/// Two example invocations for the help of each command. A test runs all examples in this order.
const EXAMPLES: [(&str, [&str; 2]); 42] = [
    (
        "set",
        [
            "k2v-cli set carts ann '2 apples'",
            "k2v-cli set photos ann --file ann.jpg --if-absent --ttl 7d",
        ],
    ),
    (
        "put",
        [
            "k2v-cli put carts ann '3 apples'",
            "k2v-cli put carts bob '1 pear' --blind",
        ],
    ),
    (
        "set-many",
        [
            "k2v-cli set-many stock apples 10 pears 4",
            "k2v-cli set-many codes ann 17 bob 42 --ttl 10m",
        ],
    ),
    (
        "get-many",
        [
            "k2v-cli get-many stock apples pears",
            "k2v-cli get-many codes ann bob -o json",
        ],
    ),
    (
        "incr",
        [
            "k2v-cli incr visits today --ttl 1d",
            "k2v-cli incr stock apples --by -3 --min 0",
        ],
    ),
    (
        "touch",
        [
            "k2v-cli touch codes ann --ttl 1h",
            "k2v-cli touch photos ann --never-expires",
        ],
    ),
    (
        "pop",
        ["k2v-cli pop codes ann", "k2v-cli pop codes bob -o json"],
    ),
    (
        "transact",
        [
            r#"k2v-cli transact stock '[{"sk":"apples","add":-1,"min":0},{"sk":"sold","add":1}]'"#,
            r#"echo '[{"sk":"pears","delete":true,"get":true}]' | k2v-cli transact stock"#,
        ],
    ),
    (
        "lock",
        [
            "k2v-cli lock locks backup -- cp ann.jpg old.jpg",
            "k2v-cli lock locks cron --wait 0 -- printenv K2V_FENCING_TOKEN",
        ],
    ),
    (
        "enqueue",
        [
            "k2v-cli enqueue mail 'welcome ann'",
            "k2v-cli enqueue mail 'remind ann' --delay 1d",
        ],
    ),
    (
        "work",
        [
            "k2v-cli work mail --wait 0 -- cat",
            "k2v-cli work mail --wait 1s --max-attempts 5 --dead-letter failed -- cat",
        ],
    ),
    (
        "queue",
        [
            "k2v-cli queue mail",
            "k2v-cli queue mail --dead-letter failed -o json",
        ],
    ),
    (
        "rate-limit",
        [
            "k2v-cli rate-limit logins ann 5 1m && echo welcome",
            "k2v-cli rate-limit pages ann 100 1d --cost 12",
        ],
    ),
    (
        "get",
        ["k2v-cli get carts ann", "k2v-cli get photos ann > copy.jpg"],
    ),
    ("ls", ["k2v-cli ls", "k2v-cli ls carts --prefix a"]),
    (
        "find",
        [
            "k2v-cli find milk --prefix u/ann/",
            "k2v-cli find --field camera.model=X100",
        ],
    ),
    (
        "du",
        [
            "k2v-cli du --sort bytes",
            "k2v-cli du --prefix u/ --depth 1",
        ],
    ),
    (
        "watch",
        [
            "k2v-cli watch u/ --feed feed.db --exclude /thumbnails --once",
            "k2v-cli watch carts --exec 'echo \"$K2V_SORT_KEY\" changed'",
        ],
    ),
    (
        "conflicts",
        ["k2v-cli conflicts ls", "k2v-cli conflicts ls carts -o json"],
    ),
    (
        "conflicts ls",
        ["k2v-cli conflicts ls", "k2v-cli conflicts ls carts"],
    ),
    (
        "resolve",
        [
            "k2v-cli resolve carts bob --keep 2",
            "k2v-cli resolve --all carts --keep 1",
        ],
    ),
    (
        "export",
        [
            "k2v-cli export --file bucket.jsonl",
            "k2v-cli export people --format csv > people.csv",
        ],
    ),
    (
        "import",
        [
            "k2v-cli import bucket.jsonl",
            "k2v-cli import people.csv --pk people --sk-field email",
        ],
    ),
    (
        "profile",
        ["k2v-cli profile add home", "k2v-cli --profile home ls"],
    ),
    (
        "profile add",
        [
            "k2v-cli profile add work --endpoint http://node-1:3904,http://node-2:3904",
            "k2v-cli profile add old --secret-file old.secret --bucket archive",
        ],
    ),
    (
        "profile ls",
        ["k2v-cli profile ls", "k2v-cli profile ls -o raw"],
    ),
    (
        "profile use",
        ["k2v-cli profile use work", "k2v-cli profile use home"],
    ),
    (
        "copy",
        [
            "k2v-cli copy --to-bucket archive",
            "k2v-cli copy --to-profile old --prefix cart --dry-run",
        ],
    ),
    (
        "doctor",
        [
            "k2v-cli doctor",
            "k2v-cli --profile home doctor --read-only",
        ],
    ),
    (
        "completions",
        [
            "k2v-cli completions bash > ~/.local/share/bash-completion/completions/k2v-cli",
            "k2v-cli completions fish > ~/.config/fish/completions/k2v-cli.fish",
        ],
    ),
    (
        "man",
        ["k2v-cli man ~/.local/share/man/man1", "k2v-cli man ./pages"],
    ),
    (
        "insert",
        [
            "k2v-cli insert carts eve -t '1 pear'",
            "k2v-cli insert photos eve -f ann.jpg",
        ],
    ),
    (
        "read",
        [
            "k2v-cli read carts eve",
            "token=$(k2v-cli read carts eve -b | head -n1)",
        ],
    ),
    (
        "list",
        [
            "k2v-cli list carts",
            "k2v-cli list --partition carts -o json",
        ],
    ),
    (
        "poll-item",
        [
            "k2v-cli poll-item carts eve -c \"$token\" -T 60",
            "k2v-cli poll-item carts eve -c \"$token\" -T 5 -j",
        ],
    ),
    (
        "poll-range",
        [
            "k2v-cli poll-range carts -a -j",
            "k2v-cli poll-range carts -p a -S \"$marker\" -T 60",
        ],
    ),
    (
        "read-index",
        ["k2v-cli read-index -a", "k2v-cli read-index -p cart -j"],
    ),
    (
        "read-range",
        [
            "k2v-cli read-range carts -a",
            "k2v-cli read-range carts -s a -e f -l 10 -j",
        ],
    ),
    (
        "delete",
        [
            "k2v-cli delete carts eve -c \"$token\"",
            "k2v-cli delete photos eve",
        ],
    ),
    (
        "delete-range",
        [
            "k2v-cli delete-range carts -p a",
            "k2v-cli delete-range photos --all",
        ],
    ),
    (
        "take",
        [
            "k2v-cli take carts --first --wait 5s",
            "k2v-cli take carts --limit 10 > taken.jsonl",
        ],
    ),
    (
        "rm",
        [
            "k2v-cli rm carts bob",
            "k2v-cli rm photos --prefix a --dry-run",
        ],
    ),
];

/// Adds the examples to the help of each command.
pub(crate) fn with_examples(command: Command) -> Command {
    command.mut_subcommands(|subcommand| {
        let name = subcommand.get_name().to_owned();
        let subcommand = subcommand.mut_subcommands(|inner| {
            let name = format!("{name} {}", inner.get_name());
            with_examples_of(&name, inner)
        });
        with_examples_of(&name, subcommand)
    })
}

fn with_examples_of(name: &str, command: Command) -> Command {
    let Some((_, examples)) = EXAMPLES.iter().find(|(of, _)| *of == name) else {
        return command;
    };
    let heading = command.get_styles().get_header();
    let text = format!("{heading}Examples:{heading:#}\n  {}", examples.join("\n  "));
    command.after_help(StyledStr::from(text))
}

/// Lists the commands by group in the top-level help.
pub(crate) fn with_groups(command: Command) -> Command {
    let styles = command.get_styles().clone();
    let heading = styles.get_header();
    let literal = styles.get_literal();
    let width = GROUPS
        .iter()
        .flat_map(|(_, names)| *names)
        .map(|name| name.len())
        .max()
        .unwrap_or(0);

    let mut text = String::new();
    for (title, names) in GROUPS {
        let _ = writeln!(text, "{heading}{title}:{heading:#}");
        for name in names {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            let about = about.map_or(
                "Print the help of a command".to_owned(),
                ToString::to_string,
            );
            let _ = writeln!(
                text,
                "  {literal}{name}{literal:#}{:1$}  {about}",
                "",
                width - name.len()
            );
        }
        text.push('\n');
    }

    // Render the options separately, because clap's `{all-args}` would also list all commands under
    // a single heading.
    let flag = |name: &'static str, short, help| {
        Arg::new(name)
            .long(name)
            .short(short)
            .action(ArgAction::SetTrue)
            .help(help)
    };
    let options = Command::new("options")
        .styles(styles)
        .args(command.get_arguments().cloned())
        .disable_help_flag(true)
        .arg(flag(
            "help",
            'h',
            "Print this help, or the help of the preceding command",
        ))
        .arg(flag("version", 'V', "Print the version"))
        .help_template("{all-args}")
        .render_help();

    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{text}{}{{after-help}}",
        options.ansi().to_string().trim_end()
    );
    command.help_template(StyledStr::from(template))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_a_group_and_has_examples() {
        let mut command = crate::args::command();
        command.build();
        let grouped: Vec<_> = GROUPS
            .iter()
            .flat_map(|(_, names)| *names)
            .copied()
            .collect();
        let names: Vec<_> = command.get_subcommands().map(Command::get_name).collect();
        assert_eq!(grouped.len(), names.len());
        assert!(names.iter().all(|name| grouped.contains(name)), "{names:?}");
        for subcommand in command
            .get_subcommands()
            .filter(|subcommand| subcommand.get_name() != "help")
        {
            for found in std::iter::once(subcommand).chain(subcommand.get_subcommands()) {
                let is_help = found.get_name() == "help";
                assert!(
                    is_help || found.get_after_help().is_some(),
                    "{} has no examples",
                    found.get_name()
                );
            }
        }
    }
}
