//! Storage of the revocations of temporary credentials. Revocations are items in an internal bucket
//! that clients cannot access.
//!
//! ```text
//! bucket   hash of the key's id[16] ‖ "revocation store"
//! item     the prefix and "r", the subject and "s", or "/" and "all" for all partitions
//! value    postcard: [Revocation]
//! ```
//!
//! Guarantee: at the latest `CUT_OFF_AFTER_MS` after a revocation was acknowledged, no node accepts
//! the revoked credentials. This holds because a node trusts a quorum read of the revocations only
//! for that long, measured from the start of the read. Usually a node learns of a revocation
//! immediately, through [`Message::Revoked`].

use crate::issuer_clocks::ISSUED_AHEAD_STEP_MS;
use crate::quota::{CallerQuotas, QuotaScope, WriteDemand};
use crate::replicas::Replicas;
use crate::revocation_cache::{CacheEntry, UserRevocations};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, ItemKey, Partition, PartitionKey, SortKey};
use troupe_base::limits::{ITEM_BYTES_MAX_DEFAULT, REVOCATION_READS_MAX, REVOCATION_REFRESH_MS};
use troupe_base::process::lease_now;
use troupe_causality::{Context, Item, Value};
use troupe_control::{KeyId, PartitionScope, Revocation, Subject, User};
use troupe_quorum::message::{Message, decode, encode};
use troupe_shard::{ItemWrite, WriteError};
use troupe_transport::Subsystem;

impl Replicas {
    /// Stores a revocation at a write quorum and notifies all nodes. `bytes_max` limits the total
    /// size of all stored revocations of the same access key.
    ///
    /// Moves the revocation's date forward if the key's credentials come from a backend whose clock
    /// is known to be ahead of the cluster time `now`.
    ///
    /// # Errors
    /// The same as [`Replicas::write`].
    pub async fn revoke(
        &self,
        mut revocation: Revocation,
        now: WallMs,
        bytes_max: Option<u64>,
    ) -> Result<(), WriteError> {
        let earliest_ms = self
            .earliest_revocation_ms(revocation.key, now)
            .await
            .ok_or(WriteError::NoCoordinator)?;
        let added_ms = earliest_ms.saturating_sub(revocation.date.unix_ms);
        revocation.date.unix_ms += added_ms;

        // The new value replaces the user's stored revocations, so it has to include them.
        let user = (revocation.key, revocation.user.clone());
        let (earlier, context) = self
            .read_revocations(&user)
            .await
            .ok_or(WriteError::NoCoordinator)?;
        let mut merged = vec![revocation.clone()];
        for other in earlier {
            other.add_to(&mut merged);
        }

        let (partition, sort_key) = item_of(&user).ok_or(WriteError::NoCoordinator)?;
        let bucket = partition.bucket;
        let shard = partition.shard();
        let value = Value::Bytes(encode(&merged).into());
        let writes = Arc::new(vec![ItemWrite {
            partition,
            sort_key,
            context,
            value,
        }]);

        let key = bytes_max.map(|max| (QuotaScope::of_prefix(bucket, ""), max));
        let caller = CallerQuotas {
            bucket,
            key,
            user: None,
            has_neighbours: false,
        };
        let room = self
            .reserve(&caller, WriteDemand::of_writes(&*writes))
            .await;
        let written = self
            .clone()
            .within(Some(&room))
            .write(&self.layout(), shard, writes)
            .await;
        let is_refused = written
            .as_ref()
            .is_err_and(WriteError::is_certainly_not_stored);
        room.end(!is_refused);
        written?;

        let message = Message::Revoked(Box::new(revocation.clone())).encode();
        let peers = self.router().peers();
        let is_other = |node: &_| *node != self.router().node();
        for node in self.layout().nodes().into_iter().filter(is_other) {
            // A node that misses this message finds the revocation when it next refreshes its
            // cache.
            let _ = peers.tell(node, Subsystem::Replication, message.clone().into());
        }

        self.revocation_cache().learn(revocation);

        // The added time may exceed the lead of the backend's clock by one step. Wait for that
        // long, so that the credentials that the backend issues next are valid.
        if added_ms > 0 {
            tokio::time::sleep(Duration::from_millis(
                added_ms.min(ISSUED_AHEAD_STEP_MS) + 1,
            ))
            .await;
        }
        Ok(())
    }

    /// Returns the revocations that may apply to temporary credentials of the access key `key` with
    /// the given `prefix` (`None` for all partitions) and `subject`. These include the revocations
    /// of every prefix that covers `prefix`. Reads them from the replicas unless the cached
    /// revocations are recent.
    pub async fn revocations(
        &self,
        key: KeyId,
        prefix: Option<PartitionKey>,
        subject: Option<Subject>,
    ) -> UserRevocations {
        let name = prefix.as_ref().map_or("", PartitionKey::as_str);
        let prefixes = PartitionScope::prefixes_covering(name)
            .filter_map(|prefix| PartitionKey::new(prefix).ok());
        let users: Vec<User> = prefixes
            .map(User::Prefix)
            .chain(prefix.is_none().then_some(User::AllPartitions))
            .chain(subject.map(User::Subject))
            .collect();

        let mut entries = Vec::with_capacity(users.len());
        let mut stale = Vec::new();
        for user in users {
            let user = (key, user);
            let known = self.revocation_cache().lock().get(&user);
            if !known.is_fresh() {
                stale.push((user, known.clone()));
            }
            entries.push(known);
        }

        join_all(stale.iter().map(|(user, known)| self.refresh(user, known))).await;
        UserRevocations(entries.into())
    }

    /// Periodically refreshes the revocation cache: evicts the users that have no request in
    /// flight, and rereads the revocations of the remaining users. Never returns.
    pub async fn keep_revocations_fresh(self) {
        loop {
            tokio::time::sleep(Duration::from_millis(REVOCATION_REFRESH_MS)).await;
            let users = self.revocation_cache().lock().drop_idle().clone();
            let reads = stream::iter(&users).map(|(user, known)| self.refresh(user, known));
            reads
                .for_each_concurrent(REVOCATION_READS_MAX, |read| read)
                .await;
        }
    }

    /// Makes this node reject all temporary credentials from this call until `repair` completes,
    /// because the store may have lost revocations. The returned future runs `repair`. Call this
    /// before the node starts serving requests.
    pub fn distrust_revocations_during<F: Future>(self, repair: F) -> impl Future<Output = ()> {
        self.revocation_cache().lock().is_distrusted = true;
        async move {
            repair.await;
            self.revocation_cache().lock().is_distrusted = false;
        }
    }

    async fn refresh(&self, user: &(KeyId, User), known: &CacheEntry) {
        if self.revocation_cache().lock().is_distrusted {
            return;
        }
        let began = lease_now();
        if let Some((revocations, _)) = self.read_revocations(user).await {
            known.learn(revocations, Some(began));
        }
    }

    async fn read_revocations(&self, user: &(KeyId, User)) -> Option<(Vec<Revocation>, Context)> {
        let (partition, sort_key) = item_of(user)?;
        let read = self.read_values::<Vec<Revocation>>(&partition, sort_key);
        let (lists, context) = read.await?;
        Some((lists.concat(), context))
    }

    /// Reads an item of the internal bucket from a quorum, and decodes its concurrent values.
    /// Returns `None` if the read fails or a value cannot be decoded.
    pub(crate) async fn read_values<T: DeserializeOwned>(
        &self,
        partition: &Partition,
        sort_key: SortKey,
    ) -> Option<(Vec<T>, Context)> {
        let key = ItemKey {
            partition: partition.hash,
            sort_key,
        };
        let render = |item: &Item<'_>| {
            let values = item.values().into_iter().filter_map(Value::bytes);
            let decoded: Result<Vec<T>, _> = values.map(decode).collect();
            Some((decoded.ok()?, item.token_context()))
        };
        self.non_monotonic()
            .read_item(partition, &key, ITEM_BYTES_MAX_DEFAULT, render)
            .await
            .ok()?
            .0
    }
}

/// Returns the partition and sort key of the item that stores the revocations for an access key and
/// a user.
pub fn item_of((key, user): &(KeyId, User)) -> Option<(Partition, SortKey)> {
    match user {
        User::AllPartitions => item_of_key(*key, "/", "all"),
        User::Prefix(prefix) => item_of_key(*key, prefix.as_str(), "r"),
        User::Subject(subject) => item_of_key(*key, subject.as_str(), "s"),
    }
}

/// Returns the item with the partition key `name` and `sort_key` in the internal bucket of `key`.
pub(crate) fn item_of_key(key: KeyId, name: &str, sort_key: &str) -> Option<(Partition, SortKey)> {
    let hash = Partition::new(BucketId([0; 32]), PartitionKey::new(key.as_str()).ok()?).hash;
    let bucket = BucketId([hash.0, *b"revocation store"].concat().try_into().ok()?);
    Some((
        Partition::new(bucket, PartitionKey::new(name).ok()?),
        SortKey::new(sort_key).ok()?,
    ))
}
