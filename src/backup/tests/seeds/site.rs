//! Real engines in memory, with the clients and the operator that change them.

use super::circumstances::{Bulk, CROWDED, Circumstances};
use super::state::{Bucket, Items, Key, Rights, State, unexpired};
use crate::cluster::request::{Description, ItemsPage, ListedPartition, Request};
use crate::record::{decode, encode};
use crate::repository::names::RunId;
use crate::{BackupError, BackupRequest, BackupService, BackupTime, ClusterAccess};
use futures_util::future::LocalBoxFuture;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::num::NonZeroU64;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use troupe_base::clock::wall_now;
use troupe_base::ids::{BucketId, ClusterId, ItemKey, Partition, PartitionKey, SortKey};
use troupe_base::limits::PAGE_BYTES_MAX;
use troupe_causality::{Context, Expiry, Item, Value};
use troupe_control::{
    Command, CorsRule, ImportChange, Imported, KeyId, LimitChanges, Limits, Permissions, Prefixes,
    Quotas,
};
use troupe_data_plane::Replicas;
use troupe_in_memory_cluster::{Cluster, Node, until};
use troupe_quorum::index::IndexEntry;
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::{PageLimits, Selection};
use troupe_shard::ItemWrite;
use troupe_store::range::KeyRange;

/// The first one gets the bulk.
pub(super) const NAMES: [&str; 6] = ["jobs", "mail", "notes", "post", "queue", "rooms"];

pub(super) const HOUR_MS: u64 = 3_600_000;

pub(super) struct Site {
    circumstances: Rc<Circumstances>,
    cluster: Cluster,
    /// The node that the operator calls.
    pub(super) service: BackupService,
    /// All engines in memory have one id, so the site answers with this one.
    pub(super) id: ClusterId,
    /// So many more times, the site changes between two steps of a single backup.
    pub(super) busy_steps: Cell<u32>,
    /// Its state at each time that a backup may have got. That changes only between rounds.
    pub(super) states: RefCell<BTreeMap<BackupTime, Rc<State>>>,
    /// The last of those, unless the site has changed since.
    last_state: RefCell<Option<Rc<State>>>,
    turns: watch::Sender<Turns>,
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

/// The continuous backup takes turns with those who change the site, so that the model knows the
/// one state which each backup must hold. Its scans go on all the time.
#[derive(Default)]
struct Turns {
    is_in_round: bool,
    pauses: usize,
}

/// While it exists, the continuous backup is between two rounds.
pub(super) struct Pause(watch::Sender<Turns>);

impl Drop for Pause {
    fn drop(&mut self) {
        self.0.send_modify(|turns| turns.pauses -= 1);
    }
}

impl Site {
    pub(super) async fn start(seed: u64, nodes: u8, circumstances: &Rc<Circumstances>) -> Rc<Site> {
        let cluster = Cluster::start(nodes, nodes).await;
        let mut rng = StdRng::seed_from_u64(seed);
        Rc::new(Site {
            circumstances: Rc::clone(circumstances),
            service: service_of(&cluster.nodes[0]),
            cluster,
            id: ClusterId(rng.random()),
            busy_steps: Cell::new(0),
            states: RefCell::default(),
            last_state: RefCell::default(),
            turns: watch::Sender::default(),
            writes_left: Cell::new(usize::MAX),
            notes: RefCell::default(),
            notes_of_copy: RefCell::default(),
            denials: RefCell::default(),
            rng: rng.into(),
        })
    }

    pub(super) fn some_node(&self) -> BackupService {
        service_of(&self.cluster.nodes[self.below(self.cluster.nodes.len())])
    }

    pub(super) async fn begin_round(&self) {
        self.end_round();
        let mut turns = self.turns.subscribe();
        turns.wait_for(|turns| turns.pauses == 0).await.unwrap();
        self.turns.send_modify(|turns| turns.is_in_round = true);
    }

    pub(super) fn end_round(&self) {
        self.turns.send_modify(|turns| turns.is_in_round = false);
    }

    pub(super) async fn pause(&self) -> Pause {
        self.turns.send_modify(|turns| turns.pauses += 1);
        let pause = Pause(self.turns.clone());
        let mut turns = self.turns.subscribe();
        turns.wait_for(|turns| !turns.is_in_round).await.unwrap();
        pause
    }

    pub(super) async fn pause_for_a_change(&self) -> Pause {
        let pause = self.pause().await;
        self.last_state.take();
        pause
    }

    /// After a jump of the clocks, waits until the nodes have heard of it from each other.
    pub(super) async fn agree_on_the_time(&self) {
        let knows_it = |node: &Node| {
            let time = node.replicas.time().now();
            let is_recent = time.earliest.0 + 1000 > wall_now().0;
            is_recent && time.latest.is_ok() && node.control.is_current()
        };
        until(|| self.cluster.nodes.iter().all(knows_it)).await;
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
        for name in &NAMES[..self.circumstances.buckets] {
            self.create_bucket(name).await;
        }
        for _ in 0..40 {
            self.change_settings(false).await;
        }
        for _ in 0..8 {
            self.change_items().await;
        }
        self.change_bulk(1).await;
    }

    pub(super) async fn change(&self) {
        let _pause = self.pause_for_a_change().await;

        // No background work repairs a replica that has missed writes.
        let nodes = self.cluster.nodes.len();
        let absent = (nodes > 1 && self.one_in(2)).then(|| 1 + self.below(nodes - 1));
        absent.inspect(|at| self.cluster.sever(*at));
        self.change_items().await;
        let stride = self.one_in(3).then(|| self.pick(&[1, 7, 100]));
        self.change_bulk(stride.unwrap_or(usize::MAX)).await;
        absent.inspect(|at| self.cluster.reconnect(*at));

        // The bulk would leave with its bucket's name.
        let may_delete = self.circumstances.bulk.is_none();
        for _ in 0..self.below(8) {
            self.change_settings(may_delete).await;
        }
    }

    /// Writes an item that has this value, into a bucket that it may have to create.
    pub(super) async fn write_text(&self, text: &str) {
        let _pause = self.pause_for_a_change().await;
        if self.some_bucket().is_none() {
            self.create_bucket(NAMES[0]).await;
        }
        let key = PartitionKey::new(&self.circumstances.partitions[0]).unwrap();
        let partition = Partition::new(self.some_bucket().unwrap(), key);
        let value = Value::Bytes(text.as_bytes().to_vec().into());
        self.write(partition, 0, value, false).await;
    }

    pub(super) async fn delete_bucket(&self, id: BucketId) {
        let _pause = self.pause_for_a_change().await;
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
        let _pause = self.pause_for_a_change().await;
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
            .filter(|key| !control.access.deleted_keys.contains(key))
            .take(self.circumstances.keys)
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
        // Some keys have expired long ago.
        let expires_ms = number().map(|number| number * self.pick(&[1, 2000, 2000]));
        let may_create_buckets = self.one_in(2);
        let import = |change| Command::Import {
            revision: control.import_revision,
            changes: vec![change],
        };

        let bucket = control.bucket(id).unwrap();
        let command = match self.below(if may_delete { 26 } else { 18 }) {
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
                let prefix = PartitionKey::new(&self.pick(&self.circumstances.partitions)).ok();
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
            11 => Command::SetCorsRules {
                id,
                rules: (0..self.below(4)).map(|_| self.some_cors_rule()).collect(),
            },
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
            // A bucket may be left with local names only.
            21 | 22 if !bucket.global_aliases.is_empty() => {
                let alias = self.pick(&bucket.global_aliases);
                Command::RemoveGlobalAlias { id, alias }
            }
            23 if !bucket.local_aliases.is_empty() => {
                let (key, alias) = self.pick(&bucket.local_aliases);
                Command::RemoveLocalAlias { id, key, alias }
            }
            24 if self.one_in(2) => Command::DeleteBucket { id, closed: None },
            _ => return self.create_bucket(name).await,
        };
        self.order(command).await;
    }

    fn some_cors_rule(&self) -> CorsRule {
        let some = |choices: &[&str], least: usize| {
            let chosen = &choices[..least + self.below(choices.len() + 1 - least)];
            chosen.iter().map(ToString::to_string).collect()
        };
        CorsRule {
            id: self.one_in(2).then(|| self.pick(&NAMES).to_owned()),
            allowed_origins: some(&["https://app.example", "https://*.example"], 1),
            allowed_methods: some(&["GET", "PUT", "POST"], 1),
            allowed_headers: some(&["authorization", "x-amz-*"], 0),
            expose_headers: some(&["etag", "date"], 0),
            max_age_seconds: self.pick(&[None, Some(0), Some(600)]),
        }
    }

    async fn change_items(&self) {
        let Some(bucket) = self.some_bucket() else {
            return;
        };
        let partitions = &self.circumstances.partitions;
        for _ in 0..=self.below(12) {
            let place = if self.one_in(3) {
                CROWDED
            } else {
                self.below(partitions.len())
            };
            let key = PartitionKey::new(&partitions[place]).unwrap();
            let partition = Partition::new(bucket, key);
            let number = self.below(if place == CROWDED { 12 } else { 3 });

            // A write without a token leaves a sibling, which may equal another one.
            let siblings_max = self.circumstances.siblings_max;
            let blind_writes = self.pick(&[0, 0, 0, 0, 0, 0, 1, 1, 1, siblings_max]);
            for _ in 0..blind_writes.max(1) {
                let value = self.some_value(self.pick(&[0, 3, 3, 200]));
                self.write(partition.clone(), number, value, blind_writes > 0)
                    .await;
            }
        }
    }

    /// Writes or deletes one in `stride` of the items of the bulk, and one that sorts behind them.
    async fn change_bulk(&self, stride: usize) {
        let control = self.service.control.snapshot().clone();
        let bucket = control.resolve_global(NAMES[0]);
        let Some((bulk, bucket)) = self.circumstances.bulk.zip(bucket) else {
            return;
        };

        let crowded = &self.circumstances.partitions[CROWDED];
        let (Bulk::Items(count) | Bulk::Partitions(count) | Bulk::LargeValues(count)) = bulk;
        let behind = 9900 + self.below(100);
        for number in (0..count).rev().step_by(stride).chain([behind]) {
            let (key, bytes) = match bulk {
                Bulk::Items(_) => (crowded.clone(), 3),
                Bulk::Partitions(_) => (format!("{crowded}{number:0200}"), 3),
                Bulk::LargeValues(_) => (crowded.clone(), PAGE_BYTES_MAX + self.below(1000)),
            };
            let value = match self.one_in(40) {
                true => Value::Tombstone,
                false => Value::Bytes(vec![self.below(4) as u8; bytes].into()),
            };
            let partition = Partition::new(bucket.id, PartitionKey::new(&key).unwrap());
            self.write(partition, number, value, false).await;
        }
    }

    fn some_value(&self, bytes: usize) -> Value<'static> {
        if self.one_in(4) {
            return Value::Tombstone;
        }
        // The clock jumps to full hours, so no value expires during a step.
        let hour = wall_now().0 / HOUR_MS + 2 + self.below(20) as u64;
        let expiry = Expiry::at_ms(hour * HOUR_MS + HOUR_MS / 2).filter(|_| self.one_in(3));
        // Values may differ only in their last byte, or in their expiry.
        let mut value = vec![0; bytes];
        if let Some(last) = value.last_mut() {
            *last = self.below(24) as u8 % self.pick(&[2, 24]);
        }
        Value::until(value.into(), expiry)
    }

    async fn write(
        &self,
        partition: Partition,
        number: usize,
        value: Value<'static>,
        is_blind: bool,
    ) {
        let replicas = &self.service.replicas;
        let sort_key = match number {
            2 => "~job/0000000000300/000000000012c/2L/mail".to_owned(),
            _ => format!("{}{number}", self.circumstances.sort_prefix),
        };
        let sort_key = SortKey::new(&sort_key).unwrap();

        let mut context = Context::default();
        if !is_blind {
            let key = ItemKey {
                partition: partition.hash,
                sort_key: sort_key.clone(),
            };
            let context_of = |item: &Item<'_>| item.token_context();
            let seen = replicas.read_item(&partition, &key, usize::MAX, context_of);
            context = seen.await.unwrap().0;
        }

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

    /// Reads it without any code of backups. Only revocations from `since` on sign a key out.
    pub(super) async fn state(&self, since: BackupTime) -> State {
        let control = self.service.control.snapshot().clone();
        let mut state = State {
            deleted_keys: control
                .access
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
                is_imported: control.access.imported.contains(&Imported::Key(key.id)),
                is_signed_out: control.all_revoked_up_to_ms(key, wall_now()) >= Some(since.0),
            };
            state.keys.insert(key.id.to_string(), plain);
        }

        for &id in &control.access.bucket_ids {
            let Some(bucket) = control.bucket(id) else {
                let grants = control.access.former_grants.get(&id).into_iter().flatten();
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
            let origin = origin.filter(|origin| !origin.backup.history.is_empty());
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
                is_imported: control.access.imported.contains(&Imported::Bucket(id)),
                origin: origin.map(|origin| origin.backup.bucket),
                items: items(&self.service.replicas, id).await,
            };
            state.buckets.insert(id, plain);
        }
        state
    }

    /// Lets the node of `service` answer, unless the answer gets lost.
    pub(super) async fn serve(
        &self,
        service: &BackupService,
        request: &BackupRequest,
    ) -> Result<Vec<u8>, BackupError> {
        sleep(Duration::from_millis(1)).await;
        let answer = service.call(request).await?;
        let answer = self.review(&request.0, answer).await;

        // It goes by the time, since the order of concurrent requests varies with a folder's speed.
        let mut hasher = DefaultHasher::new();
        (self.id.0, wall_now()).hash(&mut hasher);
        let lost_one_in = self.circumstances.lost_one_in.into();
        // A write that is repeated would count its items as unchanged.
        if hasher.finish().is_multiple_of(lost_one_in)
            && !matches!(request.0, Request::Write { .. })
        {
            return Err(BackupError::Unavailable("the answer was lost".to_owned()));
        }
        Ok(answer)
    }

    /// Learns what the model needs from an answer, and adapts it to the circumstances.
    async fn review(&self, request: &Request, answer: Vec<u8>) -> Vec<u8> {
        let answer_max = self.circumstances.answer_max;
        match request {
            Request::Describe { .. } => encode(&Description {
                cluster: self.id,
                ..decode(&answer).unwrap()
            }),
            Request::Partitions { .. } if answer_max < usize::MAX => {
                let mut listed: Vec<ListedPartition> = decode(&answer).unwrap();
                listed.truncate(answer_max);
                encode(&listed)
            }
            Request::Items { .. } if answer_max < usize::MAX => {
                let mut pages: Vec<ItemsPage> = decode(&answer).unwrap();
                pages.truncate(answer_max);
                for page in &mut pages {
                    page.is_last &= page.items.len() <= answer_max;
                    page.items.truncate(answer_max);
                }
                encode(&pages)
            }
            Request::RecordSequenceNumber { run, number } => {
                self.notes.borrow_mut().insert(*run, *number);
                answer
            }
            Request::RecordedSequenceNumber(run) => {
                let recorded = |notes: &BTreeMap<RunId, u64>| {
                    encode(&Some(notes.get(run).copied().unwrap_or(0)))
                };
                assert_eq!(answer, recorded(&self.notes.borrow()));
                self.notes_of_copy
                    .borrow()
                    .as_ref()
                    .map_or(answer, recorded)
            }
            Request::Now => {
                let time = BackupTime(decode::<u64>(&answer).unwrap() + 1);
                let known = self.last_state.borrow().clone();
                let state = match known {
                    Some(state) => state,
                    None => Rc::new(self.state(time).await),
                };
                self.last_state.replace(Some(Rc::clone(&state)));
                self.states.borrow_mut().insert(time, state);
                answer
            }
            _ => answer,
        }
    }
}

/// The operator's commands.
impl ClusterAccess for Site {
    fn call<'a>(
        &'a self,
        request: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>> {
        Box::pin(async move {
            // A backup describes the cluster before it reads, and takes a note after.
            let is_sequence_number = matches!(request.0, Request::RecordSequenceNumber { .. });
            let is_between_steps =
                is_sequence_number || matches!(request.0, Request::Describe { .. });
            if is_between_steps && self.busy_steps.get() > 0 {
                self.busy_steps.set(self.busy_steps.get() - 1);
                self.change().await;
                if is_sequence_number {
                    // The continuous backup may overtake this one.
                    sleep(Duration::from_secs(self.pick(&[0, 3, 7, 7]))).await;
                }
            }

            let mut pause = None;
            if request.is_write() {
                let left = self.writes_left.get().checked_sub(1);
                self.writes_left
                    .set(left.ok_or(BackupError::Refused("interrupted".to_owned()))?);
                pause = Some(self.pause_for_a_change().await);
            }
            let answer = self.serve(&self.service, request).await;
            drop(pause);
            answer
        })
    }
}

fn service_of(node: &Node) -> BackupService {
    BackupService {
        node: node.id,
        replicas: node.replicas.clone(),
        control: node.control.clone(),
    }
}

async fn items(replicas: &Replicas, bucket: BucketId) -> Items {
    let mut items = Items::new();
    let mut index = replicas.index(bucket, KeyRange::all(), None);
    while let IndexEntry::Partition(name, ..) = index.next().await.unwrap() {
        let partition = Partition::new(bucket, PartitionKey::new(&name).unwrap());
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
            items.insert((name.clone(), key.to_owned()), values);
        };

        let mut progress = ReadProgress::More;
        while progress == ReadProgress::More {
            let read = replicas.read_page(&partition, &mut reader, PageLimits::default(), emit);
            progress = read.await.unwrap();
        }
    }
    unexpired(items)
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
