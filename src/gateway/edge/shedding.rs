//! The order in which a full listener reclaims connection slots for new clients.
//!
//! 1. Slots of unauthenticated clients, as far as their total exceeds the unauthenticated share.
//! 2. Idle connections and stalled requests of authenticated access keys and tokens.
//! 3. The remaining slots of unauthenticated clients. A client is unauthenticated until its first
//!    request is verified.
//!
//! Within each step, the access key or client address with the most eligible slots loses first.
//! Within a key, the tenant with the most eligible slots loses first, starting with the slot whose
//! client lags most. The connections of one address are grouped in the same way, by whether they
//! have sent part of a request. So a flood of one kind of connection does not evict a health probe
//! from the same address.

use super::connection::HeadProgress;
use std::cmp::Reverse;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;
use troupe_base::tenant::Tenant;

/// The network from which a client connects: an IPv4 address, or an IPv6 /64 network, because one
/// machine can use every address in a /64. The default value stands for a Unix socket.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientNetwork(Option<IpAddr>);

impl ClientNetwork {
    pub fn of(ip: IpAddr) -> ClientNetwork {
        ClientNetwork(Some(match ip.to_canonical() {
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64)).into(),
            ip @ IpAddr::V4(_) => ip,
        }))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holder {
    UnauthenticatedClient(ClientNetwork, HeadProgress),
    Tenant(Tenant),
}

/// A connection slot that a full listener may reclaim for a new client.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    pub(super) holder: Holder,
    pub(super) lag: Duration,
    pub(super) is_in_handshake: bool,
}

/// Returns the indexes of `candidates` in eviction order, first victim first.
/// `unauthenticated_share` is the number of unauthenticated slots that are evicted last. `random`
/// must return numbers from 0 to 1.
pub(super) fn order(
    candidates: &[Candidate],
    unauthenticated_share: usize,
    mut random: impl FnMut() -> f64,
) -> Vec<usize> {
    // If TLS handshakes were ordered by age, the most distant client would always be evicted. So
    // each handshake gets a random lag below the median lag of the unauthenticated slots.
    let mut lags: Vec<Duration> = candidates
        .iter()
        .filter(|one| one.is_unauthenticated())
        .map(|one| one.lag)
        .collect();
    lags.sort_unstable();
    let median = lags.get(lags.len() / 2).copied().unwrap_or_default();
    let mut lag_of = |one: &Candidate| {
        if one.is_in_handshake {
            median.mul_f64(random())
        } else {
            one.lag
        }
    };

    // The more slots a holder has, the higher its ranks reach. The highest rank is shed first.
    let all = candidates
        .iter()
        .enumerate()
        .map(|(at, one)| (lag_of(one), at));
    let in_tenant = rank(all, |(_, at)| candidates[*at].holder);
    let mut in_key = rank(in_tenant, |(_, (_, at))| candidates[*at].holder.key());
    in_key.sort_unstable_by_key(|(rank, (_, (lag, at)))| (Reverse((*rank, *lag)), *at));

    let (unauthenticated_clients, verified): (Vec<usize>, Vec<usize>) = in_key
        .into_iter()
        .map(|(_, (_, (_, at)))| at)
        .partition(|at| candidates[*at].is_unauthenticated());
    let (excess, within_share) = unauthenticated_clients.split_at(
        unauthenticated_clients
            .len()
            .saturating_sub(unauthenticated_share),
    );
    [excess, &verified, within_share].concat()
}

/// Groups `slots` by holder, and pairs each slot with its rank in its group, counting from 0 in
/// ascending order.
fn rank<T: Ord + Copy>(
    slots: impl IntoIterator<Item = T>,
    holder: impl Fn(&T) -> Holder,
) -> Vec<(usize, T)> {
    let mut all: Vec<_> = slots
        .into_iter()
        .map(|slot| (holder(&slot), slot))
        .collect();
    all.sort_unstable();
    let by_holder = all.chunk_by(|(one, _), (other, _)| one == other);
    by_holder
        .flat_map(|slots| slots.iter().map(|(_, slot)| *slot).enumerate())
        .collect()
}

impl Holder {
    fn key(self) -> Holder {
        match self {
            Holder::Tenant(tenant) => Holder::Tenant(tenant.key()),
            Holder::UnauthenticatedClient(source, _) => {
                Holder::UnauthenticatedClient(source, HeadProgress::Nothing)
            }
        }
    }
}

impl Candidate {
    fn is_unauthenticated(&self) -> bool {
        matches!(self.holder, Holder::UnauthenticatedClient(..))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn unauthenticated(ip: &str, lag_s: u64) -> Candidate {
        let holder = Holder::UnauthenticatedClient(
            ClientNetwork::of(ip.parse().unwrap()),
            HeadProgress::Nothing,
        );
        Candidate {
            holder,
            lag: Duration::from_secs(lag_s),
            is_in_handshake: false,
        }
    }

    #[test]
    fn unauthenticated_clients_lose_their_excess_and_then_the_tenant_with_most_slots_loses() {
        let of = |tenant, lag_s| Candidate {
            holder: Holder::Tenant(tenant),
            ..unauthenticated("::", lag_s)
        };
        let [small, large] = [1, 2].map(|number| Tenant::of_key([number; 12]));
        let parties = [of(small, 60), of(large, 5), of(large, 6)];
        let unauthenticated_clients = [1, 2, 3].map(|lag_s| unauthenticated("::", lag_s));
        assert_eq!(
            order(
                &[parties, unauthenticated_clients].concat(),
                1,
                rand::random
            ),
            [5, 4, 2, 0, 1, 3]
        );
        let [ann, eve] = ["ann", "eve"].map(|prefix| large.user("bucket", prefix));
        assert_eq!(
            order(&[of(ann, 60), of(eve, 5), of(eve, 6)], 1, rand::random),
            [2, 0, 1]
        );
    }

    #[test]
    fn a_flood_displaces_its_own_network_first() {
        let all = [
            unauthenticated("10.0.0.1", 9),
            unauthenticated("fd00::1", 3),
            unauthenticated("fd00::2", 2),
            unauthenticated("fd00::3", 1),
        ];
        assert_eq!(order(&all, 0, rand::random), [1, 2, 0, 3]);
    }

    #[test]
    fn an_old_silent_connection_is_shed_or_else_a_random_handshake() {
        let silent = |lag_s| unauthenticated("::", lag_s);
        let handshake = |lag_s| Candidate {
            is_in_handshake: true,
            ..silent(lag_s)
        };
        let first = |all: &[Candidate]| {
            (0..200)
                .map(|_| order(all, 0, rand::random)[0])
                .collect::<BTreeSet<_>>()
        };
        assert_eq!(
            first(&[handshake(9), silent(3), silent(2), handshake(1)]),
            [1].into()
        );
        assert_eq!(
            first(&[handshake(9), handshake(2), handshake(1), silent(0)]),
            [0, 1, 2].into()
        );
    }
}
