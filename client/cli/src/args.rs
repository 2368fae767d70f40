//! The command line: the global options and the commands.
//!
//! Scripts for Garage's older `k2v-cli` use short options in two places. Before the subcommand,
//! `-b`, `-e`, `-k`, `-r` and `-s` are connection options. After the subcommand, the same letters
//! mean something else. The short connection options are therefore only accepted before the
//! subcommand, while their long forms are accepted on either side.

use crate::session::Globals;
use crate::{help, interactive, manual, mistyped_options, scripting};
use clap::error::ErrorKind;
use clap::{Arg, CommandFactory, FromArgMatches, Parser, Subcommand};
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
  `k2v-cli profile` keeps profiles, in k2v/config.toml below ~/.config or %APPDATA%.
  `k2v-cli doctor` says what is used, and whether it works.
  TRACEPARENT, if set, is sent with each request for the server's log.";

static VERSION: LazyLock<String> = LazyLock::new(|| {
    // `TROUPE_COMMIT` supplies the commit when building from a source tree without Git history.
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

/// The subcommands of `k2v-cli`.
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
    Find(interactive::find::Find),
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
        // Check this first, because the parser's errors would print the URL, including its secret.
        let message = "a connection URL cannot be an argument: put it into K2V_URL, or after -- if it is \
             data";
        return Err(command().error(ErrorKind::InvalidValue, message));
    }
    let mut matches = help::with_groups(command())
        .try_get_matches_from(arguments)
        .map_err(|error| mistyped_options::explain(error, command(), arguments))?;
    mistyped_options::check(&command(), &matches, arguments)?;
    Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command()))
}

/// Builds the clap definition of the command line.
///
/// Options that a command ignores are hidden from its help but still accepted, so that a shell
/// alias with options works with every command.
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

/// The clap argument ids of the connection options.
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

/// Returns whether the raw arguments contain `--output json` or `--output jsonl`, in any spelling.
/// Used to choose the format of the error message when parsing has failed.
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

/// Returns the first paragraph of clap's error message as one line, without the `error: ` prefix.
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

#[cfg(test)]
mod tests {
    use super::*;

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
}
