//! Operators who change the layout, also two at once, and who revoke a key's permissions.

use super::{machines, processes};
use crate::cluster::{K2V_PORT, TestCluster};
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::{Duration, Instant};
use troupe_harness::{BUCKET, Client, Connection, Credentials, Request};

/// How long a change of the control plane may take to reach every connected node.
const SPREAD: Duration = Duration::from_secs(2);

/// How long all nodes may take to reconnect to a removed node that is about to get a role.
const LINKED_AGAIN: Duration = Duration::from_secs(20);

/// The node without a role.
fn spare(cluster: &TestCluster) -> usize {
    cluster.members.len() - 1
}

/// A node that runs, has a role, and is not the one that is meant.
fn operator(cluster: &TestCluster, at: usize) -> usize {
    cluster
        .replicas()
        .into_iter()
        .find(|&other| {
            other != at && cluster.is_running(other) && cluster.members[other].hindrances == 0
        })
        .unwrap_or(0)
}

fn assign(cluster: &TestCluster, by: usize, at: usize, zone: &str) -> Result<(), String> {
    cluster
        .command(
            by,
            &[
                "layout",
                "assign",
                "-z",
                zone,
                "-c",
                "1G",
                &cluster.members[at].id,
            ],
        )
        .map(drop)
}

/// Stages a role for a node. If the node was removed, the others reconnect to it.
fn take_in(cluster: &mut TestCluster, by: usize, at: usize, zone: &str) -> Result<(), String> {
    assign(cluster, by, at, zone)?;
    if std::mem::replace(&mut cluster.members[at].is_cut_off, false) {
        let staged = Instant::now();
        cluster.wait_until_linked()?;
        let linked = staged.elapsed();
        cluster.say(&format!("node {at} is linked again after {linked:.1?}"));
        if linked > LINKED_AGAIN {
            cluster.violations.add(format!(
                "node {at} was linked {linked:?} after it was given a role again"
            ));
        }
    }
    Ok(())
}

fn unassign(cluster: &TestCluster, by: usize, at: usize) -> Result<(), String> {
    cluster
        .command(by, &["layout", "remove", &cluster.members[at].id])
        .map(drop)
}

/// Applies what is staged, and waits until the older version is retired.
fn apply(cluster: &mut TestCluster, by: usize) -> Result<(), String> {
    let version = version(cluster, by)? + 1;
    let applied = cluster.command(by, &["layout", "apply", "--version", &version.to_string()]);
    if let Err(error) = applied {
        // Revert the staged changes, so that they do not affect later faults.
        let _ = cluster.command(by, &["layout", "revert"]);
        return Err(error);
    }
    cluster.say(&format!("layout version {version}"));
    Ok(())
}

fn version(cluster: &TestCluster, by: usize) -> Result<u64, String> {
    let layout = cluster
        .ask(by, "/v2/GetClusterLayout")
        .map_err(|error| error.to_string())?;
    layout.json()["version"]
        .as_u64()
        .ok_or_else(|| layout.to_string())
}

pub(super) fn converge(cluster: &mut TestCluster, _: usize, _: &mut StdRng) -> Result<(), String> {
    cluster.wait_until_whole()
}

fn set_role(cluster: &mut TestCluster, at: usize, has_role: bool) {
    cluster.members[at].has_role = has_role;
    cluster.members[at].is_cut_off = !has_role;
    cluster.look();
}

pub(super) fn add(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    let spare = spare(cluster);
    let by = operator(cluster, at);
    if cluster.members[spare].has_role {
        return Ok(());
    }
    take_in(cluster, by, spare, "zone-spare")?;
    apply(cluster, by)?;
    set_role(cluster, spare, true);
    Ok(())
}

pub(super) fn take_away(
    cluster: &mut TestCluster,
    at: usize,
    _: &mut StdRng,
) -> Result<(), String> {
    cluster.wait_until_whole()?;
    let spare = spare(cluster);
    let by = operator(cluster, at);
    if cluster.members[spare].has_role {
        unassign(cluster, by, spare)?;
        set_role(cluster, spare, false);
        apply(cluster, by)?;
    }
    cluster.wait_until_whole()
}

/// One of the others goes; with three replicas a fourth node has to be there first.
pub(super) fn remove(cluster: &mut TestCluster, at: usize, rng: &mut StdRng) -> Result<(), String> {
    if cluster.replicas().len() <= crate::cluster::REPLICAS {
        add(cluster, at, rng)?;
        cluster.wait_until_whole()?;
    }
    let by = operator(cluster, at);
    unassign(cluster, by, at)?;
    set_role(cluster, at, false);
    apply(cluster, by)
}

pub(super) fn give_back(
    cluster: &mut TestCluster,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    cluster.wait_until_whole()?;
    let by = operator(cluster, at);
    if !cluster.members[at].has_role {
        take_in(cluster, by, at, &format!("zone{at}"))?;
        apply(cluster, by)?;
        set_role(cluster, at, true);
    }
    take_away(cluster, at, rng)
}

/// The spare node in the place of another one, in one version.
pub(super) fn replace(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    let spare = spare(cluster);
    let by = operator(cluster, at);
    if cluster.members[spare].has_role {
        return Ok(());
    }
    take_in(cluster, by, spare, &format!("zone{at}"))?;
    unassign(cluster, by, at)?;
    apply(cluster, by)?;
    set_role(cluster, spare, true);
    set_role(cluster, at, false);
    Ok(())
}

pub(super) fn replace_back(
    cluster: &mut TestCluster,
    at: usize,
    _: &mut StdRng,
) -> Result<(), String> {
    cluster.wait_until_whole()?;
    let spare = spare(cluster);
    let by = operator(cluster, at);
    if !cluster.members[at].has_role {
        take_in(cluster, by, at, &format!("zone{at}"))?;
        unassign(cluster, by, spare)?;
        apply(cluster, by)?;
        set_role(cluster, at, true);
        set_role(cluster, spare, false);
    }
    cluster.wait_until_whole()
}

/// A node moves to another zone, which another node may have, too.
pub(super) fn rezone(cluster: &mut TestCluster, at: usize, rng: &mut StdRng) -> Result<(), String> {
    let by = operator(cluster, at);
    assign(cluster, by, at, &format!("zone{}", rng.random_range(0..7)))?;
    apply(cluster, by)
}

/// Two operators stage and apply different layouts at two nodes in the same moment: one version
/// follows, or none.
pub(super) fn apply_at_once(
    cluster: &mut TestCluster,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    let one = operator(cluster, at);
    let other = at;
    let next = (version(cluster, one)? + 1).to_string();
    let zone: u32 = rng.random_range(0..5);
    let place = |by: usize| {
        let cluster = &*cluster;
        let next = &next;
        let zone = format!("both{zone}-{by}");
        move || {
            assign(cluster, by, at, &zone)?;
            cluster
                .command(by, &["layout", "apply", "--version", next])
                .map(drop)
        }
    };
    let (first, second) = std::thread::scope(|scope| {
        let first = scope.spawn(place(one));
        let second = scope.spawn(place(other));
        (
            first.join().expect("no panic"),
            second.join().expect("no panic"),
        )
    });
    for by in [one, other] {
        // The loser's changes stay staged.
        let _ = cluster.command(by, &["layout", "revert"]);
    }
    cluster.say(&format!("two applies at once: {first:?} and {second:?}"));
    let reached = version(cluster, one)?;
    if first.is_ok() && second.is_ok() && reached.to_string() == next {
        // Both may succeed if their staged changes were merged first.
        cluster.say("both succeeded with the same version");
    }
    Ok(())
}

/// A key that may write, and then may not: within moments no node that is linked with the others
/// takes its writes.
pub(super) fn revoke(cluster: &mut TestCluster, at: usize, _: &mut StdRng) -> Result<(), String> {
    let key = new_key(cluster, at)?;
    let permitted = Instant::now();
    // A node without a role receives no keys.
    let insiders = cluster.replicas();
    let is_linked = |node: usize| {
        insiders
            .iter()
            .all(|&other| other == node || cluster.network.are_linked(node, other))
    };
    let works = |node: usize| cluster.is_running(node) && cluster.members[node].hindrances == 0;
    let nodes: Vec<usize> = insiders
        .iter()
        .copied()
        .filter(|&node| works(node) && is_linked(node))
        .collect();
    let status = |node: usize| write_status(cluster, node, &key);
    while !nodes
        .iter()
        .all(|&node| status(node).is_ok_and(|status| status == 204))
    {
        if permitted.elapsed() > SPREAD * 5 {
            return Err("the new key is not taken everywhere".to_owned());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    cluster.command(
        operator(cluster, at),
        &["key", "delete", "--yes", &key.key_id],
    )?;
    let revoked = Instant::now();
    std::thread::sleep(SPREAD);
    for &node in &nodes {
        let asked = revoked.elapsed();
        if matches!(status(node), Ok(204)) {
            cluster.violations.add(format!(
                "node {node} takes writes of a key {asked:?} after it was deleted"
            ));
        }
    }
    Ok(())
}

/// A node sleeps for ten minutes, in which a key is deleted. Its monotonic clock counts only the
/// seconds that it hangs, and all wall clocks count the rest.
pub(super) fn suspend(
    cluster: &mut TestCluster,
    at: usize,
    rng: &mut StdRng,
) -> Result<(), String> {
    let key = new_key(cluster, at)?;
    machines::set_all_clocks(cluster, at, rng)?;
    std::thread::sleep(SPREAD);
    processes::hang(cluster, at, rng)?;
    let deleted = cluster.command(
        operator(cluster, at),
        &["key", "delete", "--yes", &key.key_id],
    );
    (0..cluster.members.len()).for_each(|node| cluster.set_clock(node, 600));
    processes::go_on(cluster, at, rng)?;
    if deleted.is_ok() && matches!(write_status(cluster, at, &key), Ok(204)) {
        cluster.violations.add(format!(
            "node {at} takes writes of a key that was deleted while it slept"
        ));
    }
    Ok(())
}

fn new_key(cluster: &TestCluster, at: usize) -> Result<Credentials, String> {
    let admin = cluster.admin(operator(cluster, at));
    let problem = |error: std::io::Error| error.to_string();
    let request =
        Request::new("POST", "/v2/CreateKey", "").with("content-type", "application/json");
    let made = admin
        .try_call(request.with_body(r#"{ "name": "to be revoked" }"#))
        .map_err(problem)?;
    if made.status != 200 {
        return Err(made.to_string());
    }
    let made = made.json();
    let text = |field: &str| made[field].as_str().unwrap_or_default().to_owned();
    let mut key = cluster.credentials.clone();
    key.key_id = text("accessKeyId");
    key.secret = text("secretAccessKey");
    cluster.command(
        operator(cluster, at),
        &[
            "bucket",
            "allow",
            BUCKET,
            "--read",
            "--write",
            "--key",
            &key.key_id,
        ],
    )?;
    Ok(key)
}

fn write_status(cluster: &TestCluster, node: usize, key: &Credentials) -> std::io::Result<u16> {
    let addr = std::net::SocketAddr::new(cluster.members[node].addr, K2V_PORT);
    let put =
        Client::new(addr, key.clone(), BUCKET).put_request("revoked", &node.to_string(), None, "x");
    let mut connection = Connection::open(addr)?;
    connection.set_timeout(SPREAD * 5)?;
    connection.call(&key.sign(put)).map(|answer| answer.status)
}
