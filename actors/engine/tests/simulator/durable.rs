//! Checks what the disks must contain at the moment of a response. A premature response is
//! therefore detected at once, without needing a crash at the right moment.

use crate::disk::DiskStore;
use crate::node::id_of;
use crate::oracle::Key;
use crate::replica::{READABLE, inspect, stored};
use crate::run::{Promise, Run};
use std::fmt::Display;
use troupe_causality::{Context, Dot, Item};
use troupe_control::layout::Layout;
use troupe_in_memory_cluster::partition;
use troupe_quorum::message::transaction::{RequestResult, Transaction};
use troupe_shard::WriteError;
use troupe_store::Snapshot;
use troupe_store::idempotency::{self, IdempotencyState, TransactionId};

/// A request with an id that was answered.
pub(crate) struct Answered {
    name: String,
    id: TransactionId,
    at_ms: u64,
}

/// Whether as many disks as a write quorum hold something. It counts those of all layout versions,
/// because the version may change during a call.
fn is_on_quorum(run: &Run, holds: impl Fn(&DiskStore) -> bool) -> bool {
    // A disk may be lost while the answer is on its way.
    let is_excused = |machine| machine == run.plan.unlucky && run.has_lost_data();
    let stores = run.stores.borrow();
    let replica_nodes = stores
        .iter()
        .filter(|(machine, store)| is_excused(**machine) || holds(store));
    replica_nodes.count() > run.oracles.control.borrow().fewest_copies(run) / 2
}

pub(crate) fn require(run: &Run, what: impl Display, holds: impl Fn(&DiskStore) -> bool) {
    if !is_on_quorum(run, holds) {
        run.fail(
            Promise::AnswersAreDurable,
            format_args!("too few disks have {what}"),
        );
    }
}

/// Checks the values and tombstones that a read or a poll returns. Returns whether they bind later
/// reads: one of two copies answers by itself if the other one fails.
pub(crate) fn check_read(run: &Run, key: Key, item: &Item<'_>) -> bool {
    let is_durable = |(dot, _)| is_on_quorum(run, |store| has_seen(store, key, dot));
    let binds = item.siblings().all(is_durable);
    let may_be_alone = run.plan.copies() == 2 && !run.is_converged();
    if !binds && !may_be_alone {
        run.fail(
            Promise::AnswersAreDurable,
            format_args!("too few disks have {key:?} at {:?}", item.token_context()),
        );
    }
    binds
}

/// Checks what a transaction has written, read or been refused for, and its recorded outcome.
pub(crate) fn check_transaction(run: &Run, transaction: &Transaction, result: &RequestResult) {
    let name = transaction.partition.key.as_str();
    for (sort_key, context) in shown_items(transaction, result) {
        for dot in context.dots() {
            let key = (name, sort_key);
            require(run, format_args!("{key:?} at {dot:?}"), |store| {
                has_seen(store, key, dot)
            });
        }
    }

    if let Some(once) = transaction.once.filter(|_| transaction.ends_with(result)) {
        let answered = Answered {
            name: name.to_owned(),
            id: once.id,
            at_ms: run.now_ms(),
        };
        require(run, format_args!("the outcome of {:?}", once.id), |store| {
            answered.is_known_to(store)
        });
        run.oracles.answered.borrow_mut().push(answered);
    }
}

/// Checks, once the cluster is idle, that enough replicas have the idempotency record of each
/// answered transaction. No digest covers these records, so replicas that look equal may still have
/// lost them when a shard was moved or refilled.
pub(crate) fn check_idempotency_records(run: &Run, layout: &Layout) {
    for answered in run.oracles.answered.borrow().iter() {
        let shard = partition(&answered.name).shard();
        let mut lacking = run.stores.borrow().clone();
        lacking.retain(|machine, store| {
            layout.is_replica(id_of(*machine), shard) && !answered.is_known_to(store)
        });

        let was_refilled = run
            .last_loss_ms_of(shard)
            .is_some_and(|ms| answered.at_ms < ms);
        let is_refill_short = was_refilled && lacking.contains_key(&run.plan.unlucky);
        if is_refill_short || 2 * lacking.len() >= run.plan.copies() {
            run.fail(
                Promise::AnswersAreDurable,
                format_args!(
                    "nodes {:?} lack the outcome of {:?}",
                    lacking.keys(),
                    answered.id
                ),
            );
        }
    }
}

impl Answered {
    fn is_known_to(&self, store: &DiskStore) -> bool {
        let snapshot = inspect(store);
        let known = idempotency::lookup(&snapshot, partition(&self.name).shard(), self.id);
        known.expect(READABLE) != IdempotencyState::Unseen
    }
}

/// The sort key and the token of each item in an answer.
fn shown_items<'a>(
    transaction: &'a Transaction,
    outcome: &'a RequestResult,
) -> Vec<(&'a str, &'a Context)> {
    match outcome {
        Ok(results) => {
            let shown = results.iter().enumerate().map(|(at, result)| {
                let named = || &transaction.operations()[at].sort_key;
                let sort_key = result.sort_key.as_ref().unwrap_or_else(named);
                (sort_key.as_str(), &result.item_version.context)
            });
            shown.collect()
        }
        Err(WriteError::ConditionFailed(failed)) => failed
            .iter()
            .map(|it| (it.sort_key.as_str(), &it.context))
            .collect(),
        Err(_) => Vec::new(),
    }
}

/// Whether a store has the write with this dot, or knows that it was overwritten.
fn has_seen(store: &DiskStore, key: (&str, &str), dot: Dot) -> bool {
    if stored(store, key).covers(dot) {
        return true;
    }
    let snapshot = inspect(store);
    let meta = snapshot
        .shard_meta(partition(key.0).shard())
        .expect(READABLE);
    meta.is_some_and(|it| it.clock.covers(dot))
}
