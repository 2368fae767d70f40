//! A user with a quota, who creates items by a transaction and deletes them again. The node counts
//! what the user stores and reserves room, as its gateway would, and the leader checks the growth.

use super::bank::LEDGERS;
use super::{Client, Served, operation, perhaps_once, transaction};
use crate::run::Promise;
use troupe_causality::Value;
use troupe_quorum::message::transaction::{
    ItemAction, ItemOperation, RequestOutcome, TransactionBody,
};
use troupe_replication::quota::{CallerQuotas, QuotaScope, WriteDemand};
use troupe_shard::{QuotaExceeded, WriteError};
use troupe_test_engines::BUCKET;

const PARTITION: &str = LEDGERS[1];

/// More than a quota charges for one of these items, apart from its value.
const OVERHEAD_BYTES_MAX: u64 = 400;

pub(super) async fn fill(client: &Client) -> Served {
    let run = &client.run;
    let keys: Vec<_> = (0..=run.draw(3))
        .map(|_| format!("file/{:x}", run.draw(u64::MAX)))
        .collect();
    let value_bytes = run.draw_magnitude(1..=5000);
    let value = Value::Bytes(vec![0; value_bytes as usize].into());
    let (outcome, room) = send(client, &keys, value).await;

    let least = keys.len() as u64 * value_bytes;
    let most = keys.len() as u64 * (value_bytes + OVERHEAD_BYTES_MAX);
    let is_stored = match outcome {
        Ok(_) => true,
        Err(WriteError::QuotaExceeded(QuotaExceeded::Bytes(_))) => false,
        Err(error) => return Err(error.into()),
    };
    let what = format!("{least} bytes with room for {room}: {is_stored}");
    run.note(&what);
    if (is_stored && least > room) || (!is_stored && most <= room) {
        run.fail(Promise::QuotasHold, what);
    }

    // A deletion needs no room, and tells whether the item was there.
    let (deleted, _) = send(client, &keys, Value::Tombstone).await;
    if deleted?.iter().any(|result| result.existed != is_stored) {
        run.fail(
            Promise::QuotasHold,
            "the items are not as their answer said",
        );
    }
    Ok(())
}

/// Sets the items under a random limit. Also returns the bytes for which that has left room.
async fn send(client: &Client, keys: &[String], value: Value<'static>) -> (RequestOutcome, u64) {
    let Client { run, engine, .. } = client;
    let set = |key: &String| operation(key, ItemAction::Set(value.clone()));
    let operations: Vec<ItemOperation> = keys.iter().map(set).collect();
    let body = TransactionBody::Operations(operations);
    let mut transaction = transaction(PARTITION, perhaps_once(run), body);

    let bytes_max = run.draw_magnitude(100..=100_000);
    let caller = CallerQuotas {
        bucket: BUCKET,
        key: None,
        user: Some((QuotaScope::of_prefix(BUCKET, PARTITION), Some(bytes_max))),
        has_neighbours: false,
    };
    let demand = WriteDemand::of_transaction(&transaction);
    let reservation = engine.replicas.reserve(&caller, demand).await;
    transaction.quota = Some(reservation.quota());
    let room = reservation.quota().room().bytes.unsigned_abs();

    let outcome = client.send(transaction).await;
    // A reservation that is dropped counts as one with an unknown outcome.
    if outcome
        .as_ref()
        .err()
        .is_none_or(WriteError::is_certainly_not_stored)
    {
        reservation.end(outcome.is_ok());
    }
    (outcome, room)
}
