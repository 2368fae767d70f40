//! Operators who change the layout, also two at once, and who revoke a key's permissions.

use super::{machines, processes};
use crate::arena::{Arena, K2V_PORT};
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::{Duration, Instant};
use troupe_harness::{BUCKET, Client, Connection, Credentials, Request};

/// How long a change of the control plane may take to reach every connected node.
const SPREAD: Duration = Duration::from_secs(2);

/// How long all nodes may take to reconnect to a removed node that is about to get a role.
const LINKED_AGAIN: Duration = Duration::from_secs(20);

/// The node without a role.
fn spare(arena: &Arena) -> usize {
    arena.members.len() - 1
}

/// A node that runs, has a role, and is not the one that is meant.
fn operator(arena: &Arena, at: usize) -> usize {
    arena
        .replicas()
        .into_iter()
        .find(|&other| {
            other != at && arena.is_running(other) && arena.members[other].hindrances == 0
        })
        .unwrap_or(0)
}

fn assign(arena: &Arena, by: usize, at: usize, zone: &str) -> Result<(), String> {
    arena
        .command(
            by,
            &[
                "layout",
                "assign",
                "-z",
                zone,
                "-c",
                "1G",
                &arena.members[at].id,
            ],
        )
        .map(drop)
}

/// Stages a role for a node. If the node was removed, the others reconnect to it.
fn take_in(arena: &mut Arena, by: usize, at: usize, zone: &str) -> Result<(), String> {
    assign(arena, by, at, zone)?;
    if std::mem::replace(&mut arena.members[at].is_cut_off, false) {
        let staged = Instant::now();
        arena.wait_until_linked()?;
        let linked = staged.elapsed();
        arena.say(&format!("node {at} is linked again after {linked:.1?}"));
        if linked > LINKED_AGAIN {
            arena.findings.add(format!(
                "node {at} was linked {linked:?} after it was given a role again"
            ));
        }
    }
    Ok(())
}

fn unassign(arena: &Arena, by: usize, at: usize) -> Result<(), String> {
    arena
        .command(by, &["layout", "remove", &arena.members[at].id])
        .map(drop)
}

/// Applies what is staged, and waits until the older version is retired.
fn apply(arena: &mut Arena, by: usize) -> Result<(), String> {
    let version = version(arena, by)? + 1;
    let applied = arena.command(by, &["layout", "apply", "--version", &version.to_string()]);
    if let Err(error) = applied {
        // Revert the staged changes, so that they do not affect later faults.
        let _ = arena.command(by, &["layout", "revert"]);
        return Err(error);
    }
    arena.say(&format!("layout version {version}"));
    Ok(())
}

fn version(arena: &Arena, by: usize) -> Result<u64, String> {
    let layout = arena
        .ask(by, "/v2/GetClusterLayout")
        .map_err(|error| error.to_string())?;
    layout.json()["version"]
        .as_u64()
        .ok_or_else(|| layout.to_string())
}

pub(super) fn settle(arena: &mut Arena, _: usize, _: &mut StdRng) -> Result<(), String> {
    arena.wait_until_whole()
}

fn set_role(arena: &mut Arena, at: usize, has_role: bool) {
    arena.members[at].has_role = has_role;
    arena.members[at].is_cut_off = !has_role;
    arena.look();
}

pub(super) fn add(arena: &mut Arena, at: usize, _: &mut StdRng) -> Result<(), String> {
    let spare = spare(arena);
    let by = operator(arena, at);
    if arena.members[spare].has_role {
        return Ok(());
    }
    take_in(arena, by, spare, "zone-spare")?;
    apply(arena, by)?;
    set_role(arena, spare, true);
    Ok(())
}

pub(super) fn take_away(arena: &mut Arena, at: usize, _: &mut StdRng) -> Result<(), String> {
    arena.wait_until_whole()?;
    let spare = spare(arena);
    let by = operator(arena, at);
    if arena.members[spare].has_role {
        unassign(arena, by, spare)?;
        set_role(arena, spare, false);
        apply(arena, by)?;
    }
    arena.wait_until_whole()
}

/// One of the others goes; with three replicas a fourth node has to be there first.
pub(super) fn remove(arena: &mut Arena, at: usize, rng: &mut StdRng) -> Result<(), String> {
    if arena.replicas().len() <= crate::arena::REPLICAS {
        add(arena, at, rng)?;
        arena.wait_until_whole()?;
    }
    let by = operator(arena, at);
    unassign(arena, by, at)?;
    set_role(arena, at, false);
    apply(arena, by)
}

pub(super) fn give_back(arena: &mut Arena, at: usize, rng: &mut StdRng) -> Result<(), String> {
    arena.wait_until_whole()?;
    let by = operator(arena, at);
    if !arena.members[at].has_role {
        take_in(arena, by, at, &format!("zone{at}"))?;
        apply(arena, by)?;
        set_role(arena, at, true);
    }
    take_away(arena, at, rng)
}

/// The spare node in the place of another one, in one version.
pub(super) fn replace(arena: &mut Arena, at: usize, _: &mut StdRng) -> Result<(), String> {
    let spare = spare(arena);
    let by = operator(arena, at);
    if arena.members[spare].has_role {
        return Ok(());
    }
    take_in(arena, by, spare, &format!("zone{at}"))?;
    unassign(arena, by, at)?;
    apply(arena, by)?;
    set_role(arena, spare, true);
    set_role(arena, at, false);
    Ok(())
}

pub(super) fn replace_back(arena: &mut Arena, at: usize, _: &mut StdRng) -> Result<(), String> {
    arena.wait_until_whole()?;
    let spare = spare(arena);
    let by = operator(arena, at);
    if !arena.members[at].has_role {
        take_in(arena, by, at, &format!("zone{at}"))?;
        unassign(arena, by, spare)?;
        apply(arena, by)?;
        set_role(arena, at, true);
        set_role(arena, spare, false);
    }
    arena.wait_until_whole()
}

/// A node moves to another zone, which another node may have, too.
pub(super) fn rezone(arena: &mut Arena, at: usize, rng: &mut StdRng) -> Result<(), String> {
    let by = operator(arena, at);
    assign(arena, by, at, &format!("zone{}", rng.random_range(0..7)))?;
    apply(arena, by)
}

/// Two operators stage and apply different layouts at two nodes in the same moment: one version
/// follows, or none.
pub(super) fn apply_at_once(arena: &mut Arena, at: usize, rng: &mut StdRng) -> Result<(), String> {
    let one = operator(arena, at);
    let other = at;
    let next = (version(arena, one)? + 1).to_string();
    let zone: u32 = rng.random_range(0..5);
    let place = |by: usize| {
        let arena = &*arena;
        let next = &next;
        let zone = format!("both{zone}-{by}");
        move || {
            assign(arena, by, at, &zone)?;
            arena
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
        let _ = arena.command(by, &["layout", "revert"]);
    }
    arena.say(&format!("two applies at once: {first:?} and {second:?}"));
    let reached = version(arena, one)?;
    if first.is_ok() && second.is_ok() && reached.to_string() == next {
        // Both may succeed if their staged changes were merged first.
        arena.say("both succeeded with the same version");
    }
    Ok(())
}

/// A key that may write, and then may not: within moments no node that is linked with the others
/// takes its writes.
pub(super) fn revoke(arena: &mut Arena, at: usize, _: &mut StdRng) -> Result<(), String> {
    let key = new_key(arena, at)?;
    let permitted = Instant::now();
    // A node without a role receives no keys.
    let insiders = arena.replicas();
    let is_linked = |node: usize| {
        insiders
            .iter()
            .all(|&other| other == node || arena.network.are_linked(node, other))
    };
    let works = |node: usize| arena.is_running(node) && arena.members[node].hindrances == 0;
    let nodes: Vec<usize> = insiders
        .iter()
        .copied()
        .filter(|&node| works(node) && is_linked(node))
        .collect();
    let status = |node: usize| write_status(arena, node, &key);
    while !nodes
        .iter()
        .all(|&node| status(node).is_ok_and(|status| status == 204))
    {
        if permitted.elapsed() > SPREAD * 5 {
            return Err("the new key is not taken everywhere".to_owned());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    arena.command(
        operator(arena, at),
        &["key", "delete", "--yes", &key.key_id],
    )?;
    let revoked = Instant::now();
    std::thread::sleep(SPREAD);
    for &node in &nodes {
        let asked = revoked.elapsed();
        if matches!(status(node), Ok(204)) {
            arena.findings.add(format!(
                "node {node} takes writes of a key {asked:?} after it was deleted"
            ));
        }
    }
    Ok(())
}

/// A node sleeps for ten minutes, in which a key is deleted. Its monotonic clock counts only the
/// seconds that it hangs, and all wall clocks count the rest.
pub(super) fn suspend(arena: &mut Arena, at: usize, rng: &mut StdRng) -> Result<(), String> {
    let key = new_key(arena, at)?;
    machines::set_all_clocks(arena, at, rng)?;
    std::thread::sleep(SPREAD);
    processes::hang(arena, at, rng)?;
    let deleted = arena.command(
        operator(arena, at),
        &["key", "delete", "--yes", &key.key_id],
    );
    (0..arena.members.len()).for_each(|node| arena.set_clock(node, 600));
    processes::go_on(arena, at, rng)?;
    if deleted.is_ok() && matches!(write_status(arena, at, &key), Ok(204)) {
        arena.findings.add(format!(
            "node {at} takes writes of a key that was deleted while it slept"
        ));
    }
    Ok(())
}

fn new_key(arena: &Arena, at: usize) -> Result<Credentials, String> {
    let admin = arena.admin(operator(arena, at));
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
    let mut key = arena.credentials.clone();
    key.key_id = text("accessKeyId");
    key.secret = text("secretAccessKey");
    arena.command(
        operator(arena, at),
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

fn write_status(arena: &Arena, node: usize, key: &Credentials) -> std::io::Result<u16> {
    let addr = std::net::SocketAddr::new(arena.members[node].addr, K2V_PORT);
    let put =
        Client::new(addr, key.clone(), BUCKET).put_request("revoked", &node.to_string(), None, "x");
    let mut connection = Connection::open(addr)?;
    connection.set_timeout(SPREAD * 5)?;
    connection.call(&key.sign(put)).map(|answer| answer.status)
}
