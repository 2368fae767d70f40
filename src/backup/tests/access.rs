//! Table-driven tests of which access keys and buckets a backup contains, and of the changes that a
//! restore then requests from a cluster.

use super::clocks::access_key;
use super::model::{BUCKET, Model, TWIN, key};
use super::repository::ship_changes;
use super::world::World;
use crate::catalog::{BucketEntry, Catalog, GrantEntry, KeyEntry};
use crate::cluster::request::{Description, Request};
use crate::record::{decode, encode};
use crate::repository::names::{Manifest, Name};
use crate::{
    BackupError, BackupTime, ChangedItem, Cluster, PartitionFilter, Restore, RestoreCounts,
    RestoreMode, RestoreOptions, RestoreTime,
};
use futures_util::TryStreamExt;
use object_store::ObjectStoreExt;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::ids::{BucketId, PartitionKey};
use troupe_causality::MarkerKeys;
use troupe_control::Permissions;

const OTHER: BucketId = BucketId([9; 32]);

type Change = fn(&mut Catalog);

/// Each way to lose access, from [`original`].
const REVOCATIONS: [(&str, Change); 11] = [
    ("key deleted", |it| {
        it.keys.remove(0);
        it.buckets[0].grants.clear();
    }),
    ("key expires", |it| it.keys[0].expires_ms = Some(5)),
    ("no new buckets", |it| it.keys[0].may_create_buckets = false),
    ("key imported", |it| it.keys[0].is_imported = true),
    ("grant", |it| it.buckets[0].grants.clear()),
    ("second bucket", |it| it.buckets[1].grants.clear()),
    ("read", |it| {
        it.buckets[0].grants[0].permissions.read = false;
    }),
    ("write", |it| {
        it.buckets[0].grants[0].permissions.write = false;
    }),
    ("owner", |it| {
        it.buckets[0].grants[0].permissions.owner = false;
    }),
    ("read prefix", |it| {
        it.buckets[0].grants[0].read_prefix = prefix("a");
    }),
    ("write prefix", |it| {
        it.buckets[0].grants[0].write_prefix = prefix("a");
    }),
];

fn prefix(text: &str) -> Option<PartitionKey> {
    (!text.is_empty()).then(|| PartitionKey::new(text).unwrap())
}

fn grant(key: &str) -> GrantEntry {
    GrantEntry {
        key: key.to_owned(),
        permissions: Permissions::ALL,
        read_prefix: None,
        write_prefix: None,
    }
}

fn bucket(id: BucketId, alias: &str, key: &str) -> BucketEntry {
    BucketEntry {
        grants: vec![grant(key)],
        ..BucketEntry::new(id, alias.to_owned())
    }
}

/// The key `app` owns `mail`, and `peer` owns `twin`.
fn original() -> Catalog {
    let app = KeyEntry {
        may_create_buckets: true,
        ..access_key("app")
    };
    Catalog {
        buckets: vec![bucket(BUCKET, "mail", "app"), bucket(TWIN, "twin", "peer")],
        keys: vec![app, access_key("peer")],
        marker_keys: Some(MarkerKeys::default()),
        ..Catalog::default()
    }
}

fn changed(change: impl FnOnce(&mut Catalog)) -> Catalog {
    let mut catalog = original();
    change(&mut catalog);
    catalog
}

fn with_catalog(description: &[u8], catalog: &Catalog) -> Vec<u8> {
    encode(&Description {
        catalog: catalog.clone(),
        ..decode(description).unwrap()
    })
}

fn show(cluster: &Model, catalog: Catalog) {
    cluster.intercept(move |request, answer| match request {
        Request::Describe { .. } => Ok(with_catalog(&answer, &catalog)),
        _ => Ok(answer),
    });
}

/// A world with one item, and the time of its backup.
async fn backed_up(catalog: Catalog) -> (World, BackupTime) {
    let mut world = World::new(1);
    world.options.has_plaintext_secrets = true;
    world.cluster.set(key(0, 0), Some(vec![1]));
    show(&world.cluster, catalog);
    let time = world.create().await.unwrap().time;
    (world, time)
}

fn options(bucket: Option<&str>, at: BackupTime) -> RestoreOptions {
    RestoreOptions {
        bucket: bucket.map(str::to_owned),
        partitions: PartitionFilter::All,
        into: None,
        at: Some(RestoreTime::At(at)),
        mode: Some(RestoreMode::Missing),
        restores_revoked_access: false,
        restores_expiring_and_jobs: false,
        skips_damaged: false,
    }
}

/// The cluster that is restored into. By default it is a new one.
#[derive(Clone, Default)]
struct Destination {
    is_same_cluster: bool,
    present: Catalog,
    deleted_keys: Vec<String>,
    deleted_bucket: Option<BucketId>,
    former_grants: Option<Vec<GrantEntry>>,
    /// How many items of each request differ and are left as they are.
    kept: u64,
}

/// The changes that a restore has asked for.
#[derive(Default)]
struct Asked {
    steps: Vec<&'static str>,
    created_keys: Vec<KeyEntry>,
    restricted_keys: Vec<KeyEntry>,
    issued_ahead_ms: Option<u64>,
    writes: Vec<(BucketId, RestoreMode)>,
    /// Each bucket, and the one that it stems from.
    origins: Vec<(BucketId, BucketId)>,
    configured: Vec<BucketEntry>,
}

impl Asked {
    fn record(&mut self, request: &Request) {
        let step = match request {
            Request::CreateKey(key) => {
                self.created_keys.push(key.clone());
                "create key"
            }
            Request::RestrictKey {
                key,
                issued_ahead_ms,
                ..
            } => {
                self.issued_ahead_ms = *issued_ahead_ms;
                self.restricted_keys.push(key.clone());
                "restrict key"
            }
            Request::CreateBucket(_) => "create bucket",
            Request::Write {
                bucket,
                mode,
                is_dry_run: false,
                ..
            } => {
                self.writes.push((*bucket, *mode));
                "write"
            }
            Request::SetOrigin(id, history) => {
                self.origins.push((*id, history.bucket));
                "origin"
            }
            Request::Configure(settings) => {
                self.configured.push(settings.clone());
                "configure"
            }
            _ => return,
        };
        self.steps.push(step);
    }

    /// Whether it has made these keys and buckets, and no others.
    fn has_made(&self, catalog: &Catalog) -> bool {
        self.created_keys == catalog.keys
            && self.restricted_keys == catalog.keys
            && self.configured == catalog.buckets
    }
}

impl Destination {
    fn same_cluster(present: Catalog) -> Destination {
        Destination {
            is_same_cluster: true,
            present,
            ..Destination::default()
        }
    }

    async fn restore(self, world: &World, options: &RestoreOptions) -> Result<Asked, BackupError> {
        let mut target = Model::new(0);
        if self.is_same_cluster {
            target.id = world.cluster.id;
        }
        let asked = Rc::new(RefCell::new(Asked::default()));
        let recorded = Rc::clone(&asked);
        target.intercept(move |request, answer| {
            recorded.borrow_mut().record(request);
            Ok(match request {
                Request::Describe { .. } => with_catalog(&answer, &self.present),
                Request::DeletedKeys => encode(&self.deleted_keys),
                Request::FormerGrants(_) => encode(&self.former_grants),
                Request::CreateBucket(id) => encode(&(self.deleted_bucket != Some(*id))),
                Request::Write { .. } => {
                    let counts = RestoreCounts {
                        kept: self.kept,
                        ..RestoreCounts::default()
                    };
                    encode(&(counts, Vec::<ChangedItem>::new()))
                }
                _ => answer,
            })
        });

        let plan = Restore::plan(Cluster(&target), &world.repository, options, &world.meter).await;
        assert!(asked.borrow().steps.is_empty(), "a plan changes nothing");
        plan?.apply().await?;
        Ok(asked.take())
    }
}

async fn into_new_cluster(world: &World, options: &RestoreOptions) -> Asked {
    Destination::default()
        .restore(world, options)
        .await
        .unwrap()
}

#[test]
fn a_restricted_grant_allows_exactly_what_both_grants_allow() {
    let mut grants = Vec::new();
    for bits in 0..8 {
        for read in ["", "a/", "a/b", "a/bc"] {
            for write in ["", "a/", "a/b", "a/bc"] {
                grants.push(GrantEntry {
                    permissions: Permissions {
                        read: bits & 1 > 0,
                        write: bits & 2 > 0,
                        owner: bits & 4 > 0,
                    },
                    read_prefix: prefix(read),
                    write_prefix: prefix(write),
                    ..grant("app")
                });
            }
        }
    }
    // One bit for owning, and one each for reading and writing some partitions.
    let allowed = |grant: &GrantEntry| {
        let mut bits = u32::from(grant.permissions.owner);
        for (is_given, prefix) in [
            (grant.permissions.read, &grant.read_prefix),
            (grant.permissions.write, &grant.write_prefix),
        ] {
            let prefix = prefix.as_ref().map_or("", PartitionKey::as_str);
            for partition in ["a/", "a/b", "a/bc", "c"] {
                let is_below = ["", "a/"].contains(&prefix) && partition.starts_with(prefix);
                bits = 2 * bits + u32::from(is_given && (is_below || partition == prefix));
            }
        }
        bits
    };

    let mut bucket = bucket(BUCKET, "mail", "app");
    for earlier in &grants {
        for later in &grants {
            bucket.grants = vec![earlier.clone()];
            bucket.restrict_grants(&[grant("peer"), later.clone()]);
            let both = allowed(earlier) & allowed(later);
            assert_eq!(
                bucket.grants.first().map(allowed),
                (both > 0).then_some(both)
            );
        }
    }
}

#[test]
fn a_restricted_key_has_the_earlier_expiry_and_no_right_that_either_lacks() {
    let catalog = |expires_ms, may_create_buckets, is_imported| {
        changed(|it| {
            it.keys[0] = KeyEntry {
                expires_ms,
                may_create_buckets,
                is_imported,
                ..access_key("app")
            };
        })
    };
    let expiries = [None, Some(1), Some(2)];
    let flags = [(false, false), (false, true), (true, false), (true, true)];
    for (earlier_ms, later_ms) in expiries.map(|a| expiries.map(|b| (a, b))).concat() {
        for (earlier, later) in flags {
            let mut restricted = catalog(earlier_ms, earlier, earlier);
            restricted.restrict_keys(&catalog(later_ms, later, later));
            let first_ms = earlier_ms.into_iter().chain(later_ms).min();
            assert!(restricted == catalog(first_ms, earlier && later, earlier || later));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_kind_of_revocation_is_undone_unless_that_is_asked_for() {
    for (name, revoke) in REVOCATIONS {
        let (mut world, time) = backed_up(original()).await;
        // Even a backup of another bucket shows it.
        world.options.buckets = vec!["twin".to_owned()];
        show(&world.cluster, changed(revoke));
        world.create().await.unwrap();

        let mut options = options(None, time);
        let mut expected = changed(revoke);
        assert!(
            into_new_cluster(&world, &options).await.has_made(&expected),
            "{name}"
        );

        options.bucket = Some("mail".to_owned());
        expected.buckets.truncate(1);
        expected.keys.retain(|key| key.id == "app");
        assert!(
            into_new_cluster(&world, &options).await.has_made(&expected),
            "{name}"
        );

        options.bucket = None;
        options.restores_revoked_access = true;
        assert!(
            into_new_cluster(&world, &options)
                .await
                .has_made(&original()),
            "{name}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_state_of_a_bucket_counts_also_if_it_was_renamed_replaced_or_deleted() {
    let denied: Change = |it| it.buckets[0].grants.clear();
    let deleted: Change = |it| _ = it.buckets.remove(0);
    let replaced: Change = |it| it.buckets[0] = bucket(OTHER, "mail", "peer");
    let swapped: Change = |it| {
        it.buckets[0] = bucket(BUCKET, "old", "peer");
        it.buckets.push(bucket(OTHER, "mail", "app"));
    };
    let keyless: Change = |it| _ = it.keys.remove(0);
    let vanished: Change = |it| {
        it.keys.remove(0);
        it.buckets.remove(0);
    };
    let unchanged: Change = |_| {};
    for (at, (later, keys, grants)) in [
        ([denied, deleted], 2, 0),
        ([unchanged, deleted], 2, 1),
        ([denied, unchanged], 2, 1),
        ([unchanged, denied], 2, 0),
        ([unchanged, replaced], 2, 0),
        ([unchanged, swapped], 2, 0),
        ([unchanged, vanished], 1, 0),
        ([keyless, deleted], 2, 1),
    ]
    .into_iter()
    .enumerate()
    {
        let (world, time) = backed_up(original()).await;
        for change in later {
            show(&world.cluster, changed(change));
            world.create().await.unwrap();
        }
        let asked = into_new_cluster(&world, &options(None, time)).await;
        let made = (asked.created_keys.len(), asked.configured[0].grants.len());
        assert_eq!(made, (keys, grants), "row {at}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_earlier_backup_revokes_nothing() {
    let (world, _) = backed_up(Catalog::default()).await;
    show(&world.cluster, original());
    let time = world.create().await.unwrap().time;
    assert!(
        into_new_cluster(&world, &options(None, time))
            .await
            .has_made(&original())
    );
}

#[tokio::test(start_paused = true)]
async fn a_continuous_backup_records_each_change_of_keys_and_settings() {
    let settings: [(&str, Change); 4] = [
        ("alias", |it| it.buckets[0].aliases.push("post".to_owned())),
        ("quota", |it| it.buckets[0].quotas.items_max = Some(1)),
        ("limit", |it| {
            it.keys[0].limits.stored_bytes = 1.try_into().ok();
        }),
        ("clock", |it| it.issued_ahead_ms = Some(7)),
    ];
    for (name, change) in REVOCATIONS.into_iter().chain(settings) {
        let mut world = World::new(1);
        world.options.has_plaintext_secrets = true;
        show(&world.cluster, original());
        let meanwhile = async {
            sleep(Duration::from_millis(2500)).await;
            show(&world.cluster, changed(change));
        };
        tokio::join!(world.ship(5), meanwhile).0.unwrap();
        assert!(newest_catalog(&world).await == changed(change), "{name}");
    }
}

async fn newest_catalog(world: &World) -> Catalog {
    let newest = world
        .repository
        .manifests()
        .try_next()
        .await
        .unwrap()
        .unwrap();
    let name = Name::Catalog(newest.run, newest.contents);
    world.repository.get(name).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_damaged_or_lost_manifest_hides_no_revocation_that_another_shows() {
    let (world, time) = backed_up(original()).await;
    let revoked = changed(REVOCATIONS[0].1);
    let meanwhile = async {
        sleep(Duration::from_millis(2500)).await;
        show(&world.cluster, revoked.clone());
    };
    tokio::join!(ship_changes(&world, 7), meanwhile);

    let newest = world
        .repository
        .manifests()
        .try_next()
        .await
        .unwrap()
        .unwrap();
    let path = Name::Manifest(newest).to_string().into();
    let options = options(None, time);
    world.store.put(&path, "damaged".into()).await.unwrap();
    assert!(into_new_cluster(&world, &options).await.has_made(&revoked));
    world.store.delete(&path).await.unwrap();
    assert!(into_new_cluster(&world, &options).await.has_made(&revoked));
}

#[tokio::test(start_paused = true)]
async fn a_backup_of_some_buckets_has_only_the_secrets_that_they_need() {
    let catalog = changed(|it| {
        it.keys.extend(["namer", "unused"].map(access_key));
        it.buckets[0].local_aliases = vec![("namer".to_owned(), "mine".to_owned())];
    });
    let (mut world, _) = backed_up(catalog).await;
    for (buckets, secrets) in [
        (vec![], vec!["app", "peer", "namer", "unused"]),
        (vec!["mail"], vec!["app", "namer"]),
        (vec!["twin"], vec!["peer"]),
        (vec!["twin", "mail"], vec!["app", "peer", "namer"]),
    ] {
        world.options.buckets = buckets.iter().map(ToString::to_string).collect();
        world.create().await.unwrap();
        let mut held = newest_catalog(&world).await;
        assert_eq!((held.keys.len(), held.buckets.len()), (4, 2));
        held.keys.retain(|key| key.secret.is_some());
        assert!(
            held.keys.iter().map(|key| &key.id).eq(&secrets),
            "{buckets:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_bucket_that_was_never_in_use_gets_settings_or_loses_items_unasked() {
    use RestoreMode::{Exact, Missing};
    let successor = original().buckets[0].successors().next().unwrap();
    let nameless = |id| BucketEntry {
        aliases: Vec::new(),
        ..BucketEntry::new(id, String::new())
    };
    let local = |id| BucketEntry {
        local_aliases: vec![("app".to_owned(), "mine".to_owned())],
        ..nameless(id)
    };
    let granted = |id| BucketEntry {
        grants: vec![grant("peer")],
        ..nameless(id)
    };
    let imported = |entry| BucketEntry {
        is_imported: true,
        ..entry
    };
    let named = |id, name: &str| BucketEntry::new(id, name.to_owned());
    let mail = || bucket(BUCKET, "mail", "app");

    // The bucket in the backup, those of the cluster, the write, and whether settings follow.
    let rows = [
        (
            mail(),
            vec![named(BUCKET, "mail")],
            (BUCKET, Missing),
            false,
        ),
        (mail(), vec![named(BUCKET, "new")], (BUCKET, Missing), false),
        (
            mail(),
            vec![named(BUCKET, "new"), named(OTHER, "mail")],
            (BUCKET, Missing),
            false,
        ),
        (mail(), vec![local(BUCKET)], (BUCKET, Missing), false),
        (mail(), vec![local(successor)], (successor, Missing), false),
        (mail(), vec![nameless(BUCKET)], (BUCKET, Missing), true),
        (mail(), vec![nameless(successor)], (successor, Exact), true),
        (mail(), vec![granted(successor)], (successor, Missing), true),
        (mail(), vec![nameless(OTHER)], (BUCKET, Missing), true),
        (
            mail(),
            vec![named(successor, "new")],
            (BUCKET, Missing),
            true,
        ),
        (local(BUCKET), vec![local(BUCKET)], (BUCKET, Missing), false),
        (
            local(BUCKET),
            vec![nameless(BUCKET)],
            (BUCKET, Missing),
            true,
        ),
        (
            granted(BUCKET),
            vec![nameless(BUCKET)],
            (BUCKET, Missing),
            false,
        ),
        (
            imported(mail()),
            vec![imported(nameless(BUCKET))],
            (BUCKET, Missing),
            false,
        ),
    ];
    for (at, (source, buckets, write, is_configured)) in rows.into_iter().enumerate() {
        let (world, time) = backed_up(changed(|it| it.buckets = vec![source])).await;
        let options = options(Some(&BUCKET.to_string()), time);
        for is_same_cluster in [true, false] {
            let destination = Destination {
                is_same_cluster,
                present: Catalog {
                    buckets: buckets.clone(),
                    ..Catalog::default()
                },
                ..Destination::default()
            };
            let asked = destination.restore(&world, &options).await.unwrap();
            assert_eq!(asked.writes, [write], "row {at}");
            assert_eq!(
                asked.configured.len(),
                usize::from(is_configured),
                "row {at}"
            );
            let has_left_keys = asked.created_keys.is_empty() && asked.restricted_keys.is_empty();
            assert_eq!(has_left_keys, is_same_cluster || !is_configured, "row {at}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_gets_its_name_and_no_access_and_replaces_no_bucket() {
    let catalog = changed(|it| {
        it.buckets[0].local_aliases = vec![("app".to_owned(), "mine".to_owned())];
        it.buckets[0].is_imported = true;
    });
    let (world, time) = backed_up(catalog).await;
    let into = |name: &str| RestoreOptions {
        into: Some(name.parse().unwrap()),
        ..options(Some("mail"), time)
    };
    let id = BucketEntry::new(BUCKET, "copy".to_owned())
        .successors()
        .next()
        .unwrap();
    for destination in [
        Destination::default(),
        Destination::same_cluster(original()),
        Destination::same_cluster(changed(|it| it.buckets[0].aliases.clear())),
    ] {
        let asked = destination.restore(&world, &into("copy")).await.unwrap();
        assert_eq!(
            asked.steps,
            ["create bucket", "write", "origin", "configure"]
        );
        assert_eq!(asked.writes, [(id, RestoreMode::Missing)]);
        assert!(asked.configured == [BucketEntry::new(id, "copy".to_owned())]);
    }
    for taken in ["mail", "twin"] {
        let refused = Destination::same_cluster(original())
            .restore(&world, &into(taken))
            .await;
        assert!(matches!(refused, Err(BackupError::NameTaken(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_bucket_that_is_given_by_its_id_is_not_written_into_a_namesake() {
    let (world, time) = backed_up(original()).await;
    let by_id = options(Some(&BUCKET.to_string()), time);
    let named_alike = |id| Destination::same_cluster(changed(|it| it.buckets[0].id = id));

    let refused = named_alike(BucketId([0xee; 32]))
        .restore(&world, &by_id)
        .await;
    let message = refused.err().unwrap().to_string();
    assert!(message.contains("now belongs to another one"), "{message}");

    let successor = original().buckets[0].successors().next().unwrap();
    let asked = named_alike(successor)
        .restore(&world, &by_id)
        .await
        .unwrap();
    assert_eq!(asked.writes, [(successor, RestoreMode::Missing)]);
}

#[tokio::test(start_paused = true)]
async fn a_deleted_bucket_returns_under_a_new_id_with_the_grants_that_it_had_last() {
    let (world, time) = backed_up(changed(|it| it.buckets[0].is_imported = true)).await;
    let id = original().buckets[0].successors().next().unwrap();
    let narrowed = GrantEntry {
        write_prefix: prefix("a"),
        ..grant("app")
    };
    for (former_grants, restores_revoked_access, grants) in [
        (None, false, vec![grant("app")]),
        (Some(vec![]), false, vec![]),
        (Some(vec![]), true, vec![grant("app")]),
        (
            Some(vec![grant("peer"), narrowed.clone()]),
            false,
            vec![narrowed],
        ),
    ] {
        let destination = Destination {
            former_grants,
            deleted_bucket: Some(BUCKET),
            ..Destination::same_cluster(changed(|it| _ = it.buckets.remove(0)))
        };
        let options = RestoreOptions {
            restores_revoked_access,
            skips_damaged: false,
            ..options(Some("mail"), time)
        };
        let asked = destination.restore(&world, &options).await.unwrap();
        assert!(
            asked.configured
                == [BucketEntry {
                    grants,
                    ..bucket(id, "mail", "app")
                }]
        );
        assert_eq!(asked.origins, [(id, BUCKET)]);
    }
}

#[tokio::test(start_paused = true)]
async fn keys_are_created_only_if_they_never_were_there_and_all_are_restricted_first() {
    let (world, time) = backed_up(changed(|it| {
        it.buckets.truncate(1);
        it.keys.extend(["deleted", "secretless"].map(access_key));
        it.keys[3].secret = None;
    }))
    .await;
    for restores_revoked_access in [false, true] {
        let destination = Destination {
            present: Catalog {
                keys: vec![access_key("peer")],
                ..Catalog::default()
            },
            deleted_keys: vec!["deleted".to_owned()],
            ..Destination::default()
        };
        let options = RestoreOptions {
            restores_revoked_access,
            skips_damaged: false,
            ..options(None, time)
        };
        let mut asked = destination.restore(&world, &options).await.unwrap();
        assert!(asked.created_keys == original().keys[..1]);
        assert_eq!(asked.restricted_keys.len(), 4);
        asked.steps.dedup();
        let steps = [
            "create key",
            "restrict key",
            "create bucket",
            "write",
            "origin",
            "configure",
        ];
        assert_eq!(asked.steps, steps);

        let same = Destination::same_cluster(Catalog::default());
        let refused = same.restore(&world, &options).await;
        assert!(matches!(refused, Err(BackupError::NotEmpty(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_bucket_gets_an_origin_only_if_it_is_another_one_and_has_all_partitions() {
    let (world, time) = backed_up(original()).await;
    let partition = key(0, 0).0;
    for (is_same_cluster, id, partitions, kept, adopts) in [
        (false, BUCKET, PartitionFilter::All, 0, true),
        (true, OTHER, PartitionFilter::All, 0, true),
        (true, BUCKET, PartitionFilter::All, 0, false),
        (false, BUCKET, PartitionFilter::All, 1, true),
        (
            false,
            BUCKET,
            PartitionFilter::One(partition.clone()),
            0,
            false,
        ),
        (false, BUCKET, PartitionFilter::Prefix(partition), 0, false),
    ] {
        let destination = Destination {
            is_same_cluster,
            present: changed(|it| it.buckets[0].id = id),
            kept,
            ..Destination::default()
        };
        let options = RestoreOptions {
            partitions,
            ..options(Some("mail"), time)
        };
        let asked = destination.restore(&world, &options).await.unwrap();
        assert_eq!(
            asked.origins,
            Vec::from_iter(adopts.then_some((id, BUCKET)))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_means_the_bucket_that_had_it_in_the_backup_or_else_the_one_that_has_it_now() {
    let (world, time) =
        backed_up(changed(|it| it.buckets[0].aliases.push("post".to_owned()))).await;
    let present = changed(|it| {
        it.buckets[0].aliases = vec!["mail".to_owned(), "new".to_owned()];
        it.buckets[1].aliases = vec!["post".to_owned()];
    });
    // The bucket that is written, and the one in the backup if that is another.
    for (name, id, source) in [
        ("mail", BUCKET, None),
        ("new", BUCKET, None),
        ("twin", TWIN, None),
        ("post", TWIN, Some(BUCKET)),
    ] {
        let destination = Destination::same_cluster(present.clone());
        let asked = destination
            .restore(&world, &options(Some(name), time))
            .await
            .unwrap();
        assert_eq!(asked.writes, [(id, RestoreMode::Missing)], "{name}");
        assert_eq!(
            asked.origins.first().map(|origin| origin.1),
            source,
            "{name}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn neither_an_old_manifest_under_a_new_name_nor_a_lost_catalog_hides_a_revocation() {
    let (world, time) = backed_up(original()).await;
    let revoked = changed(REVOCATIONS[0].1);
    world.create().await.unwrap();
    show(&world.cluster, revoked.clone());
    for _ in 0..2 {
        world.create().await.unwrap();
    }
    let all: Vec<Manifest> = world.repository.manifests().try_collect().await.unwrap();
    let options = options(None, time);

    let catalog = Name::Catalog(all[0].run, all[0].contents);
    world.repository.delete(&[catalog]).await.unwrap();
    assert!(into_new_cluster(&world, &options).await.has_made(&revoked));

    let now = BackupTime::now();
    let forged = Manifest {
        complete_until: now,
        time: now,
        ..all[2]
    };
    let [from, to] = [all[2], forged].map(|it| Name::Manifest(it).to_string().into());
    world.store.copy(&from, &to).await.unwrap();
    assert!(into_new_cluster(&world, &options).await.has_made(&revoked));
}

#[tokio::test(start_paused = true)]
async fn credentials_are_revoked_up_to_the_later_time_of_the_chosen_and_the_newest_backup() {
    for (chosen_ms, newest_ms) in [(Some(9), None), (Some(9), Some(1)), (Some(1), Some(9))] {
        let (world, time) = backed_up(changed(|it| it.issued_ahead_ms = chosen_ms)).await;
        show(&world.cluster, changed(|it| it.issued_ahead_ms = newest_ms));
        world.create().await.unwrap();
        for bucket in [None, Some("mail")] {
            let asked = into_new_cluster(&world, &options(bucket, time)).await;
            assert_eq!(asked.issued_ahead_ms, Some(9));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_of_everything_that_is_run_again_gives_the_same_settings_and_no_revoked_one() {
    let settings: Change = |it| {
        it.buckets[0].is_imported = true;
        it.buckets[0].quotas.bytes_max = Some(7);
        it.buckets[1].local_aliases = vec![("app".to_owned(), "theirs".to_owned())];
    };
    let (world, time) = backed_up(changed(settings)).await;
    let mut later = changed(settings);
    later.buckets[1].grants.clear();
    later.keys[1].expires_ms = Some(5);
    show(&world.cluster, later.clone());
    world.create().await.unwrap();
    let options = options(None, time);
    assert!(into_new_cluster(&world, &options).await.has_made(&later));

    let destination = Destination {
        present: changed(settings),
        ..Destination::default()
    };
    let asked = destination.restore(&world, &options).await.unwrap();
    assert!(asked.created_keys.is_empty() && asked.restricted_keys == later.keys);
    assert!(asked.configured == later.buckets);
}

#[tokio::test(start_paused = true)]
async fn a_bucket_brings_the_keys_that_have_a_grant_on_it_or_a_name_for_it_and_no_other() {
    let (world, time) = backed_up(changed(|it| {
        it.keys.push(access_key("namer"));
        it.buckets[1].local_aliases = vec![("namer".to_owned(), "mine".to_owned())];
    }))
    .await;
    for (name, keys) in [("mail", vec!["app"]), ("twin", vec!["peer", "namer"])] {
        let asked = into_new_cluster(&world, &options(Some(name), time)).await;
        assert!(asked.created_keys.iter().map(|key| &key.id).eq(&keys));
        assert!(asked.restricted_keys == asked.created_keys);
    }
}
