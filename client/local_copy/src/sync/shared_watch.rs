//! One watch for all idle local copies of single partitions in a bucket.
//!
//! The shared watch only wakes a local copy, which then fetches the changes from its own cursor. So a local copy never
//! receives an event that is older than its own last write.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::events::EventKind;
use super::remote::Watch;
use crate::engine::runtime::Runtime;
use crate::engine::tasks::{Task, beside, join_all, race};
use crate::engine::{Engine, Host};
use crate::{Result, limits};

/// The watch that the idle local copies of one bucket share, so that they need one connection instead of one each.
#[derive(Clone)]
pub struct SharedWatch(Arc<Owner>);

/// A reference to a [`SharedWatch`] that does not keep its engine running.
#[derive(Clone)]
pub struct WeakSharedWatch(Weak<Owner>);

/// Ends the engine of a shared watch when it is dropped.
struct Owner(Arc<Board>);

/// Where local copies wait for the shared watch.
pub(super) struct Board {
    runtime: Runtime,
    waiters: Mutex<Vec<Arc<Waiter>>>,
    is_abandoned: AtomicBool,
}

struct Waiter {
    partition_key: String,
    event_id: String,
    host: Arc<dyn Host>,
    /// Set when the partition may have changed, or to the error of an outage.
    outcome: Mutex<Option<Result<()>>>,
}

/// A waiter's place on the board, which it leaves when this value is dropped.
struct Place<'a>(&'a Board, Arc<Waiter>);

/// The waiters of one connection by their partition keys.
type Group<'a> = BTreeMap<&'a str, &'a Waiter>;

impl SharedWatch {
    /// Creates a shared watch and its engine, which only sends and cancels requests. The engine finishes when all clones
    /// are dropped, including those that the engines of local copies hold until they finish.
    pub fn new(host: Arc<dyn Host>) -> (Self, Engine) {
        let runtime = Runtime::new(host);
        let board = Arc::new(Board::new(runtime.clone()));
        let watch = Self(Arc::new(Owner(board.clone())));
        let root = async move {
            let abandoned = board
                .runtime
                .until(|| board.is_abandoned.load(Ordering::SeqCst));
            beside(abandoned, board.serve()).await;
        };
        (watch, Engine::new(runtime, root))
    }

    /// Returns a reference with which later local copies can share this watch as long as it exists.
    pub fn downgrade(&self) -> WeakSharedWatch {
        WeakSharedWatch(Arc::downgrade(&self.0))
    }

    pub(super) fn board(&self) -> Arc<Board> {
        self.0.0.clone()
    }
}

impl WeakSharedWatch {
    /// Returns the shared watch, unless its engine has been told to finish.
    pub fn upgrade(&self) -> Option<SharedWatch> {
        self.0.upgrade().map(SharedWatch)
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.is_abandoned.store(true, Ordering::SeqCst);
        self.0.runtime.host().wake();
    }
}

impl Board {
    pub(super) fn new(runtime: Runtime) -> Self {
        Self {
            runtime,
            waiters: Mutex::default(),
            is_abandoned: AtomicBool::new(false),
        }
    }

    /// Waits, in the engine of `runtime`, until the partition may have changed since `event_id`. Fails in an outage.
    pub(super) async fn await_change(
        &self,
        runtime: &Runtime,
        partition_key: &str,
        event_id: String,
    ) -> Result<()> {
        let waiter = Arc::new(Waiter {
            partition_key: partition_key.to_owned(),
            event_id,
            host: runtime.host().clone(),
            outcome: Mutex::default(),
        });
        self.waiters.lock().push(waiter.clone());
        let place = Place(self, waiter);
        self.runtime.host().wake();
        runtime.until_some(|| place.1.outcome.lock().clone()).await
    }

    /// Keeps watches open for the present waiters.
    pub(super) async fn serve(&self) -> Infallible {
        loop {
            let waiters = self
                .runtime
                .until_some(|| Some(self.present()).filter(|present| !present.is_empty()))
                .await;
            let groups = grouped(&waiters);
            let behind = AtomicUsize::new(groups.len());
            let watches = groups
                .iter()
                .map(|group| Box::pin(self.watch(group, &behind)) as Task<'_>);

            // The watches start over only after all have caught up. Otherwise, on a slow link, frequent changes of the
            // waiters would cancel every watch before it responds.
            let is_outdated = || {
                let is_same = self
                    .present()
                    .iter()
                    .map(Arc::as_ptr)
                    .eq(waiters.iter().map(Arc::as_ptr));
                !is_same && behind.load(Ordering::SeqCst) == 0
            };
            let outdated = async {
                self.runtime.until(is_outdated).await;
                // Local copies often become idle together.
                self.runtime.sleep(limits::POLL_DELAY).await;
            };
            let deserted = self
                .runtime
                .until(|| waiters.iter().all(|waiter| waiter.is_woken()));
            race(race(deserted, outdated), join_all(watches.collect())).await;
        }
    }

    fn present(&self) -> Vec<Arc<Waiter>> {
        self.waiters
            .lock()
            .iter()
            .filter(|waiter| !waiter.is_woken())
            .cloned()
            .collect()
    }

    async fn watch(&self, group: &Group<'_>, behind: &AtomicUsize) {
        let keys: Vec<_> = group.keys().copied().collect();
        let event_ids: Vec<_> = group
            .values()
            .map(|waiter| waiter.event_id.as_str())
            .collect();
        let mut watch =
            Watch::of_partitions(&self.runtime, &keys, Some(&event_ids.join(".")), false)
                .failing_on_silence();
        let mut is_behind = true;
        let mut catch_up = || {
            behind.fetch_sub(
                usize::from(std::mem::take(&mut is_behind)),
                Ordering::SeqCst,
            )
        };

        let error = loop {
            let events = match watch.next(limits::STEP_ITEMS).await {
                Ok(events) => events,
                Err(error) => break error,
            };
            for event in events {
                let changed = match event.kind {
                    EventKind::Item { partition_key, .. } => Some(partition_key),
                    EventKind::Prune(prune) => Some(prune.partition_key),
                    EventKind::Reset(reset) => reset.partition_key,
                    EventKind::Moved | EventKind::Partition(_) => continue,
                    EventKind::Ready => {
                        catch_up();
                        continue;
                    }
                };
                let is_affected = |waiter: &&&Waiter| {
                    changed
                        .as_ref()
                        .is_none_or(|key| *key == waiter.partition_key)
                };
                group
                    .values()
                    .filter(is_affected)
                    .for_each(|waiter| waiter.wake(Ok(())));
            }
        };

        // Any other error may affect only one partition. Each local copy finds out with its own watch.
        catch_up();
        for waiter in group.values() {
            waiter.wake(if error.is_outage() {
                Err(error.clone())
            } else {
                Ok(())
            });
        }
    }
}

impl Waiter {
    fn is_woken(&self) -> bool {
        self.outcome.lock().is_some()
    }

    fn wake(&self, outcome: Result<()>) {
        if !self.is_woken() {
            *self.outcome.lock() = Some(outcome);
            self.host.wake();
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.1.outcome.lock().get_or_insert(Ok(()));
        self.0
            .waiters
            .lock()
            .retain(|waiter| !Arc::ptr_eq(waiter, &self.1));
        self.0.runtime.host().wake();
    }
}

/// Divides `waiters` into groups that each fit into one request, which can name a partition only once.
fn grouped(waiters: &[Arc<Waiter>]) -> Vec<Group<'_>> {
    let mut groups: Vec<Group<'_>> = Vec::new();
    for waiter in waiters {
        let key = waiter.partition_key.as_str();
        match groups
            .iter_mut()
            .find(|group| !group.contains_key(key) && group.len() < limits::WATCH_PARTITIONS_MAX)
        {
            Some(group) => drop(group.insert(key, waiter)),
            None => groups.push(Group::from([(key, &**waiter)])),
        }
    }
    groups
}
