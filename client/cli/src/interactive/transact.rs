//! `transact`: any operations on one partition, in one step.

use clap::Args;
use k2v_client::{Error, Op};

use crate::failure::Failure;
use crate::input::read_input;
use crate::output::key;
use crate::session::Session;

/// Read, check and write items of a partition, all or none
///
/// An operation is an object as in the K2V API. It has "sk", optionally "if" ("absent", "exists" or an ETag) and
/// "get":true, and at most one action: "set":BASE64, "delete":true, "add":N (with "min", "max"), "touch":true,
/// "enqueue":BASE64 or "requeue":true (with "delay"). "ttl" or "expires" give an expiry, in seconds.
///
/// The results are printed as a JSON list. If an operation fails, nothing changes and the exit code is 8.
#[derive(Debug, Args)]
pub(crate) struct Transact {
    /// The partition key
    pk: String,
    /// A JSON list of up to 1000 operations [default: the standard input]
    ops: Option<String>,
}

impl Transact {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        let partition = session.bucket()?.partition(self.pk);
        let json = self.ops.map_or_else(|| read_input("-"), |ops| Ok(ops.into_bytes()))?;
        let ops: Vec<Op> = serde_json::from_slice(&json).map_err(|error| {
            Failure::usage(format!("the operations are not a JSON list of objects: {error}"))
        })?;
        session.out.json_document(&partition.transact(&ops).await.map_err(naming_items)?)
    }
}

/// The server's message names no keys.
fn naming_items(error: Error) -> Failure {
    let Error::PreconditionFailed(refusal) = &error else { return Failure::write(error) };
    let items = refusal.failed.iter().map(|item| key(&item.sort_key)).collect::<Vec<_>>().join(", ");
    let failure = Failure::write(error);
    let hint = format!("Failed: {items}. {}", failure.hint().unwrap_or_default());
    failure.with_hint(hint)
}
