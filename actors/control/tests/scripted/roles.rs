//! Tests of what a node does when roles change, and of what it sends to a peer that has no role.

use super::*;
use crate::layout::{LayoutsInUse, ParameterChanges, ShardSet, Skipped};
use troupe_base::ids::ShardIndex;
use troupe_base::limits::{JOINING_NODE_ABSENT_MS, LAYOUT_ANSWERS_PER_TICK_MAX};

const UNKNOWN_PEER: u8 = 9;

fn second_voter_version() -> ControlMessage {
    gossip(&ControlState {
        voter_version: 2,
        ..ControlState::default()
    })
}

impl Voter {
    fn trusts(&mut self, peer: u8) -> bool {
        self.receive(
            peer,
            ControlMessage::Summary {
                digest: 0,
                asked_ms: 0,
                is_intact: true,
            },
        )
        .told("Buckets")
            == [peer]
    }

    /// The rows that a peer gets if it asks for the versions after this one.
    fn layout_for(&mut self, peer: u8, after: u64) -> Option<ControlState> {
        let (_, envelope) = self
            .receive(peer, ControlMessage::LayoutWanted { after })
            .sent("Rows")
            .next()?;
        let ControlMessage::Rows { rows, .. } = &envelope.message else {
            panic!()
        };
        Some(ControlState::from_peer(rows))
    }
}

#[test]
fn the_first_reachable_voter_moves_the_voter_version_once_the_older_version_has_retired() {
    let versions = with_versions(&[&[2, 3, 4], &[2, 3]]);
    let proposes = |voter: &mut Voter| !voter.tick(1).told("Prepare").is_empty();
    let down = Event::Link {
        peer: node(2),
        is_up: false,
    };
    assert!(!proposes(Voter::of(&versions).agree(2).step(down.clone())));
    let mut voter = Voter::of(&retired(versions));
    assert!(!proposes(voter.agree(2)));
    assert!(proposes(voter.step(down)));
    voter
        .tick(1)
        .granted_by(&[4], "Prepare")
        .granted_by(&[4], "Accept");
    assert_eq!(
        (voter.state().voter_version, voter.told("Prepare")),
        (2, vec![])
    );
    assert!(!proposes(&mut voter));
}

#[test]
fn a_retired_version_drains_until_no_linked_node_uses_it() {
    let mut state = retired(with_versions(&[&[ME], &[2]]));
    state
        .trackers
        .get_mut(&(node(2), Incarnation(1)))
        .unwrap()
        .drained = 1;
    let keeps = |voter: &Voter| voter.state().layout().keeps(node(ME), ShardIndex::FIRST);

    let mut voter = Voter::of(&state);
    assert!(keeps(voter.tick(1)));
    voter.receive(2, gossip(&retired(state.clone())));
    assert!(!keeps(voter.tick(1)));

    let mut voter = Voter::of(&state);
    voter.step(Event::Link {
        peer: node(2),
        is_up: false,
    });
    assert!(!keeps(voter.tick(1)));
}

#[test]
fn earlier_voters_stay_trusted_until_the_decree_that_replaced_them_is_held() {
    let mut voter = Voter::of(&retired(with_versions(&[&[1, 2, 3], &[2, 3]])));
    assert_eq!(
        voter.receive(2, second_voter_version()).readiness(),
        Readiness::Alone,
        "one of two voters"
    );
    assert!(voter.trusts(1));
    assert!(!voter.peer_has_decided(2).trusts(1));
}

#[test]
fn a_node_that_has_lost_its_role_stops_serving_and_tells_nothing() {
    let mut voter = Voter::of(&retired(with_versions(&[&[1, 2, 3], &[1]])));
    assert_eq!(
        voter.receive(1, second_voter_version()).readiness(),
        Readiness::Joining
    );
    assert_eq!(voter.agree(1).tick(1).readiness(), Readiness::Joining);
    assert_eq!(
        voter.command(create_key(KEY, "key")).answers(),
        [Err(ControlError::NoRole)]
    );
    assert_eq!(voter.layout_for(1, 0), None);
}

#[test]
fn only_the_agreement_of_other_voters_lets_a_voter_serve_and_a_change_does_not_undo_it() {
    let mut voter = Voter::load(&with_versions(&[&[1, 2, 3], &[1, 2, 3, 4]]), 1);
    assert_eq!(voter.agree(4).readiness(), Readiness::Joining);
    assert_eq!(
        voter
            .agree(1)
            .receive(1, gossip(&named("aaa")))
            .tick(1)
            .readiness(),
        Readiness::AgreedAt(0)
    );
}

#[test]
fn a_version_is_signed_and_only_a_node_with_a_role_in_the_one_before_applies_it() {
    for (versions, answer) in [
        (&[&[ME][..]][..], Ok(())),
        (&[&[ME], &[1]], Err(ControlError::NoRole)),
    ] {
        let mut voter = Voter::of(&with_versions(versions));
        let version = versions.len() as u64 + 1;
        voter.command(stage(node(ME), "elsewhere"));
        assert_eq!(
            voter.command(Command::ApplyLayout { version }).answers(),
            std::slice::from_ref(&answer)
        );
        assert_eq!(
            voter.state().layout_signatures.contains_key(&version),
            answer.is_ok()
        );
    }
}

#[test]
fn a_node_reports_the_shards_that_it_has_synced_only_for_the_version_that_all_write_by() {
    let mut voter = Voter::of(&with_versions(&[&[ME], &[ME, 1]]));
    let shards: ShardSet = ShardIndex::all().take(1).collect();
    let acked = Tracker {
        acked: 2,
        ..Tracker::default()
    };
    let incarnations = [(node(1), latest(1, Incarnation(1)))].into();
    let trackers = [((node(1), Incarnation(1)), acked)].into();
    voter.receive(
        1,
        gossip(&ControlState {
            incarnations,
            trackers,
            ..ControlState::default()
        }),
    );
    voter.step(Event::LayoutsInUse(LayoutsInUse::NONE));
    [2, 3]
        .into_iter()
        .for_each(|version| _ = voter.step(Event::Synced { version, shards }));
    assert_eq!(
        voter.state().trackers[&(node(ME), Incarnation(1))].synced,
        [(2, shards)].into()
    );
}

#[test]
fn a_peer_without_a_role_gets_the_public_rows_and_the_newer_versions_and_changes_nothing() {
    let mut state = ControlState {
        staged_roles: staged(8).staged_roles,
        staged_parameters: Some(latest(1, ParameterChanges::default())),
        skipped: [(
            node(2),
            Skipped {
                acked: 1,
                synced: 1,
            },
        )]
        .into(),
        format: ClusterFormat {
            active: OLD.next().newest,
            target: OLD.next().newest,
        },
        ..retired(with_versions(&[&[1, 2, 3], &[1, 2, 3]]))
    };
    let mut voter = Voter::of(&ControlState {
        global_aliases: named("aaa").global_aliases,
        ..state.clone()
    });
    state.layouts.remove(&1);
    assert_eq!(voter.layout_for(UNKNOWN_PEER, 1), Some(state));
    let Envelope {
        decided, decreed, ..
    } = voter.sent_envelope("Rows");
    assert_eq!((decided, decreed), (0, 0));
    assert_eq!(
        voter
            .receive(UNKNOWN_PEER, gossip(&staged(UNKNOWN_PEER)))
            .writes(),
        0
    );
}

#[test]
fn a_peer_that_has_just_lost_its_role_gets_the_layout_and_the_confirmation_of_its_decree() {
    let mut voter = Voter::new();
    let summary = ControlMessage::Summary {
        digest: 0,
        asked_ms: 0,
        is_intact: true,
    };
    assert_eq!(
        voter
            .receive_in(None, UNKNOWN_PEER, summary.clone())
            .told("Rows"),
        []
    );
    assert_eq!(
        voter.receive(UNKNOWN_PEER, summary).told("Rows"),
        [UNKNOWN_PEER]
    );
    let held = [1, 2].map(|number| {
        voter
            .receive(UNKNOWN_PEER, decided(number, &named("aaa")))
            .told("Held")
    });
    assert_eq!(held, [vec![UNKNOWN_PEER], vec![]]);
}

#[test]
fn the_layout_goes_to_each_peer_once_a_tick_and_to_few_without_a_role() {
    let mut voter = Voter::new();
    let mut gets = |peer| voter.layout_for(peer, 1).is_some();
    assert_eq!([UNKNOWN_PEER; 2].map(&mut gets), [true, false]);
    assert_eq!(
        (100..150).filter(|peer| gets(*peer)).count(),
        LAYOUT_ANSWERS_PER_TICK_MAX - 1
    );
    assert!(gets(1));
}

#[test]
fn only_a_peer_that_has_just_got_a_role_is_greeted() {
    let mut voter = Voter::of(&with_versions(&[&[1, 3]]));
    assert_eq!(
        voter
            .receive(1, gossip(&with_versions(&[&[1, 3], &[1, 2, 3]])))
            .told("Summary"),
        [2]
    );
}

#[test]
fn an_absent_joining_node_is_reported_after_a_while_and_its_version_is_cancelled_once() {
    let mut voter = Voter::of(&with_versions(&[&[1, 2, 3], &[1, 2, 3, 4]]));
    assert_eq!(voter.tick(1).told("Absent"), []);
    assert_eq!(voter.tick(JOINING_NODE_ABSENT_MS).told("Absent"), [1, 2]);
    voter.receive(
        1,
        ControlMessage::Absent {
            version: 2,
            nodes: [node(4)].into(),
        },
    );
    voter
        .tick(1)
        .tick(1)
        .granted_by(&[1], "Prepare")
        .granted_by(&[1], "Accept");
    assert_eq!(
        (voter.state().cancelled_version(), voter.told("Prepare")),
        (Some(2), vec![])
    );
}
