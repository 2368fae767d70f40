//! Executes the effects of one leader decision. Each effect results in one event.

use super::resolution::{resolve_at, resolve_deadline};
use super::{LeaderQueues, wait_while};
use crate::core::{Event, PhaseId};
use crate::early::EarlyResults;
use futures_util::future::BoxFuture;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::REGISTER_TIMEOUT_S;
use troupe_control::layout::Layout;
use troupe_quorum::message::{Message, RegisterAnswer, decode};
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
                self.queues.record_commit(began.elapsed());
            }
            Event::Replied { phase, node, reply }
        })
    }

    /// Sends `request` to the peer `node`, without the copies in its proposal. If the peer cannot
    /// restore them, sends the whole request, and reports only the reply to that.
    pub(super) fn ask_peer(
        self,
        phase: PhaseId,
        node: NodeId,
        request: RegisterRequest,
    ) -> BoxFuture<'r, Event> {
        let timeout = Duration::from_secs(REGISTER_TIMEOUT_S);
        let Some((short, copies)) = request.without_copies() else {
            return self.ask_peer_in_full(phase, node, request, timeout);
        };

        let message = Message::RegisterWithoutCopies {
            version: self.layout.version().number,
            shard: self.shard,
            request: short,
            copies,
        };
        let began = Instant::now();
        let answer = self.router.ask_within(node, &message, timeout);

        Box::pin(async move {
            let reply = match answer.await.map(|body| decode(&body)) {
                Ok(Ok(Some(RegisterAnswer(reply)))) => reply,
                // The peer has ignored the request, so it does not process the request twice.
                Ok(Ok(None)) => {
                    let time_left = timeout.saturating_sub(began.elapsed());
                    return self.ask_peer_in_full(phase, node, request, time_left).await;
                }
                Ok(Err(_)) | Err(_) => Err(WriteError::Unknown(UnknownCause::Remote)),
            };
            Event::Replied { phase, node, reply }
        })
    }

    fn ask_peer_in_full(
        self,
        phase: PhaseId,
        node: NodeId,
        request: RegisterRequest,
        timeout: Duration,
    ) -> BoxFuture<'r, Event> {
        let message = Message::Register {
            version: self.layout.version().number,
            shard: self.shard,
            request,
        };
        let answer = self.router.ask_within(node, &message, timeout);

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
        early: Option<EarlyResults>,
    ) -> BoxFuture<'r, Event> {
        Box::pin(async move {
            let shards = self.router.shards();
            let layout = self.layout.clone();
            let mut stored = pin!(shards.store_decided(self.shard, states, acceptors, layout));

            // The Store phase does not wait for the early results to be sent. Once it has ended,
            // they would save no time.
            if let Some(early) = early {
                tokio::select! {
                    biased;
                    result = &mut stored => return Event::Stored(phase, result),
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
            shard,
            ..
        } = self;
        router.counts().handovers += 1;

        // The current layout is used, because the next leader may be a new replica that is missing
        // from the read set with which this decision began.
        let layout = router.layout();
        let version = layout.version().number;

        let leader_ranking = queues.finder().leader_ranking(router, &layout, shard);
        let deadline = resolve_deadline(&leader_ranking, takeover_ms);
        let mut others = leader_ranking.ranking();
        others.retain(|node| *node != router.node());
        let hand_over = queues.of(shard).begin_hand_over();
        Box::pin(async move {
            let request = Message::Resolve {
                version,
                shard,
                register,
            };
            let resolution = resolve_at(router, queues, others, &request, deadline).await;
            drop(hand_over);

            let status = resolution.status();
            if status.is_some() {
                queues.of(shard).yield_policy.handed_over();
            }
            Event::Resolved(status)
        })
    }

    pub(super) fn backoff(self, delay_ms: u64, takeover_ms: u64) -> BoxFuture<'r, Event> {
        let EffectRunner {
            router,
            queues,
            layout,
            shard,
        } = self;
        router.counts().leader_backoffs += 1;

        let finder = queues.finder();
        let was_first = finder.is_preferred(router, shard);
        let random = router.shards().random();
        let wait_ms =
            queues
                .of(shard)
                .yield_policy
                .backoff(was_first, delay_ms, takeover_ms, random);
        let end = Instant::now() + Duration::from_millis(wait_ms);

        Box::pin(async move {
            // End the backoff early if this node moves up to first place, because the competing
            // leader is then gone.
            wait_while(end, || was_first || !finder.is_preferred(router, shard)).await;
            Event::Resumed(finder.acceptors(router, layout, shard))
        })
    }
}
