//! Hanging nodes and busy shards. A hanging process neither runs nor ends, as after `SIGSTOP`: its
//! incoming messages and its own pending steps wait. At a busy shard a write waits in the queue
//! while everything else continues.

use super::members::MemberEvent;
use super::world::{Cluster, Message};
use crate::invariants::Violation;
use crate::random::Random;
use crate::shape::Part;
use troupe_base::limits::LINK_SILENCE_MS_MAX;

/// The percentage of runs in which nodes hang, and the percentage of faults in those runs that hang
/// a node.
const RUNS_PERCENT: u64 = 30;
const FAULTS_PERCENT: u64 = 20;

/// Gives hangs their own random stream. With this value no node hangs in the runs that are known to
/// catch rare mutations.
const STREAM: u64 = 2_107 << 32;

/// The percentage of runs with busy shards, and the percentage of writes in those runs that wait
/// long.
const BUSY_RUNS_PERCENT: u64 = 20;
const BUSY_WRITES_PERCENT: u64 = 10;

/// The longest wait of a write for its shard. Another layout version may take over in that time.
const BUSY_US_MAX: u64 = 2_000_000;

/// As [`STREAM`], for shards that are busy.
const BUSY_STREAM: u64 = 2 << 32;

/// Decides when nodes hang and when shards are busy, without shifting the other choices of a run.
pub(crate) struct Hangs {
    random: Random,
    percent: u64,
    busy_random: Random,
    busy_percent: u64,
}

/// The messages that reached a hanging process, in order.
#[derive(Default)]
pub(crate) struct Waiting {
    messages: Vec<Message>,
    pub(super) as_member: Vec<MemberEvent>,
}

impl Hangs {
    pub(super) fn new(seed: u64) -> Hangs {
        let mut random = Random::new(seed ^ STREAM);
        let percent = if random.percent(RUNS_PERCENT) {
            FAULTS_PERCENT
        } else {
            0
        };
        let mut busy_random = Random::new(seed ^ BUSY_STREAM);
        let busy_percent = if busy_random.percent(BUSY_RUNS_PERCENT) {
            BUSY_WRITES_PERCENT
        } else {
            0
        };
        Hangs {
            random,
            percent,
            busy_random,
            busy_percent,
        }
    }
}

impl Cluster {
    /// Whether a node has a process that does not hang.
    pub(crate) fn is_running(&self, node: usize) -> bool {
        self.machines[node].process.is_some() && self.machines[node].waiting.is_none()
    }

    /// Sometimes hangs a node, for less than the time after which its peers close their links.
    pub(super) fn may_hang(&mut self) {
        let random = &mut self.hangs.random;
        if !random.percent(self.hangs.percent) || !self.shape.has(Part::Hangs) {
            return;
        }
        let node = random.below(self.machines.len());
        let delay_us_max = *random.pick(&[1_000, 100_000, 1_000 * LINK_SILENCE_MS_MAX]);
        let delay_us = random.between(1, delay_us_max);
        if self.is_running(node) {
            self.hangs(node);
            self.scheduler.send(delay_us, Message::Resume(node));
        }
    }

    /// The time that a write waits in its shard's queue, beyond the delay of the message.
    pub(super) fn busy_us(&mut self) -> u64 {
        let Hangs {
            busy_random: random,
            busy_percent,
            ..
        } = &mut self.hangs;
        let is_busy = random.percent(*busy_percent) && self.shape.has(Part::Hangs);
        if is_busy {
            random.between(1, BUSY_US_MAX)
        } else {
            0
        }
    }

    pub(super) fn hangs(&mut self, node: usize) {
        self.note("node {} hangs", &[node as u64]);
        self.machines[node].waiting = Some(Waiting::default());
    }

    /// Queues a message for a hanging node. Returns any other message.
    pub(super) fn queue_if_hanging(&mut self, message: Message) -> Option<Message> {
        let node = match &message {
            Message::Frame(frame) => frame.receiver(),
            Message::Inside(node, ..) => *node,
            Message::ClientActs(_)
            | Message::Reply(..)
            | Message::Fault
            | Message::Start(_)
            | Message::Resume(_) => return Some(message),
        };
        match &mut self.machines[node].waiting {
            Some(waiting) => {
                waiting.messages.push(message);
                None
            }
            None => Some(message),
        }
    }

    /// Resumes a hanging node, and delivers the messages that waited for it.
    pub(super) fn resume(&mut self, node: usize) -> Result<(), Violation> {
        let Some(waiting) = self.machines[node].waiting.take() else {
            return Ok(());
        };
        self.note("node {} resumes", &[node as u64]);
        waiting
            .as_member
            .into_iter()
            .for_each(|event| self.member_goes_on(event));
        waiting
            .messages
            .into_iter()
            .try_for_each(|message| self.deliver(message))
    }

    /// Resumes all hanging nodes at once.
    pub(super) fn wake_hanging(&mut self) {
        for node in (0..self.machines.len()).filter(|node| self.machines[*node].waiting.is_some()) {
            self.scheduler.send(0, Message::Resume(node));
        }
    }
}
