//! A group: the queued requests of one shard that are decided together, one after the other, in one proposal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ExpiryTime;
use troupe_base::ids::{ItemKey, WriterId};
use troupe_base::limits::{CONDITIONAL_GROUP_BYTES_MAX, CONDITIONAL_ITEMS_MAX};
use troupe_base::mutation::{Mutation, is_on};
use troupe_causality::{Context, Dot, Item};
use troupe_shard::{
    BucketQuota, ItemState, ItemWrite, Receipt, RegisterPromise, ShardLimits, WriteError, quota_charge,
};
use troupe_store::totals::Growth;

/// The writes of one client's request. They take effect together, and only if all their conditions hold.
#[derive(Clone, Debug)]
pub struct ConditionalRequest {
    /// At most [`CONDITIONAL_ITEMS_MAX`] writes to one shard, in the client's order.
    pub writes: Arc<Vec<ItemWrite>>,
    /// The quota of their bucket, if it has one.
    pub quota: Option<BucketQuota>,
}

/// The answer to a request: a receipt for each write, or why there is none.
pub type RequestOutcome = Result<Vec<Receipt>, WriteError>;

/// How many requests from the front of a queue form the next group. The first one always fits.
pub fn group_size<'r>(queue: impl Iterator<Item = &'r ConditionalRequest>) -> usize {
    let (mut requests, mut items, mut bytes) = (0, 0, 0);
    for ConditionalRequest { writes, .. } in queue {
        items += writes.len();
        bytes += writes.iter().filter_map(|write| write.value.bytes()).map(<[u8]>::len).sum::<usize>();
        let is_full = items > CONDITIONAL_ITEMS_MAX || bytes > CONDITIONAL_GROUP_BYTES_MAX;
        // A request without writes is not mixed with others, which would leave a proposal open again.
        if requests > 0 && (is_full || writes.is_empty() || items == writes.len()) {
            break;
        }
        requests += 1;
    }
    requests
}

/// The requests of a group, and the items that they name.
#[derive(Clone, Debug)]
pub(super) struct Group {
    requests: Vec<ConditionalRequest>,
    /// For each item, the request and the write that first name it, in that order.
    firsts: Vec<(usize, usize)>,
    /// The place of each item in `firsts`.
    places: BTreeMap<ItemKey, usize>,
    /// The requests whose clients have gone.
    abandoned: BTreeSet<usize>,
}

/// The first items of a group, merged over the replicas that have reported them.
#[derive(Clone, Debug, Default)]
pub(super) struct MergedItems {
    /// Stripped by `own_clock`, unless the item differs.
    items: Vec<MergedItem>,
    own_clock: Context,
}

#[derive(Clone, Debug)]
struct MergedItem {
    state: Item<'static>,
    own_hash: u64,
    /// Whether a replica has reported another state than the leader's own. `state` is filled then.
    differs: bool,
}

/// What a group comes to.
#[derive(Clone, Debug, Default)]
pub(super) struct Evaluation {
    /// The outcomes of the first requests. The others did not fit, and wait for the next group.
    pub(super) outcomes: Vec<RequestOutcome>,
    /// The new states.
    pub(super) written: Vec<ItemState>,
    /// Items that were only read, and on which the replicas differed. A refusal may rest on them, so they are stored at
    /// a majority before it is answered.
    pub(super) repairs: Vec<ItemState>,
    /// The time of the newest dot.
    pub(super) time: u64,
}

/// The times with which a group is evaluated.
#[derive(Clone, Copy, Debug)]
pub struct LeaderTime {
    /// The leader's wall clock. Dots follow it, so that they are not used again after all replicas were restored.
    pub wall: WallMs,
    /// The cluster's time. Values that have expired by it count as deleted.
    pub cluster: ExpiryTime,
}

impl MergedItems {
    /// Starts with the leader's own replica. `None` if its promise is malformed.
    pub(super) fn new(own: &RegisterPromise) -> Option<MergedItems> {
        let item = |encoded: &Option<serde_bytes::ByteBuf>| {
            let state = Item::decode(encoded.as_ref()?)?.into_owned();
            Some(MergedItem { own_hash: state.state_hash(), state, differs: false })
        };
        let items = own.items.iter().map(item).collect::<Option<_>>()?;
        Some(MergedItems { items, own_clock: own.clock.clone() })
    }

    /// Merges another replica's items, and drops those that it had no room for. `None` if its promise is malformed.
    pub(super) fn merge(&mut self, theirs: &RegisterPromise) -> Option<()> {
        if theirs.items.is_empty() && !self.items.is_empty() {
            return None;
        }
        self.items.truncate(theirs.items.len());
        for (item, encoded) in self.items.iter_mut().zip(&theirs.items) {
            let Some(encoded) = encoded else { continue };
            let mut state = Item::decode(encoded)?.into_owned();
            item.differs |= state.state_hash() != item.own_hash;
            state.fill(&theirs.clock);
            item.state.fill(&self.own_clock);
            item.state.merge(&state);
        }
        Some(())
    }

    /// Whether any replica has reported another state than the leader's own.
    pub(super) fn differ(&self) -> bool {
        self.items.iter().any(|item| item.differs)
    }
}

impl Group {
    pub(super) fn new(requests: Vec<ConditionalRequest>) -> Group {
        let (mut firsts, mut places) = (Vec::new(), BTreeMap::new());
        for (at, request) in requests.iter().enumerate() {
            for (index, write) in request.writes.iter().enumerate() {
                places.entry(write.key()).or_insert_with(|| {
                    firsts.push((at, index));
                    firsts.len() - 1
                });
            }
        }
        Group { requests, firsts, places, abandoned: BTreeSet::new() }
    }

    /// Leaves a request out of later evaluations.
    pub(super) fn abandon(&mut self, request: usize) {
        self.abandoned.insert(request);
    }

    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    /// Whether it has no writes.
    pub(super) fn is_empty(&self) -> bool {
        self.firsts.is_empty()
    }

    /// All items, for the leader's own replica.
    pub(super) fn keys(&self) -> Vec<(ItemKey, Option<u64>)> {
        (0..self.firsts.len()).map(|place| (self.first_write(place).key(), None)).collect()
    }

    /// The items in `merged`, for another replica. Once an item differs, every replica has to send its states: equal
    /// hashes do not show that a replica's clock covers the value on which the others differ.
    pub(super) fn keys_of(&self, merged: &MergedItems) -> Vec<(ItemKey, Option<u64>)> {
        let expects_hashes = !merged.differ();
        let key = |(place, item): (usize, &MergedItem)| {
            (self.first_write(place).key(), expects_hashes.then_some(item.own_hash))
        };
        merged.items.iter().enumerate().map(key).collect()
    }

    /// Decides the requests in order, each by the state that those before it left. Dots are minted above `time`.
    pub(super) fn evaluate(
        &self,
        merged: &MergedItems,
        mut time: u64,
        now: LeaderTime,
        limits: &ShardLimits,
    ) -> Evaluation {
        let (mut outcomes, mut written) = (Vec::new(), BTreeMap::<usize, Item<'_>>::new());
        let mut bytes = 0;
        for (at, request) in self.requests.iter().enumerate() {
            if self.abandoned.contains(&at) && !is_on(Mutation::AbandonedRequestEvaluated) {
                outcomes.push(Err(WriteError::Contended));
                continue;
            }
            let state = |place| {
                written.get(&place).cloned().or_else(|| Some(merged.items.get(place)?.state.borrowed()))
            };
            let olds = request.writes.iter().map(|write| self.places[&write.key()]);
            let olds: Option<BTreeMap<_, _>> = olds.map(|place| Some((place, state(place)?))).collect();
            let applied = olds.map(|olds| self.apply(request, &olds, &mut time, now, limits));
            let news = applied.iter().flatten().flat_map(|(news, _)| news.values());
            let (count, added) =
                news.fold((0, 0), |(count, sum), new| (count + 1, sum + new.encoded_bytes()));
            // A single item is never too large.
            let fits = bytes + added <= limits.proposal_bytes_max || (outcomes.is_empty() && count <= 1);
            match applied.filter(|_| fits) {
                Some(outcome) => outcomes.push(outcome.map(|(news, receipts)| {
                    bytes += added;
                    written.extend(news);
                    receipts
                })),
                None if outcomes.is_empty() => {
                    outcomes.push(Err(WriteError::BatchTooLarge { bytes_max: limits.proposal_bytes_max }));
                }
                None => break,
            }
        }
        let is_repaired = |(place, item): &(usize, &MergedItem)| item.differs && !written.contains_key(place);
        let repairs = merged.items.iter().enumerate().filter(is_repaired);
        Evaluation {
            outcomes,
            repairs: repairs.map(|(place, item)| self.state(place, &item.state)).collect(),
            written: written.iter().map(|(place, item)| self.state(*place, item)).collect(),
            time,
        }
    }

    /// The new states and the receipts of one request, given the states before it.
    fn apply<'g>(
        &self,
        request: &'g ConditionalRequest,
        olds: &BTreeMap<usize, Item<'g>>,
        time: &mut u64,
        now: LeaderTime,
        limits: &ShardLimits,
    ) -> Result<(BTreeMap<usize, Item<'g>>, Vec<Receipt>), WriteError> {
        let place = |write: &ItemWrite| self.places[&write.key()];
        let failed = |write: &ItemWrite| {
            let mut shown = olds[&place(write)].borrowed();
            shown.expire(now.cluster);
            write.failed_condition(&shown)
        };
        let failed: Vec<_> = request.writes.iter().filter_map(failed).collect();
        if !failed.is_empty() {
            return Err(WriteError::ConditionFailed(failed));
        }
        let (mut news, mut receipts, mut growth) = (BTreeMap::new(), Vec::new(), Growth::default());
        for write in request.writes.iter() {
            let new = news.entry(place(write)).or_insert_with(|| olds[&place(write)].clone());
            let old = request.quota.map(|_| new.clone());
            let dot = write.apply(new, limits, now.cluster, |context, item| {
                // After a restore of all replicas, a token or a surviving row may be ahead of the register.
                let used = context.time_of(WriterId::REGISTER).max(item.newest_time_of(WriterId::REGISTER));
                *time = used.max(*time).saturating_add(1).max(now.wall.0);
                Dot { writer: WriterId::REGISTER, time: *time }
            })?;
            receipts.push(write.receipt(dot, new));
            growth = old.map_or(growth, |old| growth.and(quota_charge(&[(0, write)], &old, new)));
        }
        request.quota.map_or(Ok(()), |quota| quota.check(growth))?;
        Ok((news, receipts))
    }

    fn first_write(&self, place: usize) -> &ItemWrite {
        let (request, write) = self.firsts[place];
        &self.requests[request].writes[write]
    }

    fn state(&self, place: usize, item: &Item<'_>) -> ItemState {
        let ItemWrite { partition, sort_key, .. } = self.first_write(place);
        ItemState::own(partition.clone(), sort_key.clone(), item.encode().into())
    }
}
