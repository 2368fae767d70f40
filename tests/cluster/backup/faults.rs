use super::repository::{Repository, fill, items, text};
use crate::stalled_disk::start_with_a_disk_that_stalls;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, thread};
use troupe_harness::{BUCKET, Cluster, Node, Process, run, wait_until};

#[test]
fn a_backup_through_a_node_that_is_behind_has_everything_although_another_node_dies() {
    let mut cluster = Cluster::start(3);
    let repository = Repository::folder();
    cluster.stop(0);
    fill(&cluster.client(1), "p", 40, 100, 1000);
    let stored = items(&cluster.client(1));
    cluster.start_node(0);
    cluster.wait_until_served(0);
    let mut backup = Process::spawn(
        repository
            .command(&cluster.members[0].cli, "create")
            .stdout(Stdio::null()),
    );
    wait_until("the backup has begun", || {
        fs::metadata(Path::new(&repository.location).join("items"))
            .map_err(|error| error.to_string())
    });
    cluster.kill(2);
    assert!(backup.wait().success());
    assert!(repository.restored(&cluster, 0, "") == stored);
}

#[test]
fn batches_over_several_partitions_are_in_a_backup_whole_or_not_at_all() {
    const PARTITIONS: usize = 8;
    let cluster = Cluster::start(3);
    let repository = Repository::folder();
    let cli = &cluster.members[0].cli;
    let clients = [0, 1, 2].map(|at| cluster.client(at));
    let commands = [(); 3].map(|()| repository.command(cli, "create"));
    let backups = thread::spawn(|| commands.map(run));
    thread::scope(|scope| {
        for (client, backups) in clients.into_iter().map(|client| (client, &backups)) {
            scope.spawn(move || {
                for batch in (0..).take_while(|_| !backups.is_finished()) {
                    let item = |at| json!({ "pk": format!("p{at}"), "sk": format!("{}-{batch}", client.addr), "v": "" });
                    client.insert_batch(&(0..PARTITIONS).map(item).collect()).expect(204);
                }
            });
        }
    });
    let mut parts = BTreeMap::new();
    for backup in backups.join().unwrap() {
        assert!(backup.is_success(), "{backup:?}");
        parts.clear();
        for (_, batch) in repository
            .restored(
                &cluster,
                0,
                &format!("--at {}", text(&backup.json()["time"])),
            )
            .into_keys()
        {
            *parts.entry(batch).or_insert(0) += 1;
        }
        assert_eq!(parts.iter().find(|(_, count)| **count != PARTITIONS), None);
    }
    assert!(!parts.is_empty());
}

#[test]
fn the_deletion_of_a_long_range_is_in_a_backup_whole_or_not_at_all() {
    const ITEMS: usize = 30_000;
    let cluster = Cluster::start(1);
    let repository = Repository::folder();
    let client = cluster.client(0);
    let deleter = cluster.client(0);
    fill(&client, "p", 1, ITEMS, 1);
    thread::scope(|scope| {
        let deletion =
            scope.spawn(move || deleter.delete_batch(&json!([{ "partitionKey": "p0" }])));
        let first = json!({ "partitionKey": "p0", "start": "0", "singleItem": true });
        while !deletion.is_finished() && !client.list(&first).is_empty() {}
        repository.run(&cluster.members[0].cli, "create");
        deletion.join().unwrap().expect(200);
    });
    assert_eq!(repository.restored(&cluster, 0, "").len(), 0);
}

/// A bucket has one item in each of eight partitions. A client sends a batch with an element for
/// each, and hangs up while the disk stalls. Returns the number of items in a backup that begins
/// then.
fn items_after_a_hang_up(query: &[(&str, &str)], element: impl Fn(String) -> Value) -> usize {
    let repository = Repository::folder();
    let (cluster, sign) = start_with_a_disk_that_stalls(1, &repository.home);
    let client = cluster.client(0);
    fill(&client, "p", 8, 1, 1);
    fs::write(&sign, "").unwrap();
    let batch: Value = (0..8).map(|at| element(format!("p{at}"))).collect();
    let connection = client.begin(
        client
            .request("POST", None, query)
            .with_body(batch.to_string()),
    );
    wait_until("the batch waits for the disk", || {
        match cluster.gauge(0, "committer_queue_bytes") {
            0 => Err("the committer is idle".to_owned()),
            _ => Ok(()),
        }
    });
    drop(connection);
    let mut backup = Process::spawn(
        repository
            .command(&cluster.members[0].cli, "create")
            .stdout(Stdio::null()),
    );
    // A backup that is not held up lists a bucket fewer times.
    wait_until("the backup has ended, or keeps trying", || {
        let listings = cluster
            .node(0)
            .log()
            .matches(r#""step":"list bucket"#)
            .count();
        if listings > 12 || backup.has_ended().is_some() {
            Ok(())
        } else {
            Err(listings.to_string())
        }
    });
    fs::remove_file(sign).unwrap();
    assert!(backup.wait().success());
    let restored = repository.restored(&cluster, 0, "");
    assert_eq!(restored, items(&client));
    restored.len()
}

#[test]
fn a_backup_waits_for_the_insert_batch_of_a_client_that_has_hung_up() {
    assert_eq!(
        items_after_a_hang_up(&[], |pk| json!({ "pk": pk, "sk": "new", "v": "" })),
        16
    );
}

#[test]
fn a_backup_waits_for_the_delete_batch_of_a_client_that_has_hung_up() {
    assert_eq!(
        items_after_a_hang_up(&[("delete", "")], |pk| json!({ "partitionKey": pk })),
        0
    );
}

#[test]
fn a_command_that_is_killed_at_any_moment_damages_nothing_and_can_be_run_again() {
    let cluster = Cluster::start(1);
    let repository = Repository::folder();
    let mut rng = StdRng::seed_from_u64(1);
    let client = cluster.client(0);
    let cli = &cluster.members[0].cli;
    let mut took = [Duration::ZERO; 3];
    for round in 0..6 {
        fill(&client, &format!("round{round}-"), 10, 30, 2000);
        let copy = format!("copy{round}");
        let lines = [
            &format!("create --bucket {BUCKET}"),
            "prune --keep 1ms",
            &format!("restore --bucket {BUCKET} --into {copy} --yes"),
        ];
        for (line, took) in lines.iter().zip(&mut took) {
            let mut killed = Process::spawn(
                repository
                    .command(cli, line)
                    .stdout(Stdio::null())
                    .stderr(Stdio::null()),
            );
            thread::sleep(took.mul_f64(rng.random()));
            killed.kill();
            if round > 0 {
                repository.run(cli, "verify");
            }
            expire_leases(&repository);
            let began = Instant::now();
            let again = run(repository.command(cli, line));
            assert!(
                again.is_success() || again.err.contains("is taken"),
                "{line}: {again:?}"
            );
            *took = began.elapsed();
        }
        cluster.admin(0).allow(
            &cluster.admin(0).bucket_id(&copy),
            &cluster.credentials,
            &["read"],
        );
        assert!(items(&client.in_bucket(&copy)) == items(&client));
    }
    assert_eq!(
        cluster.admin(0).gauge("buckets"),
        7,
        "no unfinished bucket is left"
    );
}

fn expire_leases(repository: &Repository) {
    for entry in fs::read_dir(&repository.location)
        .into_iter()
        .flatten()
        .flatten()
    {
        if entry.file_name().to_string_lossy().starts_with("lease-") {
            fs::File::open(entry.path())
                .unwrap()
                .set_modified(SystemTime::now() - Duration::from_secs(600))
                .unwrap();
        }
    }
}

#[test]
fn a_flipped_bit_fails_the_verification_and_the_restore_until_the_object_is_uploaded_again() {
    let node = Node::dev();
    let repository = Repository::folder();
    fill(&node.client(), "p", 1, 3, 1000);
    let time = repository.run(&node.cli, "create")["time"].clone();
    repository.refuses(&node.cli, "verify --max-age 1ms", "--max-age");
    let below = |folder| {
        fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().path())
    };
    let objects = below(Path::new(&repository.location).join("items")).flat_map(below);
    let chunk = objects
        .max_by_key(|path| path.metadata().unwrap().len())
        .unwrap();
    let mut bytes = fs::read(&chunk).unwrap();
    bytes[1500] ^= 4;
    fs::write(&chunk, bytes).unwrap();
    let verified = run(repository.command(&node.cli, "verify"));
    assert_eq!(
        (verified.code, &verified.json()["errors"][0]["from"]),
        (1, &time)
    );
    repository.refuses(
        &node.cli,
        &format!("restore --bucket {} --yes", node.bucket),
        "damaged",
    );
    fs::remove_file(chunk).unwrap();
    repository.run(&node.cli, "create");
    assert_eq!(
        repository.run(&node.cli, "verify --max-age 1h")["backups"],
        2
    );
}

#[test]
fn a_prune_follows_no_link_into_another_repository() {
    let node = Node::dev();
    let [pruned, other] = [(); 2].map(|()| Repository::folder());
    pruned.run(&node.cli, "create");
    other.run(&node.cli, "create");
    let run = fs::read_dir(Path::new(&other.location).join("runs"))
        .unwrap()
        .next()
        .unwrap()
        .unwrap();
    std::os::unix::fs::symlink(
        run.path(),
        Path::new(&pruned.location)
            .join("runs")
            .join(run.file_name()),
    )
    .unwrap();
    pruned.refuses(&node.cli, "prune --keep 35d", "symbolic link");
    other.run(&node.cli, "verify");
}
