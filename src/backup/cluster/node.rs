//! Handles backup and restore requests on a node. Items are read and written through [`Replicas`],
//! as in the gateway.

use super::ClusterAccess;
use super::request::{
    BackupRequest, Description, ItemsPage, Keys, ListedPartition, Request, RestoreMode,
};
use super::write::{self, reader_of, values_of};
use crate::catalog::{BucketEntry, Catalog, GrantEntry, KeyEntry};
use crate::error::BackupError;
use crate::limits::{
    ITEM_BYTES_FIXED, MESSAGE_BYTES, OWN_CLOCK_MS_MAX, PARTITION_READS_MAX, SEQUENCE_NUMBER_TIMEOUT,
};
use crate::record::{BackupTime, Record, RecordValue, decode, encode};
use crate::repository::names::RunId;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::num::NonZeroU64;
use tokio::time::timeout;
use troupe_base::clock::wall_now;
use troupe_base::ids::{BucketId, ClusterId, NodeId, Partition, PartitionKey, SortKey};
use troupe_base::limits::{PAGE_BYTES_MAX, PAGE_ITEMS_MAX};
use troupe_causality::Item;
use troupe_control::{
    Command, Control, ControlError, ControlSnapshot, ImportChange, Imported, LimitChanges,
    NameError, Permissions, Quotas, Trusted,
};
use troupe_data_plane::Replicas;
use troupe_quorum::ReadError;
use troupe_quorum::index::IndexEntry;
use troupe_quorum::page::items::ReadProgress;
use troupe_quorum::page::{PageLimits, Selection};
use troupe_store::BACKUP_SEQUENCE_NUMBERS;
use troupe_store::partition::item_digest;
use troupe_store::range::KeyRange;

/// Handles the requests of backups and restores on a node. The caller is responsible for
/// authorizing the requests.
#[derive(Clone)]
pub struct BackupService {
    pub node: NodeId,
    pub replicas: Replicas,
    pub control: Control,
}

impl ClusterAccess for BackupService {
    fn call<'a>(
        &'a self,
        request: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>> {
        Box::pin(self.answer(&request.0))
    }
}

impl BackupService {
    /// Returns the cluster id and the cluster's nodes. Fails if this node has no role in the
    /// layout, or if its view of the control plane may be outdated.
    pub(crate) fn membership(&self) -> Result<(ClusterId, Vec<NodeId>), BackupError> {
        let control = self.control.snapshot();
        match (control.cluster, &control.trusted) {
            (Some(cluster), Trusted::Nodes(nodes)) if nodes.contains(&self.node) => match self.control.is_current() {
                true => Ok((cluster, nodes.iter().copied().collect())),
                false => Err(BackupError::Unavailable("the node has not reached the other nodes".to_owned())),
            },
            _ => Err(BackupError::Refused(
                "this node has no role in a layout: give it one with `troupe layout assign`, or use another node".to_owned(),
            )),
        }
    }

    /// Returns a lower bound of the cluster time: the latest time that a majority of the nodes'
    /// clocks have reached.
    pub fn now(&self) -> BackupTime {
        BackupTime(self.replicas.time().now().earliest.0)
    }

    /// Returns the latest issue time that temporary credentials may have, in Unix milliseconds, if
    /// it is more than `OWN_CLOCK_MS_MAX` ahead of the cluster time. See
    /// [`Catalog::issued_ahead_ms`].
    fn issued_ahead_ms(&self) -> Option<u64> {
        let time = self.replicas.time().now();
        let date_ms = time.for_revocations().ok()?.0;
        (date_ms > time.estimate.0 + OWN_CLOCK_MS_MAX).then_some(date_ms)
    }

    async fn answer(&self, request: &Request) -> Result<Vec<u8>, BackupError> {
        let BackupService {
            replicas, control, ..
        } = self;
        let (cluster, nodes) = self.membership()?;
        let latest = || {
            replicas
                .time()
                .now()
                .latest
                .map_err(|unknown| BackupError::Unavailable(unknown.to_string()))
        };

        Ok(match request {
            Request::Describe { with_secrets } => {
                latest()?;
                let earliest = self.now().0;
                let now_ms = wall_now()
                    .0
                    .clamp(earliest.saturating_sub(OWN_CLOCK_MS_MAX), earliest);
                let catalog = Catalog {
                    issued_ahead_ms: self.issued_ahead_ms(),
                    ..Catalog::of(&control.snapshot(), *with_secrets)
                };
                encode(&Description {
                    cluster,
                    now_ms,
                    catalog,
                })
            }
            Request::Now => encode(&latest()?.0),
            Request::ActiveFormat => encode(&control.snapshot().format.active),
            Request::Count(buckets) => {
                let totals = replicas.bucket_totals(buckets).await.held;
                encode(
                    &totals
                        .values()
                        .map(|total| total.counters.entries)
                        .sum::<u64>(),
                )
            }
            Request::Partitions {
                bucket,
                prefix,
                after,
            } => encode(&self.partitions(*bucket, prefix, after.as_ref()).await?),
            Request::Items { bucket, reads } => encode(&self.pages(*bucket, reads).await?),
            Request::Changes { bucket, positions } => encode(
                &replicas
                    .logged_changes(*bucket, positions, MESSAGE_BYTES)
                    .await?,
            ),
            Request::PauseBatches {
                bucket,
                batch_pause,
            } => encode(&replicas.pause_batches(&nodes, *bucket, *batch_pause).await),
            Request::Release {
                bucket,
                batch_pause,
            } => encode(
                &replicas
                    .release_batches(&nodes, *bucket, *batch_pause)
                    .await,
            ),
            Request::Write {
                bucket,
                mode,
                is_dry_run,
                records,
            } => {
                let is_open = || {
                    control
                        .snapshot()
                        .bucket(*bucket)
                        .is_some_and(|bucket| bucket.closed.is_none())
                };
                let (counts, mut changed, writes) =
                    write::plan(replicas, *bucket, is_open(), *mode, records).await?;
                match is_dry_run {
                    true => {}
                    false if is_open() => write::store(replicas, writes).await?,
                    false => return Err(BackupError::NoSuchBucket(bucket.to_string())),
                }
                changed.retain(|_| *is_dry_run);
                encode(&(counts, changed))
            }
            Request::CreateBucket(id) => encode(&create_bucket(control, *id).await?),
            Request::CreateKey(key) => encode(&create_key(control, key).await?),
            Request::RestrictKey {
                key,
                newest_backup_ms,
                issued_ahead_ms,
            } => {
                let ahead_ms = self.issued_ahead_ms().max(*issued_ahead_ms);
                let up_to_ms = latest()?.0.max(ahead_ms.unwrap_or(0));
                encode(&restrict_key(control, key, up_to_ms, *newest_backup_ms).await?)
            }
            Request::DeletedKeys => encode(&deleted_keys(control)),
            Request::Configure(bucket) => encode(&configure(control, bucket).await?),
            Request::FormerGrants(bucket) => encode(&former_grants(control, bucket)),
            Request::Denied(bucket, target) => encode(&denied(control, bucket, *target)),
            Request::RecordSequenceNumber { run, number } => encode(&matches!(
                timeout(
                    SEQUENCE_NUMBER_TIMEOUT,
                    self.record_sequence_number(*run, *number)
                )
                .await,
                Ok(Ok(()))
            )),
            Request::History => encode(&replicas.history().await?),
            Request::SetOrigin(bucket, backup) => {
                replicas.set_origin(*bucket, backup.clone()).await?;
                encode(&())
            }
            Request::RecordedSequenceNumber(run) => encode(&self.recorded(*run).await?),
        })
    }

    pub(crate) async fn record_sequence_number(
        &self,
        run: RunId,
        number: u64,
    ) -> Result<(), BackupError> {
        let (partition, sort_key) = sequence_number_key(run).ok_or(BackupError::Protocol)?;
        let values = vec![Some(RecordValue {
            bytes: encode(&number),
            expires_ms: None,
        })];
        let records = [Record {
            partition,
            sort_key,
            values,
        }];
        let (_, _, writes) = write::plan(
            &self.replicas,
            BACKUP_SEQUENCE_NUMBERS,
            true,
            RestoreMode::Replace,
            &records,
        )
        .await?;
        write::store(&self.replicas, writes).await
    }

    async fn recorded(&self, run: RunId) -> Result<Option<u64>, BackupError> {
        let (key, sort_key) = sequence_number_key(run).ok_or(BackupError::Protocol)?;
        let partition = Partition::new(BACKUP_SEQUENCE_NUMBERS, key);
        let write_quorum = self
            .replicas
            .layout()
            .read_set(partition.shard())
            .write_quorum;
        let page = self
            .page(partition, &Keys::Logged(vec![sort_key]), true)
            .await?;
        let values = page
            .items
            .iter()
            .flat_map(|(record, _)| &record.values)
            .flatten();
        let latest = values.filter_map(|value| decode(&value.bytes)).max();
        Ok((page.unread.len() < write_quorum).then_some(latest.unwrap_or(0)))
    }

    async fn partitions(
        &self,
        bucket: BucketId,
        prefix: &str,
        after: Option<&PartitionKey>,
    ) -> Result<Vec<ListedPartition>, BackupError> {
        let mut range = KeyRange::prefix(prefix);
        after.inspect(|after| range.pass(after.as_str()));
        let mut index = self.replicas.index(bucket, range, None);

        let mut page = Vec::new();
        let mut bytes = 0;
        while bytes < PAGE_BYTES_MAX
            && let IndexEntry::Partition(key, counters, digest) = index.next().await?
        {
            bytes += ITEM_BYTES_FIXED + key.len();
            let key = PartitionKey::new(&key).map_err(|_| BackupError::Protocol)?;
            page.push(ListedPartition {
                key,
                items: counters.entries,
                bytes: counters.bytes,
                digest,
            });
        }
        Ok(page)
    }

    async fn pages(
        &self,
        bucket: BucketId,
        reads: &[(PartitionKey, Keys)],
    ) -> Result<Vec<ItemsPage>, BackupError> {
        let read = reads.iter().take(PAGE_ITEMS_MAX).map(|(key, keys)| {
            self.page(Partition::new(bucket, key.clone()), keys, reads.len() == 1)
        });
        let mut read = stream::iter(read).buffered(PARTITION_READS_MAX);

        let mut pages = Vec::new();
        let mut bytes = 0;
        while bytes < MESSAGE_BYTES
            && let Some(page) = read.try_next().await?
        {
            bytes += page
                .items
                .iter()
                .map(|(record, _)| record.weight())
                .sum::<usize>();
            pages.push(page);
        }
        Ok(pages)
    }

    /// Reads one page of the items that `keys` select in `partition`.
    ///
    /// `is_alone` means that this is the request's only read. Otherwise the page is smaller and
    /// ends before any large item, which limits the memory that concurrent reads use.
    async fn page(
        &self,
        partition: Partition,
        keys: &Keys,
        is_alone: bool,
    ) -> Result<ItemsPage, BackupError> {
        let mut reader = reader_of(match keys {
            Keys::After(last) => {
                let mut range = KeyRange::all();
                last.iter().for_each(|last| range.pass(last.as_str()));
                Selection::Range(range)
            }
            Keys::Logged(keys) => Selection::Keys(keys.clone()),
        })?;
        let (bytes_max, item_bytes_max) = if is_alone {
            (MESSAGE_BYTES, usize::MAX)
        } else {
            (2 * PAGE_BYTES_MAX, PAGE_BYTES_MAX)
        };
        let limits = PageLimits {
            item_bytes_max,
            ..PageLimits::default()
        };

        let mut page = ItemsPage::default();
        let mut bytes = 0;
        while !page.is_last && bytes < bytes_max {
            let emit = &mut |key: &str, item: &Item<'_>| {
                let Ok(sort_key) = SortKey::new(key) else {
                    return;
                };
                let record = Record {
                    partition: partition.key.clone(),
                    sort_key,
                    values: values_of(item),
                };
                bytes += record.weight();
                page.items
                    .push((record, item_digest(partition.hash, key, item)));
            };

            let progress = match keys {
                Keys::After(_) => {
                    self.replicas
                        .read_page(&partition, &mut reader, limits, emit)
                        .await
                }
                Keys::Logged(_) => {
                    self.replicas
                        .read_logged(&partition, &mut reader, limits, &mut page.unread, emit)
                        .await
                }
            };
            match progress {
                Err(ReadError::TooLarge(_)) => break,
                progress => page.is_last = progress? != ReadProgress::More,
            }
        }
        Ok(page)
    }
}

/// Returns the key of the internal item that stores the latest manifest sequence number of `run`.
/// The item's value is encoded with postcard.
fn sequence_number_key(run: RunId) -> Option<(PartitionKey, SortKey)> {
    PartitionKey::new("runs")
        .ok()
        .zip(SortKey::new(&run.to_string()).ok())
}

/// Returns the ids that a backed-up `bucket` has had in this cluster, oldest first: its original
/// id, followed by the ids under which restores have recreated it.
fn used_ids(control: &ControlSnapshot, bucket: &BucketEntry) -> impl Iterator<Item = BucketId> {
    [bucket.id]
        .into_iter()
        .chain(bucket.successors())
        .take_while(|id| control.access.bucket_ids.contains(id))
}

fn former_grants(control: &Control, bucket: &BucketEntry) -> Option<Vec<GrantEntry>> {
    let control = control.snapshot();
    let deleted = used_ids(&control, bucket)
        .filter(|id| control.bucket(*id).is_none())
        .last()?;
    let grants = control
        .access
        .former_grants
        .get(&deleted)
        .into_iter()
        .flatten();
    Some(
        grants
            .map(|(key, grant)| GrantEntry::new(key.to_string(), grant.clone()))
            .collect(),
    )
}

/// Returns the permissions that were explicitly denied in this cluster, as pairs of an access key
/// id and its denied permissions.
///
/// Considers the backed-up `bucket` if it still exists, the restore's `target` bucket, and the
/// existing buckets that earlier restores created from `bucket`, even if they have been renamed.
fn denied(
    control: &Control,
    bucket: &BucketEntry,
    target: Option<BucketId>,
) -> Vec<(String, Permissions)> {
    let control = control.snapshot();
    used_ids(&control, bucket)
        .filter(|id| control.bucket(*id).is_some())
        .chain(target)
        .filter_map(|id| control.access.denied.get(&id))
        .flatten()
        .map(|(key, permissions)| (key.to_string(), *permissions))
        .collect()
}

/// Creates a bucket with the given id and no alias, unless it already exists. Returns `false` if
/// the id belongs to a deleted bucket, and `true` otherwise.
async fn create_bucket(control: &Control, id: BucketId) -> Result<bool, BackupError> {
    match control
        .change(Command::CreateBucket {
            id,
            global_alias: None,
            local_alias: None,
        })
        .await
    {
        Err(ControlError::BucketIdTaken(_)) => Ok(control.snapshot().bucket(id).is_some()),
        created => Ok(created.map(|()| true)?),
    }
}

/// Creates the access key, unless it already exists. Returns `false` if the id belongs to a deleted
/// key, and `true` otherwise.
async fn create_key(control: &Control, key: &KeyEntry) -> Result<bool, BackupError> {
    let id = key.id.parse()?;
    let name = key.name.parse()?;
    let secret = key.secret.as_ref().ok_or(BackupError::Protocol)?.parse()?;
    let KeyEntry {
        expires_ms,
        may_create_buckets,
        limits,
        ..
    } = *key;

    let snapshot = control.snapshot();
    // Use an import only for a new key. An import would overwrite an existing key, which a Garage
    // follower may have revoked in the meantime.
    let command = if key.is_imported && snapshot.key_by_id(id).is_none() {
        let changes = vec![ImportChange::Key {
            id,
            secret,
            name,
            expires_ms,
            may_create_buckets,
        }];
        Command::Import {
            revision: snapshot.import_revision,
            changes,
        }
    } else {
        Command::CreateKey {
            id,
            secret,
            name,
            expires_ms,
            may_create_buckets,
            limits,
        }
    };
    drop(snapshot);

    match control.change(command).await {
        Err(ControlError::KeyIdTaken(id)) => Ok(control.snapshot().key_by_id(*id).is_some()),
        created => Ok(created.map(|()| true)?),
    }
}

fn deleted_keys(control: &Control) -> Vec<String> {
    let snapshot = control.snapshot();
    snapshot
        .access
        .deleted_keys
        .iter()
        .map(ToString::to_string)
        .collect()
}

/// Applies the restrictions of the backed-up `key` to the cluster's access key with the same id: an
/// earlier expiration time, limits that are not set yet, and the imported flag. Never lifts a
/// restriction. Returns `false` if the key does not exist.
///
/// Also revokes the key's temporary credentials that were issued up to `up_to_ms`. If that time
/// precedes `newest_backup_ms`, the clock may be behind, so all of the key's temporary credentials,
/// even new ones, are rejected until the next clock correction (see [`Command::RevokeAllUndated`]).
async fn restrict_key(
    control: &Control,
    key: &KeyEntry,
    up_to_ms: u64,
    newest_backup_ms: u64,
) -> Result<bool, BackupError> {
    let Some(commands) = restrictions(control, key, up_to_ms, newest_backup_ms) else {
        return Ok(false);
    };
    for command in commands {
        control.change(command).await?;
    }
    Ok(true)
}

fn restrictions(
    control: &Control,
    key: &KeyEntry,
    up_to_ms: u64,
    newest_backup_ms: u64,
) -> Option<Vec<Command>> {
    let control = control.snapshot();
    let mut commands = Vec::new();
    let present = control.key(&key.id)?;
    let id = present.id;

    // Mark the key as imported. Otherwise it would remain valid after it is deleted in Garage.
    if key.is_imported && !control.access.imported.contains(&Imported::Key(id)) {
        let changes = vec![ImportChange::Key {
            id,
            secret: present.secret.clone(),
            name: present.name.clone(),
            expires_ms: present.expires_ms,
            may_create_buckets: present.may_create_buckets,
        }];
        commands.push(Command::Import {
            revision: control.import_revision,
            changes,
        });
    }

    let lacking = |present: Option<NonZeroU64>, wanted: Option<NonZeroU64>| {
        wanted.filter(|_| present.is_none()).map(Some)
    };
    let limits = LimitChanges {
        requests_per_second: lacking(
            present.limits.requests_per_second,
            key.limits.requests_per_second,
        ),
        bytes_per_second: lacking(present.limits.bytes_per_second, key.limits.bytes_per_second),
        stored_bytes: lacking(present.limits.stored_bytes, key.limits.stored_bytes),
    };
    let expires_ms = key.expiry_before(present.expires_ms).map(Some);
    if expires_ms.is_some() || limits != LimitChanges::default() {
        commands.push(Command::UpdateKey {
            id,
            name: None,
            expires_ms,
            may_create_buckets: None,
            limits,
        });
    }

    // Revoke all temporary credentials, because a backup cannot know which users have signed out
    // since. If the clock is behind, a dated revocation would precede their credentials and miss
    // them, so use an undated revocation.
    commands.push(if up_to_ms < newest_backup_ms {
        Command::RevokeAllUndated {
            key: id,
            mark_ms: newest_backup_ms,
        }
    } else {
        Command::RevokeAll {
            key: Some(id),
            up_to_ms,
        }
    });
    Some(commands)
}

/// Adds the settings, grants and aliases of `wanted` that the cluster's bucket lacks. Returns the
/// aliases that could not be added because other buckets use them.
async fn configure(control: &Control, wanted: &BucketEntry) -> Result<Vec<String>, BackupError> {
    let mut taken = Vec::new();
    for command in commands(control, wanted)? {
        match control.change(command).await {
            Err(ControlError::AliasTaken(alias)) => taken.push(alias.to_string()),
            Err(ControlError::NoSuchKey(_)) => {}
            changed => changed?,
        }
    }
    Ok(taken)
}

/// Returns the control-plane commands that add the settings, grants and aliases of `wanted` that
/// the cluster's bucket lacks. The commands change no quota, CORS rule or permission prefix that is
/// already set.
fn commands(control: &Control, wanted: &BucketEntry) -> Result<Vec<Command>, BackupError> {
    let control = control.snapshot();
    let id = wanted.id;
    let mut commands = Vec::new();
    let present = control.bucket(id).ok_or(ControlError::NoSuchBucket(id))?;

    let quotas = Quotas {
        bytes_max: present.quotas.bytes_max.or(wanted.quotas.bytes_max),
        items_max: present.quotas.items_max.or(wanted.quotas.items_max),
    };
    if quotas != present.quotas {
        commands.push(Command::SetQuotas { id, quotas });
    }
    if present.cors_rules.is_empty() && !wanted.cors_rules.is_empty() {
        commands.push(Command::SetCorsRules {
            id,
            rules: wanted.cors_rules.clone(),
        });
    }

    for grant in &wanted.grants {
        let Some(key) = control.key(&grant.key) else {
            continue;
        };
        let held = key.permissions(id);
        let wanted = grant.permissions;
        let none = Permissions::default();
        let parts = [
            (
                Permissions {
                    read: wanted.read && !held.read,
                    ..none
                },
                grant.read_prefix.clone(),
            ),
            (
                Permissions {
                    write: wanted.write && !held.write,
                    ..none
                },
                grant.write_prefix.clone(),
            ),
            (
                Permissions {
                    owner: wanted.owner && !held.owner,
                    ..none
                },
                None,
            ),
        ];
        let parts = parts
            .into_iter()
            .filter(|(permissions, _)| permissions.any());
        commands.extend(parts.map(|(permissions, prefix)| Command::AllowWithin {
            key: key.id,
            id,
            permissions,
            prefix,
        }));
    }

    for (key, alias) in &wanted.local_aliases {
        let name = (key.parse()?, alias.parse()?);
        if !present.local_aliases.contains(&name) {
            commands.push(Command::AddLocalAlias {
                id,
                key: name.0,
                alias: name.1,
            });
        }
    }
    for alias in &wanted.aliases {
        let alias = alias.parse()?;
        if !present.global_aliases.contains(&alias) {
            commands.push(Command::AddGlobalAlias { id, alias });
        }
    }

    if wanted.is_imported {
        commands.push(Command::Import {
            revision: control.import_revision,
            changes: vec![ImportChange::Bucket(id)],
        });
    }
    Ok(commands)
}

impl From<ControlError> for BackupError {
    fn from(error: ControlError) -> BackupError {
        match error {
            ControlError::NoMajority { .. }
            | ControlError::Undecided { .. }
            | ControlError::Overwritten
            | ControlError::Unconfirmed { .. }
            | ControlError::Busy
            | ControlError::ImportOutdated
            | ControlError::Stopped => BackupError::Unavailable(error.to_string()),
            _ => BackupError::Refused(error.to_string()),
        }
    }
}

impl From<NameError> for BackupError {
    fn from(error: NameError) -> BackupError {
        BackupError::Refused(error.to_string())
    }
}
