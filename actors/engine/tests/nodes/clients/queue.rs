//! A queue of jobs, which workers take with a lease, and then finish or abandon.

use super::items::read_partition;
use super::{Client, Served, operation};
use crate::run::Promise;
use std::collections::BTreeSet;
use troupe_causality::Value;
use troupe_quorum::message::transaction::{
    ItemAction, JobKey, TakeKind, TakeQuery, TransactionBody,
};

pub(crate) const JOBS: &str = "jobs";

/// Jobs by their names.
#[derive(Default)]
pub(super) struct Queue {
    acknowledged: BTreeSet<String>,
    /// Each with the number of the attempt.
    leases: BTreeSet<(String, u32)>,
    perhaps_finished: BTreeSet<String>,
    finished: BTreeSet<String>,
}

pub(super) async fn enqueue(client: &Client) -> Served {
    let run = &client.run;
    let name = format!("{:x}", run.draw(u64::MAX));
    let action = ItemAction::Enqueue {
        value: Value::Bytes(vec![1].into()),
        delay_ms: run.pick(&[0, 1000]),
    };
    let body = TransactionBody::Operations(vec![operation(&name, action)]);
    client.transact(JOBS, None, body).await?;

    run.note(format_args!("enqueues {name}"));
    run.oracles.queue.borrow_mut().acknowledged.insert(name);
    Ok(())
}

pub(super) async fn work(client: &Client) -> Served {
    let run = &client.run;
    let queue = &run.oracles.queue;
    let finished_before = queue.borrow().finished.clone();
    let take = TakeQuery {
        kind: TakeKind::Lease { lease_ms: 2000 },
        items_max: 2,
        will_wait: false,
    };

    for taken in client
        .transact(JOBS, None, TransactionBody::Take(take))
        .await?
    {
        let key = taken.sort_key.expect("a taken item has a key");
        let job = JobKey::parse(key.as_str()).expect("a lease takes only jobs");
        let name = job.name.to_owned();
        run.note(format_args!("takes {job}"));
        let is_new_lease = queue
            .borrow_mut()
            .leases
            .insert((name.clone(), job.attempts));
        if !is_new_lease || finished_before.contains(&name) {
            run.fail(Promise::JobsAreDone, format_args!("{job} is taken again"));
        }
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

/// Checks that no job is lost. It reads a single page, because takes move jobs meanwhile.
pub(super) async fn list(client: &Client) -> Served {
    let queue = &client.run.oracles.queue;
    let mut missing = queue.borrow().acknowledged.clone();
    for key in read_partition(client, JOBS, 1000).await?.keys() {
        missing.remove(JobKey::parse(key).expect("there are only jobs").name);
    }

    if let Some(name) = missing.difference(&queue.borrow().perhaps_finished).next() {
        client
            .run
            .fail(Promise::JobsAreDone, format_args!("{name} is lost"));
    }
    Ok(())
}
