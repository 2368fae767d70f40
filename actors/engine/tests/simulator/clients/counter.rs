//! Clients that increment a counter by compare-and-swap. The counter is stored in two items. These
//! clients send the requests that the bank's clients do not: read-only transactions, conditions on
//! tags, and a reused idempotency key with different content. Some clients disconnect before the
//! response.

use super::bank::LEDGERS;
use super::{Client, Served, new_id, operation, sort_key};
use crate::run::Promise;
use std::collections::BTreeSet;
use troupe_causality::Value;
use troupe_quorum::message::transaction::{
    Idempotency, ItemAction, ItemOperation, OperationResult, TransactionBody,
};
use troupe_shard::{Condition, WriteError};

const PARTITION: &str = LEDGERS[1];
const ITEMS: [&str; 2] = ["counter", "mirror"];

#[derive(Default)]
pub(super) struct Counter {
    /// No later read may return less.
    least: u64,
    /// The numbers whose swaps were acknowledged.
    won: BTreeSet<u64>,
}

pub(super) async fn raise(client: &Client) -> Served {
    let run = &client.run;
    let (number, condition) = read(client).await?;
    let is_impatient = run.draw(4) == 0;
    tokio::select! {
        biased;
        served = swap(client, number + 1, condition) => served,
        () = run.pause(100), if is_impatient => Ok(()),
    }
}

/// Returns the number, and the condition that it is unchanged.
async fn read(client: &Client) -> Served<(u64, Condition)> {
    let run = &client.run;
    let least = run.oracles.counter.borrow().least;
    let reads = ITEMS.map(|key| ItemOperation {
        sort_key: sort_key(key),
        condition: None,
        wants_values: true,
        action: None,
    });
    let body = TransactionBody::Operations(reads.into());
    let results = client.transact(PARTITION, None, body).await?;

    let [number, mirror] = [0, 1].map(|at| number_of(&results[at]));
    run.note(format_args!("reads the counter: {number}"));
    if number != mirror || number < least {
        run.fail(
            Promise::TransactionsAreSerial,
            format_args!("the counter is {number} and {mirror}, after {least}"),
        );
    }

    let mut counter = run.oracles.counter.borrow_mut();
    counter.least = counter.least.max(number);
    Ok((number, Condition::Matches(results[0].item_version.etag)))
}

async fn swap(client: &Client, number: u64, condition: Condition) -> Served {
    let run = &client.run;
    let value = Value::Bytes(number.to_le_bytes().to_vec().into());
    let mut writes = ITEMS.map(|key| operation(key, ItemAction::Set(value.clone())));
    writes[0].condition = Some(condition);
    let body = TransactionBody::Operations(writes.into());
    let id = new_id(run);
    let send = |fingerprint| {
        client.transact(
            PARTITION,
            Some(Idempotency { id, fingerprint }),
            body.clone(),
        )
    };

    let has_won = match send([0; 8]).await {
        Ok(_) => true,
        Err(WriteError::ConditionFailed(_)) => false,
        Err(error) => return Err(error.into()),
    };
    run.note(format_args!("raises the counter to {number}: {has_won}"));
    if !run.oracles.counter.borrow_mut().record(number, has_won) {
        run.fail(
            Promise::TransactionsAreSerial,
            format_args!("{number} is won twice"),
        );
    }

    if run.draw(4) == 0 {
        match send([1; 8]).await {
            Err(WriteError::IdReused) => {}
            Ok(_) | Err(WriteError::ConditionFailed(_)) => {
                run.fail(Promise::TransactionsAreSerial, "one id serves two requests");
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

impl Counter {
    /// Returns `false` for a second winner. A loser proves that another client has won.
    fn record(&mut self, number: u64, has_won: bool) -> bool {
        self.least = self.least.max(number);
        !has_won || self.won.insert(number)
    }
}

fn number_of(result: &OperationResult) -> u64 {
    assert!(result.values.len() <= 1, "a swap replaces every value");
    let bytes = result.values.first().and_then(Value::bytes);
    bytes.map_or(0, |it| {
        u64::from_le_bytes(it.try_into().expect("it is a number"))
    })
}
