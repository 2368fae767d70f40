//! What a node knows of its users' revocations.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use troupe_base::ids::PartitionKey;
use troupe_base::limits::{CUT_OFF_AFTER_MS, REVOCATION_USERS_MAX};
use troupe_base::lock;
use troupe_base::process::lease_now;
use troupe_control::{KeyId, Revocation};
use troupe_quorum::ReadError;

/// A key, and the prefix of its temporary credentials.
pub(crate) type User = (KeyId, Option<PartitionKey>);

/// What this node knows of one user's revocations. It is kept up to date while a request holds a
/// clone.
#[derive(Clone, Debug, Default)]
pub struct UserRevocations(Arc<watch::Sender<Known>>);

#[derive(Debug, Default)]
struct Known {
    revocations: Vec<Revocation>,
    /// When the latest successful read began.
    read_at: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct RevocationCache(Mutex<CachedUsers>);

#[derive(Default)]
pub(crate) struct CachedUsers {
    users: BTreeMap<User, UserRevocations>,
    /// The number of users who were added since the idle ones were last dropped.
    added: usize,
    /// Whether the store may lack revocations, so that no read counts.
    pub(crate) is_distrusted: bool,
}

impl UserRevocations {
    /// Whether one of them `covers` the caller's credentials.
    ///
    /// # Errors
    /// [`ReadError::Unavailable`] if this node may have missed one.
    pub fn any(&self, covers: impl FnMut(&Revocation) -> bool) -> Result<bool, ReadError> {
        let is_revoked = self.0.borrow().revocations.iter().any(covers);
        if is_revoked || self.is_fresh() {
            Ok(is_revoked)
        } else {
            Err(ReadError::Unavailable)
        }
    }

    /// Waits until this node learns of another revocation, counted from this call.
    pub fn changed(&self) -> impl Future<Output = ()> + '_ {
        let mut changes = self.0.subscribe();
        // It cannot fail, because `self` holds the sender.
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
    /// A user who is not cached needs no update: a read that begins later finds the revocation.
    pub(crate) fn learn(&self, revocation: Revocation) {
        if let Some(known) = self
            .lock()
            .users
            .get(&(revocation.key, revocation.prefix.clone()))
        {
            known.learn(vec![revocation], None);
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, CachedUsers> {
        lock(&self.0)
    }
}

impl CachedUsers {
    pub(crate) fn get(&mut self, user: &User) -> UserRevocations {
        if let Some(known) = self.users.get(user) {
            return known.clone();
        }
        if self.added == REVOCATION_USERS_MAX {
            self.drop_idle();
        }
        self.added += 1;
        self.users.entry(user.clone()).or_default().clone()
    }

    pub(crate) fn drop_idle(&mut self) -> &BTreeMap<User, UserRevocations> {
        self.users
            .retain(|_, known| Arc::strong_count(&known.0) > 1);
        self.added = 0;
        &self.users
    }
}
