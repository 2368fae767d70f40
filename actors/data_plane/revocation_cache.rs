//! A node's in-memory cache of the revocations of temporary credentials.

use futures_util::future::select_all;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use troupe_base::limits::{CUT_OFF_AFTER_MS, REVOCATION_USERS_MAX};
use troupe_base::lock;
use troupe_base::process::lease_now;
use troupe_control::{KeyId, Revocation, User};
use troupe_quorum::ReadError;

/// The cached revocations that may apply to one set of temporary credentials. The node keeps them
/// up to date for as long as a request holds a clone of this value.
#[derive(Clone, Debug)]
pub struct UserRevocations(pub(crate) Arc<[CacheEntry]>);

/// The cached revocations for one partition prefix or one subject of an access key.
#[derive(Clone, Debug, Default)]
pub(crate) struct CacheEntry(Arc<watch::Sender<Known>>);

#[derive(Debug, Default)]
struct Known {
    revocations: Vec<Revocation>,
    /// The start time of the latest successful read of these revocations from the replicas.
    read_at: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct RevocationCache(Mutex<CachedUsers>);

#[derive(Default)]
pub(crate) struct CachedUsers {
    users: BTreeMap<(KeyId, User), CacheEntry>,
    /// The number of users added to the cache since idle users were last evicted.
    added: usize,
    /// Whether the store may have lost revocations. While this is set, cache entries are not
    /// refreshed.
    pub(crate) is_distrusted: bool,
}

impl UserRevocations {
    /// Returns whether the credentials are revoked, that is, whether `covers` returns `true` for
    /// any cached revocation.
    ///
    /// # Errors
    /// [`ReadError::Unavailable`] if no revocation matches, but the cache is too old to rule out a
    /// missed revocation.
    pub fn any(&self, mut covers: impl FnMut(&Revocation) -> bool) -> Result<bool, ReadError> {
        let entries = || self.0.iter();
        // Check freshness before searching. Otherwise a refresh between the two steps could make an
        // entry count as fresh although its new revocations were not searched.
        let is_complete = entries().all(CacheEntry::is_fresh);
        let is_revoked = entries().any(|entry| entry.any(&mut covers));
        if is_revoked || is_complete {
            Ok(is_revoked)
        } else {
            Err(ReadError::Unavailable)
        }
    }

    /// Returns a future that completes when this node learns of a new revocation for the
    /// credentials' prefix or subject. Revocations count from this call on, not from the first poll
    /// of the future.
    pub fn changed(&self) -> impl Future<Output = ()> + '_ {
        let changes = select_all(self.0.iter().map(|entry| Box::pin(entry.changed())));
        async move { _ = changes.await }
    }
}

impl CacheEntry {
    fn any(&self, covers: impl FnMut(&Revocation) -> bool) -> bool {
        self.0.borrow().revocations.iter().any(covers)
    }

    fn changed(&self) -> impl Future<Output = ()> + '_ {
        let mut changes = self.0.subscribe();
        // `changed` cannot fail, because `self` holds the sender.
        async move { _ = changes.changed().await }
    }

    pub(crate) fn is_fresh(&self) -> bool {
        let is_recent = |at| lease_now() < at + Duration::from_millis(CUT_OFF_AFTER_MS);
        let read_at = self.0.borrow().read_at;
        read_at.is_some_and(is_recent)
    }

    pub(crate) fn learn(&self, revocations: Vec<Revocation>, read_at: Option<Instant>) {
        self.0.send_if_modified(|known| {
            let before = known.revocations.clone();
            revocations
                .into_iter()
                .for_each(|revocation| revocation.add_to(&mut known.revocations));
            known.read_at = known.read_at.max(read_at);
            known.revocations != before
        });
    }
}

impl RevocationCache {
    /// Adds `revocation` to its user's cache entry. Does nothing if the user is not cached, because
    /// the read that later fills the entry will find the revocation.
    pub(crate) fn learn(&self, revocation: Revocation) {
        if let Some(known) = self
            .lock()
            .users
            .get(&(revocation.key, revocation.user.clone()))
        {
            known.learn(vec![revocation], None);
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, CachedUsers> {
        lock(&self.0)
    }
}

impl CachedUsers {
    pub(crate) fn get(&mut self, user: &(KeyId, User)) -> CacheEntry {
        if let Some(known) = self.users.get(user) {
            return known.clone();
        }
        if self.added == REVOCATION_USERS_MAX {
            self.drop_idle();
        }
        self.added += 1;
        let known = self.users.entry(user.clone()).or_default().clone();
        self.assert_invariants();
        known
    }

    pub(crate) fn drop_idle(&mut self) -> &BTreeMap<(KeyId, User), CacheEntry> {
        self.users
            .retain(|_, known| Arc::strong_count(&known.0) > 1);
        self.added = 0;
        &self.users
    }

    fn assert_invariants(&self) {
        debug_assert!(
            self.added <= REVOCATION_USERS_MAX,
            "no sweep of the idle users is skipped"
        );
        debug_assert!(self.added <= self.users.len(), "only a sweep drops users");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_base::ids::BucketId;
    use troupe_control::ClockCorrections;

    #[test]
    fn an_entry_that_is_refreshed_after_its_search_admits_nobody() {
        let revocation = Revocation {
            key: KeyId::from_random([7; 12]),
            user: User::AllPartitions,
            bucket: BucketId([1; 32]),
            aliases: [].into(),
            date: ClockCorrections::default().date(1),
        };
        let of_subject = CacheEntry::default();
        of_subject.learn(vec![revocation.clone()], Some(lease_now()));
        let of_prefix = CacheEntry::default();
        let known = UserRevocations([of_prefix.clone(), of_subject].into());

        // The prefix's read ends while the subject's entry is searched.
        let is_revoked = known.any(|_| {
            let found = vec![revocation.clone()];
            of_prefix.learn(found, Some(lease_now()));
            false
        });
        assert!(matches!(is_revoked, Err(ReadError::Unavailable)));
    }

    #[test]
    fn ever_new_subjects_neither_fill_the_cache_nor_displace_one_with_a_request() {
        let key = KeyId::from_random([7; 12]);
        let subject = |number: usize| (key, User::Subject(number.to_string().parse().unwrap()));
        let mut cache = CachedUsers::default();
        let in_use = cache.get(&subject(0));
        // After the second sweep, the cache only repeats itself.
        for number in 1..=2 * REVOCATION_USERS_MAX {
            cache.get(&subject(number));
            assert!(cache.users.len() <= REVOCATION_USERS_MAX + 1);
        }
        assert!(Arc::ptr_eq(&in_use.0, &cache.get(&subject(0)).0));
    }
}
