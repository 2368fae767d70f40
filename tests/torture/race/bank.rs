//! Transfers between the bank accounts of a partition, and isolated reads of all accounts.
//!
//! Each transfer also increments the bank's sequence number, and each read includes that number.
//! The responses therefore determine the order of all operations. The checker does not need to
//! search for an order: it replays this order, and compares it with real time.

use super::record::{ACCOUNTS, Balances, BankStep, Operation, Record, Transfer, now_us};
use super::sender::Sender;
use crate::caller::values_of;
use rand::RngExt;
use serde_json::{Value, json};

const SERIAL: &str = "serial";

/// Accounts begin at zero. Many transfers fail at this limit, and a later copy of them would
/// succeed.
const BALANCE_MIN: i64 = -10;

type BankOperation = Operation<BankStep>;

/// Moves a random amount between two accounts.
pub(super) fn transfer(sender: &mut Sender, bank: &str) {
    let rng = &mut sender.caller.rng;
    let from = rng.random_range(0..ACCOUNTS.len());
    let to = (from + rng.random_range(1..ACCOUNTS.len())) % ACCOUNTS.len();
    let transfer = Transfer {
        from,
        to,
        amount: rng.random_range(1..=15),
    };
    // The operation that can fail is the last one, so a refusal has to take the others back.
    let ops = json!([
        { "sk": SERIAL, "add": 1 },
        { "sk": ACCOUNTS[to], "add": transfer.amount },
        { "sk": ACCOUNTS[from], "add": -transfer.amount, "min": BALANCE_MIN },
    ]);
    let began_us = now_us();
    let step = sender
        .transact(bank, &ops)
        .map_or(BankStep::Refused(transfer), |results| {
            let sum = |at: usize| results[at]["sum"].as_i64().expect("an addition has a sum");
            BankStep::Done {
                transfer,
                serial: sum(0) as usize,
                sums: [sum(2), sum(1)],
            }
        });
    sender
        .records
        .push(Record::Bank(Operation::ended(bank, began_us, step)));
}

/// Reads the whole bank. `None` if the node did not serve the read.
pub(super) fn read(sender: &mut Sender, bank: &str) -> Option<()> {
    let began_us = now_us();
    let results = sender.read_together(bank, &[&ACCOUNTS[..], &[SERIAL]].concat())?;
    let balances = std::array::from_fn(|at| number_of(&results[at]));
    let step = BankStep::Read {
        serial: number_of(&results[ACCOUNTS.len()]) as usize,
        balances,
    };
    sender
        .records
        .push(Record::Bank(Operation::ended(bank, began_us, step)));
    Some(())
}

fn number_of(result: &Value) -> i64 {
    let values = values_of(&result["v"]);
    assert!(values.len() <= 1, "additions have left siblings: {result}");
    values
        .first()
        .map_or(0, |value| value.parse().expect("a number"))
}

/// Checks that the history of one bank is linearizable, with each acknowledged transfer once and no
/// other.
pub(super) fn check(history: &[&BankOperation]) -> Result<(), String> {
    let states = replay(history)?;
    let mut by_end = history.to_vec();
    by_end.sort_by_key(|operation| operation.ended_us);
    // `highest[n]` is the highest sequence number among the first n responses.
    let mut highest = vec![0];
    for (at, operation) in by_end.iter().enumerate() {
        highest.push(match operation.step {
            BankStep::Done { serial, .. } | BankStep::Read { serial, .. } => {
                highest[at].max(serial)
            }
            BankStep::Refused(_) => highest[at],
        });
    }
    for operation in history {
        let known = highest[by_end.partition_point(|other| other.ended_us < operation.began_us)];
        let mut possible = states
            .iter()
            .skip(known)
            .take_while(|(since_us, _)| *since_us <= operation.ended_us);
        let complaint = match operation.step {
            BankStep::Read { balances, .. } if balances.iter().sum::<i64>() != 0 => {
                "shows a wrong sum"
            }
            BankStep::Read { serial, balances }
                if states.get(serial).is_none_or(|state| state.1 != balances) =>
            {
                "does not show the acknowledged transfers"
            }
            BankStep::Read { serial, .. } if serial < known => "is stale",
            BankStep::Done { serial, .. } if serial <= known => {
                "is ordered before an earlier answer"
            }
            BankStep::Refused(Transfer { from, amount, .. })
                if possible.all(|(_, balances)| balances[from] - amount >= BALANCE_MIN) =>
            {
                "was refused without a reason"
            }
            BankStep::Read { .. } | BankStep::Done { .. } | BankStep::Refused(_) => continue,
        };
        return Err(format!("{operation:?} {complaint}"));
    }
    Ok(())
}

/// Replays the transfers. Returns, for each sequence number from zero, when its transfer began and
/// the balances after that transfer.
fn replay(history: &[&BankOperation]) -> Result<Vec<(u64, Balances)>, String> {
    let mut transfers = Vec::new();
    for operation in history {
        if let BankStep::Done {
            transfer,
            serial,
            sums,
        } = operation.step
        {
            transfers.push((serial, transfer, sums, operation));
        }
    }
    transfers.sort_by_key(|(serial, ..)| *serial);
    let mut balances = Balances::default();
    let mut states = vec![(0, balances)];
    for (serial, Transfer { from, to, amount }, sums, operation) in transfers {
        if serial != states.len() {
            return Err(format!(
                "an addition did not count once: number {} is {operation:?}",
                states.len()
            ));
        }
        balances[from] -= amount;
        balances[to] += amount;
        if sums != [balances[from], balances[to]] || balances[from] < BALANCE_MIN {
            return Err(format!("{operation:?} leaves the balances {balances:?}"));
        }
        states.push((operation.began_us, balances));
    }
    Ok(states)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails the third time.
    const FOUR: Transfer = Transfer {
        from: 0,
        to: 1,
        amount: 4,
    };
    const REFUSED: BankStep = BankStep::Refused(FOUR);

    fn done(serial: usize, moved: i64) -> BankStep {
        BankStep::Done {
            transfer: FOUR,
            serial,
            sums: [-moved, moved],
        }
    }

    fn shown(serial: usize, from: i64, to: i64) -> BankStep {
        BankStep::Read {
            serial,
            balances: [from, to, 0, 0],
        }
    }

    /// Each step lasts for ten microseconds from its time.
    fn complaint<const N: usize>(steps: [(u64, BankStep); N]) -> String {
        let history = steps.map(|(began_us, step)| Operation {
            key: String::new(),
            began_us,
            ended_us: began_us + 10,
            step,
        });
        check(&history.each_ref()).err().unwrap_or_default()
    }

    #[test]
    fn concurrent_operations_may_have_any_order() {
        let steps = [
            (1, REFUSED),
            (2, done(2, 8)),
            (3, done(1, 4)),
            (4, shown(0, 0, 0)),
            (20, shown(2, -8, 8)),
        ];
        assert_eq!(complaint(steps), "");
    }

    #[test]
    fn an_addition_that_is_lost_or_counts_twice_is_found() {
        assert!(complaint([(1, done(1, 4)), (2, done(1, 4))]).contains("did not count once"));
        assert!(complaint([(1, done(2, 8))]).contains("did not count once"));
        assert!(complaint([(1, done(1, 8))]).contains("leaves the balances"));
        assert!(complaint([(1, done(1, 4)), (20, shown(2, -8, 8))]).contains("does not show"));
    }

    #[test]
    fn a_refused_transfer_that_takes_effect_is_found() {
        let steps = [
            (1, done(1, 4)),
            (2, done(2, 8)),
            (3, REFUSED),
            (20, shown(3, -12, 12)),
        ];
        assert!(complaint(steps).contains("does not show"));
    }

    #[test]
    fn a_read_of_a_part_of_a_transfer_is_found() {
        assert!(complaint([(1, done(1, 4)), (2, shown(1, -4, 0))]).contains("wrong sum"));
        assert!(complaint([(1, done(1, 4)), (2, shown(0, -4, 4))]).contains("does not show"));
    }

    #[test]
    fn an_order_that_contradicts_real_time_is_found() {
        assert!(complaint([(1, done(1, 4)), (20, shown(0, 0, 0))]).contains("stale"));
        assert!(
            complaint([(1, shown(1, -4, 4)), (9, done(1, 4)), (15, shown(0, 0, 0))])
                .contains("stale")
        );
        assert!(complaint([(1, done(2, 8)), (20, done(1, 4))]).contains("ordered before"));
    }

    #[test]
    fn a_limit_that_is_ignored_or_applied_too_early_is_found() {
        assert!(
            complaint([(1, done(1, 4)), (2, done(2, 8)), (3, done(3, 12))])
                .contains("leaves the balances")
        );
        assert!(
            complaint([(1, done(1, 4)), (2, REFUSED), (20, done(2, 8))])
                .contains("without a reason")
        );
    }
}
