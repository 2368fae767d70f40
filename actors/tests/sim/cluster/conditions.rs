//! The clients of conditional writes, and the oracle's record of what was proposed and chosen.

use super::client::ClientRequest;
use super::invariants::{decided, readable};
use super::promises::Promises;
use super::world::Cluster;
use crate::invariants::Violation;
use crate::keyspace::ItemIndex;
use crate::oracle::{Histories, History, WriteId, Writes};
use crate::shape::Part;
use crate::token::SentToken;
use std::collections::BTreeMap;
use troupe_base::coverage::{self, Situation};
use troupe_base::ids::WriterId;
use troupe_causality::{Dot, ETag, Item};
use troupe_shard::{Condition, Proposal, ProposalId, RegisterBallot, States, WriteError};

/// The percentage of writes that have a condition, in a run with conditional writes.
const CONDITIONAL_PERCENT: [u64; 3] = [30, 70, 95];

/// The conditional writes of one run.
#[derive(Default)]
pub(crate) struct Conditions {
    /// Zero in a run without conditional writes, which then draws no random number for them.
    percent: u64,
    expectations: BTreeMap<WriteId, Expectation>,
    /// What each client has last read of an item.
    read: BTreeMap<(usize, ItemIndex), (ETag, Writes)>,
    proposals: BTreeMap<(RegisterBallot, u64), Proposed>,
    /// The proposal that each decision has last asked replicas to accept.
    accepting: BTreeMap<u64, (RegisterBallot, u64)>,
    /// The writes of conditional requests that are certain to take effect.
    decided: Promises,
}

/// A write of a conditional request.
pub(crate) struct Expectation {
    pub(crate) condition: Option<Condition>,
    /// The values that an ETag stands for.
    pub(crate) live: Writes,
    /// The promised writes of the item when the request began.
    pub(crate) promised: Writes,
}

struct Proposed {
    /// The decision that has evaluated it.
    decision: u64,
    proposal: Proposal,
    /// The requests that it lets take effect, in order.
    requests: Vec<Vec<WriteId>>,
    /// What its leader had received of the items.
    seen: Box<Histories>,
    is_chosen: bool,
}

impl Conditions {
    pub(super) fn of_seed(seed: u64) -> Conditions {
        Conditions { percent: CONDITIONAL_PERCENT[(seed % 3) as usize], ..Conditions::default() }
    }

    pub(super) fn are_on(&self) -> bool {
        self.percent > 0
    }

    /// Whether the write belongs to a conditional request.
    pub(super) fn include(&self, id: WriteId) -> bool {
        self.expectations.contains_key(&id)
    }

    pub(super) fn of(&self, id: WriteId) -> Option<Condition> {
        self.expectations.get(&id)?.condition
    }

    pub(super) fn client_has_read(&mut self, client: usize, at: ItemIndex, etag: ETag, live: Writes) {
        self.read.insert((client, at), (etag, live));
    }

    /// Records that a decision asks for the acceptance of a proposal, which is its own if it is new.
    pub(super) fn proposed(
        &mut self,
        decision: u64,
        id: ProposalId,
        proposal: &Proposal,
        requests: Vec<Vec<WriteId>>,
        seen: &Histories,
    ) {
        let key = (proposal.origin, id.time);
        self.accepting.insert(decision, key);
        let new = || Proposed {
            decision,
            proposal: proposal.clone(),
            requests,
            seen: Box::new(*seen),
            is_chosen: false,
        };
        self.proposals.entry(key).or_insert_with(new);
    }
}

impl Cluster {
    /// Sometimes draws a conditional request: one to three items of one partition, the first with a condition.
    pub(super) fn any_conditional_writes(&mut self, client: usize) -> Option<ClientRequest> {
        if !self.conditions.are_on()
            || !self.random.percent(self.conditions.percent)
            || !self.oracle.has_capacity(3)
        {
            return None;
        }
        let mut items = vec![self.any_item()];
        while items.len() < 3 && self.random.percent(30) && self.shape.has(Part::Batches) {
            let other = self.any_item();
            if other.partition() == items[0].partition() && !items.contains(&other) {
                items.push(other);
            }
        }
        let mut writes = Vec::new();
        for (index, at) in items.into_iter().enumerate() {
            let (condition, live) = match (self.random.below(10), self.conditions.read.get(&(client, at))) {
                (0..3, _) if index > 0 => (None, Writes::default()),
                (0..6, Some((etag, live))) => (Some(Condition::Matches(*etag)), *live),
                (0..8, _) => (Some(Condition::Absent), Writes::default()),
                _ => (Some(Condition::Exists), Writes::default()),
            };
            let token = self.clients[client].newest_token(at).filter(|_| condition.is_none());
            let is_delete = self.random.percent(if condition == Some(Condition::Absent) { 5 } else { 50 });
            let id = self.oracle.try_write(
                at,
                is_delete,
                token.as_ref().map_or(Writes::default(), |token| token.seen),
            );
            self.note(
                "a client wants conditional write {} on item {}: {?a value|a deletion}",
                &[id.0 as u64, at.0 as u64, u64::from(is_delete)],
            );
            self.trace.explain(|| format!("if {condition:?}, {live:?}"));
            self.conditions
                .expectations
                .insert(id, Expectation { condition, live, promised: self.promises.of(at) });
            writes.push((id, token.map(|token| SentToken::new(at, &token))));
        }
        Some(ClientRequest::Write(writes))
    }

    /// A decision stores `states`, so its proposal is chosen. Returns the history of each state.
    pub(super) fn chosen(
        &mut self,
        decision: u64,
        states: &States,
        seen: &Histories,
    ) -> Result<Vec<(ItemIndex, History)>, Violation> {
        let mut seen = *seen;
        // If the leader's own replica rejected the proposal, the states are repairs.
        let proposals = &self.conditions.proposals;
        let is_stored = |key: &_| states.items.starts_with(&proposals[key].proposal.items);
        // A leader also stores its own proposal when it finds that another one has finished it.
        let is_own = |key: &_| proposals[key].decision == decision && proposals[key].is_chosen;
        let own = proposals.keys().copied().filter(is_own).find(is_stored);
        if let Some(key) = self.conditions.accepting.remove(&decision).filter(is_stored).or(own)
            && let Some(mut proposed) = self.conditions.proposals.remove(&key)
        {
            if !std::mem::replace(&mut proposed.is_chosen, true) {
                self.take_effect(&mut proposed)?;
            }
            if proposed.decision == decision {
                // What it has learned since the evaluation is not in the states.
                seen = *proposed.seen;
            }
            ItemIndex::all().for_each(|at| seen.join(at, proposed.seen.of(at)));
            self.conditions.proposals.insert(key, proposed);
        }
        let mut histories = Vec::new();
        for state in &states.items {
            let (Some(at), item) = (ItemIndex::of(&state.key()), state.item()) else { continue };
            let live = readable::returned(&self.oracle, at, &item)?;
            histories.push((at, History::with_live(self.claimed(&item, &seen.of(at).known), &live)));
        }
        Ok(histories)
    }

    /// Checks the writes of a proposal that has just been chosen, and names their dots.
    fn take_effect(&mut self, proposed: &mut Proposed) -> Result<(), Violation> {
        coverage::reach_if(Situation::SeveralRequestsInOneProposal, || proposed.requests.len() > 1);
        coverage::reach_if(Situation::ProposalChosenDuringHandOver, || {
            self.layout.oldest < self.layout.newest
        });
        for state in proposed.proposal.items.iter() {
            let (Some(at), item) = (ItemIndex::of(&state.key()), state.item()) else { continue };
            let ids = proposed.requests.iter().flatten().copied();
            let ids: Vec<WriteId> = ids.filter(|id| self.oracle.tried(*id).item == at).collect();
            let mut known = self.claimed(&item, &proposed.seen.of(at).known);
            for id in &ids {
                self.decide(*id, known)?;
                self.oracle.stored(*id);
                self.conditions.decided.keep(at, *id);
                known.insert(*id);
            }
            proposed.seen.join(at, &History::with_live(known, &known));
            // A write that a later one of the same proposal replaces leaves no dot.
            let survivors = &ids[ids.iter().rposition(|id| self.conditions.of(*id).is_some()).unwrap_or(0)..];
            let is_new =
                |dot: &Dot| dot.writer == WriterId::REGISTER && dot.time > proposed.proposal.previous;
            let dots: Vec<Dot> = item.siblings().map(|(dot, _)| dot).filter(is_new).collect();
            decided::check_dots(&self.oracle, survivors, &dots)?;
            survivors.iter().zip(dots).for_each(|(id, dot)| self.oracle.name(*id, dot));
        }
        Ok(())
    }

    /// Checks a write that takes effect on top of the writes `known`. With a condition, it replaces them.
    pub(super) fn decide(&mut self, id: WriteId, known: Writes) -> Result<(), Violation> {
        let (at, expectation) = (self.oracle.tried(id).item, &self.conditions.expectations[&id]);
        self.trace.explain(|| format!("{id:?} takes effect on {known:?}"));
        decided::check_effect(&self.oracle, id, expectation, &self.conditions.decided.of(at), &known)?;
        if expectation.condition.is_some() {
            self.oracle.overwrites(id, known);
        }
        Ok(())
    }

    /// Checks the outcome of a conditional request, and records what it promises.
    pub(super) fn conditional_request_ends(
        &mut self,
        ids: &[WriteId],
        outcome: &Result<(), WriteError>,
    ) -> Result<(), Violation> {
        for id in ids.iter().filter(|id| self.conditions.include(**id)).copied().collect::<Vec<_>>() {
            let at = self.oracle.tried(id).item;
            match outcome {
                Ok(()) => self.conditions.decided.keep(at, id),
                Err(WriteError::ConditionFailed(failed)) => {
                    let Some(failed) = failed.iter().find(|failed| failed.sort_key == at.key().sort_key)
                    else {
                        continue;
                    };
                    let reasons =
                        decided::check_refusal(self, id, &self.conditions.expectations[&id], failed)?;
                    self.promises.keep_all(at, &reasons);
                }
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Those of the `known` writes that the context of `item` covers, or that have no dot.
    fn claimed(&self, item: &Item<'_>, known: &Writes) -> Writes {
        let is_claimed = |id: &WriteId| {
            self.oracle.tried(*id).dot.is_none_or(|dot| dot.time <= item.newest_time_of(dot.writer))
        };
        known.iter().filter(is_claimed).collect()
    }
}
