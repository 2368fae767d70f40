//! Routes a transaction to the leader of its shard. A write is sent to the next replica only if the
//! previous replica has certainly not applied it. If the link to the leader is down, the
//! transaction is relayed through a third node.

use crate::admission::{AdmittedWrite, NotAdmitted, WriteAdmission, cost_of};
use crate::batch_gate::BatchGate;
use crate::early::{ForwardedCalls, Forwarder, is_distant};
use crate::leader_selection::LeaderRole;
use crate::shell::changes::LeaderChanges;
use crate::shell::resolution::finish_idle_proposals;
use crate::shell::{LeaderQueues, enqueue, wait_at_most};
use crate::take::TakeQueues;
use crate::take_waiter::{TakeWaiter, WaitQueues};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use troupe_base::ids::{BucketId, NodeId, Partition, ShardIndex};
use troupe_base::limits::{
    COORDINATE_TIMEOUT_S, LATE_COMMIT_MS, LEADER_RESTARTS_MAX, PING_INTERVAL_MS, STALL_WAIT_S,
    STALLED_AFTER_MS, TRANSACTION_ADMISSION_MS, WRITE_TIMEOUT_S,
};
use troupe_base::request_context::{RequestOrigin, current_tenant};
use troupe_control::layout::{Layout, LayoutLag};
use troupe_quorum::message::transaction::{RequestResult, TakeKind, Transaction, TransactionBody};
use troupe_quorum::message::{Message, WireTransaction, decode};
use troupe_quorum::router::Router;
use troupe_quorum::write::core::{Coordination, Effect, WriteAttempt, write_plan};
use troupe_quorum::write::has_write_quorum;
use troupe_shard::{BatchPart, UnknownCause, WriteError};
use troupe_transport::{RequestError, wait_for_peers};

/// A node's entry point for running transactions. Dropping a future that one of its methods
/// returned cancels the transaction, unless the transaction has already been proposed.
pub struct Transactions {
    router: Arc<Router>,
    pub leaders: LeaderQueues,
    pub forwarded: ForwardedCalls,
    changes: LeaderChanges,
    takes: TakeQueues,
    waiters: WaitQueues,
    admission: WriteAdmission,
    pub batch_gate: Arc<BatchGate>,
}

impl Transactions {
    pub fn start(router: Arc<Router>) -> Transactions {
        let leaders = LeaderQueues::default();
        let accepted = router.shards().proposal_accepted();
        router.spawn(finish_idle_proposals(
            Arc::downgrade(&router),
            leaders.clone(),
            accepted,
        ));
        Transactions {
            router,
            leaders,
            forwarded: ForwardedCalls::default(),
            changes: LeaderChanges::default(),
            takes: TakeQueues::default(),
            waiters: WaitQueues::default(),
            admission: WriteAdmission::default(),
            batch_gate: Arc::default(),
        }
    }

    pub fn take_waiter(&self, partition: &Partition, kind: &TakeKind) -> TakeWaiter {
        self.waiters.waiter(
            Arc::clone(&self.router),
            self.leaders.clone(),
            partition,
            kind,
        )
    }

    pub async fn admit_batch(
        &self,
        parts: &[BatchPart],
    ) -> Result<Option<AdmittedWrite>, WriteError> {
        let requests = || self.router.shards().client_requests();
        let admitted = self
            .admission
            .enter(current_tenant(), || cost_of(parts), requests);
        admitted.await.map_err(|NotAdmitted| WriteError::Overloaded)
    }

    /// Starts (if `is_held`) or ends a pause of batch writes to `bucket` on `nodes`. `hold` is the
    /// id of the pause. Starting a pause also reads through shard leaders, to resolve transactions
    /// whose outcome is unknown.
    ///
    /// Returns whether the call succeeded on all nodes that could be reached.
    pub async fn set_pause(
        &self,
        nodes: &[NodeId],
        bucket: BucketId,
        pause_id: u64,
        is_held: bool,
    ) -> bool {
        let transact = move |read| async move { self.run(&Arc::new(read)).await };
        self.batch_gate
            .set_at(&self.router, transact, nodes, bucket, pause_id, is_held)
            .await
    }

    /// Runs a transaction that a client has sent to this node: routes it to the shard's leader, and
    /// returns the result.
    pub async fn run(&self, transaction: &Arc<Transaction>) -> RequestResult {
        let mut layout = self.router.layout();
        if !layout.is_assigned() {
            return Err(WriteError::NoLayout);
        }

        let mut waits_for_disk = layout.read_set(transaction.partition.shard()).nodes.len() == 1;
        let mut lag = LayoutLag::default();
        loop {
            match self.ask_in_turn(&layout, transaction, waits_for_disk).await {
                // Every replica that could lead may have a slow disk. Try again, and this time wait
                // for the disk.
                Err(WriteError::Overloaded) if !waits_for_disk => waits_for_disk = true,
                Err(WriteError::NotHere) if lag.backoff().await => layout = self.router.layout(),
                result => return result,
            }
        }
    }

    /// Handles a transaction that another node has forwarded. Runs the transaction with this node
    /// as the leader, or relays it to the leader `relay_to` if that is set.
    pub async fn serve(
        &self,
        layout: &Layout,
        transaction: &Arc<Transaction>,
        waits_for_disk: bool,
        sender: Forwarder,
        relay_to: Option<NodeId>,
    ) -> RequestResult {
        let Some(leader) = relay_to else {
            let forwarder = is_distant(&self.router, sender.node).then_some(sender);
            return self
                .run_here(layout, transaction, waits_for_disk, forwarder)
                .await;
        };
        match self
            .run_at(leader, None, layout, transaction, waits_for_disk)
            .await
        {
            Ok(result) => result,
            Err(error) if error.may_be_executed() => Err(WriteError::Unknown(UnknownCause::Remote)),
            Err(_) => Err(WriteError::NoCoordinator),
        }
    }

    /// Runs a transaction with this node as the leader.
    ///
    /// If this node is [unhealthy](LeaderRole::Unhealthy) because its disk is slow or stalled, the
    /// transaction fails with [`WriteError::Overloaded`]. With `waits_for_disk`, the transaction
    /// first waits up to [`STALL_WAIT_S`] for a stalled disk.
    async fn run_here(
        &self,
        layout: &Layout,
        transaction: &Arc<Transaction>,
        waits_for_disk: bool,
        forwarder: Option<Forwarder>,
    ) -> RequestResult {
        let router = &self.router;
        let shard = transaction.partition.shard();
        let _admitted = self
            .admit(transaction)
            .await
            .map_err(|NotAdmitted| WriteError::NotAdmitted)?;

        if !has_write_quorum(router, layout, shard) {
            return Err(WriteError::NoCoordinator);
        }
        write_plan(layout, router.node(), shard)?;

        if waits_for_disk {
            // A write that is passed to a stalled committer could take effect long after its client
            // has disconnected. A sole replica cannot hand the write over to another leader, so it
            // treats a commit as stalled sooner.
            let late_ms = if router.is_sole(layout, shard) {
                LATE_COMMIT_MS
            } else {
                STALLED_AFTER_MS
            };
            let answered = router.shards().committer().wait_if_late(late_ms);
            timeout(Duration::from_secs(STALL_WAIT_S), answered)
                .await
                .map_err(|_| WriteError::Overloaded)?;
        } else if self.leaders.finder().leader_role(router, shard) == LeaderRole::Unhealthy {
            return Err(WriteError::Overloaded);
        }

        let decided = self.decide(transaction, waits_for_disk, forwarder);
        let time_limit = Duration::from_secs(WRITE_TIMEOUT_S);
        let result = wait_for_peers(&**router.peers(), time_limit, decided).await;
        result.unwrap_or(Err(WriteError::Unknown(UnknownCause::Replicas)))
    }

    /// Queues a transaction with this node as the leader, and waits for its result. A take that
    /// fails because of contention is retried with candidates from a quorum read.
    async fn decide(
        &self,
        transaction: &Arc<Transaction>,
        waits_for_disk: bool,
        forwarder: Option<Forwarder>,
    ) -> RequestResult {
        let router = &self.router;
        let leaders = &self.leaders;
        let stopping = |_| Err(WriteError::Unknown(UnknownCause::Stopping));
        let origin = RequestOrigin::current();
        let answered = enqueue(
            router,
            leaders,
            origin,
            transaction,
            None,
            waits_for_disk,
            forwarder,
        );

        match (answered.await.unwrap_or_else(stopping), &transaction.body) {
            // The candidates from the leader's own replica were not enough, or the leader is busy.
            (Err(error), TransactionBody::Take(query)) if error.is_contention() => {
                let answered =
                    self.takes
                        .enqueue(router, leaders, transaction, query, waits_for_disk)?;
                answered.await.unwrap_or_else(stopping)
            }
            (result, _) => result,
        }
    }

    /// Waits until admission control lets the transaction run. Gives up early while a backup has
    /// paused the bucket's batch writes, because the pause waits for all transactions in flight.
    async fn admit(&self, transaction: &Transaction) -> Result<Option<AdmittedWrite>, NotAdmitted> {
        let cost = || self.leaders.cost(transaction);
        let requests = || self.router.shards().client_requests();
        let timed_out = async {
            for _ in 0..TRANSACTION_ADMISSION_MS.end / TRANSACTION_ADMISSION_MS.start {
                sleep(Duration::from_millis(TRANSACTION_ADMISSION_MS.start)).await;
                if self.batch_gate.is_held(transaction.partition.bucket) {
                    break;
                }
            }
        };
        tokio::select! {
            biased;
            admitted = self.admission.enter(current_tenant(), cost, requests) => admitted,
            () = timed_out => Err(NotAdmitted),
        }
    }

    /// Sends the transaction to the shard's replicas in ranking order, until one of them decides it
    /// or may have applied it.
    async fn ask_in_turn(
        &self,
        layout: &Layout,
        transaction: &Arc<Transaction>,
        waits_for_disk: bool,
    ) -> RequestResult {
        let router = &self.router;
        let shard = transaction.partition.shard();
        let finder = self.leaders.finder();
        let readers = &layout.read_set(shard).nodes;
        let mut leader_ranking = finder
            .leader_ranking_with_relays(router, layout, shard)
            .await;
        let (mut coordination, mut effect) = Coordination::start(leader_ranking.ranking(), readers);
        let mut restarts = 0;

        loop {
            let leader = match effect {
                Effect::Ask(leader) => leader,
                // A read-only transaction is safe to retry even if its outcome is unknown.
                Effect::Answer(Err(WriteError::Unknown(_))) if !transaction.writes() => {
                    effect =
                        coordination.step(WriteAttempt::Remote(Err(WriteError::NoCoordinator)));
                    continue;
                }
                Effect::Answer(result) => {
                    let error = result.err().unwrap_or(WriteError::NoCoordinator);
                    router.counts().write_failed(&error);
                    return Err(error);
                }
            };

            let attempt = match self.ask(leader, layout, transaction, waits_for_disk).await {
                Ok(decided @ (Ok(_) | Err(WriteError::ConditionFailed(_)))) => {
                    self.changes.record(router, shard, leader, &leader_ranking);
                    return decided;
                }
                // The preferred leader may belong to a newer read set than the one in `layout`.
                Ok(Err(WriteError::Yielded)) if layout.reads_by() < layout.version().number => {
                    return Err(WriteError::NotHere);
                }
                Ok(Err(WriteError::Yielded)) if restarts < LEADER_RESTARTS_MAX => {
                    restarts += 1;
                    self.await_successor(shard, leader).await;
                    leader_ranking = finder.leader_ranking(router, layout, shard);
                    (coordination, effect) = Coordination::start(leader_ranking.ranking(), readers);
                    continue;
                }
                Ok(Err(error)) if leader == router.node() => WriteAttempt::Local(Err(error)),
                Ok(Err(error)) => WriteAttempt::Remote(Err(error)),
                Err(error) => WriteAttempt::NoAnswer(error),
            };
            effect = coordination.step(attempt);
        }
    }

    /// Waits until this node no longer ranks the replica `yielded` first, or for one ping interval
    /// at most.
    ///
    /// `yielded` has returned the transaction because it knows of a better leader. If it were sent
    /// the transaction again at once, it would compete with that leader.
    async fn await_successor(&self, shard: ShardIndex, yielded: NodeId) {
        let router = &self.router;
        let finder = self.leaders.finder();
        let first = || {
            finder
                .leader_ranking(router, &router.layout(), shard)
                .first()
        };
        let limit = Duration::from_millis(PING_INTERVAL_MS);
        wait_at_most(limit, || first() == Some(yielded)).await;
    }

    /// Sends the transaction to `leader`, which is this node, a directly connected peer, or a peer
    /// that is reached through a relay.
    async fn ask(
        &self,
        leader: NodeId,
        layout: &Layout,
        transaction: &Arc<Transaction>,
        waits_for_disk: bool,
    ) -> Result<RequestResult, RequestError> {
        if leader == self.router.node() {
            return Ok(self
                .run_here(layout, transaction, waits_for_disk, None)
                .await);
        }

        let finder = self.leaders.finder();
        let way = finder.replica_view(&self.router, leader);
        let send = |relay| self.run_at(leader, relay, layout, transaction, waits_for_disk);
        if way.relay.is_some() {
            self.router.counts().relayed_transactions += 1;
            let answer = send(way.relay).await;

            // If the relay fails and was only used to avoid a link that has recently recovered, try
            // the direct link before moving on to the next replica.
            let has_failed = match &answer {
                Ok(result) => matches!(result, Err(WriteError::NoCoordinator)),
                Err(error) => !error.may_be_executed(),
            };
            if !has_failed || way.is_behind_relay() {
                return answer;
            }
            finder.forget_relay(leader);
        }
        send(None).await
    }

    /// Sends a transaction to the remote `leader`, through `relay` if set. Returns the leader's
    /// regular response or its early result (see the `early` module), whichever is usable first.
    async fn run_at(
        &self,
        leader: NodeId,
        relay: Option<NodeId>,
        layout: &Layout,
        transaction: &Transaction,
        waits_for_disk: bool,
    ) -> Result<RequestResult, RequestError> {
        let node = relay.unwrap_or(leader);
        let relay_to = relay.map(|_| leader);
        let call = self.router.calls().begin(self.router.peers(), node);

        let shard = transaction.partition.shard();
        let may_end_early = relay.is_none() && is_distant(&self.router, leader);
        let key = (leader, call.number);
        let early = may_end_early.then(|| self.forwarded.add(key, self.router.shards(), shard));

        let version = layout.version().number;
        let transaction = WireTransaction::of(transaction);
        let message = Message::Transact {
            version,
            call: call.number,
            waits_for_disk,
            relay_to,
            transaction,
        };

        let deadline = Duration::from_secs(COORDINATE_TIMEOUT_S);
        let answer = self.router.ask_within(node, &message, deadline);
        let result = tokio::select! {
            biased;
            Some(result) = async { early?.finished().await } => result,
            answer = answer => {
                decode(&answer?).unwrap_or(Err(WriteError::Unknown(UnknownCause::Remote)))
            }
        };
        call.answered();
        Ok(result)
    }
}
