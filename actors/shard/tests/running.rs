//! Shards as running actors: their memory while the disk hangs, and fairness between them.

use super::*;
use crate::inbox::Inbox;
use crate::request::ShardRequest;
use actix::prelude::{Actor, Arbiter, Context as Ctx, Handler, System};
use futures_util::FutureExt;
use rand::SeedableRng;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use troupe_base::cluster_time::ClusterClock;
use troupe_base::limits::{SHARD_BYTES_IN_FLIGHT_MAX, SHARD_REQUESTS_MAX, SHARD_YIELD_MESSAGES};
use troupe_base::request_context::{TimedWrite, for_tenant};
use troupe_base::tenant::Tenant;
use troupe_store::Store;
use troupe_store::committer::{Batch, CommitterHandle, Owner, PersistAll};
use troupe_store::rows::{Keyspace, RowChange};
use troupe_store::tree::Tree;
use troupe_test_fakes::no_peers::NoPeers;
use troupe_test_fakes::store::memory_store;

const MIB: usize = 1 << 20;

/// A generous bound on the tasks of this thread that a write passes through until it is answered:
/// shard, committer, shard, client. The flooded shard gets one time slice at each.
const HOPS_MAX: usize = 10;

/// A committer that forwards its batches to the test.
struct TestCommitter(mpsc::UnboundedSender<Batch>);

impl Actor for TestCommitter {
    type Context = Ctx<TestCommitter>;
}

impl Handler<PersistAll> for TestCommitter {
    type Result = ();

    fn handle(&mut self, PersistAll(batches): PersistAll, _: &mut Ctx<TestCommitter>) {
        batches
            .into_iter()
            .for_each(|batch| self.0.send(batch).unwrap());
    }
}

/// Starts all shards on this thread. Returns them with the batches that they send to the committer.
fn start(limits: ShardLimits) -> (Shards, mpsc::UnboundedReceiver<Batch>) {
    start_over(memory_store(Epoch(1)), limits)
}

fn start_over(store: impl Store, limits: ShardLimits) -> (Shards, mpsc::UnboundedReceiver<Batch>) {
    start_with(store, |parts| ShardParts { limits, ..parts })
}

/// Unless `change` says otherwise, no shard has another replica and no bucket has a quota.
fn start_with(
    store: impl Store,
    change: impl FnOnce(ShardParts) -> ShardParts,
) -> (Shards, mpsc::UnboundedReceiver<Batch>) {
    let (sender, batches) = mpsc::unbounded_channel();
    let parts = ShardParts {
        node: NODE,
        peers: NoPeers::peers(),
        clock: ClusterClock::start(),
        limits: ShardLimits::default(),
        store: Arc::new(store),
        committer: CommitterHandle::new(TestCommitter(sender).start().recipient()),
        threads: vec![Arbiter::current()],
        may_vote: Arc::new(|_| true),
        may_read: Arc::new(|_| true),
        quotas: Arc::new(|_| None),
    };
    (
        Shards::start(change(parts), &mut rand::rngs::StdRng::seed_from_u64(7)).unwrap(),
        batches,
    )
}

fn write_to(partition: &str, key: &str, value: &[u8]) -> ItemWrite {
    ItemWrite {
        partition: Partition::new(BucketId([1; 32]), PartitionKey::new(partition).unwrap()),
        sort_key: SortKey::new(key).unwrap(),
        context: Context::empty(),
        value: Value::Bytes(value.to_vec().into()),
    }
}

/// Queues a write at its shard without waiting.
fn enqueue(
    shards: &Shards,
    write: ItemWrite,
) -> oneshot::Receiver<Result<Vec<WrittenVersion>, WriteError>> {
    let (answer, answered) = oneshot::channel();
    let shard = write.partition.shard();
    let plan = sole_plan();
    let request = ShardRequest::Write {
        writes: Arc::new(vec![write]),
        plan,
        timing: TimedWrite::begin(),
        answer: answer.into(),
    };
    assert!(
        shards.queue(shard).try_send(Box::new(request)).is_ok(),
        "the queue is full"
    );
    answered
}

#[test]
fn a_shard_that_a_salvage_has_marked_starts_without_a_clock_and_without_a_vote() {
    let store = memory_store(Epoch(1));
    let mut shards = ShardIndex::all();
    let damaged = shards.next().unwrap();
    let intact = shards.next().unwrap();
    let mark = RowChange {
        keyspace: Keyspace::Shards,
        key: &[0, 0],
        value: Some(&[]),
    };
    store.tree().apply(&mut std::iter::once(mark)).unwrap();

    System::new().block_on(async {
        let (shards, _batches) = start_over(store, ShardLimits::default());
        assert!(shards.status(damaged).is_clockless() && !shards.may_vote(damaged));
        assert!(!shards.status(intact).is_recovering() && shards.may_vote(intact));
    });
}

#[test]
fn a_write_that_the_disk_never_answers_ends_with_an_unknown_outcome() {
    System::new().block_on(async {
        let (shards, _batches) = start(ShardLimits::default());
        let write = write_to("p", "k", b"v");
        // When idle, a paused clock jumps to the next timer.
        tokio::time::pause();
        let shard = write.partition.shard();
        let result = shards
            .write(shard, Arc::new(vec![write]), sole_plan())
            .await
            .map(drop);
        assert!(
            matches!(&result, Err(WriteError::Unknown(UnknownCause::Timeout))),
            "{result:?}"
        );
    });
}

/// Regression: each batch carries the whole item, and together they held 2 GiB.
#[test]
fn a_disk_that_hangs_holds_a_bounded_number_of_bytes_of_one_item() {
    System::new().block_on(async {
        let (shards, mut batches) = start(ShardLimits {
            item_bytes_max: 1 << 30,
            ..ShardLimits::default()
        });
        let (refusals, mut refused) = mpsc::unbounded_channel();
        for _ in 0..64 {
            let answered = enqueue(&shards, write_to("p", "k", &[7; MIB]));
            let refusals = refusals.clone();
            actix_rt::spawn(async move { refusals.send(answered.await.unwrap()).unwrap() });
        }
        let mut held = Vec::new();
        for _ in 0..64 {
            tokio::select! {
                Some(batch) = batches.recv() => held.push(batch),
                Some(result) = refused.recv() => assert_eq!(result, Err(WriteError::Overloaded)),
            }
        }
        let bytes: usize = held
            .iter()
            .flat_map(|batch| &batch.writes)
            .map(Write::bytes)
            .sum();
        assert!(
            bytes <= SHARD_BYTES_IN_FLIGHT_MAX,
            "{} batches of {bytes} bytes",
            held.len()
        );
        assert!(
            bytes + 10 * MIB > SHARD_BYTES_IN_FLIGHT_MAX,
            "no more was refused than had to be"
        );
    });
}

/// [`enqueue`] by a user.
fn enqueue_as(
    user: &str,
    shards: &Shards,
    write: ItemWrite,
) -> oneshot::Receiver<Result<Vec<WrittenVersion>, WriteError>> {
    let tenant = Tenant::of_key([1; 12]).user("app", user);
    for_tenant(
        Some(tenant),
        futures_util::future::lazy(|_| enqueue(shards, write)),
    )
    .now_or_never()
    .unwrap()
}

#[test]
fn the_large_writes_of_a_user_let_another_pass_and_leave_half_of_the_shards_bytes() {
    System::new().block_on(async {
        let (shards, mut batches) = start(ShardLimits::default());
        let half = SHARD_BYTES_IN_FLIGHT_MAX / MIB / 2;
        let large =
            |n: usize| enqueue_as("eve", &shards, write_to("p", &n.to_string(), &vec![7; MIB]));
        let mut flood: Vec<_> = (0..=half).map(large).collect();
        drop(enqueue_as("ann", &shards, write_to("p", "early", b"v")));
        assert_eq!(flood.pop().unwrap().await, Ok(Err(WriteError::Overloaded)));
        drop(enqueue_as("ann", &shards, write_to("p", "late", b"v")));
        let mut small = Vec::new();
        for at in 0..half + 2 {
            let bytes: usize = batches
                .recv()
                .await
                .unwrap()
                .writes
                .iter()
                .map(Write::bytes)
                .sum();
            small.extend((bytes < MIB).then_some(at));
        }
        assert_eq!(small, [1, half + 1]);
    });
}

#[test]
fn a_full_inbox_refuses_the_heaviest_user_and_not_a_new_one() {
    let (sender, channel) = mpsc::channel(2 * SHARD_REQUESTS_MAX);
    let plan = sole_plan();
    let send = |user| {
        let begin = futures_util::future::lazy(|_| TimedWrite::begin());
        let timing = for_tenant(Some(Tenant::of_key([1; 12]).user("app", user)), begin)
            .now_or_never()
            .flatten();
        let (answer, answered) = oneshot::channel();
        let request = ShardRequest::Write {
            writes: Arc::default(),
            plan: plan.clone(),
            timing,
            answer: answer.into(),
        };
        assert!(sender.try_send(Box::new(request)).is_ok());
        answered
    };
    let mut flood: Vec<_> = (0..SHARD_REQUESTS_MAX + 9).map(|_| send("eve")).collect();
    let mut new_replica = send("ann");
    let mut inbox = Inbox::new(channel, Arc::default());
    while sender.capacity() < sender.max_capacity() {
        assert!(
            std::future::poll_fn(|task| inbox.poll_next(task))
                .now_or_never()
                .is_some()
        );
    }
    assert_eq!(
        flood.pop().unwrap().try_recv(),
        Ok(Err(WriteError::Overloaded))
    );
    assert!(new_replica.try_recv().is_err(), "it has no refusal");
}

/// Floods the shard of one partition, then writes to another shard. Returns how many writes of the
/// flood the committer had seen when the other write was answered, and when the flood's first write
/// was.
fn flood(count: usize, value: Vec<u8>) -> (usize, usize) {
    let client = async move {
        let (shards, mut batches) = start(ShardLimits::default());
        let flooded = index();
        let mut of_other = write_to("other", "k", b"v");
        let mut seen = 0;
        assert_ne!(of_other.partition.shard(), flooded);
        let mut answers: Vec<_> = (0..count)
            .map(|n| enqueue(&shards, write_to("p", &n.to_string(), &value)))
            .collect();
        of_other.value = Value::Tombstone;
        let mut other = enqueue(&shards, of_other);
        let mut at_other = None;
        let mut at_first = None;
        let mut first = answers.remove(0);
        while at_other.is_none() || at_first.is_none() {
            tokio::select! {
                biased;
                result = &mut other, if at_other.is_none() => at_other = Some(result.unwrap().map(|_| seen)),
                result = &mut first, if at_first.is_none() => at_first = Some(result.unwrap().map(|_| seen)),
                Some(Batch { owner, payload, .. }) = batches.recv() => {
                    seen += usize::from(owner == Owner::Shard(flooded));
                    payload.send(Ok(()));
                }
            }
        }
        (at_other.unwrap().unwrap(), at_first.unwrap().unwrap())
    };
    // As a task, the client takes turns with the others. The runtime polls its main future only
    // after dozens of turns.
    System::new().block_on(async { actix_rt::spawn(client).await.unwrap() })
}

/// Regression: an actix mailbox is drained before anything else on the thread runs, so both waited
/// for the whole flood.
#[test]
fn a_flooded_shard_handles_its_commits_and_yields_to_other_shards() {
    let (at_other, at_first) = flood(2_000, b"v".to_vec());
    assert!(
        at_other <= HOPS_MAX * SHARD_YIELD_MESSAGES,
        "the other shard waited for {at_other} writes"
    );
    assert!(
        at_first <= HOPS_MAX * SHARD_YIELD_MESSAGES,
        "the first commit was handled after {at_first} writes"
    );
}

#[test]
fn a_shard_that_is_flooded_with_large_values_yields_sooner() {
    let (at_other, at_first) = flood(30, vec![7; MIB]);
    assert!(
        at_other <= HOPS_MAX,
        "the other shard waited for {at_other} MiB"
    );
    assert!(
        at_first <= HOPS_MAX,
        "the first commit was handled after {at_first} MiB"
    );
}

/// The runtime prefers tasks that their own thread has woken, as a flooded shard is. Clients live
/// on other threads.
#[test]
fn a_flooded_shard_yields_to_shards_that_another_thread_has_woken_and_they_share_a_message() {
    let client = async {
        let (shards, mut batches) = start(ShardLimits::default());
        let flooded = Owner::Shard(index());
        let others: Vec<_> = (0..20)
            .map(|n| write_to(&format!("other {n}"), "k", b"v"))
            .collect();
        assert!(
            others
                .iter()
                .all(|write| write.partition.shard() != index())
        );
        // A paused clock advances once all shards have started and are idle.
        tokio::time::pause();
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        (0..2_000).for_each(|n| drop(enqueue(&shards, write_to("p", &n.to_string(), b"v"))));
        let send_others = || {
            others
                .iter()
                .for_each(|write| drop(enqueue(&shards, write.clone())));
        };
        std::thread::scope(|scope| drop(scope.spawn(send_others)));
        while batches.recv().await.unwrap().owner == flooded {}
        let with_the_first = std::iter::from_fn(|| batches.try_recv().ok());
        assert_eq!(
            with_the_first
                .filter(|batch| batch.owner != flooded)
                .count(),
            others.len() - 1
        );
        let handled = 2_000 - shards.waiting().0;
        assert!(
            handled <= HOPS_MAX * SHARD_YIELD_MESSAGES,
            "the other shards waited for {handled} writes"
        );
    };
    System::new().block_on(async { actix_rt::spawn(client).await.unwrap() });
}

/// Starts the shards on a thread that does nothing until the sender is dropped, and fills the queue
/// of one.
fn start_with_full_queue() -> (Shards, Arbiter, std::sync::mpsc::SyncSender<()>) {
    let thread = Arbiter::new();
    let (go_on, is_over) = std::sync::mpsc::sync_channel(0);
    thread.spawn_fn(move || while is_over.recv().is_ok() {});
    go_on.send(()).unwrap();
    let threads = vec![thread.handle()];
    let (shards, _) = start_with(memory_store(Epoch(1)), |parts| ShardParts {
        threads,
        ..parts
    });
    let fill = || {
        shards
            .queue(index())
            .try_send(Box::new(ShardRequest::Unsubscribe(PollId(u64::MAX))))
    };
    assert_eq!(
        std::iter::from_fn(|| fill().ok()).count(),
        SHARD_REQUESTS_MAX
    );
    (shards, thread, go_on)
}

#[test]
fn a_full_queue_refuses_a_write_and_lets_a_poller_wait() {
    System::new().block_on(async {
        let (shards, _thread, go_on) = start_with_full_queue();
        let write = write_to("p", "k", b"v");
        let mut poller = Box::pin(shards.subscribe(Watched::Item(write.key())));
        assert!(poller.as_mut().now_or_never().is_none());
        assert_eq!(shards.waiting(), (SHARD_REQUESTS_MAX, SHARD_REQUESTS_MAX));
        assert_eq!(
            shards
                .write(index(), Arc::new(vec![write]), sole_plan())
                .await,
            Err(WriteError::Overloaded)
        );
        drop(go_on);
        assert!(poller.await.is_ok());
    });
}

#[test]
fn a_shard_that_stops_fails_the_requests_that_wait() {
    System::new().block_on(async {
        let (shards, thread, go_on) = start_with_full_queue();
        let write = write_to("p", "k", b"v");
        let queued = enqueue(&shards, write_to("other", "k", b"v"));
        let mut poller = Box::pin(shards.subscribe(Watched::Item(write.key())));
        assert!(poller.as_mut().now_or_never().is_none());
        thread.stop();
        drop(go_on);
        thread.join().unwrap();
        assert!(matches!(poller.await, Err(PollError::Stopping)));
        assert!(queued.await.is_err());
        assert_eq!(
            shards
                .write(index(), Arc::new(vec![write]), sole_plan())
                .await,
            Err(WriteError::Stopping)
        );
    });
}

/// A batch over many shards skips the dry run for such an item.
#[test]
fn an_item_needs_no_dry_run_until_it_has_a_row() {
    System::new().block_on(async {
        let (shards, mut batches) = start(ShardLimits::default());
        let write = write_to("p", "k", b"v");
        let _answered = enqueue(&shards, write.clone());
        let batch = batches.recv().await.unwrap();
        let part = |write: &ItemWrite| BatchPart {
            shard: write.partition.shard(),
            writes: Arc::new(vec![write.clone()]),
        };
        assert_eq!(shards.can_skip_check(&[&part(&write)]).await, [true]);
        shards.store().commit(&mut batch.writes.iter()).unwrap();
        let other = write_to("p", "other", b"v");
        assert_eq!(
            shards.can_skip_check(&[&part(&write), &part(&other)]).await,
            [false, true]
        );
        let quotas = Arc::new(|_| Some(Quota::default()));
        let (shards, _) = start_with(memory_store(Epoch(1)), |parts| ShardParts {
            quotas,
            ..parts
        });
        assert_eq!(
            shards.can_skip_check(&[&part(&other)]).await,
            [false],
            "the bucket has a quota"
        );
    });
}
