//! Tests of backup runs and restores whose node gives rare responses, and of the conditions that
//! cause a rescan.

use super::clocks::access_key;
use super::model::{BUCKET, Model, key};
use super::repository::{filled, ship_changes};
use super::world::{World, recipient};
use crate::catalog::BucketEntry;
use crate::cluster::request::{Description, ItemsPage, Keys, Request};
use crate::limits::INHERITED_RUNS_MAX;
use crate::record::{decode, encode};
use crate::repository::names::{Backup, Baseline, Name, Scan};
use crate::{
    BackupError, BackupTime, Cluster, PartitionFilter, Restore, RestoreMode, RestoreOptions,
    RestoreTime,
};
use object_store::ObjectStoreExt;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use troupe_base::clock::{WallMs, simulate_clocks};
use troupe_base::format::FormatVersion;
use troupe_base::ids::{BucketId, ClusterId, NodeId};
use troupe_polls::bucket_watch::LoggedChanges;
use troupe_shard::{LogId, LogPosition};

async fn newest(world: &World) -> Backup {
    world.repository.newest_shipped().await.unwrap().unwrap()
}

async fn newest_scan(world: &World) -> Scan {
    newest(world).await.contents.buckets[&BUCKET].clone()
}

/// Changes each description of the cluster, of which it also gets the number.
fn describe(cluster: &Model, change: impl Fn(usize, &mut Description) + 'static) {
    let mut count = 0;
    cluster.intercept(move |request, answer| {
        let Request::Describe { .. } = request else {
            return Ok(answer);
        };
        let mut description = decode(&answer).unwrap();
        change(count, &mut description);
        count += 1;
        Ok(encode(&description))
    });
}

#[tokio::test(start_paused = true)]
async fn no_backup_is_written_after_the_node_has_changed_its_cluster_or_the_time_has_gone_back() {
    let world = filled(1);
    describe(&world.cluster, |count, description| {
        if count > 1 {
            description.cluster = ClusterId([9; 32]);
        }
    });
    let error = world.create().await.unwrap_err().to_string();
    assert!(error.contains("joined another cluster"), "{error}");

    describe(&world.cluster, |_, description| {
        description.now_ms += 60_000;
    });
    let error = world.create().await.unwrap_err().to_string();
    assert!(error.contains("time has moved backwards"), "{error}");
    assert!(world.times().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn every_pause_is_released_and_pauses_that_fail_end_a_single_backup_after_minutes() {
    for failure in ["not granted", "not lasting", "refused"] {
        let world = filled(1);
        let open = Rc::new(Cell::new(0));
        let counted = Rc::clone(&open);
        world.cluster.intercept(move |request, answer| {
            let is_pause = matches!(request, Request::PauseBatches { .. });
            let is_release = matches!(request, Request::Release { .. });
            counted.set(counted.get() + i32::from(is_pause) - i32::from(is_release));
            match failure {
                "not granted" if is_pause => Ok(encode(&false)),
                "not lasting" if is_release => Ok(encode(&false)),
                "refused" if is_pause => Err(BackupError::Protocol),
                _ => Ok(answer),
            }
        });

        let began = Instant::now();
        let error = world.create().await.unwrap_err();
        if failure != "refused" {
            assert!(matches!(error, BackupError::Outpaced(_)), "{error}");
            assert_eq!(began.elapsed().as_secs() / 60, 8);
        }
        assert_eq!((open.get(), world.times().await.len()), (0, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_counts_for_nothing_if_its_replica_was_not_read() {
    let world = filled(1);
    world.ship(1).await.unwrap();
    world.cluster.set(key(0, 0), Some(b"new".to_vec()));

    // The only replica that has logged the write does not answer, and the others lack it.
    let mut is_first = true;
    world
        .cluster
        .intercept(move |request, answer| match request {
            Request::Items { reads, .. } if is_first && matches!(reads[0].1, Keys::Logged(_)) => {
                is_first = false;
                let unread = [NodeId([0; 32])].into();
                Ok(encode(&vec![ItemsPage {
                    items: Vec::new(),
                    is_last: true,
                    unread,
                }]))
            }
            _ => Ok(answer),
        });
    world.ship(1).await.unwrap();
    assert_eq!(world.restored(None).await.unwrap(), world.cluster.items());
}

#[tokio::test(start_paused = true)]
async fn the_position_of_a_replica_is_kept_while_it_is_not_read_or_not_reachable() {
    const SECOND: NodeId = NodeId([1; 32]);
    const LOG: LogId = LogId(u64::MAX);
    let world = filled(1);
    let end_of_log = Rc::new(Cell::new(Some(7)));
    let requested = Rc::new(RefCell::new(Vec::new()));
    let reached = Rc::clone(&end_of_log);
    let recorded = Rc::clone(&requested);

    // The second replica never returns an item. It serves its log while `end_of_log` has a value.
    world
        .cluster
        .intercept(move |request, answer| match request {
            Request::Changes { positions, .. } => {
                let position = positions.iter().find(|position| position.log == LOG);
                recorded
                    .borrow_mut()
                    .push(position.map(|position| position.offset));
                let mut changes: LoggedChanges = decode(&answer).unwrap();
                if let Some(offset) = reached.get() {
                    changes
                        .positions
                        .insert(SECOND, LogPosition { log: LOG, offset });
                }
                Ok(encode(&changes))
            }
            Request::Items { reads, .. } if matches!(reads[0].1, Keys::Logged(_)) => {
                let mut pages: Vec<ItemsPage> = decode(&answer).unwrap();
                pages[0].unread.insert(SECOND);
                Ok(encode(&pages))
            }
            _ => Ok(answer),
        });
    let offsets_of_a_run = async || {
        world.ship(1).await.unwrap();
        let mut offsets = requested.take();
        offsets.dedup();
        offsets
    };
    offsets_of_a_run().await;

    world.cluster.set(key(0, 0), Some(b"new".to_vec()));
    end_of_log.set(Some(8));
    assert_eq!(
        offsets_of_a_run().await,
        [Some(7), None],
        "only the other logs can prove that the run has caught up"
    );

    end_of_log.set(None);
    assert_eq!(offsets_of_a_run().await, [Some(7)]);
    assert_eq!(world.restored(None).await.unwrap(), world.cluster.items());
}

#[tokio::test(start_paused = true)]
async fn the_history_is_read_before_the_last_changes_and_the_time_after_them() {
    let mut world = filled(1);
    world.options.has_plaintext_secrets = true;
    let steps = Rc::new(RefCell::new(Vec::new()));
    let recorded = Rc::clone(&steps);
    world.cluster.intercept(move |request, answer| {
        recorded.borrow_mut().extend(match request {
            Request::History => Some("history"),
            Request::PauseBatches { .. } => Some("hold"),
            Request::Changes { .. } => Some("changes"),
            Request::Release { .. } => Some("release"),
            Request::Now => Some("now"),
            _ => None,
        });
        Ok(answer)
    });

    world.create().await.unwrap();
    let mut steps = steps.take();
    steps.dedup();
    let last = ["history", "changes", "hold", "changes", "release", "now"];
    assert!(steps.ends_with(&last), "{steps:?}");
}

#[tokio::test(start_paused = true)]
async fn a_bucket_is_scanned_again_after_many_runs_and_when_its_changes_outgrow_it() {
    let world = filled(1);
    let mut inherited = Vec::new();
    for round in 0..=INHERITED_RUNS_MAX + 1 {
        world.cluster.set(key(0, 0), Some(vec![round as u8]));
        world.ship(4).await.unwrap();
        inherited.push(newest_scan(&world).await.inherited.len());
    }
    assert_eq!(inherited, [0, 0, 1, 2, 3, 4, 5, 0]);

    // Neither run's changes suffice alone.
    let baseline = newest_scan(&world).await.baseline;
    for is_scanned in [false, true] {
        world.cluster.set(key(0, 0), Some(vec![7; 3000]));
        world.ship(4).await.unwrap();
        assert_eq!(newest_scan(&world).await.baseline != baseline, is_scanned);
        assert_eq!(world.restored(None).await.unwrap(), world.cluster.items());
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_that_is_late_begins_a_new_span() {
    let world = filled(1);
    let stall = async {
        sleep(Duration::from_secs(5)).await;
        world.cluster.stall.set(Duration::from_secs(30));
    };
    tokio::join!(ship_changes(&world, 10), stall);
    let spans = world.repository.spans().await.unwrap();
    let listed: u64 = spans.iter().map(|span| span.backups).sum();
    assert!(spans.len() > 1 && spans[0].backups > 1, "{spans:?}");
    assert_eq!(listed as usize, world.times().await.len());
}

#[tokio::test(start_paused = true)]
async fn a_manifest_is_removed_if_what_it_builds_on_vanishes_while_it_is_written() {
    let world = filled(1);
    let vanish = async {
        // The first note is of the location. With the second, the run has checked its objects.
        while world.cluster.notes.borrow().len() < 2 {
            sleep(Duration::from_millis(1)).await;
        }
        let paths = world.paths().await;
        let catalog = paths.iter().find(|it| it.as_ref().contains("catalog"));
        world.store.delete(catalog.unwrap()).await.unwrap();
    };
    let (created, ()) = tokio::join!(world.create(), vanish);
    assert!(matches!(created, Err(BackupError::Missing(_))));
    assert_eq!(world.verify().await.backups, 0);
}

#[tokio::test(start_paused = true)]
async fn a_prune_beside_a_run_that_omits_a_bucket_keeps_what_the_run_builds_on() {
    let world = filled(1);
    world.cluster.has_twin.set(true);
    let beside = async {
        for second in 0..24 {
            sleep(Duration::from_secs(1)).await;
            world.cluster.set(key(0, second), Some(vec![1]));
            world
                .cluster
                .has_flooded_bucket
                .set((3..16).contains(&second));
        }
    };
    let prune = async {
        for _ in 0..20 {
            sleep(Duration::from_millis(900)).await;
            world.prune(0).await.unwrap();
        }
    };
    tokio::join!(world.ship(20), beside, prune).0.unwrap();
    assert!(world.verify().await.errors.is_empty());
}

fn everything(at: RestoreTime, restores_revoked_access: bool) -> RestoreOptions {
    RestoreOptions {
        bucket: None,
        partitions: PartitionFilter::All,
        into: None,
        at: Some(at),
        mode: Some(RestoreMode::Missing),
        restores_revoked_access,
        restores_expiring_and_jobs: false,
        skips_damaged: false,
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_revokes_credentials_that_only_a_later_backup_knows_to_be_dated_ahead() {
    let world = filled(1);
    world.cluster.keys.borrow_mut().push(access_key("app"));
    let chosen = world.create().await.unwrap().time;
    describe(&world.cluster, |_, it| {
        it.catalog.issued_ahead_ms = Some(77);
    });
    let last = world.create().await.unwrap().time;

    for restores_revoked_access in [false, true] {
        let target = Model::new(0);
        target.intercept(move |request, answer| match request {
            Request::RestrictKey {
                newest_backup_ms,
                issued_ahead_ms,
                ..
            } => {
                assert_eq!((*newest_backup_ms, *issued_ahead_ms), (last.0, Some(77)));
                Err(BackupError::Protocol)
            }
            _ => {
                assert!(!matches!(
                    request,
                    Request::Write {
                        is_dry_run: false,
                        ..
                    }
                ));
                Ok(answer)
            }
        });
        let options = everything(RestoreTime::At(chosen), restores_revoked_access);
        let plan = Restore::plan(Cluster(&target), &world.repository, &options, &world.meter);
        let applied = plan.await.unwrap().apply().await;
        assert!(matches!(applied, Err(BackupError::Protocol)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_span_before_now_chooses_a_backup_and_newer_ones_of_some_buckets_are_announced() {
    let mut world = filled(1);
    let mut times = Vec::new();
    for buckets in [vec![], vec![], vec!["mail".to_owned()]] {
        world.options.buckets = buckets;
        times.push(world.create().await.unwrap().time);
        simulate_clocks(WallMs(BackupTime::now().0 + 100_000));
    }

    for (ago_s, chosen, is_warned) in [(250, 0, false), (150, 1, false), (50, 1, true)] {
        let target = Model::new(0);
        let options = everything(RestoreTime::Ago(Duration::from_secs(ago_s)), false);
        let plan = Restore::plan(Cluster(&target), &world.repository, &options, &world.meter);
        let report = plan.await.unwrap().report().clone();
        assert_eq!(report.time, times[chosen]);
        assert_eq!(
            report.warnings.concat().contains("newer backups"),
            is_warned
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_cannot_read_its_notes_is_no_copy_and_begins_no_repository() {
    let world = filled(1);
    let unknown = |request: &Request, answer| match request {
        Request::RecordedSequenceNumber(_) => Ok(encode(&None::<u64>)),
        _ => Ok(answer),
    };
    world.cluster.intercept(unknown);
    assert!(matches!(
        world.create().await,
        Err(BackupError::Vanished(_))
    ));

    world.cluster.intercept(|_, answer| Ok(answer));
    world.create().await.unwrap();
    world.cluster.intercept(unknown);
    world.create().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_backup_of_an_unknown_bucket_writes_nothing() {
    let mut world = filled(1);
    world.options.buckets = vec!["mail".to_owned(), "typo".to_owned()];
    assert!(matches!(
        world.create().await,
        Err(BackupError::NoSuchBucket(_))
    ));
    assert!(world.paths().await.is_empty() && world.cluster.notes.borrow().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_scan_replaces_a_damaged_baseline_or_list_of_chunks() {
    let world = filled(1);
    // A one-off backup shares its baseline with a continuous one only if it writes no deltas.
    world.cluster.format.set(FormatVersion::FIRST);
    world.ship(1).await.unwrap();
    let id = newest_scan(&world).await.baseline;
    let Baseline { others, .. } = world.repository.get(Name::Items(id)).await.unwrap();
    for id in [id, others[0]] {
        let path = Name::Items(id).to_string().into();
        world.store.put(&path, "damaged".into()).await.unwrap();
        world.create().await.unwrap();
        assert!(world.verify().await.errors.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_chunk_fails_the_restores_that_may_need_it_and_shortens_none() {
    let world = filled(12);
    world.ship(1).await.unwrap();
    let id = newest_scan(&world).await.baseline;
    let Baseline { chunks, .. } = world.repository.get(Name::Items(id)).await.unwrap();
    let lost = Name::Items(chunks[chunks.len() / 2]);
    world.repository.delete(&[lost]).await.unwrap();

    let mut failed = Vec::new();
    for number in 0..12 {
        let partition = key(number, 0).0;
        let mut expected = world.cluster.items();
        expected.retain(|key, _| key.0 == partition);
        match world
            .restore(&Model::new(0), None, PartitionFilter::One(partition))
            .await
        {
            Ok((items, _)) => assert_eq!(items, expected),
            Err(_) => failed.push(number),
        }
    }
    assert!((1..6).contains(&failed.len()), "{failed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_restore_of_everything_refuses_a_cluster_whose_buckets_are_in_the_way() {
    let world = filled(1);
    world.cluster.has_twin.set(true);
    let options = everything(RestoreTime::At(world.create().await.unwrap().time), true);
    for refusal in [
        "the name of another",
        "has items in `other`",
        "Garage manages",
    ] {
        let target = Model::new(0);
        target.set(key(0, 0), Some(vec![1]));
        describe(&target, move |_, description| {
            let bucket = &mut description.catalog.buckets[0];
            match refusal {
                "the name of another" => bucket.aliases = vec!["twin".to_owned()],
                "Garage manages" => bucket.is_imported = true,
                _ => *bucket = BucketEntry::new(BucketId([9; 32]), "other".to_owned()),
            }
        });
        let plan = Restore::plan(Cluster(&target), &world.repository, &options, &world.meter);
        let error = plan.await.err().unwrap().to_string();
        assert!(error.contains(refusal), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn revocations_that_are_encrypted_stop_a_restore_of_access_unless_that_is_to_be_revived() {
    let mut world = filled(1);
    let plain = RestoreTime::At(world.create().await.unwrap().time);
    world.use_keys(None, Some(recipient()));
    world.create().await.unwrap();
    world.use_keys(None, None);

    let target = Model::new(0);
    for restores_revoked_access in [false, true] {
        let options = everything(plain, restores_revoked_access);
        let plan = Restore::plan(Cluster(&target), &world.repository, &options, &world.meter);
        match plan.await {
            Ok(_) => assert!(restores_revoked_access),
            Err(BackupError::RevocationsEncrypted) => assert!(!restores_revoked_access),
            Err(error) => panic!("{error}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_report_tells_of_a_key_or_a_name_that_was_lost_after_the_plan() {
    let world = filled(1);
    world.cluster.keys.borrow_mut().push(access_key("app"));
    let options = everything(RestoreTime::At(world.create().await.unwrap().time), false);
    let target = Model::new(0);
    target.intercept(|request, answer| match request {
        Request::CreateKey(_) => Ok(encode(&false)),
        Request::Configure(_) => Ok(encode(&vec!["mail"])),
        _ => Ok(answer),
    });

    let plan = Restore::plan(Cluster(&target), &world.repository, &options, &world.meter);
    let restore = plan.await.unwrap();
    assert_eq!(restore.report().keys, ["app"]);
    let report = restore.apply().await.unwrap();
    let warnings = report.warnings.concat();
    assert!(report.keys.is_empty() && warnings.contains("stays deleted"));
    assert!(warnings.contains("did not get the name `mail`"));
}
