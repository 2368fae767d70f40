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

use crate::quota::{CallerQuotas, QuotaScope, WriteDemand};
use crate::replicas::Replicas;
use crate::revocation_cache::{CacheEntry, UserRevocations};
use futures_util::future::{OptionFuture, join};
use futures_util::{StreamExt, stream};
use std::sync::Arc;
use std::time::Duration;
use troupe_base::ids::{BucketId, ItemKey, Partition, PartitionKey, SortKey};
use troupe_base::limits::{ITEM_BYTES_MAX_DEFAULT, REVOCATION_READS_MAX, REVOCATION_REFRESH_MS};
use troupe_base::process::lease_now;
use troupe_causality::{Context, Item, Value};
use troupe_control::{KeyId, Revocation, Subject, User};
use troupe_quorum::message::{Message, decode, encode};
use troupe_shard::{ItemWrite, WriteError};
use troupe_transport::Subsystem;

impl Replicas {
    /// Stores a revocation at a write quorum and notifies all nodes. `bytes_max` limits the total
    /// size of all stored revocations of the same access key.
    ///
    /// # Errors
    /// The same as [`Replicas::write`].
    pub async fn revoke(
        &self,
        revocation: Revocation,
        bytes_max: Option<u64>,
    ) -> Result<(), WriteError> {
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
        Ok(())
    }

    /// Returns the revocations that may apply to temporary credentials of the access key `key` with
    /// the given `prefix` (`None` for all partitions) and `subject`. Reads them from the replicas
    /// unless the cached revocations are recent.
    pub async fn revocations(
        &self,
        key: KeyId,
        prefix: Option<PartitionKey>,
        subject: Option<Subject>,
    ) -> UserRevocations {
        let of_prefix = self.cache_entry((key, User::of_prefix(prefix)));
        let of_subject = subject.map(|subject| self.cache_entry((key, User::Subject(subject))));
        let (of_prefix, of_subject) = join(of_prefix, OptionFuture::from(of_subject)).await;
        UserRevocations {
            of_prefix,
            of_subject,
        }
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

    async fn cache_entry(&self, user: (KeyId, User)) -> CacheEntry {
        let known = self.revocation_cache().lock().get(&user);
        if !known.is_fresh() {
            // Boxed to keep the future small for requests that need no refresh.
            Box::pin(self.refresh(&user, &known)).await;
        }
        known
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
        let key = ItemKey {
            partition: partition.hash,
            sort_key,
        };
        let render = |item: &Item<'_>| {
            let values = item.values().into_iter().filter_map(Value::bytes);
            let lists: Result<Vec<Vec<Revocation>>, _> = values.map(decode).collect();
            Some((lists.ok()?.concat(), item.token_context()))
        };
        self.non_monotonic()
            .read_item(&partition, &key, ITEM_BYTES_MAX_DEFAULT, render)
            .await
            .ok()?
            .0
    }
}

/// Returns the partition and sort key of the item that stores the revocations for an access key and
/// a user.
pub fn item_of((key, user): &(KeyId, User)) -> Option<(Partition, SortKey)> {
    let hash = Partition::new(BucketId([0; 32]), PartitionKey::new(key.as_str()).ok()?).hash;
    let bucket = BucketId([hash.0, *b"revocation store"].concat().try_into().ok()?);
    let (name, sort_key) = match user {
        User::AllPartitions => ("/", "all"),
        User::Prefix(prefix) => (prefix.as_str(), "r"),
        User::Subject(subject) => (subject.as_str(), "s"),
    };
    Some((
        Partition::new(bucket, PartitionKey::new(name).ok()?),
        SortKey::new(sort_key).ok()?,
    ))
}
