//! `read`, `poll-item`, `insert` and `delete`: the commands for one item.

use super::{Heading, print_unchanged, value_line};
use crate::address::ItemAddress;
use crate::failure::{Exit, Failure};
use crate::output::{Format, Out, sorted};
use crate::session::Session;
use crate::terminal::read_input;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use k2v_client::{CausalityToken, Item, Value};
use serde::Serialize;
use std::time::Duration;

/// Read one item
///
/// Exits with 3 if the item was never written. A deleted item still exists, and is printed as a
/// tombstone.
#[derive(Debug, Args)]
pub(crate) struct Read {
    #[command(flatten)]
    address: ItemAddress,
    #[command(flatten)]
    output: ItemOutput,
}

impl Read {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        let item = bucket
            .read_item(self.address.pk(), self.address.sk())
            .await?;
        self.output.print(&mut session.out, &item)
    }
}

/// Wait until an item changes, then print it
///
/// Returns as soon as the item has a value that the causality token does not cover, which may be
/// immediately. On a timeout, prints a notice (with --json: null) and exits with 0.
#[derive(Debug, Args)]
pub(crate) struct PollItem {
    #[command(flatten)]
    address: ItemAddress,
    /// The causality token of the last read
    #[arg(short, long, value_name = "TOKEN", allow_hyphen_values = true)]
    causality: CausalityToken,
    /// How long to wait, in seconds [default: the server's, 300]
    #[arg(short = 'T', long, value_name = "SECS")]
    timeout: Option<u64>,
    #[command(flatten)]
    output: ItemOutput,
}

impl PollItem {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        let timeout = self.timeout.map(Duration::from_secs);
        let pk = self.address.pk();
        let sk = self.address.sk();
        let polled = bucket.poll_item(pk, sk, &self.causality, timeout).await?;
        let out = &mut session.out;
        match polled {
            Some(item) => self.output.print(out, &item),
            None => print_unchanged(out, self.output.format(out)),
        }
    }
}

/// Write one value
///
/// Without a causality token, the value is added alongside any existing values. With the token from
/// a read, it replaces the values that the read returned. (`put` reads the item and passes the
/// token automatically.)
#[derive(Debug, Args)]
pub(crate) struct Insert {
    #[command(flatten)]
    address: ItemAddress,
    /// The causality token of the read that this write is based on
    #[arg(short, long, value_name = "TOKEN", allow_hyphen_values = true)]
    causality: Option<CausalityToken>,
    #[command(flatten)]
    value: ValueInput,
}

impl Insert {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        let value = self.value.read()?;
        let pk = self.address.pk();
        let sk = self.address.sk();
        bucket
            .insert_item(pk, sk, value, self.causality.as_ref())
            .await
            .map_err(Failure::write)
    }
}

/// Delete one item
///
/// Without a causality token, the item is read first, and the values that were read are deleted.
#[derive(Debug, Args)]
pub(crate) struct Delete {
    #[command(flatten)]
    address: ItemAddress,
    /// The causality token of the read that this deletion is based on
    #[arg(short, long, value_name = "TOKEN", allow_hyphen_values = true)]
    causality: Option<CausalityToken>,
}

impl Delete {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        let pk = self.address.pk();
        let sk = self.address.sk();
        let token = match self.causality {
            Some(token) => token,
            None => bucket.read_item(pk, sk).await?.token,
        };
        bucket
            .delete_item(pk, sk, &token)
            .await
            .map_err(Failure::write)
    }
}

/// The mutually exclusive flags that select the output format of `read` and `poll-item`. The
/// default is human-readable.
#[derive(Clone, Copy, Debug, Args)]
#[group(multiple = false)]
struct ItemOutput {
    /// Print the causality token on the first line, then each value in base64 on its own line; a
    /// tombstone is an empty line
    #[arg(short, long, conflicts_with = "output")]
    b64: bool,
    /// Print only the bytes of the value; exit with 4 if there are several values, or with 2 if the
    /// item is deleted
    #[arg(short, long, conflicts_with = "output")]
    raw: bool,
    /// Human-readable: the causality token and the values
    #[arg(short = 'H', long, conflicts_with = "output")]
    human: bool,
    /// JSON: {"causality":TOKEN,"value":[BASE64 or null,…]}
    #[arg(short, long, conflicts_with = "output")]
    json: bool,
}

#[derive(Serialize)]
struct ItemJson<'a> {
    causality: &'a str,
    value: &'a [Value],
}

impl ItemOutput {
    fn print(self, out: &mut Out, item: &Item) -> Result<(), Failure> {
        let values = sorted(item.values.clone());
        let causality = item.token.as_str();
        if self.b64 {
            return print_base64(out, causality, &values);
        }
        match self.format(out) {
            Format::Raw => print_raw(out, &values),
            Format::Json => out.json_indented(
                &ItemJson {
                    causality,
                    value: &values,
                },
                0,
            ),
            Format::Jsonl => out.json_line(&ItemJson {
                causality,
                value: &values,
            }),
            Format::Table => print_text(out, causality, &values),
        }
    }

    /// Returns the format selected by `--raw`, `--json`, `--human` or `--b64`. Without any of these
    /// flags, returns the `--output` format, which defaults to human-readable text.
    fn format(self, out: &Out) -> Format {
        match out.format() {
            _ if self.raw => Format::Raw,
            _ if self.json => Format::Json,
            _ if self.human || self.b64 => Format::Table,
            format => format.unwrap_or(Format::Table),
        }
    }
}

fn print_text(out: &mut Out, causality: &str, values: &[Value]) -> Result<(), Failure> {
    out.line(&format!("causality: {causality}"))?;
    out.line("values:")?;
    for value in values {
        out.line(&value_line(value, Heading::Item, out.is_terminal()))?;
    }
    Ok(())
}

fn print_base64(out: &mut Out, causality: &str, values: &[Value]) -> Result<(), Failure> {
    out.line(causality)?;
    for value in values {
        out.line(&value.data().map_or_default(|data| STANDARD.encode(data)))?;
    }
    Ok(())
}

/// Prints the bytes of an item's single value. Fails if the item is deleted or has concurrent
/// values.
fn print_raw(out: &mut Out, values: &[Value]) -> Result<(), Failure> {
    match values {
        [Value::Data(data)] => out.bytes(data),
        // Scripts distinguish a deleted item from a conflict by this exit code, as with the older
        // `k2v-cli`.
        [Value::Tombstone] => Err(Failure::Explained(Box::new((
            Exit::Usage,
            "the item is deleted: it has no bytes to print".to_owned(),
        )))),
        several => Err(Failure::Conflict {
            message: format!(
                "the item holds {} concurrent values, not one",
                several.len()
            ),
            hint: "Print them all with --json, or merge them into one with `k2v-cli resolve`."
                .into(),
        }),
    }
}

/// The options that supply the value for `insert`. Exactly one of them is required.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct ValueInput {
    /// Read the value from this file; - is the standard input
    #[arg(short, long, value_name = "FILE")]
    file: Option<String>,
    /// The value, in base64
    #[arg(short, long, value_name = "BASE64", allow_hyphen_values = true)]
    b64: Option<String>,
    /// The value, as text
    #[arg(short, long, value_name = "TEXT", allow_hyphen_values = true)]
    text: Option<String>,
    /// The value, as text (same as --text)
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    value: Option<String>,
}

impl ValueInput {
    /// Returns the bytes of the value to insert, reading the file or decoding base64 as needed.
    fn read(self) -> Result<Vec<u8>, Failure> {
        if let Some(path) = self.file {
            return read_input(&path);
        }
        if let Some(base64) = self.b64 {
            return STANDARD.decode(base64.trim()).map_err(|error| {
                Failure::usage(format!(
                    "the value is not base64 ({error}): use --text for a text"
                ))
            });
        }
        Ok(self.text.or(self.value).unwrap_or_default().into_bytes())
    }
}
