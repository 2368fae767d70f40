//! Checks a cluster after it has converged following the last fault.

use crate::caller::{Caller, bucket};
use crate::clients::Books;
use crate::cluster::TestCluster;
use crate::resources::{ResourceUse, Resources};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};
use troupe_harness::damage::check_no_report;

/// How many more file descriptors than at the start are allowed, for example for new links.
const FILES_MORE_MAX: u64 = 48;

/// How much more memory than at the start is allowed, for caches that were empty then.
const KIB_MORE_MAX: u64 = 192 << 10;

/// Items with their values, `None` a tombstone; by sort key.
type Partition = BTreeMap<String, Vec<Option<String>>>;

/// Runs every check, and records failures as violations. Returns how long the replicas took to
/// converge.
pub(crate) fn check(
    cluster: &mut TestCluster,
    mut books: Books,
    quiescent: &Resources,
) -> Option<Duration> {
    let faults_ended = Instant::now();
    let violations = cluster.violations.clone();
    let calm = cluster
        .wait_until_linked()
        .and_then(|()| cluster.wait_until_whole())
        .and_then(|()| cluster.wait_until_equal(faults_ended));
    if let Err(error) = &calm {
        violations.add(error.clone());
    }
    // A node with a wrong clock refuses the signatures of clients, who are about to ask every node.
    for at in 0..cluster.members.len() {
        cluster.members[at].clock_offset_s = 0;
        cluster.set_clock(at, 0);
    }
    cluster.say("the books of the clients are compared with what each node shows");
    let addrs: Vec<IpAddr> = cluster
        .replicas()
        .iter()
        .map(|&at| cluster.members[at].addr)
        .collect();
    books.check(&addrs, cluster.lost_data, &violations);
    drop(books);
    cluster.say("the index is compared with a full count");
    let mut caller = Caller::new(addrs.clone(), &cluster.credentials, &violations, 0);
    caller.allows_damage = cluster.allows_damage;
    let index = check_index(&mut caller, &addrs);
    drop(caller);
    cluster.say("layouts, files and memory are checked");
    check_layouts(cluster);
    check_leaks(cluster, quiescent);
    cluster.say("each replica is asked alone");
    check_replicas(cluster, &index);
    check_logs(cluster);
    calm.ok()
}

/// Checks that no node has panicked, or has reported damage that was not injected.
pub(crate) fn check_logs(cluster: &TestCluster) {
    for at in 0..cluster.members.len() {
        if let Some(line) = cluster
            .log(at)
            .lines()
            .find(|line| line.contains("panicked at"))
        {
            cluster
                .violations
                .add(format!("node {at} panicked: {line}"));
        }
        if !cluster.members[at].was_damaged {
            let checked = check_no_report(&cluster.meta(at), &cluster.log(at));
            cluster.violations.check(&format!("node {at}"), checked);
        }
    }
}

/// Checks the index of each node against a full count. Returns the partitions.
fn check_index(caller: &mut Caller, nodes: &[IpAddr]) -> BTreeSet<String> {
    let mut partitions = BTreeSet::new();
    for &node in nodes {
        let Some(index) = index(caller, node) else {
            caller
                .violations
                .add(format!("the index cannot be read at {node}"));
            continue;
        };
        for (pk, counters) in &index {
            let counted = caller.list(node, pk, "").map(|items| count(&items));
            if counted != Some(*counters) {
                caller.violations.add(format!(
                    "{pk} at {node}: the index says {counters:?}, and a count {counted:?}"
                ));
            }
        }
        partitions.extend(index.into_keys());
    }
    partitions
}

/// Entries, conflicts, values and bytes of each partition.
fn index(caller: &mut Caller, node: IpAddr) -> Option<BTreeMap<String, [u64; 4]>> {
    let mut rows = BTreeMap::new();
    let mut start = None;
    loop {
        let query: Vec<(&str, &str)> = start
            .iter()
            .map(|start: &String| ("start", start.as_str()))
            .collect();
        let answer = caller.call(node, bucket("GET", &query))?;
        if answer.status != 200 {
            return caller.excuse(&format!("index at {node}"), &answer);
        }
        let page = answer.json();
        for row in page["partitionKeys"].as_array().into_iter().flatten() {
            let counters = ["entries", "conflicts", "values", "bytes"]
                .map(|name| row[name].as_u64().unwrap_or(0));
            rows.insert(row["pk"].as_str().unwrap_or_default().to_owned(), counters);
        }
        start = page["nextStart"].as_str().map(str::to_owned);
        if start.is_none() {
            return Some(rows);
        }
    }
}

fn count(items: &Partition) -> [u64; 4] {
    let mut counters = [0; 4];
    for values in items.values() {
        let distinct: BTreeSet<_> = values.iter().collect();
        let lengths: Vec<usize> = distinct
            .iter()
            .filter_map(|value| value.as_deref().map(str::len))
            .collect();
        counters[0] += u64::from(!lengths.is_empty());
        counters[1] += u64::from(distinct.len() > 1);
        counters[2] += lengths.len() as u64;
        counters[3] += lengths.iter().sum::<usize>() as u64;
    }
    counters
}

/// All nodes know the same layout, but for those that were removed.
fn check_layouts(cluster: &TestCluster) {
    let insiders = cluster.insiders().into_iter();
    let layouts: BTreeSet<String> = insiders
        .map(|at| match cluster.ask(at, "/v2/GetClusterLayout") {
            Ok(answer) => {
                let layout = answer.json();
                format!("version {} of {}", layout["version"], layout["roles"])
            }
            Err(error) => error.to_string(),
        })
        .collect();
    if layouts.len() != 1 {
        cluster
            .violations
            .add(format!("nodes know different layouts: {layouts:?}"));
    }
}

fn check_leaks(cluster: &TestCluster, quiescent: &Resources) {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let now = Resources::of(cluster);
        let is_more = |at: &usize, held: &ResourceUse| {
            let first = quiescent.0.get(at).copied().unwrap_or_default();
            held.files > first.files + FILES_MORE_MAX
                || held.memory_kib > first.memory_kib + KIB_MORE_MAX
        };
        let leaking: Vec<_> = now
            .0
            .iter()
            .filter(|&(at, held)| is_more(at, held))
            .collect();
        if leaking.is_empty() {
            return;
        }
        if Instant::now() > deadline {
            cluster.violations.add(format!(
                "held at rest: {leaking:?}, in the beginning: {:?}",
                quiescent.0
            ));
            return;
        }
        // Released resources can only be polled.
        std::thread::sleep(Duration::from_millis(500));
    }
}

/// Each replica holds the same. Nodes that read one replica alone (`degraded`) read their own.
fn check_replicas(cluster: &mut TestCluster, partitions: &BTreeSet<String>) {
    if let Err(error) = read_one_replica(cluster) {
        cluster.violations.add(error);
        return;
    }
    let nodes: Vec<IpAddr> = cluster
        .replicas()
        .iter()
        .map(|&at| cluster.members[at].addr)
        .collect();
    let mut caller = Caller::new(nodes.clone(), &cluster.credentials, &cluster.violations, 0);
    caller.allows_damage = cluster.allows_damage;
    // Each replica collects tombstones by itself, so one may still hold some that another has
    // collected.
    let forgets = cluster.extra.contains("tombstone_delay_seconds");
    for pk in partitions {
        let list = |node: &IpAddr| {
            let mut items = caller.list(*node, pk, "")?;
            items.retain(|_, values| !forgets || values.iter().any(Option::is_some));
            Some(items)
        };
        let held: Vec<Option<Partition>> = nodes.iter().map(list).collect();
        if let Some(other) = held.iter().position(|items| *items != held[0]) {
            let differing = difference(held[0].as_ref(), held[other].as_ref());
            cluster.violations.add(format!(
                "{pk} differs at {} and {}: {differing}",
                nodes[0], nodes[other]
            ));
        }
    }
}

/// Makes a layout version by which reads ask one replica.
fn read_one_replica(cluster: &mut TestCluster) -> Result<(), String> {
    let by = cluster.replicas()[0];
    let layout = cluster
        .ask(by, "/v2/GetClusterLayout")
        .map_err(|error| error.to_string())?;
    let version = layout.json()["version"]
        .as_u64()
        .ok_or_else(|| layout.to_string())?
        + 1;
    cluster.command(
        by,
        &[
            "layout",
            "config",
            "--consistency-mode",
            "degraded",
            "--yes",
        ],
    )?;
    cluster.command(by, &["layout", "apply", "--version", &version.to_string()])?;
    cluster.wait_until_whole()
}

fn difference(one: Option<&Partition>, other: Option<&Partition>) -> String {
    let (Some(one), Some(other)) = (one, other) else {
        return "one of them does not answer".to_owned();
    };
    let keys: BTreeSet<&String> = one.keys().chain(other.keys()).collect();
    let differs = keys.into_iter().find(|sk| one.get(*sk) != other.get(*sk));
    differs.map_or_else(String::new, |sk| {
        format!("{sk}: {:?}, {:?}", one.get(sk), other.get(sk))
    })
}
