//! A transaction group: the queued transactions of one shard that are decided together, one after
//! the other, in one proposal.
//!
//! The proposal also records the outcome of each transaction that has an id:
//!
//! ```text
//! record = postcard: a time of its proposal ‖ fingerprint[8] ‖ (0 ‖ [OperationResult] | 1 ‖ WriteError)
//! ```

use crate::apply::{Applier, ItemsByKey, LeaderTime};
use crate::candidates::TakeCandidates;
use serde_bytes::ByteBuf;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use troupe_base::ids::{ItemKey, NodeId, Partition, SortKey, WriterId};
use troupe_base::knob::Knob;
use troupe_base::limits::{
    CONDITIONAL_ITEMS_MAX, IDEMPOTENCY_KEPT_MS, TRANSACTION_GROUP_BYTES_MAX,
};
use troupe_causality::{Context, Item};
use troupe_quorum::message::encode;
use troupe_quorum::message::transaction::{
    Idempotency, ItemOperation, OperationResult, RequestResult, TakeKind, TakeQuery, Transaction,
    TransactionBody,
};
use troupe_quorum::page::weight;
use troupe_shard::{
    HeadScan, ItemQuery, ItemState, Quota, RangeHead, RegisterPromise, ShardLimits, WriteError,
};
use troupe_store::Snapshot;
use troupe_store::idempotency::{IdempotencyRecords, IdempotencyState, TransactionId};

/// A transaction in the leader's queue, with what the shell has found out for it.
#[derive(Clone, Debug)]
pub struct QueuedTransaction {
    /// The client's request.
    pub transaction: Arc<Transaction>,
    /// For a take, the head of its range. Several takes may share it.
    pub candidates: Option<Arc<TakeCandidates>>,
    /// The quotas of its bucket and its caller together.
    pub quota: Option<Quota>,
    /// Whether there is room for its outcome. If not, only a repetition is answered.
    pub may_record: bool,
}

/// How many requests from the front of a queue form the next group. The first one always fits.
pub(crate) fn group_size<'r>(queue: impl Iterator<Item = &'r QueuedTransaction>) -> usize {
    let mut requests = 0;
    let mut items = 0;
    let mut taken = 0;
    let mut bytes = 0;
    let mut seen = BTreeSet::new();
    for request in queue {
        let operations = request.transaction.operations();
        items += request.items(&mut seen);
        // Takes that have no candidates yet share the room that is left.
        taken = taken.max(if request.candidates.is_none() {
            request.transaction.takes_max()
        } else {
            0
        });
        bytes += operations
            .iter()
            .map(ItemOperation::value_bytes)
            .sum::<usize>();

        let is_full = (items + taken).max(requests + 1) > CONDITIONAL_ITEMS_MAX
            || bytes > Knob::TransactionGroupBytes.or(TRANSACTION_GROUP_BYTES_MAX);
        if requests > 0 && is_full {
            break;
        }
        requests += 1;
    }
    requests
}

/// Gives the takes of a group that have no candidates those of the leader's `snapshot`, which must
/// be of a complete replica. The proposals up to the time `finished` must have been finished before
/// it was taken. A take is left without candidates if its range begins with values that it cannot
/// take, or the group has no room for them.
pub(crate) fn list_candidates(
    snapshot: &impl Snapshot,
    requests: &mut [QueuedTransaction],
    now: LeaderTime,
    finished: u64,
) {
    // Takes of the same range share their candidates: the range, the items wanted, and the takes.
    let mut sources: Vec<(_, usize, Vec<usize>)> = Vec::new();
    for (at, request) in requests
        .iter()
        .enumerate()
        .filter(|(_, request)| request.candidates.is_none())
    {
        let TransactionBody::Take(query) = &request.transaction.body else {
            continue;
        };
        // The length of a lease does not matter.
        let kind = match &query.kind {
            TakeKind::Lease { .. } => TakeKind::Lease { lease_ms: 0 },
            TakeKind::Delete(_) => query.kind.clone(),
        };
        let source = (request.transaction.partition.hash, kind);
        match sources.iter_mut().find(|(other, ..)| *other == source) {
            Some((_, wanted, takes)) => {
                *wanted += query.items_max;
                takes.push(at);
            }
            None => sources.push((source, query.items_max, vec![at])),
        }
    }

    let mut scan = HeadScan::new(snapshot);
    let mut seen = BTreeSet::new();
    let mut room =
        CONDITIONAL_ITEMS_MAX.saturating_sub(requests.iter().map(|one| one.items(&mut seen)).sum());
    for ((partition, kind), wanted, takes) in sources {
        let empty = TakeCandidates::new(partition, kind, now.jobs, finished);
        let Some(candidates) = empty.scanned(&mut scan, now.cluster, wanted.min(room)) else {
            continue;
        };
        room -= candidates.keys().len();
        let shared = Arc::new(candidates);
        takes
            .into_iter()
            .for_each(|at| requests[at].candidates = Some(Arc::clone(&shared)));
    }
}

/// The requests of a group, and the items that they name.
#[derive(Clone, Debug)]
pub(super) struct TransactionGroup {
    requests: Vec<QueuedTransaction>,
    /// Each item with the request that first names it, in that order.
    items: Vec<(usize, ItemKey)>,
    /// The place of each item in `items`.
    places: BTreeMap<ItemKey, usize>,
    /// The requests whose clients have gone.
    abandoned: BTreeSet<usize>,
}

/// The first items and outcomes of a group, merged over the replicas that have reported them.
#[derive(Clone, Debug, Default)]
pub(super) struct MergedItems {
    /// Stripped by `own_clock`, unless the item differs.
    items: Vec<MergedItem>,
    own_clock: Context,
    /// In the order of [`TransactionGroup::ids`].
    idempotency_records: Vec<IdempotencyState>,
    /// Whether a replica may have values that [`TransactionGroup::heads`] lack.
    has_unlisted_keys: bool,
}

#[derive(Clone, Debug)]
struct MergedItem {
    state: Item<'static>,
    own_hash: u64,
    /// Whether a replica has reported another state than the leader's own. `state` is filled then.
    differs: bool,
    /// The replicas that have only confirmed `own_hash`.
    confirmed_by: Vec<NodeId>,
}

/// What the leader knows of the proposals before a group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Predecessor {
    /// The time of the newest one, which is finished.
    pub(super) time: u64,
    /// The newest time that a replica has reported to be used.
    pub(super) newest_time: u64,
    /// Whether a replica that was not asked may hold an open proposal that outranks it.
    pub(super) may_have_competitor: bool,
}

/// The result of evaluating a group.
#[derive(Clone, Debug, Default)]
pub(super) struct Evaluation {
    /// The outcomes of the first requests. The others did not fit, and wait for the next group.
    pub(super) results: Vec<RequestResult>,
    /// The new states, and those on which the replicas differed. An answer may rest on the latter,
    /// so they too are stored at a majority before it is given.
    pub(super) states: Vec<ItemState>,
    /// The outcomes of the new requests that have an id.
    pub(super) recorded: IdempotencyRecords,
    /// The time of the group's proposal; `None` if it needs none.
    pub(super) time: Option<u64>,
}

/// The state between two requests of a group.
struct Evaluator<'g> {
    group: &'g TransactionGroup,
    merged: &'g MergedItems,
    applier: Applier,
    written: BTreeMap<ItemKey, (&'g Partition, Item<'g>)>,
    recorded: BTreeMap<TransactionId, ByteBuf>,
    /// The size of the new states and the answers so far.
    bytes: usize,
    /// The candidates that are current, as the requests so far have left them.
    candidates: BTreeMap<CandidatesId, TakeCandidates>,
}

/// Equal for takes that share their candidates.
type CandidatesId = *const TakeCandidates;

/// The new states and the results of one transaction, or its refusal.
type Applied<'g> = Result<(ItemsByKey<'g>, Vec<OperationResult>), WriteError>;

impl QueuedTransaction {
    /// Its candidates, unless it shares them with a request that was `seen` before.
    fn new_candidates<'r>(
        &'r self,
        seen: &mut BTreeSet<CandidatesId>,
    ) -> Option<&'r TakeCandidates> {
        self.candidates
            .as_ref()
            .filter(|shared| seen.insert(Arc::as_ptr(shared)))
            .map(|shared| &**shared)
    }

    /// How many items it adds to a group, at most.
    pub(super) fn items(&self, seen: &mut BTreeSet<CandidatesId>) -> usize {
        self.transaction.operations().len()
            + self.new_candidates(seen).map_or(0, |new| new.keys().len())
    }

    fn key(&self, sort_key: &SortKey) -> ItemKey {
        ItemKey {
            partition: self.transaction.partition.hash,
            sort_key: sort_key.clone(),
        }
    }
}

impl MergedItems {
    /// Starts with the leader's own replica. `None` if its promise is malformed.
    pub(super) fn new(own: &RegisterPromise) -> Option<MergedItems> {
        let item = |encoded: &Option<ByteBuf>| {
            let state = Item::decode(encoded.as_ref()?)?.into_owned();
            Some(MergedItem {
                own_hash: state.state_hash(),
                state,
                differs: false,
                confirmed_by: Vec::new(),
            })
        };
        let items = own.items.iter().map(item).collect::<Option<_>>()?;
        let idempotency_records = own.idempotency_records.clone();
        Some(MergedItems {
            items,
            own_clock: own.clock.clone(),
            idempotency_records,
            has_unlisted_keys: false,
        })
    }

    /// Merges another replica's reply, and drops what it had no room for. `None` if its promise is
    /// malformed.
    pub(super) fn merge(&mut self, node: NodeId, theirs: &RegisterPromise) -> Option<()> {
        if theirs.items.is_empty() != self.items.is_empty()
            || theirs.idempotency_records.is_empty() != self.idempotency_records.is_empty()
        {
            return None;
        }

        self.has_unlisted_keys |= theirs.has_unlisted_keys;
        self.items.truncate(theirs.items.len());
        for (item, encoded) in self.items.iter_mut().zip(&theirs.items) {
            let Some(encoded) = encoded else {
                item.confirmed_by.push(node);
                continue;
            };
            let mut state = Item::decode(encoded)?.into_owned();
            item.differs |= state.state_hash() != item.own_hash;
            // Each side has left out what its own clock covers.
            state.fill(&theirs.clock);
            item.state.fill(&self.own_clock);
            item.state.merge(&state);
        }

        self.idempotency_records
            .truncate(theirs.idempotency_records.len());
        for (known, theirs) in self
            .idempotency_records
            .iter_mut()
            .zip(&theirs.idempotency_records)
        {
            if *theirs > *known {
                known.clone_from(theirs);
            }
        }
        Some(())
    }

    /// Takes the replicas that have to be asked again, because they have only confirmed the hash of
    /// an item that differs. That does not show whether their clocks cover the value on which the
    /// others differ.
    pub(super) fn take_unsure(&mut self) -> impl Iterator<Item = NodeId> {
        self.items
            .iter_mut()
            .filter(|item| item.differs)
            .flat_map(|item| item.confirmed_by.drain(..))
    }

    /// The newest time that a proposal has given to a dot or an outcome among them.
    fn newest_time(&self) -> u64 {
        let of_result = |known: &IdempotencyState| match known {
            IdempotencyState::Recorded(record) => postcard::from_bytes(record).unwrap_or(0),
            IdempotencyState::Unseen | IdempotencyState::Forgotten => 0,
        };
        let of_items = self
            .items
            .iter()
            .map(|item| item.state.newest_time_of(WriterId::REGISTER));
        of_items
            .chain(self.idempotency_records.iter().map(of_result))
            .max()
            .unwrap_or(0)
    }
}

impl TransactionGroup {
    pub(super) fn new(requests: Vec<QueuedTransaction>) -> TransactionGroup {
        let mut items = Vec::new();
        let mut places = BTreeMap::new();
        let mut seen = BTreeSet::new();
        for (at, request) in requests.iter().enumerate() {
            let named = request
                .transaction
                .operations()
                .iter()
                .filter_map(ItemOperation::item);
            let candidates = request
                .new_candidates(&mut seen)
                .into_iter()
                .flat_map(TakeCandidates::keys);

            // An item gets one place, also if several requests name it.
            for sort_key in named.chain(candidates) {
                places
                    .entry(request.key(sort_key))
                    .or_insert_with_key(|key| {
                        items.push((at, key.clone()));
                        items.len() - 1
                    });
            }
        }

        TransactionGroup {
            requests,
            items,
            places,
            abandoned: BTreeSet::new(),
        }
    }

    /// Leaves a request out of later evaluations.
    pub(super) fn abandon(&mut self, request: usize) {
        self.abandoned.insert(request);
    }

    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// All items, for the leader's own replica.
    pub(super) fn queries(&self) -> Vec<ItemQuery> {
        let query = |(_, key): &(_, ItemKey)| ItemQuery {
            key: key.clone(),
            hash: None,
            known: Context::empty(),
        };
        self.items.iter().map(query).collect()
    }

    /// The items in `merged`, for another replica. Once an item differs, every replica has to send
    /// its state.
    pub(super) fn queries_of(&self, merged: &MergedItems) -> Vec<ItemQuery> {
        let query = |((_, key), item): (&(_, ItemKey), &MergedItem)| ItemQuery {
            key: key.clone(),
            hash: (!item.differs).then_some(item.own_hash),
            known: item.state.token_context(),
        };
        self.items.iter().zip(&merged.items).map(query).collect()
    }

    /// The candidates that another replica has to check.
    pub(super) fn heads(&self) -> Vec<RangeHead> {
        let mut seen = BTreeSet::new();
        self.requests
            .iter()
            .filter_map(|request| request.new_candidates(&mut seen)?.head())
            .collect()
    }

    /// Whether a request may change an item.
    pub(super) fn writes(&self) -> bool {
        self.requests
            .iter()
            .any(|request| request.transaction.writes())
    }

    /// The bytes of the items in a promise, for each request. An item counts for the first request
    /// that names it.
    pub(super) fn bytes_read(&self, promise: &RegisterPromise) -> Vec<usize> {
        let mut bytes = vec![0; self.len()];
        for ((at, _), item) in self.items.iter().zip(&promise.items) {
            bytes[*at] += item.as_ref().map_or(0, |encoded| encoded.len());
        }
        bytes
    }

    /// The id of each request that has one.
    pub(super) fn ids(&self) -> Vec<TransactionId> {
        self.requests
            .iter()
            .filter_map(|request| Some(request.transaction.once?.id))
            .collect()
    }

    /// Decides the requests in order, each by the state that those before it left.
    pub(super) fn evaluate(
        &self,
        merged: &MergedItems,
        predecessor: Predecessor,
        now: LeaderTime,
        limits: ShardLimits,
    ) -> Evaluation {
        let finished = predecessor.time;
        let time = merged
            .newest_time()
            .max(predecessor.newest_time)
            .max(finished);
        let mut evaluator = Evaluator {
            group: self,
            merged,
            applier: Applier { now, limits, time },
            written: BTreeMap::new(),
            recorded: BTreeMap::new(),
            bytes: 0,
            candidates: self.current_candidates(finished, merged),
        };

        // The evaluation ends at the first request for which the replies or the proposal have no
        // room.
        let mut known = merged.idempotency_records.iter();
        let results = (0..self.len()).map_while(|at| match self.requests[at].transaction.once {
            Some(once) => evaluator.decide(at, Some((once, known.next()?))),
            None => evaluator.decide(at, None),
        });
        let results: Vec<RequestResult> = results.collect();
        debug_assert!(
            evaluator.written.is_empty() || results.iter().any(Result::is_ok),
            "a refused request writes nothing"
        );
        debug_assert!(
            evaluator.applier.time >= time,
            "the register's time never goes back"
        );

        // A time above that of the last finished proposal may be a newer leader's. Repairs copy
        // rows one by one, so the replies may show only a part of its proposal. The group is
        // therefore proposed even if it only reads. If there is such a leader, that is rejected.
        // If not, the finished time catches up, and the next read needs no proposal.
        let is_superseded = time > finished;

        // A rival's open proposal must not take effect after an answer that did not see it.
        let has_answers = results.iter().any(|one| {
            !matches!(
                one,
                Err(WriteError::Abandoned | WriteError::OutOfCandidates)
            )
        });
        let must_abort_competitor = predecessor.may_have_competitor && has_answers;

        let needs_proposal = evaluator.has_changes() || is_superseded || must_abort_competitor;
        evaluator.add_repairs();
        evaluator.conclude(results, needs_proposal)
    }

    /// A copy of each list of candidates that is still complete.
    fn current_candidates(
        &self,
        finished: u64,
        merged: &MergedItems,
    ) -> BTreeMap<CandidatesId, TakeCandidates> {
        let mut current = BTreeMap::new();
        for request in &self.requests {
            if let Some(shared) = &request.candidates
                && shared.are_current(finished, merged.has_unlisted_keys)
            {
                current
                    .entry(Arc::as_ptr(shared))
                    .or_insert_with(|| TakeCandidates::clone(shared));
            }
        }
        current
    }
}

impl<'g> Evaluator<'g> {
    /// The outcome of the request at this place; `None` if it has to wait for the next group.
    fn decide(
        &mut self,
        at: usize,
        once: Option<(Idempotency, &IdempotencyState)>,
    ) -> Option<RequestResult> {
        let group = self.group;
        let request = &group.requests[at];
        if group.abandoned.contains(&at) {
            return Some(Err(WriteError::Abandoned));
        }

        // The first request cannot wait for the next group, because it would be the first again.
        let is_first = at == 0;
        let earlier = once.and_then(|(once, known)| self.without_evaluation(request, once, known));
        let is_new = earlier.is_none();
        let applied = match earlier {
            Some(result) => result.map(|results| (ItemsByKey::new(), results)),
            None => match self.apply(request) {
                Some(applied) => applied,
                None if is_first => Err(self.too_large()),
                None => return None,
            },
        };
        let result = match applied {
            Ok((news, results)) => self.include(request, is_first, news, results)?,
            Err(refusal) => Err(refusal),
        };

        // A refusal is recorded too, or a delayed copy of the request could take effect after it.
        if let Some((once, known)) = once
            && is_new
            && request.transaction.ends_with(&result)
        {
            debug_assert!(
                matches!(known, IdempotencyState::Unseen) && !self.recorded.contains_key(&once.id),
                "an id gets one outcome"
            );
            debug_assert!(
                request.may_record,
                "an outcome is recorded only with room for it"
            );
            let record = encode(&(self.applier.next_time(), once.fingerprint, &result));
            self.recorded.insert(once.id, record.into());
        }
        Some(result)
    }

    /// Adds the new states of a request to the proposal, unless they or its answer are too large.
    /// `None` if they may fit into the next group.
    fn include(
        &mut self,
        request: &'g QueuedTransaction,
        is_first: bool,
        news: ItemsByKey<'g>,
        results: Vec<OperationResult>,
    ) -> Option<RequestResult> {
        let bytes_max = self.applier.limits.proposal_bytes_max;
        let written = news.values().map(Item::encoded_bytes).sum::<usize>();
        let answered = results.iter().map(OperationResult::bytes).sum::<usize>();
        if !is_first && self.bytes + written + answered > bytes_max {
            return None;
        }

        // A single item is never too large, nor is what a take has chosen.
        let can_be_split = news.len() > 1 && request.transaction.operations().len() > 1;
        if written > bytes_max && can_be_split {
            return Some(Err(self.too_large()));
        }
        if answered > request.transaction.answer_bytes_max {
            return Some(Err(WriteError::AnswerTooLarge { bytes: answered }));
        }

        self.bytes += written + answered;
        self.write(request, news);
        Some(Ok(results))
    }

    fn too_large(&self) -> WriteError {
        let bytes_max = self.applier.limits.proposal_bytes_max;
        WriteError::BatchTooLarge { bytes_max }
    }

    fn has_changes(&self) -> bool {
        !self.written.is_empty() || !self.recorded.is_empty()
    }

    /// Adds the items on which the replicas differed, because an answer may rest on them.
    fn add_repairs(&mut self) {
        let group = self.group;
        let merged = self.merged;
        for ((at, key), item) in group.items.iter().zip(&merged.items) {
            if item.differs {
                let partition = &group.requests[*at].transaction.partition;
                self.written
                    .entry(key.clone())
                    .or_insert((partition, item.state.borrowed()));
            }
        }
    }

    fn conclude(mut self, results: Vec<RequestResult>, needs_proposal: bool) -> Evaluation {
        debug_assert!(
            needs_proposal || self.recorded.is_empty(),
            "outcomes are recorded only by a proposal"
        );

        let time = needs_proposal.then(|| self.applier.next_time());
        let states = self.written.into_iter().map(|(key, (partition, item))| {
            ItemState::own(partition.clone(), key.sort_key, item.encode().into())
        });
        let recorded = IdempotencyRecords {
            recorded: self.recorded.into_iter().collect(),
            ..IdempotencyRecords::default()
        };
        Evaluation {
            results,
            states: states.collect(),
            recorded,
            time,
        }
    }

    /// The answer to a request with an id, unless it is new and may be evaluated.
    fn without_evaluation(
        &self,
        request: &QueuedTransaction,
        once: Idempotency,
        known: &IdempotencyState,
    ) -> Option<RequestResult> {
        let in_group = self.recorded.get(&once.id);

        // Its outcome would be purged at once.
        let is_old =
            once.id.time_ms.saturating_add(IDEMPOTENCY_KEPT_MS) < self.applier.now.cluster.agreed.0;
        let refusal = match (in_group, known) {
            (Some(record), _) | (None, IdempotencyState::Recorded(record)) => {
                match postcard::from_bytes::<(u64, [u8; 8], RequestResult)>(record) {
                    Ok((_, fingerprint, result)) if fingerprint == once.fingerprint => {
                        return Some(result);
                    }
                    Ok(_) => WriteError::IdReused,
                    Err(_) => WriteError::IdExpired,
                }
            }
            (None, IdempotencyState::Forgotten) => WriteError::IdExpired,
            _ if is_old => WriteError::IdExpired,
            _ if !request.may_record => WriteError::TooManyIdempotencyRecords,
            _ => return None,
        };
        Some(Err(refusal))
    }

    /// `None` if the replies had no room for the request's items.
    fn apply(&mut self, request: &'g QueuedTransaction) -> Option<Applied<'g>> {
        let Transaction {
            partition, body, ..
        } = &*request.transaction;
        Some(match body {
            TransactionBody::Operations(operations) => {
                let olds = self.states(request, operations)?;
                self.applier
                    .apply(partition, operations, &olds, request.quota)
            }
            TransactionBody::Take(query) => {
                let Some(operations) = self.choose(request, query) else {
                    return Some(Err(WriteError::OutOfCandidates));
                };
                let olds = self.states(request, &operations)?;
                let (news, mut results) =
                    match self
                        .applier
                        .apply(partition, &operations, &olds, request.quota)
                    {
                        Ok(applied) => applied,
                        Err(refusal) => return Some(Err(refusal)),
                    };

                // The client has not named the items, so the results do.
                for (result, operation) in results.iter_mut().zip(&operations) {
                    result
                        .sort_key
                        .get_or_insert_with(|| operation.sort_key.clone());
                }
                let news = news.into_iter().map(|(key, new)| (key, new.into_owned()));
                Ok((news.collect(), results))
            }
        })
    }

    /// The operations of a take: one for each of its first candidates that still has a value.
    /// `None` if it needs new ones.
    fn choose(
        &mut self,
        request: &QueuedTransaction,
        query: &TakeQuery,
    ) -> Option<Vec<ItemOperation>> {
        let bytes_max = request
            .transaction
            .answer_bytes_max
            .min(self.applier.limits.proposal_bytes_max);
        let id = Arc::as_ptr(request.candidates.as_ref()?);
        let candidates = self.candidates.get(&id)?;

        let mut has_more = candidates.has_more();
        let mut operations = Vec::new();
        let mut bytes = 0;
        let mut gone = 0;
        for sort_key in candidates.keys() {
            let Some(item) = self.state(&request.key(sort_key)) else {
                has_more = true;
                break;
            };
            let shown = self.applier.shown(&item);
            let is_gone = shown.is_tombstone();
            if is_gone {
                gone += usize::from(operations.is_empty());
                continue;
            }

            bytes += weight(sort_key.as_str(), &shown);
            let is_alone = query.kind.takes_alone(sort_key.as_str());
            let must_be_first = is_alone || bytes > bytes_max;
            if operations.len() >= query.items_max || (must_be_first && !operations.is_empty()) {
                break;
            }
            operations.push(query.kind.operation(sort_key.clone()));
            if is_alone {
                break;
            }
        }

        debug_assert!(
            operations.len() <= query.items_max,
            "a take gets no more items than it asked for"
        );

        // The next take need not pass the keys that were gone at the head.
        self.candidates.get_mut(&id)?.skip(gone);
        let needs_new_candidates = operations.is_empty() && has_more;
        (!needs_new_candidates).then_some(operations)
    }

    /// Makes the new states of a request visible to those after it.
    fn write(&mut self, request: &'g QueuedTransaction, news: ItemsByKey<'g>) {
        let partition = &request.transaction.partition;
        for (key, new) in news {
            for candidates in self.candidates.values_mut().filter(|_| !new.is_tombstone()) {
                candidates.add_written(partition.hash, &key, self.applier.now.jobs);
            }
            self.written.insert(request.key(&key), (partition, new));
        }
    }

    fn states(
        &self,
        request: &QueuedTransaction,
        operations: &[ItemOperation],
    ) -> Option<ItemsByKey<'g>> {
        let keys = operations.iter().filter_map(ItemOperation::item);
        keys.map(|key| Some((key.clone(), self.state(&request.key(key))?)))
            .collect()
    }

    fn state(&self, key: &ItemKey) -> Option<Item<'g>> {
        let group = self.group;
        let merged = self.merged;
        match self.written.get(key) {
            Some((_, item)) => Some(item.clone()),
            None => Some(merged.items.get(*group.places.get(key)?)?.state.borrowed()),
        }
    }
}
