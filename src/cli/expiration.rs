//! Command-line options for the expiration of an access key or admin token, given as a date or as a
//! duration from now.

use super::client::Client;
use super::error::CliError;
use super::report::{Report, confirm};
use clap::Args;
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};
use troupe_admin::api;
use troupe_base::clock::wall_now;

/// The expiration options of a new key or token.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub(super) struct Expiration {
    /// The expiration date, in RFC 3339 format
    #[arg(long, value_name = "DATE")]
    expires_at: Option<String>,
    /// The time until expiration, such as 30d or 12h
    #[arg(long, value_name = "TIME", value_parser = from_now)]
    expires_in: Option<String>,
}

impl Expiration {
    /// Returns the expiration date in RFC 3339 format, or `None` if the key or token never expires.
    pub(super) fn date(self) -> Option<String> {
        self.expires_at.or(self.expires_in)
    }
}

/// The options that change the expiration of a key or token.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub(super) struct NewExpiration {
    /// The expiration date, in RFC 3339 format
    #[arg(long, value_name = "DATE")]
    expires_at: Option<String>,
    /// The time until expiration, such as 30d or 12h
    #[arg(long, value_name = "TIME", value_parser = from_now)]
    expires_in: Option<String>,
    /// Remove the expiration
    #[arg(long)]
    never_expires: bool,
}

impl NewExpiration {
    /// Returns the new expiration date, if one was given, and whether `--never-expires` was given.
    pub(super) fn change(self) -> (Option<String>, bool) {
        (self.expires_at.or(self.expires_in), self.never_expires)
    }
}

/// Formats an expiration for tables.
pub(super) fn expiration_text(date: Option<&str>, is_expired: bool) -> String {
    match (date, is_expired) {
        (None, _) => "never".to_owned(),
        (Some(date), false) => date.to_owned(),
        (Some(date), true) => format!("{date} (expired)"),
    }
}

fn from_now(time: &str) -> Result<String, String> {
    time_from_now(time).map(|end| end.to_string())
}

/// Parses a duration such as `12h`, and returns the time at which it ends.
pub(super) fn time_from_now(time: &str) -> Result<Timestamp, String> {
    let expected = || "a time such as 30d, 12h or 1y is expected".to_owned();
    let span: Span = time.parse().map_err(|_| expected())?;
    let now = i64::try_from(wall_now().0)
        .ok()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let now = now.ok_or("the clock of this machine is wrong")?;
    if !span.is_positive() {
        return Err(expected());
    }
    let end = now
        .to_zoned_datetime(TimeZone::UTC)
        .checked_add(span)
        .map_err(|_| "that time is too far in the future".to_owned())?;
    Ok(end.timestamp())
}

/// Asks for confirmation, then deletes the expired keys or tokens in `ids`, with one admin API
/// `call` for each. `what` is the kind of object, for messages.
pub(super) async fn delete_all(
    client: &Client,
    what: &str,
    call: api::Post<(), ()>,
    ids: Vec<String>,
    yes: bool,
) -> Result<Report, CliError> {
    if ids.is_empty() {
        return Ok(Report::new(&ids, format!("No {what} has expired.")));
    }
    let list = ids.join("\n");
    confirm(
        yes,
        &format!(
            "These have expired:\n{list}\nAn expiration can be changed with `set --expires-in`; a deletion cannot be undone. Delete them?"
        ),
    )?;
    for id in &ids {
        client.post(call, &[("id", id)], &()).await?;
    }
    Ok(Report::new(&ids, format!("Deleted:\n{list}")).short(list))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_from_now_is_a_date() {
        let now = wall_now().0;
        let end = from_now("30d").unwrap();
        let end = end.parse::<Timestamp>().unwrap().as_millisecond();
        let days = (u64::try_from(end).unwrap() - now) / 86_400_000;
        assert!((29..=30).contains(&days), "{end}");
        for time in ["", "30", "-3d", "0s", "soon", "99999999y"] {
            assert!(from_now(time).is_err(), "{time}");
        }
    }
}
