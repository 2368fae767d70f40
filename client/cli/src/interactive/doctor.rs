//! `doctor`: checks the setup and explains failures.
//!
//! Each check depends on the previous checks, so the first failure is explained and the remaining
//! checks are skipped. The exception is the endpoint check: every node is tried, and the checks
//! continue if any node responds.

use crate::connection::Connection;
use crate::failure::{Exit, Failure, is_outside_prefix};
use crate::output::{Format, printable, style};
use crate::session::Session;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use clap::Args;
use futures_util::TryStreamExt;
use http::header::DATE;
use k2v_client::{Bucket, Call, Error, KeyRange, RetryPolicy};
use serde::Serialize;
use std::time::{Duration, SystemTime};

/// Check server, key and bucket, and explain what does not work
///
/// Checks the endpoint (each node, if it is a list), the clock, any proxy in between, the access
/// key, the bucket, the permissions and a round trip. The round trip writes one item in the
/// partition k2v-cli-doctor, reads it, and deletes it. With temporary credentials that are limited
/// to a prefix, the partition key begins with that prefix.
#[derive(Debug, Args)]
pub(crate) struct Doctor {
    /// Do not write anything: skip the round trip
    #[arg(long)]
    read_only: bool,
}

/// The partition key under which `doctor` writes, reads and deletes its test item.
const PARTITION: &str = "k2v-cli-doctor";

/// How long `doctor` waits for a node's first response, unless a request timeout is configured.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The clock skew at which `doctor` starts to warn. Servers reject requests at a skew of 15
/// minutes.
const SKEW_ODD: Duration = Duration::from_secs(60);

/// The column at which the message of a check starts, after the result (such as `ok`) and the
/// check's name.
const INDENT: usize = 18;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum CheckResult {
    Good,
    Odd,
    Bad,
}

/// The outcome of one `doctor` check, with its message and optional advice.
#[derive(Debug, Serialize)]
struct Check {
    check: &'static str,
    result: CheckResult,
    message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    advice: Option<String>,
    #[serde(skip)]
    exit: Option<Exit>,
}

impl Check {
    fn good(check: &'static str, message: impl Into<String>) -> Self {
        Self {
            check,
            result: CheckResult::Good,
            message: message.into(),
            advice: None,
            exit: None,
        }
    }

    fn odd(check: &'static str, message: impl Into<String>, advice: impl Into<String>) -> Self {
        let advice = Some(advice.into());
        Self {
            check,
            result: CheckResult::Odd,
            message: message.into(),
            advice,
            exit: None,
        }
    }

    fn bad(check: &'static str, failure: &Failure) -> Self {
        let advice = match failure {
            // The usual hint would recommend `doctor` itself.
            Failure::K2v { error: Error::AccessDenied(_), .. } if check != "proxy" => Some(
                "The server's log names the reason. There, `key info KEY` shows the key and its permissions, and \
                 `bucket allow` adds one.".to_owned(),
            ),
            _ => failure.hint(),
        };
        Self {
            check,
            result: CheckResult::Bad,
            message: failure.to_string(),
            advice,
            exit: Some(failure.exit()),
        }
    }
}

impl Doctor {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let mut checks = Vec::new();
        if let Err((check, failure)) = self.examine(session, &mut checks).await {
            checks.push(Check::bad(check, &failure));
        }
        print(session, &checks)?;
        match checks
            .into_iter()
            .find(|finding| finding.result == CheckResult::Bad)
        {
            None => Ok(()),
            Some(bad) => {
                let message = format!("the {} check failed", bad.check);
                Err(Failure::Explained(Box::new((
                    bad.exit.unwrap_or(Exit::Other),
                    message,
                ))))
            }
        }
    }

    async fn examine(
        &self,
        session: &Session,
        checks: &mut Vec<Check>,
    ) -> Result<(), (&'static str, Failure)> {
        let connection = session
            .connection()
            .map_err(|failure| ("settings", failure))?;
        let name = connection
            .bucket_name()
            .map_err(|failure| ("settings", failure))?
            .to_owned();
        checks.push(Check::good("settings", describe(&connection, &name)));

        let mut answering = Vec::new();
        for node in connection.nodes() {
            match reach(&node, &name).await {
                Ok((endpoint, clock)) => {
                    checks.push(endpoint);
                    checks.extend(clock);
                    answering.push(node.endpoint.value);
                }
                Err(failure) => checks.push(Check::bad("endpoint", &failure)),
            }
        }
        if answering.is_empty() {
            return Ok(());
        }

        // The remaining checks concern the key and the bucket, so they can use any node that
        // responded.
        let mut connection = connection;
        connection.endpoint.value = answering.join(",");
        let client = connection
            .client_with(RetryPolicy::none())
            .map_err(|failure| ("endpoint", failure))?;
        let bucket = client.bucket(name);
        checks.push(check_reading(&bucket).await?);
        if self.read_only {
            return Ok(());
        }

        let partition = delegated_prefix(&connection).unwrap_or_default() + PARTITION;
        checks.push(check_round_trip(&bucket, &partition).await?);
        Ok(())
    }
}

/// Returns the partition key prefix to which temporary credentials are limited, decoded from the
/// policy in the session token. Returns `None` if there is no session token or no prefix.
fn delegated_prefix(connection: &Connection) -> Option<String> {
    let policy = BASE64_URL_SAFE_NO_PAD
        .decode(connection.session_token.as_ref()?.reveal().trim())
        .ok()?;
    let policy: serde_json::Value = serde_json::from_slice(&policy).ok()?;
    policy.get("prefix")?.as_str().map(str::to_owned)
}

fn describe(connection: &Connection, bucket: &str) -> String {
    format!(
        "{} ({}), region {}, key {} ({}), bucket {}",
        connection.endpoint.value,
        connection.endpoint.origin.describe(),
        connection.region.value,
        connection.key_id.value,
        connection.key_id.origin.describe(),
        bucket
    )
}

/// Sends a request to one node to check that it responds. Returns the endpoint check, and also a
/// clock check if the response has a valid `Date` header.
async fn reach(connection: &Connection, bucket: &str) -> Result<(Check, Option<Check>), Failure> {
    let client = connection.client_with(RetryPolicy::none())?;
    let call = Call::read_index(bucket, &KeyRange::all().limit(1)).map_err(Error::from)?;
    let request = client.signed_request(&call)?;

    let started = SystemTime::now();
    let after = connection.request_timeout.unwrap_or(ANSWER_TIMEOUT);
    let Ok(sent) = tokio::time::timeout(after, client.http_client().send(request)).await else {
        let message = format!(
            "{} accepts connections but did not respond within {after:?}",
            connection.endpoint.value
        );
        return Err(Failure::Explained(Box::new((Exit::Timeout, message)))
            .with_hint("The process may be stopped or hanging: check its log, and restart it."));
    };
    let Ok(response) = sent else {
        // Retry through the library, which reports transport errors more precisely.
        client
            .bucket(bucket)
            .read_index(&KeyRange::all().limit(1))
            .await?;
        return Ok((
            Check::good("endpoint", "it answers, at the second attempt"),
            None,
        ));
    };

    let took = started.elapsed().unwrap_or_default();
    let server = response
        .headers()
        .get("server")
        .and_then(|name| name.to_str().ok());
    let name = server.map_or_default(|name| format!(" ({})", printable(name)));
    let endpoint = Check::good(
        "endpoint",
        format!(
            "{} answers{name} after {took:.1?}",
            connection.endpoint.value
        ),
    );

    let date = response
        .headers()
        .get(DATE)
        .and_then(|date| date.to_str().ok());
    let clock = date.and_then(http_date);
    Ok((
        endpoint,
        clock.map(|clock| check_clock(SystemTime::now(), clock)),
    ))
}

fn http_date(text: &str) -> Option<SystemTime> {
    jiff::fmt::rfc2822::parse(text)
        .ok()
        .and_then(|date| date.timestamp().try_into().ok())
}

fn check_clock(here: SystemTime, there: SystemTime) -> Check {
    let (skew, word) = match here.duration_since(there) {
        Ok(ahead) => (ahead, "ahead of"),
        Err(behind) => (behind.duration(), "behind"),
    };
    // The `Date` header has a resolution of one second, so ignore smaller differences.
    if skew < Duration::from_secs(2) {
        return Check::good("clock", "this machine's clock and the server's agree");
    }
    let message = format!(
        "this machine's clock is {} s {word} the server's",
        skew.as_secs()
    );
    if skew < SKEW_ODD {
        return Check::good("clock", message);
    }
    Check::odd(
        "clock",
        message,
        "Signatures carry the time: servers refuse them when the clocks are a quarter of an hour apart, and not every client corrects for that. Run a time service such as NTP on both machines.",
    )
}

async fn check_reading(bucket: &Bucket) -> Result<Check, (&'static str, Failure)> {
    let listed = bucket.partitions().limit(1).try_collect::<Vec<_>>().await;
    match listed {
        Ok(_) => Ok(Check::good(
            "reading",
            "the key is known, the bucket exists, and the key may read it",
        )),
        Err(error @ Error::NoSuchBucket(_)) => Err(("bucket", error.into())),
        Err(Error::AccessDenied(remote)) if remote.code == "HostRewritten" => {
            Err(("proxy", Error::AccessDenied(remote).into()))
        }
        Err(error @ (Error::AccessDenied(_) | Error::WrongRegion(_) | Error::ClockSkew(_))) => {
            Err(("credentials", error.into()))
        }
        Err(error) => Err(("reading", error.into())),
    }
}

/// Writes an item, reads it, deletes it, and verifies the deletion.
async fn check_round_trip(bucket: &Bucket, pk: &str) -> Result<Check, (&'static str, Failure)> {
    let sk = format!("{:032x}", rand::random::<u128>());
    let value = format!("written by k2v-cli doctor {sk}");
    let started = SystemTime::now();
    match bucket.insert_item(pk, &sk, &value, None).await {
        Err(error) if is_outside_prefix(&error) => {
            let advice = "The round trip was skipped. To test a write, use `k2v-cli set` in a permitted partition.";
            return Ok(Check::odd(
                "writing",
                Failure::write(error).to_string(),
                advice,
            ));
        }
        written => written.map_err(|error| ("writing", Failure::write(error)))?,
    }
    let result = read_and_delete(bucket, pk, &sk, &value).await;
    result.map_err(|failure| ("round trip", failure))?;
    let took = started.elapsed().unwrap_or_default();
    Ok(Check::good(
        "round trip",
        format!("an item was written, read and deleted in {took:.1?}"),
    ))
}

async fn read_and_delete(bucket: &Bucket, pk: &str, sk: &str, value: &str) -> Result<(), Failure> {
    let item = bucket.read_item(pk, sk).await?;
    let is_same = item.values == [value.into()];
    bucket
        .delete_item(pk, sk, &item.token)
        .await
        .map_err(Failure::write)?;
    if !is_same {
        return Err(Failure::other(
            "what was read is not what was written: do not trust this server",
        ));
    }
    let after = bucket.read_item(pk, sk).await?;
    if after.is_tombstone() {
        Ok(())
    } else {
        Err(Failure::other(
            "the item is still there after it was deleted: do not trust this server",
        ))
    }
}

fn print(session: &mut Session, checks: &[Check]) -> Result<(), Failure> {
    let out = &mut session.out;
    match out.format_or(Format::Table) {
        Format::Json => return out.json_document(&checks),
        Format::Jsonl => {
            return checks.iter().try_for_each(|check| out.json_line(check));
        }
        Format::Table | Format::Raw => {}
    }

    for check in checks {
        let mark = match check.result {
            CheckResult::Good => out.styled(style::GOOD, "ok  "),
            CheckResult::Odd => out.styled(style::ODD, "odd "),
            CheckResult::Bad => out.styled(style::BAD, "BAD "),
        };
        let mut head = format!("{mark} {:<12} ", check.check);
        let texts = [Some(&check.message), check.advice.as_ref()];
        let lines: Vec<_> = texts
            .into_iter()
            .flatten()
            .flat_map(|text| out.wrapped(text, INDENT))
            .collect();
        for line in lines {
            out.line(&format!("{head}{line}"))?;
            head = " ".repeat(INDENT);
        }
    }
    out.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_date_of_an_answer_is_read() {
        let known = SystemTime::UNIX_EPOCH + Duration::from_secs(784_111_777);
        assert_eq!(http_date("Sun, 06 Nov 1994 08:49:37 GMT"), Some(known));
        assert_eq!(http_date("yesterday"), None);
    }

    fn check(here: u64, there: u64, result: CheckResult, words: &str) {
        let time = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let check = check_clock(time(here), time(there));
        assert_eq!(check.result, result);
        assert!(check.message.contains(words), "{}", check.message);
    }

    #[test]
    fn clocks_that_are_apart_are_noticed() {
        check(1_000, 1_001, CheckResult::Good, "agree");
        check(1_000, 1_030, CheckResult::Good, "30 s behind");
        check(2_000, 1_000, CheckResult::Odd, "1000 s ahead of");
    }
}
