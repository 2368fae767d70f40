//! Tests a single node whose store is corrupted. `tests/cluster/damage.rs` tests nodes with peers.

use serde_json::json;
use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use troupe_harness::damage::{
    ALARM, flip_at, salvage_directories, store_file, wait_for_metrics, wait_until_repaired,
};
use troupe_harness::home::find;
use troupe_harness::wait::TIMEOUT;
use troupe_harness::{
    Client, Config, Connection, Home, Node, PROVISIONED, Request, base64, free_address,
    wait_for_status, wait_for_text, wait_until,
};

const PARTITIONS: usize = 40;

/// Each partition takes several pages, so that one page belongs to few shards.
const ITEMS_PER_PARTITION: usize = 30;

/// The item whose page is damaged. Its page contains no other partition.
const VICTIM: (usize, usize) = (7, 15);

fn partition_key(partition: usize) -> String {
    format!("partition-{partition:02}")
}

fn sort_key(item: usize) -> String {
    format!("item-{item:02}")
}

fn value((partition, item): (usize, usize)) -> String {
    format!("{:.<400}", format!("the value {partition}/{item}"))
}

fn meta(home: &Home) -> PathBuf {
    home.path().join("meta")
}

/// Returns a stopped node with all items in its `data.mdb`.
fn filled() -> (Home, Config) {
    let config = Config::new(1);
    let node = Node::server(Home::new(), &config, PROVISIONED);
    let client = node.client();
    for partition in 0..PARTITIONS {
        let item = |item| {
            let value = base64(value((partition, item)));
            json!({ "pk": partition_key(partition), "sk": sort_key(item), "v": value })
        };
        let items = (0..ITEMS_PER_PARTITION).map(item).collect();
        client.insert_batch(&items).expect(204);
    }
    (node.stop(), config)
}

fn damage_victim(home: &Home) {
    damage_victim_in(&store_file(&meta(home), "data.mdb"));
}

/// Flips a bit in the value of [`VICTIM`]. After a split, the unused middle of the adjacent page
/// may have a stale copy of the value. That copy is skipped, so that only one page is damaged.
fn damage_victim_in(file: &Path) {
    /// The offset of the header field that says where the rows of an LMDB page begin.
    const ROWS_BEGIN_AT: usize = 14;

    let page_bytes = page_size::get();
    let data = fs::read(file).unwrap();
    for place in memchr::memmem::find_iter(&data, &value(VICTIM)) {
        let field = place - place % page_bytes + ROWS_BEGIN_AT;
        let rows_begin = u16::from_ne_bytes([data[field], data[field + 1]]);
        if place % page_bytes >= usize::from(rows_begin) {
            flip_at(file, place as u64, 0);
        }
    }
}

/// Lists a partition, checks the values of its items, and returns their number.
#[track_caller]
fn count_items(client: &Client, partition: usize) -> usize {
    let items = client.list(&json!({ "partitionKey": partition_key(partition) }));
    for (key, item) in &items {
        let number = key["item-".len()..].parse().unwrap();
        assert!(item.holds(&[Some(&value((partition, number)))]), "{key}");
    }
    items.len()
}

#[track_caller]
fn check_all_items(client: &Client) {
    for partition in 0..PARTITIONS {
        assert_eq!(count_items(client, partition), ITEMS_PER_PARTITION);
    }
}

/// Makes a running node read every page. The node may restart before it responds.
fn scrub(node: &Node) {
    node.cli.try_run(&["repair", "scrub"]);
}

/// Checks a node that has salvaged the damage to [`VICTIM`], before and after the operator accepts
/// the loss.
#[track_caller]
fn check_that_only_the_damaged_page_is_lost(node: &mut Node) {
    let meta = meta(&node.home);
    wait_for_metrics(&meta, &[(ALARM, 1), ("troupe_shards_recovering", 1)]);
    node.wait_until_it_responds();
    let client = node.client().once();
    let victim = || client.get(&partition_key(VICTIM.0), &sort_key(VICTIM.1));
    assert_eq!(victim().status, 503);

    // With a random bucket id, other partitions may share the damaged shard.
    let is_served = |partition: &usize| {
        let status = client.get(&partition_key(*partition), &sort_key(0)).status;
        assert!([200, 503].contains(&status), "{status}");
        status == 200
    };
    assert!((0..PARTITIONS).filter(is_served).count() >= PARTITIONS - 4);

    let report = salvage_directories(&meta)[0].join("report.txt");
    let status = node.cli.try_run(&["status"]).printed();
    assert!(status.contains(report.to_str().unwrap()), "{status}");
    assert!(
        status.contains("troupe repair accept-data-loss"),
        "{status}"
    );
    let ranges = fs::read_to_string(&report).unwrap();
    assert!(ranges.contains("item-"), "{ranges}");

    let accepted = node.cli.run(&["repair", "accept-data-loss", "--yes"]);
    let kept = meta.join("store/kept-1");
    assert!(accepted.contains(kept.to_str().unwrap()), "{accepted}");
    wait_until_repaired(&meta, 1);
    assert!(find(&kept, "data.mdb").is_some());

    wait_for_status("the lost item is absent", 404, victim);
    for partition in 0..PARTITIONS {
        let lost = ITEMS_PER_PARTITION - count_items(&client, partition);
        let lost_max = if partition == VICTIM.0 { 10 } else { 0 };
        assert!(lost <= lost_max, "partition {partition} lost {lost} items");
    }
    let written = client.write(&partition_key(VICTIM.0), &sort_key(VICTIM.1), None, "new");
    assert!(written.holds(&[Some("new")]));
}

/// Starts a node that must stop by itself, and returns its last line.
#[track_caller]
fn refusal(home: &Home, config: &Config) -> String {
    let ran = home.configure(config).fail(&["server", "--single-node"]);
    let last = ran.err.lines().last().unwrap();
    assert_eq!(ran.code, 1, "{ran:?}");
    assert!(last.starts_with("error: "), "{ran:?}");
    last.to_owned()
}

#[test]
fn a_running_node_restarts_itself_and_loses_only_the_rows_of_the_damaged_page() {
    let (home, config) = filled();
    let socket = home.path().join("manager");
    let manager = UnixDatagram::bind(&socket).unwrap();
    manager.set_read_timeout(Some(TIMEOUT)).unwrap();
    let environment = [
        ("NOTIFY_SOCKET", socket.to_str().unwrap()),
        ("WATCHDOG_USEC", "600000000"),
    ];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut node = Node::server_unawaited(home, &config, PROVISIONED, &environment);
    node.wait_until_it_responds();

    damage_victim(&node.home);
    scrub(&node);

    // After `STOPPING=1` or without pings, systemd would kill the node during its salvage.
    let notifications = std::iter::repeat_with(|| {
        let mut buffer = [0; 256];
        let length = manager.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    });
    let first = notifications
        .into_iter()
        .find(|text| text.contains("STOPPING") || text.contains("salvaging"))
        .unwrap();
    assert!(first.starts_with("WATCHDOG=1"), "{first}");

    check_that_only_the_damaged_page_is_lost(&mut node);
    assert!(node.is_running(), "it is still the same process");
    let descriptors = fs::read_dir(format!("/proc/{}/fd", node.pid()));
    for descriptor in descriptors.into_iter().flatten().flatten() {
        let target = fs::read_link(descriptor.path()).unwrap_or_default();
        let kept = meta(&node.home).join("store/kept-1");
        assert!(!target.starts_with(kept), "{target:?} is still open");
    }

    // The accepted loss raises no alarm after a restart, and its files stay.
    let node = Node::server(node.stop(), &config, PROVISIONED);
    wait_until_repaired(&meta(&node.home), 1);
    assert!(find(&meta(&node.home).join("store/kept-1"), "data.mdb").is_some());
}

#[test]
#[cfg(target_os = "linux")]
fn a_node_whose_files_were_deleted_does_not_restart_for_damage_and_its_files_can_be_copied() {
    let (home, config) = filled();
    let node = Node::server(home, &config, PROVISIONED);
    let db = meta(&node.home).join("store/db");
    let data = node.home.path().join("link to the open file");
    fs::hard_link(db.join("data.mdb"), &data).unwrap();
    fs::remove_dir_all(&db).unwrap();
    damage_victim_in(&data);

    let client = node.client();
    client
        .get(&partition_key(VICTIM.0), &sort_key(VICTIM.1))
        .expect(500);
    wait_for_text("The node keeps serving the readable items", || node.log());
    assert_eq!(count_items(&client, 0), ITEMS_PER_PARTITION);

    // The rescue of the guide: the open files are copied back, and the next start salvages them.
    let rescued = meta(&node.home).join("rescued");
    fs::create_dir(&rescued).unwrap();
    for descriptor in fs::read_dir(format!("/proc/{}/fd", node.pid()))
        .unwrap()
        .flatten()
    {
        let target = fs::read_link(descriptor.path()).unwrap_or_default();
        for name in ["data.mdb", "data.sums", "journal"] {
            if target == db.join(format!("{name} (deleted)")) {
                fs::copy(descriptor.path(), rescued.join(name)).unwrap();
            }
        }
    }
    let home = node.kill();
    fs::rename(rescued, db).unwrap();
    let mut node = Node::server(home, &config, PROVISIONED);
    check_that_only_the_damaged_page_is_lost(&mut node);
}

#[test]
fn a_development_node_restarts_itself_too() {
    let node = Node::dev();
    let client = node.client();
    client.put("pk", "sk", None, value(VICTIM)).expect(204);
    let node = Node::dev_in(node.stop(), &[]);
    let meta = node.home.path().join("node");

    damage_victim_in(&store_file(&meta, "data.mdb"));
    scrub(&node);
    wait_for_metrics(&meta, &[("troupe_store_salvages", 1), (ALARM, 1)]);
    node.stop();
}

#[test]
fn a_node_that_finds_damage_after_three_restarts_in_a_row_stops_with_advice() {
    let (home, config) = filled();
    let environment = [("_TROUPE_DAMAGE_RESTARTS".to_owned(), "3".to_owned())];
    let mut node = Node::server_unawaited(home, &config, PROVISIONED, &environment);
    node.wait_until_it_responds();

    damage_victim(&node.home);
    scrub(&node);
    assert_eq!(node.process().wait().code(), Some(5), "{}", node.log());
    assert!(include_str!("../../deploy/troupe.service").contains("\nRestartPreventExitStatus=5\n"));
    let log = node.log();
    let last = log.lines().last().unwrap();
    assert!(
        last.starts_with("error: the store was damaged again"),
        "{log}"
    );
    assert!(last.contains("restore"), "{last}");
    assert!(!store_file(&meta(&node.home), "closed-cleanly").exists());
}

#[test]
fn a_salvage_that_is_killed_again_and_again_loses_nothing_more() {
    let (home, config) = filled();
    let environment = [("_TROUPE_DAMAGE_RESTARTS".to_owned(), "3".to_owned())];
    let mut node = Node::server_unawaited(home, &config, PROVISIONED, &environment);
    node.wait_until_it_responds();
    damage_victim(&node.home);
    scrub(&node);
    node.process().wait();

    // The damage is recorded now. Each start is killed after one more change below `store`.
    let mut home = node.kill();
    let store = meta(&home).join("store");
    for changes in 1..=6 {
        let node = Node::server_unawaited(home, &config, PROVISIONED, &[]);
        let mut before = files_below(&store);
        let mut seen = 0;
        while seen < changes && std::net::TcpStream::connect(config.k2v).is_err() {
            let now = files_below(&store);
            seen += usize::from(now != before);
            before = now;
            assert!(!node.log().contains("panicked"), "{}", node.log());
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        home = node.kill();
    }

    let mut node = Node::server(home, &config, PROVISIONED);
    check_that_only_the_damaged_page_is_lost(&mut node);
}

/// Returns the paths of everything below `dir`, while another process changes it.
fn files_below(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .flat_map(|entry| [vec![entry.path()], files_below(&entry.path())].concat())
        .collect()
}

/// Flips a bit in the number of the main tree's root page. `data.sums` has a copy of that number, so
/// the salvage loses nothing.
fn damage_root(home: &Home, bit: u8) {
    /// The offset of the main tree's root in each of the two meta pages.
    const ROOT_OFFSET: u64 = 128;
    const PAGE_SIZE_OFFSET: usize = 40;

    let file = store_file(&meta(home), "data.mdb");
    let data = fs::read(&file).unwrap();
    let page_bytes = u32::from_ne_bytes(*data[PAGE_SIZE_OFFSET..].first_chunk().unwrap());
    for page in [0, u64::from(page_bytes)] {
        flip_at(&file, page + ROOT_OFFSET, bit);
    }
}

/// Regression: LMDB found no keyspaces under the wrong root, and the node began a new store.
#[test]
fn a_flipped_bit_in_the_number_of_the_root_page_never_starts_an_empty_store() {
    let (mut home, config) = filled();
    for bit in 0..6 {
        damage_root(&home, bit);
        let node = Node::server(home, &config, PROVISIONED);
        check_all_items(&node.client());
        wait_until_repaired(&meta(&node.home), u64::from(bit) + 1);
        home = node.stop();
    }
}

/// A kill ends the process as abruptly as the SIGBUS of an unreadable sector.
#[test]
fn a_node_that_crashes_between_its_salvages_stops_after_the_fourth() {
    let (mut home, config) = filled();
    for _ in 0..3 {
        damage_root(&home, 0);
        home = Node::server(home, &config, PROVISIONED).kill();
    }
    damage_root(&home, 0);
    let ran = home.configure(&config).fail(&["server", "--single-node"]);
    assert_eq!(ran.code, 5, "{ran:?}");

    // The operator's start begins a new count.
    damage_root(&home, 0);
    let node = Node::server(home, &config, PROVISIONED);
    check_all_items(&node.client());
    wait_until_repaired(&meta(&node.home), 5);
}

#[test]
fn a_node_without_its_checksums_stops_until_the_operator_rebuilds_them() {
    let (home, config) = filled();
    let meta = meta(&home);
    let data = fs::read(store_file(&meta, "data.mdb")).unwrap();
    fs::remove_file(store_file(&meta, "data.sums")).unwrap();

    let error = refusal(&home, &config);
    assert!(error.contains("restore"), "{error}");
    assert!(error.contains("troupe meta rebuild-checksums"), "{error}");
    let cli = home.configure(&config);
    let question = cli.fail(&["meta", "rebuild-checksums"]).err;
    assert!(question.contains("trusts that file"), "{question}");
    assert!(fs::read(store_file(&meta, "data.mdb")).unwrap() == data);
    assert!(!store_file(&meta, "data.sums").exists());
    assert!(salvage_directories(&meta).is_empty());

    let rebuild = ["meta", "rebuild-checksums", "--yes"];
    cli.run(&rebuild);
    let node = Node::server(home, &config, PROVISIONED);
    wait_until_repaired(&meta, 1);
    check_all_items(&node.client());
    assert!(cli.fail(&rebuild).err.contains("in use"));
}

/// The node is in this state if it is restarted after it has replaced its store, and before it has
/// received anything from its peers.
#[test]
fn a_node_that_has_replaced_its_store_founds_no_cluster() {
    let home = Home::new();
    let config = Config::new(1).ending_with("[troupe]\nbootstrap_expect = 1");
    home.configure(&config).node_id();
    fs::write(meta(&home).join("store-replaced"), "").unwrap();

    let node = Node::server(home, &config, PROVISIONED);
    let id = node.cli.node_id();
    node.cli
        .run(&["layout", "assign", "-z", "zone", "-c", "1G", &id]);
    node.cli.fail(&["layout", "apply", "--version", "1"]);
    assert_eq!(node.admin().gauge("layout_version"), 0);
    wait_for_text("waiting for contact with the other nodes", || {
        node.cli.try_run(&["status"]).printed()
    });
}

/// A pipe in the place of a snapshot's checksums makes the start as slow as a long salvage.
#[test]
fn a_node_that_is_slow_to_open_its_store_responds_to_probes_and_to_sigterm() {
    let admin = free_address();
    let config = Config::new(1).ending_with(&format!("[admin]\napi_bind_addr = \"{admin}\""));
    let mut home = Node::server(Home::new(), &config, PROVISIONED).stop();
    let pipe = meta(&home).join("SHA256SUMS");
    let probe = |path: &str| {
        let request = Request::new("GET", path, "").with("host", "node");
        wait_until("the admin port responds", || {
            let response = Connection::open(admin).and_then(|mut open| open.call(&request));
            response.map_err(|error| error.to_string())
        })
    };
    let start = |home| {
        let node = Node::server_unawaited(home, &config, PROVISIONED, &[]);
        assert_eq!(probe("/livez").status, 200);
        assert!(probe("/readyz").text().contains("opening its store"));
        node
    };

    let made = Command::new("mkfifo").arg(&pipe).status();
    assert!(made.unwrap().success());
    home = start(home).stop();

    // When the store has opened, the admin API takes over the port.
    let mut node = start(home);
    let empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855  /dev/null\n";
    fs::write(&pipe, empty).unwrap();
    node.wait_until_it_responds();
    wait_for_status("the node is ready", 200, || probe("/readyz"));
}
