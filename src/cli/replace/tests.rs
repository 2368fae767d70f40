use super::*;
use serde_json::{Value, json};

const OLD: &str = "aaaa";
const NEW: &str = "bbbb";
const THIRD: &str = "cccc";

fn pair() -> Replacement {
    Replacement {
        old: OLD.to_owned(),
        new: NEW.to_owned(),
    }
}

/// A cluster at `version`, with the given roles, live nodes and staged changes.
fn cluster(version: u64, with_roles: &[&str], up: &[&str], staged: &Value) -> ClusterState {
    let role = |id: &&str| json!({ "id": id, "zone": "z", "tags": ["t"], "capacity": 5000 });
    let layout = json!({
        "version": version,
        "roles": with_roles.iter().map(role).collect::<Vec<_>>(),
        "parameters": { "zoneRedundancy": "maximum", "replicationFactor": 3, "consistencyMode": "consistent" },
        "partitionSize": 1,
        "stagedRoleChanges": staged,
    });
    let node = |id: &str| json!({ "id": id, "isUp": up.contains(&id), "draining": false });
    let nodes = [OLD, NEW, THIRD].map(node);
    let status = json!({ "layoutVersion": version, "nodes": nodes });
    let history = history(version, version, 0);
    ClusterState {
        layout: serde_json::from_value(layout).unwrap(),
        history,
        status: serde_json::from_value(status).unwrap(),
    }
}

/// The old node lost its role in version 2, and has acknowledged version `old_ack`.
fn history(current: u64, oldest_live: u64, old_ack: u64) -> GetClusterLayoutHistoryResponse {
    let version = |number: u64| {
        let removed = if number == 2 { vec![OLD] } else { Vec::new() };
        let status = if number == current {
            "Current"
        } else {
            "Draining"
        };
        json!({ "version": number, "status": status, "storageNodes": 3, "gatewayNodes": 0, "removedNodes": removed })
    };
    let trackers = json!({ OLD: { "ack": old_ack, "sync": 1, "syncAck": 1 } });
    serde_json::from_value(json!({
        "currentVersion": current,
        "minAck": oldest_live,
        "versions": (1..=current).rev().map(version).collect::<Vec<_>>(),
        "updateTrackers": if oldest_live < current { trackers } else { Value::Null },
    }))
    .unwrap()
}

#[test]
fn each_state_that_an_interrupted_command_leaves_behind_has_a_next_step() {
    let nothing = json!([]);
    let own = json!([{ "id": OLD, "remove": true }, { "id": NEW, "zone": "z", "tags": [] }]);
    for staged in [&nothing, &own] {
        let step = pair()
            .next_step(&cluster(1, &[OLD, THIRD], &[NEW, THIRD], staged))
            .unwrap();
        let role = NodeAssignedRole {
            zone: "z".to_owned(),
            tags: vec!["t".to_owned()],
            capacity: Some(5000),
        };
        assert_eq!(step, ReplaceStep::Apply(role));
    }
    let applied = |history, up: &[&str]| {
        pair()
            .next_step(&ClusterState {
                history,
                ..cluster(2, &[NEW, THIRD], up, &nothing)
            })
            .unwrap()
    };
    assert_eq!(applied(history(2, 1, 1), &[NEW, THIRD]), ReplaceStep::Skip);
    assert_eq!(
        applied(history(2, 1, 2), &[NEW, THIRD]),
        ReplaceStep::Wait,
        "it was skipped"
    );
    assert_eq!(
        applied(history(2, 1, 1), &[OLD, NEW, THIRD]),
        ReplaceStep::Wait,
        "it hands over by itself"
    );
    assert_eq!(applied(history(2, 2, 0), &[NEW, THIRD]), ReplaceStep::Done);
}

#[test]
fn a_later_change_of_the_layout_does_not_undo_a_replacement() {
    let later = cluster(3, &[NEW, THIRD], &[NEW, THIRD], &json!([]));
    assert_eq!(
        pair()
            .next_step(&ClusterState {
                history: history(3, 2, 0),
                ..later
            })
            .unwrap(),
        ReplaceStep::Done
    );
}

#[test]
fn unintended_replacements_are_refused() {
    let nothing = json!([]);
    let refused = |cluster: ClusterState| pair().next_step(&cluster).unwrap_err();
    let all = [OLD, NEW, THIRD];
    assert!(matches!(
        refused(cluster(1, &[THIRD], &all, &nothing)),
        ReplaceError::NoRole(_)
    ));
    assert!(matches!(
        refused(cluster(1, &all, &all, &nothing)),
        ReplaceError::HasRole(_)
    ));
    assert!(
        matches!(
            refused(cluster(1, &[NEW, THIRD], &all, &nothing)),
            ReplaceError::NoRole(_)
        ),
        "the old node never had one"
    );
    assert!(matches!(
        refused(cluster(1, &[OLD, THIRD], &[THIRD], &nothing)),
        ReplaceError::NotConnected(_)
    ));
    let others = json!([{ "id": THIRD, "remove": true }]);
    assert!(matches!(
        refused(cluster(1, &[OLD, THIRD], &all, &others)),
        ReplaceError::OthersStaged
    ));
}

#[test]
fn a_shard_lacks_replicas_if_those_left_may_have_missed_a_write() {
    let map = |nodes: &[&str]| {
        let replicas = json!([{ "nodes": nodes, "shards": [4, 7] }]);
        serde_json::from_value(json!({ "versions": [{ "version": 1, "replicas": replicas }] }))
            .unwrap()
    };
    let gone = |nodes: &[&str]| nodes.iter().map(|node| (*node).to_owned()).collect();
    assert_eq!(
        without_enough_replicas(&map(&[OLD, NEW, THIRD]), &gone(&[OLD])),
        0
    );
    assert_eq!(
        without_enough_replicas(&map(&[OLD, NEW, THIRD]), &gone(&[OLD, NEW])),
        2
    );
    assert_eq!(without_enough_replicas(&map(&[OLD]), &gone(&[OLD])), 2);
    assert_eq!(without_enough_replicas(&map(&[OLD]), &gone(&[])), 0);
}

#[test]
fn a_dead_node_that_an_earlier_version_removed_is_named_until_it_is_skipped() {
    let third_by_new = Replacement {
        old: THIRD.to_owned(),
        new: NEW.to_owned(),
    };
    let awaited = |old_ack| {
        let cluster = ClusterState {
            history: history(3, 1, old_ack),
            ..cluster(3, &[NEW], &[NEW], &json!([]))
        };
        third_by_new.awaited_down_nodes(&cluster).concat()
    };
    assert!(awaited(2).contains(OLD) && awaited(2).contains("skip-dead-nodes --version 3"));
    assert_eq!(awaited(3), "");
}
