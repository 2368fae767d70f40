//! The clients of the [`Bank`]: deposits, transfers, isolated reads and jobs. They wait for no
//! answer. They send copies of a request at once and much later, to the right leader and to wrong
//! ones, while replicas purge outcomes of any age.

use super::invariants::serial;
use super::lane::Stored;
use super::machine::Inside;
use super::world::Cluster;
use crate::bank::{Bank, operation};
use crate::invariants::{Violation, refused, require};
use crate::keyspace::{BANK, BANK_SHARD};
use crate::shape::Part;
use std::sync::Arc;
use troupe_base::clock::WallMs;
use troupe_base::coverage::{self, Situation};
use troupe_base::ids::SortKey;
use troupe_base::limits::OUTCOME_KEPT_MS;
use troupe_causality::Value;
use troupe_quorum::message::transaction::{
    Idempotency, ItemAction, RequestOutcome, RequeueReason, TakeKind, TakeQuery, Transaction,
    TransactionBody,
};
use troupe_shard::WriteError;
use troupe_store::Write;
use troupe_store::lane::{Batch, BatchId, Fence, Owner};
use troupe_store::outcomes::{self, OutcomeSpan, Outcomes, TransactionId};
use troupe_store::range::KeyRange;
use troupe_transactions::{QueuedTransaction, TakeCandidates};

const ACCOUNTS: [&str; 2] = ["a", "b"];

/// How many requests are repeated when the faults have ended.
const LAST_COPIES: usize = 4;

/// The transactions of one run.
pub(crate) struct Transactions {
    requests: Vec<BankRequest>,
    copies: Vec<SentCopy>,
    /// The empty bank, and its state after each chosen request.
    history: Vec<Bank>,
    /// The newest of those states that an answer has shown.
    shown: usize,
    /// No newer id was purged.
    purged_upto_ms: u64,
}

struct BankRequest {
    transaction: Arc<Transaction>,
    /// Its outcome, and the place in the history of the state after it.
    decided: Option<(RequestOutcome, usize)>,
    /// Once it has a final answer: whether a sole replica gave the last one.
    answered_alone: Option<bool>,
}

struct SentCopy {
    request: usize,
    queued: QueuedTransaction,
    /// [`Transactions::shown`] when it was sent.
    shown: usize,
    has_effect: bool,
    answer: Option<RequestOutcome>,
}

impl SentCopy {
    fn check_honest(&self) -> Result<(), Violation> {
        let is_refused =
            matches!(&self.answer, Some(Err(error)) if error.is_certainly_not_stored());
        require(refused::HONEST, !(is_refused && self.has_effect), || {
            format!(
                "transaction {} took effect by a copy that got {:?}",
                self.request, self.answer
            )
        })
    }
}

impl Transactions {
    pub(super) fn new() -> Transactions {
        Transactions {
            requests: Vec::new(),
            copies: Vec::new(),
            history: vec![Bank::default()],
            shown: 0,
            purged_upto_ms: 0,
        }
    }

    /// A copy as it joins a leader's queue. A take reads its candidates now, unless it shares them.
    /// All jobs count as due.
    pub(super) fn queued(
        &mut self,
        copy: usize,
        shared: Option<Arc<TakeCandidates>>,
        finished_time: u64,
    ) -> QueuedTransaction {
        let queued = &mut self.copies[copy].queued;
        if let TransactionBody::Take(query) = &queued.transaction.body {
            let mut keys = self.history[self.history.len() - 1].jobs();
            let has_more = !keys.split_off(keys.len().min(3)).is_empty();
            let mut read = TakeCandidates::new(
                BANK.hash,
                query.kind.clone(),
                WallMs(u64::MAX),
                finished_time,
            );
            read.add_read(&keys, has_more);
            queued.candidates = shared.or(Some(Arc::new(read)));
        }
        queued.clone()
    }

    /// Checks the outcome that a copy has in a chosen proposal or in an answer. The first final one
    /// is applied to the bank.
    pub(super) fn decide(
        &mut self,
        copy: usize,
        outcome: &RequestOutcome,
    ) -> Result<(), Violation> {
        let sent = &mut self.copies[copy];
        let BankRequest {
            transaction,
            decided,
            ..
        } = &mut self.requests[sent.request];
        if !transaction.writes() || !transaction.ends_with(outcome) {
            return Ok(());
        }
        if let Some((first, _)) = decided {
            return require(serial::ONCE, first == outcome, || {
                format!(
                    "transaction {} had {first:?}, and now has {outcome:?}",
                    sent.request
                )
            });
        }
        let bank = &self.history[self.history.len() - 1];
        let after = bank.after(&sent.queued, outcome).ok_or_else(|| Violation {
            invariant: serial::SERIAL,
            what: format!("{:?} has {outcome:?} in {bank:?}", sent.queued),
        })?;
        coverage::reach_if(Situation::TakeWithStaleCandidates, || {
            let mut candidates = sent.queued.candidates.iter().flat_map(|found| found.keys());
            after != *bank && candidates.any(|key| !bank.0.contains_key(key))
        });
        *decided = Some((outcome.clone(), self.history.len()));
        sent.has_effect = outcome.is_ok();
        self.history.push(after);
        sent.check_honest()
    }

    /// Checks a final answer, and returns the place in the history of the state that it shows.
    fn answer(&mut self, copy: usize, outcome: &RequestOutcome) -> Result<usize, Violation> {
        let SentCopy {
            request,
            ref queued,
            shown,
            ..
        } = self.copies[copy];
        if !queued.transaction.writes() {
            let states = &self.history[shown..];
            let found = states
                .iter()
                .position(|bank| bank.after(queued, outcome).is_some());
            let what = || format!("{outcome:?} is none of {states:?}");
            return Ok(shown
                + found.ok_or_else(|| Violation {
                    invariant: serial::ISOLATED,
                    what: what(),
                })?);
        }
        let Some((_, place)) = self.requests[request].decided else {
            return Err(Violation {
                invariant: serial::CHOSEN,
                what: format!("transaction {request}: {outcome:?}"),
            });
        };
        self.decide(copy, outcome).map(|()| place)
    }
}

impl Cluster {
    /// Sometimes sends a new request, repeats an old one, or purges outcomes.
    pub(super) fn bank_clients_act(&mut self) {
        if !self.conditions.are_on() || !self.shape.has(Part::Transactions) {
            return;
        }
        let requests = self.transactions.requests.len();
        match self.random.below(20) {
            0..8 => {
                let request = self.any_transaction();
                self.transactions.requests.push(request);
                self.send_copy(requests, 0);
                while self.random.percent(40) {
                    let delay_us_max = *self.random.pick(&[0, 5_000, 500_000]);
                    self.send_copy(requests, delay_us_max);
                }
            }
            8..12 if requests > 0 => {
                let request = self.random.below(requests);
                self.send_copy(request, 0);
            }
            12 if requests > 0 => self.purge(),
            _ => {}
        }
    }

    /// Checks the answer that the leader `node` gives to a copy.
    pub(super) fn copy_is_answered(
        &mut self,
        node: usize,
        copy: usize,
        outcome: &RequestOutcome,
    ) -> Result<(), Violation> {
        self.note(
            "node {}: copy {} {?fails|succeeds}",
            &[node as u64, copy as u64, u64::from(outcome.is_ok())],
        );
        self.trace.explain(|| format!("{outcome:?}"));
        let sent = &mut self.transactions.copies[copy];
        sent.answer = Some(outcome.clone());
        sent.check_honest()?;
        let once = sent.queued.transaction.once;
        let is_final = sent.queued.transaction.ends_with(outcome);
        if is_final {
            let request = sent.request;
            let is_sole = self.is_sole_replica(node, BANK_SHARD);
            if let Some(was_sole) = self.transactions.requests[request]
                .answered_alone
                .replace(is_sole)
                && once.is_some()
            {
                coverage::reach_if(Situation::RepetitionDuringHandOver, || {
                    self.layout.oldest < self.layout.newest
                });
                coverage::reach_if(Situation::RepetitionAcrossSoleReplica, || {
                    was_sole != is_sole
                });
            }
            self.transactions.shown = self
                .transactions
                .answer(copy, outcome)?
                .max(self.transactions.shown);
        }
        match once {
            Some(Idempotency { id, .. }) if is_final => serial::check_kept(self, id),
            Some(Idempotency { id, .. }) if *outcome == Err(WriteError::IdExpired) => {
                // The leader's clock may have been set back since the evaluation.
                let is_old = id.time_ms + OUTCOME_KEPT_MS / 2 < self.wall(node).0;
                coverage::reach_if(Situation::RepetitionAfterPurge, || !is_old);
                require(
                    serial::EXPIRED,
                    is_old || id.time_ms <= self.transactions.purged_upto_ms,
                    || format!("{id:?}"),
                )
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks the replicas at the end of a run, and repeats some requests once more.
    pub(super) fn check_bank(&mut self) -> Result<(), Violation> {
        let Transactions {
            requests, history, ..
        } = &self.transactions;
        for node in self.layout.replicas(BANK_SHARD) {
            serial::check_stored(self, node, &history[history.len() - 1])?;
        }
        for once in requests
            .iter()
            .filter(|request| request.answered_alone.is_some())
            .filter_map(|request| request.transaction.once)
        {
            serial::check_kept(self, once.id)?;
        }
        let requests = requests.len();
        for _ in 0..LAST_COPIES.min(requests) {
            let request = self.random.below(requests);
            let copy = self.transactions.copies.len();
            self.send_copy(request, 0);
            self.come_to_rest()?;
            let SentCopy { queued, answer, .. } = &self.transactions.copies[copy];
            let is_decided = match answer {
                Some(Ok(_) | Err(WriteError::IdExpired)) => true,
                Some(Err(WriteError::Contended)) => queued.candidates.is_some(),
                Some(outcome) => queued.transaction.ends_with(outcome),
                None => false,
            };
            require(serial::ANSWERED, is_decided, || {
                format!("copy {copy} got {answer:?}")
            })?;
        }
        Ok(())
    }

    fn any_transaction(&mut self) -> BankRequest {
        let number = self.transactions.requests.len();
        let jobs = self.recent_jobs();
        let account = self.random.below(2);
        let amount = self.random.between(1, 5) as i64;
        let add = |account: usize, amount| {
            operation(
                ACCOUNTS[account],
                Some(ItemAction::Add {
                    amount,
                    min: Some(0),
                    max: None,
                    expiry: None,
                }),
            )
        };
        let on_job = |job: &SortKey, action| operation(job.as_str(), Some(action));
        let take = |kind| {
            TransactionBody::Take(TakeQuery {
                kind,
                items_max: 1 + number % 2,
                will_wait: number % 3 == 1,
            })
        };
        let all = TransactionBody::Operations;
        let value = Value::Bytes(number.to_string().into_bytes().into());
        let body = match (self.random.below(16), jobs.last()) {
            (0..2, _) => all(vec![add(account, amount)]),
            (2..5, _) => all(vec![add(account, amount), add(1 - account, -amount)]),
            (5..8, _) => all(ACCOUNTS.map(|account| operation(account, None)).into()),
            (8, _) => take(TakeKind::Delete(KeyRange::prefix("~job/"))),
            (9..12, Some(_)) => take(TakeKind::Lease { lease_ms: 50 }),
            (12, Some(job)) => all(vec![
                on_job(job, ItemAction::Set(Value::Tombstone)),
                add(account, amount),
            ]),
            (13, Some(job)) => all(vec![on_job(
                job,
                ItemAction::Requeue {
                    delay_ms: 0,
                    reason: RequeueReason::Retry,
                },
            )]),
            _ => all(vec![
                operation("j", Some(ItemAction::Enqueue { value, delay_ms: 0 })),
                add(account, amount),
            ]),
        };
        let id = TransactionId {
            time_ms: self.wall(0).0,
            hash: (number as u128).to_be_bytes(),
        };
        let mut transaction = Transaction {
            partition: BANK.clone(),
            once: None,
            body,
            answer_bytes_max: usize::MAX,
            quota: None,
        };
        transaction.once = transaction.writes().then_some(Idempotency {
            id,
            fingerprint: [0; 8],
        });
        BankRequest {
            transaction: Arc::new(transaction),
            decided: None,
            answered_alone: None,
        }
    }

    /// The jobs in one of the last states. Some may be gone.
    fn recent_jobs(&mut self) -> Vec<SortKey> {
        let history = &self.transactions.history;
        history[history.len().saturating_sub(1 + self.random.below(4))].jobs()
    }

    /// Sends a copy to the leader that a random node would ask first.
    fn send_copy(&mut self, request: usize, delay_us_max: u64) {
        let transaction = Arc::clone(&self.transactions.requests[request].transaction);
        let may_record = self.is_settling() || self.random.percent(95);
        let queued = QueuedTransaction {
            transaction,
            candidates: None,
            quota: None,
            may_record,
        };
        let copy = self.transactions.copies.len();
        let shown = self.transactions.shown;
        self.note(
            "a client sends transaction {} as copy {}",
            &[request as u64, copy as u64],
        );
        self.trace
            .explain(|| format!("{:?}", queued.transaction.body));
        self.transactions.copies.push(SentCopy {
            request,
            queued,
            shown,
            has_effect: false,
            answer: None,
        });
        let node = self.any_with_role();
        let delay_us = self.random.between(0, delay_us_max);
        if let Some(leader) = self
            .leaders_of(node, &self.layout_of(node), BANK_SHARD)
            .first()
        {
            self.inside(
                self.node_of(*leader),
                delay_us,
                Inside::Transaction { copy },
            );
        }
    }

    /// A node purges the outcomes up to that of a random request.
    fn purge(&mut self) {
        let node = self.random.below(self.machines.len());
        let Some(once) = self
            .random
            .pick(&self.transactions.requests)
            .transaction
            .once
        else {
            return;
        };
        let shard = BANK.shard();
        let span = OutcomeSpan {
            after: None,
            upto_ms: once.id.time_ms,
        };
        let snapshot = self.machines[node].disk.store.snapshot();
        let purged = snapshot
            .and_then(|view| outcomes::ids(&view, shard, span, usize::MAX))
            .unwrap_or_default();
        let Some(last) = purged.last() else { return };
        self.transactions.purged_upto_ms = self.transactions.purged_upto_ms.max(last.time_ms);
        self.note(
            "node {} purges {} outcomes",
            &[node as u64, purged.len() as u64],
        );
        let writes = vec![Write::Outcomes {
            shard,
            added: Outcomes::default(),
            purged,
            grows: false,
        }];
        let payload = Stored {
            shard: None,
            batch: BatchId(0),
            changes: Vec::new(),
        };
        let batch = Batch::new(
            Owner::Repair,
            Fence::first(self.requests_made),
            writes,
            payload,
        );
        let delay_us = self.hop_us();
        self.inside(node, delay_us, Inside::Persist(batch));
    }
}
