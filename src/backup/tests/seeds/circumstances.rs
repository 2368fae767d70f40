//! The parameters that a seed chooses once for its whole run.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::time::Duration;
use troupe_base::knob::Knob;
use troupe_base::limits::{PAGE_ITEMS_MAX, PARTITION_KEY_BYTES_MAX};
use troupe_test_fakes::effort::tried;

#[derive(Debug)]
pub(super) struct Circumstances {
    pub(super) steps: usize,
    /// Whether the repository is a folder, and not a store of objects such as S3.
    pub(super) is_folder: bool,
    /// Whether the first backup is encrypted. Otherwise a later one may be.
    pub(super) begins_with_a_key: bool,
    /// The time of each request to a store of objects.
    pub(super) latency: Duration,
    /// The nodes of the cluster that is backed up, and of the other one. Three hold each shard.
    pub(super) nodes: [u8; 2],
    /// How many buckets it has at first.
    pub(super) buckets: usize,
    /// How many access keys it has at most.
    pub(super) keys: usize,
    /// The most siblings that one change leaves in an item.
    pub(super) siblings_max: usize,
    pub(super) bulk: Option<Bulk>,
    /// Some are prefixes of others. [`CROWDED`] gets the most items.
    pub(super) partitions: [String; 5],
    /// A number completes it to a sort key.
    pub(super) sort_prefix: String,
    /// The engine's lowered limits, with which a few items fill several pages.
    pub(super) knobs: BTreeMap<Knob, usize>,
    /// A node's answer ends after so many partitions, pages or items, as if they were large.
    pub(super) answer_max: usize,
    /// A node loses one of so many answers.
    pub(super) lost_one_in: u32,
}

/// The place in [`Circumstances::partitions`] of the one that is large enough to be split.
pub(super) const CROWDED: usize = 3;

/// Data that exceeds the limits which no knob lowers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Bulk {
    /// So many items in one partition: more than a page, a request and the list of a plan hold.
    Items(usize),
    /// So many partitions, whose keys fill more than a page of the index.
    Partitions(usize),
    /// So many values that each exceed a page, and together a message.
    LargeValues(usize),
}

impl Circumstances {
    /// Those that matter most go round in periods of different lengths, so that a few seeds have
    /// each. A thousand partitions take so long that only a whole run reaches them.
    pub(super) fn draw(seed: u64) -> Circumstances {
        let rng = &mut StdRng::seed_from_u64(seed);
        let many = PAGE_ITEMS_MAX + rng.random_range(50..tried(1200, 100));
        let bulk = match seed % 11 {
            3 => Some(Bulk::LargeValues(rng.random_range(12..16))),
            4 => Some(Bulk::Items(many)),
            10 => Some(Bulk::Partitions(many)),
            _ => None,
        };

        let nodes = match seed % 5 {
            2 => [pick(rng, &[3, 3, 4]), 1],
            _ => [1, pick(rng, tried(&[1, 1, 3], &[1; 3]))],
        };

        let long = ["a", "b", "c"].map(|it| it.repeat(PARTITION_KEY_BYTES_MAX / 3));
        let alphabets = [
            ["a", "b", "c"],
            ["é", "\u{10ffff}", "\u{1}"],
            long.each_ref().map(String::as_str),
        ];
        let sort_prefixes = ["s", "", "\u{10ffff}", &"s".repeat(1020)];
        // Each long key makes a chunk of its own, and a thousand of those would take long.
        let kinds = if bulk.is_some() { 2 } else { 4 };
        let [a, b, c] = pick(rng, &alphabets[..kinds.min(3)]);
        let partitions = [&[a][..], &[a, b], &[a, b, c], &[b], &[b, a]].map(<[&str]>::concat);

        let mut knobs = BTreeMap::new();
        let mut answer_max = usize::MAX;
        if bulk.is_none() {
            for knob in [Knob::PageItems, Knob::IndexPageRows, Knob::ChangeLogScan] {
                knobs.extend(pick(rng, &[None, Some(1), Some(2), Some(5)]).map(|it| (knob, it)));
            }
            answer_max = pick(rng, &[usize::MAX, 1, 2, 5]);
        }

        Circumstances {
            steps: match bulk {
                Some(_) => tried(30, 5),
                None if nodes[0] > 1 => tried(50, 10),
                None => tried(70, 32),
            },
            is_folder: seed % 2 == 1,
            begins_with_a_key: seed % 8 < 5,
            latency: Duration::from_millis(pick(rng, &[1, 4, 15])),
            nodes,
            buckets: if bulk.is_some() {
                1
            } else {
                pick(rng, &[1, 2, 2, 3, 6])
            },
            keys: [3, 7, 2, 1][seed as usize % 4],
            siblings_max: [20, 2, 5][seed as usize % 3],
            bulk,
            partitions,
            sort_prefix: pick(rng, &sort_prefixes[..kinds]).to_owned(),
            knobs,
            answer_max,
            lost_one_in: pick(rng, &[25, 100, u32::MAX]),
        }
    }
}

fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(rng).unwrap()
}
