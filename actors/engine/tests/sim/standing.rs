//! Standing conditions: distance, thin uplinks, slow disks, a wrong clock and a half-broken node.
//! Unlike a fault, such a condition lasts from the first message of a run to its last check. These
//! runs have seeds of their own.

use crate::check;
use crate::shape::Shape;
use crate::simulation::{CLUSTER, CONDITIONAL, Simulation};
use troupe_test_kit::effort::tried;

/// Seeds for each condition, in a whole and in a short test run.
const SEEDS: [u64; 2] = [40, 1];

/// The round trips between three sites, by the sum of their numbers. Nodes go to the sites in turn.
const TRIANGLE_US: [u64; 4] = [0, 10_000, 100_000, 110_000];

const DISTANT_US: u64 = 100_000;
const UPLINK_BITS_PER_S: u64 = 2_000_000;
const FLUSH_US: u64 = 100_000;
const HOUR_MS: u64 = 3_600_000;

/// Faults, deadlines and the ticks of the simulated shells are made for round trips of a
/// millisecond. Without this factor no request would end between two faults.
const STRETCH: u64 = 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StandingCondition {
    /// One fast network, fast disks, and clocks that agree.
    None,
    Distant,
    Triangle,
    ThinUplink,
    SlowFlush,
    WrongClock,
    /// The first node alone has slow flushes, and its links lose large messages until the faults
    /// end.
    HalfBroken,
}

impl StandingCondition {
    pub(crate) const ALL: [StandingCondition; 6] = [
        Self::Distant,
        Self::Triangle,
        Self::ThinUplink,
        Self::SlowFlush,
        Self::WrongClock,
        Self::HalfBroken,
    ];

    /// The condition of a fresh seed. Half of the seeds have none.
    pub(crate) fn of_seed(seed: u64) -> StandingCondition {
        let drawn = seed % (2 * Self::ALL.len() as u64);
        Self::ALL.get(drawn as usize).copied().unwrap_or(Self::None)
    }

    /// What distance adds to the travel of a message.
    pub(crate) fn one_way_us(self, from: usize, to: usize) -> u64 {
        match self {
            Self::Distant => DISTANT_US / 2,
            Self::Triangle if from % 3 != to % 3 => TRIANGLE_US[from % 3 + to % 3] / 2,
            _ => 0,
        }
    }

    /// How long a message occupies its sender's uplink.
    pub(crate) fn sending_us(self, bytes: usize) -> u64 {
        if self == Self::ThinUplink {
            bytes as u64 * 8_000_000 / UPLINK_BITS_PER_S
        } else {
            0
        }
    }

    /// What each flush of a node takes at least.
    pub(crate) fn flush_us(self, node: usize) -> u64 {
        if self == Self::SlowFlush || (self == Self::HalfBroken && node == 0) {
            FLUSH_US
        } else {
            0
        }
    }

    /// How far a node's clock is ahead. One of the first three nodes is ahead of all others, or
    /// behind them.
    pub(crate) fn clock_ahead_ms(self, seed: u64, node: u8) -> u64 {
        let is_wrong = u64::from(node) == seed % 3;
        let is_ahead = (seed / 3).is_multiple_of(2);
        if self == Self::WrongClock && is_wrong == is_ahead {
            HOUR_MS
        } else {
            0
        }
    }

    /// The factor of the simulator's own pauses and deadlines.
    pub(crate) fn stretch(self) -> u64 {
        if matches!(self, Self::None | Self::WrongClock) {
            1
        } else {
            STRETCH
        }
    }
}

#[test]
fn a_cluster_keeps_every_promise_under_each_standing_condition() {
    check_each(CLUSTER, StandingCondition::Distant);
}

#[test]
fn conditional_writes_keep_every_promise_under_each_standing_condition() {
    check_each(CONDITIONAL, StandingCondition::WrongClock);
}

#[test]
fn conditional_writes_keep_every_promise_beside_a_half_broken_node() {
    check(
        CONDITIONAL,
        1,
        &Shape {
            standing: StandingCondition::HalfBroken,
            ..Shape::whole()
        },
    );
}

/// A short test run tries only the condition `sampled`.
fn check_each(simulation: Simulation, sampled: StandingCondition) {
    let conditions = (0..).zip(StandingCondition::ALL);
    for (number, standing) in conditions.filter(|(_, standing)| tried(true, *standing == sampled)) {
        let shape = Shape {
            standing,
            ..Shape::whole()
        };
        let seeds = (0..tried(SEEDS[0], SEEDS[1])).map(|step| number + 5 * step);
        seeds.for_each(|seed| _ = check(simulation, seed, &shape));
    }
}
