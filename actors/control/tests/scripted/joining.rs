//! Tests of founding a cluster and of joining an existing cluster.

use super::*;

const FOREIGN: Option<ClusterId> = Some(ClusterId([7; 32]));

fn summary() -> ControlMessage {
    ControlMessage::Summary {
        digest: 0,
        asked_ms: 0,
        is_intact: true,
    }
}

fn joining_node() -> Voter {
    Voter::of(&ControlState::default())
}

#[test]
fn a_new_node_with_peers_draws_no_secret_and_founds_nothing_before_it_has_met_one() {
    let mut voter = Voter::load(&ControlState::default(), 0);
    assert_eq!(voter.tick(1).writes(), 0);
    assert_eq!(
        voter.command(Command::ApplyLayout { version: 1 }).answers(),
        [Err(ControlError::Unacquainted)]
    );
    assert_eq!(voter.receive(1, prepare(1)).told("Promise"), []);
    assert_eq!(voter.agree(1).readiness(), Readiness::Alone);
    voter.receive(1, prepare(1));
    assert_eq!(
        (voter.told("Promise"), voter.told("Rows")),
        (vec![1], vec![])
    );
}

#[test]
fn a_founder_asks_all_founders_and_at_once_those_of_a_decree_that_may_be_chosen() {
    let mut voter = joining_node();
    [1, ME]
        .into_iter()
        .for_each(|founder| _ = voter.command(stage(node(founder), "here")));
    assert_eq!(
        voter
            .command(Command::ApplyLayout { version: 1 })
            .told("Prepare"),
        [1]
    );
    let DecreeMessage::Prepare { number, ballot } = voter.request("Prepare") else {
        panic!()
    };
    let decree = Box::new(decree(1, &with_versions(&[&[1, 2]])));
    let accepted = Some(crate::decree::Accepted {
        ballot: Ballot::ZERO,
        decree,
    });
    let promise = DecreeMessage::Promise {
        number,
        ballot,
        accepted,
    };
    assert_eq!(
        voter
            .receive(1, ControlMessage::Decree(promise))
            .told("Prepare"),
        [1, 2]
    );
}

#[test]
fn the_first_decree_is_only_a_layout_and_replaces_all_that_was_staged_or_queued() {
    let mut voter = joining_node();
    let first = with_versions(&[&[1, 2, 3]]);
    let more = ControlState {
        global_aliases: named("aaa").global_aliases,
        ..first.clone()
    };
    assert_eq!(voter.receive(1, decided(1, &more)).writes(), 0);
    voter.receive(9, gossip(&staged(8))).is_disk_held = true;
    voter
        .receive(1, decided(1, &first))
        .receive(9, gossip(&staged(9)))
        .release_disk();
    assert_eq!(
        voter.position(),
        DecreePosition {
            cluster: first.cluster_id(),
            decided: 1
        }
    );
    assert!(voter.state().staged_roles.is_empty());
}

#[test]
fn a_node_that_accepted_a_first_decree_applies_it_on_meeting_its_cluster_and_joins_no_other() {
    let mut voter = joining_node();
    let first = with_versions(&[&[1, 2, 3]]);
    voter
        .receive(1, accept(1, &first))
        .receive_in(FOREIGN, 9, summary());
    assert_eq!(
        (voter.writes(), &voter.status.as_ref().unwrap().foreign),
        (0, &[node(9)].into())
    );
    assert_eq!(
        voter
            .receive_in(first.cluster_id(), 1, summary())
            .position()
            .decided,
        1
    );

    let mut voter = joining_node();
    voter
        .hold_disk()
        .receive(1, accept(1, &first))
        .receive_in(FOREIGN, 9, summary());
    assert_eq!(
        voter.release_disk().position().cluster,
        None,
        "it accepted while the join was queued"
    );
}

#[test]
fn a_node_that_meets_a_cluster_drops_its_rows_and_waits_for_those_of_the_cluster() {
    let mut voter = joining_node();
    let first = with_versions(&[&[1, 2, 3]]);
    voter
        .receive(1, gossip(&staged(8)))
        .receive_in(first.cluster_id(), 1, summary());
    assert_eq!(
        (voter.told("LayoutWanted"), voter.told("Buckets")),
        (vec![1], vec![])
    );
    assert_eq!(
        (voter.position().cluster, voter.state()),
        (first.cluster_id(), ControlState::default())
    );
    let is_empty = |effect: &Effect| matches!(effect, Effect::Publish(snapshot) if snapshot.layout.version().number == 0);
    assert!(voter.effects.iter().any(is_empty));
    assert_eq!(
        voter.command(create_key(KEY, "key")).answers(),
        [],
        "it waits for the decrees"
    );

    assert_eq!(
        voter.receive(1, gossip(&first)).told("Summary"),
        [1, 2],
        "they have become trusted"
    );
    assert!(voter.holds(&first));
    assert_eq!(
        voter.agree(1).receive(1, prepare(1)).told("Promise"),
        [],
        "the cluster is founded"
    );
    assert_eq!(
        voter.receive(1, gossip(&staged(8))).writes(),
        1,
        "the dropped row is new again"
    );
}

#[test]
fn a_node_of_another_cluster_is_ignored_and_one_of_none_is_only_answered() {
    let mut voter = Voter::new();
    for (cluster, is_answered) in [(FOREIGN, false), (None, true)] {
        assert_eq!(
            voter.receive_in(cluster, 1, gossip(&named("aaa"))).writes(),
            0
        );
        assert_eq!(
            voter.receive_in(cluster, 1, summary()).told("Buckets") == [1],
            is_answered
        );
    }
}

#[test]
fn a_voter_that_lost_data_tells_its_peers_and_needs_more_of_them_to_serve() {
    for (voters, needed) in [(&[1, 2, 3][..], 2), (&[1, 3], 1), (&[3], 0)] {
        let mut voter = Voter::of(&retired(with_versions(&[voters])));
        assert_ne!(
            voter.agree(ME).step(Event::DataIntact(true)).readiness(),
            Readiness::Joining
        );
        assert_eq!(voter.told("Summary"), []);
        assert_eq!(
            voter.step(Event::DataIntact(false)).told("Summary").len(),
            voters.len() - 1
        );
        assert_eq!(
            voter.readiness() == Readiness::Joining,
            needed > 1,
            "{voters:?}"
        );
    }
}

#[test]
fn a_node_takes_no_layout_of_a_format_that_is_too_new_and_does_not_serve_without_voters() {
    let mut voter = joining_node();
    let first = with_versions(&[&[1, 2, 3]]);
    let format = ClusterFormat {
        active: OLD.next().next().newest,
        ..ClusterFormat::default()
    };
    voter.receive_in(first.cluster_id(), 1, summary());
    assert_eq!(
        voter
            .receive(
                1,
                gossip(&ControlState {
                    format,
                    ..first.clone()
                })
            )
            .writes(),
        0
    );
    assert_eq!(
        Voter::of(&ControlState {
            voter_version: 0,
            ..first
        })
        .readiness(),
        Readiness::Joining
    );
}
