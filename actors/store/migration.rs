//! Opens a store of format version 11, which has no page checksums.
//!
//! The migration works in place, and needs no disk space except for `data.sums`:
//!
//! 1. [`prepare`] writes `data.sums` from the pages as they are.
//! 2. It verifies the rows by the means that version 11 had: the checksum in each row, the digest of
//!    each partition, and the rows "sums". If a check fails, the store is salvaged instead.
//! 3. The first commit to the tree applies [`raising_rows`], which ends the migration.
//!
//! Steps 1 and 2 change neither `data.mdb` nor the journal, so the old build can still open the
//! store. Both steps are therefore repeated at each start until step 3 has happened.
//!
//! ```text
//! "sums"             →  the row "applied" as it was when the sums were last written
//! "sums" ‖ group u8  →  sum u64 BE [64] of the rows of 64 shards in `shards` ‖ CRC32C u32 BE
//! "sums" ‖ ff        →  sum u64 BE of the rows in `control` ‖ CRC32C u32 BE
//! ```

use crate::journal::JournalError;
use crate::journal::disk::DiskFile;
use crate::journalled::{JournalledSnapshot, marks};
use crate::keys::environment::{self, APPLIED_KEY, FORMAT_KEY};
use crate::keys::{items, names, shards};
use crate::lmdb::databases::lock_folder;
use crate::lmdb::{self, OpenError, Remains};
use crate::memtable::Memtable;
use crate::partition::PartitionState;
use crate::rows::{Keyspace, OwnedRow, RowBounds, RowView};
use crate::salvage::{self, Gap, Losses};
use crate::segments::Segment;
use crate::{Damage, StoreError, out_of_line};
use sha2::{Digest, Sha256};
use std::ops::Bound;
use std::path::Path;
use troupe_base::format::{FormatVersion, SUPPORTED};
use troupe_base::ids::ShardIndex;
use troupe_base::limits::SHARD_COUNT;

/// The oldest format version that was released, and the only one without page checksums.
pub(crate) const WITHOUT_CHECKSUMS: FormatVersion = FormatVersion(11);

/// The name of the keyspace of idempotency records in a file that version 11 has created. LMDB
/// cannot rename a database, so the name stays until the file is compacted.
pub(crate) const FORMER_IDEMPOTENCY_NAME: &str = "outcomes";

const SUMS_KEY: &[u8] = b"sums";
const GROUP_SHARDS: usize = 64;
const CONTROL_GROUP: u8 = 0xff;

const ALL: RowBounds = (Bound::Unbounded, Bound::Unbounded);

/// Computes the page checksums of the store in `dir` and verifies its rows, if the store has format
/// version 11. Reads the whole store in that case.
///
/// # Errors
/// [`OpenError::Damaged`] if the store must be salvaged, or another [`OpenError`]. The old build
/// can still open the store after any error.
pub(crate) fn prepare(dir: &Path) -> Result<(), OpenError> {
    if !lmdb::lacks_checksums(dir) {
        return Ok(());
    }
    let _in_use = lock_folder(dir)?;
    log::info!(
        "{}: migrating the store from format version {WITHOUT_CHECKSUMS}, which reads all of it",
        dir.display()
    );
    lmdb::write_checksums_of_pages(dir, None)?;

    let remains = Remains::survey(dir)?;
    if let Some(damage) = remains.damage() {
        return Err(OpenError::damaged(dir, damage));
    }
    if !find_gaps(dir, &remains)?.is_empty() {
        let damage = Damage::new("rows of format version 11 fail their checksums");
        return Err(OpenError::damaged(dir, damage));
    }
    Ok(())
}

/// Returns the key ranges in which a store of format version 11 has damaged or hidden rows,
/// although their pages are well formed. Returns no ranges for a store of a later version.
pub(crate) fn find_gaps(dir: &Path, remains: &Remains) -> Result<Vec<Gap>, OpenError> {
    let find = || {
        if environment::read_format(&remains)? != WITHOUT_CHECKSUMS {
            return Ok(Vec::new());
        }
        let mut gaps = gaps_by_sums(&remains)?;

        // After an interrupted checkpoint, the keyspaces agree only with the journal on top.
        let journal = marks::journal_of(&remains)?.map(|header| DiskFile::open_with(dir, header));
        let journal = journal.transpose()?;
        let mut memtable = Memtable::default();
        salvage::replay(
            &remains,
            journal.as_ref(),
            &mut memtable,
            &mut Losses::default(),
        )?;
        let view = JournalledSnapshot::over_memtable(memtable, remains);

        for keyspace in [
            Keyspace::Shards,
            Keyspace::IdempotencyRecords,
            Keyspace::History,
        ] {
            for row in view.range(keyspace, ALL, false)? {
                let (key, value) = row?;
                if !salvage::is_intact(keyspace, key, value) {
                    gaps.push(Gap::of_row(keyspace, key));
                }
            }
        }
        for shard in ShardIndex::all() {
            match has_its_items(&view, shard) {
                Ok(true) => {}
                Ok(false) | Err(StoreError::Corrupt { .. }) => gaps.push(Gap::of_items(shard)),
                Err(error) => return Err(error.into()),
            }
        }
        Ok::<_, JournalError>(gaps)
    };
    find().map_err(|error| OpenError::journal(dir, error))
}

/// Returns the changes that raise a store from the version `stored` to a version that this build
/// writes. Returns no changes if `stored` is such a version.
pub(crate) fn raising_rows(stored: FormatVersion) -> Vec<OwnedRow> {
    if stored >= SUPPORTED.oldest {
        return Vec::new();
    }

    // Builds of version 12 do not know `FORMER_IDEMPOTENCY_NAME`, and would report damage.
    let raised = SUPPORTED.oldest.max(FormatVersion::V0_2);
    let mut rows = vec![OwnedRow {
        key: FORMAT_KEY.to_vec(),
        value: Some(environment::encode_format(raised).to_vec()),
    }];
    let groups = (0..(SHARD_COUNT / GROUP_SHARDS) as u8).chain([CONTROL_GROUP]);
    let obsolete = std::iter::once(SUMS_KEY.to_vec()).chain(groups.map(sums_key));
    rows.extend(obsolete.map(|key| OwnedRow { key, value: None }));
    rows
}

/// Returns whether the items of `shard` add up to the recorded states of its partitions, which lie
/// in other trees. Fails with [`StoreError::Corrupt`] if a row fails its checksum.
fn has_its_items(view: &impl RowView, shard: ShardIndex) -> Result<bool, StoreError> {
    let rows_of = |keyspace| view.range(keyspace, Segment::bounds(shard, 0..=u8::MAX), false);

    let mut recorded = PartitionState::default();
    for row in rows_of(Keyspace::Names)? {
        let (key, row) = row?;
        let hash = names::hash_of(key).ok_or_else(|| StoreError::corrupt(names::NAME, key))?;
        recorded = recorded.and(names::read_partition(view, hash, row)?.state);
    }

    let mut counted = PartitionState::default();
    for row in rows_of(Keyspace::Items)? {
        let (key, row) = row?;
        let (mut stored, references) = items::decode(key, row)?;
        out_of_line::load_values(view, key, &mut stored.item, &references)?;
        let name = items::hash_of(key).zip(items::sort_key(key));
        let (hash, sort_key) = name.ok_or_else(|| items::corrupt(key))?;
        counted = counted.and(PartitionState::of(hash, sort_key, &stored.item));
    }
    Ok(counted == recorded)
}

/// Compares the tree's rows of shards and of the control plane with the rows "sums", and returns a
/// gap for each difference. A snapshot has no sums, and a damaged sum proves nothing.
fn gaps_by_sums(tree: &impl RowView) -> Result<Vec<Gap>, StoreError> {
    let row = |key: &[u8]| tree.row(Keyspace::Environment, key);
    if row(SUMS_KEY)? != Some(row(APPLIED_KEY)?.unwrap_or_default()) {
        return Ok(Vec::new());
    }

    let mut sums = vec![0; SHARD_COUNT];
    for row in tree.range(Keyspace::Shards, ALL, false)? {
        let (key, row) = row?;
        if let Some(shard) = shards::shard_of(key) {
            let of_key = crc32c::crc32c_append(Keyspace::Shards as u32, key);
            let of_row = crc32c::crc32c_append(of_key, row);
            sums[shard.index()] ^= u64::from(of_key) << 32 | u64::from(of_row);
        }
    }
    let mut gaps = Vec::new();
    for shard in ShardIndex::all() {
        let group = row(&sums_key((shard.index() / GROUP_SHARDS) as u8))?;
        let group = group.and_then(environment::decode_u64s::<GROUP_SHARDS>);
        if group.is_some_and(|group| group[shard.index() % GROUP_SHARDS] != sums[shard.index()]) {
            gaps.push(Gap::of_row(Keyspace::Shards, &shards::key(shard)));
        }
    }

    let mut sum = 0;
    for row in tree.range(Keyspace::Control, ALL, false)? {
        let (key, row) = row?;
        let hash = Sha256::digest([&(key.len() as u64).to_be_bytes(), key, row].concat());
        sum ^= u64::from_be_bytes(std::array::from_fn(|at| hash[at]));
    }
    let recorded = row(&sums_key(CONTROL_GROUP))?.and_then(environment::decode_u64s);
    if recorded.is_some_and(|recorded| recorded != [sum]) {
        gaps.push(Gap::of_row(Keyspace::Control, &[]));
    }
    Ok(gaps)
}

fn sums_key(group: u8) -> Vec<u8> {
    [SUMS_KEY, &[group]].concat()
}
