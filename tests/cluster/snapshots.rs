//! Tests a cluster member that restarts from an on-disk snapshot, which it took while serving
//! requests.

use crate::faults::wait_until_whole;
use crate::users::read_as_user;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::path::Path;
use troupe_harness::home::find;
use troupe_harness::load::{Load, check_all, for_a_while};
use troupe_harness::{Cluster, now_ms};

const WRITERS: usize = 8;

#[test]
fn a_node_that_is_restored_from_a_snapshot_costs_no_write_and_revives_nothing() {
    let mut cluster = Cluster::start(3);
    let load = Load::start(WRITERS, &cluster.k2v_addrs(), &cluster.credentials, 6);
    let mut rng = StdRng::seed_from_u64(6);
    let issued = now_ms();
    for_a_while(&mut rng);
    let ran = cluster.try_command(0, &["meta", "snapshot", "--all"]);
    assert!(
        ran.is_success() && ran.err.contains("may lack acknowledged writes"),
        "{ran:?}"
    );
    let taken = ran.text();
    let snapshots: Vec<&str> = taken
        .lines()
        .filter_map(|line| {
            line.split_whitespace()
                .last()
                .filter(|path| Path::new(path).is_dir())
        })
        .collect();
    assert_eq!(snapshots.len(), 3, "{taken}");
    let meta = cluster.node(2).home.path().join("meta");
    let snapshot = snapshots
        .iter()
        .find(|path| Path::new(path).starts_with(&meta))
        .unwrap();
    for_a_while(&mut rng);
    for_a_while(&mut rng);
    cluster.kill(2);
    let old = cluster.home(2).path().join("old");
    std::fs::rename(&meta, &old).unwrap();
    std::fs::rename(
        old.join(Path::new(snapshot).strip_prefix(&meta).unwrap()),
        &meta,
    )
    .unwrap();
    let data = find(&meta.join("store"), "data.mdb").unwrap();
    let intact = std::fs::read(&data).unwrap();
    let mut flipped = std::fs::read(&data).unwrap();
    flipped[intact.len() / 2] ^= 1;
    std::fs::write(&data, flipped).unwrap();
    assert!(
        cluster.members[2]
            .cli
            .fail(&["server"])
            .err
            .contains("data.mdb has changed")
    );
    std::fs::write(&data, intact).unwrap();
    cluster.start_node(2);
    cluster.wait_until_served(2);
    wait_until_whole(&cluster, 2);
    for_a_while(&mut rng);
    check_all(&cluster, load);
    assert_eq!(
        read_as_user(&cluster, 2, issued).status,
        404,
        "the peers have all revocations"
    );
}
