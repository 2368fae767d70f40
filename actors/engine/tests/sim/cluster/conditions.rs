//! The clients of conditional writes, and the oracle's record of what was proposed and chosen.

use super::client::ClientRequest;
use super::invariants::{decided, readable};
use super::promises::Promises;
use super::world::Cluster;
use crate::invariants::{Violation, refused};
use crate::keyspace::ItemIndex;
use crate::oracle::{Histories, History, WriteId, Writes};
use crate::shape::Part;
use crate::token::SentToken;
use std::collections::BTreeMap;
use std::sync::Arc;
use troupe_base::coverage::{self, Situation};
use troupe_base::ids::WriterId;
use troupe_causality::{Dot, ETag, Item};
use troupe_quorum::message::transaction::{
    ItemAction, ItemOperation, RequestOutcome, Transaction, TransactionBody,
};
use troupe_shard::{
    Condition, ItemWrite, Proposal, ProposalId, RegisterBallot, RequestId, States, WriteError,
};
use troupe_transactions::QueuedTransaction;

/// The percentage of writes that have a condition, in a run with conditional writes.
const CONDITIONAL_PERCENT: [u64; 3] = [30, 70, 95];

/// The ballot under which a proposal was first proposed, and its time.
type ProposalKey = (RegisterBallot, u64);

/// The node, the shard and the request by which a sole replica accepts and stores a proposal.
type SoleCommit = (usize, usize, RequestId);

/// Where a request in a leader's queue comes from.
#[derive(Clone)]
pub(super) enum Sender {
    /// Conditional writes, and the open request at the shard by which they are answered.
    Writes(RequestId, Vec<WriteId>),
    Bank {
        copy: usize,
    },
}

/// The conditional writes of one run.
#[derive(Default)]
pub(crate) struct Conditions {
    /// Zero in a run without conditional writes, which then draws no random number for them.
    percent: u64,
    expectations: BTreeMap<WriteId, Expectation>,
    /// What each client has last read of an item.
    read: BTreeMap<(usize, ItemIndex), (ETag, Writes)>,
    proposals: BTreeMap<ProposalKey, Proposed>,
    /// The proposal that each decision has last asked replicas to accept.
    accepting: BTreeMap<u64, ProposalKey>,
    committing: BTreeMap<SoleCommit, ProposalKey>,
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
    /// The requests that it decides, in order.
    requests: Vec<(Sender, RequestOutcome)>,
    /// What its leader had received of the items.
    seen: Box<Histories>,
    /// The same with its own writes, once their dots are named.
    known: Option<Box<Histories>>,
    is_chosen: bool,
}

impl Proposed {
    /// The conditional writes that it lets take effect, in order.
    fn writes(&self) -> Vec<WriteId> {
        let writes = self.requests.iter().flat_map(|request| match request {
            (Sender::Writes(_, ids), Ok(_)) => &ids[..],
            _ => &[],
        });
        writes.copied().collect()
    }
}

impl Conditions {
    pub(super) fn of_seed(seed: u64) -> Conditions {
        Conditions {
            percent: CONDITIONAL_PERCENT[(seed % 3) as usize],
            ..Conditions::default()
        }
    }

    pub(super) fn are_on(&self) -> bool {
        self.percent > 0
    }

    /// Whether the write belongs to a conditional request.
    pub(super) fn include(&self, id: WriteId) -> bool {
        self.expectations.contains_key(&id)
    }

    /// The transaction that a gateway makes of conditional writes.
    pub(super) fn transaction(&self, ids: &[WriteId], writes: Vec<ItemWrite>) -> QueuedTransaction {
        let partition = writes[0].partition.clone();
        let operations = ids.iter().zip(writes).map(
            |(
                id,
                ItemWrite {
                    sort_key,
                    context,
                    value,
                    ..
                },
            )| {
                let condition = self.of(*id);
                let action = if condition.is_some() {
                    ItemAction::Set(value)
                } else {
                    ItemAction::Insert(context, value)
                };
                ItemOperation {
                    sort_key,
                    condition,
                    wants_values: false,
                    action: Some(action),
                }
            },
        );
        let body = TransactionBody::Operations(operations.collect());
        let transaction = Arc::new(Transaction {
            partition,
            once: None,
            body,
            answer_bytes_max: 0,
            quota: None,
        });
        QueuedTransaction {
            transaction,
            candidates: None,
            quota: None,
            may_record: false,
        }
    }

    fn proposal(&mut self, key: ProposalKey) -> &mut Proposed {
        self.proposals
            .get_mut(&key)
            .expect("a proposal is recorded before it is sent")
    }

    fn of(&self, id: WriteId) -> Option<Condition> {
        self.expectations.get(&id)?.condition
    }

    pub(super) fn client_has_read(
        &mut self,
        client: usize,
        at: ItemIndex,
        etag: ETag,
        live: Writes,
    ) {
        self.read.insert((client, at), (etag, live));
    }

    /// Records that a decision asks for the acceptance of a proposal, which is its own if it is
    /// new.
    pub(super) fn proposed(
        &mut self,
        decision: u64,
        id: ProposalId,
        proposal: &Proposal,
        requests: Vec<(Sender, RequestOutcome)>,
        seen: &Histories,
    ) {
        let key = (proposal.origin, id.time);
        self.accepting.insert(decision, key);
        // A leader may use the id of an offer that it has withdrawn.
        if self
            .proposals
            .get(&key)
            .is_some_and(|earlier| earlier.proposal != *proposal)
        {
            let withdrawn = self.proposals.remove(&key);
            assert!(
                withdrawn.is_some_and(|earlier| !earlier.is_chosen),
                "an id names one chosen proposal"
            );
        }
        let new = || Proposed {
            decision,
            proposal: proposal.clone(),
            requests,
            seen: Box::new(*seen),
            known: None,
            is_chosen: false,
        };
        self.proposals.entry(key).or_insert_with(new);
    }
}

impl Cluster {
    /// Sometimes draws a conditional request: one to three items of one partition, the first with a
    /// condition.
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
            let (condition, live) = match (
                self.random.below(10),
                self.conditions.read.get(&(client, at)),
            ) {
                (0..3, _) if index > 0 => (None, Writes::default()),
                (0..6, Some((etag, live))) => (Some(Condition::Matches(*etag)), *live),
                (0..8, _) => (Some(Condition::Absent), Writes::default()),
                _ => (Some(Condition::Exists), Writes::default()),
            };
            let token = self.clients[client]
                .newest_token(at)
                .filter(|_| condition.is_none());
            // The deletion of an absent item is no write.
            let is_delete = self.random.percent(50)
                && !condition.is_some_and(|condition| condition.holds(ETag::ABSENT));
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
            self.conditions.expectations.insert(
                id,
                Expectation {
                    condition,
                    live,
                    promised: self.promises.of(at),
                },
            );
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
        // If the leader's own replica rejected the proposal, the states are repairs.
        let proposals = &self.conditions.proposals;
        let is_stored = |key: &_| *proposals[key].proposal.states == *states;
        // A leader also stores its own proposal when it finds that another one has finished it.
        let is_own = |key: &_| proposals[key].decision == decision && proposals[key].is_chosen;
        let own = proposals.keys().copied().filter(is_own).find(is_stored);
        let Some(key) = self
            .conditions
            .accepting
            .remove(&decision)
            .filter(is_stored)
            .or(own)
        else {
            return self.histories(states, seen);
        };
        let known = self.name_writes(key)?;
        self.take_effect(key)?;
        self.histories(states, &known)
    }

    /// A sole replica has staged a proposal. Later writes build on it at once, but it is chosen
    /// only by its commit.
    pub(super) fn sole_commit_begins(
        &mut self,
        commit: SoleCommit,
        id: ProposalId,
        proposal: &Proposal,
    ) -> Result<Vec<(ItemIndex, History)>, Violation> {
        let key = (proposal.origin, id.time);
        self.conditions.committing.insert(commit, key);
        let known = self.name_writes(key)?;
        self.histories(&proposal.states, &known)
    }

    pub(super) fn sole_commit_ends(
        &mut self,
        commit: SoleCommit,
        is_stored: bool,
    ) -> Result<(), Violation> {
        let Some(key) = self.conditions.committing.remove(&commit) else {
            return Ok(());
        };
        let proposed = self.conditions.proposal(key);
        if is_stored || proposed.is_chosen {
            return self.take_effect(key);
        }
        coverage::reach(Situation::SoleProposalNotStored);
        proposed.known = None;
        proposed
            .writes()
            .into_iter()
            .for_each(|id| self.oracle.unname(id));
        Ok(())
    }

    /// A new process shows what became of the commits of the last one.
    pub(super) fn sole_commits_end(&mut self, node: usize) -> Result<(), Violation> {
        for (commit @ (of, shard, _), (_, time)) in self.conditions.committing.clone() {
            if let Some(process) = self.machines[node].process.as_ref().filter(|_| of == node) {
                self.sole_commit_ends(
                    commit,
                    process.shards[shard].register().finished_time() >= time,
                )?;
            }
        }
        Ok(())
    }

    fn histories(
        &self,
        states: &States,
        seen: &Histories,
    ) -> Result<Vec<(ItemIndex, History)>, Violation> {
        let mut histories = Vec::new();
        for state in &states.items {
            let (Some(at), item) = (ItemIndex::of(&state.key()), state.item()) else {
                continue;
            };
            let live = readable::returned(&self.oracle, at, &item)?;
            histories.push((
                at,
                History::with_live(self.claimed(&item, &seen.of(at).known), &live),
            ));
        }
        Ok(histories)
    }

    /// Records that a proposal is chosen.
    fn take_effect(&mut self, key: ProposalKey) -> Result<(), Violation> {
        let proposed = self.conditions.proposal(key);
        if std::mem::replace(&mut proposed.is_chosen, true) {
            return Ok(());
        }
        coverage::reach_if(Situation::SeveralRequestsInOneProposal, || {
            proposed
                .requests
                .iter()
                .filter(|(_, outcome)| outcome.is_ok())
                .count()
                > 1
        });
        coverage::reach_if(Situation::ProposalChosenDuringHandOver, || {
            self.layout.oldest < self.layout.newest
        });
        for (sender, outcome) in &proposed.requests {
            if let Sender::Bank { copy } = sender {
                self.transactions.decide(*copy, outcome)?;
            }
        }
        for id in proposed.writes() {
            refused::check_commit(&self.oracle, id)?;
            self.oracle.stored(id);
            self.conditions.decided.keep(self.oracle.tried(id).item, id);
        }
        Ok(())
    }

    /// Checks the writes of a proposal that is about to be stored, and names their dots. Returns
    /// [`Proposed::known`].
    fn name_writes(&mut self, key: ProposalKey) -> Result<Histories, Violation> {
        let proposed = self.conditions.proposal(key);
        if let Some(known) = &proposed.known {
            return Ok(**known);
        }
        let proposal = proposed.proposal.clone();
        let writes = proposed.writes();
        let mut seen = *proposed.seen;
        for state in &proposal.states.items {
            let (Some(at), item) = (ItemIndex::of(&state.key()), state.item()) else {
                continue;
            };
            let ids: Vec<WriteId> = writes
                .iter()
                .copied()
                .filter(|id| self.oracle.tried(*id).item == at)
                .collect();
            let mut known = self.claimed(&item, &seen.of(at).known);
            let mut earlier = self.conditions.decided.of(at);
            for &id in &ids {
                let expectation = &self.conditions.expectations[&id];
                self.trace
                    .explain(|| format!("{id:?} takes effect on {known:?}"));
                decided::check_effect(&self.oracle, id, expectation, &earlier, &known)?;
                if expectation.condition.is_some() {
                    self.oracle.overwrites(id, known);
                }
                earlier.insert(id);
                known.insert(id);
            }
            seen.join(at, &History::with_live(known, &known));
            // A write that a later one of the same proposal replaces leaves no dot.
            let survivors = &ids[ids
                .iter()
                .rposition(|id| self.conditions.of(*id).is_some())
                .unwrap_or(0)..];
            let is_new =
                |dot: &Dot| dot.writer == WriterId::REGISTER && dot.time > proposal.previous;
            let dots: Vec<Dot> = item.siblings().map(|(dot, _)| dot).filter(is_new).collect();
            decided::check_dots(&self.oracle, survivors, &dots)?;
            survivors
                .iter()
                .zip(dots)
                .for_each(|(id, dot)| self.oracle.name(*id, dot));
        }
        self.conditions.proposal(key).known = Some(Box::new(seen));
        Ok(seen)
    }

    /// Checks the outcome of a conditional request, and records what it promises.
    pub(super) fn conditional_request_ends(
        &mut self,
        ids: &[WriteId],
        outcome: &Result<(), WriteError>,
    ) -> Result<(), Violation> {
        for id in ids
            .iter()
            .filter(|id| self.conditions.include(**id))
            .copied()
            .collect::<Vec<_>>()
        {
            let at = self.oracle.tried(id).item;
            match outcome {
                Ok(()) => self.conditions.decided.keep(at, id),
                Err(WriteError::ConditionFailed(failed)) => {
                    let Some(failed) = failed
                        .iter()
                        .find(|failed| failed.sort_key == at.key().sort_key)
                    else {
                        continue;
                    };
                    let reasons = decided::check_refusal(
                        self,
                        id,
                        &self.conditions.expectations[&id],
                        failed,
                    )?;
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
            self.oracle
                .tried(*id)
                .dot
                .is_none_or(|dot| item.covers(dot))
        };
        known.iter().filter(is_claimed).collect()
    }
}
