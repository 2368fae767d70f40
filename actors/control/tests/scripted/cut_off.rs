//! Tests of which nodes keep serving although they cannot reach a majority.

use super::*;
use crate::layout::Consistency::{self, Consistent, Dangerous, Degraded};
use crate::limits::START_WITHOUT_PEERS_MS;

/// Like [`with_versions`], with a consistency mode for each version.
fn with_modes(versions: &[(&[u8], Consistency)]) -> ControlState {
    let mut state = with_versions(&versions.iter().map(|(nodes, _)| *nodes).collect::<Vec<_>>());
    for (version, (_, mode)) in state.layouts.values_mut().zip(versions) {
        Arc::make_mut(version).parameters.consistency = *mode;
    }
    let secret = ClusterSecret {
        drawn: Timestamp {
            time_ms: 1,
            node: node(1),
        },
        token_key: [1; 32],
    };
    ControlState {
        secrets: Secrets::from_iter([secret]),
        ..state
    }
}

fn serves_cut_off(voter: &Voter) -> bool {
    voter.status.as_ref().unwrap().serves_when_cut_off
}

#[test]
fn only_the_weak_modes_serve_without_peers_and_only_after_waiting_for_them() {
    for mode in [Consistent, Degraded, Dangerous] {
        let mut voter = Voter::load(&with_modes(&[(&[1, 2, 3], mode)]), 1);
        voter.step(Event::DataIntact(false));
        assert!(
            !serves_cut_off(voter.tick(START_WITHOUT_PEERS_MS - 1)),
            "{mode}"
        );
        assert_eq!(serves_cut_off(voter.tick(1)), mode != Consistent, "{mode}");
        assert_eq!(
            serves_cut_off(voter.tick(3_600_000)),
            mode != Consistent,
            "{mode}"
        );
        assert_eq!(
            voter.readiness(),
            Readiness::Joining,
            "it does not count as current"
        );
    }
}

#[test]
fn serving_without_peers_is_suspended_for_new_and_leaving_nodes_and_between_modes() {
    let serves = |versions: &[(&[u8], Consistency)]| {
        serves_cut_off(Voter::load(&with_modes(versions), 2).tick(START_WITHOUT_PEERS_MS))
    };
    assert!(serves(&[(&[1, 2, 3], Degraded), (&[1, 3, 4], Dangerous)]));
    assert!(
        !serves(&[(&[1, 2], Degraded), (&[1, 2, 3], Degraded)]),
        "new"
    );
    assert!(
        !serves(&[(&[1, 2, 3], Degraded), (&[1, 2], Degraded)]),
        "leaving"
    );
    assert!(!serves(&[(&[1, 2, 3], Degraded), (&[1, 2, 3], Consistent)]));
    assert!(!serves(&[(&[1, 2, 3], Consistent), (&[1, 2, 3], Degraded)]));
}

#[test]
fn a_node_that_has_only_a_part_of_the_rows_does_not_serve() {
    let mut voter = Voter::load(&with_modes(&[(&[1, 2, 3], Dangerous)]), 0);
    assert!(!serves_cut_off(voter.tick(START_WITHOUT_PEERS_MS)));
}

#[test]
fn a_node_that_is_refused_as_removed_stops_until_it_agrees_with_a_peer() {
    let mut voter = Voter::load(&with_modes(&[(&[1, 2, 3], Dangerous)]), 1);
    assert!(!serves_cut_off(
        voter.tick(START_WITHOUT_PEERS_MS).step(Event::TurnedAway)
    ));
    assert!(!serves_cut_off(voter.tick(1)));
    assert!(serves_cut_off(voter.agree(1).tick(1)));
}
