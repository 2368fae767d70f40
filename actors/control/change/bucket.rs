use super::access_key;
use crate::command::ControlError;
use crate::cors::{CorsRule, check_cors_rules};
use crate::entities::{BucketNames, BucketState, Closing, Quotas};
use crate::merge::{Latest, Lifetime, Merge, Timestamp};
use crate::names::{Alias, KeyId};
use crate::snapshot::{DeletedBucket, Permissions};
use crate::state::ControlState;
use troupe_base::ids::BucketId;
use troupe_store::BUCKET_TAG_BYTES;

/// The maximum number of expired bucket deletions that one `DeleteBucket` command makes permanent.
/// It bounds the size of the change.
const FINAL_DELETIONS_MAX: usize = 8;

pub(super) fn create(
    state: &ControlState,
    timestamp: Timestamp,
    id: BucketId,
    global_alias: Option<Alias>,
    local_alias: Option<(KeyId, Alias, Permissions)>,
) -> Result<ControlState, ControlError> {
    // A bucket's index rows contain only a prefix of its id, so that prefix must be unique. Ids are
    // not always random, because a restore chooses them.
    let tag = |fill| {
        BucketId(std::array::from_fn(|at| {
            if at < BUCKET_TAG_BYTES {
                id.0[at]
            } else {
                fill
            }
        }))
    };
    if state.buckets.range(tag(0)..=tag(u8::MAX)).next().is_some() {
        return Err(ControlError::BucketIdTaken(id));
    }

    let bucket = BucketState {
        created_ms: timestamp.time_ms,
        cors_rules: Latest::unset(Vec::new()),
    };
    let mut delta = ControlState::default();
    delta.buckets.insert(id, Lifetime::Live(bucket));

    if let Some(alias) = global_alias {
        delta.merge_with(&link_global(state, timestamp, id, alias)?);
    }
    if let Some((key, alias, permissions)) = local_alias {
        delta.merge_with(&link_local(state, timestamp, id, key, alias)?);
        delta.merge_with(&access_key::set_permissions(
            state,
            timestamp,
            (key, id),
            permissions,
            true,
        ));
    }
    Ok(delta)
}

/// Returns the delta that deletes a bucket. Its aliases become available immediately, and its
/// permissions no longer apply. If `closed` is given, fails unless the bucket is still closed with
/// that timestamp.
pub(super) fn delete(
    state: &ControlState,
    timestamp: Timestamp,
    id: BucketId,
    closed: Option<Timestamp>,
) -> Result<ControlState, ControlError> {
    state.live_bucket(id)?;
    if closed.is_some_and(|closed| state.closed_at(id) != Some(closed)) {
        return Err(ControlError::NotClosed(id));
    }

    let mut delta = ControlState::default();
    let mut names = BucketNames::default();
    for (alias, target) in &state.global_aliases {
        if *target.get() == Some(id) {
            names.global.push(alias.clone());
            delta
                .global_aliases
                .insert(alias.clone(), Latest::after(Some(target), timestamp, None));
        }
    }
    for (name, target) in &state.local_aliases {
        if *target.get() == Some(id) {
            names.local.push(name.clone());
            delta
                .local_aliases
                .insert(name.clone(), Latest::after(Some(target), timestamp, None));
        }
    }
    delta.merge_with(&set_closing(state, timestamp, id, Closing::Deleted(names)));

    // Each deletion makes a few expired deletions permanent, so that the settings of deleted
    // buckets do not accumulate.
    for old in state
        .deleted_buckets()
        .filter(|old| !old.can_return(timestamp.time_ms))
        .take(FINAL_DELETIONS_MAX)
    {
        delta.buckets.insert(old.id, Lifetime::Deleted);
        delta.merge_with(&set_closing(state, timestamp, old.id, Closing::Closed));
    }
    Ok(delta)
}

pub(super) fn undelete(
    state: &ControlState,
    timestamp: Timestamp,
    id: BucketId,
    alias: Option<Alias>,
) -> Result<ControlState, ControlError> {
    let deleted = state
        .deleted_bucket(id)
        .filter(|deleted| deleted.can_return(timestamp.time_ms));
    let DeletedBucket { names, .. } = deleted.ok_or(ControlError::NoSuchBucket(id))?;

    let mut delta = set_closing(state, timestamp, id, Closing::Open);
    let global = names
        .global
        .into_iter()
        .map(|name| link_global(state, timestamp, id, name));
    let local = names
        .local
        .into_iter()
        .map(|(key, name)| link_local(state, timestamp, id, key, name));
    for linked in global.chain(local) {
        match linked {
            // Skip a local alias whose key has been deleted.
            Err(ControlError::NoSuchKey(_)) => {}
            // The bucket gets a new alias, so an old alias that is taken can be skipped.
            Err(ControlError::AliasTaken(_)) if alias.is_some() => {}
            linked => delta.merge_with(&linked?),
        }
    }

    if let Some(alias) = alias {
        delta.merge_with(&link_global(state, timestamp, id, alias)?);
    }
    Ok(delta)
}

/// Returns the delta that closes a bucket to writes. An already closed bucket gets a new timestamp,
/// so that a deletion that began earlier can no longer finish.
pub(super) fn close(
    state: &ControlState,
    timestamp: Timestamp,
    id: BucketId,
) -> Result<ControlState, ControlError> {
    state.live_bucket(id)?;
    Ok(set_closing(state, timestamp, id, Closing::Closed))
}

pub(super) fn reopen(
    state: &ControlState,
    timestamp: Timestamp,
    id: BucketId,
    closed: Timestamp,
) -> Result<ControlState, ControlError> {
    state.live_bucket(id)?;
    match state.closed_at(id) {
        Some(now) if now == closed => Ok(set_closing(state, timestamp, id, Closing::Open)),
        Some(_) | None => Err(ControlError::NotClosed(id)),
    }
}

fn set_closing(
    state: &ControlState,
    timestamp: Timestamp,
    id: BucketId,
    closing: Closing,
) -> ControlState {
    let mut delta = ControlState::default();
    delta.closing.insert(
        id,
        Latest::after(state.closing.get(&id), timestamp, closing),
    );
    delta
}

pub(super) fn set_quotas(
    state: &ControlState,
    timestamp: Timestamp,
    id: BucketId,
    quotas: Quotas,
) -> Result<ControlState, ControlError> {
    state.live_bucket(id)?;
    let mut delta = ControlState::default();
    delta
        .quotas
        .insert(id, Latest::after(state.quotas.get(&id), timestamp, quotas));
    Ok(delta)
}

pub(super) fn set_cors_rules(
    state: &ControlState,
    timestamp: Timestamp,
    id: BucketId,
    rules: Vec<CorsRule>,
) -> Result<ControlState, ControlError> {
    check_cors_rules(&rules)?;
    let before = state.live_bucket(id)?;
    let mut after = before.clone();
    after.cors_rules.set(timestamp, rules);
    let mut delta = ControlState::default();
    if after != *before {
        delta.buckets.insert(id, Lifetime::Live(after));
    }
    Ok(delta)
}

impl ControlState {
    /// Returns the timestamp at which the bucket was closed to writes, or `None` if it is not in
    /// the `Closed` stage.
    pub(crate) fn closed_at(&self, id: BucketId) -> Option<Timestamp> {
        self.closing
            .get(&id)
            .filter(|closing| *closing.get() == Closing::Closed)
            .map(Latest::timestamp)
    }

    /// Returns the deleted buckets whose deletion has not been made permanent yet. This may include
    /// buckets that are already too old to undelete.
    pub(crate) fn deleted_buckets(&self) -> impl Iterator<Item = DeletedBucket> {
        self.closing
            .keys()
            .filter_map(|id| self.deleted_bucket(*id))
    }

    /// Returns the bucket `id` if it is among the [`ControlState::deleted_buckets`].
    pub(crate) fn deleted_bucket(&self, id: BucketId) -> Option<DeletedBucket> {
        let closing = self.closing.get(&id)?;
        match (closing.get(), self.buckets.get(&id)?) {
            (Closing::Deleted(names), Lifetime::Live(_)) => Some(DeletedBucket {
                id,
                deleted_ms: closing.timestamp().time_ms,
                names: names.clone(),
            }),
            _ => None,
        }
    }

    pub(crate) fn live_bucket(&self, id: BucketId) -> Result<&BucketState, ControlError> {
        let is_deleted = self
            .closing
            .get(&id)
            .is_some_and(|closing| matches!(closing.get(), Closing::Deleted(_)));
        self.buckets
            .get(&id)
            .and_then(Lifetime::live)
            .filter(|_| !is_deleted)
            .ok_or(ControlError::NoSuchBucket(id))
    }
}

pub(super) fn add_global(
    state: &ControlState,
    timestamp: Timestamp,
    id: BucketId,
    alias: Alias,
) -> Result<ControlState, ControlError> {
    state.live_bucket(id)?;
    link_global(state, timestamp, id, alias)
}

/// Adds a global alias without checking that the bucket exists, as it may be new.
fn link_global(
    state: &ControlState,
    timestamp: Timestamp,
    id: BucketId,
    alias: Alias,
) -> Result<ControlState, ControlError> {
    let mut delta = ControlState::default();
    match state.global_target(&alias) {
        Some(target) if target == id => {}
        Some(_) => return Err(ControlError::AliasTaken(alias)),
        None => {
            let before = state.global_aliases.get(&alias);
            let target = Latest::after(before, timestamp, Some(id));
            delta.global_aliases.insert(alias, target);
        }
    }
    Ok(delta)
}

pub(super) fn remove_global(
    state: &ControlState,
    timestamp: Timestamp,
    id: BucketId,
    alias: Alias,
) -> Result<ControlState, ControlError> {
    state.live_bucket(id)?;
    if state.global_target(&alias) != Some(id) {
        return Err(ControlError::NoSuchAlias(alias));
    }
    if state.name_count(id) == 1 {
        return Err(ControlError::LastAlias(alias));
    }
    let mut delta = ControlState::default();
    let target = Latest::after(state.global_aliases.get(&alias), timestamp, None);
    delta.global_aliases.insert(alias, target);
    Ok(delta)
}

pub(super) fn add_local(
    state: &ControlState,
    timestamp: Timestamp,
    id: BucketId,
    key: KeyId,
    alias: Alias,
) -> Result<ControlState, ControlError> {
    state.live_bucket(id)?;
    link_local(state, timestamp, id, key, alias)
}

/// Adds a local alias without checking that the bucket exists, as it may be new.
fn link_local(
    state: &ControlState,
    timestamp: Timestamp,
    id: BucketId,
    key: KeyId,
    alias: Alias,
) -> Result<ControlState, ControlError> {
    state.live_key(key)?;
    let mut delta = ControlState::default();
    match state.local_target(key, &alias) {
        Some(target) if target == id => {}
        Some(_) => return Err(ControlError::AliasTaken(alias)),
        None => {
            let before = state.local_aliases.get(&(key, alias.clone()));
            let target = Latest::after(before, timestamp, Some(id));
            delta.local_aliases.insert((key, alias), target);
        }
    }
    Ok(delta)
}

pub(super) fn remove_local(
    state: &ControlState,
    timestamp: Timestamp,
    id: BucketId,
    key: KeyId,
    alias: Alias,
) -> Result<ControlState, ControlError> {
    state.live_bucket(id)?;
    state.live_key(key)?;
    if state.local_target(key, &alias) != Some(id) {
        return Err(ControlError::NoSuchAlias(alias));
    }
    if state.name_count(id) == 1 {
        return Err(ControlError::LastAlias(alias));
    }
    let mut delta = ControlState::default();
    let name = (key, alias);
    let target = Latest::after(state.local_aliases.get(&name), timestamp, None);
    delta.local_aliases.insert(name, target);
    Ok(delta)
}

impl ControlState {
    /// The existing bucket with this global alias.
    pub(super) fn global_target(&self, alias: &Alias) -> Option<BucketId> {
        let target = self
            .global_aliases
            .get(alias)
            .and_then(|target| *target.get());
        target.filter(|id| self.live_bucket(*id).is_ok())
    }

    /// The existing bucket that has this local alias of `key`.
    pub(super) fn local_target(&self, key: KeyId, alias: &Alias) -> Option<BucketId> {
        let target = self
            .local_aliases
            .get(&(key, alias.clone()))
            .and_then(|target| *target.get());
        target.filter(|id| self.live_bucket(*id).is_ok())
    }

    /// The number of aliases of a bucket. Aliases of deleted keys do not count.
    fn name_count(&self, id: BucketId) -> usize {
        let global = self
            .global_aliases
            .values()
            .filter(|target| *target.get() == Some(id))
            .count();
        let has_owner = |key: &KeyId| self.keys.get(key).and_then(Lifetime::live).is_some();
        let local = self.local_aliases.iter();
        global
            + local
                .filter(|((key, _), target)| *target.get() == Some(id) && has_owner(key))
                .count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_buckets_share_the_rows_of_an_index() {
        let mut id = BucketId([1; 32]);
        let mut state = ControlState::default();
        state.merge_with(&create(&state, Timestamp::ZERO, id, None, None).unwrap());
        id.0[BUCKET_TAG_BYTES] = 2;
        assert_eq!(
            create(&state, Timestamp::ZERO, id, None, None),
            Err(ControlError::BucketIdTaken(id))
        );
        id.0[BUCKET_TAG_BYTES - 1] = 2;
        assert!(create(&state, Timestamp::ZERO, id, None, None).is_ok());
    }

    #[test]
    fn a_bucket_can_be_undeleted_for_a_day_and_takes_no_name_from_another() {
        let old = BucketId([1; 32]);
        let new = BucketId([2; 32]);
        let mut state = ControlState::default();
        let at = |hours: u64| Timestamp {
            time_ms: hours * 3_600_000,
            ..Timestamp::ZERO
        };
        let name = |text: &str| text.parse::<Alias>().unwrap();
        state.merge_with(&create(&state, at(1), old, Some(name("mail")), None).unwrap());
        assert_eq!(
            undelete(&state, at(1), old, None),
            Err(ControlError::NoSuchBucket(old))
        );
        state.merge_with(&delete(&state, at(2), old, None).unwrap());
        state.merge_with(&create(&state, at(3), new, Some(name("mail")), None).unwrap());
        assert_eq!(
            undelete(&state, at(4), old, None),
            Err(ControlError::AliasTaken(name("mail")))
        );
        assert_eq!(
            undelete(&state, at(27), old, Some(name("old"))),
            Err(ControlError::NoSuchBucket(old))
        );

        let mut undeleted = state.clone();
        undeleted.merge_with(&undelete(&state, at(25), old, Some(name("old"))).unwrap());
        assert_eq!(
            ["old", "mail"].map(|text| undeleted.global_target(&name(text))),
            [Some(old), Some(new)]
        );
        state.merge_with(&delete(&state, at(27), new, None).unwrap());
        assert_eq!(state.buckets[&old], Lifetime::Deleted);
    }
}
