//! Detects mistyped options that the parser would accept as data.
//!
//! A value may start with a dash: `put temps oslo -5`. But a mistyped option must not become a
//! value and overwrite the item: `put carts ann --blnd`. A word that looks like an option is
//! therefore accepted as data only after `--`, or after the `=` of an option.
//!
//! Before the subcommand, `-e` is the endpoint and `-s` the secret. After the subcommand, they are
//! the end and start of a key range. A command that deletes must not use a misplaced endpoint or
//! secret as a range bound.

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Error};
use std::ffi::OsString;

/// The clap ids of the arguments that contain a value to write to an item.
const VALUES: [&str; 4] = ["value", "text", "b64", "base64"];

/// The commands that delete a range.
const DELETING: [&str; 3] = ["delete-range", "rm", "take"];

/// The dashes that word processors and web pages substitute for `-`.
const TYPOGRAPHIC_DASHES: [char; 3] = ['\u{2013}', '\u{2014}', '\u{2212}'];

/// Returns a usage error if an argument that was parsed as data looks like an option, or if a
/// command that deletes seems to have received an endpoint or a secret as a range bound. Arguments
/// after `--` are not checked.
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

/// Returns an error message if the range bound given with `-e` looks like an endpoint URL, or the
/// bound given with `-s` looks like a secret key. The message omits the value, because the value
/// may be a secret.
fn misplaced_connection_option(matches: &ArgMatches, words: &[OsString]) -> Option<&'static str> {
    let short = |id: &str| {
        let is_long =
            |word: &OsString| word.to_string_lossy().split('=').next() == Some(&format!("--{id}"));
        matches
            .get_one::<String>(id)
            .filter(|_| !words.iter().any(is_long))
    };
    let is_secret = |key: &String| {
        // An imported secret need not be 64 hex digits, so also compare with the secret in the
        // environment.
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

/// Returns an error message if `word`, which was parsed as the value of `arg`, is probably a
/// mistyped option or a `-` meant as standard input.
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

/// Returns a variant of `command` whose value arguments do not accept words with a leading dash,
/// except negative numbers. Parsing with this variant makes clap report a mistyped option by name.
fn strict(command: clap::Command) -> clap::Command {
    let refuse = |arg: Arg| {
        // `--b64` holds a value in the commands that write, but is a flag in those that read.
        let is_value = VALUES.contains(&arg.get_id().as_str()) && arg.get_action().takes_values();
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

    #[test]
    fn the_strict_argument_definitions_are_consistent() {
        strict(crate::args::command()).debug_assert();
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
