//! Clients that test transactions with bank transfers. Each transfer moves one unit between the two
//! accounts of a ledger, so the balance in its response gives its position in the order of all
//! transfers.

use super::{Client, Served, new_id, operation, perhaps_once};
use crate::run::{Promise, Run};
use std::collections::{BTreeMap, BTreeSet};
use troupe_causality::Value;
use troupe_quorum::message::transaction::{
    Idempotency, ItemAction, ItemOperation, OperationResult, TransactionBody,
};
use troupe_shard::{Condition, WriteError};
use troupe_store::idempotency::TransactionId;

pub(crate) const LEDGERS: [&str; 2] = ["ledger/0", "ledger/1"];

/// Clients repeat no request that is older.
const RETRY_MS_MAX: u64 = 60_000;

#[derive(Default)]
pub(crate) struct Bank {
    ledgers: [Vec<Transfer>; 2],
    /// Since when a client has tried to transfer, by its machine and ledger.
    waiting: BTreeMap<(usize, usize), u64>,
    /// The lowest name that is not known to be claimed.
    free_name: u64,
    won_names: BTreeSet<u64>,
}

struct Transfer {
    id: TransactionId,
    /// The highest balance that had been answered when it began.
    after: i64,
    balance: Option<i64>,
}

impl Bank {
    /// The machine of each client that waits, and since when.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = (usize, u64)> {
        self.waiting
            .iter()
            .map(|((machine, _), since_ms)| (*machine, *since_ms))
    }

    pub(super) fn forget_clients_of(&mut self, machine: usize) {
        self.waiting.retain(|(other, _), _| *other != machine);
    }

    /// A new transfer, or a recent one again, which another client may still be waiting for.
    fn choose(&mut self, run: &Run, ledger: usize) -> (usize, TransactionId) {
        let transfers = &mut self.ledgers[ledger];
        let time_ms = run.true_wall().0;
        let recent = transfers
            .len()
            .saturating_sub(run.pick(&[0, 0, 0, 0, 1, 5]));
        if let Some(old) = transfers
            .get(recent)
            .filter(|it| time_ms < it.id.time_ms + RETRY_MS_MAX)
        {
            return (recent, old.id);
        }

        let id = new_id(run);
        let after = transfers
            .iter()
            .filter_map(|it| it.balance)
            .fold(0, i64::max);
        transfers.push(Transfer {
            id,
            after,
            balance: None,
        });
        (transfers.len() - 1, id)
    }

    fn check(&mut self, run: &Run, ledger: usize, number: usize, results: &[OperationResult]) {
        let [balance, debt] = [0, 1].map(|at| results[at].sum.expect("an addition has a sum"));
        run.note(format_args!(
            "transfer {number} of ledger {ledger}: {balance}"
        ));

        let transfers = &mut self.ledgers[ledger];
        let first_answer = *transfers[number].balance.get_or_insert(balance);
        let equals = transfers
            .iter()
            .filter(|it| it.balance == Some(balance))
            .count();
        let faults = [
            (balance != -debt, "one was applied in part"),
            (balance != first_answer, "its copies have two outcomes"),
            (
                balance <= transfers[number].after,
                "it missed an earlier one",
            ),
            (balance > transfers.len() as i64, "one was applied twice"),
            (equals > 1, "another one has the same balance"),
        ];
        if let Some((_, fault)) = faults.iter().find(|(is_so, _)| *is_so) {
            run.fail(
                Promise::TransactionsAreSerial,
                format_args!("transfer {number}: {fault}"),
            );
        }
    }
}

/// Repeats a transfer under its id until it is answered.
pub(super) async fn transfer(client: &Client, ledger: usize) -> Served {
    let run = &client.run;
    let bank = &run.oracles.bank;
    let (number, id) = bank.borrow_mut().choose(run, ledger);
    let once = Some(Idempotency {
        id,
        fingerprint: [0; 8],
    });
    let add = |amount| ItemAction::Add {
        amount,
        min: None,
        max: None,
        expiry: None,
    };
    // The attachment fits through no narrow link. All copies of a request have the same.
    let attachment_bytes = 1400 + 12 * usize::from(id.hash[0]);
    let attachment = ItemAction::Set(Value::Bytes(vec![0; attachment_bytes].into()));
    let body = TransactionBody::Operations(vec![
        operation("balance", add(1)),
        operation("debt", add(-1)),
        operation("attachment", attachment),
    ]);

    bank.borrow_mut()
        .waiting
        .insert((client.machine, ledger), run.now_ms());
    let result = loop {
        let may_retry = !run.is_converged() && run.true_wall().0 < id.time_ms + RETRY_MS_MAX;
        match client.transact(LEDGERS[ledger], once, body.clone()).await {
            Err(error) if may_retry => run.note(format_args!(
                "transfer {number} of ledger {ledger}: {error:?}"
            )),
            result => break result,
        }
        run.pause(300).await;
    };
    bank.borrow_mut().waiting.remove(&(client.machine, ledger));

    bank.borrow_mut().check(run, ledger, number, &result?);
    Ok(())
}

/// Creates an item on the condition that it is absent. At most one client may win each name.
pub(super) async fn claim(client: &Client) -> Served {
    let run = &client.run;
    let free_name = run.oracles.bank.borrow().free_name;
    let name = free_name.saturating_sub(run.draw(2));
    let create = ItemOperation {
        condition: Some(Condition::Absent),
        ..operation(
            &name.to_string(),
            ItemAction::Set(Value::Bytes(vec![1].into())),
        )
    };
    let has_won = match client
        .transact(
            LEDGERS[0],
            perhaps_once(run),
            TransactionBody::Operations(vec![create]),
        )
        .await
    {
        Ok(_) => true,
        Err(WriteError::ConditionFailed(_)) => false,
        Err(error) => return Err(error.into()),
    };
    run.note(format_args!("claims name {name}: {has_won}"));

    let mut bank = run.oracles.bank.borrow_mut();
    bank.free_name = bank.free_name.max(name + 1);
    if has_won && (name < free_name || !bank.won_names.insert(name)) {
        run.fail(
            Promise::TransactionsAreSerial,
            format_args!("name {name} is won twice"),
        );
    }
    Ok(())
}
