//! The simulated clients. They call a node's `Replicas` as its gateway does, so they run within the
//! node's process and end with it. Their observations are stored in the [`Oracles`], which outlive
//! every process.

pub(crate) mod bank;
mod control;
mod counter;
pub(crate) mod items;
mod listeners;
pub(crate) mod locks;
pub(crate) mod queue;
mod quota;
mod subscribers;
mod tags;
pub(crate) mod users;

use crate::durable;
use crate::node::id_of;
use crate::oracle::ItemOracle;
use crate::plan::Workload;
use crate::run::{Moving, Phase, Promise, Run};
use items::{NOTES, SESSIONS};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use troupe_base::ids::{ShardIndex, SortKey};
use troupe_data_plane::item_of_revocations;
use troupe_engine::Engine;
use troupe_in_memory_cluster::partition;
use troupe_quorum::message::transaction::{
    Idempotency, ItemAction, ItemOperation, RequestResult, Transaction, TransactionBody,
};
use troupe_shard::WriteError;
use troupe_store::idempotency::TransactionId;

/// How long before an event the clients begin to call without a pause.
const RUSH_MS: u64 = 100;

/// The shortest time from the beginning of a client's call to that of its next one, when it does not
/// pause. It bounds the cost of a run on fast machines.
const CALL_INTERVAL_MS_MIN: u64 = 8;

#[derive(Default)]
pub(crate) struct Oracles {
    pub(crate) items: RefCell<ItemOracle>,
    pub(crate) bank: RefCell<bank::Bank>,
    pub(crate) control: RefCell<control::ControlOracle>,
    pub(crate) answered: RefCell<Vec<durable::Answered>>,
    /// When the last failed call of each machine had begun.
    pub(crate) failed_calls: RefCell<BTreeMap<usize, u64>>,
    counter: RefCell<counter::Counter>,
    lock: RefCell<locks::Lock>,
    queue: RefCell<queue::Queue>,
    users: RefCell<users::Users>,
    devices: subscribers::Devices,
    /// Each call holds a clone until it ends, or its process does.
    calls: Rc<()>,
    /// So does each transaction that has begun during a layout change.
    moving_transactions: Rc<()>,
}

impl Oracles {
    pub(crate) fn open_calls(&self) -> Option<String> {
        let open = Rc::strong_count(&self.calls) - 1;
        (open > 0).then(|| format!("{open} calls are not answered"))
    }
}

/// An error means that a call was not served.
type Served<T = ()> = Result<T, Box<dyn Error>>;

#[derive(Clone, Copy, Debug)]
enum Call {
    /// In the partition with this name.
    Read(&'static str),
    Write(&'static str),
    List(&'static str),
    /// In the partitions that the run's followers follow.
    WriteFollowed,
    Count,
    Outlive,
    Poll,
    Watch,
    Listen,
    /// In the ledger with this number.
    Transfer(usize),
    Claim,
    Raise,
    Lock,
    FillQuota,
    Enqueue,
    Work,
    ListJobs,
    SignOut,
    Authenticate,
    ChangeKey,
}

struct Client {
    run: Rc<Run>,
    machine: usize,
    engine: Engine,
}

/// The names of the clients' partitions.
pub(crate) fn partitions() -> impl Iterator<Item = &'static str> {
    items::PARTITIONS
        .into_iter()
        .chain(bank::LEDGERS)
        .chain([queue::JOBS])
}

/// All shards that get items.
pub(crate) fn shards() -> BTreeSet<ShardIndex> {
    let of_user = |user| Some(item_of_revocations(&(users::KEY, users::named(user)))?.0);
    let revocations = users::USERS.into_iter().filter_map(of_user);
    let all = partitions().map(partition).chain(revocations);
    all.map(|it| it.shard()).collect()
}

/// Starts the clients of one process. Each draws its calls from a list, and makes one at a time.
pub(crate) fn spawn(run: &Rc<Run>, machine: usize, engine: &Engine) -> Vec<JoinHandle<()>> {
    run.oracles.bank.borrow_mut().forget_clients_of(machine);

    let start = |calls: &&'static [Call]| {
        let client = Client {
            run: Rc::clone(run),
            machine,
            engine: engine.clone(),
        };
        actix_rt::spawn(client.keep_calling(calls))
    };
    let lists = run.plan.workloads.iter().copied().flat_map(calls_of);
    lists.map(start).collect()
}

/// Makes the last changes before the cluster converges, while all subscribers are disconnected.
/// Deletes an item in `NOTES`, and in some runs writes two concurrent sessions.
pub(crate) async fn delete_last(run: Rc<Run>, machine: usize, engine: Engine) {
    sleep(Duration::from_secs(6)).await;
    let client = Client {
        run,
        machine,
        engine,
    };
    if let Err(error) = items::delete(&client, items::LAST_DELETED).await {
        client.run.note(error);
    }

    // The other runs leave the sessions alone, because a write makes up for a missed signal.
    let run = &client.run;
    let may_stay_hidden = run.plan.delays_deletions() && run.plan.followed.contains(&SESSIONS);
    if may_stay_hidden
        && run.draw(2) == 0
        && let Err(error) = items::write_siblings(&client).await
    {
        run.note(error);
    }
}

/// One list for each client of a node.
fn calls_of(workload: Workload) -> &'static [&'static [Call]] {
    use Call::*;
    match workload {
        Workload::Notes => &[
            &[Write(NOTES), Write(NOTES), Read(NOTES), List(NOTES)],
            &[Write(NOTES), Write(NOTES), Read(NOTES), Poll, Poll, Count],
        ],
        Workload::Subscribers => &[&[WriteFollowed], &[Watch]],
        Workload::Listeners => &[&[WriteFollowed], &[Listen]],
        Workload::Counter => &[&[Raise]],
        Workload::Locks => &[&[Lock, Lock, Lock, FillQuota]],
        Workload::Sessions => &[&[
            Write(SESSIONS),
            Write(SESSIONS),
            Read(SESSIONS),
            List(SESSIONS),
            Outlive,
        ]],
        Workload::Transfers => &[&[Transfer(0), Transfer(0), Transfer(1)]],
        Workload::Jobs => &[&[Enqueue, Work, ListJobs, Claim]],
        Workload::Access => &[&[
            Authenticate,
            Authenticate,
            Authenticate,
            Authenticate,
            SignOut,
            SignOut,
            ChangeKey,
        ]],
    }
}

impl Client {
    async fn keep_calling(self, calls: &[Call]) {
        let run = &self.run;
        let mut began_ms = 0;
        loop {
            self.pause(began_ms).await;
            match run.phase.get() {
                Phase::Founding | Phase::Converging => continue,
                Phase::Repairing if run.draw(4) > 0 => continue,
                Phase::Resting => return,
                Phase::Eventful | Phase::Repairing | Phase::Converged => {}
            }

            if self.is_joining() {
                continue;
            }

            let _open = Rc::clone(&run.oracles.calls);
            began_ms = run.now_ms();
            let call = run.pick(calls);
            let must_succeed = run.is_converged();
            match self.make(call).await {
                Ok(()) => {}
                Err(error) if must_succeed => {
                    run.fail(Promise::CallsAreServed, format_args!("{call:?}: {error}"));
                }
                Err(error) => {
                    run.note(format_args!("{call:?}: {error}"));
                    let mut failed = run.oracles.failed_calls.borrow_mut();
                    failed.insert(self.machine, began_ms);
                }
            }
        }
    }

    /// An operator sends clients to a new node once the layout that has added it has taken over.
    fn is_joining(&self) -> bool {
        if !self.run.is_joining_node(self.machine) {
            return false;
        }
        let layout = self.engine.replicas.layout();
        let id = id_of(self.machine);
        let has_role = layout.live_versions().all(|it| it.roles.contains_key(&id));
        !(layout.is_assigned() && has_role)
    }

    /// Whether this client's node is between two layout versions.
    fn is_in_layout_change(&self) -> bool {
        self.engine.replicas.layout().live_versions().count() > 1
    }

    /// Sleeps until the client's next call. The previous call began at `began_ms`.
    ///
    /// Calls use most of the simulator's CPU time, so they are rare. The delay is short just before
    /// an event and while shards move, so that all clients are active at those times.
    async fn pause(&self, began_ms: u64) {
        let run = &self.run;
        let mut delay_ms = run.draw(run.pick(&[20, 2500, 2500]));
        if run.plan.is_busy && run.phase.get() == Phase::Eventful {
            delay_ms /= 10;
        }
        if let Some(left_ms) = run.next_event_ms.get().checked_sub(run.now_ms()) {
            delay_ms = delay_ms.min(left_ms.saturating_sub(RUSH_MS) + run.draw(RUSH_MS));
        }

        // A transaction that a change of leaders has put at a disadvantage must not be saved by a
        // lull. So the other clients keep its shard busy until it is answered.
        let is_one_waiting = Rc::strong_count(&run.oracles.moving_transactions) > 1;
        let delay_ms = match run.moving.get() {
            Some(Moving::Leaders) if is_one_waiting || self.is_in_layout_change() => {
                (began_ms + CALL_INTERVAL_MS_MIN).saturating_sub(run.now_ms())
            }
            Some(Moving::Leaders | Moving::Shards) => run.draw(RUSH_MS),
            None => delay_ms,
        };
        sleep(Duration::from_millis(1 + delay_ms)).await;
    }

    async fn make(&self, call: Call) -> Served {
        if !self.engine.control.serves() {
            return Err("the node is cut off".into());
        }
        control::check_keys(self);

        match call {
            Call::Read(name) => items::read(self, items::any_key(&self.run, name))
                .await
                .map(drop),
            Call::Write(name) => items::write_some(self, &[name]).await,
            Call::WriteFollowed => items::write_some(self, self.run.plan.followed).await,
            Call::List(name) => items::list(self, name).await,
            Call::Count => items::count(self).await,
            Call::Outlive => items::outlive(self).await,
            Call::ChangeKey => control::change_key(self).await,
            Call::Poll => items::poll(self).await,
            Call::Watch => subscribers::watch(self).await,
            Call::Transfer(ledger) => bank::transfer(self, ledger).await,
            Call::Listen => listeners::listen(self).await,
            Call::Raise => counter::raise(self).await,
            Call::Lock => locks::hold(self).await,
            Call::FillQuota => quota::fill(self).await,
            Call::Claim => bank::claim(self).await,
            Call::Enqueue => queue::enqueue(self).await,
            Call::Work => queue::work(self).await,
            Call::ListJobs => queue::list(self).await,
            Call::SignOut => users::sign_out(self).await,
            Call::Authenticate => users::authenticate(self).await,
        }
    }

    async fn transact(
        &self,
        name: &str,
        once: Option<Idempotency>,
        body: TransactionBody,
    ) -> RequestResult {
        self.send(transaction(name, once, body)).await
    }

    async fn send(&self, transaction: Transaction) -> RequestResult {
        let run = &self.run;
        let _open = self
            .is_in_layout_change()
            .then(|| Rc::clone(&run.oracles.moving_transactions));
        let transaction = Arc::new(transaction);
        let result = self
            .engine
            .replicas
            .transact(Arc::clone(&transaction))
            .await;

        durable::check_transaction(run, &transaction, &result);
        // Of two copies, the one that keeps running is no majority.
        if let Err(WriteError::Unknown(cause)) = &result
            && run.plan.only_restarts()
            && run.plan.copies() != 2
        {
            run.fail(Promise::OutcomesAreKnown, cause);
        }
        result
    }
}

fn transaction(name: &str, once: Option<Idempotency>, body: TransactionBody) -> Transaction {
    Transaction {
        partition: partition(name),
        once,
        body,
        answer_bytes_max: 1 << 16,
        quota: None,
    }
}

fn new_id(run: &Run) -> TransactionId {
    TransactionId {
        time_ms: run.true_wall().0,
        hash: u128::from(run.draw(u64::MAX)).to_le_bytes(),
    }
}

/// An id for every other request. Only a group in which all have one can be decided in two rounds.
fn perhaps_once(run: &Run) -> Option<Idempotency> {
    (run.draw(2) == 0).then(|| Idempotency {
        id: new_id(run),
        fingerprint: [0; 8],
    })
}

fn sort_key(key: &str) -> SortKey {
    SortKey::new(key).expect("it is short")
}

fn operation(key: &str, action: ItemAction) -> ItemOperation {
    ItemOperation {
        sort_key: sort_key(key),
        condition: None,
        wants_values: false,
        action: Some(action),
    }
}
