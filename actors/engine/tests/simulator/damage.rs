//! Chooses random ranges of a tree that become unreadable, and runs the production salvage on the
//! damaged tree.

use crate::clients;
use crate::replica::READABLE;
use crate::run::Run;
use std::collections::BTreeSet;
use std::ops::Bound::Unbounded;
use troupe_base::ids::ShardIndex;
use troupe_store::rows::{Keyspace, RowChange, RowView};
use troupe_store::salvage::{self, Gap, SalvageError};
use troupe_store::tree::Tree;
use troupe_store::{Epoch, Snapshot};
use troupe_test_fakes::disk::damage::contains;
use troupe_test_fakes::disk::journal::DiskJournal;
use troupe_test_fakes::random::Random;
use troupe_test_fakes::store::{Image, MemoryTree};

/// The result of a salvage.
pub(crate) struct Salvaged {
    pub(crate) tree: Image,
    /// The shards that are marked as having lost data.
    pub(crate) marked: BTreeSet<ShardIndex>,
}

/// Draws adjacent rows of one keyspace, from a single row to all of them. Like a page, the range
/// also covers the absent keys up to the next row. `None` if the tree is empty.
pub(crate) fn draw_gap(tree: &Image, random: &mut Random) -> Option<Gap> {
    // Most pages of a real store hold items.
    let mut keyspaces = [
        &Keyspace::ALL[..],
        &[Keyspace::Items; 10],
        &[Keyspace::IdempotencyRecords],
    ]
    .concat();
    keyspaces.retain(|keyspace| !keys(tree, *keyspace).is_empty());
    if keyspaces.is_empty() {
        return None;
    }

    let keyspace = *random.pick(&keyspaces);
    let keys = keys(tree, keyspace);
    let first = random.below(keys.len());
    let rows_max = *random.pick(&[1, 4, keys.len()]);
    let end = first + 1 + random.below(rows_max);
    Some(Gap {
        keyspace,
        low: if first == 0 {
            Vec::new()
        } else {
            keys[first].clone()
        },
        high: keys.get(end).cloned(),
    })
}

/// Salvages the readable rows of `tree`, and the records of `journal`.
pub(crate) fn salvage(
    run: &Run,
    tree: &Image,
    gaps: &[Gap],
    journal: &DiskJournal,
) -> Result<Salvaged, SalvageError> {
    let source = MemoryTree::from_image(tree.clone(), Epoch(0));
    for gap in gaps {
        let mut lost = keys(tree, gap.keyspace);
        lost.retain(|key| contains(gap, gap.keyspace, key));
        remove(&source, gap.keyspace, &lost);
    }

    let destination = MemoryTree::new(Epoch(0));
    salvage::copy(source.view()?, gaps, Some(journal), &destination)?;

    let view = destination.view().expect(READABLE);
    let is_marked = |shard: &ShardIndex| view.shard_meta(*shard).is_err();
    let mut marked: BTreeSet<_> = ShardIndex::all().filter(is_marked).collect();

    // A gap may span shards that the run does not use. They are empty, and would never recover,
    // because background work skips them.
    if !run.plan.maintains_all_shards {
        let used = clients::shards();
        let key = |shard: &ShardIndex| (shard.index() as u16).to_be_bytes().to_vec();
        let unused: Vec<_> = marked.difference(&used).map(key).collect();
        remove(&destination, Keyspace::Shards, &unused);
        marked.retain(|shard| used.contains(shard));
    }

    Ok(Salvaged {
        tree: destination.image(),
        marked,
    })
}

fn keys(tree: &Image, keyspace: Keyspace) -> Vec<Vec<u8>> {
    let view = MemoryTree::from_image(tree.clone(), Epoch(0))
        .view()
        .expect(READABLE);
    let rows = view
        .range(keyspace, (Unbounded, Unbounded), false)
        .expect(READABLE);
    rows.map(|row| row.expect(READABLE).0.to_vec()).collect()
}

fn remove(tree: &MemoryTree, keyspace: Keyspace, keys: &[Vec<u8>]) {
    let mut removals = keys.iter().map(|key| RowChange {
        keyspace,
        key,
        value: None,
    });
    tree.apply(&mut removals)
        .expect("a tree in memory has space");
}
