//! Users with a quota, who create items by transactions and delete them again. The node counts what
//! a user stores and reserves room, as its gateway would, and the leader checks the growth.
//!
//! Each call acts as a new user with a prefix of its own, so the oracle knows every item under that
//! prefix. The oracle computes the usage by the rule in `docs/how-to/quotas.md`, and takes no number
//! from the node.

use super::bank::LEDGERS;
use super::{Client, Served, operation, partitions, perhaps_once, transaction};
use crate::node::id_of;
use crate::replica::stored;
use crate::run::{Phase, Promise, Run};
use std::ops::RangeInclusive;
use troupe_causality::{Item, Value};
use troupe_data_plane::quota::{CallerQuotas, QuotaScope, WriteDemand};
use troupe_in_memory_cluster::{BUCKET, partition};
use troupe_quorum::message::transaction::{ItemAction, RequestResult, TransactionBody};
use troupe_shard::{QuotaExceeded, WriteError};
use troupe_store::segments::Segment;

/// What a quota charges for an item with one value, in addition to the keys and the value.
const OVERHEAD_BYTES: u64 = 48 + 16;

/// The number of uploads that one user attempts.
const UPLOADS: usize = 3;

struct User<'c> {
    client: &'c Client,
    prefix: String,
    /// The uploads that were stored, including those that have been deleted since.
    uploads: Vec<Upload>,
}

/// The items that one transaction creates, in a partition of their own.
struct Upload {
    partition: String,
    keys: Vec<String>,
    value_bytes: u64,
    is_deleted: bool,
    /// Whether a count may have read a replica that lacked the items.
    may_be_uncounted: bool,
}

/// Attempts some uploads as a new user, and deletes their items again.
pub(super) async fn fill(client: &Client) -> Served {
    let run = &client.run;
    let mut user = User {
        client,
        prefix: format!("user/{:x}/", run.draw(u64::MAX)),
        uploads: Vec::new(),
    };

    for _ in 0..UPLOADS {
        let mut upload = Upload::draw(run, &user.prefix);
        let is_stored = user.create(&upload).await?;
        if !is_stored || run.draw(3) == 0 {
            user.delete(&upload, is_stored).await?;
            upload.is_deleted = true;
        }
        if is_stored {
            user.uploads.push(upload);
        }
        if run.phase.get() == Phase::Resting {
            return Ok(());
        }
        run.pause(100).await;
    }

    for upload in user.uploads.iter().filter(|it| !it.is_deleted) {
        user.delete(upload, true).await?;
    }
    Ok(())
}

impl User<'_> {
    /// Sends `upload` under a random limit, and checks that the upload is refused if and only if it
    /// does not fit. Returns whether the upload was stored.
    async fn create(&mut self, upload: &Upload) -> Served<bool> {
        let run = &self.client.run;
        let live = self.uploads.iter().filter(|it| !it.is_deleted);
        let exact_fit = live.map(Upload::bytes).sum::<u64>() + upload.bytes();
        // Limits at the border reveal an error of one byte. With a large limit, the node admits
        // the upload without a new count.
        let any_limit = run.draw_magnitude(100..=1_000_000);
        let bytes_max = run.pick(&[exact_fit - 1, exact_fit, any_limit, any_limit]);

        let before = self.usage();
        let value = Value::Bytes(vec![0; upload.value_bytes as usize].into());
        let is_stored = match self.send(upload, value, bytes_max).await {
            Ok(_) => true,
            Err(WriteError::QuotaExceeded(QuotaExceeded::Bytes(_))) => false,
            Err(error) => return Err(error.into()),
        };

        // The layout may have changed, or a disk may have been lost, before the node counted.
        let after = self.usage();
        let least = *before.start().min(after.start());
        let most = *before.end().max(after.end());

        let bytes = upload.bytes();
        let decision = if is_stored { "stored" } else { "refused" };
        let what =
            format!("{bytes} bytes are {decision}, with {least}..={most} of {bytes_max} used");
        run.note(&what);
        let may_fit = least + bytes <= bytes_max;
        let must_fit = most + bytes <= bytes_max;
        if (is_stored && !may_fit) || (!is_stored && must_fit) {
            run.fail(Promise::QuotasHold, what);
        }
        Ok(is_stored)
    }

    /// Deletes the items of `upload`, which needs no room, and checks whether they existed.
    async fn delete(&self, upload: &Upload, is_stored: bool) -> Served {
        let run = &self.client.run;
        let bytes_max = run.draw_magnitude(100..=100_000);
        let results = self.send(upload, Value::Tombstone, bytes_max).await?;
        if results.iter().any(|result| result.existed != is_stored) {
            run.fail(
                Promise::QuotasHold,
                "the items are not as their answer said",
            );
        }
        Ok(())
    }

    /// Returns the bounds of the usage that the node may assume now, and marks the uploads that a
    /// count could miss. The bounds differ only while a replica lags or may be unreachable.
    fn usage(&mut self) -> RangeInclusive<u64> {
        let client = self.client;
        let run = &client.run;
        // A deletion frees no room while some shard cannot be counted.
        let counts_all_shards = run.is_converged() && !run.is_moving();

        let mut least = 0;
        let mut most = 0;
        for upload in &mut self.uploads {
            if upload.is_deleted {
                let is_tombstone = |item: &Item<'_>| item.sibling_count() > 0 && !has_value(item);
                if !(counts_all_shards && upload.is_at_all_replicas(client, is_tombstone)) {
                    most += upload.bytes();
                }
                continue;
            }

            // A count reads one replica, and the node keeps the result for later writes.
            upload.may_be_uncounted |=
                run.has_lost_data() || !upload.is_at_all_replicas(client, has_value);
            if !upload.may_be_uncounted {
                least += upload.bytes();
            }
            most += upload.bytes();
        }
        least..=most
    }

    /// Sets all items of `upload` to `value`, under a limit of `bytes_max`.
    async fn send(&self, upload: &Upload, value: Value<'static>, bytes_max: u64) -> RequestResult {
        let Client { run, engine, .. } = self.client;
        let set = |key: &String| operation(key, ItemAction::Set(value.clone()));
        let body = TransactionBody::Operations(upload.keys.iter().map(set).collect());
        let mut transaction = transaction(&upload.partition, perhaps_once(run), body);

        let caller = CallerQuotas {
            bucket: BUCKET,
            key: None,
            user: Some((QuotaScope::of_prefix(BUCKET, &self.prefix), Some(bytes_max))),
            has_neighbours: false,
        };
        let demand = WriteDemand::of_transaction(&transaction);
        let reservation = engine.replicas.reserve(&caller, demand).await;
        transaction.quota = Some(reservation.quota());

        let result = self.client.send(transaction).await;
        // A reservation that is dropped counts as one with an unknown outcome.
        if result
            .as_ref()
            .err()
            .is_none_or(WriteError::is_certainly_not_stored)
        {
            reservation.end(result.is_ok());
        }
        result
    }
}

impl Upload {
    fn draw(run: &Run, prefix: &str) -> Upload {
        Upload {
            partition: new_partition(run, prefix),
            keys: (0..=run.draw(3)).map(|it| format!("file/{it}")).collect(),
            value_bytes: run.draw_magnitude(1..=5000),
            is_deleted: false,
            may_be_uncounted: false,
        }
    }

    /// Returns what a quota charges for the items.
    fn bytes(&self) -> u64 {
        let key_bytes = |key: &String| (self.partition.len() + key.len()) as u64;
        let charge = |key| key_bytes(key) + self.value_bytes + OVERHEAD_BYTES;
        self.keys.iter().map(charge).sum()
    }

    /// Returns whether `holds` is true of every item on the disk of every replica.
    fn is_at_all_replicas(&self, client: &Client, holds: impl Fn(&Item<'_>) -> bool) -> bool {
        let layout = client.engine.replicas.layout();
        let shard = partition(&self.partition).shard();
        let stores = client.run.stores.borrow();
        stores
            .iter()
            .filter(|(machine, _)| layout.is_replica(id_of(**machine), shard))
            .all(|(_, store)| {
                let is_held = |key: &String| holds(&stored(store, (&self.partition, key)));
                self.keys.iter().all(is_held)
            })
    }
}

fn has_value(item: &Item<'_>) -> bool {
    item.siblings().any(|(_, value)| value.bytes().is_some())
}

/// Returns the name of a new partition under `prefix`.
///
/// The partition is in the shard of a ledger, because the nodes maintain only the shards of
/// [`partitions`]. It shares no segment with those partitions, whose audit compares the digests of
/// their segments.
fn new_partition(run: &Run, prefix: &str) -> String {
    let shard = partition(LEDGERS[1]).shard();
    let segment = |name: &str| Segment::of(partition(name).hash);
    let is_suitable = |name: &String| {
        partition(name).shard() == shard && partitions().all(|it| segment(it) != segment(name))
    };
    let stem = run.draw(u64::MAX);
    (0..u32::MAX)
        .map(|number| format!("{prefix}{stem:x}/{number}"))
        .find(is_suitable)
        .expect("about one name in a thousand is in the shard")
}
