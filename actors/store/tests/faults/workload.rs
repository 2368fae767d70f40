//! A node's store with rows in all keyspaces, and the model of what it must contain.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use troupe_base::ids::{ShardIndex, SortKey, WriterId};
use troupe_causality::{Context, Dot, Expiry, Item, Timeline, Value};
use troupe_store::idempotency::{self, IdempotencyRecords, IdempotencyState, TransactionId};
use troupe_store::journalled::{Durability, NodeStore, StoreOptions};
use troupe_store::lmdb::{LmdbOptions, LmdbTree};
use troupe_store::rows::{Keyspace, RowView};
use troupe_store::{Epoch, SequenceNumber, ShardMeta, Snapshot, Store, StoreError, Write};
use troupe_test_fakes::model::{key, partition};
use troupe_test_fakes::random::Random;
use troupe_test_fakes::store::{MemoryStore, memory_store};

/// The keyspaces whose rows follow from the items, whatever the order of the writes.
const DERIVED: [Keyspace; 7] = [
    Keyspace::Items,
    Keyspace::Values,
    Keyspace::Partitions,
    Keyspace::Names,
    Keyspace::Unlisted,
    Keyspace::Expiries,
    Keyspace::PartitionExpiries,
];

pub(crate) fn options(epoch: u64) -> StoreOptions {
    StoreOptions {
        map_size: 256 << 20,
        durability: Durability::Strict,
        journal_bytes_max: 1 << 20,
        fresh_epoch: Epoch(epoch),
        may_resume_epoch: true,
    }
}

pub(crate) fn file(home: &Path, name: &str) -> PathBuf {
    home.join("store/db").join(name)
}

/// Creates a store with pages of `page_bytes` in `home`.
pub(crate) fn new_store(home: &Path, page_bytes: usize) -> NodeStore {
    let tree = LmdbOptions {
        map_size: 1 << 20,
        fresh_epoch: Epoch(1),
    };
    LmdbTree::open_with_page_size(&home.join("store/db"), &tree, Some(page_bytes)).unwrap();
    let store = NodeStore::open_in(home, &options(1)).unwrap();
    store.timelines().begin(Timeline::new(1));
    store
}

/// Everything that a store has acknowledged.
#[derive(Clone, Default)]
pub(crate) struct Acknowledged {
    /// By partition key and sort key.
    pub(crate) items: BTreeMap<(String, String), (SequenceNumber, Item<'static>)>,
    metadata: BTreeMap<ShardIndex, ShardMeta>,
    registers: BTreeMap<ShardIndex, Vec<u8>>,
    idempotency_records: Vec<(ShardIndex, TransactionId)>,
    control: BTreeMap<Vec<u8>, Vec<u8>>,
    time: u64,
}

/// What a salvaged store lacks.
#[derive(Debug)]
pub(crate) struct Missing {
    pub(crate) items: Vec<(String, String)>,
    /// The number of items in marked shards whose context lacks the old shard clock.
    pub(crate) contexts: usize,
    pub(crate) marked_shards: BTreeSet<ShardIndex>,
}

impl Acknowledged {
    /// Commits `count` random changes of items, and other rows of their shards. Returns whether the
    /// store has acknowledged them.
    pub(crate) fn write(&mut self, store: &NodeStore, count: usize, random: &mut Random) -> bool {
        let mut after = self.clone();
        let mut writes = Vec::new();
        for _ in 0..count {
            let name = match random.below(3) {
                0 => format!("user{}", random.below(300)),
                _ => format!("notes{}", random.below(8)),
            };
            if random.percent(25) {
                writes.extend(after.change_shard(partition(&name).shard(), random));
            }
            writes.push(after.change_item(name, random));
        }
        writes.push(after.change_control(random));

        let committed = store.commit(&mut writes.iter());
        match &committed {
            Ok(()) => *self = after,
            Err(error) => assert!(error.damage().is_some(), "{error}"),
        }
        committed.is_ok()
    }

    /// Reads every item. Returns the number of reads that have failed.
    pub(crate) fn read(&self, store: &NodeStore) -> usize {
        let snapshot = store.snapshot().unwrap();
        let failed = self.items.iter().filter(|((name, sort_key), (_, item))| {
            let found = snapshot.item(&key(name, sort_key));
            assert!(
                found
                    .as_ref()
                    .map_or(true, |found| found.as_ref() == Some(item))
            );
            found.is_err()
        });
        failed.count()
    }

    /// Checks that a salvaged store has everything except rows of shards that are marked, and that
    /// its derived rows are those of a store that has never held the missing items.
    pub(crate) fn check_salvaged(&self, store: &NodeStore) -> Missing {
        let snapshot = store.snapshot().unwrap();
        let is_marked =
            |shard| matches!(snapshot.shard_meta(shard), Err(StoreError::Corrupt { .. }));
        let mut missing = Missing {
            items: Vec::new(),
            contexts: 0,
            marked_shards: ShardIndex::all()
                .filter(|shard| is_marked(*shard))
                .collect(),
        };

        let mut survivors = Vec::new();
        for ((name, sort_key), (changed, item)) in &self.items {
            let Some(found) = snapshot.stored_item(&key(name, sort_key)).unwrap() else {
                assert!(
                    is_marked(partition(name).shard()),
                    "{name} {sort_key} is lost unnoticed"
                );
                missing.items.push((name.clone(), sort_key.clone()));
                continue;
            };

            // A marked shard has no clock, so its items must record what they have overwritten.
            let shard = partition(name).shard();
            let mut filled = item.clone();
            if let Some(meta) = self.metadata.get(&shard).filter(|_| is_marked(shard)) {
                filled.fill(&meta.clock);
            }
            missing.contexts += usize::from(found.item != filled);
            let item = if found.item == filled { &filled } else { item };
            assert!(
                (found.changed, &found.item) == (*changed, item),
                "{name} {sort_key}"
            );
            let sort_key = SortKey::new(sort_key).unwrap();
            survivors.push(Write::put_item(
                partition(name),
                sort_key,
                *changed,
                &Item::empty(),
                item,
            ));
        }
        let expected = memory_store(Epoch(1));
        expected.commit(&mut survivors.iter()).unwrap();
        assert_same_derived_rows(store, &expected);

        for (shard, meta) in self
            .metadata
            .iter()
            .filter(|(shard, _)| !is_marked(**shard))
        {
            assert_eq!(snapshot.shard_meta(*shard).unwrap().as_ref(), Some(meta));
            assert_eq!(
                snapshot.register(*shard).unwrap(),
                Some(&self.registers[shard][..])
            );
        }
        for (shard, id) in self
            .idempotency_records
            .iter()
            .filter(|(shard, _)| !is_marked(*shard))
        {
            let result = idempotency::lookup(&snapshot, *shard, *id).unwrap();
            assert!(
                matches!(result, IdempotencyState::Recorded(_)),
                "{result:?}"
            );
        }
        assert_eq!(
            snapshot.control().unwrap(),
            Vec::from_iter(self.control.clone())
        );
        missing
    }

    /// Checks that each item is right, or belongs to a shard that is marked. A marked shard may have
    /// an outdated item, which the merge with another replica replaces.
    pub(crate) fn check_salvaged_or_marked(&self, store: &NodeStore) {
        let snapshot = store.snapshot().unwrap();
        for ((name, sort_key), (_, item)) in &self.items {
            let is_right = snapshot.item(&key(name, sort_key)).unwrap().as_ref() == Some(item);
            let is_marked = snapshot.shard_meta(partition(name).shard()).is_err();
            assert!(is_right || is_marked, "{name} {sort_key}");
        }
    }

    fn change_item(&mut self, name: String, random: &mut Random) -> Write {
        let sort_key = format!(
            "{:04}",
            random.below(if name.starts_with("user") { 3 } else { 400 })
        );
        let at = (name, sort_key);
        let old = self.items.get(&at).map_or_default(|(_, item)| item.clone());
        self.time += 1;

        let bytes =
            vec![self.time as u8; *random.pick(&[5, 40, 100, 100, 300, 300, 300, 2500, 9000])];
        let value = match random.below(10) {
            0 | 1 => Value::Tombstone,
            2 => Value::Expiring(
                bytes.into(),
                Expiry::at_ms(1 << 41 | self.time << 10).unwrap(),
            ),
            _ => Value::Bytes(bytes.into()),
        };
        let seen = if random.percent(80) {
            old.token_context()
        } else {
            Context::empty()
        };
        let dot = Dot {
            writer: WriterId(7),
            time: self.time,
        };
        let mut new = old.clone();
        new.write(dot, &seen, value);

        let changed = SequenceNumber(self.time);
        let write = Write::put_item(
            partition(&at.0),
            SortKey::new(&at.1).unwrap(),
            changed,
            &old,
            &new,
        );
        self.items.insert(at, (changed, new));
        write
    }

    fn change_shard(&mut self, shard: ShardIndex, random: &mut Random) -> [Write; 3] {
        let mut meta = ShardMeta::new(Epoch(1), vec![WriterId(random.next())], self.time);
        meta.clock.raise(WriterId(8), self.time);
        let register = vec![random.next() as u8; 100];
        let id = TransactionId {
            time_ms: self.time,
            hash: [1; 16],
        };
        self.metadata.insert(shard, meta.clone());
        self.registers.insert(shard, register.clone());
        self.idempotency_records.push((shard, id));

        let added = IdempotencyRecords {
            recorded: vec![(id, vec![1; 50].into())],
            ..IdempotencyRecords::default()
        };
        [
            Write::PutShardMeta { shard, meta },
            Write::PutRegister {
                shard,
                register,
                grows: true,
            },
            Write::IdempotencyRecords {
                shard,
                added,
                purged: Vec::new(),
                grows: true,
            },
        ]
    }

    fn change_control(&mut self, random: &mut Random) -> Write {
        let key = vec![random.next() as u8];
        let value = vec![random.next() as u8; 400];
        self.control.insert(key.clone(), value.clone());
        Write::PutControl {
            key,
            value,
            grows: true,
        }
    }
}

fn assert_same_derived_rows(store: &NodeStore, expected: &MemoryStore) {
    let all = || (std::ops::Bound::Unbounded, std::ops::Bound::Unbounded);
    let found_view = store.snapshot().unwrap();
    let expected_view = expected.snapshot().unwrap();
    for keyspace in DERIVED {
        let found = found_view.range(keyspace, all(), false).unwrap();
        let expected = expected_view.range(keyspace, all(), false).unwrap();
        assert!(
            found.map(Result::unwrap).eq(expected.map(Result::unwrap)),
            "{keyspace:?}"
        );
    }
    for shard in ShardIndex::all() {
        assert_eq!(
            store.digests().shard(shard),
            expected.digests().shard(shard)
        );
    }
}
