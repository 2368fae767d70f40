//! Limits the resources that clients use (memory, connections and polls), and divides them fairly
//! among tenants. A tenant is an access key, or one user of an access key.
//!
//! A [`Budget`] combines a [`Ledger`], which counts each tenant's usage, with handles to the
//! requests that use the resource. The budget can therefore *displace* (abort) requests of a tenant
//! with high usage to make room for a tenant with low usage. A [`Share`] is a reservation from a
//! budget, released on drop. Requests and responses have separate budgets. A task that waits for a
//! response share never holds another response share, so waiting cannot deadlock.
//!
//! Lock order: a connection drops shares while it holds its own lock, so a budget must never access
//! a request while it holds the budget's lock.

pub mod limits;
mod waiters;

use crate::edge::RequestHandle;
use limits::{
    ANONYMOUS_BYTES_MAX, ANSWERS_BYTES_MAX, CANDIDATES_MAX, CANDIDATES_PER_TENANT_MAX,
    DISPLACE_INTERVAL, REQUESTS_BYTES_MAX, SHARE_TIMEOUT, TIME_LIMIT, UNCOUNTED_BYTES_MAX,
};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::timeout;
use troupe_base::clock::monotonic_now;
use troupe_base::lock;
use troupe_base::tenant::{LargerHolder, Ledger, Tenant};
use waiters::{EstimatePermit, Waiters};

/// The tenant to which the usage of all unauthenticated clients is charged.
pub(crate) const UNAUTHENTICATED_CLIENTS: Tenant = Tenant::of_key(*b"any stranger");

/// Returns a warning if the process's memory limit, `limit_bytes`, is less than the request and
/// response budgets together.
pub fn memory_warning(limit_bytes: u64) -> Option<String> {
    let limit_mib = limit_bytes >> 20;
    let budgets_mib = (REQUESTS_BYTES_MAX + ANSWERS_BYTES_MAX) as u64 >> 20;
    (limit_mib < budgets_mib).then(|| {
        format!(
            "this node may use {limit_mib} MiB of memory, but admits {budgets_mib} MiB of requests and responses: many large \
             ones at once can get it killed. Give it 1 GiB"
        )
    })
}

/// A node's memory budgets for requests and responses. Clones refer to the same budgets.
#[derive(Debug, Clone)]
pub(crate) struct Budgets {
    /// The memory budget for request bodies and data derived from them.
    pub(crate) requests: Arc<Budget>,
    /// The memory budget for responses. A response is counted until the client has received its
    /// last byte.
    pub(crate) answers: Arc<Budget>,
}

impl Default for Budgets {
    fn default() -> Budgets {
        Budgets {
            requests: Budget::new(REQUESTS_BYTES_MAX, ANONYMOUS_BYTES_MAX),
            answers: Budget::new(ANSWERS_BYTES_MAX, 0),
        }
    }
}

/// A limited pool of bytes or slots, from which tenants reserve [`Share`]s.
#[derive(Debug)]
pub struct Budget {
    /// The maximum amount that all [`UNAUTHENTICATED_CLIENTS`] together may reserve.
    anonymous_max: usize,
    state: Mutex<BudgetState>,
    waiters: Arc<Waiters>,
    released: Notify,
}

#[derive(Debug)]
struct BudgetState {
    ledger: Ledger,
    /// The shares that are counted in the ledger, each with the request to abort if the share is
    /// displaced.
    entries: BTreeMap<EntryKey, Option<RequestHandle>>,
    entries_made: u64,
}

/// Identifies a share in a budget. Sorts by tenant, then largest share first, then oldest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct EntryKey {
    tenant: Tenant,
    amount: Reverse<usize>,
    number: u64,
}

/// The tenant and the request to which a share of a budget is charged.
#[derive(Debug, Clone)]
pub(crate) struct BudgetOwner {
    pub(crate) tenant: Tenant,
    /// The request to abort if the share is taken away to make room for another tenant. If `None`,
    /// the share is never taken away, and never causes other requests to be aborted.
    pub(crate) request: Option<RequestHandle>,
}

impl BudgetOwner {
    /// The owner of shares that are reserved before the client is authenticated.
    pub(crate) const UNAUTHENTICATED_CLIENT: BudgetOwner = BudgetOwner {
        tenant: UNAUTHENTICATED_CLIENTS,
        request: None,
    };
}

/// The error returned when a budget currently has no room for the tenant's reservation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BudgetExhausted;

/// A reservation of bytes or slots from a [`Budget`], released on drop.
#[derive(Debug)]
pub struct Share {
    budget_owner: BudgetOwner,
    amount: usize,
    /// The sequence number in the share's [`EntryKey`], which distinguishes shares of equal tenant
    /// and size.
    number: u64,
    /// `Some` while `amount` is only an estimate of a response's size. The permit limits how many
    /// responses are built at once.
    permit: Option<EstimatePermit>,
    budget: Arc<Budget>,
}

impl Budget {
    /// Creates a budget of `bytes_max` bytes, of which unauthenticated clients may reserve at most
    /// `anonymous_bytes_max`.
    pub fn new(bytes_max: usize, anonymous_bytes_max: usize) -> Arc<Budget> {
        Budget::of(Ledger::new(bytes_max as u64, 1), anonymous_bytes_max)
    }

    /// Creates a budget of `slots` slots, in which one access key may use up to `per_free` times as
    /// many slots as remain free.
    pub(crate) fn of_slots(slots: usize, per_free: u64) -> Arc<Budget> {
        Budget::of(Ledger::new(slots as u64, per_free), 0)
    }

    fn of(ledger: Ledger, anonymous_max: usize) -> Arc<Budget> {
        let state = Mutex::new(BudgetState {
            ledger,
            entries: BTreeMap::new(),
            entries_made: 0,
        });
        Arc::new(Budget {
            anonymous_max,
            state,
            waiters: Arc::default(),
            released: Notify::new(),
        })
    }

    /// Returns a share of size zero, which can grow later. Takes no lock.
    pub(crate) fn empty_share(self: &Arc<Budget>, budget_owner: BudgetOwner) -> Share {
        Share {
            budget_owner,
            amount: 0,
            number: 0,
            permit: None,
            budget: Arc::clone(self),
        }
    }

    /// Reserves `amount` without waiting, aborting requests of larger tenants if necessary. Fails
    /// if there is still no room.
    pub(crate) fn take(
        self: &Arc<Budget>,
        budget_owner: BudgetOwner,
        amount: usize,
    ) -> Result<Share, BudgetExhausted> {
        let mut share = self.empty_share(budget_owner);
        share.grow_to(amount).map(|()| share)
    }

    /// Reserves `amount` unconditionally, for memory that is already allocated. This may exceed the
    /// budget, which then rejects the tenant's next requests.
    pub(crate) fn overdraw(self: &Arc<Budget>, budget_owner: BudgetOwner, amount: usize) -> Share {
        let mut share = self.empty_share(budget_owner);
        share.resize(amount);
        share
    }

    /// Reserves one unit without waiting. Always succeeds for a tenant that has nothing reserved,
    /// even if the budget is full.
    pub(crate) fn take_one(
        self: &Arc<Budget>,
        budget_owner: BudgetOwner,
    ) -> Result<Share, BudgetExhausted> {
        let mut share = self.empty_share(budget_owner);
        if share.grow_to(1).is_err() {
            let mut state = self.lock();
            if state.ledger.held(share.budget_owner.tenant) > 0 {
                return Err(BudgetExhausted);
            }
            state.resize(&mut share, 1);
        }
        Ok(share)
    }

    /// Waits until `bytes`, the estimated size of a response, can be reserved. `bytes` is capped at
    /// the most that the tenant could reserve in an empty budget. Waiters of one tenant are served
    /// in order of arrival.
    ///
    /// The caller must build its response and call [`Share::set_size`] promptly, because only a few
    /// shares may be estimates at a time.
    ///
    /// # Errors
    /// No space became free within [`SHARE_TIMEOUT`].
    pub(crate) async fn estimate(
        self: &Arc<Budget>,
        budget_owner: BudgetOwner,
        bytes: usize,
    ) -> Result<Share, BudgetExhausted> {
        let tenant = budget_owner.tenant;
        let lone_share = self.lock().ledger.lone_share(tenant);
        let bytes = bytes.min(usize::try_from(lone_share).unwrap_or(usize::MAX));
        let mut share = self.empty_share(budget_owner);

        // Boxed, so that this future does not enlarge the future of every request, including
        // requests that need no share.
        let wait = Box::pin(async {
            // Skip the queue only if no other response of this tenant is waiting.
            if !self.waiters.has_line(tenant) && share.open_estimate(bytes, Urgency::Patient).await
            {
                return;
            }

            let line = self.waiters.join_queue(tenant);
            let began = monotonic_now();
            // Wait until the tenant's earlier responses have left the queue.
            let _front = line.front.lock().await;
            let urgency = || {
                if began.elapsed() < TIME_LIMIT {
                    Urgency::Patient
                } else {
                    Urgency::Overdue
                }
            };
            while !share.open_estimate(bytes, urgency()).await {
                let _ = timeout(DISPLACE_INTERVAL, self.released.notified()).await;
            }

            // Wake the next waiter, because there may be room for another tenant too.
            self.released.notify_one();
        });

        timeout(SHARE_TIMEOUT, wait)
            .await
            .map_err(|_| BudgetExhausted)?;
        Ok(share)
    }

    /// Returns the total amount that all tenants have reserved.
    pub(crate) fn taken(&self) -> u64 {
        self.lock().ledger.total()
    }

    /// Tries to grow `share` to `amount`, and returns whether it succeeded.
    ///
    /// If the tenant's fair share of the budget is too small, aborts requests of tenants that use
    /// more. `urgency` determines which requests may be aborted.
    fn grow(&self, share: &mut Share, amount: usize, urgency: Urgency) -> bool {
        let tenant = share.budget_owner.tenant;
        let more = (amount - share.amount) as u64;
        loop {
            let mut state = self.lock();
            let exceeds_anonymous_limit = tenant == UNAUTHENTICATED_CLIENTS
                && state.ledger.held(tenant).saturating_add(more) > self.anonymous_max as u64;
            if exceeds_anonymous_limit {
                return false;
            }
            if state.ledger.fits(tenant, more) {
                state.resize(share, amount);
                return true;
            }

            if share.budget_owner.request.is_none() {
                return false;
            }
            // `choose` takes the locks of connections, so the budget's lock is released first.
            let candidates = state.candidates(tenant);
            drop(state);
            let Some(displaced) = choose(candidates, more, urgency) else {
                return false;
            };

            // If a chosen share was resized or released while the lock was not held, choose again.
            let mut state = self.lock();
            let is_choice_current = displaced
                .iter()
                .all(|(key, _)| state.entries.contains_key(key));
            if !is_choice_current {
                continue;
            }

            for (key, _) in &displaced {
                state.remove(*key);
            }
            state.resize(share, amount);
            drop(state);
            for (_, request) in &displaced {
                request.cut(monotonic_now());
            }
            return true;
        }
    }

    fn lock(&self) -> MutexGuard<'_, BudgetState> {
        // No code under this lock panics between two dependent updates, so poisoning is harmless.
        lock(&self.state)
    }
}

/// Chooses the requests to abort in order to free `amount`: the first candidates that [`yields`]
/// allows to be aborted. Returns `None` if their shares add up to less than `amount`.
fn choose(
    candidates: Vec<(LargerHolder, EntryKey, RequestHandle)>,
    amount: u64,
    urgency: Urgency,
) -> Option<Vec<(EntryKey, RequestHandle)>> {
    let now = monotonic_now();
    let mut chosen = Vec::new();
    let mut freed = 0;
    for (holder, key, request) in candidates {
        let activity = request.activity(now);
        if activity.is_some_and(|activity| yields(activity, holder, amount, urgency)) {
            freed += key.amount.0 as u64;
            chosen.push((key, request));
            if freed >= amount {
                return Some(chosen);
            }
        }
    }
    None
}

impl BudgetState {
    /// Sets the size of `share` and updates the ledger, without checking any limit.
    fn resize(&mut self, share: &mut Share, amount: usize) {
        self.remove(share.key());
        self.entries_made += 1;
        share.amount = amount;
        share.number = self.entries_made;
        if amount > 0 {
            self.ledger.charge(share.budget_owner.tenant, amount as u64);
            self.entries
                .insert(share.key(), share.budget_owner.request.clone());
        }

        debug_assert_eq!(
            self.entries.is_empty(),
            self.ledger.total() == 0,
            "the ledger counts the shares"
        );
    }

    /// Removes a share's entry and releases its amount in the ledger. Does nothing if the entry is
    /// already gone, which happens when the share was taken away for another tenant.
    fn remove(&mut self, key: EntryKey) {
        if self.entries.remove(&key).is_some() {
            self.ledger.release(key.tenant, key.amount.0 as u64);
        }
    }

    /// Returns the shares that could be taken away to make room for `asker`: the largest shares of
    /// the tenants that use more than `asker`, up to [`CANDIDATES_MAX`].
    fn candidates(&self, asker: Tenant) -> Vec<(LargerHolder, EntryKey, RequestHandle)> {
        let of_holder = |holder: LargerHolder| {
            let first = EntryKey {
                tenant: holder.tenant,
                amount: Reverse(usize::MAX),
                number: 0,
            };
            let entries = self
                .entries
                .range(first..)
                .take_while(move |(key, _)| key.tenant == holder.tenant);
            entries
                .take(CANDIDATES_PER_TENANT_MAX)
                .filter_map(move |(key, request)| Some((holder, *key, request.clone()?)))
        };

        self.ledger
            .larger_holders(asker)
            .flat_map(of_holder)
            .take(CANDIDATES_MAX)
            .collect()
    }
}

impl Share {
    /// Returns whether the share's size is zero.
    pub(crate) fn is_empty(&self) -> bool {
        self.amount == 0
    }

    pub(crate) fn amount(&self) -> usize {
        self.amount
    }

    /// Grows the share to at least `amount`.
    ///
    /// # Errors
    /// The budget has no room. The share is unchanged.
    pub(crate) fn grow_to(&mut self, amount: usize) -> Result<(), BudgetExhausted> {
        let is_held = amount <= self.amount
            || Arc::clone(&self.budget).grow(self, amount, Urgency::Immediate);
        if is_held {
            Ok(())
        } else {
            Err(BudgetExhausted)
        }
    }

    /// Replaces the estimated size with the real size of the response, even if that exceeds the
    /// budget, and releases the estimate permit. Sizes up to [`UNCOUNTED_BYTES_MAX`] count as zero.
    ///
    /// A caller that must wait before it knows the size should call [`Share::hold`] first.
    pub(crate) fn set_size(&mut self, bytes: usize) {
        self.resize(if bytes > UNCOUNTED_BYTES_MAX {
            bytes
        } else {
            0
        });
        self.permit = None;
    }

    /// Keeps the estimated bytes reserved, but releases the permit that limits how many responses
    /// are built at once. Other responses can then proceed while this response waits for other
    /// nodes.
    pub(crate) fn hold(&mut self) {
        self.set_size(self.amount);
    }

    /// Charges the share to `budget_owner` instead of its current owner. Called once the request is
    /// authenticated.
    ///
    /// # Errors
    /// The budget has no room for `budget_owner`. The share is then left empty.
    pub(crate) fn transfer_to(&mut self, budget_owner: BudgetOwner) -> Result<(), BudgetExhausted> {
        let amount = self.amount;
        self.resize(0);
        self.budget_owner = budget_owner;
        self.grow_to(amount)
    }

    /// Waits for an [`EstimatePermit`], then tries to grow the share to `bytes`. Returns whether
    /// the share has grown. The permit is kept only on success.
    async fn open_estimate(&mut self, bytes: usize, urgency: Urgency) -> bool {
        let budget = Arc::clone(&self.budget);
        let permit = budget.waiters.permit(self.budget_owner.tenant).await;
        let is_open = permit.is_some() && budget.grow(self, bytes, urgency);
        self.permit = if is_open { permit } else { None };
        is_open
    }

    fn resize(&mut self, amount: usize) {
        if amount != self.amount {
            let budget = Arc::clone(&self.budget);
            budget.lock().resize(self, amount);
            budget.released.notify_one();
        }
    }

    fn key(&self) -> EntryKey {
        EntryKey {
            tenant: self.budget_owner.tenant,
            amount: Reverse(self.amount),
            number: self.number,
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// What a request is currently doing. This determines whether the request may be aborted to make
/// room for another tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestActivity {
    /// The client is too slow at sending the body or reading the response.
    Stalled,
    /// The request is a poll or a watch.
    Polling,
    /// The request is a read, or a write whose body is still being received.
    Moving,
    /// The request is a write that may already have taken effect, and whose client does not know
    /// the result yet.
    Writing,
}

/// How urgently a request needs room in a budget. A more urgent request may abort more kinds of
/// other requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Urgency {
    /// The request has waited for less than [`TIME_LIMIT`]. Only stalled requests are aborted for
    /// it.
    Patient,
    /// The request has waited for at least [`TIME_LIMIT`]. Requests that make progress may be
    /// aborted for it too.
    Overdue,
    /// The request cannot wait, and is rejected unless room is made now.
    Immediate,
}

/// Returns whether a request of `holder` that is doing `activity` may be aborted, to make room for
/// another tenant that asks for `amount`.
///
/// Stalled requests may always be aborted, polls whenever `urgency` is `Immediate`, and writes in
/// flight never. Otherwise the asking request must not be `Patient`, and `holder` must use more
/// than twice what the asking tenant would use. Without that margin, tenants of similar size would
/// abort each other's requests and none would finish.
fn yields(activity: RequestActivity, holder: LargerHolder, amount: u64, urgency: Urgency) -> bool {
    match activity {
        RequestActivity::Stalled => true,
        RequestActivity::Polling if urgency == Urgency::Immediate => true,
        RequestActivity::Polling | RequestActivity::Moving => {
            urgency != Urgency::Patient
                && holder.held / 2 > holder.asker_held.saturating_add(amount)
        }
        RequestActivity::Writing => false,
    }
}

#[cfg(test)]
mod tests;
