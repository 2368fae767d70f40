//! The network: every message takes a while, some take long, some are lost, and some links are cut,
//! perhaps one way.

use crate::random::Random;
use crate::standing::StandingCondition;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) struct Network {
    /// The senders and receivers between which all messages are lost.
    cuts: BTreeSet<(usize, usize)>,
    lost_percent: u64,
    /// The node whose links lose large messages.
    tunnelled: Option<usize>,
    slow_us_max: u64,
    standing: StandingCondition,
    /// When each node's uplink will have sent what waits for it.
    uplinks_free_us: BTreeMap<usize, u64>,
}

impl Network {
    pub(crate) fn new(random: &mut Random, standing: StandingCondition) -> Network {
        Network {
            lost_percent: *random.pick(&[0, 1, 10, 30]),
            slow_us_max: *random.pick(&[1_000, 20_000, 300_000]),
            tunnelled: (standing == StandingCondition::HalfBroken).then_some(0),
            ..Network::steady(standing)
        }
    }

    /// A network that loses nothing.
    pub(crate) fn steady(standing: StandingCondition) -> Network {
        Network {
            cuts: BTreeSet::new(),
            lost_percent: 0,
            tunnelled: None,
            slow_us_max: 1_000,
            standing,
            uplinks_free_us: BTreeMap::new(),
        }
    }

    /// Draws the delay of a message. `None` if it is lost.
    pub(crate) fn travel_us(
        &self,
        random: &mut Random,
        from: usize,
        to: usize,
        is_steady: bool,
    ) -> Option<u64> {
        let travel_us = match random.below(10) {
            0 => random.between(0, self.slow_us_max),
            _ => random.between(20, 600),
        };
        let is_lost = random.percent(self.lost_percent) && !is_steady;
        (!is_lost && !self.is_cut(from, to))
            .then_some(travel_us + self.standing.one_way_us(from, to))
    }

    /// Queues a message at its sender's uplink, and returns the time until it has left.
    pub(crate) fn departure_us(&mut self, now_us: u64, from: usize, bytes: usize) -> u64 {
        let free_us = self.uplinks_free_us.entry(from).or_default();
        *free_us = now_us.max(*free_us) + self.standing.sending_us(bytes);
        *free_us - now_us
    }

    pub(crate) fn loses_large_messages(&self, from: usize, to: usize) -> bool {
        from != to
            && self
                .tunnelled
                .is_some_and(|node| node == from || node == to)
    }

    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cuts.contains(&(from, to))
    }

    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.cuts.insert((from, to));
    }

    /// Ends all cuts.
    pub(crate) fn reconnect(&mut self) {
        self.cuts.clear();
    }

    /// Ends all cuts, losses and long delays.
    pub(crate) fn settle(&mut self) {
        self.reconnect();
        self.lost_percent = 0;
        self.tunnelled = None;
        self.slow_us_max = self.slow_us_max.min(1_000);
    }
}
