//! How long a layout version takes from an operator's word until every node goes by it, and until the older one has retired.

use crate::assignment::{ZONES, next, roles};
use crate::now;
use crate::world::node_id;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;
use troupe_actors::clock::WallMs;
use troupe_actors::control::{
    ClusterSecret, Command, ControlCore, ControlState, Effect, Event, Latest, RequestId, Row, Secrets, Stamp,
};
use troupe_actors::ids::NodeId;
use troupe_actors::layout::{Incarnation, Layout, LayoutParameters, LayoutVersion, ShardSet, StagedRole};
use troupe_actors::limits::CONTROL_TICK_MS;

const REPLICATION_FACTOR: u8 = 3;
const MESSAGE_US: u64 = 2_000;
const DISK_US: u64 = 1_000;
const SECOND_US: u64 = 1_000_000;

/// What a node's clock shows at the begin.
const BEGAN_MS: u64 = 1_700_000_000_000;

pub(crate) fn measure(counts: &[usize]) {
    println!(
        "| nodes | every node goes by it | the older one has retired | bytes that a node sends | processor per node |"
    );
    println!("|---|---|---|---|---|");
    for count in counts {
        measure_one(*count);
    }
}

fn measure_one(count: usize) {
    let mut planes = Planes::new(count);
    planes.run_until(5 * SECOND_US, |_| false);
    let (began_us, started, bytes) = (planes.now_us, now(), planes.bytes());
    let staged: Vec<(NodeId, StagedRole)> = roles(count..count + ZONES).into_iter().collect();
    planes.step(0, command(1, Command::StageLayout { roles: staged, parameters: None }));
    planes.step(0, command(2, Command::ApplyLayout { version: 2 }));
    let known = planes.run_until(300 * SECOND_US, |layout| layout.version().number == 2);
    let retired = planes.run_until(300 * SECOND_US, |layout| layout.oldest_live() == 2);
    let nodes = planes.nodes.len();
    let seconds = |us: Option<u64>| (us.expect("the change ends") - began_us) as f64 / SECOND_US as f64;
    println!(
        "| {count} | {:.2} s | {:.2} s | {} KB | {:.2} s |",
        seconds(known),
        seconds(retired),
        (planes.bytes() - bytes) / nodes as u64 / 1000,
        elapsed(started) / nodes as f64,
    );
}

fn elapsed(started: Instant) -> f64 {
    started.elapsed().as_secs_f64()
}

fn command(request: u64, command: Command) -> Event {
    Event::Command { request: RequestId(request), command }
}

struct Plane {
    core: ControlCore,
    layout: Option<Layout>,
    bytes_sent: u64,
}

/// The control planes of all nodes, with a link between any two.
struct Planes {
    nodes: Vec<Plane>,
    index: BTreeMap<NodeId, usize>,
    /// What happens, by time and order.
    events: BTreeMap<(u64, u64), (usize, Event)>,
    order: u64,
    now_us: u64,
}

impl Planes {
    /// So many nodes with a role, and some more that will be given one.
    fn new(count: usize) -> Planes {
        let nodes = count + ZONES;
        let rows = rows_of(&next(&LayoutVersion::empty(), &roles(0..count)).0, count);
        let plane = |node| Plane {
            core: ControlCore::load(node_id(node), LayoutParameters::replicated(REPLICATION_FACTOR), &rows)
                .unwrap(),
            layout: None,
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
            planes.step(node, Event::Start { token_key: [1; 32], incarnation, has_peers: true });
            for peer in (0..nodes).filter(|peer| *peer != node) {
                planes.step(node, Event::Link { peer: node_id(peer), is_up: true });
            }
            let first_us = CONTROL_TICK_MS * 1000 * node as u64 / nodes as u64;
            planes.after(first_us, node, Event::Tick { uptime_ms: 0 });
        }
        planes
    }

    fn bytes(&self) -> u64 {
        self.nodes.iter().map(|node| node.bytes_sent).sum()
    }

    fn after(&mut self, delay_us: u64, node: usize, event: Event) {
        self.order += 1;
        self.events.insert((self.now_us + delay_us, self.order), (node, event));
    }

    /// When the layout of each node was so; `None` if that took longer.
    fn run_until(&mut self, time_us: u64, is_so: impl Fn(&Layout) -> bool) -> Option<u64> {
        let until_us = self.now_us + time_us;
        let mut look_us = self.now_us;
        while let Some(((at_us, _), (node, event))) = self.events.pop_first() {
            self.now_us = at_us;
            self.step(node, event);
            if at_us >= look_us {
                look_us = at_us + SECOND_US / 100;
                if self.nodes.iter().all(|node| node.layout.as_ref().is_some_and(&is_so)) {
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
                Effect::Publish(snapshot) => self.nodes[node].layout = Some(snapshot.layout.clone()),
                Effect::Send { to, envelope } => {
                    self.nodes[node].bytes_sent += envelope.encode().len() as u64;
                    let to = self.index[&to];
                    self.after(MESSAGE_US, to, Event::Received { from: node_id(node), envelope });
                }
                Effect::Answer { result, .. } => result.expect("the cluster takes the change"),
                Effect::Report(_) => {}
            }
        }
        if is_tick {
            // Nothing is stored: what a node gains it has at once.
            let layout = self.nodes[node].layout.as_ref();
            let synced = layout.and_then(|layout| {
                let shards: ShardSet = layout.to_sync(node_id(node)).into_iter().collect();
                Some(Event::Synced { version: layout.sync_version()?, shards }).filter(|_| !shards.is_empty())
            });
            synced.into_iter().for_each(|synced| self.step(node, synced));
            let uptime_ms = (self.now_us / 1000) + CONTROL_TICK_MS;
            self.after(CONTROL_TICK_MS * 1000, node, Event::Tick { uptime_ms });
        }
    }
}

/// A control plane that knows the first version and every node.
fn rows_of(first: &LayoutVersion, count: usize) -> Vec<Row> {
    let stamp = Stamp { time_ms: BEGAN_MS - 1, node: node_id(0) };
    let incarnation = |node| (node_id(node), Latest::new(stamp, Incarnation(node as u64)));
    let state = ControlState {
        secrets: Secrets::from_iter([ClusterSecret { drawn: stamp, token_key: [1; 32] }]),
        layouts: BTreeMap::from([(1, Arc::new(first.clone()))]),
        incarnations: (0..count).map(incarnation).collect(),
        ..ControlState::default()
    };
    state.to_rows()
}
