//! Simulates a stalled disk without blocking the thread, by delaying the batches that are sent to a
//! committer.

use actix::prelude::{
    Actor, ActorFutureExt, AsyncContext, Context, Handler, Recipient, WrapFuture,
};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use troupe_base::limits::COMMITTER_BATCHES_MAX;
use troupe_store::committer::PersistAll;

/// The switch of one disk.
#[derive(Clone, Default)]
pub struct SlowDisk {
    resumes_at: Rc<Cell<Option<Instant>>>,
    flush: Rc<Cell<Duration>>,
}

struct Gate {
    disk: SlowDisk,
    committer: Recipient<PersistAll>,
    /// The batches that wait for the next flush; `None` while none runs.
    unflushed: Option<Vec<PersistAll>>,
}

impl Gate {
    /// Passes `group` on after a flush. What arrives meanwhile shares the next one.
    fn flush(&mut self, group: Vec<PersistAll>, context: &mut Context<Gate>) {
        self.unflushed = Some(Vec::new());
        // The committer times this flush, once it has answered the one before.
        let answered = Duration::from_millis(1);
        let rest = self.disk.flush.get().saturating_sub(answered);
        context.run_later(answered, move |_, context| {
            let batches = group.iter().flat_map(|batches| &batches.0);
            batches.for_each(|batch| batch.payload.permit.commit_begins());
            context.run_later(rest, |gate, context| {
                group.into_iter().for_each(|batches| {
                    gate.committer
                        .try_send(batches)
                        .expect("the committer runs");
                });
                if let Some(next) = gate.unflushed.take().filter(|next| !next.is_empty()) {
                    gate.flush(next, context);
                }
            });
        });
    }
}

impl SlowDisk {
    /// Returns the switch, and the address to use in place of `committer`.
    pub fn before(committer: Recipient<PersistAll>) -> (SlowDisk, Recipient<PersistAll>) {
        let disk = SlowDisk::default();
        let gate = Gate::create(|context| {
            context.set_mailbox_capacity(COMMITTER_BATCHES_MAX);
            Gate {
                disk: disk.clone(),
                committer,
                unflushed: None,
            }
        });
        (disk, gate.recipient())
    }

    /// Makes each commit take this long from now on.
    pub fn set_flush(&self, time: Duration) {
        self.flush.set(time);
    }

    /// Commits nothing for this long from now on.
    pub fn stall(&self, time: Duration) {
        self.resumes_at.set(Some(Instant::now() + time));
    }
}

impl Actor for Gate {
    type Context = Context<Gate>;
}

impl Handler<PersistAll> for Gate {
    type Result = ();

    fn handle(&mut self, batches: PersistAll, context: &mut Context<Gate>) {
        if let Some(unflushed) = &mut self.unflushed {
            return unflushed.push(batches);
        }
        if !self.disk.flush.get().is_zero() {
            return self.flush(vec![batches], context);
        }
        let pass = |gate: &mut Gate| {
            gate.committer
                .try_send(batches)
                .expect("the committer runs");
        };
        match self.disk.resumes_at.get().filter(|at| *at > Instant::now()) {
            Some(at) => context.wait(
                sleep_until(at)
                    .into_actor(self)
                    .map(|(), gate, _| pass(gate)),
            ),
            None => pass(self),
        }
    }
}
