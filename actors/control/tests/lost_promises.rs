//! Tests of a node that has forgotten its Paxos promises for the next decree, because its disk was
//! lost or restored. The node votes again only after a majority of the other nodes has reported
//! their state to it.

use crate::layout::{Incarnation, LayoutParameters, NodeRole, StagedRole};
use crate::{Command, ControlCore, ControlError, Effect, Envelope, Event, RequestId};
use std::collections::{BTreeMap, VecDeque};
use troupe_base::clock::WallMs;
use troupe_base::ids::NodeId;
use troupe_base::limits::{CONTROL_CONFIRM_S, CONTROL_TICK_MS};

const NODES: [NodeId; 3] = [NodeId([1; 32]), NodeId([2; 32]), NodeId([3; 32])];
const TICKS_TO_CONFIRM: u64 = CONTROL_CONFIRM_S * 1_000 / CONTROL_TICK_MS + 1;

type Disk = BTreeMap<Vec<u8>, Vec<u8>>;

/// Control planes whose network loses nothing, and whose disks are at once durable.
#[derive(Default)]
struct Cluster {
    running: BTreeMap<NodeId, ControlCore>,
    disks: BTreeMap<NodeId, Disk>,
    messages: VecDeque<(NodeId, NodeId, Envelope)>,
    answers: BTreeMap<RequestId, Result<(), ControlError>>,
    ticks: u64,
}

impl Cluster {
    fn start(&mut self, node: NodeId, incarnation: u64) {
        let rows: Vec<_> = self
            .disks
            .entry(node)
            .or_default()
            .clone()
            .into_iter()
            .collect();
        self.running.insert(
            node,
            ControlCore::load(node, LayoutParameters::replicated(1), &rows)
                .expect("rows of its own"),
        );
        let incarnation = Incarnation(incarnation);
        self.step(
            node,
            Event::Start {
                token_key: node.0,
                incarnation,
                has_peers: true,
            },
        );
        let others: Vec<NodeId> = self
            .running
            .keys()
            .copied()
            .filter(|other| *other != node)
            .collect();
        for other in others {
            self.step(
                node,
                Event::Link {
                    peer: other,
                    is_up: true,
                },
            );
            self.step(
                other,
                Event::Link {
                    peer: node,
                    is_up: true,
                },
            );
        }
    }

    fn stop(&mut self, node: NodeId) {
        self.running.remove(&node);
        let others: Vec<NodeId> = self.running.keys().copied().collect();
        others.into_iter().for_each(|other| {
            self.step(
                other,
                Event::Link {
                    peer: node,
                    is_up: false,
                },
            );
        });
    }

    fn step(&mut self, node: NodeId, event: Event) {
        let now = WallMs(1_700_000_000_000 + self.ticks * CONTROL_TICK_MS);
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let Some(core) = self.running.get_mut(&node) else {
                return;
            };
            for effect in core.step(now, event) {
                match effect {
                    Effect::Persist { rows, .. } => {
                        self.disks.entry(node).or_default().extend(rows);
                        events.push_back(Event::Persisted);
                    }
                    Effect::Answer { request, result } => _ = self.answers.insert(request, result),
                    Effect::Send { to, envelope } => self.messages.push_back((node, to, envelope)),
                    Effect::Publish(_) | Effect::Report(_) => {}
                }
            }
        }
    }

    fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.ticks += 1;
            let uptime_ms = self.ticks * CONTROL_TICK_MS;
            NODES
                .into_iter()
                .for_each(|node| self.step(node, Event::Tick { uptime_ms }));
            while let Some((from, to, envelope)) = self.messages.pop_front() {
                self.step(to, Event::Received { from, envelope });
            }
        }
    }

    /// An operator at `node` gives every node a role in a version of its own, and waits for the
    /// answer.
    fn apply(&mut self, node: NodeId, version: u64) -> Result<(), ControlError> {
        let zone = format!("zone {version}");
        let role = StagedRole::Assign(NodeRole {
            zone,
            capacity_bytes: Some(1_000_000),
            tags: Vec::new(),
        });
        let roles = NODES.into_iter().map(|node| (node, role.clone())).collect();
        let staged = RequestId(2 * self.ticks);
        let applied = RequestId(2 * self.ticks + 1);
        let stage = Command::StageLayout {
            roles,
            parameters: None,
        };
        self.step(
            node,
            Event::Command {
                request: staged,
                command: stage,
            },
        );
        self.step(
            node,
            Event::Command {
                request: applied,
                command: Command::ApplyLayout { version },
            },
        );
        self.run(TICKS_TO_CONFIRM);
        self.answers
            .remove(&applied)
            .expect("an operator is answered in time")
    }
}

fn check(lose: impl FnOnce(&mut Cluster) -> (Disk, u64)) {
    let [first, second, third] = NODES;
    let mut cluster = Cluster::default();
    NODES.into_iter().for_each(|node| cluster.start(node, 1));
    cluster.run(10);
    assert_eq!(cluster.apply(first, 1), Ok(()));
    let (disk, incarnation) = lose(&mut cluster);

    cluster.stop(third);
    cluster.stop(first);
    cluster.disks.insert(third, disk);
    cluster.start(third, incarnation);
    cluster.run(10);
    let refused = cluster.apply(second, 3);
    assert!(
        matches!(refused, Err(ControlError::NoMajority { .. })),
        "it votes although it lost its promises: {refused:?}"
    );

    cluster.start(first, 1);
    cluster.run(20);
    cluster.stop(first);
    assert_eq!(
        cluster.apply(second, 3),
        Ok(()),
        "it has recovered from its peers"
    );
}

#[test]
fn a_node_with_an_empty_disk_votes_after_it_recovers_from_its_peers() {
    check(|cluster| {
        assert_eq!(cluster.apply(NODES[0], 2), Ok(()));
        (Disk::new(), 2)
    });
}

#[test]
fn a_node_with_an_older_disk_votes_after_it_recovers_from_its_peers() {
    check(|cluster| {
        let older = cluster.disks[&NODES[2]].clone();
        assert_eq!(cluster.apply(NODES[0], 2), Ok(()));
        (older, 1)
    });
}

/// Each of the two needs a report from both other nodes, one of which also lost its disk. Only an
/// operator can decide that nothing more can be recovered.
#[test]
fn two_of_three_nodes_with_empty_disks_vote_again_on_an_operators_command() {
    let mut cluster = Cluster::default();
    NODES.into_iter().for_each(|node| cluster.start(node, 1));
    cluster.run(10);
    assert_eq!(cluster.apply(NODES[0], 1), Ok(()));
    for lost in [NODES[1], NODES[2]] {
        cluster.stop(lost);
        cluster.disks.remove(&lost);
    }
    cluster.start(NODES[1], 2);
    cluster.start(NODES[2], 2);
    cluster.run(20);
    let refused = cluster.apply(NODES[0], 2);
    assert!(
        matches!(refused, Err(ControlError::NoMajority { .. })),
        "{refused:?}"
    );
    cluster.step(NODES[1], Event::PromisesLost);
    cluster.step(NODES[2], Event::PromisesLost);
    cluster.run(10);
    assert_eq!(cluster.apply(NODES[0], 2), Ok(()));
}
