//! One run of a cluster: its machines, the messages between them, and its clients, all driven by
//! one seed.

use super::client::{Client, Reply, RequestNumber, Workload};
use super::conditions::Conditions;
use super::control::Versions;
use super::copies::Copies;
use super::entropy::limits;
use super::frame::{DEADLINE_US, Frame};
use super::hangs::Hangs;
use super::layout::View;
use super::machine::{Inside, Machine};
use super::members::Members;
use super::network::Network;
use super::newcomers::Newcomers;
use super::operators::Operators;
use super::promises::Promises;
use super::transactions::Transactions;
use crate::invariants::{Violation, rest};
use crate::limits::page_limits;
use crate::oracle::Oracle;
use crate::random::Random;
use crate::scheduler::Scheduler;
use crate::shape::{Part, Shape};
use crate::simulation::Simulation;
use crate::trace::Trace;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use troupe_anti_entropy::AntiEntropyLimits;
use troupe_base::clock::WallMs;
use troupe_control::layout::Layout;
use troupe_quorum::page::PageLimits;

/// A scheduled event.
pub(crate) enum Message {
    /// A client sends its next request.
    ClientActs(usize),
    /// An answer reaches its client.
    Reply(usize, RequestNumber, Reply),
    /// A message from another node arrives.
    Frame(Frame),
    /// A message inside one process of a node.
    Inside(usize, u64, Inside),
    /// A fault begins or ends.
    Fault,
    /// A node that is down comes up again.
    Start(usize),
    /// A hanging node resumes.
    Resume(usize),
}

/// A channel keeps its messages in order, as between two actors of one node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Channel {
    ShardToLane { node: usize, shard: usize },
    LaneToShard { node: usize, shard: usize },
    ControlToLane { node: usize },
    LaneToControl { node: usize },
    EntropyToShard { node: usize, shard: usize },
}

/// At most this many microseconds between two events count as busy time.
const BUSY_US_MAX: u64 = 2_000;

pub(crate) struct Cluster {
    pub(super) random: Random,
    pub(super) scheduler: Scheduler<Message, Channel>,
    pub(super) trace: Trace,
    pub(super) oracle: Oracle,
    pub(super) promises: Promises,
    pub(super) conditions: Conditions,
    pub(super) transactions: Transactions,
    pub(super) machines: Vec<Machine>,
    pub(super) network: Network,
    pub(super) members: Members,
    pub(super) hangs: Hangs,
    pub(super) newcomers: Newcomers,
    pub(super) shape: Shape,
    pub(super) workload: Workload,
    pub(super) clients: Vec<Client>,
    /// Requests that clients may still make.
    pub(super) requests_left: u32,
    pub(super) requests_made: u64,
    pub(super) copies: Copies,
    /// The most advanced layout of any node.
    pub(super) layout: View,
    /// Some node knows that all versions below this one have retired.
    pub(super) oldest_anywhere: u64,
    /// The layout of a node that is down, or has published none yet.
    pub(super) no_layout: Layout,
    pub(super) versions: Versions,
    pub(super) operators: Operators,
    /// Microseconds of busy time so far.
    pub(super) busy_us: u64,
    pub(super) page_limits: PageLimits,
    /// The number of requests between nodes so far.
    pub(super) calls_made: u64,
    pub(super) entropy_limits: AntiEntropyLimits,
    /// The time until which anti-entropy runs.
    pub(super) entropy_until_us: u64,
    /// The time when the last tombstone collection passes began.
    pub(super) collection_us: u64,
}

/// Runs one seed to its end, or to the first invariant that it breaks.
pub(crate) fn run(
    simulation: Simulation,
    seed: u64,
    shape: &Shape,
    trace: Trace,
) -> (Trace, Option<Violation>) {
    let mut random = Random::new(seed);
    let requests_left = (random.between(20, 150) as u32).min(shape.requests_max);
    let count = random.between(simulation.nodes[0], simulation.nodes[1]) as u8;
    let machines: Vec<Machine> = (0..count)
        .map(|number| Machine::new(number, &mut random, shape, seed))
        .collect();
    let usual = if random.percent(10) {
        random.between(1, 2) as u8
    } else {
        3
    };
    let copies = Copies::new(seed, machines.len(), usual.min(count), shape);
    let mut cluster = Cluster {
        scheduler: Scheduler::new(),
        trace,
        oracle: Oracle::default(),
        promises: Promises::default(),
        conditions: if simulation.has_conditions {
            Conditions::of_seed(seed)
        } else {
            Conditions::default()
        },
        transactions: Transactions::new(),
        network: Network::new(&mut random, shape.standing),
        members: Members::new(seed),
        hangs: Hangs::new(seed),
        newcomers: Newcomers::new(seed),
        machines,
        shape: shape.clone(),
        workload: Workload::drawn(&mut random, shape),
        clients: Client::draw_all(&mut random),
        requests_left,
        requests_made: 0,
        copies,
        layout: View::default(),
        oldest_anywhere: 0,
        no_layout: Layout::of([], BTreeMap::new(), 0),
        versions: Versions::new(),
        operators: Operators::default(),
        busy_us: 0,
        page_limits: page_limits(&mut random),
        calls_made: 0,
        entropy_limits: limits(&mut random, DEADLINE_US / 1_000, shape.standing.stretch()),
        entropy_until_us: 0,
        collection_us: 0,
        random,
    };
    let violation = match catch_unwind(AssertUnwindSafe(|| cluster.live())) {
        Ok(outcome) => outcome.err(),
        Err(panic) => Some(rest::panicked(&*panic)),
    };
    (cluster.trace, violation)
}

impl Cluster {
    fn live(&mut self) -> Result<(), Violation> {
        for node in 0..self.machines.len() {
            self.open(node)?;
        }
        // The first layout version needs the vote of every node.
        let network = std::mem::replace(&mut self.network, Network::steady(self.shape.standing));
        let mut messages = 0;
        while !self.is_founded()? {
            messages += 1;
            rest::check_end(messages)?;
            self.go_on()?;
        }
        self.network = network;
        for client in 0..self.clients.len() {
            let delay_us = self.random.between(0, 5_000);
            self.scheduler.send(delay_us, Message::ClientActs(client));
        }
        self.schedule_fault();
        self.come_to_rest()?;
        self.calm()
    }

    pub(super) fn come_to_rest(&mut self) -> Result<(), Violation> {
        let mut messages = 0;
        while self.go_on()? {
            messages += 1;
            rest::check_end(messages)?;
        }
        Ok(())
    }

    /// Delivers the next event. Returns `false` if there is none.
    pub(super) fn go_on(&mut self) -> Result<bool, Violation> {
        let before_us = self.scheduler.now_us();
        let Some(message) = self.scheduler.next() else {
            return Ok(false);
        };
        // Nodes do not tick during the last checks, and would seem to be cut off after a minute of
        // slow requests.
        if !self.is_settling() || before_us < self.entropy_until_us {
            self.busy_us += (self.scheduler.now_us() - before_us).min(self.stretched(BUSY_US_MAX));
        }
        self.members_go_on(self.scheduler.now_us());
        self.deliver(message)?;
        Ok(true)
    }

    pub(super) fn deliver(&mut self, message: Message) -> Result<(), Violation> {
        let Some(message) = self.queue_if_hanging(message) else {
            return Ok(());
        };
        match message {
            Message::ClientActs(client) => self.client_acts(client),
            Message::Reply(client, request, reply) => {
                self.client_receives(client, request, reply);
                Ok(())
            }
            Message::Frame(frame) => self.frame_arrives(frame),
            Message::Inside(node, boot, inside) => self.node_handles(node, boot, inside),
            Message::Fault => self.fault(),
            Message::Start(node) => self.start(node),
            Message::Resume(node) => self.resume(node),
        }
    }

    /// Whether clients have sent their last request, so that faults end and the run can come to
    /// rest.
    pub(super) fn is_settling(&self) -> bool {
        self.requests_left == 0
    }

    /// Whether this is a cluster of one.
    pub(crate) fn is_alone(&self) -> bool {
        self.machines.len() == 1
    }

    /// A node's wall clock.
    pub(super) fn wall(&self, node: usize) -> WallMs {
        self.machines[node].wall(self.scheduler.now_us())
    }

    pub(super) fn note(&mut self, what: &'static str, numbers: &[u64]) {
        self.trace.note(self.scheduler.now_us(), what, numbers);
    }

    /// One of the simulator's own pauses or deadlines, under the run's standing condition.
    pub(super) fn stretched(&self, time_us: u64) -> u64 {
        time_us * self.shape.standing.stretch()
    }

    /// How long a message between two actors of one node takes.
    pub(super) fn hop_us(&mut self) -> u64 {
        let hop_us = match self.random.below(10) {
            0 => self.random.between(0, 5_000),
            1..4 => self.random.between(0, 300),
            _ => self.random.between(0, 20),
        };
        if self.shape.has(Part::SlowMessages) {
            hop_us
        } else {
            hop_us % 20
        }
    }

    pub(super) fn inside(&mut self, node: usize, delay_us: u64, inside: Inside) {
        let boot = self.machines[node].boot;
        self.scheduler
            .send(delay_us, Message::Inside(node, boot, inside));
    }

    pub(super) fn inside_on(
        &mut self,
        channel: Channel,
        node: usize,
        delay_us: u64,
        inside: Inside,
    ) {
        let boot = self.machines[node].boot;
        self.scheduler
            .send_on(channel, delay_us, Message::Inside(node, boot, inside));
    }
}
