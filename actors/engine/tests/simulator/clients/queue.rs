//! A queue of jobs, which workers take with a lease, and then finish or abandon.

use super::items::read_range;
use super::{Client, Served, operation, perhaps_once};
use crate::disk::DiskStore;
use crate::limits::is_lowered;
use crate::oracle::{EARLY_MS_MAX, LATE_MS_MAX};
use crate::replica::{READABLE, inspect, state, stored};
use crate::run::{Promise, Run};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use troupe_base::ids::SortKey;
use troupe_base::knob::Knob;
use troupe_base::limits::PAGE_ITEMS_MAX;
use troupe_causality::Value;
use troupe_in_memory_cluster::partition;
use troupe_quorum::message::transaction::{
    ItemAction, JobKey, TakeKind, TakeQuery, TransactionBody,
};
use troupe_shard::WriteError;
use troupe_store::Snapshot;
use troupe_store::range::KeyRange;

pub(crate) const JOBS: &str = "jobs";

/// Jobs by their names.
#[derive(Default)]
pub(super) struct Queue {
    acknowledged: BTreeSet<String>,
    /// Each with the number of the attempt.
    leases: BTreeSet<(String, u32)>,
    perhaps_finished: BTreeSet<String>,
    finished: BTreeSet<String>,
    /// Their producers were told that nothing was stored.
    refused: BTreeSet<String>,
    /// The earliest true time of each attempt.
    due_ms: BTreeMap<(String, u32), u64>,
    /// Every key that an answer has given a job.
    keys: Vec<SortKey>,
}

impl Queue {
    /// Checks and records the times of a lease that was asked for at `began_ms`.
    fn check_lease(&mut self, run: &Run, job: &JobKey<'_>, began_ms: u64, lease_ms: u64) {
        let attempt = |number| (job.name.to_owned(), number);
        self.due_ms
            .insert(attempt(job.attempts + 1), began_ms + lease_ms);

        let due_ms = self.due_ms.get(&attempt(job.attempts));
        let early_ms = due_ms.map_or(0, |it| it.saturating_sub(run.now_ms()));
        if early_ms > EARLY_MS_MAX && !run.plan.upsets_clocks() {
            run.fail(
                Promise::LeasesLast,
                format_args!("{job} is taken {early_ms} ms early"),
            );
        }
    }

    fn check_refusal(&self, run: &Run, name: &str) {
        if self.refused.contains(name) && self.leases.iter().any(|it| it.0 == name) {
            run.fail(
                Promise::DeadValuesStayDead,
                format_args!("{name} was refused, and is delivered"),
            );
        }
    }

    /// Fails the run if an overdue job still exists at every replica. Called after a converged
    /// cluster has responded to a take with no job.
    fn check_none_is_due(&self, run: &Run) {
        for key in self.keys.iter().map(SortKey::as_str) {
            let job = JobKey::parse(key).expect("there are only jobs");
            let is_overdue = job.due_ms + LATE_MS_MAX < run.true_wall().0;
            let stores = run.stores.borrow();
            let mut copies = stores.values().map(|store| stored(store, (JOBS, key)));
            if is_overdue && copies.all(|it| !it.is_tombstone()) {
                run.fail(Promise::JobsAreDone, format_args!("{job} is not delivered"));
            }
        }
    }
}

/// Checks that each job in `store` has the value that [`enqueue`] gave it, which is its name.
pub(crate) fn check_stored(run: &Run, store: &DiskStore) {
    let jobs = partition(JOBS).hash;
    inspect(store)
        .scan_items_skipping_runs(jobs, &KeyRange::all(), &mut |key, row| {
            let job = JobKey::parse(key).expect("there are only jobs");
            let mut values = row.item.siblings().filter_map(|(_, value)| value.bytes());
            if values.any(|bytes| bytes != job.name.as_bytes()) {
                run.fail(
                    Promise::ValuesAreKept,
                    format_args!("{job} is stored as {:?}", row.item),
                );
            }
            ControlFlow::Continue(())
        })
        .expect(READABLE);
}

pub(super) async fn enqueue(client: &Client) -> Served {
    let run = &client.run;
    let name = format!("{:x}", run.draw(u64::MAX));
    let delay_ms = run.pick(&[0, run.draw_magnitude(10..=10_000)]);
    let queue = &run.oracles.queue;
    queue
        .borrow_mut()
        .due_ms
        .insert((name.clone(), 1), run.now_ms() + delay_ms);

    let action = ItemAction::Enqueue {
        value: Value::Bytes(name.clone().into_bytes().into()),
        delay_ms,
    };
    let body = TransactionBody::Operations(vec![operation(&name, action)]);
    let result = client.transact(JOBS, perhaps_once(run), body).await;

    let mut queue = queue.borrow_mut();
    if result
        .as_ref()
        .is_err_and(WriteError::is_certainly_not_stored)
    {
        queue.refused.insert(name.clone());
        queue.check_refusal(run, &name);
    }
    queue.keys.extend(result?.remove(0).sort_key);

    run.note(format_args!("enqueues {name}"));
    queue.acknowledged.insert(name);
    Ok(())
}

pub(super) async fn work(client: &Client) -> Served {
    let run = &client.run;
    let queue = &run.oracles.queue;
    let finished_before = queue.borrow().finished.clone();
    let lease_ms = run.draw_magnitude(100..=20_000);
    let take = TakeQuery {
        kind: TakeKind::Lease { lease_ms },
        items_max: run.draw_magnitude(1..=8) as usize,
        will_wait: false,
    };

    let began_ms = run.now_ms();
    let was_converged = run.is_converged();
    let jobs = client
        .transact(JOBS, perhaps_once(run), TransactionBody::Take(take))
        .await?;
    if jobs.is_empty() && was_converged && !run.plan.upsets_clocks() {
        queue.borrow().check_none_is_due(run);
    }

    for taken in jobs {
        let key = taken.sort_key.expect("a taken item has a key");
        let job = JobKey::parse(key.as_str()).expect("a lease takes only jobs");
        let name = job.name.to_owned();
        run.note(format_args!("takes {job}"));
        if taken.values != [Value::Bytes(name.as_bytes().into())] {
            let values = &taken.values;
            run.fail(Promise::JobsAreDone, format_args!("{job} has {values:?}"));
        }
        let is_new_lease = queue
            .borrow_mut()
            .leases
            .insert((name.clone(), job.attempts));
        if !is_new_lease || finished_before.contains(&name) {
            run.fail(Promise::JobsAreDone, format_args!("{job} is taken again"));
        }
        queue.borrow().check_refusal(run, &name);
        queue
            .borrow_mut()
            .check_lease(run, &job, began_ms, lease_ms);
        queue.borrow_mut().keys.push(key.clone());
        if run.draw(4) == 0 {
            continue;
        }

        queue.borrow_mut().perhaps_finished.insert(name.clone());
        let delete = operation(key.as_str(), ItemAction::Set(Value::Tombstone));
        let results = client
            .transact(JOBS, None, TransactionBody::Operations(vec![delete]))
            .await?;
        if results[0].existed {
            queue.borrow_mut().finished.insert(name);
        }
    }
    Ok(())
}

/// Checks that no job is lost.
///
/// Takes move jobs to new keys meanwhile, so only a listing from one snapshot has to show them all.
/// That is promised for a queue that fits into a page, its tombstones included. A longer one may
/// show a job only in a second listing.
pub(super) async fn list(client: &Client) -> Served {
    if is_lowered(Knob::PageItems) {
        return Ok(());
    }

    let run = &client.run;
    let acknowledged = run.oracles.queue.borrow().acknowledged.clone();
    let mut missing = unlisted(client, acknowledged).await?;
    if !missing.is_empty() && exceeds_a_page(run) {
        run.note(format_args!("lists the long queue again, for {missing:?}"));
        missing = unlisted(client, missing).await?;
    }

    if let Some(name) = missing.first() {
        run.fail(Promise::JobsAreDone, format_args!("{name} is lost"));
    }
    Ok(())
}

/// Those of the jobs `names` that a listing lacks, although no worker can have finished them.
async fn unlisted(client: &Client, mut names: BTreeSet<String>) -> Served<BTreeSet<String>> {
    let listed = read_range(client, JOBS, KeyRange::all(), PAGE_ITEMS_MAX).await?;
    for key in listed.keys() {
        names.remove(JobKey::parse(key).expect("there are only jobs").name);
    }

    let queue = client.run.oracles.queue.borrow();
    names.retain(|name| !queue.perhaps_finished.contains(name));
    Ok(names)
}

fn exceeds_a_page(run: &Run) -> bool {
    let stores = run.stores.borrow();
    let mut rows = stores.values().map(|store| state(store, JOBS).rows);
    rows.any(|rows| rows >= PAGE_ITEMS_MAX as u64)
}
