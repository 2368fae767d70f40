//! Accounts for what is held for clients: memory, connections and polls.
//!
//! A [`Budget`] is a [`Ledger`] that knows the requests behind its numbers, and so can end those of
//! a large holder for a small one. A [`Share`] is a part of it, released on drop. Requests and
//! responses have separate budgets. A task that waits for a response share never holds another one,
//! so there is no cyclic wait.
//!
//! Connections drop shares under their locks. So a budget never touches a request under its own
//! lock.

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

/// The account of all unauthenticated clients.
pub(crate) const UNAUTHENTICATED_CLIENTS: Tenant = Tenant::of_key(*b"any stranger");

/// A warning if a process that may use `limit_bytes` cannot hold what its budgets admit.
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

/// The budgets of a node. Clones refer to the same budgets.
#[derive(Debug, Clone)]
pub(crate) struct Budgets {
    /// For request bodies and data derived from them.
    pub(crate) requests: Arc<Budget>,
    /// For responses, until the client has received their last byte.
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

/// Bytes or slots that may be held at the same time.
#[derive(Debug)]
pub struct Budget {
    /// The limit for [`UNAUTHENTICATED_CLIENTS`].
    anonymous_max: usize,
    state: Mutex<BudgetState>,
    waiters: Arc<Waiters>,
    released: Notify,
}

#[derive(Debug)]
struct BudgetState {
    ledger: Ledger,
    /// The shares that the ledger counts.
    entries: BTreeMap<EntryKey, Option<RequestHandle>>,
    entries_made: u64,
}

/// Orders the shares of an account: the largest first, and then the oldest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct EntryKey {
    tenant: Tenant,
    amount: Reverse<usize>,
    number: u64,
}

/// Who is charged for a share.
#[derive(Debug, Clone)]
pub(crate) struct BudgetOwner {
    pub(crate) tenant: Tenant,
    /// The request that ends if the share is taken away. Without one, the share neither displaces
    /// nor is displaced.
    pub(crate) request: Option<RequestHandle>,
}

impl BudgetOwner {
    /// A client that is not authenticated yet.
    pub(crate) const UNAUTHENTICATED_CLIENT: BudgetOwner = BudgetOwner {
        tenant: UNAUTHENTICATED_CLIENTS,
        request: None,
    };
}

/// The budget has no room for this account at present.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BudgetExhausted;

/// A part of a budget, released on drop.
#[derive(Debug)]
pub struct Share {
    budget_owner: BudgetOwner,
    amount: usize,
    /// The number in the key of its entry.
    number: u64,
    /// Held while the amount is an estimate.
    permit: Option<EstimatePermit>,
    budget: Arc<Budget>,
}

impl Budget {
    /// A budget of `bytes_max`, of which unauthenticated clients may hold `anonymous_bytes_max`.
    pub fn new(bytes_max: usize, anonymous_bytes_max: usize) -> Arc<Budget> {
        Budget::of(Ledger::new(bytes_max as u64, 1), anonymous_bytes_max)
    }

    /// A budget in which a key may hold `per_free` slots for each free one.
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

    /// An empty share that can grow. Creating it takes no lock.
    pub(crate) fn empty_share(self: &Arc<Budget>, budget_owner: BudgetOwner) -> Share {
        Share {
            budget_owner,
            amount: 0,
            number: 0,
            permit: None,
            budget: Arc::clone(self),
        }
    }

    /// A share of `amount`, at once or not at all.
    pub(crate) fn take(
        self: &Arc<Budget>,
        budget_owner: BudgetOwner,
        amount: usize,
    ) -> Result<Share, BudgetExhausted> {
        let mut share = self.empty_share(budget_owner);
        share.grow_to(amount).map(|()| share)
    }

    /// A share for memory that is in use already, and so cannot be refused. It may overdraw the
    /// budget, which then refuses the account's next requests.
    pub(crate) fn overdraw(self: &Arc<Budget>, budget_owner: BudgetOwner, amount: usize) -> Share {
        let mut share = self.empty_share(budget_owner);
        share.resize(amount);
        share
    }

    /// A share of one unit. An account that holds nothing always gets it.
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

    /// Waits for a share of an estimated size. Waiters of one account are served in order of
    /// arrival, and `bytes` is capped at the most that it can hold. The caller must build its
    /// response and set the share's size promptly, because only a few estimates may be open at a
    /// time.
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

        // Boxed, so that a request that needs no share does not carry the memory for it.
        let wait = Box::pin(async {
            // A response does not overtake the waiting ones of its account.
            if !self.waiters.has_line(tenant) && share.open_estimate(bytes, Urgency::Patient).await
            {
                return;
            }

            let line = self.waiters.join_queue(tenant);
            let began = monotonic_now();
            // Waits until the earlier ones have left.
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

            // There may be room for another account too.
            self.released.notify_one();
        });

        timeout(SHARE_TIMEOUT, wait)
            .await
            .map_err(|_| BudgetExhausted)?;
        Ok(share)
    }

    /// What all accounts hold.
    pub(crate) fn taken(&self) -> u64 {
        self.lock().ledger.total()
    }

    /// Grows `share` to `amount`, within its account's share or at the cost of larger holders.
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

            // If a chosen share has changed meanwhile, the choice is made again.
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

/// The first candidates that yield and together hold `amount`; `None` if they do not suffice.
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
    /// Sets the amount of a share, whether it fits or not.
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

    /// A share that was displaced has no entry any more.
    fn remove(&mut self, key: EntryKey) {
        if self.entries.remove(&key).is_some() {
            self.ledger.release(key.tenant, key.amount.0 as u64);
        }
    }

    /// The largest shares of the accounts that have to make room for `asker`.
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
    /// Whether the share holds nothing.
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

    /// Replaces the estimate with the real size, which may overdraw the budget. If the caller must
    /// wait before it knows the size, it calls [`Share::hold`] first.
    pub(crate) fn set_size(&mut self, bytes: usize) {
        self.resize(if bytes > UNCOUNTED_BYTES_MAX {
            bytes
        } else {
            0
        });
        self.permit = None;
    }

    /// Keeps the estimated bytes but closes the estimate, so that other responses proceed while
    /// this one waits for other nodes.
    pub(crate) fn hold(&mut self) {
        self.set_size(self.amount);
    }

    /// Moves the share to `budget_owner`, once the request is authenticated.
    ///
    /// # Errors
    /// The budget has no room for `budget_owner`. The share is empty then.
    pub(crate) fn transfer_to(&mut self, budget_owner: BudgetOwner) -> Result<(), BudgetExhausted> {
        let amount = self.amount;
        self.resize(0);
        self.budget_owner = budget_owner;
        self.grow_to(amount)
    }

    /// Waits for a permit, and keeps it if there is room for `bytes`.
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

/// What a request is doing, which decides whether it may be ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestActivity {
    /// Its client lags behind.
    Stalled,
    /// It is a poll or a watch.
    Polling,
    /// It reads, or its body is in transit.
    Moving,
    /// It is a write whose client does not know the outcome yet.
    Writing,
}

/// How badly room is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Urgency {
    /// The request has just begun to wait.
    Patient,
    /// The request has waited for a while.
    Overdue,
    /// The request is refused otherwise.
    Immediate,
}

/// Whether a request of `holder` ends for one that asks for `amount`. A request that makes progress
/// yields only to an account of less than half the size, or equals would end each other's requests
/// and none would finish.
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
