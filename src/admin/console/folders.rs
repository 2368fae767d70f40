//! Groups ("folds") a bucket's partition keys into folders at each `/`.
//!
//! The partition index has no folders, so a page reads the index in chunks. If a single folder
//! fills a whole chunk, the rest of that folder is skipped.

use super::items::ListingPage;
use std::cmp::Reverse;
use troupe_store::partition::PartitionCounters;
use troupe_store::range::KeyRange;

/// A row of a folder listing: either one partition, or a folder that summarises all its partitions.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct FoldedRow {
    /// The partition's key, or the folder's prefix with its `/`.
    pub(super) name: String,
    pub(super) kind: RowKind,
    /// The number of partitions that were counted.
    pub(super) partitions: u64,
    /// The sum of the counters of the counted partitions.
    pub(super) counters: PartitionCounters,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RowKind {
    Partition,
    Folder,
    /// A folder with more partitions than one read returns. Its counts are lower bounds.
    LargeFolder,
}

/// The limits on the rows and index reads for one page of a folder listing.
#[derive(Clone, Copy, Debug)]
pub(super) struct FoldLimits {
    pub(super) rows_max: usize,
    /// The maximum number of index reads. Must be at least 2, because the last read only finds
    /// where the next page begins.
    pub(super) reads_max: usize,
}

/// Lists one page of the partition keys in `range`, grouped into folders at the first `/` after
/// `prefix`. All keys in `range` must begin with `prefix`. `read` returns the first partitions of a
/// range.
///
/// Each row is paired with the first partition key that it covers, and `next` is such a key too. A
/// page that starts at one of these keys therefore neither repeats nor skips a folder, in either
/// direction.
pub(super) async fn fold<E>(
    prefix: &str,
    mut range: KeyRange,
    limits: FoldLimits,
    read: impl AsyncFn(KeyRange) -> Result<ListingPage<PartitionCounters>, E>,
) -> Result<ListingPage<FoldedRow>, E> {
    let mut rows = Vec::new();
    for _ in 1..limits.reads_max {
        let piece = read(range.clone()).await?;
        let mut folded = Vec::new();
        fold_into(&mut folded, prefix, piece.rows);
        if let Some(next) = &piece.next {
            advance(&mut range, &mut folded, prefix, next);
        }
        rows.append(&mut folded);

        let next = rows.get(limits.rows_max).map(|(key, _)| key.clone());
        if next.is_some() || piece.next.is_none() {
            rows.truncate(limits.rows_max);
            return Ok(ListingPage { rows, next });
        }
    }

    let rest = read(range).await?;
    let first = rest.rows.into_iter().next().map(|(key, _)| key);
    let next = first.or(rest.next);
    Ok(ListingPage { rows, next })
}

/// Lists the largest folders and partitions in `range` by their value bytes, the largest first.
/// The arguments are those of [`fold`], but large folders are counted completely.
///
/// If the reads run out, `next` is the first partition key that was not counted.
pub(super) async fn largest<E>(
    prefix: &str,
    mut range: KeyRange,
    limits: FoldLimits,
    read: impl AsyncFn(KeyRange) -> Result<ListingPage<PartitionCounters>, E>,
) -> Result<ListingPage<FoldedRow>, E> {
    let keep_largest = |rows: &mut Vec<(String, FoldedRow)>| {
        rows.sort_by_key(|(_, row)| Reverse(row.counters.bytes));
        rows.truncate(limits.rows_max);
    };

    let mut rows = Vec::new();
    let mut next = None;
    for _ in 0..limits.reads_max {
        // The next read may continue the last folder, so that folder stays at the end.
        let open = rows.pop();
        keep_largest(&mut rows);
        rows.extend(open);

        let piece = read(range.clone()).await?;
        fold_into(&mut rows, prefix, piece.rows);
        next = piece.next;
        let Some(next) = &next else { break };
        range.begin_at(next);
    }

    if let (Some((_, last)), Some(next)) = (rows.last_mut(), &next)
        && folder_of(prefix, next) == Some(&last.name)
    {
        last.kind = RowKind::LargeFolder;
    }
    keep_largest(&mut rows);
    Ok(ListingPage { rows, next })
}

/// Returns the folder directly below `prefix` that contains `key`, as a full prefix with its
/// trailing `/`. Returns `None` if `key` is not in such a folder.
fn folder_of<'k>(prefix: &str, key: &'k str) -> Option<&'k str> {
    let slash = key.strip_prefix(prefix)?.find('/')?;
    Some(&key[..=prefix.len() + slash])
}

fn fold_into(
    rows: &mut Vec<(String, FoldedRow)>,
    prefix: &str,
    piece: Vec<(String, PartitionCounters)>,
) {
    for (key, counters) in piece {
        let folder = folder_of(prefix, &key);
        match rows.last_mut() {
            Some((_, last)) if folder == Some(&last.name) => {
                last.partitions += 1;
                last.counters = last.counters.and(counters);
            }
            _ => {
                let row = FoldedRow {
                    name: folder.unwrap_or(&key).to_owned(),
                    kind: folder.map_or(RowKind::Partition, |_| RowKind::Folder),
                    partitions: 1,
                    counters,
                };
                rows.push((key, row));
            }
        }
    }
}

/// Moves the start of `range` to where the next index read should begin. `piece` has the rows of
/// the last read, which ended before the key `next`.
///
/// If the read ended inside a folder that fills all of `piece`, marks that folder as large and
/// skips the rest of it. If it ended inside any other folder, removes that folder from `piece`, so
/// that the next read counts it from its beginning.
fn advance(range: &mut KeyRange, piece: &mut Vec<(String, FoldedRow)>, prefix: &str, next: &str) {
    let is_cut = |row: &FoldedRow| folder_of(prefix, next) == Some(&row.name);
    match piece.as_mut_slice() {
        [(_, only)] if is_cut(only) => {
            only.kind = RowKind::LargeFolder;
            if range.descending {
                range.pass(&only.name);
            } else {
                // `0` is the character after `/`.
                range.begin_at(&format!("{}0", &only.name[..only.name.len() - 1]));
            }
        }
        // The folder may be small, so the next read counts it from its beginning.
        [.., (first_key, last)] if is_cut(last) => {
            range.begin_at(first_key);
            piece.pop();
        }
        _ => range.begin_at(next),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use proptest::prelude::*;
    use std::cell::Cell;
    use std::collections::{BTreeMap, BTreeSet};

    /// The first `limit` keys of a range, each with one item.
    fn index(
        keys: &BTreeSet<String>,
        range: &KeyRange,
        limit: usize,
    ) -> ListingPage<PartitionCounters> {
        let counters = PartitionCounters {
            entries: 1,
            bytes: 1,
            ..PartitionCounters::default()
        };
        let mut rows: Vec<_> = keys
            .iter()
            .filter(|key| range.contains(key))
            .map(|key| (key.clone(), counters))
            .collect();
        if range.descending {
            rows.reverse();
        }
        let next = rows.get(limit).map(|(key, _)| key.clone());
        rows.truncate(limit);
        ListingPage { rows, next }
    }

    proptest! {
        /// `.` and `0` are the neighbours of `/`.
        #[test]
        fn the_pages_have_each_folder_and_partition_once_and_take_few_reads(
            keys in proptest::collection::btree_set("[./0é]{1,4}", 0..80),
            prefix in "[/é]{0,2}",
            descending: bool,
            (rows_max, reads_max, read_rows) in (1..6_usize, 2..5_usize, 1..8_usize),
        ) {
            let mut expected: BTreeMap<String, usize> = BTreeMap::new();
            for rest in keys.iter().filter_map(|key| key.strip_prefix(&prefix)) {
                let segment = rest.split_inclusive('/').next().unwrap_or_default();
                *expected.entry(format!("{prefix}{segment}")).or_default() += 1;
            }
            let mut by_size: Vec<_> = expected.iter().map(|(name, count)| (name.clone(), *count as u64)).collect();
            by_size.sort_by_key(|(_, count)| Reverse(*count));
            by_size.truncate(rows_max);
            let read = async |range: KeyRange| Ok::<_, ()>(index(&keys, &range, read_rows));
            let limits = FoldLimits { rows_max, reads_max: 81 };
            let page = largest(&prefix, KeyRange::prefix(&prefix), limits, read).now_or_never().unwrap().unwrap();
            let rows = page.rows.into_iter().map(|(_, row)| (row.name, row.counters.bytes));
            prop_assert_eq!((rows.collect::<Vec<_>>(), page.next), (by_size, None));

            let mut expected: Vec<_> = expected
                .into_iter()
                .map(|(name, count)| (name, count.min(read_rows) as u64, count > read_rows))
                .collect();
            if descending {
                expected.reverse();
            }

            let mut listed = Vec::new();
            let mut range = KeyRange { descending, ..KeyRange::prefix(&prefix) };
            loop {
                let reads = Cell::new(0);
                let read = async |range: KeyRange| {
                    reads.set(reads.get() + 1);
                    Ok::<_, ()>(index(&keys, &range, read_rows))
                };
                let limits = FoldLimits { rows_max, reads_max };
                let page = fold(&prefix, range.clone(), limits, read).now_or_never().unwrap().unwrap();
                prop_assert!(reads.get() <= reads_max && page.rows.len() <= rows_max);
                prop_assert!(!page.rows.is_empty() || expected.is_empty());

                for (_, row) in page.rows {
                    prop_assert_eq!(row.partitions, row.counters.entries);
                    listed.push((row.name, row.partitions, row.kind == RowKind::LargeFolder));
                }
                prop_assert!(listed.len() <= expected.len());
                let Some(next) = page.next else { break };
                range.begin_at(&next);
            }
            prop_assert_eq!(listed, expected);
        }
    }
}
