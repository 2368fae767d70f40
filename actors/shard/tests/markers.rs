//! Tests of which rows a replica returns to a reader that resumes from a marker.

use super::*;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::WriterId;
use troupe_causality::SeenMarker;
use troupe_store::StoredItem;
use troupe_store::range::KeyRange;

const THEIRS: WriterId = WriterId(77);

/// A replica and its disk, which commits every batch at once.
#[derive(Clone)]
struct Replica {
    core: ShardCore,
    rows: BTreeMap<String, StoredItem<'static>>,
    /// Every state that a row ever had.
    history: Vec<(String, StoredItem<'static>)>,
    meta: Option<ShardMeta>,
    epoch: u64,
}

impl Replica {
    fn new() -> Replica {
        let rows = BTreeMap::new();
        let history = Vec::new();
        let meta = None;
        Replica {
            core: open(None, 1),
            rows,
            history,
            meta,
            epoch: 1,
        }
    }

    /// Restarts the replica, cleanly if the epoch is the same.
    fn restart(&mut self, epoch: u64) {
        self.epoch = epoch;
        self.core = open(self.meta.clone(), epoch);
    }

    fn write(&mut self, key: &str) {
        self.write_at(NOW, key);
    }

    fn write_at(&mut self, now: WallMs, key: &str) {
        let stored = self.rows.get(key).map(|stored| stored.item.clone());
        let context = stored
            .as_ref()
            .map_or(Context::empty(), Item::token_context);
        let effects = self
            .core
            .feed(now, write(0, key, &context, b"v", stored.as_ref()));
        self.commit(effects);
    }

    /// Merges another replica's state of an item.
    fn merge(&mut self, key: &str, item: &Item<'_>) {
        let ItemWrite {
            partition,
            sort_key,
            ..
        } = write(0, key, &Context::empty(), b"", None).writes.remove(0);
        let state = ItemState::new(partition, sort_key, item.encode().into()).unwrap();
        let states = States::new(Context::empty(), vec![state]);
        let stored = self.rows.get(key).cloned();
        let staged = self
            .core
            .stage_merge(NOW, &states, &mut |_| Ok(stored.clone()))
            .unwrap();
        let effects = self.core.step(Event::Submit {
            request: RequestId(0),
            staged,
        });
        self.commit(effects);
    }

    fn commit(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            let Effect::Persist { batch, writes, .. } = effect else {
                continue;
            };
            for write in writes {
                match write {
                    Write::PutItem { sort_key, row, .. } => {
                        let item = Item::decode(&row.item()).unwrap().into_owned();
                        let stored = StoredItem {
                            changed: row.changed(),
                            item,
                        };
                        self.history
                            .push((sort_key.as_str().to_owned(), stored.clone()));
                        self.rows.insert(sort_key.as_str().to_owned(), stored);
                    }
                    Write::PutShardMeta { meta, .. } => self.meta = Some(meta),
                    Write::RemoveItem { .. }
                    | Write::PutRegister { .. }
                    | Write::IdempotencyRecords { .. }
                    | Write::PutControl { .. }
                    | Write::EmptyChange
                    | Write::PutAdoptedHistory(_)
                    | Write::RaiseFormat(_)
                    | Write::Recount { .. } => {
                        panic!("nothing is removed")
                    }
                }
            }
            self.core.step(persisted(batch.0));
        }
    }

    /// The keys that a reader receives, whether that is the whole range, and the next marker.
    fn read(&self, marker: &SeenMarker) -> (Vec<String>, bool, SeenMarker) {
        let partition = Partition::new(BucketId([1; 32]), PartitionKey::new("p").unwrap()).hash;
        let Changes {
            marker,
            since,
            unseen,
        } = self
            .core
            .changes(NOW, partition, &KeyRange::all(), marker)
            .unwrap();
        let is_returned =
            |stored: &StoredItem<'_>| unseen.is_none_or(|unseen| unseen.is_unseen(stored.changed));
        let rows = self.rows.iter().filter(|(_, stored)| is_returned(stored));
        let rows: Vec<String> = rows.map(|(key, _)| key.clone()).collect();
        if let Since::Recent(keys) = &since {
            assert_eq!(
                keys.iter().map(SortKey::as_str).collect::<Vec<_>>(),
                rows,
                "the rows say the same"
            );
        }
        (rows, since == Since::Everything, marker)
    }

    fn marker(&self) -> SeenMarker {
        self.read(&SeenMarker::default()).2
    }

    fn keys(&self, marker: &SeenMarker) -> Vec<String> {
        self.read(marker).0
    }
}

/// A shard that remembers two commits.
fn open(meta: Option<ShardMeta>, epoch: u64) -> ShardCore {
    let limits = ShardLimits {
        recent_changes_max: 2,
        ..ShardLimits::default()
    };
    ShardCore::open(index(), NODE, meta, Epoch(epoch), limits, FENCE, [7; 32])
}

fn theirs(time: u64) -> Item<'static> {
    let mut item = Item::empty();
    item.write(
        Dot {
            writer: THEIRS,
            time,
        },
        &Context::empty(),
        Value::Bytes(b"t".as_slice().into()),
    );
    item
}

/// Pushes earlier keys out of the shard's recent changes.
fn overflow_recent_changes(replica: &mut Replica) {
    ["x", "y", "z"]
        .into_iter()
        .for_each(|key| replica.write(key));
}

#[test]
fn a_merge_that_only_removes_a_value_is_reported_to_a_marker_that_lags() {
    let mut replica = Replica::new();
    replica.write("k");
    let mine = replica.rows["k"].item.token_context();
    replica.merge("k", &theirs(5));
    let marker = replica.marker();
    let mut removed = Item::empty();
    removed.write(
        Dot {
            writer: THEIRS,
            time: 5,
        },
        &mine,
        Value::Bytes(b"t".as_slice().into()),
    );
    replica.merge("k", &removed);
    assert_eq!(replica.rows["k"].item.sibling_count(), 1);
    overflow_recent_changes(&mut replica);
    assert_eq!(replica.keys(&marker), ["k", "x", "y", "z"]);
}

#[test]
fn a_merged_item_that_was_seen_is_not_reported_again() {
    let mut replica = Replica::new();
    replica.merge("k", &theirs(1 << 60));
    let marker = replica.marker();
    overflow_recent_changes(&mut replica);
    assert_eq!(
        replica.keys(&marker),
        ["x", "y", "z"],
        "their dots are no serial numbers of this replica"
    );
    replica.merge("k", &theirs(1 << 60));
    assert_eq!(replica.keys(&marker), ["x", "y", "z"], "nothing changed");
}

#[test]
fn a_restart_within_an_epoch_keeps_the_sequence_number_of_a_marker() {
    let mut replica = Replica::new();
    replica.write("a");
    let marker = replica.marker();
    replica.merge("b", &theirs(1));
    replica.restart(1);
    assert_eq!(
        replica.read(&marker),
        (vec!["b".to_owned()], false, replica.marker())
    );
    replica.write("c");
    assert_eq!(replica.keys(&marker), ["b", "c"]);
}

#[test]
fn a_new_epoch_accepts_the_markers_of_all_earlier_ones() {
    let mut replica = Replica::new();
    replica.write("a");
    let marker = replica.marker();
    replica.merge("b", &theirs(1));
    replica.restart(2);
    assert_eq!(replica.keys(&marker), ["b"]);
    replica.write("c");
    assert_eq!(
        replica.read(&marker),
        (
            vec!["b".to_owned(), "c".to_owned()],
            false,
            replica.marker()
        )
    );
    replica.restart(3);
    assert_eq!(replica.keys(&marker), ["b", "c"]);
}

#[test]
fn a_marker_counts_in_an_older_image_as_far_as_the_image_reaches() {
    let mut replica = Replica::new();
    replica.write("a");
    let mut image = replica.clone();
    // Past the watermark of the image.
    let watermark = WallMs(NOW.0 + troupe_base::limits::WATERMARK_STEP_MS);
    for _ in 0..3 {
        replica.write_at(watermark, "lost");
    }
    let marker = replica.marker();
    image.restart(2);
    assert_eq!(image.keys(&marker), [""; 0]);
    image.merge("b", &theirs(1));
    assert!(
        image.rows["b"].changed.0 <= marker.seen[0].1,
        "the serial number was another row's before"
    );
    assert_eq!(image.keys(&marker), ["b"]);
    image.restart(3);
    assert_eq!(image.keys(&marker), ["b"]);
}

#[test]
fn a_sequence_number_of_one_replica_means_nothing_at_another() {
    let mut replica = Replica::new();
    replica.write("a");
    let marker = SeenMarker {
        seen: vec![(THEIRS, NOW.0 + 1_000)],
    };
    assert_eq!(replica.keys(&marker), ["a"]);
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Write(usize),
    Merge(usize, u64),
    Restart,
    Crash,
    Image,
    Restore,
    Poll,
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        4 => (0..5_usize).prop_map(Action::Write),
        4 => (0..5_usize, 1..9_u64).prop_map(|(key, time)| Action::Merge(key, time)),
        1 => Just(Action::Restart),
        1 => Just(Action::Crash),
        1 => Just(Action::Image),
        1 => Just(Action::Restore),
        4 => Just(Action::Poll),
    ]
}

/// A reader receives each state of a row, unless it has received that state or a later one before.
/// It receives it only once, as long as the marker is known and no older image was restored.
fn check_a_reader(steps: Vec<Action>) {
    let mut replica = Replica::new();
    let mut image = replica.clone();
    let mut epoch = 1;
    let mut marker = SeenMarker::default();
    let mut copy = BTreeMap::new();
    let mut outdated = Vec::new();
    let mut was_restored = false;
    for step in steps.into_iter().chain([Action::Poll]) {
        match step {
            Action::Write(key) => replica.write(&key.to_string()),
            Action::Merge(key, time) => replica.merge(&key.to_string(), &theirs(time)),
            Action::Restart => replica.restart(replica.epoch),
            Action::Crash => {
                epoch += 1;
                replica.restart(epoch);
            }
            Action::Image => image = replica.clone(),
            Action::Restore => {
                epoch += 1;
                replica = image.clone();
                replica.restart(epoch);
                // A state that is older than one the reader has received need not be returned.
                copy.clone_from(&replica.rows);
                copy.retain(|key, stored| outdated.contains(&(key.clone(), stored.clone())));
                was_restored = true;
            }
            Action::Poll => {
                let (keys, is_everything, next) = replica.read(&marker);
                let keys: BTreeSet<String> = keys.into_iter().collect();
                for (key, stored) in &replica.rows {
                    let is_new = copy.get(key) != Some(stored);
                    assert!(keys.contains(key) || !is_new, "{key} is missed");
                    let may_repeat = is_everything || was_restored;
                    assert!(may_repeat || is_new || !keys.contains(key), "{key} again");
                }
                copy.clone_from(&replica.rows);
                outdated.extend(replica.history.clone());
                marker = next;
            }
        }
    }
}

proptest! {
    #[test]
    fn a_reader_misses_nothing_and_receives_each_change_once(steps in proptest::collection::vec(action(), 1..60)) {
        check_a_reader(steps);
    }
}

#[test]
fn a_reader_misses_no_write_between_two_merges_of_another_item() {
    check_a_reader(vec![
        Action::Merge(4, 1),
        Action::Write(0),
        Action::Write(0),
        Action::Merge(4, 2),
    ]);
}
