//! The change logs of this node. For each watched bucket, a log lists the items committed on this
//! node, in commit order.
//!
//! A log is kept in memory and contains only keys. It is created when the first node subscribes to
//! it, and its id is never reused. A [`LogPosition`] therefore either yields every later commit, or
//! is detected as invalid. For a bucket without a log, a commit costs only one lookup.

use super::change_overflow::{Overflow, change_bytes};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak};
use tokio::sync::Notify;
use troupe_base::ids::{BucketId, PartitionKey, SortKey};
use troupe_base::knob::Knob;
use troupe_base::limits::{
    CHANGE_LOG_BYTES_MAX, CHANGE_LOG_SCAN_MAX, CHANGE_LOGS_BYTES_MAX, CHANGE_OVERFLOW_DIVISOR,
};
use troupe_base::lock;
use troupe_store::Write;

/// Identifies one log of one bucket on one node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct LogId(pub u64);

/// A position in a change log, from which a reader can continue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogPosition {
    pub log: LogId,
    /// The number of changes that were appended to the log before this position.
    pub offset: u64,
}

/// One page of changes read from a change log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogPage {
    /// Whether the page continues from the requested position without missing any change. If
    /// `false`, the page is empty and `reached` is the end of the log.
    pub is_continuous: bool,
    /// The items that changed. An item may be listed more than once.
    pub changes: Vec<(PartitionKey, SortKey)>,
    /// The position from which to read the next page.
    pub reached: LogPosition,
    /// Whether `reached` was the end of the log when the page was read.
    pub is_end: bool,
}

/// All change logs of a node.
#[derive(Debug, Default)]
pub struct ChangeLogs {
    table: RwLock<LogTable>,
}

#[derive(Debug, Default)]
struct LogTable {
    logs: BTreeMap<BucketId, Mutex<ChangeLog>>,
    next_id: u64,
}

#[derive(Debug)]
struct ChangeLog {
    id: LogId,
    /// The log offset of the first entry in `changes`.
    first: u64,
    changes: VecDeque<(PartitionKey, SortKey)>,
    bytes: usize,
    /// The older changes, before offset `first`, that were evicted from `changes` but are still
    /// retained.
    overflow: Overflow,
    /// The subscribers to notify of new changes. A `watch` channel would wake them in random order,
    /// so that simulations could not be reproduced from a seed.
    subscribers: Vec<Weak<Notify>>,
    /// Whether the log has had a subscriber since the last call of [`ChangeLogs::drop_if_unused`].
    was_used: bool,
}

impl ChangeLogs {
    /// Sets the id of the next log. The id must be random, so that positions issued before a
    /// restart are not mistaken for valid positions.
    pub(super) fn seed(&self, next_id: u64) {
        self.table_mut().next_id = next_id;
    }

    /// Subscribes to a bucket's change log, and creates the log if necessary. Every commit after
    /// this call returns is recorded in the log.
    ///
    /// Returns a `Notify` that is signalled on each commit until it is dropped, and whether the log
    /// is new. For a new log, the caller must arrange periodic calls of
    /// [`ChangeLogs::drop_if_unused`].
    pub fn subscribe(&self, bucket: BucketId) -> (Arc<Notify>, bool) {
        let mut table = self.table_mut();
        let signals = Arc::new(Notify::new());
        if let Some(log) = table.logs.get(&bucket) {
            let mut log = lock(log);
            log.was_used = true;
            log.subscribers
                .retain(|subscriber| subscriber.strong_count() > 0);
            log.subscribers.push(Arc::downgrade(&signals));
            return (signals, false);
        }

        let id = LogId(table.next_id);
        let subscribers = vec![Arc::downgrade(&signals)];
        table.next_id = table.next_id.wrapping_add(1);
        let log = ChangeLog {
            id,
            first: 0,
            changes: VecDeque::new(),
            bytes: 0,
            overflow: Overflow::default(),
            subscribers,
            was_used: true,
        };
        table.logs.insert(bucket, Mutex::new(log));

        // The logs share one memory budget, so the new log reduces the share of each.
        for log in table.logs.values() {
            lock(log).trim(table.log_bytes_max());
        }
        (signals, true)
    }

    /// Deletes the bucket's log if it has had no subscriber since the previous call. Returns `true`
    /// if the bucket now has no log.
    pub fn drop_if_unused(&self, bucket: BucketId) -> bool {
        let mut table = self.table_mut();
        let is_kept = table.logs.get(&bucket).is_some_and(|log| {
            let mut log = lock(log);
            let is_used = log
                .subscribers
                .iter()
                .any(|subscriber| subscriber.strong_count() > 0);
            let was_used = log.was_used;
            log.was_used = is_used;
            was_used || is_used
        });
        if !is_kept {
            table.logs.remove(&bucket);
        }
        !is_kept
    }

    /// Reads the changes after position `from` whose partition key starts with `prefix`, up to
    /// about `bytes_max` bytes. Returns `None` if the bucket has no log.
    ///
    /// If `from` is `None` or no longer valid, returns an empty page that points to the end of the
    /// log.
    pub fn read(
        &self,
        bucket: BucketId,
        from: Option<LogPosition>,
        prefix: &str,
        bytes_max: usize,
    ) -> Option<LogPage> {
        let table = self.table();
        Some(lock(table.logs.get(&bucket)?).read(from, prefix, bytes_max))
    }

    /// Appends the keys of a committed batch to the logs of their buckets, and notifies the
    /// subscribers. The batch must already be visible in snapshots.
    ///
    /// The removal of a tombstone is not logged, because readers have already received the
    /// deletion. The removal of a live value is logged: it happens when another replica collected
    /// the tombstone before it reached this node.
    pub(super) fn record(&self, writes: &[Write]) {
        let table = self.table();
        if table.logs.is_empty() {
            return;
        }

        let items = writes.iter().filter_map(|write| match write {
            Write::PutItem {
                partition,
                sort_key,
                ..
            } => Some((partition, sort_key)),
            Write::RemoveItem {
                partition,
                sort_key,
                delta,
                ..
            } => (delta.counters.entries < 0).then_some((partition, sort_key)),
            Write::PutShardMeta { .. }
            | Write::PutRegister { .. }
            | Write::IdempotencyRecords { .. }
            | Write::PutControl { .. }
            | Write::EmptyChange
            | Write::PutAdoptedHistory(_)
            | Write::RaiseFormat(_)
            | Write::Recount { .. } => None,
        });

        // Take the lock and notify only once for consecutive items of the same bucket.
        let mut items = items.peekable();
        while let Some(bucket) = items.peek().map(|(partition, _)| partition.bucket) {
            let of_bucket =
                std::iter::from_fn(|| items.next_if(|(partition, _)| partition.bucket == bucket));
            let Some(log) = table.logs.get(&bucket) else {
                of_bucket.for_each(drop);
                continue;
            };

            let mut log = lock(log);
            for (partition, sort_key) in of_bucket {
                log.append(
                    (partition.key.clone(), sort_key.clone()),
                    table.log_bytes_max(),
                );
            }
            log.signal();
        }
    }

    fn table(&self) -> RwLockReadGuard<'_, LogTable> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn table_mut(&self) -> RwLockWriteGuard<'_, LogTable> {
        self.table.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogTable {
    fn log_bytes_max(&self) -> usize {
        Knob::ChangeLogBytes
            .or(CHANGE_LOG_BYTES_MAX)
            .min(CHANGE_LOGS_BYTES_MAX / self.logs.len().max(1))
    }
}

impl ChangeLog {
    fn signal(&self) {
        self.subscribers
            .iter()
            .filter_map(Weak::upgrade)
            .for_each(|signals| signals.notify_one());
    }

    fn append(&mut self, change: (PartitionKey, SortKey), bytes_max: usize) {
        self.bytes += change_bytes(&change);
        self.changes.push_back(change);
        self.trim(bytes_max);
    }

    fn trim(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && let Some(oldest) = self.changes.pop_front()
        {
            self.bytes -= change_bytes(&oldest);
            self.overflow.push(self.first, oldest);
            self.first += 1;
        }
        self.overflow
            .trim(bytes_max / CHANGE_OVERFLOW_DIVISOR, self.first);

        if self.changes.capacity() > 4 * self.changes.len().max(1) {
            self.changes.shrink_to_fit();
        }
    }

    fn read(&self, from: Option<LogPosition>, prefix: &str, bytes_max: usize) -> LogPage {
        let end = LogPosition {
            log: self.id,
            offset: self.first + self.changes.len() as u64,
        };

        // The position must belong to this log, and no later change under the prefix may have been
        // dropped.
        let from = from.filter(|from| from.log == self.id && from.offset <= end.offset);
        let older = from.and_then(|from| self.overflow.since(from.offset, prefix));
        let Some((from, older)) = from.zip(older) else {
            return LogPage {
                is_continuous: false,
                changes: Vec::new(),
                reached: end,
                is_end: true,
            };
        };

        let start = from.offset.max(self.first);
        let newer = (start..).zip(self.changes.range((start - self.first) as usize..));
        let mut unread = older
            .iter()
            .map(|(offset, change)| (*offset, change))
            .chain(newer);

        let mut changes = Vec::new();
        let mut bytes = 0;
        for (_, change) in unread
            .by_ref()
            .take(Knob::ChangeLogScan.or(CHANGE_LOG_SCAN_MAX))
        {
            if change.0.as_str().starts_with(prefix) {
                changes.push(change.clone());
                bytes += change_bytes(change);
                if bytes >= bytes_max {
                    break;
                }
            }
        }

        let reached = unread
            .next()
            .map_or(end, |(offset, _)| LogPosition { offset, ..end });
        LogPage {
            is_continuous: true,
            changes,
            reached,
            is_end: reached == end,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use troupe_base::ids::{Partition, WriterId};
    use troupe_causality::{Context, Dot, Item, Value};
    use troupe_store::SequenceNumber;

    const WATCHED: BucketId = BucketId([1; 32]);

    fn put(bucket: BucketId, partition_key: &str) -> Write {
        let mut item = Item::empty();
        item.write(
            Dot {
                writer: WriterId(1),
                time: 1,
            },
            &Context::empty(),
            Value::Tombstone,
        );
        let partition = Partition::new(bucket, PartitionKey::new(partition_key).unwrap());
        Write::put_item(
            partition,
            SortKey::new("s").unwrap(),
            SequenceNumber(1),
            &Item::empty(),
            &item,
        )
    }

    fn end(logs: &ChangeLogs) -> LogPosition {
        logs.read(WATCHED, None, "", 0).unwrap().reached
    }

    fn keys(page: &LogPage) -> Vec<&str> {
        page.changes.iter().map(|(key, _)| key.as_str()).collect()
    }

    #[test]
    fn a_log_lists_the_commits_of_its_bucket_since_a_position_page_by_page() {
        let logs = ChangeLogs::default();
        logs.record(&[put(WATCHED, "before")]);
        let (signals, _) = logs.subscribe(WATCHED);
        let start = Some(end(&logs));
        logs.record(&[
            put(WATCHED, "u/a"),
            put(BucketId([2; 32]), "u/x"),
            put(WATCHED, "v"),
            put(WATCHED, "u/b"),
        ]);
        assert!(signals.notified().now_or_never().is_some());
        assert_eq!(logs.read(BucketId([2; 32]), None, "", 0), None);
        assert_eq!(
            keys(&logs.read(WATCHED, start, "", usize::MAX).unwrap()),
            ["u/a", "v", "u/b"]
        );
        let first = logs.read(WATCHED, start, "u/", 1).unwrap();
        let second = logs.read(WATCHED, Some(first.reached), "u/", 1).unwrap();
        assert_eq!((keys(&first), first.is_end), (vec!["u/a"], false));
        assert_eq!((keys(&second), second.is_end), (vec!["u/b"], true));
    }

    #[test]
    fn a_removed_value_is_a_change_and_a_removed_tombstone_is_none() {
        let remove = |partition_key, value| {
            let mut old = Item::empty();
            old.write(
                Dot {
                    writer: WriterId(1),
                    time: 1,
                },
                &Context::empty(),
                value,
            );
            let partition = Partition::new(WATCHED, PartitionKey::new(partition_key).unwrap());
            Write::put_item(
                partition,
                SortKey::new("s").unwrap(),
                SequenceNumber(2),
                &old,
                &Item::empty(),
            )
        };
        let logs = ChangeLogs::default();
        logs.subscribe(WATCHED);
        let start = Some(end(&logs));
        logs.record(&[
            remove("tombstone", Value::Tombstone),
            remove("value", Value::Bytes(b"v".as_slice().into())),
        ]);
        assert_eq!(
            keys(&logs.read(WATCHED, start, "", usize::MAX).unwrap()),
            ["value"]
        );
    }

    #[test]
    fn a_position_that_was_trimmed_or_never_existed_is_not_continued() {
        let logs = ChangeLogs::default();
        logs.subscribe(WATCHED);
        let start = end(&logs);
        let is_continued = |from| logs.read(WATCHED, Some(from), "", 0).unwrap().is_continuous;
        assert!(!is_continued(LogPosition { offset: 1, ..start }));
        let write = [put(WATCHED, &"k".repeat(1000))];
        (0..CHANGE_LOGS_BYTES_MAX / 64 / 1000).for_each(|_| logs.record(&write));
        assert!(is_continued(start));
        (2..=64).for_each(|other| _ = logs.subscribe(BucketId([other; 32])));
        assert!(
            !is_continued(start),
            "each of 64 logs has a 64th of the memory"
        );
        assert!(is_continued(end(&logs)));
    }

    #[test]
    fn a_log_outlives_its_last_subscriber_by_a_whole_period_and_its_successor_has_another_id() {
        let logs = ChangeLogs::default();
        let (signals, is_new) = logs.subscribe(WATCHED);
        let start = end(&logs);
        assert!(is_new && !logs.drop_if_unused(WATCHED) && !logs.drop_if_unused(WATCHED));
        drop(signals);
        assert!(!logs.drop_if_unused(WATCHED));
        assert!(logs.drop_if_unused(WATCHED));
        assert!(logs.subscribe(WATCHED).1);
        assert!(
            !logs
                .read(WATCHED, Some(start), "", 0)
                .unwrap()
                .is_continuous
        );
    }
}
