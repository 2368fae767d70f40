//! How fast the links and disks of a run are, and how long a client may therefore have to wait.
//!
//! The engine has thresholds at many orders of magnitude: it takes other paths from a round trip of
//! 1 ms and of 5 ms, and from a flush of 50 ms and of 250 ms. A few fixed speeds would leave most
//! of their combinations untried, so each run draws its own.

use crate::options::Options;
use crate::plan::Condition;
use crate::world::TURN_US_MAX;
use std::ops::RangeInclusive;
use std::time::Duration;
use troupe_test_fakes::random::Random;

/// The round trips and flushes that a seed draws: from one rack to two continents, and from a disk
/// with a battery to a cloud volume that is throttled.
const TIMES_US: RangeInclusive<u64> = 100..=300_000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Speeds {
    round_trip_us: u64,
    /// The timers of a process count whole milliseconds, so a shorter flush takes no time.
    pub(crate) flush_us: u64,
    /// This machine may be slower than the others.
    unlucky: usize,
    unlucky_round_trip_us: u64,
    unlucky_flush_us: u64,
    pub(crate) uplink_us_per_byte: u64,
}

impl Speeds {
    pub(crate) fn draw(
        options: &Options,
        condition: Option<Condition>,
        unlucky: usize,
        random: &mut Random,
    ) -> Speeds {
        // An option changes none of the other numbers that the seed draws.
        let [round_trip_us, flush_us] = [(); 2].map(|()| of_any_magnitude(random, TIMES_US));
        let round_trip_us = options.round_trip_us.unwrap_or(round_trip_us);
        let flush_us = options.flush_us.unwrap_or(flush_us);
        let slower_us = of_any_magnitude(random, 10_000..=*TIMES_US.end());
        let us_per_byte = random.between(1, 4);

        let only_if = |wanted, value| if condition == Some(wanted) { value } else { 0 };
        Speeds {
            round_trip_us,
            flush_us,
            unlucky,
            unlucky_round_trip_us: round_trip_us.max(only_if(Condition::Triangle, slower_us)),
            unlucky_flush_us: flush_us.max(only_if(Condition::OneSlowFlush, slower_us)),
            uplink_us_per_byte: only_if(Condition::ThinUplink, us_per_byte),
        }
    }

    /// Turns of this length let a packet between the nearest machines arrive after two of them. It
    /// is also the most by which the delay of a packet varies on a sound link.
    pub(crate) fn shortest_turn_us(&self) -> u64 {
        (self.round_trip_us / 4).min(TURN_US_MAX)
    }

    /// The least time that a packet needs. It takes about one more turn to arrive.
    pub(crate) fn least_delay_us(&self, from: usize, to: usize) -> u64 {
        let round_trip_us = if [from, to].contains(&self.unlucky) {
            self.unlucky_round_trip_us
        } else {
            self.round_trip_us
        };
        round_trip_us / 2 - self.shortest_turn_us()
    }

    /// The time of a flush on a sound disk.
    pub(crate) fn flush(&self, machine: usize) -> Duration {
        let flush_us = if machine == self.unlucky {
            self.unlucky_flush_us
        } else {
            self.flush_us
        };
        Duration::from_millis(flush_us / 1000)
    }

    /// Returns whether this machine's flushes take more than twice as long as those of the others.
    pub(crate) fn has_far_slower_disk(&self, machine: usize) -> bool {
        machine == self.unlucky && self.unlucky_flush_us > 2 * self.flush_us
    }

    /// Returns how long a converged cluster may take to notify a poll or a watch of a write: one
    /// second, or five steps if that is longer.
    pub(crate) fn lag_max(&self) -> Duration {
        Duration::from_millis((5 * self.step_ms()).max(1000))
    }

    /// How long an undisturbed transaction may take: it is forwarded, and decided in three phases.
    /// On fast machines the turns make up most of it.
    pub(crate) fn transaction_ms(&self) -> u64 {
        (4 * self.step_ms()).max(300)
    }

    /// The time in which the slowest peer stores something and answers.
    fn step_ms(&self) -> u64 {
        (self.unlucky_round_trip_us + self.unlucky_flush_us) / 1000
    }
}

/// A number of `range`, which begins above zero, on a logarithmic scale: one between 1 and 2 is
/// about as likely as one between 100 and 200.
pub(crate) fn of_any_magnitude(random: &mut Random, range: RangeInclusive<u64>) -> u64 {
    let [fewest_bits, most_bits] = [range.start(), range.end()].map(|it| u64::from(it.ilog2()));
    loop {
        let least = 1 << random.between(fewest_bits, most_bits);
        let number = random.between(least, 2 * least - 1);
        if range.contains(&number) {
            return number;
        }
    }
}
