//! The clients. They call a node's `Replicas` as its gateway does, so they run within its process
//! and end with it. What they know lies in the [`Oracles`], which outlive every process.

pub(crate) mod bank;
mod followers;
pub(crate) mod items;
pub(crate) mod queue;
pub(crate) mod users;

use crate::oracle::ItemOracle;
use crate::plan::Scenario;
use crate::run::{Phase, Promise, Run};
use std::cell::RefCell;
use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;
use tokio::task::JoinHandle;
use troupe_base::ids::SortKey;
use troupe_engine::Engine;
use troupe_quorum::message::transaction::{
    Idempotency, ItemAction, ItemOperation, RequestOutcome, Transaction, TransactionBody,
};
use troupe_test_engines::partition;

#[derive(Default)]
pub(crate) struct Oracles {
    pub(crate) items: RefCell<ItemOracle>,
    pub(crate) bank: RefCell<bank::Bank>,
    queue: RefCell<queue::Queue>,
    users: RefCell<users::Users>,
    devices: followers::Devices,
    /// Each call holds a clone until it ends, or its process does.
    calls: Rc<()>,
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
    Read,
    Write,
    List,
    Poll,
    Watch,
    /// In the ledger with this number.
    Transfer(usize),
    Claim,
    Enqueue,
    Work,
    ListJobs,
    SignOut,
    Authenticate,
}

struct Client {
    run: Rc<Run>,
    machine: usize,
    engine: Engine,
}

/// Starts the clients of one process. Each draws its calls from a list, and makes one at a time.
pub(crate) fn spawn(run: &Rc<Run>, machine: usize, engine: &Engine) -> Vec<JoinHandle<()>> {
    use Call::*;
    let lists: &[&'static [Call]] = match run.plan.scenario {
        Scenario::Takeovers => &[&[Transfer(0)], &[Transfer(1)]],
        Scenario::Faults | Scenario::Days => &[
            &[Write, Write, Write, Read, List],
            &[Write, Write, Read, Authenticate, Authenticate, SignOut],
            &[
                Transfer(0),
                Transfer(0),
                Transfer(1),
                Claim,
                Enqueue,
                Work,
                ListJobs,
            ],
            &[Poll, Watch, Watch],
        ],
    };
    run.oracles.bank.borrow_mut().forget_clients_of(machine);

    let start = |calls: &&'static [Call]| {
        let client = Client {
            run: Rc::clone(run),
            machine,
            engine: engine.clone(),
        };
        actix_rt::spawn(client.keep_calling(calls))
    };
    lists.iter().map(start).collect()
}

impl Client {
    async fn keep_calling(self, calls: &[Call]) {
        let run = &self.run;
        loop {
            run.pause(run.pick(&[20, 1200])).await;
            match run.phase.get() {
                Phase::Founding => continue,
                Phase::Settling if run.draw(20) > 0 => continue,
                Phase::Resting => return,
                Phase::Eventful | Phase::Settling | Phase::Settled => {}
            }

            let _open = Rc::clone(&run.oracles.calls);
            let call = run.pick(calls);
            let must_succeed = run.is_settled();
            match self.make(call).await {
                Ok(()) => {}
                Err(error) if must_succeed => {
                    run.fail(Promise::CallsAreServed, format_args!("{call:?}: {error}"));
                }
                Err(error) => run.note(format_args!("{call:?}: {error}")),
            }
        }
    }

    async fn make(&self, call: Call) -> Served {
        if !self.engine.control.serves() {
            return Err("the node is cut off".into());
        }
        match call {
            Call::Read => items::read(self, items::any_key(&self.run)).await.map(drop),
            Call::Write => items::write(self).await,
            Call::List => items::list(self).await,
            Call::Poll => items::poll(self).await,
            Call::Watch => followers::watch(self).await,
            Call::Transfer(ledger) => bank::transfer(self, ledger).await,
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
    ) -> RequestOutcome {
        let transaction = Transaction {
            partition: partition(name),
            once,
            body,
            answer_bytes_max: 1 << 16,
            quota: None,
        };
        self.engine.replicas.transact(Arc::new(transaction)).await
    }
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
