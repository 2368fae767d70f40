//! Clients of a lock that expires. They take the lock with a time to live, change the time to live
//! with `touch`, and release or abandon the lock. This tests transactions whose result depends on
//! expiring values.

use super::bank::LEDGERS;
use super::{Client, Served, operation, perhaps_once};
use crate::disk::DiskStore;
use crate::oracle::{EARLY_MS_MAX, Key, LATE_MS_MAX, hidden_early_ms};
use crate::replica::stored;
use crate::run::{Phase, Promise, Run};
use std::collections::BTreeMap;
use troupe_base::cluster_time::TimeUnknown;
use troupe_base::process::PauseGuard;
use troupe_causality::{ETag, Expiry, Value};
use troupe_quorum::message::transaction::{
    ItemAction, ItemOperation, OperationResult, TransactionBody,
};
use troupe_shard::{Condition, WriteError};

pub(crate) const LOCK: Key = (LEDGERS[1], "lock");

#[derive(Default)]
pub(super) struct Lock {
    /// The attempts to take it that were not refused, by a random number.
    claims: BTreeMap<u64, Claim>,
}

/// All its times are true ones.
#[derive(Default)]
struct Claim {
    /// When its client was told that it holds the lock.
    won_ms: Option<u64>,
    /// It holds the lock at least until then, whatever became of its unanswered requests.
    certain_ms: u64,
    /// And at most until then.
    possible_ms: u64,
}

impl Claim {
    /// Whether it was won before `began_ms`, and cannot have ended since.
    fn has_lasted(&self, run: &Run, began_ms: u64) -> bool {
        let latest_ms = run.now_ms() + EARLY_MS_MAX + run.plan.clock_spread_ms();
        self.won_ms.is_some_and(|won_ms| won_ms < began_ms) && latest_ms < self.certain_ms
    }
}

/// Checks that each value of the lock in `store` has the size of a claim's number.
pub(crate) fn check_stored(run: &Run, store: &DiskStore) {
    let lock = stored(store, LOCK);
    let mut values = lock.siblings().filter_map(|(_, value)| value.bytes());
    if values.any(|bytes| bytes.len() != size_of::<u64>()) {
        run.fail(
            Promise::ValuesAreKept,
            format_args!("the lock is stored as {lock:?}"),
        );
    }
}

/// Tries to take the lock, and keeps it for some steps.
pub(super) async fn hold(client: &Client) -> Served {
    let run = &client.run;
    let replica = run.draw(u64::MAX);
    let Some(mut etag) = take(client, replica).await? else {
        return Ok(());
    };

    loop {
        run.pause(1000).await;
        match run.draw(4) {
            0 => return Ok(()),
            1 => return release(client, replica, etag).await,
            _ if run.phase.get() == Phase::Resting => return Ok(()),
            _ => {}
        }
        let Some(renewed) = touch(client, replica, etag).await? else {
            return Ok(());
        };
        etag = renewed;
    }
}

/// Returns the tag of the lock if `replica` has won it.
async fn take(client: &Client, replica: u64) -> Served<Option<ETag>> {
    let run = &client.run;
    let began_ms = run.now_ms();
    let set = |expiry| ItemAction::Set(Value::until(replica.to_le_bytes().to_vec().into(), expiry));
    let won = date(client, replica, Condition::Absent, set).await?;
    run.note(format_args!(
        "{replica:x} takes the lock: {}",
        won.is_some()
    ));

    let claims = &mut run.oracles.lock.borrow_mut().claims;
    let Some(result) = won else {
        claims.remove(&replica);
        let may_hold = |claim: &Claim| began_ms <= claim.possible_ms + LATE_MS_MAX;
        if run.hides_on_time(began_ms) && !claims.values().any(may_hold) {
            run.fail(Promise::DeadValuesStayDead, "a lock has outlived its end");
        }
        return Ok(None);
    };

    if let Some((other, _)) = claims.iter().find(|(_, it)| it.has_lasted(run, began_ms)) {
        run.fail(
            Promise::LeasesLast,
            format_args!("{other:x} holds the lock too"),
        );
    }
    claims.entry(replica).or_default().won_ms = Some(run.now_ms());
    Ok(Some(result.item_version.etag))
}

/// Gives the lock a new time to live, which may be shorter. Returns its new tag, unless it has ended.
async fn touch(client: &Client, replica: u64, etag: ETag) -> Served<Option<ETag>> {
    let run = &client.run;
    let touched = date(client, replica, Condition::Matches(etag), ItemAction::Touch).await?;
    run.note(format_args!(
        "{replica:x} touches the lock: {}",
        touched.is_some()
    ));

    let Some(result) = touched else {
        if run.oracles.lock.borrow().claims[&replica].has_lasted(run, u64::MAX) {
            run.fail(
                Promise::LeasesLast,
                format_args!("{replica:x} has lost the lock"),
            );
        }
        return Ok(None);
    };
    let values: Vec<_> = result.values.iter().filter_map(Value::bytes).collect();
    if values != [replica.to_le_bytes()] {
        run.fail(
            Promise::TransactionsAreSerial,
            format_args!("{replica:x} has touched {values:?}"),
        );
    }
    Ok(Some(result.item_version.etag))
}

async fn release(client: &Client, replica: u64, etag: ETag) -> Served {
    change_claim(&client.run, replica, |claim| claim.certain_ms = 0);
    let delete = ItemAction::Set(Value::Tombstone);
    send(client, Condition::Matches(etag), delete)
        .await
        .map(drop)
}

/// Sends an action that lets the lock end after a random time. `None` if its condition has failed.
async fn date(
    client: &Client,
    replica: u64,
    condition: Condition,
    action: impl FnOnce(Option<Expiry>) -> ItemAction,
) -> Served<Option<OperationResult>> {
    let Client { run, engine, .. } = client;
    let pause_guard = PauseGuard::begin();
    let ttl_ms = run.draw_magnitude(100..=10_000);
    let time = engine.replicas.time().now();
    let expiry = Expiry::after(time, ttl_ms).ok_or(TimeUnknown)?;
    let ends_ms = run.now_ms() + ttl_ms;
    let certain_ms = ends_ms.saturating_sub(hidden_early_ms(run, time.untrusted_ms));
    change_claim(run, replica, |claim| {
        // A paused node may store an end that is too early, if it does not acknowledge that.
        let earliest_ms = if run.plan.pauses_a_machine() {
            0
        } else {
            ends_ms
        };
        claim.certain_ms = claim.certain_ms.min(earliest_ms);
        claim.possible_ms = claim.possible_ms.max(ends_ms);
    });

    let outcome = send(client, condition, action(Some(expiry))).await;
    pause_guard.check(&outcome)?;
    let result = outcome?;
    if result.is_some() {
        change_claim(run, replica, |claim| claim.certain_ms = certain_ms);
    }
    Ok(result)
}

/// `None` if the condition has failed.
async fn send(
    client: &Client,
    condition: Condition,
    action: ItemAction,
) -> Served<Option<OperationResult>> {
    let body = TransactionBody::Operations(vec![ItemOperation {
        condition: Some(condition),
        wants_values: true,
        ..operation(LOCK.1, action)
    }]);
    match client
        .transact(LOCK.0, perhaps_once(&client.run), body)
        .await
    {
        Ok(mut results) => Ok(results.pop()),
        Err(WriteError::ConditionFailed(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn change_claim(run: &Run, replica: u64, change: impl FnOnce(&mut Claim)) {
    let claims = &mut run.oracles.lock.borrow_mut().claims;
    change(claims.entry(replica).or_default());
}
