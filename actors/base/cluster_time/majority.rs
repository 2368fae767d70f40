//! The one definition of the cluster's time. Expiry and the stamps of the control plane both use it.

/// The latest time that the clocks of a majority of `nodes` nodes have reached; `None` if too few clocks are known.
///
/// `peers` are the known clocks of other nodes, ascending. `own` is this node's clock, if the node is one of `nodes`.
/// A minority of wrong clocks cannot move the result beyond the right ones, if all right ones are known.
pub fn majority_time<T: Ord + Copy>(nodes: usize, peers: &[T], own: Option<T>) -> Option<T> {
    let rank = (peers.len() + usize::from(own.is_some())).checked_sub(majority_of(nodes))?;
    Some(own.map_or_else(|| peers[rank], |own| ranked(peers, rank, own)))
}

pub(super) fn majority_of(nodes: usize) -> usize {
    nodes / 2 + 1
}

/// The clock at `rank`, counted from the earliest, among `own` and the ascending `peers`.
pub(super) fn ranked<T: Ord + Copy>(peers: &[T], rank: usize, own: T) -> T {
    let not_below = rank.checked_sub(1).map_or(own, |below| own.max(peers[below]));
    peers.get(rank).map_or(not_below, |above| not_below.min(*above))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn it_is_the_latest_time_that_more_than_half_of_the_nodes_have_reached(
            mut peers in prop::collection::vec(0..9_u64, 0..7),
            own in prop::option::of(0..9_u64),
            silent in 0..4_usize,
        ) {
            peers.sort_unstable();
            let clocks = || peers.iter().copied().chain(own);
            let nodes = clocks().count() + silent;
            let is_reached = |time: &u64| 2 * clocks().filter(|clock| clock >= time).count() > nodes;
            prop_assert_eq!(majority_time(nodes, &peers, own), (0..9).rfind(is_reached));
        }
    }
}
