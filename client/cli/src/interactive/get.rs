//! `get` and `get-many`: the values of items.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use k2v_client::{Entry, Item, Value};

use super::siblings::conflict;
use crate::failure::Failure;
use crate::output::{Format, Line, Listing, describe, key, readable};
use crate::session::Session;

/// Print the value of an item, byte for byte
///
/// At a terminal, control characters are escaped and binary values are shown in base64; `-o raw` prints the bytes
/// unchanged. If the item holds concurrent values, they are listed with how to resolve them, and the exit code is 4;
/// `-o json` prints them all. `-o table` and `-o json` also show the ETag and when the value expires.
#[derive(Debug, Args)]
pub(crate) struct Get {
    /// The partition key
    pk: String,
    /// The sort key
    sk: String,
}

impl Get {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let bucket = session.bucket()?;
        let item = bucket.read_item(&self.pk, &self.sk).await?;
        match session.out.format_or(Format::Raw) {
            Format::Raw => print_value(session, &self.pk, &self.sk, &item),
            Format::Table => describe(&mut session.out, &item),
            Format::Json => session.out.json_document(&line(self, item)),
            Format::Jsonl => session.out.json_line(&line(self, item)),
        }
    }
}

/// Read up to 1000 items of a partition at one instant
///
/// The items are listed as `ls` lists them. The exit code is 3 if one of them is missing.
#[derive(Debug, Args)]
pub(crate) struct GetMany {
    /// The partition key
    pk: String,
    /// The sort keys
    #[arg(required = true)]
    sk: Vec<String>,
}

impl GetMany {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let items = session.bucket()?.partition(&self.pk).get_many(self.sk).await?;
        let mut listing = Listing::new::<Line>(session.out.format_or(Format::Table));
        let mut missing = Vec::new();
        for (sort_key, item) in items {
            if item.is_tombstone() {
                missing.push(key(&sort_key).into_owned());
            } else {
                listing.push(&mut session.out, &Line::new(&self.pk, Entry { sort_key, item }))?;
            }
        }
        listing.finish(&mut session.out)?;
        if missing.is_empty() {
            return Ok(());
        }
        Err(Failure::NotFound(format!("not in {}: {}", key(&self.pk), missing.join(", "))))
    }
}

fn line(get: Get, item: Item) -> Line {
    Line::new(&get.pk, Entry { sort_key: get.sk, item })
}

fn print_value(session: &mut Session, pk: &str, sk: &str, item: &Item) -> Result<(), Failure> {
    match item.values.as_slice() {
        [Value::Data(data)] => print_data(session, data),
        [Value::Tombstone] => Err(Failure::NotFound("the item is deleted, or has expired".into())),
        _ => Err(conflict(pk, sk, item)),
    }
}

/// Prints a value byte for byte, unless a person reads it.
pub(super) fn print_data(session: &mut Session, data: &[u8]) -> Result<(), Failure> {
    if session.out.is_terminal() && session.out.format().is_none() {
        show_value(session, data)
    } else {
        session.out.bytes(data)
    }
}

/// Prints a value at a terminal: it must not move the cursor, and the next prompt must start on a new line.
fn show_value(session: &mut Session, data: &[u8]) -> Result<(), Failure> {
    let text = readable(data).unwrap_or_else(|| STANDARD.encode(data));
    session.out.text(&text)?;
    if !text.ends_with('\n') {
        session.out.text("\n")?;
    }
    if text.as_bytes() != data {
        session.out.flush()?;
        session.terminal.remark("(not plain text, so not shown as it is; `-o raw` prints the bytes)");
    }
    Ok(())
}
