//! Measures the time from an operator's command until every node uses a new layout version, and
//! until the previous version has retired.
//!
//! The cluster is founded with the commands that an operator uses, so the benchmark assumes nothing
//! about the state that founding leaves behind.

use crate::Figures;
use crate::assignment::{ZONES, roles};
use std::collections::BTreeMap;
use std::ops::Range;
use troupe_base::clock::WallMs;
use troupe_base::ids::NodeId;
use troupe_base::limits::CONTROL_TICK_MS;
use troupe_control::layout::{Incarnation, Layout, LayoutParameters, ShardSet};
use troupe_control::{
    ClusterSecret, Command, ControlCore, ControlState, Effect, Event, PublishedLayouts, RequestId,
    Row, Secrets, Timestamp,
};
use troupe_test_fakes::gossip::node_id;

const REPLICATION_FACTOR: u8 = 3;
const MESSAGE_US: u64 = 2_000;
const DISK_US: u64 = 1_000;
const SECOND_US: u64 = 1_000_000;

/// The wall clock at the start.
const BEGAN_MS: u64 = 1_700_000_000_000;

pub(crate) fn measure(count: usize) -> Figures {
    let mut planes = Planes::new(count);
    planes.run_until(SECOND_US, |_| false);
    planes.apply_layout(0..count, 1);
    planes
        .run_until(300 * SECOND_US, |layout| layout.version().number == 1)
        .expect("the cluster is founded");
    planes.run_until(5 * SECOND_US, |_| false);
    let began_us = planes.now_us;
    let bytes = planes.bytes();
    planes.apply_layout(count..count + ZONES, 2);
    let known = planes.run_until(300 * SECOND_US, |layout| layout.version().number == 2);
    let retired = planes.run_until(300 * SECOND_US, |layout| layout.oldest_live() == 2);
    let nodes = planes.nodes.len();
    let seconds =
        |us: Option<u64>| (us.expect("the change ends") - began_us) as f64 / SECOND_US as f64;
    vec![
        (
            "new layout: all nodes use it",
            format!("{:.2} s", seconds(known)),
        ),
        (
            "new layout: the old one has retired",
            format!("{:.2} s", seconds(retired)),
        ),
        (
            "new layout: bytes sent",
            format!("{} KB", (planes.bytes() - bytes) / nodes as u64 / 1000),
        ),
    ]
}

fn command(request: u64, command: Command) -> Event {
    Event::Command {
        request: RequestId(request),
        command,
    }
}

struct Plane {
    core: ControlCore,
    layout: Option<Layout>,
    published: PublishedLayouts,
    bytes_sent: u64,
}

/// The control planes of all nodes, with a link between any two.
struct Planes {
    nodes: Vec<Plane>,
    index: BTreeMap<NodeId, usize>,
    /// Scheduled events, by time and order.
    events: BTreeMap<(u64, u64), (usize, Event)>,
    order: u64,
    now_us: u64,
}

impl Planes {
    /// Starts `count` nodes for the first layout version, and one more per zone for the second.
    fn new(count: usize) -> Planes {
        let nodes = count + ZONES;
        let rows = initial_rows();
        let plane = |node| Plane {
            core: ControlCore::load(
                node_id(node),
                LayoutParameters::replicated(REPLICATION_FACTOR),
                &rows,
            )
            .unwrap(),
            layout: None,
            published: PublishedLayouts::default(),
            bytes_sent: 0,
        };
        let mut planes = Planes {
            nodes: (0..nodes).map(plane).collect(),
            index: (0..nodes).map(|node| (node_id(node), node)).collect(),
            events: BTreeMap::new(),
            order: 0,
            now_us: 0,
        };
        for node in 0..nodes {
            let incarnation = Incarnation(node as u64);
            planes.step(
                node,
                Event::Start {
                    token_key: [1; 32],
                    incarnation,
                    has_peers: true,
                },
            );
            for peer in (0..nodes).filter(|peer| *peer != node) {
                planes.step(
                    node,
                    Event::Link {
                        peer: node_id(peer),
                        is_up: true,
                    },
                );
            }
            let first_us = CONTROL_TICK_MS * 1000 * node as u64 / nodes as u64;
            planes.after(first_us, node, Event::Tick { uptime_ms: 0 });
        }
        planes
    }

    /// Has an operator at the first node give roles to `nodes` and apply them as `version`.
    fn apply_layout(&mut self, nodes: Range<usize>, version: u64) {
        let roles = roles(nodes).into_iter().collect();
        self.step(
            0,
            command(
                2 * version,
                Command::StageLayout {
                    roles,
                    parameters: None,
                },
            ),
        );
        self.step(
            0,
            command(2 * version + 1, Command::ApplyLayout { version }),
        );
    }

    fn bytes(&self) -> u64 {
        self.nodes.iter().map(|node| node.bytes_sent).sum()
    }

    fn after(&mut self, delay_us: u64, node: usize, event: Event) {
        self.order += 1;
        self.events
            .insert((self.now_us + delay_us, self.order), (node, event));
    }

    /// Runs until `holds` is true of every node's layout, and returns that time. `None` after
    /// `time_us`.
    fn run_until(&mut self, time_us: u64, holds: impl Fn(&Layout) -> bool) -> Option<u64> {
        let until_us = self.now_us + time_us;
        let mut check_us = self.now_us;
        while let Some(((at_us, _), (node, event))) = self.events.pop_first() {
            self.now_us = at_us;
            self.step(node, event);
            if at_us >= check_us {
                check_us = at_us + SECOND_US / 100;
                if self
                    .nodes
                    .iter()
                    .all(|node| node.layout.as_ref().is_some_and(&holds))
                {
                    return Some(at_us);
                }
            }
            if at_us >= until_us {
                return None;
            }
        }
        None
    }

    fn step(&mut self, node: usize, event: Event) {
        let is_tick = matches!(event, Event::Tick { .. });
        let now = WallMs(BEGAN_MS + self.now_us / 1000);
        for effect in self.nodes[node].core.step(now, event) {
            match effect {
                Effect::Persist { .. } => self.after(DISK_US, node, Event::Persisted),
                Effect::Publish(snapshot) => {
                    self.nodes[node].published.publish(&snapshot.layout);
                    self.nodes[node].layout = Some(snapshot.layout.clone());
                }
                Effect::Send { to, envelope } => {
                    self.nodes[node].bytes_sent += envelope.encode().len() as u64;
                    let to = self.index[&to];
                    self.after(
                        MESSAGE_US,
                        to,
                        Event::Received {
                            from: node_id(node),
                            envelope,
                        },
                    );
                }
                Effect::Answer { result, .. } => result.expect("the cluster takes the change"),
                Effect::Report(_) => {}
            }
        }
        if let Some(in_use) = self.nodes[node].published.in_use_update() {
            self.step(node, Event::LayoutsInUse(in_use));
        }
        if is_tick {
            // There are no items, so a node has synced its new shards at once.
            let layout = self.nodes[node].layout.as_ref();
            let synced = layout.and_then(|layout| {
                let shards: ShardSet = layout.to_sync(node_id(node)).into_iter().collect();
                (!shards.is_empty()).then_some(Event::Synced {
                    version: layout.sync_version()?,
                    shards,
                })
            });
            synced
                .into_iter()
                .for_each(|synced| self.step(node, synced));
            let uptime_ms = (self.now_us / 1000) + CONTROL_TICK_MS;
            self.after(CONTROL_TICK_MS * 1000, node, Event::Tick { uptime_ms });
        }
    }
}

/// The rows that every node starts with: one shared secret, so that the nodes do not each generate
/// and broadcast one.
fn initial_rows() -> Vec<Row> {
    let drawn = Timestamp {
        time_ms: BEGAN_MS - 1,
        node: node_id(0),
    };
    let secrets = Secrets::from_iter([ClusterSecret {
        drawn,
        token_key: [1; 32],
    }]);
    ControlState {
        secrets,
        ..ControlState::default()
    }
    .to_rows()
}
