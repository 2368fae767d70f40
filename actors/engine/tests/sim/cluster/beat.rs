//! A node's periodic work: it checks its links and ticks its cores.

use super::machine::Inside;
use super::world::Cluster;
use crate::invariants::Violation;
use std::collections::BTreeMap;
use troupe_control as control;
use troupe_membership as membership;
use troupe_membership::incarnation;

/// Microseconds between two beats at the end of a run.
const RESTING_US: [u64; 2] = [20_000, 60_000];

/// The most microseconds between two beats while clients are idle.
const IDLE_US_MAX: u64 = 60_000_000;

/// The beats of one process.
#[derive(Default)]
pub(crate) struct Beat {
    is_planned: bool,
    interval_us: u64,
    /// The number of client requests at the last beat.
    requests: u64,
    /// The linked nodes, each with the number of its process.
    links: BTreeMap<usize, u64>,
}

impl Cluster {
    /// Schedules the next beat: soon if clients are active, and with growing pauses if not.
    pub(super) fn plan_beat(&mut self, node: usize) {
        if self.is_settling() && self.scheduler.now_us() >= self.entropy_until_us {
            return;
        }
        let is_settling = self.is_settling();
        let requests = self.requests_made;
        let shortest_us = self.workload.beat_us();
        let Some(process) = &mut self.machines[node].process else {
            return;
        };
        let beat = &mut process.beat;
        if std::mem::replace(&mut beat.is_planned, true) {
            return;
        }
        // Before the first request the cluster is founded.
        let is_idle = std::mem::replace(&mut beat.requests, requests) == requests && requests > 0;
        beat.interval_us = if is_idle {
            (2 * beat.interval_us).clamp(shortest_us, IDLE_US_MAX)
        } else {
            shortest_us
        };
        let interval_us = beat.interval_us;
        let delay_us = match is_settling {
            true => self.random.between(RESTING_US[0], RESTING_US[1]),
            false => self.random.between(interval_us / 2, interval_us),
        };
        self.inside(node, self.stretched(delay_us), Inside::Beat);
    }

    pub(super) fn beats(&mut self, node: usize) -> Result<(), Violation> {
        if let Some(process) = &mut self.machines[node].process {
            process.beat.is_planned = false;
        }
        self.check_links(node)?;
        self.data_loss_ticks(node)?;
        self.control_ticks(node)?;
        if self.is_alone() && self.layout.newest == 0 {
            self.is_founded()?;
        }
        if self.conditions.are_on() && !self.is_settling() && self.random.percent(2) {
            self.finish_open_proposals(node)?;
        }
        self.plan_beat(node);
        Ok(())
    }

    /// Notifies every node that links changed, as the transport does. A beat detects the changes
    /// that a node missed.
    pub(super) fn links_change(&mut self) {
        for node in 0..self.machines.len() {
            let delay_us = self.hop_us();
            self.inside(node, delay_us, Inside::CheckLinks);
        }
    }

    pub(super) fn check_links(&mut self, node: usize) -> Result<(), Violation> {
        let linked =
            (0..self.machines.len()).filter(|other| *other != node && self.is_linked(node, *other));
        let links: BTreeMap<usize, u64> = linked
            .map(|other| (other, self.machines[other].boot))
            .collect();
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        let before = std::mem::replace(&mut process.beat.links, links.clone());
        for (other, _) in before
            .iter()
            .filter(|(other, boot)| links.get(other) != Some(boot))
        {
            let peer = self.node_id(*other);
            self.member_steps(node, membership::Event::LinkDown(peer));
            self.data_loss_steps(node, incarnation::Event::LinkDown(peer))?;
            self.control_steps(node, control::Event::Link { peer, is_up: false })?;
        }
        for (other, _) in links
            .iter()
            .filter(|(other, boot)| before.get(other) != Some(boot))
        {
            let peer = self.node_id(*other);
            self.member_steps(node, membership::Event::LinkUp(peer));
            self.data_loss_steps(node, incarnation::Event::LinkUp(peer))?;
            self.control_steps(node, control::Event::Link { peer, is_up: true })?;
        }
        Ok(())
    }
}
