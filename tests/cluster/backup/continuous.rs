use super::repository::{Repository, fill, items, text};
use serde_json::json;
use std::fs;
use std::path::Path;
use std::process::Command;
use troupe_harness::{BUCKET, Cluster, binary, faketime, wait_for_text, wait_until};

pub(super) fn the_shipper(cluster: &Cluster) -> usize {
    wait_until("one node ships", || {
        let shipping = (0..3)
            .filter(|at| cluster.is_running(*at) && cluster.gauge(*at, "backup_shipping") == 1);
        <[usize; 1]>::try_from(shipping.collect::<Vec<_>>())
            .map(|[at]| at)
            .map_err(|all| format!("{all:?}"))
    })
}

#[test]
fn another_node_takes_over_from_a_dead_one_and_each_time_can_be_restored() {
    let repository = Repository::folder();
    let mut cluster = Cluster::start_under(3, "", &repository.settings());
    let first = the_shipper(&cluster);
    let other = (first + 1) % 3;
    let client = cluster.client(other);
    let cli = cluster.members[other].cli.clone();
    let mut states = Vec::new();
    for step in 0..4 {
        if step == 2 {
            cluster.kill(first);
            cluster.wait_until_served(other);
        }
        fill(&client, "p", 3, 2 + step, 8);
        client
            .delete_batch(&json!([{ "partitionKey": format!("p{}", step % 3) }]))
            .expect(200);
        states.push((repository.wait_until_shipped(&cli), items(&client)));
    }
    for (time, state) in states {
        assert_eq!(
            repository.restored(&cluster, other, &format!("--at {time}")),
            state
        );
    }
    assert!(repository.run(&cli, "list").as_array().unwrap().len() >= 2);
    let second = the_shipper(&cluster);
    assert!(
        cluster
            .admin(second)
            .metrics()
            .contains("\ntroupe_backup_lag_seconds ")
    );
    assert!(
        cluster
            .command(second, &["worker", "list"])
            .contains("ships with a lag of")
    );
    repository.run(&cli, "verify --max-age 1h");
}

#[test]
fn a_repository_that_cannot_be_used_is_an_alarm_and_a_new_cluster_leaves_old_backups_alone() {
    let repository = Repository::folder();
    fs::write(&repository.location, "in the way").unwrap();
    let mut cluster = Cluster::start_under(1, "", &repository.settings());
    let alarms = |cluster: &Cluster| cluster.try_command(0, &["alarms"]).text();
    wait_for_text("backup_failed", || alarms(&cluster));
    fill(&cluster.client(0), "p", 2, 2, 8);
    let stored = items(&cluster.client(0));
    fs::remove_file(&repository.location).unwrap();
    repository.wait_until_shipped(&cluster.members[0].cli);
    wait_until("the alarm ends", || {
        Some(alarms(&cluster))
            .filter(|text| text.contains("backup_"))
            .map_or(Ok(()), Err)
    });
    let unmounted = repository.home.path().join("unmounted");
    cluster.stop(0);
    fs::rename(&repository.location, &unmounted).unwrap();
    cluster.start_node(0);
    wait_for_text("have vanished", || alarms(&cluster));
    wait_for_text("restart a container", || alarms(&cluster));
    repository.refuses(&cluster.members[0].cli, "create", "have vanished");
    cluster.stop(0);
    assert!(!Path::new(&repository.location).exists());
    fs::rename(unmounted, &repository.location).unwrap();

    let new = Cluster::start_at_once(&binary(), 1, "", &repository.settings());
    wait_for_text("another cluster", || alarms(&new));
    repository.run(&new.members[0].cli, "restore --yes");
    assert_eq!(items(&new.client(0)), stored);
}

#[test]
fn a_backup_whose_settings_were_lost_is_an_alarm_until_it_is_retired() {
    let repository = Repository::folder();
    let mut cluster = Cluster::start(3);
    let is_raised = |cluster: &Cluster, at| {
        let series = r#"troupe_alarms{alarm="backup_stopped",severity="warning"} 1"#;
        cluster.admin(at).metrics().contains(series)
    };
    let wait_for_all = |cluster: &Cluster, expected: bool| {
        wait_until("all nodes agree on the alarm", || {
            let raised = [0, 1, 2].map(|at| is_raised(cluster, at));
            (raised == [expected; 3])
                .then_some(())
                .ok_or(format!("{raised:?}"))
        });
    };
    let retire = ["backup", "retire", "--yes"];
    assert!(!is_raised(&cluster, 0), "it never had a backup");

    cluster.stop(0);
    cluster.start_node_under(0, &repository.settings());
    wait_for_text("still has a backup repository", || {
        cluster.try_command(1, &retire).err
    });
    cluster.stop(0);
    assert!(!is_raised(&cluster, 1), "this may be a restart");

    cluster.start_node(0);
    wait_for_all(&cluster, true);
    while_stopped(&mut cluster, &[0, 1, 2], |_, _| {});
    wait_for_all(&cluster, true);
    let alarms = cluster.try_command(1, &["alarms"]);
    assert!(!alarms.is_success() && alarms.text().contains("troupe backup retire"));

    for at in [1, 2] {
        cluster.command(at, &retire);
        wait_for_all(&cluster, false);
    }
}

/// Stops these nodes, changes their folders, and starts them again.
fn while_stopped(cluster: &mut Cluster, nodes: &[usize], change: impl Fn(usize, &Path)) {
    nodes.iter().for_each(|at| cluster.stop(*at));
    nodes
        .iter()
        .for_each(|at| change(*at, &cluster.home(*at).path().join("meta")));
    nodes
        .iter()
        .for_each(|at| cluster.start_node_unawaited(*at));
    nodes
        .iter()
        .for_each(|at| cluster.wait_until_it_responds(*at));
    nodes.iter().for_each(|at| cluster.wait_until_served(*at));
}

#[test]
fn a_copy_of_a_cluster_writes_no_backup_after_those_of_the_original_but_one_old_disk_is_no_copy() {
    let [continuous, nightly] = [(); 2].map(|()| Repository::folder());
    let mut cluster = Cluster::start_under(3, "", &continuous.settings());
    let cli = cluster.members[0].cli.clone();
    let image = |at: usize| nightly.home.path().join(format!("image{at}"));
    let copy = |from: &Path, to: &Path| {
        assert!(
            Command::new("cp")
                .arg("-a")
                .args([from, to])
                .status()
                .unwrap()
                .success()
        );
    };
    let set_back = |at, meta: &Path| {
        fs::remove_dir_all(meta).unwrap();
        copy(&image(at), meta);
    };
    continuous.wait_until_shipped(&cli);
    nightly.run(&cli, "create");
    while_stopped(&mut cluster, &[0, 1, 2], |at, meta| copy(meta, &image(at)));
    fill(&cluster.client(0), "original", 1, 2, 8);
    let stored = items(&cluster.client(0));
    continuous.wait_until_shipped(&cli);
    nightly.run(&cli, "create");
    while_stopped(&mut cluster, &[0], set_back);
    nightly.run(&cli, "create");
    [&continuous, &nightly]
        .iter()
        .for_each(|repository| _ = repository.run(&cli, "verify"));

    while_stopped(&mut cluster, &[0, 1, 2], set_back);
    nightly.refuses(&cli, "create", "a copy of this cluster");
    (0..3).for_each(|at| {
        _ = wait_for_text("a copy of this cluster", || {
            cluster.try_command(at, &["alarms"]).text()
        });
    });
    for repository in [continuous, nightly] {
        let restore = format!("restore --bucket {BUCKET} --dry-run");
        repository.refuses(&cli, &restore, "does not remember");
        let spans = repository.run(&cli, "list");
        let newest = text(&spans.as_array().unwrap().last().unwrap()["to"]);
        let at = format!("--at {newest}");
        assert_eq!(repository.restored(&cluster, 0, &at), stored);
        repository.refuses(&cli, "verify", "two copies");
    }
}

#[test]
#[ignore = "needs libfaketime"]
fn one_node_ships_although_the_repositorys_clock_is_ten_minutes_behind() {
    let library = faketime().expect("libfaketime is installed");
    let repository = Repository::folder();
    let mut settings = repository.settings();
    settings.extend([
        ("LD_PRELOAD", library.to_str().unwrap()),
        ("FAKETIME", "+600"),
        ("DONT_FAKE_MONOTONIC", "1"),
        ("NO_FAKE_STAT", "1"),
    ]);
    let cluster = Cluster::start_under(3, "", &settings);
    wait_until("two nodes stand by", || {
        let workers = (0..3)
            .map(|at| cluster.command(at, &["worker", "list"]))
            .collect::<String>();
        if workers.matches("stands by").count() == 2 {
            Ok(())
        } else {
            Err(workers)
        }
    });
    the_shipper(&cluster);
}

#[test]
#[ignore = "needs libfaketime"]
fn a_node_whose_clock_is_behind_dates_its_backups_by_the_clusters_time() {
    let library = faketime().expect("libfaketime is installed");
    let repository = Repository::folder();
    let mut cluster = Cluster::start(3);
    cluster.stop(0);
    let clock = [
        ("LD_PRELOAD", library.to_str().unwrap()),
        ("FAKETIME", "-130"),
        ("DONT_FAKE_MONOTONIC", "1"),
    ];
    cluster.start_node_under(0, &clock);
    wait_for_text("clock_skew", || cluster.try_command(0, &["alarms"]).text());
    let cli = &cluster.members[0].cli;
    let before = text(&repository.run(&cluster.members[1].cli, "create")["time"]);
    // The first node knows the time only as exactly as its peers' messages are fast.
    std::thread::sleep(std::time::Duration::from_secs(3));
    fill(&cluster.client(1), "bug", 1, 1, 1);
    let time = text(&repository.run(cli, "create")["time"]);
    assert!(time > before, "{time} {before}");
    assert!(
        repository
            .restored(&cluster, 1, &format!("--at {before}"))
            .is_empty()
    );
}
