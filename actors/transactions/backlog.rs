//! The queue of transactions at a shard's leader, and the selection of the next group to decide.
//!
//! The cost of a transaction includes both the bytes that it sends and the bytes that the replicas
//! read for it. The bytes read are known only afterwards, so the backlog remembers the partitions
//! in which large items were recently read.

use crate::group::{QueuedTransaction, group_size};
use std::collections::BTreeMap;
use troupe_base::ids::PartitionHash;
use troupe_base::knob::Knob;
use troupe_base::limits::{
    CONDITIONAL_ITEMS_MAX, CONDITIONAL_QUEUE_MAX, ITEM_COST, LARGE_READ_KEPT_MS, LARGE_READS_MAX,
    SHARED_GROUP_COST_MAX, SMALL_WRITE_COST_MAX,
};
use troupe_base::tenant::{FairQueue, Tenant};
use troupe_quorum::message::transaction::{ItemOperation, Transaction};

/// A transaction that is queued at the leader. `client` is the handle with which the caller sends
/// the response.
pub(super) struct BacklogEntry<C> {
    pub(super) tenant: Option<Tenant>,
    pub(super) request: QueuedTransaction,
    pub(super) client: C,
}

pub(super) struct Backlog<C> {
    queue: FairQueue<BacklogEntry<C>>,
    large_reads: BTreeMap<PartitionHash, LargeRead>,
}

/// The largest recent read for a transaction in one partition. It is used to estimate the cost of
/// later transactions in that partition.
#[derive(Clone, Copy)]
struct LargeRead {
    bytes: usize,
    items: usize,
    until_ms: u64,
}

impl<C> Default for Backlog<C> {
    fn default() -> Backlog<C> {
        Backlog {
            queue: FairQueue::default(),
            large_reads: BTreeMap::new(),
        }
    }
}

impl<C> Backlog<C> {
    /// Queues a transaction. If the backlog is then over its limit, evicts and returns a
    /// transaction of the tenant that has the most queued.
    pub(super) fn push(&mut self, entry: BacklogEntry<C>) -> Option<BacklogEntry<C>> {
        self.queue.push(entry.tenant, entry);
        let is_full = self.queue.len() > Knob::ConditionalQueue.or(CONDITIONAL_QUEUE_MAX);
        is_full
            .then(|| self.queue.pop_heaviest())
            .flatten()
            .map(|(_, entry)| entry)
    }

    /// Returns `entries` to the front of the queue, in their original order. Used for the
    /// transactions that did not fit into a group.
    pub(super) fn put_back(&mut self, entries: Vec<BacklogEntry<C>>) {
        entries
            .into_iter()
            .rev()
            .for_each(|entry| self.queue.push_front(entry.tenant, entry));
    }

    /// Removes and returns the transactions for whose client `is_taken` returns true.
    pub(super) fn extract(&mut self, is_taken: impl Fn(&C) -> bool) -> Vec<BacklogEntry<C>> {
        self.queue.extract(|entry| is_taken(&entry.client))
    }

    /// Removes and returns the next group of transactions to decide. The group is empty if nothing
    /// is queued.
    ///
    /// The group's cost is limited by [`SHARED_GROUP_COST_MAX`], unless all queued transactions
    /// belong to one tenant that is not a user. `complete` is called on each selected entry, to
    /// attach the candidate keys of a take.
    pub(super) fn next_group(
        &mut self,
        complete: impl Fn(&mut BacklogEntry<C>),
    ) -> Vec<BacklogEntry<C>> {
        let Some((first, _)) = self.queue.peek() else {
            // Free the per-tenant state while the shard is idle.
            self.queue = FairQueue::default();
            return Vec::new();
        };

        // Tenants are served fairly: each is charged for the cost that it adds to the group.
        let is_shared =
            first.is_some_and(Tenant::is_user) || self.queue.len_of(first) < self.queue.len();
        let mut group = Vec::new();
        let mut total = 0;
        while group.len() < CONDITIONAL_ITEMS_MAX
            && let Some((tenant, next)) = self.queue.peek()
        {
            let cost = if is_shared {
                self.cost(&next.request.transaction)
            } else {
                0
            };
            total += cost;
            if total > SHARED_GROUP_COST_MAX && !group.is_empty() {
                break;
            }
            group.extend(self.queue.pop().map(|(_, entry)| entry));
            if is_shared {
                self.queue.charge(tenant, cost as u64);
            }
        }

        // The number of items in the group is known only once the takes have their candidates.
        group.iter_mut().for_each(complete);
        let size = group_size(group.iter().map(|entry| &entry.request));
        self.put_back(group.split_off(size));
        group
    }

    pub(super) fn cost(&self, transaction: &Transaction) -> usize {
        let items = items_of(transaction);
        let large = self.large_reads.get(&transaction.partition.hash);
        let read = large.map_or(0, |large| {
            large.bytes / large.items * items.min(large.items)
        });
        items * ITEM_COST
            + read
            + transaction
                .operations()
                .iter()
                .map(ItemOperation::value_bytes)
                .sum::<usize>()
    }

    /// Records that a replica has read `bytes` for `transaction`. A large read raises the estimated
    /// cost of later transactions in the same partition for [`LARGE_READ_KEPT_MS`].
    pub(super) fn has_read(&mut self, now_ms: u64, transaction: &Transaction, bytes: usize) {
        self.large_reads.retain(|_, large| now_ms < large.until_ms);
        let known = self
            .large_reads
            .get(&transaction.partition.hash)
            .map_or(0, |large| large.bytes);
        if bytes > SMALL_WRITE_COST_MAX && bytes >= known {
            let large = LargeRead {
                bytes,
                items: items_of(transaction),
                until_ms: now_ms + LARGE_READ_KEPT_MS,
            };
            self.large_reads.insert(transaction.partition.hash, large);
        }

        if self.large_reads.len() > LARGE_READS_MAX
            && let Some((&smallest, _)) =
                self.large_reads.iter().min_by_key(|(_, large)| large.bytes)
        {
            self.large_reads.remove(&smallest);
        }
    }
}

fn items_of(transaction: &Transaction) -> usize {
    (transaction.operations().len() + transaction.takes_max()).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use troupe_base::ids::{BucketId, Partition, PartitionKey, SortKey};
    use troupe_quorum::message::transaction::TransactionBody;

    /// A read of `items` in the partition of a user. `k` is the key itself.
    fn entry(user: char, items: usize) -> BacklogEntry<char> {
        let key = Tenant::of_key([1; 12]);
        let name = user.to_string();
        let sort_key = SortKey::new("s").unwrap();
        let read = ItemOperation {
            sort_key,
            condition: None,
            wants_values: false,
            action: None,
        };
        let transaction = Arc::new(Transaction {
            partition: Partition::new(BucketId([1; 32]), PartitionKey::new(&name).unwrap()),
            once: None,
            quota: None,
            body: TransactionBody::Operations(vec![read; items]),
            answer_bytes_max: 0,
        });
        let request = QueuedTransaction {
            transaction,
            candidates: None,
            quota: None,
            may_record: false,
        };
        BacklogEntry {
            tenant: Some(if user == 'k' {
                key
            } else {
                key.user("app", &name)
            }),
            request,
            client: user,
        }
    }

    fn push(backlog: &mut Backlog<char>, users: &str, items: usize) {
        users
            .chars()
            .for_each(|user| assert!(backlog.push(entry(user, items)).is_none()));
    }

    fn next(backlog: &mut Backlog<char>) -> String {
        backlog
            .next_group(|_| ())
            .iter()
            .map(|entry| entry.client)
            .collect()
    }

    #[test]
    fn light_users_wait_only_for_the_running_group_and_do_not_share_theirs_with_a_heavy_one() {
        let mut backlog = Backlog::default();
        push(&mut backlog, "eeee", 900);
        assert_eq!(next(&mut backlog), "e");
        push(&mut backlog, "aba", 1);
        assert_eq!([(); 2].map(|()| next(&mut backlog)), ["aba", "e"]);
    }

    #[test]
    fn a_short_request_for_large_items_is_heavy_until_they_are_forgotten() {
        let mut backlog = Backlog::default();
        let read = entry('e', 1).request.transaction;
        backlog.has_read(0, &read, 4 << 20);
        backlog.has_read(1, &read, 0);
        push(&mut backlog, "eeea", 1);
        assert_eq!([(); 2].map(|()| next(&mut backlog)), ["e", "a"]);
        backlog.has_read(LARGE_READ_KEPT_MS, &read, 0);
        assert_eq!(next(&mut backlog), "ee");
    }

    #[test]
    fn a_key_that_is_alone_gets_full_groups() {
        let mut backlog = Backlog::default();
        push(&mut backlog, "kkkk", 333);
        assert_eq!([(); 3].map(|()| next(&mut backlog)), ["kkk", "k", ""]);
    }

    #[test]
    fn a_full_backlog_refuses_the_heaviest_tenant_and_not_a_new_one() {
        let mut backlog = Backlog::default();
        push(&mut backlog, &"e".repeat(CONDITIONAL_QUEUE_MAX), 1);
        assert_eq!(
            backlog.push(entry('a', 1)).map(|refused| refused.client),
            Some('e')
        );
    }
}
