//! The scenarios: operations during whose disk flushes the power is cut.

use super::ledger::{delete, send};
use super::rig::{Rig, Step};
use crate::caller::{bucket, call, entry};
use crate::set;
use serde_json::Value;
use std::path::PathBuf;
use troupe_harness::{binary, unique};

#[derive(Clone, Copy)]
pub(super) struct Scenario {
    operation: &'static str,
    pub(super) nodes: usize,
    pub(super) replicas: usize,
    /// The nodes that lose power together. The flushes of all of them count.
    pub(super) victims: &'static [usize],
    /// Begins a round, on the nodes that the last round left.
    pub(super) prepare: Step,
    /// The operation, which the cut interrupts.
    pub(super) act: Step,
    /// Ends a round, after the nodes have recovered.
    pub(super) finish: Step,
}

/// All scenarios, the quickest first. Those of an upgrade need `TROUPE_TORTURE_NEW_BINARY`.
pub(super) fn all() -> Vec<Scenario> {
    let first_start = Scenario::new("first-start", Rig::erase, start_and_write);
    let checkpoint = Scenario::new("checkpoint", delete_ballast, fill_journal);
    let compaction = Scenario::new("compaction", start_and_write, compact);
    let refill = Scenario {
        finish: converge,
        ..Scenario::new("refill", wipe, refill)
    };
    let rebalance = Scenario {
        finish: converge,
        ..Scenario::new("rebalance", stage_layout, apply_layout)
    };
    let mut all = vec![
        first_start,
        checkpoint,
        compaction,
        Scenario::new("recovery", crash, start_and_write),
        Scenario::new("failed-write", fail_write, start_and_write),
    ];
    for victims in [&[0][..], &[0, 1, 2]] {
        let in_cluster = |scenario| Scenario {
            nodes: 3,
            replicas: 3,
            victims,
            ..scenario
        };
        all.extend([first_start, checkpoint, compaction, refill].map(in_cluster));
    }
    // With one replica, no other copy hides what a hand-over loses.
    all.extend([&[0][..], &[0, 1]].map(|victims| Scenario {
        nodes: 2,
        victims,
        ..rebalance
    }));
    if set("NEW_BINARY").is_some() {
        let upgrade = Scenario {
            finish: finish_upgrade,
            ..Scenario::new("upgrade", install_old, upgrade)
        };
        all.push(upgrade);
        all.extend([&[0][..], &[0, 1, 2]].map(|victims| Scenario {
            nodes: 3,
            replicas: 3,
            victims,
            ..upgrade
        }));
    }
    all
}

impl Scenario {
    /// For example `refill-1-of-3`, if one of three nodes loses power.
    pub(super) fn name(&self) -> String {
        format!(
            "{}-{}-of-{}",
            self.operation,
            self.victims.len(),
            self.nodes
        )
    }

    fn new(operation: &'static str, prepare: Step, act: Step) -> Scenario {
        Scenario {
            operation,
            nodes: 1,
            replicas: 1,
            victims: &[0],
            prepare,
            act,
            finish: |_| Ok(()),
        }
    }
}

fn start_and_write(rig: &mut Rig) -> Result<(), String> {
    rig.start()?;
    rig.write()?;
    rig.write()
}

/// Leaves a journal to replay, perhaps with a torn end.
fn crash(rig: &mut Rig) -> Result<(), String> {
    start_and_write(rig)?;
    rig.cut_during(Rig::write, &[0], 0, rig.ledger.acknowledged)
        .map(drop)
}

/// The node exits because a record does not reach the disk. The next process finds that record in
/// the page cache.
fn fail_write(rig: &mut Rig) -> Result<(), String> {
    start_and_write(rig)?;
    let text = unique("this write fails");
    rig.disks().fail_write(0, &text);
    match send(
        rig.nodes[0].addr,
        call("PUT", "failed", &[("sort_key", &text)]).with_body(text.repeat(1000)),
    ) {
        Ok(_) => Err("a write that the disk failed was acknowledged".to_owned()),
        Err(_) => rig.wait_for_exit(0).map(drop),
    }
}

fn delete_ballast(rig: &mut Rig) -> Result<(), String> {
    rig.start()?;
    rig.wait("the ballast is deleted", |rig| {
        delete(rig.nodes[0].addr, "ballast")
    })
    .map(drop)
}

/// Writes more rows than one transaction of a checkpoint takes, and then enough bytes to start one.
fn fill_journal(rig: &mut Rig) -> Result<(), String> {
    const VALUE_BYTES: usize = 900_000;
    let node = rig.nodes[0].addr;
    let rows: Value = (0..1000)
        .map(|row| entry("ballast", &row.to_string(), "row"))
        .collect();
    rig.wait("rows are written", |_| {
        send(node, bucket("POST", &[]).with_body(rows.to_string()))
    })?;
    rig.write()?;
    let due = gauge(rig, 0, "journal_max_bytes")? / troupe_base::limits::CHECKPOINT_JOURNAL_PARTS;
    for number in 0..due.div_ceil(VALUE_BYTES as u64) {
        let put = call(
            "PUT",
            "ballast",
            &[("sort_key", &format!("large-{number}"))],
        );
        send(
            node,
            put.with_body(vec![rig.ledger.acknowledged as u8; VALUE_BYTES]),
        )?;
    }
    rig.write()?;
    rig.wait("the checkpoint has ended", |rig| {
        match gauge(rig, 0, "journal_bytes")? {
            bytes if bytes < due => Ok(()),
            bytes => Err(format!("{bytes} bytes in the journal")),
        }
    })?;
    rig.write()
}

/// The copy, a write that must reach both files, the stop that swaps them, and the start on the new
/// file.
fn compact(rig: &mut Rig) -> Result<(), String> {
    let before = rig.log(0).len();
    let has_logged = |rig: &Rig, text: &str| match rig.log(0)[before..].contains(text) {
        true => Ok(()),
        false => Err(format!("the log lacks `{text}`")),
    };
    rig.wait("a compaction begins", |rig| {
        rig.command(0, &["repair", "compact"])
    })?;
    rig.wait("the rows are copied", |rig| {
        has_logged(rig, "the store is compacted")
    })?;
    rig.write()?;
    rig.stop(0)?;
    has_logged(rig, "the compacted file took the place")?;
    start_and_write(rig)
}

fn wipe(rig: &mut Rig) -> Result<(), String> {
    fill(rig)?;
    rig.wipe(0).map_err(|error| error.to_string())
}

/// A node with an empty disk copies all shards from its peers.
fn refill(rig: &mut Rig) -> Result<(), String> {
    start_and_write(rig)?;
    converge(rig)
}

/// Stages a layout in which half of the shards move, to the first node and from it in turn.
fn stage_layout(rig: &mut Rig) -> Result<(), String> {
    fill(rig)?;
    let capacities = if gauge(rig, 0, "layout_version")?.is_multiple_of(2) {
        ["1G", "3G"]
    } else {
        ["3G", "1G"]
    };
    for (at, capacity) in capacities.into_iter().enumerate() {
        let address = rig.command(at, &["node", "id", "-q"])?;
        let id = address.trim().split('@').next().unwrap_or_default();
        rig.wait("a role is staged", |rig| {
            rig.command(0, &["layout", "assign", "-z", "zone", "-c", capacity, id])
        })?;
    }
    Ok(())
}

fn apply_layout(rig: &mut Rig) -> Result<(), String> {
    let version = gauge(rig, 0, "layout_version")? + 1;
    rig.command(0, &["layout", "apply", "--version", &version.to_string()])?;
    rig.write()?;
    converge(rig)
}

/// Gives a new cluster some shards to transfer.
fn fill(rig: &mut Rig) -> Result<(), String> {
    rig.start()?;
    while rig.ledger.acknowledged < 32 {
        rig.write()?;
    }
    converge(rig)
}

/// Waits until no shard is on its way, and checks the ledger again.
fn converge(rig: &mut Rig) -> Result<(), String> {
    rig.wait("all transfers have ended", |rig| {
        let mut items = Vec::new();
        for at in 0..rig.nodes.len() {
            if rig
                .ask(at, "/v2/GetClusterLayoutHistory")?
                .text()
                .contains("Draining")
            {
                return Err(format!("node {at} has two layout versions"));
            }
            let metrics = rig.ask(at, "/metrics")?;
            let shards = ["receiving", "recovering", "dropping"]
                .map(|state| metrics.metric(&format!("troupe_shards_{state}")));
            if shards != [0; 3] {
                return Err(format!(
                    "node {at} receives, recovers and drops {shards:?} shards"
                ));
            }
            items.push(metrics.metric("troupe_items"));
        }
        match items[..] {
            [first, second, third] if first != second || first != third => {
                Err(format!("the replicas have {items:?} items"))
            }
            _ => Ok(()),
        }
    })?;
    rig.check()
}

fn install_old(rig: &mut Rig) -> Result<(), String> {
    rig.nodes.iter_mut().for_each(|node| node.binary = binary());
    rig.is_finalized = false;
    rig.erase()?;
    start_and_write(rig)
}

/// Node by node. After a cut before the finalisation, the victims go back to the old program.
fn upgrade(rig: &mut Rig) -> Result<(), String> {
    for at in 0..rig.nodes.len() {
        rig.stop(at)?;
        rig.nodes[at].binary = new_binary();
        let started = start_and_write(rig);
        rig.nodes[at].binary = binary();
        started?;
    }
    if upgrade_state(rig)? != "unfinalized" {
        return Err("the new program has no newer format version".to_owned());
    }
    rig.nodes
        .iter_mut()
        .for_each(|node| node.binary = new_binary());
    finalize(rig)
}

/// An acknowledged finalisation holds, and an interrupted upgrade can be completed.
fn finish_upgrade(rig: &mut Rig) -> Result<(), String> {
    if rig.is_finalized && upgrade_state(rig)? == "unfinalized" {
        return Err("an acknowledged finalisation is lost".to_owned());
    }
    for at in 0..rig.nodes.len() {
        if std::mem::replace(&mut rig.nodes[at].binary, new_binary()) != new_binary() {
            rig.stop(at)?;
        }
    }
    rig.start()?;
    finalize(rig)?;
    rig.check()
}

fn finalize(rig: &mut Rig) -> Result<(), String> {
    rig.wait("the upgrade is finalised", |rig| {
        rig.command(0, &["upgrade", "finalize", "--yes"])
    })?;
    rig.is_finalized = true;
    rig.write()
}

fn upgrade_state(rig: &Rig) -> Result<Value, String> {
    Ok(rig.ask(0, "/troupe/v1/GetUpgradeStatus")?.json()["state"].take())
}

fn new_binary() -> PathBuf {
    set("NEW_BINARY").expect("the scenario was chosen").into()
}

fn gauge(rig: &Rig, at: usize, name: &str) -> Result<u64, String> {
    Ok(rig.ask(at, "/metrics")?.metric(&format!("troupe_{name}")))
}
