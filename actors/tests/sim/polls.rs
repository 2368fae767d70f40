//! The simulated shell of a poll. The production core decides when to subscribe, read and wait.

use crate::client::Reply;
use crate::invariants::pages::PageCheck;
use crate::invariants::{Violation, polls};
use crate::keyspace::{ItemIndex, PARTITIONS, shard_of};
use crate::node::Inside;
use crate::oracle::Writes;
use crate::scheduler::Channel;
use crate::streams::{Source, Stream};
use crate::token::Token;
use crate::world::{RequestNumber, World};
use troupe_actors::causality::SeenMarker;
use troupe_actors::replication::poll::core::{Effect, Event, PollCore};
use troupe_actors::replication::range_poll::sole::ChangesReader;
use troupe_actors::shard::{Changes, PollId, Watched};
use troupe_actors::store::range::KeyRange;

/// An open poll.
pub(crate) struct Poll {
    pub(crate) client: usize,
    request: RequestNumber,
    shard: usize,
    pub(crate) wants: PollTarget,
    core: PollCore,
    /// The changes that the last read found.
    unseen: Option<Reply>,
    is_subscribed: bool,
    /// The writes that were acknowledged when the poll's last read began.
    acknowledged: Writes,
}

/// What a poll waits for.
#[derive(Clone)]
pub(crate) enum PollTarget {
    /// A change of one item.
    Item { item: ItemIndex, token: Token },
    /// A change in a range.
    Range { partition: usize, range: KeyRange, marker: Option<SeenMarker> },
}

impl PollTarget {
    fn shard(&self) -> usize {
        match self {
            PollTarget::Item { item, .. } => item.shard(),
            PollTarget::Range { partition, .. } => shard_of(*partition),
        }
    }

    fn watched(&self) -> Watched {
        match self {
            PollTarget::Item { item, .. } => Watched::Item(item.key().clone()),
            PollTarget::Range { partition, range, .. } => {
                Watched::Range(PARTITIONS[*partition].hash, range.clone())
            }
        }
    }
}

/// An event of a poll.
pub(crate) enum PollStep {
    /// The shard has registered the poll.
    Subscribed,
    /// A commit was signalled.
    Signalled,
    /// The shard has reported what changed.
    Reported(Changes),
    /// The shard has collected tombstones since the client's marker.
    Expired,
    /// Its time is up.
    TimeIsUp,
    /// Its client hung up.
    HungUp,
}

impl World {
    pub(crate) fn poll(
        &mut self,
        client: usize,
        request: RequestNumber,
        wants: PollTarget,
    ) -> Result<(), Violation> {
        let Some(node) = &mut self.node else { return Ok(()) };
        node.polls_made += 1;
        let id = PollId(node.polls_made);
        let (core, first) = PollCore::start();
        let shard = wants.shard();
        let poll = Poll {
            client,
            request,
            shard,
            wants,
            core,
            unseen: None,
            is_subscribed: false,
            acknowledged: Writes::default(),
        };
        node.polls.insert(id, poll);
        if !self.is_settling() {
            let patience_us = self.random.between(1_000, 2_000_000);
            let end = if self.random.percent(10) { PollStep::HungUp } else { PollStep::TimeIsUp };
            self.inside(patience_us, Inside::Poll(id, end));
        }
        self.run_poll_effect(id, first)
    }

    pub(crate) fn poll_steps(&mut self, id: PollId, step: PollStep) -> Result<(), Violation> {
        match step {
            PollStep::Subscribed => self.poll_receives(id, Event::Subscribed),
            PollStep::Signalled => self.poll_receives(id, Event::Signalled),
            // Polls keep waiting at the end of a run, so that missed wake-ups are detected.
            PollStep::TimeIsUp if self.is_settling() => Ok(()),
            PollStep::TimeIsUp => self.poll_receives(id, Event::TimeIsUp),
            PollStep::Reported(changes) => {
                self.read_changes(id, changes);
                Ok(())
            }
            PollStep::Expired => {
                self.end_poll(id, Reply::MarkerExpired);
                Ok(())
            }
            PollStep::HungUp => {
                self.end_poll(id, Reply::NotModified);
                Ok(())
            }
        }
    }

    /// A read has finished.
    pub(crate) fn poll_read_done(&mut self, id: PollId, has_changes: bool) -> Result<(), Violation> {
        self.poll_receives(id, Event::ReadDone { has_changes })
    }

    fn poll_receives(&mut self, id: PollId, event: Event) -> Result<(), Violation> {
        let Some(poll) = self.node.as_mut().and_then(|node| node.polls.get_mut(&id)) else { return Ok(()) };
        match poll.core.step(event) {
            Some(effect) => self.run_poll_effect(id, effect),
            None => Ok(()),
        }
    }

    fn run_poll_effect(&mut self, id: PollId, effect: Effect) -> Result<(), Violation> {
        let Some(poll) = self.node.as_mut().and_then(|node| node.polls.get_mut(&id)) else { return Ok(()) };
        match effect {
            Effect::Subscribe => {
                poll.is_subscribed = true;
                let (shard, watched) = (poll.shard, poll.wants.watched());
                let delay_us = self.hop_us();
                let subscribe = Inside::Subscribe { shard, poll: id, watched };
                self.inside_on(Channel::PollToShard(id.0), delay_us, subscribe);
                Ok(())
            }
            Effect::Read => self.read_for_poll(id),
            Effect::Wait => Ok(()),
            Effect::AnswerChanges => {
                match poll.unseen.take() {
                    Some(unseen) => self.end_poll(id, unseen),
                    // The answer continues page by page, and ends with the reply.
                    None => self.drop_poll(id),
                }
                Ok(())
            }
            Effect::AnswerNotModified => self.give_up(id),
        }
    }

    fn read_for_poll(&mut self, id: PollId) -> Result<(), Violation> {
        let Some(poll) = self.node.as_mut().and_then(|node| node.polls.get_mut(&id)) else { return Ok(()) };
        poll.acknowledged = self.oracle.acknowledged;
        let shard = poll.shard;
        match poll.wants.clone() {
            PollTarget::Item { item: at, token } => {
                let (item, fresh) = self.check_item(at)?;
                self.note("poll {} reads item {}", &[id.0, at.0 as u64]);
                let has_changes = !item.is_covered_by(&token.context);
                if has_changes {
                    polls::check_answer(at, &self.disk.held.of(at).live(), &token.seen)?;
                    if let Some(poll) = self.node.as_mut().and_then(|node| node.polls.get_mut(&id)) {
                        poll.unseen = Some(Reply::Item(at, fresh));
                    }
                }
                self.poll_read_done(id, has_changes)
            }
            PollTarget::Range { marker, .. } => {
                let marker = marker.unwrap_or_default();
                let delay_us = self.hop_us();
                self.inside(delay_us, Inside::ChangesSince { shard, poll: id, marker });
                Ok(())
            }
        }
    }

    pub(crate) fn shard_reports_changes(&mut self, shard: usize, id: PollId, marker: &SeenMarker) {
        let now = self.wall();
        let Some(node) = &mut self.node else { return };
        let Some(Poll { wants: PollTarget::Range { partition, range, .. }, .. }) = node.polls.get(&id) else {
            return;
        };
        let changes = node.shards[shard].changes(now, PARTITIONS[*partition].hash, range, marker);
        let step = changes.map_or(PollStep::Expired, PollStep::Reported);
        let delay_us = self.hop_us();
        self.inside(delay_us, Inside::Poll(id, step));
    }

    fn read_changes(&mut self, id: PollId, changes: Changes) {
        let Some(poll) = self.node.as_mut().and_then(|node| node.polls.get_mut(&id)) else { return };
        let PollTarget::Range { partition, range, marker } = &poll.wants else { return };
        let (partition, is_first, request) = (*partition, marker.is_none(), poll.request);
        let watch = PageCheck::new(partition, range.clone(), None, None);
        let client = poll.client;
        self.trace.explain(|| format!("{changes:?}"));
        let reader = ChangesReader::new(watch.range().clone(), changes);
        let timeline = self.timeline;
        let source = Source::Changes { reader, is_first, poll: Some(id), unseen: Vec::new(), timeline };
        self.open_stream(request, Stream { client, source, partition, watch });
    }

    /// A shard signals a poll that something it watches was committed.
    pub(crate) fn wake(&mut self, id: PollId) {
        self.note("poll {} is signalled", &[id.0]);
        let delay_us = self.hop_us();
        self.inside(delay_us, Inside::Poll(id, PollStep::Signalled));
    }

    fn give_up(&mut self, id: PollId) -> Result<(), Violation> {
        let Some(poll) = self.node.as_ref().and_then(|node| node.polls.get(&id)) else { return Ok(()) };
        let unseen = |at: ItemIndex, seen: &Writes| {
            self.disk.held.of(at).live().without(seen).both(&poll.acknowledged)
        };
        match &poll.wants {
            PollTarget::Item { item, token } => {
                polls::check_not_modified(*item, &unseen(*item, &token.seen))?;
            }
            PollTarget::Range { partition, range, .. } => {
                if let Some(follower) = &self.clients[poll.client].follower {
                    let is_watched =
                        |at: &ItemIndex| at.is_in(*partition, range) && !follower.is_excused(*at);
                    for at in ItemIndex::all().filter(is_watched) {
                        let live = self.disk.held.of(at).live();
                        let is_gone =
                            self.oracle.are_deletions(follower.view(at)) && self.oracle.are_deletions(&live);
                        if !is_gone {
                            polls::check_not_modified(at, &unseen(at, &follower.seen(at)))?;
                        }
                    }
                }
            }
        }
        self.end_poll(id, Reply::NotModified);
        Ok(())
    }

    /// Answers every poll, because the node is stopping.
    pub(crate) fn end_polls(&mut self) {
        let Some(node) = &self.node else { return };
        let polls: Vec<PollId> = node.polls.keys().copied().collect();
        polls.into_iter().for_each(|id| self.end_poll(id, Reply::NotModified));
    }

    fn end_poll(&mut self, id: PollId, reply: Reply) {
        let Some(poll) = self.node.as_ref().and_then(|node| node.polls.get(&id)) else { return };
        let (client, request) = (poll.client, poll.request);
        self.drop_poll(id);
        self.drop_stream(request);
        self.reply(client, request, reply);
    }

    fn drop_poll(&mut self, id: PollId) {
        let Some(poll) = self.node.as_mut().and_then(|node| node.polls.remove(&id)) else { return };
        if poll.is_subscribed {
            let delay_us = self.hop_us();
            let unsubscribe = Inside::Unsubscribe { shard: poll.shard, poll: id };
            self.inside_on(Channel::PollToShard(id.0), delay_us, unsubscribe);
        }
    }
}
