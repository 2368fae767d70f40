//! The commands for interactive use.

pub(crate) mod copy;
pub(crate) mod doctor;
pub(crate) mod du;
pub(crate) mod export;
pub(crate) mod find;
pub(crate) mod get;
pub(crate) mod import;
#[cfg(unix)]
pub(crate) mod lock;
pub(crate) mod ls;
pub(crate) mod profile;
#[cfg(unix)]
pub(crate) mod queue;
pub(crate) mod rate_limit;
pub(crate) mod resolve;
pub(crate) mod rm;
pub(crate) mod watch;
pub(crate) mod write;

mod failed_events;
mod feed;
#[cfg(unix)]
mod supervisor;
mod value_source;

use crate::failure::Failure;
use crate::output::{preview, quoted, sorted};
use clap::Args;
use jiff::Timestamp;
use k2v_client::{Expiry, Item, Seconds, Value};
use std::time::{Duration, SystemTime};

/// The maximum for `--ttl` and other positive durations: about 30 years. A larger value is probably
/// a Unix timestamp given by mistake.
const LIFE_MAX: Duration = Duration::from_secs(30 * 366 * 86_400);

/// The maximum delay that a server accepts for a queued job: 3,650 days.
#[cfg(unix)]
const DELAY_MAX: Duration = Duration::from_secs(3_650 * 86_400);

#[derive(Debug, Args)]
struct ExpiryOptions {
    /// The value expires after this time: seconds, or a number with s, m, h or d
    #[arg(long, value_name = "TIME", value_parser = parse_positive)]
    ttl: Option<Duration>,
    /// The value expires at this future time: Unix seconds, or a date such as 2100-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "ttl")]
    expires_at: Option<SystemTime>,
}

impl ExpiryOptions {
    fn given(&self) -> Option<Expiry> {
        self.ttl.map(Expiry::In).or(self.expires_at.map(Expiry::At))
    }

    fn or_never(&self) -> Expiry {
        self.given().unwrap_or(Expiry::Never)
    }
}

/// Parses a duration: a number with up to three decimals, optionally followed by the unit `s`, `m`,
/// `h` or `d`. The default unit is seconds.
fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let units = [("s", 1), ("m", 60), ("h", 3_600), ("d", 86_400), ("", 1)];
    let in_unit = |(unit, seconds)| {
        Seconds::parse(text.strip_suffix(unit)?)?
            .duration()
            .checked_mul(seconds)
    };
    units
        .into_iter()
        .find_map(in_unit)
        .ok_or("give a number of seconds, such as 90 or 0.25, or one with s, m, h or d")
}

fn parse_positive(text: &str) -> Result<Duration, &'static str> {
    match parse_duration(text)? {
        Duration::ZERO => Err("give a time longer than 0"),
        life if life > LIFE_MAX => {
            Err("give at most 30 years: it counts from now, so do not add the present time")
        }
        life => Ok(life),
    }
}

#[cfg(unix)]
fn parse_delay(text: &str) -> Result<Duration, &'static str> {
    Some(parse_duration(text)?)
        .filter(|delay| *delay <= DELAY_MAX)
        .ok_or("give at most 3650 days: it counts from now, so do not add the present time")
}

/// Parses an expiry time, given in Unix seconds or as a date and time with an offset.
///
/// Rejects times in the past, because a duration given here by mistake would expire the item
/// immediately.
fn parse_time(text: &str) -> Result<SystemTime, &'static str> {
    let time = Seconds::parse(text)
        .and_then(Seconds::time)
        .map_or_else(|| text.parse(), Timestamp::try_from);
    let time = time
        .map_err(|_| "give Unix seconds, or a date with its zone, such as 2100-01-31T12:00:00Z")?;
    SystemTime::try_from(time)
        .ok()
        .filter(|time| *time > SystemTime::now())
        .ok_or("this time has passed: --ttl takes a duration, and `rm` deletes")
}

/// Formats a command line for one item, to be suggested in a hint. `options` is empty or starts
/// with a space. If a key starts with `-`, the keys come last and follow `--`, so that they are not
/// parsed as options.
fn item_command(command: &str, pk: &str, sk: &str, options: &str) -> String {
    let keys = format!("{} {}", quoted(pk), quoted(sk));
    if pk.starts_with('-') || sk.starts_with('-') {
        format!("k2v-cli {command}{options} -- {keys}")
    } else {
        format!("k2v-cli {command} {keys}{options}")
    }
}

/// Builds the error for a command that needs a single value but found concurrent values in `item`.
/// The message lists the values with the numbers that `resolve --keep` accepts.
pub(crate) fn conflict(pk: &str, sk: &str, item: &Item) -> Failure {
    let siblings = sorted(item.values.clone());
    let resolve = |options| item_command("resolve", pk, sk, options);
    let hint = match siblings.as_slice() {
        [Value::Tombstone, Value::Data(_)] => format!(
            "`{}` keeps the value, `{}` the deletion; `-o json` prints both.",
            resolve(" --keep 2"),
            resolve(" --delete")
        ),
        _ => format!(
            "`{}` keeps one of them; `-o json` prints them whole.",
            resolve(" --keep N")
        ),
    };
    Failure::Conflict {
        message: explain(&siblings),
        hint,
    }
}

/// Builds the error for a write that was not performed because it would have replaced concurrent
/// values that the user has not seen.
fn refused_write(pk: &str, sk: &str, item: &Item) -> Failure {
    let resolve = |options| item_command("resolve", pk, sk, options);
    Failure::Conflict {
        message: format!(
            "nothing was written: {}",
            explain(&sorted(item.values.clone()))
        ),
        hint: format!(
            "`put --force` or `{}` replaces them all with one value; `put --blind` adds a concurrent one.",
            resolve(" --value TEXT")
        ),
    }
}

fn explain(siblings: &[Value]) -> String {
    let mut message = match siblings {
        [Value::Tombstone, Value::Data(_)] => {
            "one writer deleted the item while another wrote a value, without knowing of each other:"
                .to_owned()
        }
        [Value::Tombstone, ..] => format!(
            "one writer deleted the item while others wrote values, without knowing of each other: it holds {} concurrent values:",
            siblings.len()
        ),
        _ => format!("the item holds {} concurrent values:", siblings.len()),
    };
    for (index, value) in siblings.iter().enumerate() {
        message.push_str(&format!("\n  {}: {}", index + 1, preview(value)));
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unix_time_is_not_a_duration() {
        assert_eq!(
            ["10950d", "1798761600"].map(|text| parse_positive(text).is_ok()),
            [true, false]
        );
        #[cfg(unix)]
        assert_eq!(
            ["0", "3650d", "3651d"].map(|text| parse_delay(text).is_ok()),
            [true, true, false]
        );
    }

    #[test]
    fn a_time_to_live_is_positive_and_may_have_a_unit() {
        let seconds = |text| parse_positive(text).ok().map(|ttl| ttl.as_secs());
        assert_eq!(
            ["90", "90s", "2m", "1h", "7d"].map(seconds),
            [90, 90, 120, 3_600, 604_800].map(Some)
        );
        assert_eq!(
            ["0.25", "1.5m"].map(parse_positive),
            [250, 90_000].map(Duration::from_millis).map(Ok)
        );
        assert_eq!(
            [
                "",
                "0",
                "0h",
                "-5",
                "1,5h",
                "1w",
                "h",
                "999999999999999999d"
            ]
            .map(seconds),
            [None; 8]
        );
    }

    #[test]
    fn a_suggested_command_separates_keys_that_look_like_options() {
        for (pk, sk, expected) in [
            ("p", "s", "k2v-cli resolve p s --delete"),
            ("-p", "s", "k2v-cli resolve --delete -- '-p' s"),
            ("p", "-s", "k2v-cli resolve --delete -- p '-s'"),
        ] {
            assert_eq!(item_command("resolve", pk, sk, " --delete"), expected);
        }
    }
}
