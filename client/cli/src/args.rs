//! The command line: the global options and the commands.
//!
//! Scripts for Garage's older `k2v-cli` use short options in two places. Before the command, `-b`,
//! `-e`, `-k`, `-r` and `-s` are connection options. After it, the same letters mean something
//! else. So the short forms belong to the root command alone, and the long forms are accepted on
//! either side.

use crate::session::Globals;
use crate::{help, interactive, manual, scripting};
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, CommandFactory, Error, FromArgMatches, Parser, Subcommand};
use git_version::git_version;
use std::ffi::OsString;
use std::sync::LazyLock;

const EXIT_CODES: &str = "\
Exit codes:
  0  done                      4  conflict: concurrent values
  1  any other failure         5  access: key, permission, quota, region, clock
  2  wrong usage               6  the server is not available
  3  no such item or bucket    7  no answer in time
                               8  a condition does not hold
                             130  interrupted

Where the server is:
  Options win over a profile that is named (--profile or K2V_PROFILE); that wins
  over the environment (K2V_URL, or else K2V_ENDPOINT, AWS_REGION,
  AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN, K2V_BUCKET);
  that wins over the default profile.
  K2V_URL is k2v://KEY:SECRET@HOST:PORT,HOST:PORT/BUCKET, or k2vs://… for TLS.
  `k2v-cli profile` keeps profiles, in ~/.config/k2v/config.toml.
  `k2v-cli doctor` says what is used, and whether it works.
  TRACEPARENT, if set, is sent with each request for the server's log.";

static VERSION: LazyLock<String> = LazyLock::new(|| {
    // The variable is for a source tree without its history.
    let commit = option_env!("TROUPE_COMMIT").unwrap_or(git_version!(
        args = [
            "--always",
            "--abbrev=12",
            "--exclude=*",
            "--dirty=-modified"
        ],
        fallback = "unknown"
    ));
    format!("{} (commit {commit})", env!("CARGO_PKG_VERSION"))
});

/// Reads and writes K2V servers, from scripts or interactively
#[derive(Debug, Parser)]
#[command(name = "k2v-cli", version = VERSION.as_str(), after_help = EXIT_CODES, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) globals: Globals,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Every command.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Get(interactive::get::Get),
    Set(interactive::write::Set),
    SetMany(interactive::write::SetMany),
    GetMany(interactive::get::GetMany),
    Pop(interactive::get::Pop),
    Incr(interactive::write::Incr),
    Touch(interactive::write::Touch),
    Transact(interactive::write::Transact),
    #[cfg(unix)]
    Lock(interactive::lock::Lock),
    #[cfg(unix)]
    Enqueue(interactive::queue::Enqueue),
    #[cfg(unix)]
    Work(interactive::queue::Work),
    #[cfg(unix)]
    Queue(interactive::queue::Stats),
    RateLimit(interactive::rate_limit::RateLimit),
    Put(interactive::write::Put),
    Rm(interactive::rm::Rm),
    Take(interactive::get::Take),
    Ls(interactive::ls::Ls),
    Du(interactive::du::Du),
    Watch(interactive::watch::Watch),
    Conflicts(interactive::resolve::Conflicts),
    Resolve(interactive::resolve::Resolve),
    Export(interactive::export::Export),
    Import(interactive::import::Import),
    Copy(interactive::copy::Copy),
    Doctor(interactive::doctor::Doctor),
    Profile(interactive::profile::Profiles),

    Insert(scripting::item::Insert),
    Read(scripting::item::Read),
    List(scripting::index::List),
    Delete(scripting::item::Delete),
    PollItem(scripting::item::PollItem),
    PollRange(scripting::range::PollRange),
    ReadIndex(scripting::index::ReadIndex),
    ReadRange(scripting::range::ReadRange),
    DeleteRange(scripting::range::DeleteRange),

    Completions(manual::Completions),
    Man(manual::Man),
}

pub(crate) fn parse(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    let mut words = arguments
        .iter()
        .take_while(|word| *word != "--")
        .map(|word| word.to_string_lossy());
    if words.any(|word| word.contains("k2v://") || word.contains("k2vs://")) {
        // Any other error would repeat it, with its secret.
        let message =
            "a connection URL is no argument: put it into K2V_URL, or after -- if it is data";
        return Err(command().error(clap::error::ErrorKind::InvalidValue, message));
    }
    let mut matches = help::with_groups(command())
        .try_get_matches_from(arguments)
        .map_err(|error| explain(error, command(), arguments))?;
    check(&command(), &matches, arguments)?;
    Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command()))
}

/// The definition of the command line. Options that a command ignores are hidden from its help but
/// still accepted, so that a shell alias with options works with every command.
pub(crate) fn command() -> clap::Command {
    let command = help::with_examples(Cli::command());
    let globals: Vec<Arg> = command.get_arguments().cloned().collect();
    // A command's own option overrides the global option of the same name.
    let hide = |subcommand: clap::Command, useless: &[&str]| {
        let hidden = globals
            .iter()
            .filter(|arg| useless.contains(&arg.get_id().as_str()));
        subcommand.args(hidden.map(|arg| arg.clone().hide(true)))
    };
    command.mut_subcommands(|subcommand| match subcommand.get_name() {
        "completions" | "man" => hide(subcommand, &CONNECTION),
        "profile" => subcommand.mut_subcommands(|subcommand| match subcommand.get_name() {
            "add" => hide(subcommand, &["profile"]),
            _ => hide(subcommand, &CONNECTION),
        }),
        _ => subcommand,
    })
}

/// The ids of the connection options.
const CONNECTION: [&str; 8] = [
    "profile",
    "endpoint",
    "region",
    "key_id",
    "secret",
    "bucket",
    "ca_file",
    "request_timeout",
];

/// Whether arguments that could not be parsed ask for JSON.
pub(crate) fn ask_for_json(arguments: &[OsString]) -> bool {
    let texts: Vec<_> = arguments
        .iter()
        .map(|argument| argument.to_string_lossy())
        .collect();
    let is_json = |format: &str| matches!(format, "json" | "jsonl");
    let joined = |text: &str| {
        let format = text
            .strip_prefix("--output=")
            .or_else(|| text.strip_prefix("-o"));
        format.is_some_and(|format| is_json(format.trim_start_matches('=')))
    };
    texts.iter().any(|text| joined(text))
        || texts
            .windows(2)
            .any(|pair| matches!(&*pair[0], "-o" | "--output") && is_json(&pair[1]))
}

/// The first paragraph of clap's error, without its label.
pub(crate) fn sentence(error: &clap::Error) -> String {
    let text = error.to_string();
    let text = text.strip_prefix("error: ").unwrap_or(&text);
    text.split("\n\n")
        .next()
        .unwrap_or(text)
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

// Detects mistyped options that the parser would accept as data.
//
// A value may start with a dash: `put temps oslo -5`. But a mistyped option must not become a value
// and overwrite the item: `put carts ann --blnd`. So a word that looks like an option is data only
// after `--`, or after the `=` of an option.
//
// Before the command, `-e` is the endpoint and `-s` the secret. After it they are bounds, and a
// command that deletes must not take a misplaced endpoint or secret for one.

/// The arguments that hold a value to write.
const VALUES: [&str; 4] = ["value", "text", "b64", "base64"];

/// The commands that delete a range.
const DELETING: [&str; 3] = ["delete-range", "rm", "take"];

/// The dashes that word processors and web pages substitute for `-`.
const TYPOGRAPHIC_DASHES: [char; 3] = ['\u{2013}', '\u{2014}', '\u{2212}'];

/// Refuses the arguments if one that was parsed as data looks like an option.
pub(crate) fn check(
    command: &clap::Command,
    matches: &ArgMatches,
    arguments: &[OsString],
) -> Result<(), Error> {
    let words = arguments
        .split(|word| word == "--")
        .next()
        .unwrap_or(arguments);
    let mut subcommand = command;
    let mut matches = matches;
    while let Some((name, inner)) = matches.subcommand()
        && let Some(found) = subcommand.find_subcommand(name)
    {
        subcommand = found;
        matches = inner;
    }
    if DELETING.contains(&subcommand.get_name())
        && let Some(complaint) = misplaced_connection_option(matches, words)
    {
        return Err(command.clone().error(ErrorKind::ValueValidation, complaint));
    }
    for arg in subcommand.get_arguments() {
        let values = matches
            .try_get_raw(arg.get_id().as_str())
            .ok()
            .flatten()
            .into_iter()
            .flatten();
        for value in values.filter(|value| words.iter().any(|word| word == value)) {
            if let Some(complaint) = complaint(arg, &value.to_string_lossy()) {
                if arg.is_positional() {
                    // Let the parser suggest the intended option.
                    strict(command.clone()).try_get_matches_from(arguments)?;
                }
                return Err(command.clone().error(ErrorKind::UnknownArgument, complaint));
            }
        }
    }
    Ok(())
}

/// Improves the error for an extra argument: if a mistyped option precedes it (`--flie PATH`), the
/// error names that option.
pub(crate) fn explain(error: Error, command: clap::Command, arguments: &[OsString]) -> Error {
    if error.kind() != ErrorKind::UnknownArgument {
        return error;
    }
    let named = strict(command).try_get_matches_from(arguments).err();
    named
        .filter(|named| named.kind() == ErrorKind::UnknownArgument)
        .unwrap_or(error)
}

/// The reason to refuse a bound that was given in its short form, if any. It does not repeat the
/// value: that may be a secret.
fn misplaced_connection_option(matches: &ArgMatches, words: &[OsString]) -> Option<&'static str> {
    let short = |id: &str| {
        let is_long =
            |word: &OsString| word.to_string_lossy().split('=').next() == Some(&format!("--{id}"));
        matches
            .get_one::<String>(id)
            .filter(|_| !words.iter().any(is_long))
    };
    let is_secret = |key: &String| {
        // An imported secret may look like any sort key.
        let is_own = std::env::var("AWS_SECRET_ACCESS_KEY").is_ok_and(|secret| secret == *key);
        is_own || (key.len() == 64 && key.bytes().all(|byte| byte.is_ascii_hexdigit()))
    };
    if short("end").is_some_and(|key| key.starts_with("http://") || key.starts_with("https://")) {
        Some(
            "after the command, -e is the end of the range, so nothing was deleted: write --endpoint or --end",
        )
    } else if short("start").is_some_and(is_secret) {
        Some(
            "after the command, -s is the start of the range, so nothing was deleted: write --secret or --start",
        )
    } else {
        None
    }
}

/// The reason to refuse `word` as this argument's value, if any.
fn complaint(arg: &Arg, word: &str) -> Option<String> {
    let id = arg.get_id().as_str();
    if arg.is_positional() && looks_like_option(word, &TYPOGRAPHIC_DASHES) {
        return Some(format!(
            "'{word}' begins with a typographic dash: options begin with '-'"
        ));
    }
    if arg.is_positional() && VALUES.contains(&id) && word == "-" {
        return Some(
            "'-' is not a value: --file - reads the standard input, -- - writes a dash".to_owned(),
        );
    }
    if !VALUES.contains(&id) || !looks_like_option(word, &['-']) {
        return None;
    }
    Some(match arg.get_long() {
        Some(option) => {
            format!(
                "--{option} needs a value, and '{word}' looks like an option: --{option}={word} writes it"
            )
        }
        None => format!("'{word}' looks like an option: -- before it makes it a value"),
    })
}

/// Whether a word is one or two dashes, a name that starts with a letter, and optionally `=` and a
/// value.
fn looks_like_option(word: &str, dashes: &[char]) -> bool {
    let name = word.trim_start_matches(dashes);
    let count = word.chars().count() - name.chars().count();
    let name = name.split('=').next().unwrap_or_default();
    (1..=2).contains(&count)
        && name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
}

/// The same command, but a word with a leading dash is always an option and never a value.
fn strict(command: clap::Command) -> clap::Command {
    let refuse = |arg: Arg| {
        let is_value = VALUES.contains(&arg.get_id().as_str());
        if is_value {
            arg.allow_hyphen_values(false).allow_negative_numbers(true)
        } else {
            arg
        }
    };
    command.mut_args(refuse).mut_subcommands(strict)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::error::ErrorKind;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        super::parse(&line.split(' ').map(OsString::from).collect::<Vec<_>>())
    }

    fn check(line: &str) -> Globals {
        parse(line)
            .unwrap_or_else(|error| panic!("{line}: {error}"))
            .globals
    }

    fn check_refused(line: &str, expected: ErrorKind) {
        match parse(line) {
            Ok(_) => panic!("{line} must be refused"),
            Err(error) => assert_eq!(error.kind(), expected, "{line}: {error}"),
        }
    }

    #[test]
    fn the_argument_definitions_are_consistent() {
        command().debug_assert();
    }

    #[test]
    fn a_command_hides_the_options_that_it_ignores_but_accepts_them() {
        let mut command = command();
        command.build();
        let mut help = |name: &str| {
            let subcommand = command
                .get_subcommands_mut()
                .find(|command| command.get_name() == name);
            subcommand.unwrap().render_long_help().to_string()
        };
        for (name, option) in [
            ("man", "--endpoint"),
            ("completions", "--bucket"),
            ("read-index", "--tombstones"),
            ("poll-range", "--limit"),
            ("delete-range", "--conflicts-only"),
            ("rm", "--reverse"),
        ] {
            assert!(!help(name).contains(option), "{}", help(name));
        }
        assert!(help("read-range").contains("--tombstones") && help("get").contains("--endpoint"));
        let globals =
            check("k2v-cli --bucket b man --endpoint http://h:1 --request-timeout 5 directory");
        assert_eq!(globals.options.bucket.as_deref(), Some("b"));
        assert_eq!(
            (
                globals.options.endpoint.as_deref(),
                globals.options.request_timeout
            ),
            (Some("http://h:1"), Some(5))
        );
    }

    #[test]
    fn json_is_asked_for_in_every_form() {
        let asks =
            |line: &str| ask_for_json(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        for line in [
            "-o json x",
            "x -ojsonl",
            "x --output json",
            "--output=json",
            "-o=json",
        ] {
            assert!(asks(line), "{line}");
        }
        assert!(!asks("put json -o raw --output table"));
    }

    #[test]
    fn the_commands_of_the_guide_are_understood() {
        check("k2v-cli insert --bucket my-bucket --partition part1 --sort-key key1 --value data");
        check("k2v-cli read --bucket my-bucket --partition part1 --sort-key key1");
        check("k2v-cli list --bucket my-bucket --partition part1");
        let globals = check("k2v-cli delete --bucket my-bucket --partition part1 --sort-key key1");
        assert_eq!(globals.options.bucket.as_deref(), Some("my-bucket"));
    }

    #[test]
    fn short_options_mean_the_connection_before_the_command_and_the_filter_after_it() {
        let globals = check(
            "k2v-cli -r garage -e http://h:1 -k GK1 -s hush -b bucket read-range pk -p x -s xa -e xb -l 3 -r -c -t -j",
        );
        assert_eq!(globals.short.region_short.as_deref(), Some("garage"));
        assert_eq!(globals.short.endpoint_short.as_deref(), Some("http://h:1"));
        assert!(!format!("{globals:?}").contains("hush"));
        for line in [
            "k2v-cli insert pk sk -c token -f -",
            "k2v-cli insert pk sk -c -token -b AAAA",
            "k2v-cli insert pk sk -t -5",
            "k2v-cli read pk sk -b",
            "k2v-cli read pk sk -r",
            "k2v-cli read pk sk -H",
            "k2v-cli poll-item pk sk -c token -T 5",
            "k2v-cli poll-range pk -S marker -T 5 -p x",
            "k2v-cli delete pk sk -c token",
            "k2v-cli read-index -a -H",
            "k2v-cli delete-range pk -a",
        ] {
            check(line);
        }
    }

    #[test]
    fn an_unknown_option_never_becomes_data() {
        for option in [
            "--blnd",
            "--forse",
            "--yes",
            "--version",
            "--dry-run",
            "-y",
            "-blind",
            "--flie=x",
        ] {
            check_refused(
                &format!("k2v-cli put carts ann {option}"),
                ErrorKind::UnknownArgument,
            );
            check_refused(
                &format!("k2v-cli put carts {option} ann"),
                ErrorKind::UnknownArgument,
            );
            check_refused(
                &format!("k2v-cli put --blind carts ann {option}"),
                ErrorKind::UnknownArgument,
            );
            check_refused(
                &format!("k2v-cli insert carts ann -t {option}"),
                ErrorKind::UnknownArgument,
            );
            check_refused(
                &format!("k2v-cli insert carts ann --value {option}"),
                ErrorKind::UnknownArgument,
            );
            check_refused(
                &format!("k2v-cli resolve carts ann --value {option}"),
                ErrorKind::UnknownArgument,
            );
            check(&format!("k2v-cli put carts ann -- {option}"));
            check(&format!("k2v-cli insert carts ann --text={option}"));
        }
        check_refused(
            "k2v-cli put carts ann \u{2014}blind",
            ErrorKind::UnknownArgument,
        );
        check_refused(
            "k2v-cli put \u{2013}blind carts ann",
            ErrorKind::UnknownArgument,
        );
        check_refused("k2v-cli put carts ann -", ErrorKind::UnknownArgument);
        for line in [
            "put temps oslo -5",
            "put temps oslo -- -",
            "put temps oslo -5.5e3 --blind",
            "ls temps --start -5",
        ] {
            check(&format!("k2v-cli {line}"));
        }
        let error = parse("k2v-cli put carts ann --blnd")
            .unwrap_err()
            .to_string();
        assert!(error.contains("'--blind'"), "{error}");
        let error = parse("k2v-cli put carts ann --flie path")
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("'--flie'") && error.contains("'--file'"),
            "{error}"
        );
    }

    #[test]
    fn contradictory_arguments_are_a_usage_error() {
        check_refused("k2v-cli read pk", ErrorKind::MissingRequiredArgument);
        check_refused(
            "k2v-cli read pk sk --partition p --sort-key s",
            ErrorKind::ArgumentConflict,
        );
        check_refused(
            "k2v-cli read --partition p",
            ErrorKind::MissingRequiredArgument,
        );
        check_refused("k2v-cli read pk sk -b -r", ErrorKind::ArgumentConflict);
        check_refused("k2v-cli insert pk sk", ErrorKind::MissingRequiredArgument);
        check_refused(
            "k2v-cli insert pk sk -t a --value b",
            ErrorKind::ArgumentConflict,
        );
        check_refused("k2v-cli read-range pk -a -p x", ErrorKind::ArgumentConflict);
        check_refused(
            "k2v-cli resolve pk sk --keep 1 --delete",
            ErrorKind::ArgumentConflict,
        );
        check_refused("k2v-cli resolve pk", ErrorKind::MissingRequiredArgument);
        check_refused("k2v-cli resolve --all", ErrorKind::MissingRequiredArgument);
        check("k2v-cli resolve --all pk --keep 1");
        check_refused(
            "k2v-cli put pk sk v -c token --blind",
            ErrorKind::ArgumentConflict,
        );
        check_refused(
            "k2v-cli set pk sk v --if-match e --if-absent",
            ErrorKind::ArgumentConflict,
        );
        check_refused(
            "k2v-cli put pk sk v --force -c token",
            ErrorKind::ArgumentConflict,
        );
        check_refused(
            "k2v-cli take pk --first --limit 2",
            ErrorKind::ArgumentConflict,
        );
        check_refused(
            "k2v-cli rm pk --all --if-match e",
            ErrorKind::ArgumentConflict,
        );
        check("k2v-cli put pk sk v --force --ttl 5m");
    }

    #[test]
    fn options_are_distinguished_from_values_that_start_with_a_dash() {
        for word in ["--blnd", "--force", "-y", "-yes", "--flie=a b", "--dry-run"] {
            assert!(looks_like_option(word, &['-']), "{word}");
        }
        for word in [
            "-5",
            "-5 degrees",
            "- milk",
            "-----BEGIN KEY-----",
            "-",
            "--",
            "-v is short",
            "a-b",
            "",
        ] {
            assert!(!looks_like_option(word, &['-']), "{word}");
        }
        assert!(looks_like_option("\u{2013}blind", &TYPOGRAPHIC_DASHES));
        assert!(!looks_like_option("\u{2013} a note", &TYPOGRAPHIC_DASHES));
    }
}
