//! Tests of the node's side of backups, on in-memory engines: unusual requests, unusual buckets,
//! and which node ships the backup.

use super::world::recipient;
use crate::catalog::{BucketEntry, GrantEntry, KeyEntry};
use crate::cluster::request::{Keys, Request};
use crate::record::{Record, RecordValue, encode};
use crate::repository::names::RunId;
use crate::{
    BackupError, BackupOptions, BackupRequest, BackupService, BackupStatus, ChangedItem, Cluster,
    ClusterAccess, ContinuousBackup, DirectoryId, Meter, PartitionFilter, Repository,
    RepositoryLocation, Restore, RestoreCounts, RestoreMode, RestoreOptions,
};
use futures_util::future::join_all;
use std::time::Duration;
use troupe_base::clock::wall_now;
use troupe_base::ids::{BucketId, PartitionKey, SortKey};
use troupe_base::job::Progress;
use troupe_causality::{Context, MarkerKeys, Value};
use troupe_control::{Command, ControlError, Limits, Permissions, Quotas};
use troupe_data_plane::{BackupHistory, ClusterHistory};
use troupe_in_memory_cluster::{BUCKET, Node, until, with_nodes};

pub(super) fn service(node: &Node) -> BackupService {
    BackupService {
        node: node.id,
        replicas: node.replicas.clone(),
        control: node.control.clone(),
    }
}

pub(super) async fn create_mail(node: &Node) {
    let command = Command::CreateBucket {
        id: BUCKET,
        global_alias: "mail".parse().ok(),
        local_alias: None,
    };
    node.control.change(command).await.unwrap();
}

fn access_key() -> KeyEntry {
    KeyEntry {
        id: "application".to_owned(),
        name: "app".to_owned(),
        secret: Some("the-secret-of-the-key".to_owned()),
        expires_ms: None,
        may_create_buckets: false,
        is_imported: false,
        limits: Limits::default(),
    }
}

fn write(sort_keys: &[&str], is_dry_run: bool) -> Request {
    let record = |key: &&str| Record {
        partition: PartitionKey::new("pk").unwrap(),
        sort_key: SortKey::new(key).unwrap(),
        values: vec![Some(RecordValue {
            bytes: b"restored".to_vec(),
            expires_ms: None,
        })],
    };
    Request::Write {
        bucket: BUCKET,
        mode: RestoreMode::Replace,
        is_dry_run,
        records: sort_keys.iter().map(record).collect(),
    }
}

fn restrict(newest_backup_ms: u64, issued_ahead_ms: Option<u64>) -> Request {
    Request::RestrictKey {
        key: access_key(),
        newest_backup_ms,
        issued_ahead_ms,
    }
}

#[test]
fn a_token_for_backups_writes_nothing_and_the_audit_log_has_all_that_reads_or_writes_data() {
    let bucket = BUCKET;
    let entry = || BucketEntry::new(bucket, "mail".to_owned());
    let history = BackupHistory {
        bucket,
        marker_keys: MarkerKeys::default(),
        history: ClusterHistory::default(),
    };
    // Each with whether it writes, and whether it changes settings.
    for (request, is_write, is_setting) in [
        (Request::Describe { with_secrets: true }, false, false),
        (
            Request::Describe {
                with_secrets: false,
            },
            false,
            false,
        ),
        (
            Request::Partitions {
                bucket,
                prefix: String::new(),
                after: None,
            },
            false,
            false,
        ),
        (
            Request::Items {
                bucket,
                reads: Vec::new(),
            },
            false,
            false,
        ),
        (
            Request::Changes {
                bucket,
                positions: Vec::new(),
            },
            false,
            false,
        ),
        (Request::FormerGrants(entry()), false, false),
        (Request::Denied(entry(), None), false, false),
        (Request::DeletedKeys, false, false),
        (write(&[], true), false, false),
        (write(&[], false), true, false),
        (Request::SetOrigin(bucket, history), true, false),
        (Request::CreateBucket(bucket), true, true),
        (Request::CreateKey(access_key()), true, true),
        (restrict(0, None), true, true),
        (Request::Configure(entry()), true, true),
    ] {
        let has_secrets = matches!(request, Request::Describe { with_secrets: true });
        let request = BackupRequest(request);
        let summary = request.summary().unwrap();
        assert_eq!(request.is_write(), is_write, "{summary}");
        assert_eq!(
            request.has_changed_settings(&encode(&true)),
            is_setting,
            "{summary}"
        );
        assert_eq!(summary.contains("secret"), has_secrets, "{summary}");
    }
}

#[test]
fn a_node_restores_only_sorted_records_and_only_into_an_open_bucket() {
    with_nodes(1, 1, async |cluster| {
        let node = &cluster.nodes[0];
        let service = service(node);
        let refusal = async |request| Cluster(&service).ask::<()>(request).await.unwrap_err();
        assert!(matches!(
            refusal(write(&["a"], false)).await,
            BackupError::NoSuchBucket(_)
        ));

        create_mail(node).await;
        for keys in [["b", "a"], ["a", "a"]] {
            assert!(matches!(
                refusal(write(&keys, false)).await,
                BackupError::Protocol
            ));
        }
        node.control
            .change(Command::CloseBucket { id: BUCKET })
            .await
            .unwrap();
        assert!(matches!(
            refusal(write(&["a"], false)).await,
            BackupError::NoSuchBucket(_)
        ));
        assert!(cluster.values(0, "a").await.unwrap().is_empty());
    });
}

#[test]
fn a_restore_changes_no_prefix_of_a_permission_that_a_key_holds() {
    with_nodes(1, 1, async |cluster| {
        let node = &cluster.nodes[0];
        let service = service(node);
        let ask = async |request| Cluster(&service).ask::<bool>(request).await.unwrap();
        create_mail(node).await;
        ask(Request::CreateKey(access_key())).await;

        let held = PartitionKey::new("ann/").ok();
        for prefix in [held.clone(), None, PartitionKey::new("bob/").ok()] {
            let grant = GrantEntry {
                key: access_key().id,
                permissions: Permissions {
                    owner: false,
                    ..Permissions::ALL
                },
                read_prefix: prefix.clone(),
                write_prefix: prefix,
            };
            ask(Request::Configure(BucketEntry {
                grants: vec![grant],
                ..BucketEntry::new(BUCKET, "mail".to_owned())
            }))
            .await;

            let control = node.control.snapshot();
            let prefixes = control.key(&access_key().id).unwrap().prefixes(BUCKET);
            assert_eq!((&prefixes.read, &prefixes.write), (&held, &held));
        }
    });
}

/// The state of an item, in a backup or in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Absent,
    Deleted,
    Expired,
    Holds(&'static str),
}

impl State {
    fn values(self, expired_ms: u64) -> Vec<Option<RecordValue>> {
        let value = |text: &str, expires_ms| RecordValue {
            bytes: text.into(),
            expires_ms,
        };
        match self {
            State::Absent => Vec::new(),
            State::Deleted => vec![None],
            State::Expired => vec![Some(value("expired", Some(expired_ms)))],
            State::Holds(text) => vec![Some(value(text, None))],
        }
    }

    fn text(self) -> Option<&'static str> {
        match self {
            State::Holds(text) => Some(text),
            State::Absent | State::Deleted | State::Expired => None,
        }
    }
}

#[test]
fn each_mode_adds_overwrites_and_deletes_only_what_it_promises() {
    use RestoreMode::{Exact, Missing, Replace};
    use State::{Absent, Deleted, Expired, Holds};
    let states = [Absent, Deleted, Expired, Holds("one"), Holds("two")];
    let pairs = states.map(|a| states.map(|b| (a, b))).concat();

    with_nodes(1, 1, async |cluster| {
        create_mail(&cluster.nodes[0]).await;
        let service = service(&cluster.nodes[0]);
        let restore = async |mode, key: &str, values| {
            let request = Request::Write {
                bucket: BUCKET,
                mode,
                is_dry_run: false,
                records: vec![Record {
                    partition: PartitionKey::new("pk").unwrap(),
                    sort_key: SortKey::new(key).unwrap(),
                    values,
                }],
            };
            let answer: (RestoreCounts, Vec<ChangedItem>) =
                Cluster(&service).ask(request).await.unwrap();
            answer.0
        };

        for mode in [Missing, Replace, Exact] {
            let key = |saved, live| format!("{mode:?} of {saved:?} over {live:?}");
            let expired_ms = wall_now().0 + 10_000;
            for &(saved, live) in pairs.iter().filter(|(_, live)| *live != Absent) {
                let key = key(saved, live);
                if live == Deleted {
                    restore(Exact, &key, Holds("one").values(expired_ms)).await;
                }
                restore(Exact, &key, live.values(expired_ms)).await;
            }
            tokio::time::sleep(Duration::from_secs(20)).await;

            for &(saved, live) in &pairs {
                let key = key(saved, live);
                let counts = restore(mode, &key, saved.values(expired_ms)).await;
                let before = live.text();
                let after = match mode {
                    Missing => before.or(saved.text()),
                    Replace => saved.text().or(before),
                    Exact => saved.text(),
                };

                let item = cluster.item(0, &key).await.unwrap();
                let values = item.values();
                let held: Vec<_> = values.into_iter().filter_map(Value::bytes).collect();
                assert_eq!(held, after.map(str::as_bytes).as_slice(), "{key}");

                let expected = match (before, after) {
                    _ if before == after => (0, 0, 0),
                    (None, _) => (1, 0, 0),
                    (_, Some(_)) => (0, 1, 0),
                    (_, None) => (0, 0, 1),
                };
                let reported = (counts.added, counts.changed, counts.deleted);
                assert_eq!(reported, expected, "{key}");
            }
        }
    });
}

#[test]
fn a_restored_key_refuses_credentials_up_to_the_latest_time_that_any_clock_has_shown() {
    with_nodes(1, 1, async |cluster| {
        let service = service(&cluster.nodes[0]);
        let ask = async |request| Cluster(&service).ask::<bool>(request).await.unwrap();
        assert!(!ask(restrict(0, None)).await && ask(Request::CreateKey(access_key())).await);

        let day_ms = 86_400_000;
        let now_ms = wall_now().0;
        for (request, up_to_ms) in [
            (restrict(0, None), now_ms),
            (restrict(0, Some(now_ms + day_ms)), now_ms + day_ms),
            (restrict(now_ms + 2 * day_ms, None), now_ms + 2 * day_ms),
        ] {
            assert!(ask(request).await);
            let control = service.control.snapshot();
            let key = control.key("application").unwrap();
            assert!(control.all_revoked_up_to_ms(key, wall_now()) >= Some(up_to_ms));
        }
    });
}

#[test]
fn a_note_is_read_through_another_node_although_its_own_is_away() {
    with_nodes(3, 3, async |cluster| {
        let [first, second] = [0, 1].map(|at| service(&cluster.nodes[at]));
        let run = RunId(1);
        for number in [1, 2] {
            assert!(
                Cluster(&first)
                    .ask::<bool>(Request::RecordSequenceNumber { run, number })
                    .await
                    .unwrap()
            );
        }
        cluster.sever(0);
        for (run, recorded) in [(run, 2), (RunId(2), 0)] {
            let answer: Option<u64> = Cluster(&second)
                .ask(Request::RecordedSequenceNumber(run))
                .await
                .unwrap();
            assert_eq!(answer, Some(recorded));
        }
        let note = Cluster(&first).ask::<bool>(Request::RecordSequenceNumber { run, number: 3 });
        assert!(!matches!(note.await, Ok(true)));
    });
}

#[test]
fn a_copy_whose_restore_was_interrupted_keeps_nothing_of_another_time_or_selection() {
    with_nodes(1, 1, async |cluster| {
        let node = &cluster.nodes[0];
        let service = service(node);
        let folder = tempfile::tempdir().unwrap();
        let location = RepositoryLocation::Folder(folder.path().to_owned());
        let repository = Repository::open_or_create(&location, None).unwrap();
        let meter = Meter::default();
        create_mail(node).await;
        cluster
            .write(0, "a", Context::default(), "backed up")
            .await
            .unwrap();
        crate::create(
            Cluster(&service),
            &repository,
            &BackupOptions::default(),
            &meter,
        )
        .await
        .unwrap();

        let copy = BucketEntry::new(BUCKET, "copy".to_owned())
            .successors()
            .next()
            .unwrap();
        let mut left = write(&["a", "b"], false);
        if let Request::Write { bucket, .. } = &mut left {
            *bucket = copy;
        }
        for request in [Request::CreateBucket(copy), left] {
            service.call(&BackupRequest(request)).await.unwrap();
        }

        let options = RestoreOptions {
            bucket: Some("mail".to_owned()),
            partitions: PartitionFilter::All,
            into: "copy".parse().ok(),
            at: None,
            mode: Some(RestoreMode::Missing),
            restores_revoked_access: false,
            restores_expiring_and_jobs: false,
            skips_damaged: false,
        };
        let of_another_user = RestoreOptions {
            partitions: PartitionFilter::One(PartitionKey::new("another").unwrap()),
            ..options.clone()
        };
        let plan = Restore::plan(Cluster(&service), &repository, &of_another_user, &meter);
        let refusal = plan.await.err().unwrap().to_string();
        assert!(refusal.contains("has left other partitions"), "{refusal}");

        let plan = Restore::plan(Cluster(&service), &repository, &options, &meter);
        let buckets = plan.await.unwrap().apply().await.unwrap().buckets;
        assert_eq!((buckets[0].items.changed, buckets[0].items.deleted), (1, 1));
        assert_eq!(
            node.control.snapshot().resolve_global("copy").unwrap().id,
            copy
        );
    });
}

#[test]
fn a_denial_on_a_restored_bucket_outlasts_its_renaming_and_another_restore() {
    with_nodes(1, 1, async |cluster| {
        let node = &cluster.nodes[0];
        let service = service(node);
        let change = async |command| node.control.change(command).await.unwrap();
        let folder = tempfile::tempdir().unwrap();
        let location = RepositoryLocation::Folder(folder.path().to_owned());
        let repository = Repository::open_or_create(&location, None).unwrap();
        let meter = Meter::default();

        create_mail(node).await;
        let create_key = BackupRequest(Request::CreateKey(access_key()));
        service.call(&create_key).await.unwrap();
        let key = access_key().id.parse().unwrap();
        change(Command::Allow {
            key,
            id: BUCKET,
            permissions: Permissions::ALL,
        })
        .await;
        let options = BackupOptions::default();
        let backup = crate::create(Cluster(&service), &repository, &options, &meter);
        backup.await.unwrap();

        let options = RestoreOptions {
            bucket: Some("mail".to_owned()),
            partitions: PartitionFilter::All,
            into: None,
            at: None,
            mode: Some(RestoreMode::Missing),
            restores_revoked_access: false,
            restores_expiring_and_jobs: false,
            skips_damaged: false,
        };
        let restore = async || {
            let plan = Restore::plan(Cluster(&service), &repository, &options, &meter);
            plan.await.unwrap().apply().await.unwrap();
            node.control.snapshot().resolve_global("mail").unwrap().id
        };
        change(Command::DeleteBucket {
            id: BUCKET,
            closed: None,
        })
        .await;
        let id = restore().await;

        let only_read = Permissions {
            read: true,
            ..Permissions::default()
        };
        change(Command::Deny {
            key,
            id,
            permissions: only_read,
        })
        .await;
        let [old, mail] = ["old", "mail"].map(|alias| alias.parse().unwrap());
        change(Command::AddGlobalAlias { id, alias: old }).await;
        change(Command::RemoveGlobalAlias { id, alias: mail }).await;

        let again = restore().await;
        assert_ne!(again, id);
        let control = node.control.snapshot();
        let held = control.key_by_id(key).unwrap().permissions(again);
        assert!(!held.read && held.write);
    });
}

/// Its former name once led the restore into the other bucket, whose items `exact` then deleted.
#[test]
fn a_restore_by_id_finds_a_bucket_whose_only_global_name_has_gone_to_another() {
    with_nodes(1, 1, async |cluster| {
        let node = &cluster.nodes[0];
        let service = service(node);
        let change = async |command| node.control.change(command).await.unwrap();
        let folder = tempfile::tempdir().unwrap();
        let location = RepositoryLocation::Folder(folder.path().to_owned());
        let repository = Repository::open_or_create(&location, None).unwrap();
        let meter = Meter::default();

        create_mail(node).await;
        let create_key = BackupRequest(Request::CreateKey(access_key()));
        service.call(&create_key).await.unwrap();
        let options = BackupOptions::default();
        let backup = crate::create(Cluster(&service), &repository, &options, &meter);
        backup.await.unwrap();

        let id = BUCKET;
        let key = access_key().id.parse().unwrap();
        let alias = || "mail".parse().unwrap();
        change(Command::AddLocalAlias {
            id,
            key,
            alias: alias(),
        })
        .await;
        change(Command::RemoveGlobalAlias { id, alias: alias() }).await;
        change(Command::CreateBucket {
            id: BucketId([2; 32]),
            global_alias: Some(alias()),
            local_alias: None,
        })
        .await;

        let options = RestoreOptions {
            bucket: Some(id.to_string()),
            partitions: PartitionFilter::All,
            into: None,
            at: None,
            mode: Some(RestoreMode::Exact),
            restores_revoked_access: false,
            restores_expiring_and_jobs: false,
            skips_damaged: false,
        };
        let plan = Restore::plan(Cluster(&service), &repository, &options, &meter);
        let plan = plan.await.unwrap();
        assert_eq!(plan.report().buckets[0].name, id.to_string());
    });
}

#[test]
fn one_node_ships_and_another_takes_over_when_that_is_cut_off() {
    with_nodes(3, 3, async |cluster| {
        create_mail(&cluster.nodes[0]).await;
        let folder = tempfile::tempdir().unwrap();
        let location = RepositoryLocation::Folder(folder.path().to_owned());
        let repository = Repository::open_or_create(&location, None).unwrap();
        let first = service(&cluster.nodes[0]);
        crate::create(
            Cluster(&first),
            &repository,
            &BackupOptions::default(),
            &Meter::default(),
        )
        .await
        .unwrap();

        // The first node was killed while it scanned.
        let run = DirectoryId::of(folder.path()).new_run();
        let left = [first.node.to_string(), "scan".to_owned()]
            .map(|purpose| folder.path().join(format!("lease-{run}-{purpose}")));
        left.iter()
            .for_each(|path| std::fs::write(path, "").unwrap());

        let statuses = [(); 3].map(|()| Progress::new(BackupStatus::starting()));
        let runs = cluster.nodes.iter().zip(&statuses).map(|(node, status)| {
            let backup = ContinuousBackup {
                service: service(node),
                directory: DirectoryId::of(folder.path()),
                location: location.clone(),
                recipient: None,
                options: BackupOptions::default(),
                interval: Duration::from_secs(5),
                status: status.clone(),
            };
            backup.run()
        });

        // The one of `nodes` that they all take for the shipper, once it has made a backup.
        let shipper = |nodes: &[usize]| {
            nodes.iter().copied().find(|at| {
                let id = Some(cluster.nodes[*at].id);
                let status = statuses[*at].get();
                let is_agreed = nodes
                    .iter()
                    .all(|other| statuses[*other].get().shipper == id);
                is_agreed && status.lag().is_some() && status.failure.is_none()
            })
        };
        let scenario = async {
            until(|| shipper(&[0, 1, 2]).is_some()).await;
            let first = shipper(&[0, 1, 2]).unwrap();
            assert!(left.iter().all(|path| !path.exists()));
            cluster.sever(first);
            until(|| shipper(&[(first + 1) % 3, (first + 2) % 3]).is_some()).await;
        };
        tokio::select! {
            _ = join_all(runs) => panic!("they run for ever"),
            () = scenario => {}
        }
    });
}

#[test]
fn a_node_ships_with_its_settings_and_reports_a_repository_that_refuses_them() {
    with_nodes(1, 1, async |cluster| {
        let node = &cluster.nodes[0];
        create_mail(node).await;
        let folder = tempfile::tempdir().unwrap();
        let location = RepositoryLocation::Folder(folder.path().join("backups"));
        let first_failure = async |recipient, has_plaintext_secrets| {
            let status = Progress::new(BackupStatus::starting());
            let backup = ContinuousBackup {
                service: service(node),
                directory: DirectoryId::of(folder.path()),
                location: location.clone(),
                recipient,
                options: BackupOptions {
                    has_plaintext_secrets,
                    ..BackupOptions::default()
                },
                interval: Duration::from_secs(5),
                status: status.clone(),
            };
            tokio::select! {
                () = backup.run() => panic!("it runs for ever"),
                () = until(|| status.get().lag().is_some() || status.get().failure.is_some()) => {}
            }
            status.get().failure
        };

        for (recipient, has_plaintext_secrets, expected) in [
            (None, false, (false, false)),
            (None, true, (false, true)),
            (Some(recipient()), false, (true, true)),
        ] {
            assert_eq!(first_failure(recipient, has_plaintext_secrets).await, None);
            let repository = Repository::open(&location, None).await.unwrap();
            let contents = repository.newest_shipped().await.unwrap().unwrap().contents;
            assert_eq!((contents.is_encrypted, contents.has_secrets), expected);
        }

        let refusal = BackupError::WouldBePlaintext.to_string();
        assert_eq!(first_failure(None, true).await, Some(refusal));

        std::fs::rename(folder.path().join("backups"), folder.path().join("away")).unwrap();
        assert!(first_failure(Some(recipient()), false).await.is_some());
        assert!(!folder.path().join("backups").exists());
    });
}

#[test]
fn a_restore_stops_at_a_quota_and_waits_for_a_control_plane_that_is_busy() {
    assert!(matches!(
        ControlError::Busy.into(),
        BackupError::Unavailable(_)
    ));
    assert!(matches!(
        ControlError::NoSuchBucket(BUCKET).into(),
        BackupError::Refused(_)
    ));

    with_nodes(1, 1, async |cluster| {
        let node = &cluster.nodes[0];
        create_mail(node).await;
        cluster
            .write(0, "a", Context::default(), "first")
            .await
            .unwrap();
        let quotas = Quotas {
            bytes_max: None,
            items_max: Some(1),
        };
        node.control
            .change(Command::SetQuotas { id: BUCKET, quotas })
            .await
            .unwrap();
        tokio::time::sleep(Duration::from_secs(10)).await;

        let refused = service(node)
            .call(&BackupRequest(write(&["b"], false)))
            .await;
        assert!(
            matches!(refused, Err(BackupError::Refused(_))),
            "{refused:?}"
        );
    });
}

#[test]
fn an_item_that_is_too_large_for_a_shared_read_is_read_alone() {
    with_nodes(1, 1, async |cluster| {
        for (key, bytes) in [("a", 1), ("b", 300 << 10), ("c", 1)] {
            cluster
                .write(0, key, Context::default(), &"v".repeat(bytes))
                .await
                .unwrap();
        }
        let reads = ["pk", "empty"].map(|key| (PartitionKey::new(key).unwrap(), Keys::After(None)));
        let mut read = String::new();
        let emit = async |record: Record, _| {
            read += record.sort_key.as_str();
            Ok(())
        };
        let service = service(&cluster.nodes[0]);
        Cluster(&service).read(BUCKET, &reads, emit).await.unwrap();
        assert_eq!(read, "abc");
    });
}
