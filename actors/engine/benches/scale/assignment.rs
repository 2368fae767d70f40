use crate::{Figures, now};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_control::layout::{Layout, LayoutParameters, LayoutVersion, NodeRole, StagedRole};
use troupe_membership::incarnation::{CommitReport, IncarnationId, Message};
use troupe_test_fakes::gossip::node_id;
use troupe_transport::Environment;

const REPLICATION_FACTOR: u8 = 3;

/// With as many nodes in each.
pub(crate) const ZONES: usize = 5;

pub(crate) fn measure(count: usize) -> Figures {
    let (first, first_took) = next(&LayoutVersion::empty(), &roles(0..count));
    let (second, second_took) = next(&first, &roles(count..count + ZONES));
    let moved = second.assignment.moved_since(&first.assignment);
    let shards: Vec<_> = (0..count)
        .map(|node| first.assignment.shards_on(node_id(node)))
        .collect();
    let least = shards.iter().min().unwrap();
    let most = shards.iter().max().unwrap();
    let bytes = second.encode().len();
    let sharing = sharing(&first, count);
    let memory = CommitReport {
        incarnation: IncarnationId {
            number: 1,
            id: u64::MAX,
        },
        boot: 1_700_000_000_000,
        store: Environment {
            id: u64::MAX,
            sequence: 1 << 40,
        },
    };
    let pulse = troupe_membership::Message::Incarnation(Message::Heartbeat(memory))
        .encode()
        .len();
    vec![
        ("computing the first layout", format!("{first_took:.2} s")),
        (
            "computing one with five more nodes",
            format!("{second_took:.2} s"),
        ),
        ("replicas that move to these", moved.to_string()),
        ("shards on a node", format!("{least} to {most}")),
        ("size of a layout version", format!("{} KB", bytes / 1000)),
        ("peers that share a shard", format!("{sharing:.0}")),
        (
            "reports of commits: bytes/s",
            format!("{:.0}", sharing * pulse as f64),
        ),
    ]
}

/// Zones of equal nodes.
pub(crate) fn roles(nodes: std::ops::Range<usize>) -> BTreeMap<NodeId, StagedRole> {
    let role = |node: usize| NodeRole {
        zone: format!("zone{}", node % ZONES),
        capacity_bytes: Some(1_000_000_000_000),
        tags: Vec::new(),
    };
    nodes
        .map(|node| (node_id(node), StagedRole::Assign(role(node))))
        .collect()
}

pub(crate) fn next(
    before: &LayoutVersion,
    staged: &BTreeMap<NodeId, StagedRole>,
) -> (LayoutVersion, f64) {
    let started = now();
    let version = before
        .next(staged, LayoutParameters::replicated(REPLICATION_FACTOR))
        .unwrap();
    (version, started.elapsed().as_secs_f64())
}

/// With how many others a node shares a shard, on average.
fn sharing(version: &LayoutVersion, count: usize) -> f64 {
    let layout = Layout::new(Arc::new(version.clone()));
    let mut others: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
    for shard in ShardIndex::all() {
        for node in layout.replicas(shard) {
            let peers = layout.replicas(shard).iter().filter(|peer| *peer != node);
            others.entry(*node).or_default().extend(peers);
        }
    }
    others.values().map(BTreeSet::len).sum::<usize>() as f64 / count as f64
}
