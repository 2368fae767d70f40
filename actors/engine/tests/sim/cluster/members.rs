//! Membership as each node sees it: the production core, over the same network as all other
//! messages.
//!
//! No other core uses its result, because replicas are chosen by their links. So it has its own
//! queue and random stream, and does not affect the rest of a run.

use super::invariants::members;
use super::machine::Machine;
use super::world::Cluster;
use crate::invariants::Violation;
use crate::random::Random;
use crate::scheduler::Scheduler;
use std::time::Duration;
use troupe_membership::{
    About, AdvertisedAddr, Effect, Event, MemberId, MembershipCore, Message, Now,
};

/// Microseconds between two ticks. The real actor wakes its core exactly when asked. This rate is
/// just high enough for indirect probes to run before a node is suspected.
const TICK_US: [u64; 2] = [250_000, 350_000];

/// The most microseconds until all nodes report each other's true state. Some nodes announce
/// themselves to members that they consider down only twice a minute.
const CONVERGENCE_US_MAX: u64 = 60_000_000;

/// Microseconds between two checks of the reported states.
const CHECK_INTERVAL_US: u64 = 1_000_000;

/// The scheduler and the random stream of membership.
pub(crate) struct Members {
    random: Random,
    scheduler: Scheduler<MemberEvent, ()>,
}

pub(crate) enum MemberEvent {
    /// A message arrives. Each end is a node and the number of its process.
    Arrives {
        from: (usize, u64),
        to: (usize, u64),
        message: Message,
    },
    /// A tick for one process of a node.
    Ticks { node: usize, boot: u64 },
}

/// The membership core of one process.
pub(crate) struct Member {
    pub(super) core: MembershipCore,
}

impl Members {
    pub(super) fn new(seed: u64) -> Members {
        // A random stream of its own.
        Members {
            random: Random::new(!seed),
            scheduler: Scheduler::new(),
        }
    }

    /// The member of a node that has just started. Its boot number ascends only if its wall clock
    /// does.
    pub(super) fn newcomer(&mut self, machine: &Machine) -> Member {
        let boot = machine.wall(self.scheduler.now_us()).0;
        let own = MemberId::new(machine.id, boot, address_of(machine));
        Member {
            core: MembershipCore::new(own, About::default(), self.random.next()),
        }
    }

    fn plan_tick(&mut self, node: usize, boot: u64) {
        let delay_us = self.random.between(TICK_US[0], TICK_US[1]);
        self.scheduler
            .send(delay_us, MemberEvent::Ticks { node, boot });
    }
}

/// Each process of a machine has another address, as behind a home's router.
pub(super) fn address_of(machine: &Machine) -> Option<AdvertisedAddr> {
    AdvertisedAddr::new(&format!("10.{}.0.{}:3901", machine.id.0[0], machine.boot)).ok()
}

impl Cluster {
    /// Runs all membership events that are due by `until_us`.
    pub(super) fn members_go_on(&mut self, until_us: u64) {
        while let Some(event) = self.members.scheduler.next_until(until_us) {
            let (MemberEvent::Arrives { to: (node, _), .. } | MemberEvent::Ticks { node, .. }) =
                event;
            match &mut self.machines[node].waiting {
                Some(waiting) => waiting.as_member.push(event),
                None => self.member_goes_on(event),
            }
        }
    }

    pub(super) fn member_goes_on(&mut self, event: MemberEvent) {
        match event {
            MemberEvent::Arrives { from, to, message } => self.member_receives(from, to, message),
            MemberEvent::Ticks { node, boot } if self.is_alive(node, boot) => {
                self.member_steps(node, Event::Tick);
                self.members.plan_tick(node, boot);
            }
            MemberEvent::Ticks { .. } => {}
        }
    }

    pub(super) fn member_starts(&mut self, node: usize) {
        if !self.is_alone() {
            self.members.plan_tick(node, self.machines[node].boot);
        }
    }

    fn is_alive(&self, node: usize, boot: u64) -> bool {
        self.machines[node].process.is_some() && self.machines[node].boot == boot
    }

    fn member_receives(&mut self, from: (usize, u64), to: (usize, u64), message: Message) {
        let is_over = self.machines[from.0].boot != from.1 || self.network.is_cut(from.0, to.0);
        if is_over || !self.is_alive(to.0, to.1) {
            return;
        }
        let from = self.node_id(from.0);
        match message {
            Message::Gossip {
                wall_ms, packet, ..
            } => {
                self.member_steps(
                    to.0,
                    Event::Gossip {
                        from,
                        wall_ms,
                        packet,
                    },
                );
            }
            Message::About(about) => self.member_steps(to.0, Event::About { from, about }),
            Message::Incarnation(_) => {}
        }
    }

    /// Feeds an event to the core and runs the effects.
    pub(super) fn member_steps(&mut self, node: usize, event: Event) {
        let now_us = self.members.scheduler.now_us();
        let wall = self.machines[node].wall(now_us);
        let Some(process) = &mut self.machines[node].process else {
            return;
        };
        let now = Now {
            monotone: Duration::from_micros(now_us),
            wall,
            distrusted_ms: 0,
        };
        for effect in process.member.core.step(now, event) {
            match effect {
                Effect::Tell { to, message } => {
                    let to = self.node_of(to);
                    let boot = self.machines[node].boot;
                    let to_boot = self.machines[to].boot;
                    let travel_us =
                        self.network
                            .travel_us(&mut self.members.random, node, to, false);
                    if let Some(travel_us) = travel_us {
                        let from = (node, boot);
                        let to = (to, to_boot);
                        self.members
                            .scheduler
                            .send(travel_us, MemberEvent::Arrives { from, to, message });
                    }
                }
                // Ticks are periodic here.
                Effect::WakeAt(_) => {}
                Effect::Changed(members) => self.trace.explain(|| {
                    let states = members
                        .iter()
                        .map(|(node, member)| (node.0[0] - 1, member.state));
                    format!(
                        "{} s: node {node} reports {:?}",
                        now_us / 1_000_000,
                        states.collect::<Vec<_>>()
                    )
                }),
                Effect::Dropped { from, why } => {
                    self.trace.explain(|| {
                        format!("node {node} drops what node {from} said of members: {why}")
                    });
                }
            }
        }
    }

    /// Checks that running nodes report each other as up, and a crashed or hanging node as down
    /// until it is back.
    pub(super) fn check_membership(&mut self) -> Result<(), Violation> {
        self.await_membership()?;
        let node = self.random.below(self.machines.len());
        if self.random.percent(50) {
            self.crash(node)?;
        } else {
            self.hangs(node);
        }
        self.await_membership()?;
        self.start(node)?;
        self.resume(node)?;
        self.come_to_rest()?;
        self.await_membership()
    }

    fn await_membership(&mut self) -> Result<(), Violation> {
        let mut now_us = self.members.scheduler.now_us();
        let end_us = now_us + CONVERGENCE_US_MAX;
        while now_us < end_us && members::check(self).is_err() {
            now_us += CHECK_INTERVAL_US;
            self.members_go_on(now_us);
        }
        members::check(self)
    }
}
