//! Tests of leader selection. Replicas 0, 1 and 2 are preferred as leader in that order. Node 3 is
//! a gateway.

use super::LinkTrust::{Down, Healed, Silent, Steady, Unprobed};
use super::*;

const WELL: RecentHealth = RecentHealth {
    commit_ms: 1,
    was_slow: false,
    was_cut_off: false,
};
const SLOW: RecentHealth = RecentHealth {
    commit_ms: 900,
    ..WELL
};
const WAS_SLOW: RecentHealth = RecentHealth {
    was_slow: true,
    ..WELL
};
const WAS_CUT_OFF: RecentHealth = RecentHealth {
    was_cut_off: true,
    ..WELL
};

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

fn seen_by(own: u8, links: [LinkTrust; 3], health: [RecentHealth; 3]) -> LeaderRanking {
    let replica_view = |at: u8| ReplicaView {
        node: node(at),
        link: if at == own {
            Steady
        } else {
            links[usize::from(at)]
        },
        relay: None,
        health: health[usize::from(at)],
        round_trip_ms: 0,
    };
    LeaderRanking {
        own: node(own),
        replica_views: (0..3).map(replica_view).collect(),
    }
}

fn triples<T: Copy>(of: &[T]) -> impl Iterator<Item = [T; 3]> {
    let base = of.len();
    (0..base.pow(3)).map(move |number| [1, base, base * base].map(|unit| of[number / unit % base]))
}

#[test]
fn all_nodes_rank_alike_whichever_of_their_links_have_healed() {
    for health in triples(&[WELL, SLOW, WAS_SLOW, WAS_CUT_OFF]) {
        let expected = seen_by(3, [Steady; 3], health).ranking();
        for links in triples(&[Steady, Healed]) {
            for own in 0..4 {
                let seen = seen_by(own, links, health);
                assert_eq!(seen.ranking(), expected, "{seen:?}");
                assert_eq!(seen.first(), Some(expected[0]));
            }
        }
    }
}

#[test]
fn a_present_fault_ranks_behind_a_past_one() {
    let ranking = |links, health| seen_by(3, links, health).ranking();
    assert_eq!(
        ranking([Healed; 3], [SLOW, WAS_CUT_OFF, WAS_SLOW]),
        [2, 1, 0].map(node)
    );
    assert_eq!(
        ranking([Silent, Unprobed, Healed], [WELL, WELL, WAS_CUT_OFF]),
        [2, 1, 0].map(node)
    );
    assert_eq!(
        ranking([Down, Steady, Steady], [WELL, WAS_SLOW, WELL]),
        [2, 1].map(node)
    );
}

#[test]
fn a_slow_leader_steps_down_only_for_a_quick_majority_and_a_stalled_one_always() {
    let leader_role = |links, health| seen_by(0, links, health).leader_role(false);
    assert_eq!(
        leader_role([Healed; 3], [SLOW, WAS_SLOW, WAS_CUT_OFF]),
        LeaderRole::Unhealthy
    );
    assert_eq!(
        leader_role([Steady; 3], [SLOW, SLOW, WELL]),
        LeaderRole::Preferred
    );
    assert_eq!(
        leader_role([Steady, Down, Steady], [SLOW, WELL, WELL]),
        LeaderRole::Preferred
    );
    assert_eq!(
        seen_by(0, [Steady; 3], [SLOW; 3]).leader_role(true),
        LeaderRole::Unhealthy
    );
}

#[test]
fn a_node_whose_links_are_all_untried_does_not_put_itself_first() {
    assert_eq!(seen_by(1, [Unprobed; 3], [WELL; 3]).first(), Some(node(0)));
}

#[test]
fn a_relay_is_sought_for_a_better_leader_only_and_restores_its_rank() {
    let mut seen = seen_by(1, [Down, Steady, Healed], [WELL; 3]);
    assert!(matches!(seen.in_need_of_relay()[..], [only] if only.node == node(0)));
    assert_eq!(seen.leader_role(false), LeaderRole::Preferred);
    assert!(!seen.replica_views[0].is_behind_relay());

    seen.replica_views[0].relay = Some(node(2));
    assert!(seen.replica_views[0].is_behind_relay());
    assert_eq!(seen.leader_role(false), LeaderRole::Fallback);
}

#[test]
fn a_request_to_resolve_is_passed_on_only_to_better_leaders() {
    let seen = seen_by(1, [Steady; 3], [WELL, SLOW, WELL]);
    assert_eq!(seen.better_resolvers(node(1)), [0, 2].map(node));
    assert_eq!(seen.better_resolvers(node(2)), [node(0)]);
    assert_eq!(seen.better_resolvers(node(0)), [node(2)]);

    let first = seen_by(1, [Steady; 3], [SLOW, WELL, WELL]);
    assert!(first.better_resolvers(node(2)).is_empty());
}

#[test]
fn a_fallback_yields_a_request_unless_the_better_leader_has_just_refused_it() {
    let mut yield_policy = YieldPolicy::default();
    let while_first = yield_policy.admit(true, false);
    let refused_elsewhere = yield_policy.admit(false, false);
    let group = [while_first, refused_elsewhere];
    let refusals = group.map(|request| yield_policy.refusal(LeaderRole::Fallback, request));
    assert_eq!(refusals, [Some(WriteError::Yielded), None]);
    assert!(
        yield_policy
            .interruption(LeaderRole::Fallback, &group)
            .is_none()
    );

    for takeover_ms in [0, 48, 500] {
        let mut preempted = yield_policy;
        let delay_ms = preempted.backoff(false, CONDITIONAL_BACKOFFS_MS[0], takeover_ms, 0);
        assert_eq!(delay_ms, takeover_ms);
        let interruption = preempted.interruption(LeaderRole::Fallback, &group);
        assert!(matches!(interruption, Some(Event::Superseded)));
    }
}

#[test]
fn a_fallback_yields_the_requests_that_were_queued_during_its_hand_over() {
    let mut yield_policy = YieldPolicy::default();
    let during = yield_policy.admit(false, false);
    yield_policy.handed_over();
    let later = yield_policy.admit(false, false);
    let refusals =
        [during, later].map(|request| yield_policy.refusal(LeaderRole::Fallback, request));
    assert_eq!(refusals, [Some(WriteError::Yielded), None]);
}

#[test]
fn a_dead_link_or_one_slow_disk_does_not_lengthen_the_expected_takeover() {
    for commit_ms in [0, 50, 300] {
        let usual = RecentHealth { commit_ms, ..WELL };
        for (link, health) in [(Steady, usual), (Silent, usual), (Steady, SLOW)] {
            let mut seen = seen_by(0, [Steady, link, Steady], [usual, health, usual]);
            seen.replica_views[1].round_trip_ms = if link.works() { 10 } else { 4000 };
            seen.replica_views[2].round_trip_ms = 70;
            let phase_ms = 70 + commit_ms + PHASE_OVERHEAD_MS;
            assert_eq!(seen.expected_takeover_ms(), TAKEOVER_PHASES * phase_ms);
        }
    }
}

#[test]
fn a_leader_grants_a_whole_takeover_only_to_a_competitor_that_outlasts_the_pings() {
    let backoffs = |is_first, takeover_ms| {
        let mut yield_policy = YieldPolicy::default();
        CONDITIONAL_BACKOFFS_MS
            .map(|delay_ms| yield_policy.backoff(is_first, delay_ms, takeover_ms, 0))
    };
    assert_eq!(backoffs(true, 4000), [0, 500, 1000, 2000, 4000]);
    assert_eq!(backoffs(false, 1600), [500, 500, 1000, 1600, 1600]);
    assert_eq!(backoffs(false, 16), [16; 5]);
}

#[test]
fn a_proposal_is_handed_over_only_on_a_link_that_carries_large_packets() {
    for link in [Steady, Healed, Unprobed, Silent, Down] {
        for relay in [None, Some(node(2))] {
            let mut other = seen_by(0, [link; 3], [WELL; 3]).replica_views[1];
            other.relay = relay;
            let is_proven = matches!(link, Steady | Healed);
            assert_eq!(other.takes_resolutions(), is_proven, "{link:?}");
        }
    }
}

#[test]
fn a_leader_that_steps_down_keeps_what_no_other_replica_would_take() {
    let mut yield_policy = YieldPolicy::default();
    let group = [false, true].map(|waits_for_disk| yield_policy.admit(true, waits_for_disk));
    let refusals = |leader_role| group.map(|request| yield_policy.refusal(leader_role, request));
    assert_eq!(
        refusals(LeaderRole::Unhealthy),
        [Some(WriteError::Overloaded), None]
    );
    assert_eq!(
        refusals(LeaderRole::Stopping),
        [Some(WriteError::Stopping), None]
    );
    assert!(
        yield_policy
            .interruption(LeaderRole::Unhealthy, &group)
            .is_none()
    );
}

#[test]
fn a_change_of_the_leader_has_a_cause() {
    let seen = seen_by(3, [Steady; 3], [SLOW, WELL, WELL]);
    let cause = |previous, successor| seen.cause_of_change(node(previous), node(successor));
    assert_eq!(cause(0, 1), ChangeCause::Unhealthy(HealthRank::SlowDisk));
    assert_eq!(cause(1, 2), ChangeCause::Refused);
    assert_eq!(cause(2, 1), ChangeCause::Outranked);
    assert_eq!(cause(9, 1), ChangeCause::Layout);
}
