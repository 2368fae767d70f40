//! The simulated shell of a poll. The production core decides when to subscribe, read and wait. It
//! gets one event at a time, as in the gateway.

use super::client::{Reply, RequestNumber};
use super::invariants::readable;
use super::machine::Inside;
use super::watch::Watch;
use super::world::Cluster;
use crate::invariants::{Violation, polls, tokens};
use crate::keyspace::{ItemIndex, PARTITIONS, SHARDS, shard_of};
use crate::oracle::Writes;
use crate::token::Token;
use troupe_base::coverage::{self, Situation};
use troupe_causality::SeenMarker;
use troupe_polls::poll::core::{Effect, Event, PollCore};
use troupe_quorum::item_read::core::ReplicaItem;
use troupe_quorum::subscription::core::is_proven;
use troupe_shard::Watched;
use troupe_store::range::KeyRange;

/// An open poll.
pub(crate) struct Poll {
    pub(super) client: usize,
    pub(super) wants: PollTarget,
    core: PollCore,
    pub(super) watch: Watch,
    /// The changes that the last read found.
    unseen: Option<Reply>,
    /// Whether the poll is idle, so that the next event resumes it.
    pub(super) waits: bool,
    is_out_of_time: bool,
    /// The promised writes of its item when it began.
    promised: Writes,
}

/// What a poll waits for.
#[derive(Clone)]
pub(crate) enum PollTarget {
    /// A change of one item.
    Item { at: ItemIndex, token: Token },
    /// A change in a range.
    Range {
        partition: usize,
        range: KeyRange,
        marker: Option<SeenMarker>,
    },
}

impl PollTarget {
    pub(super) fn shard(&self) -> usize {
        match self {
            PollTarget::Item { at, .. } => at.shard(),
            PollTarget::Range { partition, .. } => shard_of(*partition),
        }
    }

    pub(super) fn watched(&self) -> Watched {
        match self {
            PollTarget::Item { at, .. } => Watched::Item(at.key().clone()),
            PollTarget::Range {
                partition, range, ..
            } => Watched::Range(PARTITIONS[*partition].hash, range.clone()),
        }
    }
}

impl Cluster {
    pub(super) fn poll_begins(
        &mut self,
        node: usize,
        client: usize,
        request: RequestNumber,
        wants: PollTarget,
    ) -> Result<(), Violation> {
        let (core, first) = PollCore::start();
        let watch = Watch::default();
        let promised = match &wants {
            PollTarget::Item { at, .. } => self.promises.of(*at),
            PollTarget::Range { .. } => Writes::default(),
        };
        let poll = Poll {
            client,
            wants,
            core,
            watch,
            unseen: None,
            waits: false,
            is_out_of_time: false,
            promised,
        };
        if let Some(process) = &mut self.machines[node].process {
            process.polls.insert(request, poll);
        }
        if !self.is_settling() {
            let patience_us = self.random.between(1_000, 2_000_000);
            self.inside(node, patience_us, Inside::PollTimeIsUp { request });
        }
        self.run_poll_effect(node, request, first)
    }

    pub(super) fn poll_of(&mut self, node: usize, request: RequestNumber) -> Option<&mut Poll> {
        self.machines[node]
            .process
            .as_mut()?
            .polls
            .get_mut(&request)
    }

    pub(super) fn poll_receives(
        &mut self,
        node: usize,
        request: RequestNumber,
        event: Event,
    ) -> Result<(), Violation> {
        let Some(poll) = self.poll_of(node, request) else {
            return Ok(());
        };
        let effect = poll.core.step(event).unwrap_or(Effect::Wait);
        self.run_poll_effect(node, request, effect)
    }

    fn run_poll_effect(
        &mut self,
        node: usize,
        request: RequestNumber,
        effect: Effect,
    ) -> Result<(), Violation> {
        match effect {
            Effect::Subscribe => self.watch_begins(node, request),
            Effect::Read => self.poll_reads(node, request),
            Effect::Wait => {
                self.watch_extends(node, request)?;
                if let Some(poll) = self.poll_of(node, request) {
                    poll.waits = true;
                }
                self.wake_poll(node, request)
            }
            Effect::AnswerChanges => {
                let unseen = self
                    .poll_of(node, request)
                    .and_then(|poll| poll.unseen.take());
                self.poll_ends(node, request, unseen.unwrap_or(Reply::NotModified))
            }
            Effect::AnswerNotModified => self.poll_ends(node, request, Reply::NotModified),
        }
    }

    /// Resumes a waiting poll if an event is pending for it.
    pub(super) fn wake_poll(
        &mut self,
        node: usize,
        request: RequestNumber,
    ) -> Result<(), Violation> {
        self.answer_if_proven(node, request)?;
        let shard = self.poll_of(node, request).map(|poll| poll.wants.shard());
        let layout = self.layout_of(node);
        let readers = shard.map(|shard| &layout.read_set(SHARDS[shard]).nodes);
        let is_alone = self.is_alone();
        let Some(poll) = self.poll_of(node, request) else {
            return Ok(());
        };
        if !poll.waits {
            // The core also takes a signal while it reads. A single node delivers it then.
            if is_alone && poll.watch.take_signal() {
                poll.core.step(Event::Signalled);
            }
            return Ok(());
        }
        coverage::reach_if(Situation::ReadsMoveUnderWaitingPoll, || {
            readers != Some(&poll.watch.readers)
        });
        let event = if poll.watch.is_lost() || readers != Some(&poll.watch.readers) {
            Event::Lost
        } else if poll.watch.take_signal() {
            Event::Signalled
        } else if poll.is_out_of_time {
            Event::TimeIsUp
        } else {
            return Ok(());
        };
        poll.waits = false;
        self.poll_receives(node, request, event)
    }

    /// Ends the poll of an item if signals prove a change, whether or not it is reading.
    fn answer_if_proven(&mut self, node: usize, request: RequestNumber) -> Result<(), Violation> {
        let Some(poll) = self.poll_of(node, request) else {
            return Ok(());
        };
        let PollTarget::Item { at, token } = poll.wants.clone() else {
            return Ok(());
        };
        if !poll.watch.is_result_held_here || poll.watch.hashes.is_empty() {
            return Ok(());
        }
        let signalled = poll.watch.hashes.clone();
        let promised = poll.promised;
        let Some((ReplicaItem { item, .. }, known)) = self.show(node, at)? else {
            return Ok(());
        };
        let layout = self.layout_of(node);
        let mut sets = layout.other_sets(SHARDS[at.shard()]);
        sets.push(layout.read_set(SHARDS[at.shard()]).clone());
        if item.is_covered_by(&token.context)
            || !is_proven(self.node_id(node), item.state_hash(), &signalled, &sets)
        {
            return Ok(());
        }
        self.note("node {}: signals prove a change", &[node as u64]);
        let live = readable::returned(&self.oracle, at, &item)?;
        readable::check(&self.oracle, at, &promised, &live)?;
        polls::check_answer(at, &live, &token.seen)?;
        let fresh = Token::of(&item, &self.oracle, &known.known);
        tokens::check(&self.oracle, at, &fresh, &known.known, &live)?;
        self.promises.keep_all(at, &live);
        self.poll_ends(node, request, Reply::Item(at, fresh))
    }

    /// Wakes all polls after a layout change. The former read replicas will soon receive no writes,
    /// and then signal nothing.
    pub(super) fn readers_may_have_moved(&mut self, node: usize) {
        let process = self.machines[node].process.as_ref();
        let polls: Vec<_> = process
            .into_iter()
            .flat_map(|process| process.polls.keys().copied())
            .collect();
        for request in polls {
            let delay_us = self.hop_us();
            self.inside(node, delay_us, Inside::WakePoll { request });
        }
    }

    /// Polls keep waiting at the end of a run, so that missed wake-ups are detected.
    pub(super) fn poll_time_is_up(
        &mut self,
        node: usize,
        request: RequestNumber,
    ) -> Result<(), Violation> {
        if self.is_settling() {
            return Ok(());
        }
        if self.is_alone() && self.random.percent(10) {
            // The client hangs up.
            return self.poll_ends(node, request, Reply::NotModified);
        }
        if let Some(poll) = self.poll_of(node, request) {
            poll.is_out_of_time = true;
        }
        self.wake_poll(node, request)
    }

    fn poll_reads(&mut self, node: usize, request: RequestNumber) -> Result<(), Violation> {
        let Some(poll) = self.poll_of(node, request) else {
            return Ok(());
        };
        let wants = poll.wants.clone();
        self.requests_made += 1;
        let read_id = RequestNumber(self.requests_made);
        match wants {
            PollTarget::Item { at, .. } => {
                self.read_begins(node, Asker::Poll(request), read_id, at)
            }
            PollTarget::Range { .. } if self.is_alone() => {
                let delay_us = self.hop_us();
                self.inside(node, delay_us, Inside::ReportChanges { request });
                Ok(())
            }
            PollTarget::Range {
                partition,
                range,
                marker,
            } => self.changes_begin(node, request, read_id, partition, range, marker),
        }
    }

    /// Handles a poll's read of its item, which returned `live`. Clients may rely on the result if
    /// `is_promised`.
    pub(super) fn poll_has_read(
        &mut self,
        node: usize,
        request: RequestNumber,
        fresh: Token,
        has_changes: impl FnOnce(&Token) -> bool,
        (live, is_promised): (&Writes, bool),
    ) -> Result<(), Violation> {
        let Some(poll) = self.poll_of(node, request) else {
            return Ok(());
        };
        let PollTarget::Item { at, token } = poll.wants.clone() else {
            return Ok(());
        };
        let has_changes = has_changes(&token);
        if has_changes {
            polls::check_answer(at, live, &token.seen)?;
            poll.unseen = Some(Reply::Item(at, fresh));
            if is_promised {
                self.promises.keep_all(at, live);
            }
        } else {
            polls::check_not_modified(at, &live.without(&token.seen))?;
        }
        self.poll_receives(node, request, Event::ReadDone { has_changes })
    }

    /// Handles a poll's read of its range.
    pub(super) fn poll_has_changes(
        &mut self,
        node: usize,
        request: RequestNumber,
        unseen: Option<Reply>,
    ) -> Result<(), Violation> {
        let Some(poll) = self.poll_of(node, request) else {
            return Ok(());
        };
        let has_changes = unseen.is_some();
        poll.unseen = unseen;
        self.poll_receives(node, request, Event::ReadDone { has_changes })
    }

    pub(super) fn poll_ends(
        &mut self,
        node: usize,
        request: RequestNumber,
        reply: Reply,
    ) -> Result<(), Violation> {
        self.watch_ends(node, request);
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        process.streams.remove(&request);
        if let Some(poll) = process.polls.remove(&request) {
            self.note("node {}: poll {} is answered", &[node as u64, request.0]);
            self.reply(poll.client, request, reply);
        }
        Ok(())
    }
}

/// The caller of an item read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Asker {
    Client(usize),
    /// A poll of this node.
    Poll(RequestNumber),
}
