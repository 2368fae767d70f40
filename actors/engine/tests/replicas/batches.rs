//! A seeded test of reads of several ranges while a client writes batches, on real engines with
//! paused time. No read may return a part of a batch, or an older batch than a read that ended
//! before it began.

use crate::queues::simulate;
use futures_util::future::{join, join_all};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::ids::SortKey;
use troupe_base::limits::DELETED_RUN_ROWS_MIN;
use troupe_causality::{Context, Item, Value};
use troupe_in_memory_cluster::{Cluster, partition, texts};
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::{PageBudget, PageLimits, Selection};
use troupe_shard::ItemWrite;
use troupe_store::range::KeyRange;
use troupe_test_fakes::effort::tried;

const SEEDS: u64 = 4;

/// Enough for the deleted jobs to form a run that listings skip.
const BATCHES: usize = 2 * DELETED_RUN_ROWS_MIN;

const WHOLE: &str = "a read shows one batch";
const MONOTONIC: &str = "a read shows no older batch than an earlier read";

struct Run {
    cluster: Cluster,
    random: RefCell<StdRng>,
    /// The newest batch that a read has returned.
    newest: Cell<usize>,
    is_over: Cell<bool>,
    broken: RefCell<BTreeSet<&'static str>>,
}

/// Returns the promises that the run breaks.
fn run(replicas: u8, seed: u64) -> BTreeSet<&'static str> {
    simulate(replicas, async move |cluster| {
        let random = StdRng::seed_from_u64(seed).into();
        let broken = RefCell::default();
        let run = Run {
            cluster,
            random,
            newest: Cell::new(0),
            is_over: Cell::new(false),
            broken,
        };
        for number in 0..3 {
            let written = run
                .cluster
                .write(0, &format!("filler{number}"), Context::empty(), "")
                .await;
            written.expect("all replicas are up");
        }
        run.write_batch(0).await;
        let readers = (0..run.cluster.nodes.len()).map(|node| run.keep_reading(node));
        join(join_all(readers), run.keep_writing()).await;
        assert!(
            run.newest.get() >= BATCHES / 2,
            "the readers saw few batches"
        );
        run.broken.take()
    })
}

impl Run {
    fn draw(&self, bound_ms: u64) -> Duration {
        Duration::from_millis(self.random.borrow_mut().random_range(0..bound_ms))
    }

    /// Gives `first` and `last` the batch's number, and replaces the previous job by one with that
    /// number.
    async fn write_batch(&self, number: usize) {
        let write = |key: &str, value| ItemWrite {
            partition: partition("pk"),
            sort_key: SortKey::new(key).expect("it is short"),
            context: self.cluster.held_of(0, "pk", key).token_context(),
            value,
        };
        let keys = ["first", "last", &format!("job{number:03}")];
        let mut writes = keys
            .map(|key| write(key, Value::Bytes(number.to_string().into_bytes().into())))
            .to_vec();
        writes.extend(
            number
                .checked_sub(1)
                .map(|done| write(&format!("job{done:03}"), Value::Tombstone)),
        );
        let replicas = &self.cluster.nodes[0].replicas;
        let shard = partition("pk").shard();
        replicas
            .write(&self.cluster.layout, shard, Arc::new(writes))
            .await
            .expect("all replicas are up");
    }

    /// The writer's messages take longer than the others, so that reads find the replicas
    /// different.
    async fn keep_writing(&self) {
        let nodes = &self.cluster.nodes;
        for number in 1..=BATCHES {
            for (from, to) in
                (0..nodes.len()).flat_map(|from| (0..nodes.len()).map(move |to| (from, to)))
            {
                let delay = self.draw(if from == 0 { 12 } else { 3 });
                self.cluster
                    .network
                    .delay(nodes[from].id, nodes[to].id, delay);
            }
            join(
                self.write_batch(number),
                sleep(self.draw(4) + Duration::from_millis(1)),
            )
            .await;
        }
        self.is_over.set(true);
    }

    async fn keep_reading(&self, node: usize) {
        while !self.is_over.get() {
            sleep(self.draw(6) + Duration::from_millis(1)).await;
            let before = self.newest.get();
            let numbers = self.read(node).await;
            if numbers.len() != 3 || numbers.iter().any(|number| *number != numbers[0]) {
                self.broken.borrow_mut().insert(WHOLE);
            } else if numbers[0] < before {
                self.broken.borrow_mut().insert(MONOTONIC);
            }
            self.newest
                .set(numbers.into_iter().fold(self.newest.get(), usize::max));
        }
    }

    /// The numbers in the three items of a batch. The second query's filter passes nothing, so its
    /// first page is too short.
    async fn read(&self, node: usize) -> Vec<usize> {
        let query = |prefix, conflicts_only, limit| {
            let filter = ItemFilter {
                conflicts_only,
                ..ItemFilter::default()
            };
            ItemsReader::new(Selection::Range(KeyRange::prefix(prefix)), filter, limit)
        };
        let mut readers = [
            query("first", false, None),
            query("filler", true, Some(1)),
            query("job", false, Some(2)),
            query("last", false, None),
        ];
        let limits = PageLimits::default();
        let mut numbers = Vec::new();
        let mut rest = &mut readers[..];
        let mut emit = |_, _: &str, item: &Item<'_>| {
            numbers.extend(
                texts(item)
                    .iter()
                    .map(|text| text.parse::<usize>().expect("a number")),
            );
        };
        while !rest.is_empty() {
            let replicas = &self.cluster.nodes[node].replicas;
            let budget = &mut PageBudget::new(limits);
            let read = replicas
                .read_ranges(&partition("pk"), rest, limits, budget, &mut emit)
                .await;
            let ended = read
                .expect("a quorum")
                .into_iter()
                .filter(|progress| *progress != ReadProgress::More);
            rest = &mut rest[ended.count()..];
        }
        numbers
    }
}

#[test]
fn the_queries_of_a_partition_show_whole_batches_and_never_an_older_one() {
    for (replicas, seed) in tried(1..=3, 3..=3)
        .flat_map(|replicas| (0..tried(SEEDS, 1)).map(move |seed| (replicas, seed)))
    {
        assert_eq!(
            run(replicas, seed),
            BTreeSet::new(),
            "{replicas} replicas, seed {seed}"
        );
    }
}
