//! A fair queue, which serves the tenant with the least usage first.
//!
//! This is hierarchical start-time fair queueing (Goyal, Vin, Cheng, 1996). The tenants form a
//! tree, and the branches of each *fork* (inner node) get equal shares:
//!
//! ```text
//! ─┬─ work without a tenant
//!  ├─ key A ─┬─ its own credentials
//!  │         └─ its users ─┬─ ann
//!  └─ key B                └─ eve
//! ```
//!
//! The order depends only on completed work, so a cost can be charged after it has been measured.

use super::Tenant;
use crate::limits::IDLE_DEBTORS_MAX;
use crate::lock;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::oneshot;

/// A queue that is first in, first out for each tenant, and fair between tenants. The queue is
/// unbounded, so the caller must limit its length.
#[derive(Debug)]
pub struct FairQueue<T>(Branch<T>);

/// Identifies a branch among the children of one node of the fair queue's tree.
type Label = Option<Tenant>;

/// A node of the fair queue's tree. A leaf contains one tenant's items, and an inner node (a fork)
/// contains child branches.
#[derive(Debug)]
struct Branch<T> {
    /// The virtual time at which the parent serves this branch next, and a sequence number that
    /// breaks ties.
    start_tag: (u64, u64),
    was_charged: bool,
    /// The number of items in this branch, including all its descendants.
    len: usize,
    items: VecDeque<(Option<Tenant>, T)>,
    branches: BTreeMap<Label, Box<Branch<T>>>,
    /// The child branches that have items, ordered by start tag.
    ready: BTreeSet<((u64, u64), Label)>,
    /// The child branches without items. Such a branch is removed once the virtual time has passed
    /// its start tag.
    idle: BTreeSet<((u64, u64), Label)>,
    /// The current virtual time. A child branch that becomes active starts no earlier than this, so
    /// idle time earns no credit.
    now: u64,
    sequence_number: u64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> FairQueue<T> {
        FairQueue(Branch::new())
    }
}

impl<T> FairQueue<T> {
    pub fn len(&self) -> usize {
        self.0.len
    }

    /// Returns whether the queue contains no items.
    pub fn is_empty(&self) -> bool {
        self.0.len == 0
    }

    /// Returns the number of queued items of `tenant`.
    pub fn len_of(&self, tenant: Option<Tenant>) -> usize {
        let leaf =
            path(tenant).try_fold(&self.0, |fork, label| Some(&**fork.branches.get(&label)?));
        leaf.map_or(0, |leaf| leaf.len)
    }

    /// Appends `item` to the queue of `tenant`.
    pub fn push(&mut self, tenant: Option<Tenant>, item: T) {
        self.0
            .edit(path(tenant), 0, |items| items.push_back((tenant, item)));
    }

    /// Inserts `item` at the front of the queue of `tenant`, for example to put back a popped item.
    pub fn push_front(&mut self, tenant: Option<Tenant>, item: T) {
        self.0
            .edit(path(tenant), 0, |items| items.push_front((tenant, item)));
    }

    /// Returns the item that [`FairQueue::pop`] would return next, without removing it.
    pub fn peek(&self) -> Option<(Option<Tenant>, &T)> {
        let mut branch = &self.0;
        while let Some((_, label)) = branch.ready.first() {
            branch = &branch.branches[label];
        }
        branch.items.front().map(|(tenant, item)| (*tenant, item))
    }

    /// Removes and returns the oldest item of the tenant that is next in fair order, which is the
    /// branch with the lowest virtual start time. Tenants with equal charges take turns.
    pub fn pop(&mut self) -> Option<(Option<Tenant>, T)> {
        self.0.pop()
    }

    /// Charges `tenant` for a popped item, which delays the tenant's next item until the other
    /// tenants have used as much. `cost` can be in any unit, as long as the caller uses the same
    /// unit throughout.
    pub fn charge(&mut self, tenant: Option<Tenant>, cost: u64) {
        self.0.edit(path(tenant), cost, |_| {});
    }

    /// Evicts an item from a full queue: removes and returns the newest item of the tenant with the
    /// most items, within the access key with the most items.
    pub fn pop_heaviest(&mut self) -> Option<(Option<Tenant>, T)> {
        let mut branch = &self.0;
        while let Some(longest) = branch
            .branches
            .values()
            .max_by_key(|branch| (branch.len, branch.start_tag))
        {
            branch = longest;
        }
        let tenant = branch.items.back()?.0;
        self.0.edit(path(tenant), 0, VecDeque::pop_back)
    }

    /// Removes and returns the items for which `is_taken` returns true. The remaining items keep
    /// their order.
    pub fn extract(&mut self, is_taken: impl Fn(&T) -> bool) -> Vec<T> {
        let mut taken = Vec::new();
        // Usually no item matches, and then no branch needs to be rebuilt.
        if self.0.any(&is_taken) {
            self.0.extract(&is_taken, &mut taken);
        }
        taken
    }
}

fn path(tenant: Option<Tenant>) -> impl Iterator<Item = Label> {
    let users = tenant.is_some_and(Tenant::is_user).then_some(None);
    [Some(tenant.map(Tenant::key)), users, tenant.map(Some)]
        .into_iter()
        .flatten()
}

impl<T> Branch<T> {
    fn new() -> Branch<T> {
        Branch {
            start_tag: (0, 0),
            was_charged: false,
            len: 0,
            items: VecDeque::new(),
            branches: BTreeMap::new(),
            ready: BTreeSet::new(),
            idle: BTreeSet::new(),
            now: 0,
            sequence_number: 0,
        }
    }

    /// Applies `change` to the items of the leaf at `path`, and charges `cost` to each branch along
    /// the path.
    fn edit<R>(
        &mut self,
        mut path: impl Iterator<Item = Label>,
        cost: u64,
        change: impl FnOnce(&mut VecDeque<(Option<Tenant>, T)>) -> R,
    ) -> R {
        let Some(label) = path.next() else {
            let result = change(&mut self.items);
            self.len = self.items.len();
            return result;
        };

        let (is_first_charge, result) = self.update(label, |branch| {
            branch.start_tag.0 = branch.start_tag.0.saturating_add(cost);
            let is_first_charge = cost > 0 && !branch.was_charged;
            branch.was_charged |= is_first_charge;
            (is_first_charge, branch.edit(path, cost, change))
        });

        // Advance the virtual time on a branch's first charge. Otherwise a stream of new tenants
        // would stop the virtual time, and starve every tenant that has already been charged.
        if is_first_charge {
            self.now = self
                .now
                .saturating_add(cost.div_ceil(self.ready.len().max(2) as u64));
        }
        result
    }

    fn pop(&mut self) -> Option<(Option<Tenant>, T)> {
        let Some(&((start, _), label)) = self.ready.first() else {
            return self.items.pop_front().inspect(|_| self.len -= 1);
        };
        self.now = self.now.max(start);
        self.sequence_number += 1;
        let sequence_number = self.sequence_number;
        self.update(label, |branch| {
            branch.start_tag.1 = sequence_number;
            branch.pop()
        })
    }

    fn any(&self, holds: &impl Fn(&T) -> bool) -> bool {
        let mut ready = self.ready.iter().map(|(_, label)| &self.branches[label]);
        self.items.iter().any(|(_, item)| holds(item)) || ready.any(|branch| branch.any(holds))
    }

    fn extract(&mut self, is_taken: &impl Fn(&T) -> bool, taken: &mut Vec<T>) {
        for (tenant, item) in std::mem::take(&mut self.items) {
            if is_taken(&item) {
                self.len -= 1;
                taken.push(item);
            } else {
                self.items.push_back((tenant, item));
            }
        }
        for (_, label) in self.ready.clone() {
            self.update(label, |branch| branch.extract(is_taken, taken));
        }
    }

    /// Applies `change` to the child branch `label`, creating the child if needed. Then updates
    /// this branch's `len`, `ready` and `idle`, and removes idle children that are no longer
    /// needed.
    fn update<R>(&mut self, label: Label, change: impl FnOnce(&mut Branch<T>) -> R) -> R {
        let branch = self
            .branches
            .entry(label)
            .or_insert_with(|| Box::new(Branch::new()));

        // An idle branch earns no credit, so it starts at the current virtual time at the earliest.
        if !self.ready.remove(&(branch.start_tag, label)) {
            self.idle.remove(&(branch.start_tag, label));
            self.sequence_number += 1;
            branch.start_tag = (branch.start_tag.0.max(self.now), self.sequence_number);
        }

        self.len -= branch.len;
        let result = change(branch);
        self.len += branch.len;

        if branch.len > 0 {
            self.ready.insert((branch.start_tag, label));
        } else {
            branch.items.shrink_to(1);
            self.idle.insert((branch.start_tag, label));
        }

        // An idle branch is kept only to remember its past usage, and the number of idle branches
        // is bounded.
        while let Some(&((start, _), oldest)) = self.idle.first()
            && ((start <= self.now && oldest != label) || self.idle.len() > IDLE_DEBTORS_MAX)
        {
            self.idle.pop_first();
            self.branches.remove(&oldest);
        }

        debug_assert_eq!(
            self.ready.len() + self.idle.len(),
            self.branches.len(),
            "each branch has one start tag"
        );
        debug_assert_eq!(
            self.ready.is_empty(),
            self.len == 0,
            "each waiting item can be reached"
        );
        result
    }
}

/// A semaphore that serves waiting tenants in fair order. Clones share the same capacity.
#[derive(Clone)]
pub struct FairSemaphore(Arc<Mutex<State>>);

/// A reserved part of a fair semaphore's capacity, which is released when the permit is dropped.
#[must_use]
pub struct FairPermit {
    semaphore: FairSemaphore,
    size: usize,
}

struct State {
    capacity: usize,
    taken: usize,
    waiters: FairQueue<Waiter>,
}

struct Waiter {
    size: usize,
    cost: u64,
    answer: oneshot::Sender<FairPermit>,
}

impl FairSemaphore {
    /// Creates a semaphore with `capacity` units available.
    pub fn new(capacity: usize) -> FairSemaphore {
        FairSemaphore(Arc::new(Mutex::new(State {
            capacity,
            taken: 0,
            waiters: FairQueue::default(),
        })))
    }

    /// Waits until `size` units are available, and reserves them. A request for more than the
    /// capacity is granted when nothing else is reserved. If the caller has to wait, `tenant` is
    /// charged `cost` in the fair queue.
    pub async fn acquire(&self, tenant: Option<Tenant>, size: usize, cost: u64) -> FairPermit {
        let answered = {
            let mut state = self.state();
            if state.waiters.is_empty() && state.has_room(size) {
                state.taken += size;
                return FairPermit {
                    semaphore: self.clone(),
                    size,
                };
            }
            let (answer, answered) = oneshot::channel();
            state.waiters.push(tenant, Waiter { size, cost, answer });
            answered
        };
        // The new waiter may be first in fair order, and may fit immediately.
        self.release(0);
        // If this future is cancelled, dropping this empty permit admits the waiters that were
        // queued behind it and already fit. The await below drops `answered` before the permit.
        let _admit_next = FairPermit {
            semaphore: self.clone(),
            size: 0,
        };
        answered
            .await
            .expect("only a waiter that has gone gets no permit")
    }

    fn release(&self, size: usize) {
        let mut state = self.state();
        let mut admitted = Vec::new();
        state.taken -= size;

        while state
            .waiters
            .peek()
            .is_some_and(|(_, next)| next.answer.is_closed() || state.has_room(next.size))
        {
            if let Some((tenant, waiter)) = state
                .waiters
                .pop()
                .filter(|(_, next)| !next.answer.is_closed())
            {
                state.taken += waiter.size;
                state.waiters.charge(tenant, waiter.cost);
                admitted.push(waiter);
            }
        }

        // Dropping a permit takes the lock again.
        drop(state);
        for Waiter { size, answer, .. } in admitted {
            // If the waiter was cancelled meanwhile, the permit is dropped, and its capacity goes
            // to the next waiter.
            let _ = answer.send(FairPermit {
                semaphore: self.clone(),
                size,
            });
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }
}

impl State {
    fn has_room(&self, size: usize) -> bool {
        self.taken == 0 || self.taken + size <= self.capacity
    }
}

impl Drop for FairPermit {
    fn drop(&mut self) {
        self.semaphore.release(self.size);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use proptest::prelude::*;

    const KEY: Tenant = Tenant::of_key([1; 12]);
    const OTHER_KEY: Tenant = Tenant::of_key([2; 12]);

    fn user(number: usize) -> Option<Tenant> {
        Some(KEY.user("app", &number.to_string()))
    }

    /// Serves items that are their own costs.
    fn serve(queue: &mut FairQueue<u64>, count: usize) -> Vec<u64> {
        let next = |_| {
            let (tenant, cost) = queue.pop().unwrap();
            queue.charge(tenant, cost);
            cost
        };
        (0..count).map(next).collect()
    }

    #[test]
    fn tenants_get_equal_costs_and_not_equal_counts() {
        let mut queue = FairQueue::default();
        (0..9).for_each(|_| queue.push(user(0), 30));
        (0..9).for_each(|_| queue.push(user(1), 10));
        assert_eq!(serve(&mut queue, 8), [30, 10, 10, 10, 30, 10, 10, 10]);
    }

    #[test]
    fn a_thousand_users_get_as_much_as_their_keys_own_credentials_and_half_as_much_as_another_key()
    {
        let mut queue = FairQueue::default();
        (0..1000).for_each(|number| queue.push(user(number), 'u'));
        (0..9).for_each(|_| queue.push(Some(KEY), 'k'));
        (0..9).for_each(|_| queue.push(Some(OTHER_KEY), 'o'));
        assert_eq!(
            (0..8).map(|_| queue.pop().unwrap().1).collect::<String>(),
            "uokouoko"
        );
    }

    #[test]
    fn a_debt_outlasts_an_empty_queue_and_idle_time_earns_no_credit() {
        let mut queue = FairQueue::default();
        (0..100).for_each(|_| queue.push(user(0), 25));
        serve(&mut queue, 100);
        queue.push(user(0), 25);
        (0..9).for_each(|_| queue.push(user(1), 10));
        assert_eq!(serve(&mut queue, 5), [10, 10, 10, 25, 10]);
    }

    #[test]
    fn a_stream_of_new_tenants_starves_no_old_one_and_is_forgotten() {
        let mut queue = FairQueue::default();
        let mut served = Vec::new();
        (0..3).for_each(|_| queue.push(user(0), 11));
        for number in 1..20 {
            queue.push(user(number), 10);
            served.extend(serve(&mut queue, 1));
        }
        assert_eq!(queue.len_of(user(0)), 0, "{served:?}");
        let mut queue = FairQueue::<()>::default();
        (0..=u8::MAX).for_each(|key| {
            (0..2).for_each(|n| queue.charge(Some(Tenant::of_key([key; 12])), 1 + n * 999));
        });
        assert!(queue.0.branches.len() <= IDLE_DEBTORS_MAX);
    }

    #[test]
    fn a_full_queue_drops_the_newest_item_of_the_heaviest_tenant() {
        let mut queue = FairQueue::default();
        (0..3).for_each(|item| queue.push(user(0), item));
        queue.push(user(1), 7);
        queue.push(Some(OTHER_KEY), 8);
        assert_eq!(queue.pop_heaviest(), Some((user(0), 2)));
    }

    proptest! {
        #[test]
        fn each_tenant_is_a_plain_queue(steps in prop::collection::vec((0..7_u8, 0..5_usize, 0..99_u64), 0..60)) {
            let tenants = [None, Some(KEY), Some(OTHER_KEY), user(0), user(1)];
            let mut queue = FairQueue::default();
            let mut model = BTreeMap::<_, VecDeque<u64>>::new();
            for (step, tenant, number) in steps {
                let tenant = tenants[tenant];
                match step {
                    0 | 1 => {
                        queue.push(tenant, number);
                        model.entry(tenant).or_default().push_back(number);
                    }
                    2 => {
                        queue.push_front(tenant, number);
                        model.entry(tenant).or_default().push_front(number);
                    }
                    3 if !queue.is_empty() => {
                        let (tenant, &item) = queue.peek().unwrap();
                        prop_assert_eq!(queue.pop(), Some((tenant, item)));
                        prop_assert_eq!(model.entry(tenant).or_default().pop_front(), Some(item));
                    }
                    4 if !queue.is_empty() => {
                        let (tenant, item) = queue.pop_heaviest().unwrap();
                        prop_assert_eq!(model.entry(tenant).or_default().pop_back(), Some(item));
                    }
                    5 => {
                        queue.extract(|item| *item > number);
                        model.values_mut().for_each(|items| items.retain(|item| *item <= number));
                    }
                    _ => queue.charge(tenant, number),
                }
                prop_assert_eq!(queue.len(), model.values().map(VecDeque::len).sum::<usize>());
                prop_assert_eq!(queue.len_of(tenant), model.entry(tenant).or_default().len());
            }
        }
    }

    #[test]
    fn a_new_tenant_passes_a_backlog_and_a_waiter_that_has_gone_keeps_nothing() {
        let semaphore = FairSemaphore::new(4);
        let acquire =
            |key, size| Box::pin(semaphore.acquire(Some(Tenant::of_key([key; 12])), size, 1));
        let oversized = acquire(1, 9).now_or_never().unwrap();
        let mut waiters = [1, 1, 1, 2].map(|key| acquire(key, 3));
        assert!(
            waiters
                .iter_mut()
                .all(|waiter| waiter.now_or_never().is_none())
        );
        let [admitted_and_gone, gone, mut last, joining_node] = waiters;
        drop((gone, oversized, admitted_and_gone));
        let permit = joining_node.now_or_never().unwrap();
        assert!(last.as_mut().now_or_never().is_none());
        drop(permit);
        assert!(last.now_or_never().is_some());
        assert_eq!(semaphore.state().taken, 0);
    }

    #[test]
    fn cancelling_the_first_waiter_admits_a_later_waiter_that_fits() {
        let semaphore = FairSemaphore::new(4);
        let acquire = |size| Box::pin(semaphore.acquire(None, size, 1));
        let _held = acquire(2).now_or_never().unwrap();
        let [mut large, mut small] = [3, 1].map(acquire);
        assert!(large.as_mut().now_or_never().is_none());
        assert!(small.as_mut().now_or_never().is_none());
        drop(large);
        assert!(small.now_or_never().is_some());
    }
}
