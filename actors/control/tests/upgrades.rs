//! Tests of upgrades in which nodes switch builds at any moment, while an operator finalises the
//! upgrade without any check.

use super::cluster::{Cluster, OLD};
use super::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use troupe_base::format::{FormatRange, FormatVersion};
use troupe_test_fakes::effort::tried;

const NEW: FormatRange = OLD.next();
const FINALIZE: Command = Command::FinalizeUpgrade {
    version: NEW.newest,
};
const NODES: [NodeId; 3] = [NodeId([1; 32]), NodeId([2; 32]), NodeId([3; 32])];

/// A cluster that the old program founded, and whose nodes all run the new one.
fn upgraded(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed, 3);
    cluster.found();
    NODES
        .into_iter()
        .for_each(|node| cluster.install(node, NEW));
    cluster
}

fn active(cluster: &Cluster) -> [FormatVersion; 3] {
    NODES.map(|node| cluster.state(node).format.active)
}

/// The promise: every node can go back until the upgrade is finalised, and none can once the new
/// version is in use.
fn check(cluster: &Cluster) -> Result<(), String> {
    let is_finalized = NODES
        .iter()
        .any(|node| cluster.state(*node).format.target == NEW.newest);
    if !is_finalized && !cluster.raised.is_empty() {
        return Err("a node cannot go back".to_owned());
    }
    if active(cluster).contains(&NEW.newest) && cluster.raised.len() < NODES.len() {
        return Err("the old program may meet the new version".to_owned());
    }
    cluster.broken.clone().map_or(Ok(()), Err)
}

/// Returns whether the new version came into use amid the faults.
fn run(seed: u64) -> Result<bool, String> {
    let mut cluster = upgraded(seed);
    let mut random = StdRng::seed_from_u64(!seed);
    for step in 0..12_000 {
        let node = NODES[random.random_range(0..NODES.len())];
        match random.random_range(0..1_000) {
            0..2 => cluster.install(node, OLD),
            2..5 => cluster.install(node, NEW),
            5..15 => {
                cluster.step(
                    node,
                    Event::Command {
                        request: RequestId(u64::MAX - step),
                        command: FINALIZE,
                    },
                );
            }
            _ => cluster.disturb_keeping_disks(node),
        }
        check(&cluster)?;
    }
    let was_activated = active(&cluster).contains(&NEW.newest);
    // Changes are decided whichever programs run, and the upgrade ends by itself once all are new.
    cluster.calm();
    check(&cluster)?;
    NODES
        .into_iter()
        .for_each(|node| cluster.install(node, NEW));
    cluster.rest(5);
    assert_eq!(
        active(&cluster),
        [cluster.state(NODES[0]).format.target; 3],
        "seed {seed}"
    );
    check(&cluster).map(|()| was_activated)
}

#[test]
fn a_node_can_go_back_until_the_upgrade_is_finalised_and_never_meets_a_newer_format() {
    // Some upgrades must end amid the faults and some not, whichever seeds those are.
    let mut activated = 0;
    for seed in 0..24 {
        activated += u64::from(run(seed).unwrap_or_else(|broken| panic!("seed {seed}: {broken}")));
        let runs = seed + 1;
        if runs >= tried(12, 2) && (1..runs).contains(&activated) {
            return;
        }
    }
    panic!("{activated} upgrades ended amid the faults");
}

#[test]
fn a_node_that_goes_back_just_before_the_decree_keeps_serving_and_is_waited_for() {
    let mut cluster = upgraded(0);
    cluster.install(NODES[2], OLD);
    cluster.command(NODES[1], FINALIZE);
    cluster.rest(70);
    assert_eq!(
        (active(&cluster), cluster.serving().len()),
        ([OLD.newest; 3], 3)
    );
    cluster.install(NODES[2], NEW);
    cluster.rest(3);
    assert_eq!(active(&cluster), [NEW.newest; 3]);
}

#[test]
fn a_node_whose_disk_hangs_before_its_store_is_raised_is_waited_for() {
    let mut cluster = upgraded(0);
    cluster.install(NODES[2], OLD);
    cluster.command(NODES[1], FINALIZE);
    cluster.stalled = Some(NODES[2]);
    cluster.install(NODES[2], NEW);
    cluster.rest(3);
    check(&cluster).unwrap();
}

#[test]
fn an_empty_store_takes_the_version_of_its_cluster_and_not_of_its_build() {
    let mut cluster = upgraded(0);
    cluster.lose_disk(NODES[2]);
    cluster.rest(5);
    assert_eq!((cluster.raised.len(), cluster.serving().len()), (0, 3));
    cluster.command(NODES[0], FINALIZE);
    cluster.lose_disk(NODES[2]);
    cluster.install(NODES[2], OLD);
    cluster.rest(5);
    assert_eq!(
        (cluster.raised.len(), cluster.serving().len()),
        (2, 2),
        "the old program stays out"
    );
    cluster.install(NODES[2], NEW);
    cluster.rest(5);
    assert_eq!((cluster.raised.len(), cluster.serving().len()), (3, 3));
}

#[test]
fn a_node_without_a_role_does_not_hold_up_an_upgrade() {
    let mut cluster = upgraded(0);
    let spare = cluster.add([7; 32], 0);
    cluster.rest(3);
    cluster.command(NODES[0], FINALIZE);
    assert_eq!(
        (active(&cluster), cluster.state(spare).format.active),
        ([NEW.newest; 3], OLD.newest)
    );
}

#[test]
fn a_new_cluster_runs_the_newest_version_of_its_build() {
    let mut cluster = Cluster::new(0, 3);
    NODES
        .into_iter()
        .for_each(|node| cluster.install(node, NEW));
    cluster.found();
    cluster.rest(3);
    assert_eq!(active(&cluster), [NEW.newest; 3]);
}

#[test]
fn the_version_neither_falls_nor_skips_one() {
    let mut plane = Plane::new();
    let active = plane.snapshot.format.active;
    for given in [active.0 - 1, active.0 + 2].map(FormatVersion) {
        let refusal = ControlError::WrongFormatVersion { given, active };
        assert_eq!(
            plane.run(Command::FinalizeUpgrade { version: given }),
            Err(refusal)
        );
    }
}
