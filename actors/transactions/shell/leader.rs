//! The task that processes the transaction queue of one shard. It forms groups of transactions, and
//! runs a [`Decision`] for each group.

use super::effects::EffectRunner;
use super::{LeaderQueues, Pace, QueuedResolution, Waiting, wait_while};
use crate::core::{Decision, DecisionPlan, Effect, Event, LeaderTerm};
use crate::early::EarlyResults;
use crate::group::{QueuedTransaction, list_candidates};
use crate::leader_selection::{LeaderRole, QueueTerms};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use troupe_base::ids::ShardIndex;
use troupe_base::knob::Knob;
use troupe_base::limits::{
    OFFER_DELAY_US_MAX, PROPOSAL_BYTES_PER_MS, PROPOSAL_KEPT_BYTES_MAX, STALL_CHECK_MS,
    STALLED_AFTER_MS, VOTE_WAIT_MS,
};
use troupe_base::lock;
use troupe_base::request_context::{RequestContext, RequestOrigin};
use troupe_control::layout::Layout;
use troupe_quorum::message::transaction::{RequestResult, Resolution};
use troupe_quorum::router::Router;
use troupe_quorum::write::core::write_plan;
use troupe_shard::{Proposal, RegisterReply, RegisterRequest, ValueCopy, WriteError};

const ROLE_CHECK: Duration = Duration::from_millis(STALL_CHECK_MS);

pub(super) struct Leader {
    pub(super) router: Arc<Router>,
    pub(super) queues: LeaderQueues,
    pub(super) shard: ShardIndex,
    /// The leader's Paxos state. `None` once the task has returned it to the shard's queue, just
    /// before it ends.
    pub(super) term: Option<LeaderTerm>,
    pub(super) pace: Pace,
}

/// A decision in progress, with the state that the leader task needs to drive it.
struct Running<'g> {
    decision: Decision,
    group: &'g [Waiting],
    /// If the decision resolves a proposal instead of deciding a group, the terms with which the
    /// resolution request was queued.
    resolution_terms: Option<QueueTerms>,
    /// How long to wait for a peer's reply before the other replicas are asked too.
    hedge_delay: Duration,
    /// When the last effect completed, or when the decision started. The next latency measurement
    /// starts here.
    waits_since_ms: u64,
    /// The number of data losses of peers that the decision has been told about.
    peer_losses: u64,
    has_stalled: bool,
}

/// The input of one decision: a group of transactions, or a request to resolve an open proposal.
enum LeaderWork {
    Group(Vec<Waiting>),
    Resolution(Box<QueuedResolution>),
}

impl Leader {
    /// Processes the shard's resolution requests and transactions until its queue is empty.
    pub(super) async fn run(mut self) {
        let queues = self.queues.clone();
        self.await_vote().await;

        loop {
            // A node that is shutting down waits for this guard to be dropped. After that,
            // `try_read` always fails.
            let leading = queues.0.leading.try_read();
            if leading.is_err() {
                queues.of(self.shard).shed(LeaderRole::Stopping);
            }

            let Some(work) = self.next_work() else { return };
            match work {
                LeaderWork::Group(mut group) => {
                    while !group.is_empty() {
                        // The other replicas charge the whole group to the tenant of its first
                        // transaction.
                        let ids = group
                            .iter()
                            .flat_map(|waiting| waiting.client.ids.iter())
                            .collect();
                        let context = RequestContext::from(RequestOrigin {
                            tenant: group[0].tenant,
                            ids,
                        });
                        group = context.scope(self.answer(group)).await;
                    }
                }
                LeaderWork::Resolution(queued) => {
                    if let Ok((_, resolution)) = self.decide(&[], Some(&queued)).await {
                        let _ = queued.answer.send(resolution);
                    }
                }
            }

            // Replicas keep a proposal in memory until they learn that it is finished. Deciding an
            // empty group tells them.
            let shards = self.router.shards();
            let is_large = shards.register(self.shard).bytes()
                > Knob::ProposalKeptBytes.or(PROPOSAL_KEPT_BYTES_MAX);
            if is_large && !shards.committer().is_stalled() {
                // If this fails, `finish_idle_proposals` handles the proposal later.
                let _ = self.decide(&[], None).await;
            }
        }
    }

    /// Waits until this node may vote, if it has just started and its peers have not yet verified
    /// its disk. All shards share one deadline of [`VOTE_WAIT_MS`].
    ///
    /// If the node rejected requests during that time instead, the next replica would start to lead
    /// just as this node becomes ready, and the two would compete.
    async fn await_vote(&self) {
        let shards = self.router.shards();
        let is_held_back = || !shards.may_vote(self.shard) && shards.status(self.shard).may_vote();
        if is_held_back() {
            let end = || Instant::now() + Duration::from_millis(VOTE_WAIT_MS);
            wait_while(
                *self.queues.0.vote_awaited_until.get_or_init(end),
                is_held_back,
            )
            .await;
        }
    }

    /// Decides `group`, sends the results to the clients, and requeues the requests that did not
    /// fit.
    ///
    /// Returns the reads and deletions that failed only because other requests in the group needed
    /// space on a full disk. The caller retries them as a separate group.
    async fn answer(&mut self, mut group: Vec<Waiting>) -> Vec<Waiting> {
        let results = match self.decide(&group, None).await {
            Ok((results, _)) => results,
            Err(error) => vec![Err(error); group.len()],
        };
        let did_not_fit = group.split_off(results.len());
        self.queues.of(self.shard).waiting.put_back(did_not_fit);

        let needs_space = |waiting: &Waiting| !waiting.request.transaction.adds_no_value();
        let is_mixed = group.iter().any(needs_space);
        let mut again = Vec::new();
        for (waiting, result) in group.into_iter().zip(results) {
            match result {
                Err(WriteError::InsufficientStorage(_)) if is_mixed && !needs_space(&waiting) => {
                    again.push(waiting);
                }
                result => self.queues.answer(waiting, result),
            }
        }
        again
    }

    /// Removes and returns the next resolution request or transaction group, skipping work whose
    /// client has disconnected. If there is none, marks the queue as idle and returns `None`, and
    /// the task must end.
    fn next_work(&mut self) -> Option<LeaderWork> {
        let leader_role = self.queues.finder().leader_role(&self.router, self.shard);
        let mut queue = self.queues.of(self.shard);
        queue.shed(leader_role);

        queue
            .resolutions
            .retain(|queued| !queued.answer.is_closed());
        if let Some(queued) = queue.resolutions.pop_front() {
            return Some(LeaderWork::Resolution(Box::new(queued)));
        }

        queue.waiting.extract(|client| client.answer.is_closed());
        let group = queue.waiting.next_group(|waiting| {
            let shared = waiting.client.candidates.as_ref();
            waiting.request.candidates = shared.map(|shared| Arc::clone(&lock(&shared.0)));
        });
        if group.is_empty() {
            // Return the term under the same lock, so that the next request finds it and starts a
            // new task.
            queue.term = self.term.take();
            queue.resolutions = VecDeque::new();
            return None;
        }
        Some(LeaderWork::Group(group))
    }

    /// Runs one decision to completion. Resolves the proposal in `to_resolve` if that is set, and
    /// otherwise decides `group`. Returns the results of the requests and the resolution.
    async fn decide(
        &mut self,
        group: &[Waiting],
        to_resolve: Option<&QueuedResolution>,
    ) -> Result<(Vec<RequestResult>, Resolution), WriteError> {
        let now_ms = self.queues.now_ms();
        let mut term = self.term.unwrap_or_default();
        self.pace.forget_old_waits(now_ms);
        if now_ms > self.pace.ended_ms + self.pace.takeover_ms() {
            term = term.after_idling();
        }

        let layout = self.router.layout();
        let plan = self.plan(&layout)?;
        // Most of the measured replies involve no commit, so a leader waits longer before hedging
        // than a read does.
        let hedge_delay = 3 * self.router.hedge_delay(&plan.peers);
        let peer_losses = self.router.shards().peer_losses(self.shard);
        let (decision, effects) = match to_resolve {
            Some(queued) => Decision::resolve(term, plan, queued.register.clone()),
            None => Decision::start(term, plan, self.requests(group, term).await),
        };

        let mut running = Running {
            decision,
            group,
            resolution_terms: to_resolve.map(|queued| queued.terms),
            hedge_delay,
            waits_since_ms: now_ms,
            peer_losses,
            has_stalled: false,
        };
        let results = self.drive(&mut running, &layout, effects).await;
        self.conclude(&running.decision);
        Ok((results, running.decision.resolution()))
    }

    /// Executes the decision's effects and feeds the resulting events back into it, until the
    /// decision ends. Returns the results of the requests.
    async fn drive(
        &mut self,
        running: &mut Running<'_>,
        layout: &Layout,
        mut effects: Vec<Effect>,
    ) -> Vec<RequestResult> {
        let router = &*Arc::clone(&self.router);
        let queues = &self.queues.clone();
        let runner = EffectRunner {
            router,
            queues,
            layout,
            shard: self.shard,
        };
        let mut pending = FuturesUnordered::new();
        let mut hedge = pin!(sleep(running.hedge_delay));
        let mut awaits_peer = false;
        let mut leader_role_check = pin!(sleep(ROLE_CHECK));

        loop {
            for effect in std::mem::take(&mut effects) {
                awaits_peer = false;
                pending.push(match effect {
                    Effect::Ask {
                        phase,
                        node,
                        request,
                    } if node == router.node() => runner.ask_own(phase, request),
                    Effect::Ask {
                        phase,
                        node,
                        request,
                    } => {
                        let hedge_delay = running.hedge_delay + sending_time(&request);
                        hedge.as_mut().reset(Instant::now() + hedge_delay);
                        awaits_peer = true;
                        runner.ask_peer(phase, node, request)
                    }
                    Effect::Store(phase, states, to) => {
                        let early = self.early_results(running, layout);
                        runner.store(phase, states, to, early)
                    }
                    Effect::HandOver(open) => runner.hand_over(open, self.pace.takeover_ms()),
                    Effect::Backoff(delay_ms) => runner.backoff(delay_ms, self.pace.takeover_ms()),
                    Effect::Finish(results) => return results,
                });
            }

            let event = tokio::select! {
                biased;
                Some(event) = pending.next() => {
                    self.measure(running, &event);
                    event
                }
                () = &mut hedge, if awaits_peer => {
                    awaits_peer = false;
                    Event::Late
                }
                () = &mut leader_role_check => {
                    leader_role_check.as_mut().reset(Instant::now() + ROLE_CHECK);
                    let Some(event) = self.check_leader_role(running) else { continue };
                    event
                }
            };
            effects = self.step(running, event);
        }
    }

    fn early_results(&self, running: &Running<'_>, layout: &Layout) -> Option<EarlyResults> {
        let sets = layout.write_sets(self.shard);
        let forwarders = running.group.iter().map(|waiting| waiting.client.forwarder);
        EarlyResults::of(&running.decision, self.router.node(), sets, forwarders)
    }

    /// Passes `event` to the decision, and returns the resulting effects. First tells the decision
    /// about clients that have disconnected and peers that have lost data since the last event.
    fn step(&self, running: &mut Running<'_>, event: Event) -> Vec<Effect> {
        let now = self.queues.leader_time(&self.router);
        let mut effects = Vec::new();
        for (at, waiting) in running.group.iter().enumerate() {
            if waiting.client.answer.is_closed() {
                effects.extend(running.decision.step(now, Event::Abandoned(at)));
            }
        }

        // The votes of a peer that has lost its disk no longer count, and `event` may be such a
        // vote.
        let peer_losses = self.router.shards().peer_losses(self.shard);
        if peer_losses != running.peer_losses {
            running.peer_losses = peer_losses;
            effects.extend(running.decision.step(now, Event::PeerLostData));
        }

        // Usually there are no earlier effects, in which case this copies nothing.
        let mut all = running.decision.step(now, event);
        all.splice(..0, effects);
        all
    }

    /// Re-evaluates this node's leader role, and rejects the queued work that another replica
    /// should handle. Returns an event that interrupts the running decision, if that should move to
    /// another replica too.
    fn check_leader_role(&self, running: &mut Running<'_>) -> Option<Event> {
        let leader_role = self.queues.finder().leader_role(&self.router, self.shard);
        let mut queue = self.queues.of(self.shard);
        queue.shed(leader_role);

        let of_requests = running.group.iter().map(|one| one.client.terms);
        let terms: Vec<_> = of_requests.chain(running.resolution_terms).collect();
        let event = queue.yield_policy.interruption(leader_role, &terms)?;
        if matches!(event, Event::Stalled) {
            // Interrupt only once. If no other leader resolved the proposal then, the decision
            // waits for the disk.
            if running.has_stalled {
                return None;
            }
            running.has_stalled = true;
        }
        Some(event)
    }

    /// Records the latency of the effect that produced `event`, if it succeeded. If `event` is the
    /// local replica's promise, also records the bytes read for each request, for later cost
    /// estimates.
    fn measure(&mut self, running: &mut Running<'_>, event: &Event) {
        let now_ms = self.queues.now_ms();
        let has_succeeded = match event {
            Event::Replied { reply, .. } => {
                !matches!(reply, Ok(RegisterReply::Rejected(_)) | Err(_))
            }
            Event::Stored(_, result) => result.is_ok(),
            _ => false,
        };
        if has_succeeded {
            self.pace.record(now_ms - running.waits_since_ms);
        }
        running.waits_since_ms = now_ms;

        if let Some(read) = running.decision.bytes_read(event) {
            let backlog = &mut self.queues.of(self.shard).waiting;
            for (waiting, bytes) in running.group.iter().zip(read) {
                backlog.has_read(now_ms, &waiting.request.transaction, bytes);
            }
        }
    }

    /// Saves the leader state of a completed `decision` for the next decision, and updates the
    /// metrics and the take candidate lists.
    fn conclude(&mut self, decision: &Decision) {
        let attempts = decision.attempts();
        if attempts.ballots + attempts.offers > 0 {
            let mut counts = self.router.counts();
            counts.ballots += attempts.ballots;
            counts.offers += attempts.offers;
        }

        self.term = Some(decision.term());
        let now = self.queues.job_time(&self.router);
        let mut queue = self.queues.of(self.shard);
        self.pace.ended_ms = self.queues.now_ms();
        queue.pace = self.pace;
        queue.finished_time = decision.term().finished_time();

        // Takes that are still reading their ranges must see the keys that the proposal wrote.
        queue.candidates.retain(|shared| shared.strong_count() > 0);
        let Some(register) = decision.last_finished() else {
            return;
        };
        for shared in queue.candidates.iter().filter_map(Weak::upgrade) {
            shared.change(|candidates| candidates.follow(register, now));
        }
    }

    fn plan(&self, layout: &Layout) -> Result<DecisionPlan, WriteError> {
        let node = self.router.node();
        let shard = self.shard;
        let shards = self.router.shards();
        // Only a member of the read set may lead.
        write_plan(layout, node, shard)?;
        let peers = self.queues.finder().acceptors(&self.router, layout, shard);
        let leader = shards.random().max(1);

        // An offer saves a round trip, but adds one sequential commit.
        let round_trip_us = peers
            .first()
            .and_then(|peer| self.router.peers().links().get(peer)?.round_trip_us);
        let commit_us = self.queues.0.commit_us.load(Ordering::Relaxed);
        let may_offer = commit_us <= round_trip_us.unwrap_or(0) + OFFER_DELAY_US_MAX;

        Ok(DecisionPlan {
            node,
            shard,
            layout: layout.clone(),
            peers,
            leader,
            limits: shards.limits(),
            may_offer,
            may_omit_copies: ValueCopy::may_be_omitted(self.router.format()),
        })
    }

    /// Returns the requests of `group`, ready for evaluation. Takes that have no candidate keys yet
    /// get them from the local replica, if possible.
    async fn requests(&self, group: &[Waiting], term: LeaderTerm) -> Vec<QueuedTransaction> {
        let mut requests: Vec<_> = group
            .iter()
            .map(|waiting| waiting.request.clone())
            .collect();
        let needs_candidates = |take: &QueuedTransaction| {
            take.candidates.is_none() && take.transaction.takes_max() > 0
        };
        if !requests.iter().any(needs_candidates) {
            return requests;
        }

        let shards = self.router.shards();
        let now = self.queues.leader_time(&self.router);
        let finished = term
            .finished_time()
            .max(shards.register(self.shard).finished_time());

        // A dry run on a reader thread loads the pages into memory, so that this thread does not
        // block on the disk. A take that gets no candidates here gets them from a quorum read
        // later.
        let fetch = shards.fetch(
            || (requests.clone(), now),
            |(requests, now), snapshot| list_candidates(snapshot, &mut requests.clone(), *now, 0),
        );
        let fetched = timeout(Duration::from_millis(STALLED_AFTER_MS), fetch.done()).await;
        if fetched != Ok(Ok(())) {
            return requests;
        }

        // The snapshot must be of a replica that is in sync. Another thread may finish syncing the
        // replica or start to drop it at any moment, so check both before and after taking the
        // snapshot.
        if shards.may_vote(self.shard)
            && let Ok(view) = shards.view(self.shard)
            && shards.may_vote(self.shard)
        {
            list_candidates(&view.snapshot, &mut requests, now, finished);
        }
        requests
    }
}

/// Returns the extra time that `request` is allowed for transferring the proposal in it, before its
/// reply counts as late.
fn sending_time(request: &RegisterRequest) -> Duration {
    let time_ms = request.proposal().map_or(0, Proposal::bytes) / PROPOSAL_BYTES_PER_MS;
    Duration::from_millis((time_ms as u64).min(STALLED_AFTER_MS))
}

/// If the task is dropped before the queue is empty, as when its thread stops, this rejects the
/// queued work and marks the queue as idle. The next task starts with a new ballot.
impl Drop for Leader {
    fn drop(&mut self) {
        if self.term.is_some() {
            let mut queue = self.queues.of(self.shard);
            queue.resolutions.clear();
            queue.refuse(|_| Some(WriteError::Stopping));
            queue.term = Some(LeaderTerm::default());
        }
    }
}
