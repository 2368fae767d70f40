//! Standing conditions, such as a slow disk or a wrong clock. Unlike a fault, a standing condition
//! lasts from the first start of the nodes until the final checks.

use std::time::Duration;
use troupe_harness::network::Sites;

/// The node with the wrong clock. Most commands go to the first one.
const WRONG_NODE: usize = 1;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum StandingCondition {
    #[default]
    None,
    Distant,
    Triangle,
    ThinUplink,
    SlowFlush,
    WrongClock,
}

const NAMED: [(&str, StandingCondition); 5] = [
    ("distant", StandingCondition::Distant),
    ("triangle", StandingCondition::Triangle),
    ("thin-uplink", StandingCondition::ThinUplink),
    ("slow-flush", StandingCondition::SlowFlush),
    ("wrong-clock", StandingCondition::WrongClock),
];

impl StandingCondition {
    /// The one that `TROUPE_TORTURE_CONDITION` names.
    pub(crate) fn given() -> StandingCondition {
        let Some(given) = crate::set("CONDITION") else {
            return Self::None;
        };
        let names = NAMED.map(|(name, _)| name).join(", ");
        let found = NAMED.into_iter().find(|(name, _)| *name == given);
        found
            .unwrap_or_else(|| panic!("there is no condition `{given}`: {names}"))
            .1
    }

    pub(crate) fn name(self) -> &'static str {
        NAMED
            .into_iter()
            .find(|(_, condition)| *condition == self)
            .map_or("none", |(name, _)| name)
    }

    /// Why this machine cannot have the condition, if it cannot.
    pub(crate) fn obstacle(self) -> Option<String> {
        match self {
            Self::SlowFlush => crate::volatile::obstacle(),
            Self::WrongClock if troupe_harness::faketime().is_none() => {
                Some("libfaketime is not installed (Debian's package libfaketime)".to_owned())
            }
            _ => None,
        }
    }

    pub(crate) fn sites(self) -> Sites {
        match self {
            Self::Distant => Sites::evenly_apart(Duration::from_millis(100)),
            Self::Triangle => Sites {
                round_trips: [10, 100, 110].map(Duration::from_millis),
                ..Sites::default()
            },
            Self::ThinUplink => Sites {
                uplink_bits_per_s: Some(2_000_000),
                ..Sites::default()
            },
            Self::None | Self::SlowFlush | Self::WrongClock => Sites::default(),
        }
    }

    /// What each flush of a disk takes. `None` leaves that to the disk.
    pub(crate) fn flush_time(self) -> Option<Duration> {
        (self == Self::SlowFlush).then_some(Duration::from_millis(100))
    }

    /// Seconds by which a node's clock is ahead. With an odd seed the wrong one is behind.
    pub(crate) fn clock_offset_s(self, seed: u64, node: usize) -> i64 {
        if self != Self::WrongClock || node != WRONG_NODE {
            return 0;
        }
        if seed.is_multiple_of(2) { 3600 } else { -3600 }
    }
}
