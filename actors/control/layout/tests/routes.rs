use super::*;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::ShardIndex;

fn shard() -> ShardIndex {
    ShardIndex::new(0).unwrap()
}

fn sets(layout: &Layout) -> Vec<Vec<NodeId>> {
    layout
        .write_sets(shard())
        .iter()
        .map(|set| set.nodes.to_vec())
        .collect()
}

fn nodes(numbers: &[u8]) -> Vec<NodeId> {
    numbers.iter().map(|number| node(*number)).collect()
}

/// The progress if all these nodes report the same tracker.
fn all_report(numbers: &[u8], tracker: &Tracker) -> BTreeMap<NodeId, NodeProgress> {
    let progress = NodeProgress {
        tracker: tracker.clone(),
        ..NodeProgress::default()
    };
    numbers
        .iter()
        .map(|number| (node(*number), progress.clone()))
        .collect()
}

fn synced(version: u64, acked: u64) -> Tracker {
    let synced = BTreeMap::from([(version, ShardIndex::all().collect())]);
    Tracker {
        acked,
        synced,
        ..Tracker::default()
    }
}

fn acked(version: u64) -> Tracker {
    Tracker {
        acked: version,
        ..Tracker::default()
    }
}

#[test]
fn without_a_version_no_shard_has_replicas() {
    let layout = Layout::of([], BTreeMap::new(), 0);
    assert!(!layout.is_assigned() && layout.write_sets(shard()).is_empty());
    assert!(layout.read_set(shard()).nodes.is_empty());
    assert_eq!(
        (
            layout.version().number,
            layout.oldest_live(),
            layout.sync_version()
        ),
        (0, 0, None)
    );
}

#[test]
fn a_node_may_have_unreplicated_writes_until_its_version_with_one_replica_retires() {
    let is_at_risk = |versions: &[(u8, &[u8])], at| {
        Layout::of(versions_of(versions), BTreeMap::new(), 0).may_have_unreplicated_writes(node(at))
    };
    assert!(is_at_risk(&[(1, &[1])], 1));
    assert!(is_at_risk(&[(1, &[1]), (2, &[1, 2, 3])], 1));
    assert!(!is_at_risk(&[(1, &[1]), (2, &[1, 2, 3])], 2));
    assert!(!is_at_risk(&[(2, &[1, 2, 3])], 1));
}

#[test]
fn a_sole_replica_is_one_that_every_live_version_gives_a_shard_and_nobody_else() {
    let is_sole = |layout: Layout| layout.is_sole_replica(node(1), shard());
    assert!(is_sole(Layout::of(
        versions_of(&[(1, &[1])]),
        BTreeMap::new(),
        0
    )));
    assert!(!is_sole(Layout::of(
        versions_of(&[(1, &[1]), (2, &[1, 2])]),
        BTreeMap::new(),
        0
    )));
    // A node without a layout does not know which other nodes hold the shard.
    assert!(!is_sole(Layout::of([], BTreeMap::new(), 0)));
}

#[test]
fn a_write_needs_a_quorum_in_each_live_version_and_reads_ask_the_oldest() {
    let layout = Layout::of(versions(&[&[1, 2, 3], &[4, 5, 6]]), BTreeMap::new(), 0);
    assert_eq!(sets(&layout), [nodes(&[1, 2, 3]), nodes(&[4, 5, 6])]);
    assert!(
        layout
            .write_sets(shard())
            .iter()
            .all(|set| (set.read_quorum, set.write_quorum) == (2, 2))
    );
    assert_eq!(layout.read_set(shard()).nodes.to_vec(), nodes(&[1, 2, 3]));
    assert_eq!(
        layout.replica_nodes(shard()),
        BTreeSet::from_iter(nodes(&[1, 2, 3, 4, 5, 6]))
    );
}

#[test]
fn no_replica_compares_before_every_node_with_a_role_has_acked() {
    let versions = versions(&[&[1, 2, 3], &[4, 5, 6]]);
    let layout = Layout::of(versions.clone(), all_report(&[1, 2, 3, 4, 5], &acked(2)), 0);
    assert_eq!(layout.sync_version(), None);
    let layout = Layout::of(versions, all_report(&[1, 2, 3, 4, 5, 6], &acked(2)), 0);
    assert_eq!(layout.sync_version(), Some(2));
    assert_eq!(
        (layout.to_sync(node(4)).len(), layout.to_sync(node(1)).len()),
        (1024, 0)
    );
    assert_eq!(
        layout.sources(shard(), 2),
        BTreeSet::from_iter(nodes(&[1, 2, 3]))
    );
}

#[test]
fn reads_move_up_when_the_last_replica_has_synced() {
    let versions = versions(&[&[1, 2, 3], &[4, 5, 6]]);
    let mut progress = all_report(&[1, 2, 3, 6], &acked(2));
    progress.extend(all_report(&[4, 5], &synced(2, 2)));
    let layout = Layout::of(versions.clone(), progress.clone(), 0);
    assert_eq!(layout.read_set(shard()).nodes.to_vec(), nodes(&[1, 2, 3]));
    progress.extend(all_report(&[6], &synced(2, 2)));
    let layout = Layout::of(versions, progress, 0);
    assert_eq!(layout.read_set(shard()).nodes.to_vec(), nodes(&[4, 5, 6]));
    assert_eq!(sets(&layout).len(), 2, "a node may still read by version 1");
}

/// A node that knows only versions 1 and 2 may retire the first, and then writes only by the
/// second.
#[test]
fn replicas_that_a_version_brings_back_are_read_only_once_they_compared() {
    let there = versions(&[&[1, 2, 3], &[3, 4, 5], &[1, 2, 3]]);
    let moved = all_report(
        &[1, 2, 3, 4, 5],
        &Tracker {
            released: 2,
            ..synced(2, 2)
        },
    );
    assert_eq!(
        sets(&Layout::of(there[..2].to_vec(), moved, 0)),
        [nodes(&[3, 4, 5])]
    );
    let layout = Layout::of(there.clone(), BTreeMap::new(), 0);
    assert_eq!(
        layout.reads_by(),
        1,
        "a reader by version 3 would miss what is written by version 2"
    );
    let layout = Layout::of(there, all_report(&[1, 2, 3, 4, 5], &synced(3, 3)), 0);
    assert_eq!(layout.reads_by(), 3);
}

#[test]
fn a_version_retires_when_every_node_reads_by_the_next_one_and_not_before() {
    let versions = versions(&[&[1, 2, 3], &[4, 5, 6]]);
    let released = Tracker {
        released: 2,
        ..synced(2, 2)
    };
    let mut progress = all_report(&[1, 2, 4, 5, 6], &released);
    progress.extend(all_report(&[3], &acked(2)));
    let layout = Layout::of(versions.clone(), progress.clone(), 0);
    assert_eq!(
        (layout.oldest_live(), !layout.keeps(node(1), shard())),
        (1, false)
    );
    progress.extend(all_report(
        &[3],
        &Tracker {
            released: 2,
            ..acked(2)
        },
    ));
    let layout = Layout::of(versions.clone(), progress, 0);
    assert_eq!(
        (layout.oldest_live(), sets(&layout)),
        (2, vec![nodes(&[4, 5, 6])])
    );
    assert!(!layout.keeps(node(1), shard()) && layout.keeps(node(4), shard()));
    assert!(layout.has_role(node(4)) && !layout.has_role(node(1)));

    let layout = Layout::of(versions, BTreeMap::new(), 2);
    assert_eq!(
        layout.oldest_live(),
        2,
        "what has retired stays so, even if every tracker were lost"
    );
}

/// No replica has anything to compare, so none has to report that it synced.
#[test]
fn a_version_with_the_same_replicas_takes_over_as_soon_as_it_is_acked() {
    let versions = versions(&[&[1, 2, 3], &[1, 2, 3]]);
    let layout = Layout::of(versions.clone(), BTreeMap::new(), 0);
    assert_eq!(
        (layout.oldest_live(), sets(&layout)),
        (1, vec![nodes(&[1, 2, 3])])
    );
    let released = Tracker {
        released: 2,
        ..acked(2)
    };
    let layout = Layout::of(versions, all_report(&[1, 2, 3], &released), 0);
    assert_eq!((layout.oldest_live(), layout.sync_version()), (2, None));
}

/// Of three replicas two hold a write. If two are left, a read asks one, which may be the one that
/// lacks it.
#[test]
fn replicas_that_stay_compare_before_fewer_of_them_are_read() {
    let fewer = versions_of(&[(3, &[1, 2, 3]), (2, &[1, 2])]);
    let layout = Layout::of(fewer.clone(), all_report(&[1, 2, 3], &acked(2)), 0);
    assert_eq!(
        (layout.comparing_all(), layout.reads_by()),
        (BTreeSet::from([2]), 1)
    );
    assert_eq!(layout.to_sync(node(1)).len(), 1024);
    assert_eq!(
        Layout::of(fewer, all_report(&[1, 2, 3], &synced(2, 2)), 0).reads_by(),
        2
    );
    let more = Layout::of(
        versions_of(&[(2, &[1, 2]), (3, &[1, 2, 3])]),
        BTreeMap::new(),
        0,
    );
    assert_eq!(more.comparing_all(), BTreeSet::new());
}

/// Only the mode changes. No shard moves, but a write that one replica acknowledged alone must
/// reach the others.
#[test]
fn a_stricter_mode_is_read_by_once_the_replicas_compared() {
    let mode = |before: &LayoutVersion, consistency| {
        let parameters = LayoutParameters {
            consistency,
            ..before.parameters.clone()
        };
        Arc::new(before.next([], parameters).unwrap())
    };
    let first = versions(&[&[1, 2, 3]]).remove(0);
    let dangerous = mode(&first, Consistency::Dangerous);
    let back = mode(&dangerous, Consistency::Consistent);
    let layout = Layout::of([first, Arc::clone(&dangerous)], BTreeMap::new(), 0);
    let set = layout.read_set(shard());
    assert_eq!(
        (set.read_quorum, set.write_quorum),
        (1, 1),
        "reads go on at once"
    );
    let needed: Vec<usize> = layout
        .write_sets(shard())
        .iter()
        .map(|set| set.write_quorum)
        .collect();
    assert_eq!(needed, [2, 1], "a node may still read by the stricter one");
    let layout = Layout::of(
        [dangerous, Arc::clone(&back)],
        all_report(&[1, 2, 3], &acked(3)),
        0,
    );
    assert_eq!(
        (layout.reads_by(), layout.to_sync(node(1)).len()),
        (2, 1024)
    );
}

#[test]
fn a_skipped_dead_node_counts_as_having_acked() {
    let versions = versions(&[&[1, 2, 3], &[1, 2, 4]]);
    let mut progress = all_report(
        &[1, 2, 4],
        &Tracker {
            released: 2,
            ..synced(2, 2)
        },
    );
    let layout = Layout::of(versions.clone(), progress.clone(), 0);
    assert_eq!(
        layout.oldest_live(),
        1,
        "node 3 may still write by version 1 alone"
    );
    let skipped = Skipped {
        acked: 2,
        synced: 0,
    };
    progress.insert(
        node(3),
        NodeProgress {
            skipped,
            ..NodeProgress::default()
        },
    );
    assert_eq!(Layout::of(versions, progress, 0).oldest_live(), 2);
}

#[test]
fn giving_up_the_data_of_dead_nodes_never_drops_what_running_nodes_hold() {
    let given_up = NodeProgress {
        skipped: Skipped {
            acked: 2,
            synced: 2,
        },
        ..NodeProgress::default()
    };
    let layout = |old: &[u8], new: &[u8], dead: &[u8]| {
        let versions = versions_of(&[(old.len() as u8, old), (new.len() as u8, new)]);
        let mut progress = all_report(&[1, 2, 3], &synced(2, 2));
        progress.extend(dead.iter().map(|number| (node(*number), given_up.clone())));
        Layout::of(versions, progress, 0)
    };
    let all_new_are_dead = layout(&[1, 2, 3], &[4], &[4]);
    assert_eq!(all_new_are_dead.reads_by(), 1);
    assert!(all_new_are_dead.cancellation(2).is_some());
    assert_eq!(
        all_new_are_dead.to_sync(node(4)).len(),
        1024,
        "it syncs if it returns"
    );
    assert_eq!(
        layout(&[1, 2, 3], &[1, 4, 5], &[4, 5]).reads_by(),
        2,
        "node 1 has everything"
    );
    assert_eq!(
        layout(&[5], &[4], &[4, 5]).reads_by(),
        2,
        "no running node has anything"
    );
}

#[test]
fn a_node_has_drained_a_retired_version_only_once_no_request_writes_to_it() {
    let versions = versions(&[&[1, 2, 3], &[1, 2, 4]]);
    let before = Layout::of(versions.clone(), BTreeMap::new(), 0);
    let after = Layout::of(versions, BTreeMap::new(), 2);
    let drained = |held| after.own_tracker(node(1), held).drained;
    assert_eq!(drained(before.watch().versions), 1);
    assert_eq!(drained(LayoutsInUse::NONE), 2);
}

#[test]
fn a_node_acks_a_version_only_once_no_request_uses_an_older_one() {
    let layout = Layout::of(versions(&[&[1, 2, 3], &[1, 2, 4]]), BTreeMap::new(), 0);
    let reported = |held| layout.own_tracker(node(1), held);
    assert_eq!(
        reported(LayoutsInUse::NONE),
        Tracker {
            released: 1,
            retired: 1,
            drained: 1,
            ..acked(2)
        }
    );
    let first = LayoutsInUse {
        newest: 1,
        reads_by: 1,
        oldest: 1,
    };
    assert_eq!(reported(first).acked, 1);
    assert_eq!(
        layout.own_tracker(node(9), LayoutsInUse::NONE),
        Tracker::default(),
        "it has no role"
    );
}

#[test]
fn a_layout_is_in_use_as_long_as_a_request_holds_it() {
    let layout = Layout::of(versions(&[&[1, 2, 3]]), BTreeMap::new(), 0);
    let watch = layout.watch();
    let held = layout.clone();
    drop(layout);
    assert!(watch.is_held());
    drop(held);
    assert!(!watch.is_held());
}

#[test]
fn an_updated_layout_equals_one_that_is_built_from_scratch() {
    let versions = versions(&[&[1, 2, 3], &[2, 3, 4], &[3, 4, 5]]);
    let all = [1, 2, 3, 4, 5];
    let steps = [
        (1, BTreeMap::new(), 0),
        (2, BTreeMap::new(), 0),
        (3, all_report(&all, &acked(2)), 0),
        (3, all_report(&all, &synced(2, 3)), 0),
        (3, all_report(&all, &synced(3, 3)), 0),
        (3, all_report(&all, &synced(3, 3)), 2),
        (
            3,
            all_report(
                &all,
                &Tracker {
                    released: 3,
                    ..synced(3, 3)
                },
            ),
            2,
        ),
        (3, BTreeMap::new(), 9),
    ];
    let mut before = Layout::of([], BTreeMap::new(), 0);
    for (known, progress, retired_below) in steps {
        let known = || versions[..known].iter().cloned();
        let anew = Layout::of(known(), progress.clone(), retired_below);
        let after = Layout::following(Some(&before), known(), progress, retired_below, u64::MAX);
        assert_eq!(sets(&after), sets(&anew));
        assert_eq!(after.read_set(shard()), anew.read_set(shard()));
        assert_eq!(
            (after.oldest_live(), after.sync_version()),
            (anew.oldest_live(), anew.sync_version())
        );
        assert!(
            !before.watch().is_of(&after),
            "requests that hold the one do not hold the other"
        );
        before = after;
    }
}

#[test]
fn no_read_depends_on_a_version_before_all_its_shards_are_complete() {
    let versions = versions(&[&[1, 2, 3], &[3, 4, 5]]);
    let one_shard = Tracker {
        synced: BTreeMap::from([(2, [shard()].into_iter().collect())]),
        ..acked(2)
    };
    let layout = Layout::of(
        versions.clone(),
        all_report(&[1, 2, 3, 4, 5], &one_shard),
        0,
    );
    assert_eq!(layout.read_set(shard()).nodes.to_vec(), nodes(&[1, 2, 3]));
    let quorums = |layout: &Layout| -> Vec<_> {
        layout
            .other_sets(shard())
            .iter()
            .map(|set| (set.read_quorum, set.repair_quorum))
            .collect()
    };
    assert_eq!(
        (quorums(&layout), layout.never_read()),
        (vec![(0, 2)], BTreeSet::from([2]))
    );

    let layout = Layout::of(
        versions.clone(),
        all_report(&[1, 2, 3, 4, 5], &synced(2, 2)),
        0,
    );
    assert_eq!(
        (quorums(&layout), layout.never_read()),
        (vec![(2, 2)], BTreeSet::new())
    );
    let layout = Layout::of(
        versions,
        all_report(
            &[3],
            &Tracker {
                released: 2,
                ..acked(2)
            },
        ),
        0,
    );
    assert_eq!(
        layout.never_read(),
        BTreeSet::new(),
        "node 3 knows more than this node"
    );
}

#[test]
fn replicas_in_the_leader_zones_share_the_lead_and_the_others_follow_them() {
    let first = versions(&[&[1, 2, 3]]).remove(0);
    let in_own_zone = |number: u8| {
        let role = NodeRole {
            zone: number.to_string(),
            ..first.roles[&node(number)].clone()
        };
        (node(number), StagedRole::Assign(role))
    };
    let roles = BTreeMap::from([1, 2, 3].map(in_own_zone));
    let orders = |leading: &[u8]| -> BTreeSet<Vec<NodeId>> {
        let leader_zones = leading.iter().map(u8::to_string).collect();
        let parameters = LayoutParameters {
            leader_zones,
            ..first.parameters.clone()
        };
        let layout = Layout::new(Arc::new(first.next(&roles, parameters).unwrap()));
        ShardIndex::all()
            .map(|shard| layout.leaders(shard).collect())
            .collect()
    };
    let of = |orders: &[[u8; 3]]| {
        orders
            .iter()
            .map(|order| order.map(node).to_vec())
            .collect::<BTreeSet<_>>()
    };
    assert_eq!(orders(&[]), of(&[[1, 2, 3], [2, 3, 1], [3, 1, 2]]));
    assert_eq!(orders(&[1, 2, 3]), orders(&[]));
    assert_eq!(orders(&[2, 3]), of(&[[2, 3, 1], [3, 2, 1]]));
    assert_eq!(orders(&[2]), of(&[[2, 1, 3], [2, 3, 1]]));
}
