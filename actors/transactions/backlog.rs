//! The transactions that wait at a shard's leader, and the choice of the next group.
//!
//! A transaction costs what it sends and what the replicas read for it. The latter is known only
//! afterwards, so the backlog remembers the partitions in which items were large.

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

/// A transaction in the backlog. `client` is the shell's way to answer it.
pub(super) struct BacklogEntry<C> {
    pub(super) tenant: Option<Tenant>,
    pub(super) request: QueuedTransaction,
    pub(super) client: C,
}

pub(super) struct Backlog<C> {
    queue: FairQueue<BacklogEntry<C>>,
    large_reads: BTreeMap<PartitionHash, LargeRead>,
}

/// The most that was read lately for a transaction of one partition.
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
    /// Adds a transaction. If the backlog is full, returns one of the account that has the most.
    pub(super) fn push(&mut self, entry: BacklogEntry<C>) -> Option<BacklogEntry<C>> {
        self.queue.push(entry.tenant, entry);
        let is_full = self.queue.len() > Knob::ConditionalQueue.or(CONDITIONAL_QUEUE_MAX);
        is_full
            .then(|| self.queue.pop_heaviest())
            .flatten()
            .map(|(_, entry)| entry)
    }

    /// Takes back the end of a group, which did not fit.
    pub(super) fn put_back(&mut self, entries: Vec<BacklogEntry<C>>) {
        entries
            .into_iter()
            .rev()
            .for_each(|entry| self.queue.push_front(entry.tenant, entry));
    }

    /// Takes the transactions of the clients for which `is_taken` holds.
    pub(super) fn extract(&mut self, is_taken: impl Fn(&C) -> bool) -> Vec<BacklogEntry<C>> {
        self.queue.extract(|entry| is_taken(&entry.client))
    }

    /// The next group; empty if nothing waits. Only a key's own credentials get a large one, while
    /// no other account waits. `complete` gives a take its candidates.
    pub(super) fn next_group(
        &mut self,
        complete: impl Fn(&mut BacklogEntry<C>),
    ) -> Vec<BacklogEntry<C>> {
        let Some((first, _)) = self.queue.peek() else {
            // An idle shard keeps no memory for accounts.
            self.queue = FairQueue::default();
            return Vec::new();
        };

        // The accounts are served fairly, each charged for what it adds.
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

        // Only with the candidates is it known how many items the group names.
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

    /// Notes that a replica has read `bytes` for a transaction.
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
