//! A disk that stalls without blocking the thread: it holds a lane's batches back.

use actix::prelude::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Recipient, WrapFuture};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use troupe_base::limits::LANE_BATCHES_MAX;
use troupe_store::lane::PersistAll;

/// The switch of one disk.
#[derive(Clone, Default)]
pub(crate) struct SlowDisk {
    resumes_at: Rc<Cell<Option<Instant>>>,
}

struct Gate {
    disk: SlowDisk,
    lane: Recipient<PersistAll>,
}

impl SlowDisk {
    /// Returns the switch, and the address to use in place of `lane`.
    pub(crate) fn before(lane: Recipient<PersistAll>) -> (SlowDisk, Recipient<PersistAll>) {
        let disk = SlowDisk::default();
        let gate = Gate::create(|context| {
            context.set_mailbox_capacity(LANE_BATCHES_MAX);
            Gate { disk: disk.clone(), lane }
        });
        (disk, gate.recipient())
    }

    /// Commits nothing for this long from now on.
    pub(crate) fn stall(&self, time: Duration) {
        self.resumes_at.set(Some(Instant::now() + time));
    }
}

impl Actor for Gate {
    type Context = Context<Gate>;
}

impl Handler<PersistAll> for Gate {
    type Result = ();

    fn handle(&mut self, batches: PersistAll, context: &mut Context<Gate>) {
        let pass = |gate: &mut Gate| gate.lane.try_send(batches).expect("the lane runs");
        match self.disk.resumes_at.get().filter(|at| *at > Instant::now()) {
            Some(at) => context.wait(sleep_until(at).into_actor(self).map(|(), gate, _| pass(gate))),
            None => pass(self),
        }
    }
}
