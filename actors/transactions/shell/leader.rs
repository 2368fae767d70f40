//! The task that decides the queue of one shard. It forms groups, and runs a [`Decision`] for each.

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
use troupe_shard::{Proposal, RegisterReply, RegisterRequest, WriteError};

const ROLE_CHECK: Duration = Duration::from_millis(STALL_CHECK_MS);

pub(super) struct Leader {
    pub(super) router: Arc<Router>,
    pub(super) queues: LeaderQueues,
    pub(super) shard: ShardIndex,
    /// `None` once it is back in the queue.
    pub(super) term: Option<LeaderTerm>,
    pub(super) pace: Pace,
}

/// A decision that is under way.
struct Running<'g> {
    decision: Decision,
    group: &'g [Waiting],
    /// The terms on which the settlement was queued, if the decision is a settlement.
    resolution_terms: Option<QueueTerms>,
    /// How long a peer may take before the other replicas are asked too.
    hedge_delay: Duration,
    /// When the last effect ended.
    waits_since_ms: u64,
    /// The number of the peers' data losses that the decision knows of.
    peer_losses: u64,
    has_stalled: bool,
}

/// What one decision is about.
enum LeaderWork {
    Group(Vec<Waiting>),
    Resolution(Box<QueuedResolution>),
}

impl Leader {
    /// Ends when the queue is empty.
    pub(super) async fn run(mut self) {
        let queues = self.queues.clone();
        self.await_vote().await;

        loop {
            // A node that stops waits for this guard, and then gives out no other.
            let leading = queues.0.leading.try_read();
            if leading.is_err() {
                queues.of(self.shard).shed(LeaderRole::Stopping);
            }

            let Some(work) = self.next_work() else { return };
            match work {
                LeaderWork::Group(mut group) => {
                    while !group.is_empty() {
                        // The other replicas serve a group on the account whose turn it is.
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

            // Replicas keep a proposal in memory until they learn that it is finished. An empty
            // group tells them.
            let shards = self.router.shards();
            let is_large = shards.register(self.shard).bytes()
                > Knob::ProposalKeptBytes.or(PROPOSAL_KEPT_BYTES_MAX);
            if is_large && !shards.committer().is_stalled() {
                // A failure leaves the proposal to `finish_idle_proposals`.
                let _ = self.decide(&[], None).await;
            }
        }
    }

    /// A node that has just started does not vote until its peers have verified its disk. If it
    /// refused its requests meanwhile, the next replica would begin to lead them just when this one
    /// is ready, and the two would compete.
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

    /// Decides a group. Returns the reads and deletions that a full disk has refused because of
    /// other requests.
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

    /// The next work that still has a client. If there is none, the task has to end.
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
            // Under the same lock, so the next request finds the term and starts a new task.
            queue.term = self.term.take();
            queue.resolutions = VecDeque::new();
            return None;
        }
        Some(LeaderWork::Group(group))
    }

    /// Decides `group`, or settles the proposal in `resolved`.
    async fn decide(
        &mut self,
        group: &[Waiting],
        resolved: Option<&QueuedResolution>,
    ) -> Result<(Vec<RequestResult>, Resolution), WriteError> {
        let now_ms = self.queues.now_ms();
        let mut term = self.term.unwrap_or_default();
        self.pace.forget_old_waits(now_ms);
        if now_ms > self.pace.ended_ms + self.pace.takeover_ms() {
            term = term.after_idling();
        }

        let layout = self.router.layout();
        let plan = self.plan(&layout)?;
        // Most replies that are timed need no commit, so a leader waits longer than a read does.
        let hedge_delay = 3 * self.router.hedge_delay(&plan.peers);
        let peer_losses = self.router.shards().peer_losses(self.shard);
        let (decision, effects) = match resolved {
            Some(queued) => Decision::resolve(term, plan, queued.register.clone()),
            None => Decision::start(term, plan, self.requests(group, term).await),
        };

        let mut running = Running {
            decision,
            group,
            resolution_terms: resolved.map(|queued| queued.terms),
            hedge_delay,
            waits_since_ms: now_ms,
            peer_losses,
            has_stalled: false,
        };
        let results = self.drive(&mut running, &layout, effects).await;
        self.conclude(&running.decision);
        Ok((results, running.decision.resolution()))
    }

    /// Carries out effects and feeds their events back, until the decision has finished.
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
                        let time_limit = running.hedge_delay + sending_time(&request);
                        hedge.as_mut().reset(Instant::now() + time_limit);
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

    /// Passes `event` to the decision, after what has changed since the last one.
    fn step(&self, running: &mut Running<'_>, event: Event) -> Vec<Effect> {
        let now = self.queues.leader_time(&self.router);
        let mut effects = Vec::new();
        for (at, waiting) in running.group.iter().enumerate() {
            if waiting.client.answer.is_closed() {
                effects.extend(running.decision.step(now, Event::Abandoned(at)));
            }
        }

        // The votes of a peer that has lost its disk no longer count, and `event` may be one.
        let peer_losses = self.router.shards().peer_losses(self.shard);
        if peer_losses != running.peer_losses {
            running.peer_losses = peer_losses;
            effects.extend(running.decision.step(now, Event::PeerLostData));
        }

        // Mostly there are no earlier effects, and then this copies nothing.
        let mut all = running.decision.step(now, event);
        all.splice(..0, effects);
        all
    }

    /// Refuses the queued work that another replica should do. Returns an event if that goes for
    /// the running decision too.
    fn check_leader_role(&self, running: &mut Running<'_>) -> Option<Event> {
        let leader_role = self.queues.finder().leader_role(&self.router, self.shard);
        let mut queue = self.queues.of(self.shard);
        queue.shed(leader_role);

        let of_requests = running.group.iter().map(|one| one.client.terms);
        let terms: Vec<_> = of_requests.chain(running.resolution_terms).collect();
        let event = queue.yield_policy.interruption(leader_role, &terms)?;
        if matches!(event, Event::Stalled) {
            // If no other leader has settled the proposal after the first time, it waits for the
            // disk.
            if running.has_stalled {
                return None;
            }
            running.has_stalled = true;
        }
        Some(event)
    }

    /// Notes how long the effect behind `event` has taken, and what it has read for the requests.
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
            self.pace.note(now_ms - running.waits_since_ms);
        }
        running.waits_since_ms = now_ms;

        if let Some(read) = running.decision.bytes_read(event) {
            let backlog = &mut self.queues.of(self.shard).waiting;
            for (waiting, bytes) in running.group.iter().zip(read) {
                backlog.has_read(now_ms, &waiting.request.transaction, bytes);
            }
        }
    }

    /// Keeps what the next decision needs of one that has finished.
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

        // An offer saves a round trip, and costs one more commit in a row.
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
        })
    }

    /// The requests of a group. Its takes get the candidates of this node's replica, unless they
    /// have some.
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

        // A trial run on a reader thread brings the pages into memory, so that this thread does
        // not wait for the disk. A take that is left without candidates gets them from a quorum.
        let fetch = shards.fetch(
            || (requests.clone(), now),
            |(requests, now), snapshot| list_candidates(snapshot, &mut requests.clone(), *now, 0),
        );
        let fetched = timeout(Duration::from_millis(STALLED_AFTER_MS), fetch.done()).await;
        if fetched != Ok(Ok(())) {
            return requests;
        }

        // The snapshot must be of a complete replica. Another thread may complete the replica or
        // begin to drop it at any moment, so that is checked on both sides of taking it.
        if shards.may_vote(self.shard)
            && let Ok(view) = shards.view(self.shard)
            && shards.may_vote(self.shard)
        {
            list_candidates(&view.snapshot, &mut requests, now, finished);
        }
        requests
    }
}

/// How much longer than others a request may take, because of the proposal in it.
fn sending_time(request: &RegisterRequest) -> Duration {
    let time_ms = request.proposal().map_or(0, Proposal::bytes) / PROPOSAL_BYTES_PER_MS;
    Duration::from_millis((time_ms as u64).min(STALLED_AFTER_MS))
}

/// A task that is dropped with its thread leaves the queue to the next one, which begins with a new
/// ballot.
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
