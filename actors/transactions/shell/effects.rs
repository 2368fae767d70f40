//! Carries out the effects of one decision. Each leads to one event.

use super::settlement::{settle_at, settle_deadline};
use super::{LeaderQueues, wait_while};
use crate::core::{Event, PhaseId};
use crate::early::EarlyOutcomes;
use futures_util::future::BoxFuture;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::REGISTER_TIMEOUT_S;
use troupe_control::layout::Layout;
use troupe_quorum::message::{Message, RegisterAnswer};
use troupe_quorum::router::Router;
use troupe_shard::{
    Acceptors, Register, RegisterReply, RegisterRequest, States, UnknownCause, WriteError,
};

#[derive(Clone, Copy)]
pub(super) struct EffectRunner<'r> {
    pub(super) router: &'r Router,
    pub(super) queues: &'r LeaderQueues,
    pub(super) layout: &'r Layout,
    pub(super) shard: ShardIndex,
}

impl<'r> EffectRunner<'r> {
    pub(super) fn ask_own(self, phase: PhaseId, request: RegisterRequest) -> BoxFuture<'r, Event> {
        let node = self.router.node();
        let is_sole = self.router.is_sole(self.layout, self.shard);
        let began = Instant::now();

        Box::pin(async move {
            let shards = self.router.shards();
            let reply = shards.ask_register(self.shard, request, is_sole).await;
            if matches!(reply, Ok(RegisterReply::Accepted { .. })) {
                self.queues.note_commit(began.elapsed());
            }
            Event::Replied { phase, node, reply }
        })
    }

    pub(super) fn ask_peer(
        self,
        phase: PhaseId,
        node: NodeId,
        request: RegisterRequest,
    ) -> BoxFuture<'r, Event> {
        let message = Message::Register {
            version: self.layout.version().number,
            shard: self.shard,
            request,
        };
        let deadline = Duration::from_secs(REGISTER_TIMEOUT_S);
        let answer = self.router.ask_within(node, &message, deadline);

        Box::pin(async move {
            let reply = match answer.await.map(|body| RegisterAnswer::decode(&body)) {
                Ok(Ok(answer)) => answer.0,
                Ok(Err(_)) | Err(_) => Err(WriteError::Unknown(UnknownCause::Remote)),
            };
            Event::Replied { phase, node, reply }
        })
    }

    pub(super) fn store(
        self,
        phase: PhaseId,
        states: Arc<States>,
        acceptors: Option<Acceptors>,
        early: Option<EarlyOutcomes>,
    ) -> BoxFuture<'r, Event> {
        Box::pin(async move {
            let shards = self.router.shards();
            let layout = self.layout.clone();
            let mut stored = pin!(shards.store_decided(self.shard, states, acceptors, layout));

            // The phase does not wait for the early outcomes. Once it has ended, they save nothing.
            if let Some(early) = early {
                tokio::select! {
                    biased;
                    outcome = &mut stored => return Event::Stored(phase, outcome),
                    () = early.send_once_stored(self.router, self.shard) => {}
                }
            }
            Event::Stored(phase, stored.await)
        })
    }

    pub(super) fn hand_over(
        self,
        register: Box<Register>,
        takeover_ms: u64,
    ) -> BoxFuture<'r, Event> {
        let EffectRunner {
            router,
            queues,
            layout,
            shard,
        } = self;
        router.counts().hand_overs += 1;

        let succession = queues.finder().succession(router, layout, shard);
        let deadline = settle_deadline(&succession, takeover_ms);
        let mut others = succession.ranking();
        others.retain(|node| *node != router.node());
        let hand_over = queues.of(shard).begin_hand_over();
        Box::pin(async move {
            let request = Message::Settle {
                version: layout.version().number,
                shard,
                register,
            };
            let settlement = settle_at(router, queues, others, &request, deadline).await;
            drop(hand_over);

            let verdict = settlement.verdict();
            if verdict.is_some() {
                queues.of(shard).tenure.handed_over();
            }
            Event::Settled(verdict)
        })
    }

    pub(super) fn pause(self, pause_ms: u64, takeover_ms: u64) -> BoxFuture<'r, Event> {
        let EffectRunner {
            router,
            queues,
            layout,
            shard,
        } = self;
        router.counts().leader_pauses += 1;

        let finder = queues.finder();
        let was_first = finder.is_first(router, shard);
        let random = router.shards().random();
        let wait_ms = queues
            .of(shard)
            .tenure
            .pause(was_first, pause_ms, takeover_ms, random);
        let end = Instant::now() + Duration::from_millis(wait_ms);

        Box::pin(async move {
            // A substitute that moves up to the first place has lost its rival.
            wait_while(end, || was_first || !finder.is_first(router, shard)).await;
            Event::Resumed(finder.acceptors(router, layout, shard))
        })
    }
}
