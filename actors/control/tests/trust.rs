//! Tests of what nodes receive and may do as they gain and lose roles, and of the effects of wrong
//! clocks.

use super::cluster::Cluster;
use super::*;
use crate::layout::LayoutsInUse;
use ed25519_dalek::SigningKey;
use std::sync::Arc;
use troupe_base::ids::ShardIndex;
use troupe_base::limits::{TIMESTAMP_AHEAD_MS_MAX, TIMESTAMP_CEILING_MS};

/// When the simulated clusters begin.
const BEGIN_MS: u64 = 1_700_000_000_000;

/// Nodes with the keys `[1; 32]`, `[2; 32]`, … and the given clock offsets. The first three have a
/// role.
fn founded<const N: usize>(clocks_ms: [i64; N]) -> (Cluster, [NodeId; N]) {
    let mut cluster = Cluster::new(0, 0);
    let mut numbers = 1..;
    let nodes = clocks_ms.map(|clock_ms| cluster.add([numbers.next().unwrap(); 32], clock_ms));
    nodes[..3]
        .iter()
        .for_each(|node| cluster.command(nodes[0], stage(*node, "here")));
    cluster.command(nodes[0], Command::ApplyLayout { version: 1 });
    (cluster, nodes)
}

#[test]
fn a_node_gets_keys_and_makes_changes_only_while_it_has_a_role() {
    let (mut cluster, nodes @ [first, _, _, new]) = founded([0; 4]);
    let mut numbers = 20..;
    let mut rights = |cluster: &mut Cluster| {
        let [gets, makes] = [(first, new), (new, first)].map(|(at, other)| {
            let key = KeyId::from_random([numbers.next().unwrap(); 12]);
            cluster.command(at, create_key(key, "key"));
            cluster.state(other).keys.contains_key(&key)
        });
        [gets, makes, cluster.serving().contains_key(&new)]
    };
    cluster.command(first, stage(new, "here"));
    assert_eq!(rights(&mut cluster), [false; 3], "a staged role is none");
    cluster.command(first, Command::ApplyLayout { version: 2 });
    assert_eq!(rights(&mut cluster), [true; 3]);
    cluster.command(
        first,
        Command::StageLayout {
            roles: vec![(new, StagedRole::Remove)],
            parameters: None,
        },
    );
    cluster.command(first, Command::ApplyLayout { version: 3 });
    assert_eq!(rights(&mut cluster), [true; 3], "it hands over its shards");
    let synced = Event::Synced {
        version: 3,
        shards: ShardIndex::all().collect(),
    };
    for event in [
        Event::LayoutsInUse(LayoutsInUse::NONE),
        synced,
        // Once to release the older version, and once to drain it.
        Event::LayoutsInUse(LayoutsInUse::NONE),
        Event::LayoutsInUse(LayoutsInUse::NONE),
    ] {
        nodes
            .iter()
            .for_each(|node| cluster.step(*node, event.clone()));
        cluster.rest(2);
    }
    assert_eq!(rights(&mut cluster), [false; 3]);
}

#[test]
fn a_node_that_is_behind_or_wiped_catches_up_from_a_peer_that_joined_since() {
    let (mut cluster, [first, second, late, new]) = founded([0; 4]);
    cluster.cut_off(Some(late));
    for command in [
        stage(new, "here"),
        Command::ApplyLayout { version: 2 },
        create_key(KEY, "key"),
    ] {
        cluster.command(first, command);
    }
    cluster.end(first);
    cluster.end(second);
    cluster.cut_off(None);
    cluster.rest(5);
    assert!(cluster.state(late).keys.contains_key(&KEY));
    cluster.lose_disk(late);
    cluster.rest(5);
    assert!(cluster.state(late).keys.contains_key(&KEY));
}

#[test]
fn a_node_cannot_give_itself_a_role() {
    let (mut cluster, [first, _, _, forger]) = founded([0; 4]);
    let current = cluster.state(first).current_layout();
    let role = StagedRole::Assign(current.roles[&first].clone());
    let next = Arc::new(
        current
            .next([(&forger, &role)], current.parameters.clone())
            .unwrap(),
    );
    let sign = |key, version| {
        Some(LayoutSignature::new(
            &SigningKey::from_bytes(&[key; 32]),
            version,
        ))
    };
    // No signature, its own, one of another version, and a true one.
    let versions = [None, sign(4, &next), sign(2, &current), sign(2, &next)].map(|signature| {
        let mut offered = ControlState {
            layouts: [(2, Arc::clone(&next))].into(),
            ..ControlState::default()
        };
        offered
            .layout_signatures
            .extend(signature.map(|signature| (2, signature)));
        cluster.forge(
            forger,
            first,
            ControlMessage::Rows {
                is_broadcast: true,
                rows: offered.to_rows(),
                whole: None,
            },
        );
        cluster.rest(1);
        cluster.state(first).current_layout().number
    });
    assert_eq!(versions, [1, 1, 1, 2]);
}

#[test]
fn a_node_with_a_wrong_clock_timestamps_by_the_clusters_time() {
    for clock_ms in [1 << 62, 86_400_000, -86_400_000] {
        let (mut cluster, [first, _, wrong]) = founded([0, 0, clock_ms]);
        cluster.command(wrong, create_bucket(BUCKET, "photos"));
        let timestamp = cluster.state(first).global_aliases[&alias("photos")].timestamp();
        assert!(
            timestamp.time_ms.abs_diff(BEGIN_MS) < TIMESTAMP_AHEAD_MS_MAX,
            "{clock_ms}: {timestamp:?}"
        );
    }
}

/// The name `photos`, set to no bucket.
fn timestamped(time_ms: u64, node: NodeId) -> ControlState {
    let name = (
        alias("photos"),
        Latest::new(Timestamp { time_ms, node }, None),
    );
    ControlState {
        global_aliases: [name].into(),
        ..ControlState::default()
    }
}

#[test]
fn voters_refuse_a_proposal_that_is_timestamped_far_ahead() {
    let (mut cluster, [first, _, proposer]) = founded([0; 3]);
    let are_chosen = [2 * TIMESTAMP_AHEAD_MS_MAX, TIMESTAMP_AHEAD_MS_MAX].map(|ahead_ms| {
        let [_, _, proposal] =
            cluster.carriers(proposer, first, &timestamped(BEGIN_MS + ahead_ms, proposer));
        cluster.forge(proposer, first, proposal);
        cluster.rest(10);
        cluster
            .state(first)
            .global_aliases
            .contains_key(&alias("photos"))
    });
    assert_eq!(are_chosen, [false, true]);
}

#[test]
fn the_highest_timestamp_that_is_taken_can_be_overwritten() {
    let (mut cluster, nodes @ [first, _, forger]) = founded([0; 3]);
    for time_ms in [TIMESTAMP_CEILING_MS + BEGIN_MS, u64::MAX] {
        let [gossip, _, _] = cluster.carriers(forger, first, &timestamped(time_ms, forger));
        cluster.forge(forger, first, gossip);
    }
    cluster.rest(5);
    cluster.command(first, create_bucket(BUCKET, "photos"));
    let expected = Latest::new(
        Timestamp {
            time_ms: TIMESTAMP_CEILING_MS + BEGIN_MS + 1,
            node: first,
        },
        Some(BUCKET),
    );
    for node in nodes {
        assert_eq!(
            cluster.state(node).global_aliases[&alias("photos")],
            expected
        );
    }
}
