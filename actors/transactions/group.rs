//! A transaction group: queued transactions of one shard that are evaluated in order and committed
//! together in one Paxos proposal.
//!
//! The proposal also contains an idempotency record (the stored result) for each transaction that
//! has an idempotency key:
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
    CONDITIONAL_ITEMS_MAX, IDEMPOTENCY_KEPT_MS, PROPOSAL_COPIES_MAX, SENT_COPY_BYTES_MAX,
    TRANSACTION_GROUP_BYTES_MAX,
};
use troupe_causality::{Context, Dot, Item};
use troupe_quorum::message::encode;
use troupe_quorum::message::transaction::{
    Idempotency, ItemOperation, OperationResult, RequestResult, TakeKind, TakeQuery, Transaction,
    TransactionBody,
};
use troupe_quorum::page::weight;
use troupe_shard::{
    HeadScan, ItemQuery, ItemState, Quota, RangeHead, RegisterPromise, ShardLimits, ValueCopy,
    WriteError,
};
use troupe_store::Snapshot;
use troupe_store::idempotency::{IdempotencyRecords, IdempotencyState, TransactionId};

/// A transaction in the leader's queue, with the additional inputs that are needed to evaluate it.
#[derive(Clone, Debug)]
pub struct QueuedTransaction {
    /// The client's request.
    pub transaction: Arc<Transaction>,
    /// For a take, the first keys of its range that may have a value. Several takes may share one
    /// list.
    pub candidates: Option<Arc<TakeCandidates>>,
    /// The combined quota of the transaction's bucket and its caller.
    pub quota: Option<Quota>,
    /// Whether space is reserved for the transaction's idempotency record. If not, a transaction
    /// with an idempotency key is rejected, unless it is a retry whose result is already stored.
    pub may_record: bool,
}

/// Returns how many requests from the front of `queue` fit into the next group, given the limits on
/// items and value bytes. The first request always fits.
pub(crate) fn group_size<'r>(queue: impl Iterator<Item = &'r QueuedTransaction>) -> usize {
    let mut requests = 0;
    let mut items = 0;
    let mut taken = 0;
    let mut bytes = 0;
    let mut seen = BTreeSet::new();
    for request in queue {
        let operations = request.transaction.operations();
        items += request.items(&mut seen);
        // Takes without candidates share the remaining capacity, so only the largest one is
        // counted.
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

/// Lists candidate keys from the leader's `snapshot` for each take in `requests` that has none yet.
///
/// The snapshot must be of a replica that is in sync. All proposals up to the logical time
/// `finished` must have been finished before the snapshot was taken. A take gets no candidates if
/// its range begins with values that it cannot take, or if the group has reached its item limit.
pub(crate) fn list_candidates(
    snapshot: &impl Snapshot,
    requests: &mut [QueuedTransaction],
    now: LeaderTime,
    finished: u64,
) {
    // Takes of the same range share their candidates. Each entry has the range, the total number of
    // items wanted, and the indexes of the takes.
    let mut sources: Vec<(_, usize, Vec<usize>)> = Vec::new();
    for (at, request) in requests
        .iter()
        .enumerate()
        .filter(|(_, request)| request.candidates.is_none())
    {
        let TransactionBody::Take(query) = &request.transaction.body else {
            continue;
        };
        // Takes that differ only in the lease duration have the same candidates.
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

/// The transactions that are decided in one proposal, and the items that they refer to.
#[derive(Clone, Debug)]
pub(super) struct TransactionGroup {
    requests: Vec<QueuedTransaction>,
    /// The distinct items in order of first use, each with the index of the first request that
    /// refers to it.
    items: Vec<(usize, ItemKey)>,
    /// The index of each item in `items`.
    places: BTreeMap<ItemKey, usize>,
    /// The indexes of the requests whose clients have disconnected.
    abandoned: BTreeSet<usize>,
}

/// The items and idempotency records of a transaction group, merged from the replicas' Prepare
/// responses. If a response was cut short by its size limit, only the first entries are present.
#[derive(Clone, Debug, Default)]
pub(super) struct MergedItems {
    /// The merged items, in the group's order. A state lacks the context entries that `own_clock`
    /// covers, unless another replica has sent its state of that item.
    items: Vec<MergedItem>,
    own_clock: Context,
    /// The stored state of each idempotency key, in the order of [`TransactionGroup::ids`].
    idempotency_records: Vec<IdempotencyState>,
    /// Whether a replica may have values that are missing from the take candidates in
    /// [`TransactionGroup::heads`].
    has_unlisted_keys: bool,
}

#[derive(Clone, Debug)]
struct MergedItem {
    state: Item<'static>,
    own_hash: u64,
    /// Whether a replica has reported a state that differs from the leader's. If so, `state` is
    /// filled with the shard clocks, so it has its full context.
    differs: bool,
    /// The replicas that have only confirmed that their state matches `own_hash`, without sending
    /// the state.
    confirmed_by: Vec<NodeId>,
}

/// What the leader knows about the proposals that precede a transaction group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Predecessor {
    /// The logical time of the newest earlier proposal, which is finished.
    pub(super) time: u64,
    /// The highest logical time that any replica has reported as used.
    pub(super) newest_time: u64,
    /// Whether a replica that was not asked may have another leader's open proposal that outranks
    /// the newest finished proposal.
    pub(super) may_have_competitor: bool,
}

/// The result of evaluating a group.
#[derive(Clone, Debug, Default)]
pub(super) struct Evaluation {
    /// The results of the group's first requests. The remaining requests did not fit, and wait for
    /// the next group.
    pub(super) results: Vec<RequestResult>,
    /// The item states to store: those that the group changed, and those on which the replicas
    /// differed. A response may depend on a differing item, so that item must also be stored on a
    /// majority before the response is sent.
    pub(super) states: Vec<ItemState>,
    /// The values in `states` that messages may omit. Empty, unless the caller sets it to the
    /// result of [`TransactionGroup::copies`].
    pub(super) copies: Vec<ValueCopy>,
    /// The idempotency records to store, one for each newly evaluated request that has an
    /// idempotency key and a final result.
    pub(super) recorded: IdempotencyRecords,
    /// The logical time of the group's proposal, or `None` if the group needs no proposal.
    pub(super) time: Option<u64>,
}

/// Evaluates the requests of a group in order, and accumulates their writes and idempotency
/// records.
struct Evaluator<'g> {
    group: &'g TransactionGroup,
    merged: &'g MergedItems,
    applier: Applier,
    written: BTreeMap<ItemKey, (&'g Partition, Item<'g>)>,
    recorded: BTreeMap<TransactionId, ByteBuf>,
    /// The total size of the new item states and the responses so far.
    bytes: usize,
    /// The take candidate lists that are still complete, updated with the effects of the requests
    /// evaluated so far.
    candidates: BTreeMap<CandidatesId, TakeCandidates>,
}

/// Identifies a candidate list by its address. Takes that share a list have the same id.
type CandidatesId = *const TakeCandidates;

/// The new item states and the operation results of one transaction, or the error that rejected it.
type Applied<'g> = Result<(ItemsByKey<'g>, Vec<OperationResult>), WriteError>;

impl QueuedTransaction {
    /// Returns the take's candidate list and adds its id to `seen`. Returns `None` if the request
    /// has no candidates, or shares them with a request that is already in `seen`.
    fn new_candidates<'r>(
        &'r self,
        seen: &mut BTreeSet<CandidatesId>,
    ) -> Option<&'r TakeCandidates> {
        self.candidates
            .as_ref()
            .filter(|shared| seen.insert(Arc::as_ptr(shared)))
            .map(|shared| &**shared)
    }

    /// Returns an upper bound on the number of items that this request adds to a group. A candidate
    /// list that is already in `seen` is not counted again.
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
    /// Initializes the merged items from the promise of the leader's own replica. Returns `None` if
    /// the promise is malformed.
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

    /// Merges the promise of the replica `node`. Items and idempotency records that did not fit
    /// into that promise are dropped from the merged result. Returns `None` if the promise is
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
            // Each side has omitted the context entries that its own shard clock covers.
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

    /// Removes and returns the replicas that must be asked again, because they only confirmed the
    /// hash of an item on which another replica differs. A matching hash does not show whether
    /// their shard clocks cover the differing value.
    pub(super) fn take_unsure(&mut self) -> impl Iterator<Item = NodeId> {
        self.items
            .iter_mut()
            .filter(|item| item.differs)
            .flat_map(|item| item.confirmed_by.drain(..))
    }

    /// Returns the highest logical time that a proposal has assigned to a dot of these items or to
    /// one of these idempotency records.
    fn newest_time(&self) -> u64 {
        let of_record = |known: &IdempotencyState| match known {
            IdempotencyState::Recorded(record) => postcard::from_bytes(record).unwrap_or(0),
            IdempotencyState::Unseen | IdempotencyState::Forgotten => 0,
        };
        let of_items = self
            .items
            .iter()
            .map(|item| item.state.newest_time_of(WriterId::REGISTER));
        of_items
            .chain(self.idempotency_records.iter().map(of_record))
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

            // An item is listed once, even if several requests refer to it.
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

    /// Marks the request at index `request` as abandoned by its client, so that later evaluations
    /// skip it.
    pub(super) fn abandon(&mut self, request: usize) {
        self.abandoned.insert(request);
    }

    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns the Prepare queries for the leader's own replica, which ask for the full state of
    /// every item in the group.
    pub(super) fn queries(&self) -> Vec<ItemQuery> {
        let query = |(_, key): &(_, ItemKey)| ItemQuery {
            key: key.clone(),
            hash: None,
            known: Context::empty(),
        };
        self.items.iter().map(query).collect()
    }

    /// Returns the Prepare queries for another replica, one for each item in `merged`.
    ///
    /// A query includes the leader's state hash, so that a replica with the same state need not
    /// send it. Once an item is known to differ, the hash is omitted and every replica must send
    /// its state.
    pub(super) fn queries_of(&self, merged: &MergedItems) -> Vec<ItemQuery> {
        let query = |((_, key), item): (&(_, ItemKey), &MergedItem)| ItemQuery {
            key: key.clone(),
            hash: (!item.differs).then_some(item.own_hash),
            known: item.state.token_context(),
        };
        self.items.iter().zip(&merged.items).map(query).collect()
    }

    /// Returns the take candidate lists that were read from the leader's replica alone, which the
    /// other replicas must check during Prepare.
    pub(super) fn heads(&self) -> Vec<RangeHead> {
        let mut seen = BTreeSet::new();
        self.requests
            .iter()
            .filter_map(|request| request.new_candidates(&mut seen)?.head())
            .collect()
    }

    /// Returns whether any request of the group may change an item.
    pub(super) fn writes(&self) -> bool {
        self.requests
            .iter()
            .any(|request| request.transaction.writes())
    }

    /// Returns, for each request, the size in bytes of its items in `promise`. An item is counted
    /// only for the first request that refers to it.
    pub(super) fn bytes_read(&self, promise: &RegisterPromise) -> Vec<usize> {
        let mut bytes = vec![0; self.len()];
        for ((at, _), item) in self.items.iter().zip(&promise.items) {
            bytes[*at] += item.as_ref().map_or(0, |encoded| encoded.len());
        }
        bytes
    }

    /// Returns the idempotency keys of the group's requests, in order. Requests without a key are
    /// skipped.
    pub(super) fn ids(&self) -> Vec<TransactionId> {
        self.requests
            .iter()
            .filter_map(|request| Some(request.transaction.once?.id))
            .collect()
    }

    /// Evaluates the requests in order, starting from the items in `merged`. Each request sees the
    /// writes of the requests before it.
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

        // Evaluation stops at the first request that did not fit into the replicas' responses or
        // does not fit into the proposal.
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

        // A time above that of the last finished proposal may come from a newer leader. Repairs
        // copy rows one by one, so the responses may show only part of that leader's proposal. The
        // group is therefore proposed even if it only reads. If there is a newer leader, the
        // proposal is rejected. If not, the finished time catches up, and the next read needs no
        // proposal.
        let is_superseded = time > finished;

        // A competing leader's open proposal must not take effect after a response that did not
        // reflect it.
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

    /// Returns the large values in `states` that have the same bytes as a value of the same
    /// partition in `merged`. An item on which the replicas differ is not used as a source.
    pub(super) fn copies(&self, merged: &MergedItems, states: &[ItemState]) -> Vec<ValueCopy> {
        let mut sources = BTreeMap::new();
        for ((_, key), item) in self.items.iter().zip(&merged.items) {
            for (dot, bytes) in large_values(&item.state).filter(|_| !item.differs) {
                sources.insert((key.partition, bytes.len(), bytes), (&key.sort_key, dot));
            }
        }
        if sources.is_empty() {
            return Vec::new();
        }

        let mut copies = Vec::new();
        for state in states {
            for (dot, bytes) in large_values(&state.item()) {
                let source = sources.get(&(state.partition.hash, bytes.len(), bytes));
                copies.extend(source.map(|&(source_sort_key, source_dot)| ValueCopy {
                    key: state.key(),
                    dot,
                    source_sort_key: source_sort_key.clone(),
                    source_dot,
                }));
            }
        }
        copies.truncate(PROPOSAL_COPIES_MAX);
        copies
    }

    /// Returns a copy of each take candidate list that is still complete, given the proposals
    /// finished up to the logical time `finished` and the replicas' reports in `merged`.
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
    /// Evaluates the request at index `at`, and returns its result. Returns `None` if the request
    /// does not fit and must wait for the next group.
    ///
    /// `once` is the request's idempotency key with its stored state. A retry gets the stored
    /// result, and the final result of a new request is recorded.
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

        // The first request cannot be deferred, because it would be first in the next group too and
        // would never fit.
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

        // A rejection is recorded too. Otherwise a delayed duplicate of the request could take
        // effect after the client was told that it failed.
        if let Some((once, known)) = once
            && is_new
            && request.transaction.ends_with(&result)
        {
            debug_assert!(
                matches!(known, IdempotencyState::Unseen) && !self.recorded.contains_key(&once.id),
                "an idempotency key gets one record"
            );
            debug_assert!(
                request.may_record,
                "an idempotency record is written only with a reservation"
            );
            let record = encode(&(self.applier.next_time(), once.fingerprint, &result));
            self.recorded.insert(once.id, record.into());
        }
        Some(result)
    }

    /// Adds the new item states of a request to the proposal, and returns the request's result. The
    /// result is an error if the states or the response exceed their size limits. Returns `None` if
    /// the proposal is full, but the request may fit into the next group.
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

        // The limit does not apply to a single item, or to the items that a take has chosen.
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

    /// Adds the items on which the replicas differed to the states to store, because a response may
    /// depend on them.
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
            "idempotency records are written only by a proposal"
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
            copies: Vec::new(),
            recorded,
            time,
        }
    }

    /// Returns the response to a request with an idempotency key if the request must not be
    /// evaluated. A retry gets the stored result. The response is an error if the key was used for
    /// a different request, if the key has expired, or if there is no space for the record.
    ///
    /// Returns `None` if the request is new and should be evaluated.
    fn without_evaluation(
        &self,
        request: &QueuedTransaction,
        once: Idempotency,
        known: &IdempotencyState,
    ) -> Option<RequestResult> {
        let in_group = self.recorded.get(&once.id);

        // The idempotency record of such an old key would be purged immediately.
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

    /// Applies one transaction or take to the current item states, without adding the changes to
    /// the proposal. Returns `None` if the request's items did not fit into the replicas'
    /// responses.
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

                // The client did not specify the items of a take, so each result includes its sort
                // key.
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

    /// Chooses the items for a take, and returns one operation for each of the first candidates
    /// that still have a value. Returns `None` if the candidates are missing, outdated or
    /// exhausted, so that the range must be read again.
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

        // Drop the leading candidates that have no value, so that the next take need not skip them.
        self.candidates.get_mut(&id)?.skip(gone);
        let needs_new_candidates = operations.is_empty() && has_more;
        (!needs_new_candidates).then_some(operations)
    }

    /// Records the new item states of a request, so that later requests in the group see them, and
    /// adds the written keys to the take candidates.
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

/// Returns the values of `item` that are larger than [`SENT_COPY_BYTES_MAX`], with their dots.
fn large_values<'i>(item: &'i Item<'_>) -> impl Iterator<Item = (Dot, &'i [u8])> {
    item.siblings()
        .filter_map(|(dot, value)| Some((dot, value.bytes()?)))
        .filter(|(_, bytes)| bytes.len() > Knob::SentCopyBytes.or(SENT_COPY_BYTES_MAX))
}
