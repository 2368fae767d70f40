//! How a command becomes a decree: proposed to the voters, chosen, and held by a majority before its caller is answered.

use super::{Command, ControlCore, ControlError, Effect, InFlight, Job, Then};
use crate::clock::WallMs;
use crate::control::change;
use crate::control::decree::{Decree, DecreeMessage, Proposer, Stage};
use crate::control::event::RequestId;
use crate::control::lineage::LayoutSignature;
use crate::control::message::ControlMessage;
use crate::control::place::Place;
use crate::control::rows::{Row, is_decreed, place_row};
use crate::control::state::ControlState;
use crate::ids::{ClusterId, NodeId};
use crate::limits::{
    CONTROL_CONFIRM_S, DECREE_FINISHED_AFTER_MS, DECREE_STAGGER_MS, DECREES_KEPT_BYTES_MAX, DECREES_KEPT_MAX,
};
use crate::mutation::{Mutation, is_on};
use crate::store::lane::PersistError;
use std::collections::{BTreeSet, VecDeque};

/// A command that waits for its outcome.
#[derive(Debug)]
pub(super) struct Asked {
    /// The request to answer. `None` for a command that the node issues itself.
    pub(super) request: Option<RequestId>,
    pub(super) command: Command,
    /// The node's uptime when the command arrived.
    pub(super) since_ms: u64,
}

/// This node's proposal for the next decree number.
#[derive(Debug)]
pub(super) struct Deciding {
    number: u64,
    /// The command behind the proposal. `None` if this node completes another node's abandoned proposal.
    asked: Option<Asked>,
    /// The decree for the command, once it is computed.
    mine: Option<Decree>,
    /// `None` if this node is the only voter and is persisting the decree.
    proposer: Option<Proposer>,
    since_ms: u64,
}

impl Deciding {
    pub(super) fn into_asked(self) -> Option<Asked> {
        self.asked
    }
}

/// The last decrees, for peers that missed one.
#[derive(Debug, Default)]
pub(super) struct Recent {
    decrees: VecDeque<Decree>,
    bytes: usize,
    /// The number for which this node has accepted something that is not chosen yet, and since when.
    open: Option<(u64, u64)>,
}

fn bytes(decree: &Decree) -> usize {
    decree.rows.iter().map(|(key, value)| key.len() + value.len()).sum()
}

impl Recent {
    fn keep(&mut self, decree: Decree) {
        if self.decrees.back().is_some_and(|last| last.number + 1 != decree.number) {
            *self = Recent::default();
        }
        self.bytes += bytes(&decree);
        self.decrees.push_back(decree);
        while self.decrees.len() > DECREES_KEPT_MAX || self.bytes > DECREES_KEPT_BYTES_MAX {
            let Some(oldest) = self.decrees.pop_front() else { break };
            self.bytes -= bytes(&oldest);
        }
    }

    /// All decrees from a number on, if each of them is kept.
    fn from(&self, number: u64) -> Option<impl Iterator<Item = &Decree>> {
        let oldest = self.decrees.front()?.number;
        (oldest <= number).then(|| self.decrees.iter().filter(move |decree| decree.number >= number))
    }
}

impl ControlCore {
    /// Whether the next command can start.
    pub(super) fn may_begin(&self) -> bool {
        let is_settled = self.place.cluster.is_none() || self.place.decided > 0 || self.lacks_role();
        let is_next = is_settled && self.deciding.is_none() && !self.commands.is_empty();
        // A sole voter writes at once, so it needs an idle disk.
        is_next && (self.in_flight.is_none() || self.state.voters().len() > 1)
    }

    pub(super) fn begin(&mut self, now: WallMs, asked: Asked) -> Vec<Effect> {
        if self.lacks_role() {
            return answer(&asked, Err(ControlError::NoRole));
        }
        let voters = self.state.voters();
        if voters.is_empty() {
            return self.before_the_first(now, asked);
        }
        let number = self.place.decided + 1;
        if voters == BTreeSet::from([self.node]) {
            if let Some(open) = self.acceptor.accepted(number) {
                // The only voter accepted this decree, so it is chosen. A node that does not vote proposed it.
                let decree = open.decree.clone();
                self.commands.push_front(asked);
                return self.hold(now, decree, None);
            }
            return match self.work_out(now, &asked.command) {
                Ok(Some(decree)) => {
                    let held = self.hold(now, Box::new(decree.clone()), None);
                    let since_ms = asked.since_ms;
                    self.deciding = Some(Deciding {
                        number,
                        asked: Some(asked),
                        mine: Some(decree),
                        proposer: None,
                        since_ms,
                    });
                    held
                }
                unchanged => answer(&asked, unchanged.map(|_| ())),
            };
        }
        let attempt = self.next_attempt(now);
        let proposer = Some(Proposer::new(self.node, voters, number, attempt));
        let since_ms = asked.since_ms;
        self.deciding = Some(Deciding { number, asked: Some(asked), mine: None, proposer, since_ms });
        self.put_questions(now)
    }

    /// A node's attempts ascend by milliseconds: half of the bits repeat after seven weeks.
    fn next_attempt(&mut self, now: WallMs) -> u32 {
        self.attempt_ms = self.attempt_ms.wrapping_add(1).max(self.next_stamp(now).time_ms);
        (self.attempt_ms & u64::from(u32::MAX)) as u32
    }

    /// Handles a command before the first layout: staged roles spread by gossip, and applying them founds the cluster.
    fn before_the_first(&mut self, now: WallMs, asked: Asked) -> Vec<Effect> {
        let Some(request) = asked.request else { return Vec::new() };
        let refuse = |error| vec![Effect::Answer { request, result: Err(error) }];
        match &asked.command {
            Command::StageLayout { .. } | Command::RevertLayout => {
                let stamp = self.next_stamp(now);
                match change::delta_of(&self.state, stamp, self.first_parameters, asked.command) {
                    Ok(delta) => self.persist(now, &delta, Then::Answer { request }),
                    Err(error) => refuse(error),
                }
            }
            Command::ApplyLayout { .. } if !self.has_joined => refuse(ControlError::Unacquainted),
            Command::ApplyLayout { .. } => match self.work_out(now, &asked.command) {
                Ok(Some(first)) => self.found(now, asked, first),
                Ok(None) => refuse(ControlError::NothingStaged),
                Err(error) => refuse(error),
            },
            _ => refuse(ControlError::NoLayout),
        }
    }

    /// Proposes the first decree. It contains only the layout, and discards the staged changes on every node.
    fn found(&mut self, now: WallMs, asked: Asked, mut first: Decree) -> Vec<Effect> {
        let ControlState { layouts, electorate, .. } = ControlState::from_peer(&first.rows);
        first.founders = layouts.values().flat_map(|version| version.storage_nodes()).collect();
        first.rows = ControlState { layouts, electorate, ..ControlState::default() }.to_rows();
        let (founders, since_ms) = (first.founders.clone(), asked.since_ms);
        let attempt = self.next_attempt(now);
        let is_alone = founders == BTreeSet::from([self.node]) && self.acceptor.accepted(1).is_none();
        let proposer = (!is_alone).then(|| Proposer::founding(self.node, first.clone(), attempt));
        self.deciding =
            Some(Deciding { number: 1, asked: Some(asked), mine: Some(first.clone()), proposer, since_ms });
        if is_alone { self.hold(now, Box::new(first), None) } else { self.put_questions(now) }
    }

    /// Computes the decree for a command, or `None` if nothing changes. The state must include all earlier decrees.
    fn work_out(&mut self, now: WallMs, command: &Command) -> Result<Option<Decree>, ControlError> {
        let stamp = self.next_stamp(now);
        let mut delta = change::delta_of(&self.state, stamp, self.first_parameters, command.clone())?;
        if let Some(version) = delta.layouts.values().find(|version| version.number > 1) {
            // Only the signature of a node with a role in the parent version proves anything.
            if !self.layout.version().roles.contains_key(&self.node) {
                return Err(ControlError::NoRole);
            }
            let signature = self.signing_key.as_ref().map(|key| LayoutSignature::new(key, version));
            delta.layout_signatures.extend(signature.map(|signature| (version.number, signature)));
        }
        let rows = self.state.gain(&delta).to_rows();
        let decree = Decree { number: self.place.decided + 1, founders: BTreeSet::new(), rows };
        Ok((!decree.rows.is_empty()).then_some(decree))
    }

    fn put_questions(&mut self, now: WallMs) -> Vec<Effect> {
        let proposer = self.deciding.as_ref().and_then(|deciding| deciding.proposer.as_ref());
        let mut effects = Vec::new();
        for (to, question) in proposer.into_iter().flat_map(Proposer::requests) {
            if to == self.node {
                self.waiting.push_back(Job::Ask { from: to, question });
            } else {
                effects.push(self.send(now, to, ControlMessage::Decree(question)));
            }
        }
        effects
    }

    pub(super) fn hear_decree(&mut self, now: WallMs, from: NodeId, message: DecreeMessage) -> Vec<Effect> {
        match message {
            DecreeMessage::Prepare { .. } | DecreeMessage::Accept { .. } => {
                self.wait_for_peer(Job::Ask { from, question: message });
                Vec::new()
            }
            DecreeMessage::Promise { .. }
            | DecreeMessage::Accepted { .. }
            | DecreeMessage::Refused { .. } => self.hear_answer(now, from, message),
        }
    }

    fn hear_answer(&mut self, now: WallMs, from: NodeId, answer: DecreeMessage) -> Vec<Effect> {
        self.hear_recalled(from, &answer);
        let is_refusal = matches!(answer, DecreeMessage::Refused { .. });
        let proposer = self.deciding.as_mut().and_then(|deciding| deciding.proposer.as_mut());
        let Some(proposer) = proposer else { return Vec::new() };
        if !proposer.on_reply(from, answer) {
            return Vec::new();
        }
        match proposer.stage() {
            Stage::Promised => self.propose(now),
            Stage::Chosen => {
                let chosen = proposer.chosen().cloned().map(Box::new);
                self.waiting.extend(chosen.map(|decree| Job::Hold { decree, sender: None }));
                Vec::new()
            }
            // Retry at the next tick. Two proposers that retried at once would preempt each other forever.
            Stage::Preparing if is_refusal => Vec::new(),
            Stage::Preparing | Stage::Proposed => self.put_questions(now),
        }
    }

    /// Computes and proposes the decree. At this point a majority, and this node, hold all earlier decrees.
    fn propose(&mut self, now: WallMs) -> Vec<Effect> {
        let Some(mut deciding) = self.deciding.take() else { return Vec::new() };
        if deciding.mine.is_none()
            && let Some(asked) = &deciding.asked
        {
            match self.work_out(now, &asked.command) {
                Ok(Some(decree)) => deciding.mine = Some(decree),
                unchanged => return answer(asked, unchanged.map(|_| ())),
            }
        }
        if let (Some(mine), Some(proposer)) = (&deciding.mine, &mut deciding.proposer) {
            proposer.propose(mine.clone());
        }
        self.deciding = Some(deciding);
        self.put_questions(now)
    }

    /// Passes a request to the local acceptor, whose new state is persisted before it replies.
    pub(super) fn ask_acceptor(&mut self, now: WallMs, from: NodeId, question: DecreeMessage) -> Vec<Effect> {
        let number = match &question {
            DecreeMessage::Prepare { number, .. } => *number,
            DecreeMessage::Accept { decree, .. } => decree.number,
            DecreeMessage::Promise { .. }
            | DecreeMessage::Accepted { .. }
            | DecreeMessage::Refused { .. } => return Vec::new(),
        };
        let next = self.place.decided + 1;
        if number != next && from == self.node {
            return Vec::new();
        }
        if number < next {
            return self.catch_up(now, from, number);
        }
        if number > next {
            // This node missed a decree. It votes once it has caught up.
            return self.summarise_paced(now, from);
        }
        let is_ahead = matches!(&question, DecreeMessage::Accept { decree, .. } if self.is_stamped_ahead(now, from, decree));
        if is_ahead || !self.may_promise(number) {
            return Vec::new();
        }
        self.recent.open = None;
        let mut acceptor = self.acceptor.clone();
        let Some(answer) = acceptor.answer(question) else { return Vec::new() };
        if acceptor == self.acceptor {
            return self.say(now, from, answer);
        }
        let mut effects = Vec::new();
        let mut then = Then::Say { to: from, answer };
        if is_on(Mutation::AcceptorAnswersBeforePersist)
            && let Then::Say { to, answer } = then
        {
            effects.extend(self.say(now, to, answer));
            then = Then::Spread;
        }
        effects.push(self.persist_acceptor(now, acceptor, then));
        effects
    }

    pub(super) fn say(&mut self, now: WallMs, to: NodeId, answer: DecreeMessage) -> Vec<Effect> {
        match to == self.node {
            true => self.hear_answer(now, to, answer),
            false => vec![self.send(now, to, ControlMessage::Decree(answer))],
        }
    }

    /// Sends a peer the decrees that it lacks, or starts a digest exchange if they are no longer kept.
    pub(super) fn catch_up(&mut self, now: WallMs, to: NodeId, from_number: u64) -> Vec<Effect> {
        let missing = self.recent.from(from_number).map(|decrees| decrees.cloned().collect::<Vec<_>>());
        match missing {
            Some(decrees) => {
                let message = |decree| ControlMessage::Decided { change: None, decree };
                decrees.into_iter().map(|decree| self.send(now, to, message(decree))).collect()
            }
            None => self.summarise_paced(now, to),
        }
    }

    /// Persists a chosen decree: its rows and its number in one transaction.
    pub(super) fn hold(
        &mut self,
        now: WallMs,
        decree: Box<Decree>,
        sender: Option<(NodeId, u64)>,
    ) -> Vec<Effect> {
        if decree.number <= self.place.decided {
            return sender
                .map(|(to, change)| self.send(now, to, ControlMessage::Held { change }))
                .into_iter()
                .collect();
        }
        let state = ControlState::from_peer(&decree.rows);
        if decree.number > self.place.decided + 1 {
            // The decree's rows take effect at once, although earlier decrees are missing.
            let mut effects = self.persist(now, &state, Then::Compare(Vec::new()));
            effects.extend(sender.into_iter().flat_map(|(from, _)| self.summarise_paced(now, from)));
            return effects;
        }
        let delta = self.state.gain(&state);
        let mut rows = delta.to_rows();
        let dropped: BTreeSet<Vec<u8>> =
            if decree.number == 1 { self.staged_before(&decree.rows) } else { BTreeSet::new() };
        rows.extend(dropped.iter().map(|key| (key.clone(), Vec::new())));
        let first = state.cluster_id().filter(|_| decree.number == 1);
        let place = Place { cluster: first.or(self.place.cluster), decided: decree.number };
        rows.push(place_row(place));
        let then = Then::Held { decree, sender };
        self.in_flight = Some(InFlight { delta, dropped, acceptor: None, place: Some(place), then });
        let mut effects = vec![self.persist_effect(rows)];
        if is_on(Mutation::PublishBeforePersist) {
            effects.extend(self.finish(now));
        }
        effects
    }

    /// The rows that the first decree replaces.
    fn staged_before(&self, first: &[Row]) -> BTreeSet<Vec<u8>> {
        let keys = self.state.to_rows().into_iter().map(|(key, _)| key);
        keys.filter(|key| is_decreed(key) && !first.iter().any(|(kept, _)| kept == key)).collect()
    }

    /// Continues after a decree became durable.
    pub(super) fn go_on_after(
        &mut self,
        now: WallMs,
        decree: &Decree,
        sender: Option<(NodeId, u64)>,
    ) -> Vec<Effect> {
        self.recent.keep(decree.clone());
        self.recent.open = None;
        let held = sender.map(|(to, change)| self.send(now, to, ControlMessage::Held { change }));
        let mut effects: Vec<Effect> = held.into_iter().collect();
        effects.extend(self.settle_deciding(now, Some(decree)));
        effects
    }

    /// Ends this node's proposal if its number is decided. `decree` is the chosen decree, if known.
    pub(super) fn settle_deciding(&mut self, now: WallMs, decree: Option<&Decree>) -> Vec<Effect> {
        let Some(deciding) = self.deciding.take_if(|deciding| deciding.number <= self.place.decided) else {
            return Vec::new();
        };
        let is_mine = deciding.mine.as_ref().is_some_and(|mine| match decree {
            Some(decree) => mine == decree,
            None => mine.rows.iter().all(|(key, value)| self.state.to_row(key).as_ref() == Some(value)),
        });
        match (deciding.asked, deciding.mine.filter(|_| is_mine)) {
            (asked, Some(mine)) => self.confirm(now, asked, mine),
            // Another proposal won. The command is computed again on the new state.
            (Some(asked), None) => {
                self.commands.push_front(asked);
                Vec::new()
            }
            (None, None) => Vec::new(),
        }
    }

    /// Answers the caller when a chosen decree cannot be stored. The node stores it once there is space.
    pub(super) fn cannot_hold(&mut self, decree: &Decree, error: PersistError) -> Vec<Effect> {
        let is_alone = self.state.voters().iter().all(|voter| *voter == self.node);
        let Some(deciding) = self.deciding.take_if(|deciding| deciding.number <= decree.number) else {
            return Vec::new();
        };
        let Some(asked) = deciding.asked else { return Vec::new() };
        let missing = vec![self.node];
        // For a sole voter, nothing is decided until it is written.
        answer(
            &asked,
            Err(if is_alone { ControlError::from(error) } else { ControlError::Undecided { missing } }),
        )
    }

    /// Resends requests to the acceptors, and fails commands that timed out.
    pub(super) fn decide_again(&mut self, now: WallMs) -> Vec<Effect> {
        let mut effects = self.refuse_late_commands();
        effects.extend(self.finish_what_is_open(now));
        let Some(Deciding { since_ms, proposer: Some(proposer), number, .. }) = &self.deciding else {
            return effects;
        };
        let is_late = self.uptime_ms.saturating_sub(*since_ms) >= CONTROL_CONFIRM_S * 1000;
        if proposer.stage() == Stage::Chosen {
            // Queue the chosen decree again, as the disk may have been full.
            let chosen = proposer.chosen().cloned().map(Box::new);
            if self.in_flight.is_none() && self.waiting.is_empty() {
                self.waiting.extend(chosen.map(|decree| Job::Hold { decree, sender: None }));
            }
            return effects;
        }
        if !is_late {
            effects.extend(self.put_questions(now));
            return effects;
        }
        let missing: Vec<NodeId> = proposer.waits_for().into_iter().collect();
        let error = match (proposer.has_proposed(), number) {
            (true, _) => ControlError::Undecided { missing },
            (false, 1) => ControlError::NoMajority { needed: "every node that is to hold shards", missing },
            (false, _) => {
                ControlError::NoMajority { needed: "a majority of the nodes that hold shards", missing }
            }
        };
        let asked = self.deciding.take().and_then(|deciding| deciding.asked);
        effects.extend(asked.into_iter().flat_map(|asked| answer(&asked, Err(error.clone()))));
        effects
    }

    /// Fails the commands that timed out in the queue.
    fn refuse_late_commands(&mut self) -> Vec<Effect> {
        let (uptime_ms, missing) = (self.uptime_ms, self.state.voters());
        let missing: Vec<NodeId> =
            missing.difference(&self.linked).copied().filter(|node| *node != self.node).collect();
        let is_late =
            |asked: &mut Asked| uptime_ms.saturating_sub(asked.since_ms) >= CONTROL_CONFIRM_S * 1000;
        let mut effects = Vec::new();
        while let Some(asked) = self.commands.pop_front_if(is_late) {
            let needed = "a majority of the nodes that hold shards";
            effects
                .extend(answer(&asked, Err(ControlError::NoMajority { needed, missing: missing.clone() })));
        }
        effects
    }

    /// Completes a proposal that its proposer abandoned. Voters start at staggered times, so that they do not preempt
    /// each other.
    fn finish_what_is_open(&mut self, now: WallMs) -> Vec<Effect> {
        let number = self.place.decided + 1;
        let Some(accepted) = self.acceptor.accepted(number) else { return Vec::new() };
        let decree = (*accepted.decree).clone();
        let since_ms = match self.recent.open {
            Some((open, since_ms)) if open == number => since_ms,
            Some(_) | None => {
                self.recent.open = Some((number, self.uptime_ms));
                return Vec::new();
            }
        };
        let voters = if decree.founders.is_empty() { self.state.voters() } else { decree.founders.clone() };
        let turn = voters.iter().position(|voter| *voter == self.node).unwrap_or(voters.len()) as u64;
        let due_ms = since_ms + DECREE_FINISHED_AFTER_MS + turn * DECREE_STAGGER_MS;
        if self.deciding.is_some() || self.uptime_ms < due_ms {
            return Vec::new();
        }
        self.recent.open = Some((number, self.uptime_ms));
        let attempt = self.next_attempt(now);
        let proposer = Some(match number {
            1 => Proposer::founding(self.node, decree.clone(), attempt),
            _ => Proposer::new(self.node, voters, number, attempt),
        });
        let since_ms = self.uptime_ms;
        self.deciding = Some(Deciding { number, asked: None, mine: Some(decree), proposer, since_ms });
        self.put_questions(now)
    }

    /// Makes the storage nodes of the oldest live layout version the voters, once all older versions have retired. The
    /// first reachable voter proposes the change.
    pub(super) fn move_electorate(&mut self) {
        let (version, voters) = (self.layout.oldest_live(), self.state.voters());
        let is_first = voters.iter().find(|voter| **voter == self.node || self.linked.contains(voter))
            == Some(&self.node);
        let is_idle = self.commands.is_empty() && self.deciding.is_none();
        if is_first && is_idle && version > self.state.electorate {
            let command = Command::MoveElectorate { version };
            self.commands.push_back(Asked { request: None, command, since_ms: self.uptime_ms });
        }
    }

    /// The first decree that this node accepted and its cluster id, while the outcome is unknown.
    pub(super) fn founded(&self) -> Option<(ClusterId, Box<Decree>)> {
        let accepted = self.acceptor.accepted(1).filter(|_| self.place.decided == 0)?;
        let cluster = ControlState::from_peer(&accepted.decree.rows).cluster_id()?;
        Some((cluster, accepted.decree.clone()))
    }
}

pub(super) fn answer(asked: &Asked, result: Result<(), ControlError>) -> Vec<Effect> {
    asked.request.map(|request| Effect::Answer { request, result }).into_iter().collect()
}
