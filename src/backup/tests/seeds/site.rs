//! A real engine in memory, with the clients and the operator that change it.

use super::state::{Bucket, Items, Key, Rights, State, unexpired};
use crate::cluster::request::{Description, Request};
use crate::record::{decode, encode};
use crate::repository::names::RunId;
use crate::{BackupError, BackupRequest, BackupService, BackupTime, ClusterAccess};
use futures_util::future::LocalBoxFuture;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::clock::wall_now;
use troupe_base::ids::{BucketId, ClusterId, ItemKey, Partition, PartitionKey, SortKey};
use troupe_causality::{Context, Expiry, Item, Value};
use troupe_control::{
    Command, CorsRule, ImportChange, Imported, KeyId, LimitChanges, Limits, Permissions, Prefixes,
    Quotas,
};
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::{PageLimits, Selection};
use troupe_shard::ItemWrite;
use troupe_store::range::KeyRange;

pub(super) const NAMES: [&str; 4] = ["jobs", "mail", "notes", "post"];

/// Some are prefixes of others. The last but one gets many items, so that it is split.
pub(super) const PARTITIONS: [&str; 5] = ["a", "ab", "abc", "b", "ba"];

pub(super) const HOUR_MS: u64 = 3_600_000;

pub(super) struct Site {
    pub(super) service: BackupService,
    /// All engines in memory have one id, so the site answers with this one.
    pub(super) id: ClusterId,
    /// For so many rounds of a backup, the site changes before each.
    pub(super) busy_rounds: Cell<u32>,
    /// While it is backed up, its state at each time that a backup may get. That changes only
    /// between rounds.
    pub(super) states: RefCell<Option<BTreeMap<BackupTime, State>>>,
    /// It refuses the request that writes after so many.
    pub(super) writes_left: Cell<usize>,
    /// The notes that it has taken.
    pub(super) notes: RefCell<BTreeMap<RunId, u64>>,
    /// If set, the site acts as a copy that has only these notes.
    pub(super) notes_of_copy: RefCell<Option<BTreeMap<RunId, u64>>>,
    /// Every denial that its operator has made.
    denials: RefCell<Vec<(BucketId, KeyId, Permissions)>>,
    rng: RefCell<StdRng>,
}

impl Site {
    pub(super) async fn start(seed: u64) -> Site {
        let cluster = troupe_test_engines::Cluster::start(1, 1).await;
        let node = &cluster.nodes[0];
        let mut rng = StdRng::seed_from_u64(seed);
        Site {
            service: BackupService {
                node: node.id,
                replicas: node.replicas.clone(),
                control: node.control.clone(),
            },
            id: ClusterId(rng.random()),
            busy_rounds: Cell::new(0),
            states: RefCell::default(),
            writes_left: Cell::new(usize::MAX),
            notes: RefCell::default(),
            notes_of_copy: RefCell::default(),
            denials: RefCell::default(),
            rng: rng.into(),
        }
    }

    pub(super) fn below(&self, bound: usize) -> usize {
        self.rng.borrow_mut().random_range(0..bound)
    }

    pub(super) fn one_in(&self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(super) fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    /// Gives it buckets and keys, with some of everything.
    pub(super) async fn populate(&self) {
        for name in &NAMES[..2] {
            self.create_bucket(name).await;
        }
        for _ in 0..40 {
            self.change_settings(false).await;
        }
        for _ in 0..8 {
            self.change_items().await;
        }
    }

    pub(super) async fn change(&self) {
        self.change_items().await;
        for _ in 0..self.below(8) {
            self.change_settings(true).await;
        }
    }

    pub(super) async fn delete_bucket(&self, id: BucketId) {
        self.order(Command::DeleteBucket { id, closed: None }).await;
    }

    /// Many random commands are refused, which changes nothing.
    async fn order(&self, command: Command) {
        let _ = self.service.control.change(command).await;
    }

    async fn deny(&self, id: BucketId, key: KeyId, permissions: Permissions) {
        let command = Command::Deny {
            key,
            id,
            permissions,
        };
        if self.service.control.change(command).await.is_ok() {
            self.denials.borrow_mut().push((id, key, permissions));
        }
    }

    /// A random denial seldom meets a right that a backup has too.
    pub(super) async fn deny_a_held_right(&self) {
        let control = self.service.control.snapshot().clone();
        let keys = control.keys().into_iter();
        let grants: Vec<_> = keys
            .flat_map(|key| key.buckets().map(|id| (id, key.id, key.permissions(id))))
            .collect();
        if !grants.is_empty() {
            let (id, key, permissions) = self.pick(&grants);
            self.deny(id, key, permissions).await;
        }
    }

    /// The rights on a bucket that were ever denied.
    fn denied(&self, bucket: BucketId) -> BTreeSet<(String, &'static str)> {
        let denials = self.denials.borrow();
        let of_bucket = denials.iter().filter(|(id, ..)| *id == bucket);
        of_bucket
            .flat_map(|&(_, key, denied)| rights(key, &(denied, Prefixes::default())).into_keys())
            .collect()
    }

    async fn create_bucket(&self, name: &str) {
        let id = BucketId(self.rng.borrow_mut().random());
        self.order(Command::CreateBucket {
            id,
            global_alias: name.parse().ok(),
            local_alias: None,
        })
        .await;
    }

    fn some_bucket(&self) -> Option<BucketId> {
        let control = self.service.control.snapshot();
        let ids: Vec<BucketId> = control.buckets().iter().map(|it| it.id).collect();
        (!ids.is_empty()).then(|| self.pick(&ids))
    }

    async fn change_settings(&self, may_delete: bool) {
        let name = self.pick(&NAMES);
        let alias = name.parse().unwrap();
        let Some(id) = self.some_bucket() else {
            return self.create_bucket(name).await;
        };

        // All sites use the same few keys, as if an operator had imported them.
        let control = self.service.control.snapshot().clone();
        let all = (0..).map(|number| format!("key-{number:04}").parse::<KeyId>().unwrap());
        let keys: Vec<KeyId> = all
            .filter(|key| !control.deleted_keys.contains(key))
            .take(3)
            .collect();
        let key = self.pick(&keys);
        let secret = format!("the-secret-of-{key}").parse().unwrap();
        let permissions = Permissions {
            read: !self.one_in(3),
            write: !self.one_in(3),
            owner: self.one_in(3),
        };
        let number = || (!self.one_in(3)).then(|| 1_000_000_000 + self.below(100) as u64);
        let limit = || number().and_then(NonZeroU64::new);
        let expires_ms = number().map(|number| number * 2000);
        let may_create_buckets = self.one_in(2);
        let import = |change| Command::Import {
            revision: control.import_revision,
            changes: vec![change],
        };

        let command = match self.below(if may_delete { 24 } else { 18 }) {
            0..7 if control.key_by_id(key).is_none() => Command::CreateKey {
                id: key,
                secret,
                name: name.parse().unwrap(),
                expires_ms,
                may_create_buckets,
                limits: Limits {
                    requests_per_second: limit(),
                    bytes_per_second: limit(),
                    stored_bytes: limit(),
                },
            },
            0..7 => {
                let prefix = PartitionKey::new(self.pick(&PARTITIONS)).ok();
                let prefix = prefix.filter(|_| !permissions.owner && !self.one_in(4));
                Command::AllowWithin {
                    key,
                    id,
                    permissions,
                    prefix,
                }
            }
            7 | 8 => Command::UpdateKey {
                id: key,
                name: None,
                expires_ms: Some(expires_ms),
                may_create_buckets: Some(may_create_buckets),
                limits: LimitChanges {
                    requests_per_second: Some(limit()),
                    bytes_per_second: Some(limit()),
                    stored_bytes: Some(limit()),
                },
            },
            9 | 10 => Command::SetQuotas {
                id,
                quotas: Quotas {
                    bytes_max: number(),
                    items_max: number(),
                },
            },
            11 => {
                let rule = CorsRule {
                    allowed_origins: vec![format!("https://{name}.example")],
                    allowed_methods: vec!["GET".to_owned()],
                    ..CorsRule::default()
                };
                Command::SetCorsRules {
                    id,
                    rules: vec![rule],
                }
            }
            12 | 13 => Command::AddLocalAlias { id, key, alias },
            14 => Command::AddGlobalAlias { id, alias },
            15 if self.one_in(3) => import(ImportChange::Bucket(id)),
            15 | 16 => import(ImportChange::Key {
                id: key,
                secret,
                name: name.parse().unwrap(),
                expires_ms,
                may_create_buckets,
            }),
            17..20 => return self.deny(id, key, permissions).await,
            20 => Command::DeleteKey { id: key },
            21 if control.bucket(id).unwrap().global_aliases.len() > 1 => {
                let alias = self.pick(&control.bucket(id).unwrap().global_aliases);
                Command::RemoveGlobalAlias { id, alias }
            }
            22 if self.one_in(2) => Command::DeleteBucket { id, closed: None },
            _ => return self.create_bucket(name).await,
        };
        self.order(command).await;
    }

    async fn change_items(&self) {
        let Some(bucket) = self.some_bucket() else {
            return;
        };
        let replicas = &self.service.replicas;
        for _ in 0..=self.below(12) {
            let name = if self.one_in(3) {
                "b"
            } else {
                self.pick(&PARTITIONS)
            };
            let partition = Partition::new(bucket, PartitionKey::new(name).unwrap());
            let number = self.below(if name == "b" { 12 } else { 3 });
            let sort_key = SortKey::new(&format!("s{number}")).unwrap();

            // Values expire while the clock jumps, and have no siblings.
            let may_expire = number == 0;
            let expires_ms = (wall_now().0 / HOUR_MS + 1 + self.below(20) as u64) * HOUR_MS - 1000;
            let bytes = vec![self.below(256) as u8; self.pick(&[0, 3, 200])];
            let value = match self.one_in(4) {
                true => Value::Tombstone,
                false => Value::until(
                    bytes.into(),
                    Expiry::at_ms(expires_ms).filter(|_| may_expire),
                ),
            };

            let key = ItemKey {
                partition: partition.hash,
                sort_key: sort_key.clone(),
            };
            let context_of = |item: &Item<'_>| item.token_context();
            let seen = replicas.read_item(&partition, &key, usize::MAX, context_of);
            let seen = seen.await.unwrap().0;
            let is_blind = !may_expire && self.one_in(5);
            let context = if is_blind { Context::default() } else { seen };
            let shard = partition.shard();
            let writes = Arc::new(vec![ItemWrite {
                partition,
                sort_key,
                context,
                value,
            }]);
            replicas
                .write(&replicas.layout(), shard, writes)
                .await
                .unwrap();
        }
    }

    /// Reads it without any code of backups. Only revocations from `since` on sign a key out.
    pub(super) async fn state(&self, since: BackupTime) -> State {
        let control = self.service.control.snapshot().clone();
        let mut state = State {
            deleted_keys: control
                .deleted_keys
                .iter()
                .map(ToString::to_string)
                .collect(),
            ..State::default()
        };
        for key in control.keys() {
            let plain = Key {
                name: key.name.to_string(),
                secret: key.secret.reveal().to_owned(),
                expires_ms: key.expires_ms,
                may_create_buckets: key.may_create_buckets,
                limits: key.limits,
                is_imported: control.imported.contains(&Imported::Key(key.id)),
                is_signed_out: control.all_revoked_up_to_ms(key, wall_now()) >= Some(since.0),
            };
            state.keys.insert(key.id.to_string(), plain);
        }

        for &id in &control.bucket_ids {
            let Some(bucket) = control.bucket(id) else {
                let grants = control.former_grants.get(&id).into_iter().flatten();
                state.deleted_buckets.insert(
                    id,
                    grants
                        .flat_map(|(key, grant)| rights(*key, grant))
                        .collect(),
                );
                continue;
            };
            let keys = control.keys().into_iter();
            let grants = keys.filter_map(|key| Some(rights(key.id, key.grant(id)?)));
            let held: Rights = grants.flatten().collect();
            let mut denied = self.denied(id);
            denied.retain(|right| state.keys.contains_key(&right.0) && !held.contains_key(right));

            let local_names = bucket.local_aliases.iter();
            let origin = self.service.replicas.origin(id, usize::MAX).await.unwrap();
            let plain = Bucket {
                names: bucket
                    .global_aliases
                    .iter()
                    .map(ToString::to_string)
                    .collect(),
                local_names: local_names
                    .map(|(key, name)| (key.to_string(), name.to_string()))
                    .collect(),
                rights: held,
                denied,
                quotas: bucket.quotas,
                cors_rules: bucket.cors_rules.clone(),
                is_imported: control.imported.contains(&Imported::Bucket(id)),
                origin: origin.map(|origin| origin.backup.bucket),
                items: self.items(id).await,
            };
            state.buckets.insert(id, plain);
        }
        state
    }

    async fn items(&self, bucket: BucketId) -> Items {
        let mut items = Items::new();
        for name in PARTITIONS {
            let partition = Partition::new(bucket, PartitionKey::new(name).unwrap());
            let mut reader = ItemsReader::new(
                Selection::Range(KeyRange::all()),
                ItemFilter::default(),
                None,
            );
            let emit = &mut |key: &str, item: &Item<'_>| {
                let plain =
                    |it: &Value<'_>| Some((it.bytes()?.to_vec(), it.expiry().map(Expiry::unix_ms)));
                let mut values: Vec<_> = item.values().into_iter().map(plain).collect();
                values.sort();
                items.insert((name.to_owned(), key.to_owned()), values);
            };
            let read = self.service.replicas.read_page(
                &partition,
                &mut reader,
                PageLimits::default(),
                emit,
            );
            assert!(read.await.unwrap() != ReadProgress::More);
        }
        unexpired(items)
    }

    async fn answer(&self, request: &BackupRequest) -> Result<Vec<u8>, BackupError> {
        if request.is_write() {
            let left = self.writes_left.get().checked_sub(1);
            self.writes_left
                .set(left.ok_or(BackupError::Refused("interrupted".to_owned()))?);
        }
        if matches!(request.0, Request::Describe { .. }) && self.busy_rounds.get() > 0 {
            self.busy_rounds.set(self.busy_rounds.get() - 1);
            self.change().await;
        }

        let answer = self.service.call(request).await?;
        match &request.0 {
            Request::Describe { .. } => {
                return Ok(encode(&Description {
                    cluster: self.id,
                    ..decode(&answer).unwrap()
                }));
            }
            Request::Now if self.states.borrow().is_some() => {
                let time = BackupTime(decode::<u64>(&answer).unwrap() + 1);
                let state = self.state(time).await;
                let mut states = self.states.borrow_mut();
                states.as_mut().unwrap().insert(time, state);
            }
            Request::Note { run, number } => _ = self.notes.borrow_mut().insert(*run, *number),
            Request::Noted(run) => {
                let noted = |notes: &BTreeMap<RunId, u64>| {
                    encode(&Some(notes.get(run).copied().unwrap_or(0)))
                };
                assert_eq!(answer, noted(&self.notes.borrow()));
                return Ok(self.notes_of_copy.borrow().as_ref().map_or(answer, noted));
            }
            _ => {}
        }
        Ok(answer)
    }
}

impl ClusterAccess for Site {
    fn call<'a>(
        &'a self,
        request: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>> {
        Box::pin(async move {
            sleep(Duration::from_millis(1)).await;
            let answer = self.answer(request).await?;

            // A write that is repeated would count its items as unchanged.
            if !matches!(request.0, Request::Write { .. }) && self.one_in(40) {
                return Err(BackupError::Unavailable("the answer was lost".to_owned()));
            }
            Ok(answer)
        })
    }
}

fn rights(key: KeyId, (permissions, prefixes): &(Permissions, Prefixes)) -> Rights {
    let all = [
        (permissions.read, "read", prefixes.read.as_ref()),
        (permissions.write, "write", prefixes.write.as_ref()),
        (permissions.owner, "owner", None),
    ];
    let given = all.into_iter().filter(|(is_given, ..)| *is_given);
    given
        .map(|(_, right, prefix)| {
            (
                (key.to_string(), right),
                prefix.map_or("", PartitionKey::as_str).to_owned(),
            )
        })
        .collect()
}
