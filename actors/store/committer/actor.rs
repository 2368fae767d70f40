//! The committer's shell: an actor that runs the effects of the committer's state machine. It has
//! its own thread, which blocks during a commit.

use super::core::{CommitterCore, Effect, Event};
use super::{Batch, Completion, PersistAll};
use crate::{CommitError, Store};
use actix::dev::channel::channel;
use actix::{Actor, ActorFutureExt, Addr, ArbiterHandle, AsyncContext, Context, Handler, Message};
use std::sync::Arc;
use std::time::Instant;
use troupe_base::clock::monotonic_now;
use troupe_base::limits::COMMITTER_BATCHES_MAX;

/// A message that the committer responds to once all batches queued before it are committed or
/// rejected.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct Drain;

/// A message that checks whether a write that grows the store would be accepted. It queues behind
/// earlier batches, so a hung disk also delays the response.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Result<(), CommitError>")]
pub struct CheckFreeSpace;

/// Mailbox slots for messages other than batches.
const DRAINS_MAX: usize = 16;

/// A callback for a fatal failure of the store. It should terminate the process.
pub type OnBroken = Box<dyn Fn(&CommitError) + Send>;

/// The single writer of a store.
pub struct CommitterActor {
    core: CommitterCore<Completion>,
    store: Arc<dyn Store>,
    on_broken: OnBroken,
    started_at: Instant,
    /// The number of batches that have arrived so far.
    arrived: u64,
}

impl CommitterActor {
    /// Starts the committer of `store` on `arbiter`. Nothing else may run on that arbiter, because
    /// commits block its thread.
    pub fn start_on(
        arbiter: &ArbiterHandle,
        store: Arc<dyn Store>,
        on_broken: OnBroken,
    ) -> Addr<CommitterActor> {
        // The mailbox is created at full capacity: `start_in_arbiter` starts with 16 slots, which
        // rejected early senders.
        let (sender, mailbox) = channel(COMMITTER_BATCHES_MAX + DRAINS_MAX);
        arbiter.spawn_fn(move || {
            let core = CommitterCore::default();
            let started_at = monotonic_now();
            Context::with_receiver(mailbox).run(CommitterActor {
                core,
                store,
                on_broken,
                started_at,
                arrived: 0,
            });
        });
        Addr::new(sender)
    }

    fn step(&mut self, event: Event<Completion>, ctx: &mut Context<CommitterActor>) {
        let mut next = Some(event);
        while let Some(event) = next.take() {
            for effect in self.core.step(self.now_ms(), event) {
                next = self.run(effect, ctx);
            }
        }
    }

    /// Runs one effect. Returns [`Event::Committed`] for a commit, which is always the last effect
    /// of its step, and `None` for other effects.
    fn run(
        &mut self,
        effect: Effect<Completion>,
        ctx: &mut Context<CommitterActor>,
    ) -> Option<Event<Completion>> {
        match effect {
            Effect::ScheduleFlush => {
                // actix polls spawned futures only after it has drained the mailbox (see
                // `ContextFut::poll`), so the flush includes all queued batches.
                let flush = actix::fut::ready(());
                ctx.spawn(flush.map(|(), committer: &mut CommitterActor, ctx| {
                    committer.step(Event::Flush, ctx);
                }));
                None
            }
            Effect::Commit(group) => {
                let mut writes = group.iter().flat_map(|batch| &batch.writes);
                let first = group.first().map(|batch| &batch.payload.permit);
                if let Some(permit) = first {
                    permit.commit_begins();
                }
                let began = monotonic_now();
                let result = self.store.commit(&mut writes);
                let ended = monotonic_now();
                if let Some(permit) = first {
                    permit.commit_ends();
                }

                for batch in &group {
                    batch.payload.permit.committed(began, ended);
                }
                Some(Event::Committed { group, result })
            }
            Effect::EndEpoch => {
                self.store.end_epoch();
                None
            }
            Effect::Answer(
                Batch {
                    writes,
                    payload: completion,
                    ..
                },
                result,
            ) => {
                completion.permit.answered();
                if result.is_ok() {
                    completion.done.committed(&writes);
                }
                completion.send(result);
                None
            }
            Effect::ReportBroken(failure) => {
                log::error!("the store failed and takes no more writes: {failure}");
                (self.on_broken)(&CommitError::Broken(failure));
                None
            }
        }
    }

    fn now_ms(&self) -> u64 {
        let elapsed = monotonic_now().saturating_duration_since(self.started_at);
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
    }
}

impl Actor for CommitterActor {
    type Context = Context<CommitterActor>;
}

impl Handler<PersistAll> for CommitterActor {
    type Result = ();

    fn handle(&mut self, PersistAll(batches): PersistAll, ctx: &mut Context<CommitterActor>) {
        for batch in batches {
            self.arrived += 1;
            self.step(
                Event::Arrived(Batch {
                    order: self.arrived,
                    ..batch
                }),
                ctx,
            );
        }
    }
}

impl Handler<Drain> for CommitterActor {
    type Result = ();

    fn handle(&mut self, _: Drain, ctx: &mut Context<CommitterActor>) {
        while !self.core.is_idle() {
            self.step(Event::Flush, ctx);
        }
    }
}

impl Handler<CheckFreeSpace> for CommitterActor {
    type Result = Result<(), CommitError>;

    fn handle(&mut self, _: CheckFreeSpace, _: &mut Context<CommitterActor>) -> Self::Result {
        self.store.check_free_space()
    }
}
