//! The timing of probes, suspicions and gossip.

use foca::{Config, PeriodicParams};
use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;
use troupe_base::limits::MEMBERSHIP_PACKET_BYTES_MAX;

/// The probe period. A member that has not answered by its end is suspected. A healthy link answers within
/// milliseconds.
const PROBE_PERIOD: Duration = Duration::from_secs(1);

/// How long a direct probe waits before other members are asked to probe indirectly.
const PROBE_ROUND_TRIP: Duration = Duration::from_millis(400);

/// How long a suspect has to refute. The suspicion must reach it and its refutation must reach all members, each in
/// some ten gossip rounds in a cluster of a thousand.
const SUSPICION: Duration = Duration::from_secs(3);

/// How long the other members wait for the verdict of the member that raised a suspicion. The verdict comes after
/// [`SUSPICION`] and reaches all members within some ten gossip rounds.
pub(super) const SUSPICION_OF_OTHERS: Duration = Duration::from_secs(10);

/// How long a member that is down is remembered. It comes back with a higher generation at any time.
const DOWN_REMEMBERED: Duration = Duration::from_secs(24 * 60 * 60);

/// How often pending updates are gossiped.
const GOSSIP_PERIOD: Duration = Duration::from_millis(200);

/// How often each member transmits one update: enough to reach a cluster of thousands.
const TRANSMISSIONS: u8 = 12;

pub(super) fn config() -> Config {
    let every = |frequency, members| PeriodicParams { frequency, num_members: at_least_one(members) };
    Config {
        probe_period: PROBE_PERIOD,
        probe_rtt: PROBE_ROUND_TRIP,
        num_indirect_probes: at_least_one(3),
        max_transmissions: NonZeroU8::new(TRANSMISSIONS).unwrap_or(NonZeroU8::MIN),
        suspect_to_down_after: SUSPICION,
        remove_down_after: DOWN_REMEMBERED,
        max_packet_size: at_least_one(MEMBERSHIP_PACKET_BYTES_MAX),
        notify_down_members: true,
        periodic_announce: Some(every(Duration::from_secs(30), 1)),
        periodic_announce_to_down_members: Some(every(Duration::from_secs(10), 2)),
        periodic_gossip: Some(every(GOSSIP_PERIOD, 3)),
    }
}

fn at_least_one(number: usize) -> NonZeroUsize {
    NonZeroUsize::new(number).unwrap_or(NonZeroUsize::MIN)
}
