//! Membership cores on a simulated network with virtual time.

// The unit tests of membership are another copy of that crate, and take the types of this one from
// here.
pub use troupe_membership::{AdvertisedAddr, Event, MemberState, Message};

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClockReport;
use troupe_base::ids::NodeId;
use troupe_membership::{About, Effect, MemberId, MembershipCore, Now};

/// A scheduled event.
enum ScheduledEvent {
    Arrives {
        from: usize,
        to: usize,
        message: Message,
    },
    Wakes {
        node: usize,
    },
}

/// A node, and the events that queue up while it hangs.
pub struct Node {
    pub core: MembershipCore,
    is_running: bool,
    hangs: bool,
    wake_at: Option<Duration>,
    waiting: VecDeque<Event>,
    pub clock_ahead_ms: i64,
    /// When it stopped answering pings.
    silent_since: Option<Duration>,
    /// Bytes that it sent.
    pub bytes_sent: u64,
    /// Messages that it dropped.
    pub dropped: u64,
}

/// All nodes and the network.
pub struct World {
    pub nodes: Vec<Node>,
    pub now: Duration,
    /// How long a message takes.
    pub latency: Duration,
    queue: BTreeMap<(Duration, u64), ScheduledEvent>,
    next: u64,
    cut: BTreeSet<(usize, usize)>,
    by_id: BTreeMap<NodeId, usize>,
}

/// The wall clock when a world begins.
const WALL_START_MS: u64 = 1_700_000_000_000;

pub fn node_id(node: usize) -> NodeId {
    let mut bytes = [0x5a; 32];
    bytes[..8].copy_from_slice(
        &(node as u64 + 1)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15)
            .to_be_bytes(),
    );
    NodeId(bytes)
}

impl World {
    /// `count` nodes, each linked with all others.
    pub fn new(count: usize, seed: u64) -> World {
        let mut world = World {
            nodes: Vec::new(),
            now: Duration::ZERO,
            latency: Duration::from_millis(2),
            queue: BTreeMap::new(),
            next: 0,
            cut: BTreeSet::new(),
            by_id: BTreeMap::new(),
        };
        for node in 0..count {
            world.by_id.insert(node_id(node), node);
            let core = core(node, WALL_START_MS, "", seed);
            world.nodes.push(Node {
                core,
                is_running: true,
                hangs: false,
                wake_at: None,
                waiting: VecDeque::new(),
                clock_ahead_ms: 0,
                silent_since: None,
                bytes_sent: 0,
                dropped: 0,
            });
        }
        for node in 0..count {
            world.link(node, 0..node);
        }
        world
    }

    /// Drops all messages in one direction between two nodes.
    pub fn cut_one_way(&mut self, from: usize, to: usize) {
        self.cut.insert((from, to));
    }

    /// Lets everything through again.
    pub fn reconnect(&mut self) {
        self.cut.clear();
    }

    /// Kills a node without notice.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].is_running = false;
        self.nodes[node].silent_since = Some(self.now);
        self.nodes[node].waiting.clear();
    }

    /// Restarts a killed node with a clock offset and an address, and links it with all others.
    pub fn start(&mut self, node: usize, clock_ahead_ms: i64, addr: &str) {
        let boot =
            (WALL_START_MS + self.now.as_millis() as u64).saturating_add_signed(clock_ahead_ms);
        let state = &mut self.nodes[node];
        state.core = core(node, boot, addr, boot);
        state.is_running = true;
        state.hangs = false;
        state.wake_at = None;
        state.silent_since = None;
        state.clock_ahead_ms = clock_ahead_ms;
        self.link(node, 0..self.nodes.len());
    }

    /// Stops a node from running until it resumes.
    pub fn hang(&mut self, node: usize) {
        self.nodes[node].hangs = true;
        self.nodes[node].silent_since = Some(self.now);
    }

    /// Resumes a hung node. The messages queued in its sockets come first.
    pub fn resume(&mut self, node: usize) {
        self.nodes[node].hangs = false;
        self.nodes[node].silent_since = None;
        while let Some(event) = self.nodes[node].waiting.pop_front() {
            self.step(node, event);
        }
        self.wake(node);
    }

    /// Delivers an event to a node.
    pub fn step(&mut self, node: usize, event: Event) {
        let state = &mut self.nodes[node];
        if !state.is_running {
            return;
        }
        if state.hangs {
            state.waiting.push_back(event);
            return;
        }
        let wall_ms = WALL_START_MS + self.now.as_millis() as u64;
        let wall = WallMs(wall_ms.saturating_add_signed(state.clock_ahead_ms));
        let effects = state.core.step(
            Now {
                monotone: self.now,
                clock: ClockReport {
                    wall,
                    ..ClockReport::default()
                },
            },
            event,
        );
        for effect in effects {
            match effect {
                Effect::Tell { to, message } => self.send(node, to, message),
                Effect::WakeAt(at) => {
                    self.nodes[node].wake_at = Some(at);
                    self.at(at.max(self.now), ScheduledEvent::Wakes { node });
                }
                Effect::Changed(_) => {}
                Effect::Dropped { .. } => self.nodes[node].dropped += 1,
            }
        }
    }

    /// Runs for this long.
    pub fn run(&mut self, time: Duration) {
        let end = self.now + time;
        self.run_until(end, |_| false);
        self.now = end;
    }

    /// Runs until a condition holds, for at most `most`. Returns the time taken, or `None` on
    /// timeout.
    pub fn time_until(
        &mut self,
        most: Duration,
        holds: impl Fn(&World) -> bool,
    ) -> Option<Duration> {
        let start = self.now;
        self.run_until(start + most, holds)
            .then(|| self.now - start)
    }

    fn run_until(&mut self, end: Duration, holds: impl Fn(&World) -> bool) -> bool {
        let mut checked = self.now;
        while let Some(entry) = self
            .queue
            .first_entry()
            .filter(|entry| entry.key().0 <= end)
        {
            self.now = entry.key().0;
            match entry.remove() {
                ScheduledEvent::Arrives { from, to, message } => {
                    let from = node_id(from);
                    self.step(to, received(from, message));
                }
                ScheduledEvent::Wakes { node } => self.wake(node),
            }
            if self.now >= checked + Duration::from_millis(50) {
                checked = self.now;
                if holds(self) {
                    return true;
                }
            }
        }
        false
    }

    fn wake(&mut self, node: usize) {
        let state = &self.nodes[node];
        if state.is_running && !state.hangs && state.wake_at.is_some_and(|at| at <= self.now) {
            // At worst a peer has answered a ping just before it fell silent. Links never go down
            // here.
            let silent_since = self.nodes.iter().filter_map(|peer| peer.silent_since).min();
            let is_cut = self
                .cut
                .iter()
                .any(|(from, to)| node == *from || node == *to);
            let silence = if is_cut {
                Duration::MAX
            } else {
                self.now - silent_since.unwrap_or(self.now)
            };
            self.step(
                node,
                Event::Links {
                    silence,
                    transit: 8 * self.latency,
                },
            );
            self.step(node, Event::Tick);
        }
    }

    fn send(&mut self, from: usize, to: NodeId, message: Message) {
        self.nodes[from].bytes_sent += message.encode().len() as u64;
        let Some(&to) = self.by_id.get(&to) else {
            return;
        };
        if !self.cut.contains(&(from, to)) {
            self.at(
                self.now + self.latency,
                ScheduledEvent::Arrives { from, to, message },
            );
        }
    }

    fn at(&mut self, at: Duration, event: ScheduledEvent) {
        self.next += 1;
        self.queue.insert((at, self.next), event);
    }

    fn link(&mut self, node: usize, peers: std::ops::Range<usize>) {
        for peer in peers.filter(|peer| *peer != node) {
            self.step(node, Event::LinkUp(node_id(peer)));
            self.step(peer, Event::LinkUp(node_id(node)));
        }
    }

    /// The state of `seen` in the view of `by`.
    pub fn state(&self, by: usize, seen: usize) -> MemberState {
        self.nodes[by].core.members().state(node_id(seen))
    }

    /// Whether all running nodes see `seen` in `state`.
    pub fn all_see(&self, seen: usize, state: MemberState) -> bool {
        let running = |node: &usize| self.nodes[*node].is_running && !self.nodes[*node].hangs;
        (0..self.nodes.len())
            .filter(running)
            .all(|by| by == seen || self.state(by, seen) == state)
    }

    /// Whether all nodes that run see each other up.
    pub fn is_converged(&self) -> bool {
        let running = |node: &usize| self.nodes[*node].is_running && !self.nodes[*node].hangs;
        (0..self.nodes.len())
            .filter(running)
            .all(|seen| self.all_see(seen, MemberState::Up))
    }
}

fn core(node: usize, boot: u64, addr: &str, seed: u64) -> MembershipCore {
    let default = format!("10.0.{}.{}:3901", node / 256, node % 256);
    let addr = AdvertisedAddr::new(if addr.is_empty() { &default } else { addr }).ok();
    let about = About {
        version: "troupe".to_owned(),
        hostname: format!("node{node}"),
    };
    MembershipCore::new(
        MemberId::new(node_id(node), boot, addr),
        about,
        seed ^ node as u64,
    )
}

/// The event that a message causes at its receiver.
pub fn received(from: NodeId, message: Message) -> Event {
    match message {
        Message::Gossip {
            wall_ms, packet, ..
        } => Event::Gossip {
            from,
            wall_ms,
            packet,
        },
        Message::About(about) => Event::About { from, about },
        Message::Incarnation(_) => Event::Tick,
    }
}
