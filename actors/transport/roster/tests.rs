use super::AddrSource::{Configuration, Hello, Operator};
use super::*;

const A: NodeId = NodeId([1; 32]);
const B: NodeId = NodeId([2; 32]);
const C: NodeId = NodeId([3; 32]);
const SECOND: Duration = Duration::from_secs(1);

fn now() -> Instant {
    troupe_base::clock::monotonic_now()
}

fn roster(own: NodeId) -> Roster {
    Roster::new(own, BTreeSet::new())
}

fn dial(addr: &str, expects: Option<NodeId>, link: Link) -> Dial {
    Dial {
        addr: addr.to_owned(),
        expects,
        link,
        failures: 0,
    }
}

fn up(sequence_number: u64, dialer: NodeId) -> EstablishedLink {
    EstablishedLink {
        sequence_number,
        dialer,
        run: 1,
    }
}

fn addrs_of(roster: &Roster, node: NodeId) -> Vec<String> {
    roster
        .addrs()
        .into_iter()
        .filter(|known| known.node == node)
        .map(|known| known.addr)
        .collect()
}

fn refused() -> DialError {
    DialError {
        text: "refused".to_owned(),
        goodbye: None,
        is_from_node: true,
    }
}

#[test]
fn a_peer_gets_its_request_link_first_and_its_bulk_link_from_the_same_side() {
    let mut roster = roster(A);
    let now = now();
    assert!(roster.learn(now, "b:1", Some(B), Hello));
    assert!(!roster.learn(now, "b:1", Some(B), Hello));
    roster.pin("b:1", Some(B));
    let request = dial("b:1", Some(B), Link::Request);
    assert_eq!(roster.due(now), std::slice::from_ref(&request));
    assert_eq!(roster.due(now), [], "it is under way");
    assert!(roster.found(&request, B));
    assert_eq!(
        roster.link_up(B, Link::Request, up(1, A)),
        Ok(LinkConflict::First)
    );
    roster.dialed(&request);
    assert_eq!(roster.due(now), [dial("b:1", Some(B), Link::Bulk)]);

    let mut other = self::roster(B);
    other.learn(now, "a:1", Some(A), Hello);
    assert_eq!(
        other.link_up(A, Link::Request, up(1, A)),
        Ok(LinkConflict::First)
    );
    assert_eq!(
        other.due(now),
        [],
        "the side that connected makes the other link"
    );
}

#[test]
fn failed_dials_back_off_and_are_reported_once() {
    let mut roster = roster(A);
    let start = now();
    roster.learn(start, "b:1", None, Hello);
    let mut now = start;
    let mut backoffs_ms = Vec::new();
    for attempt in 0..8 {
        let due = roster.due(now);
        assert_eq!(
            due,
            [Dial {
                failures: attempt,
                ..dial("b:1", None, Link::Request)
            }]
        );
        assert_eq!(roster.failed(now, &due[0], refused(), 0), attempt == 0);
        let failed = now;
        while roster.due(now).is_empty() {
            now += Duration::from_millis(100);
        }
        backoffs_ms.push(now.duration_since(failed).as_millis());
        roster.failed(now, &due[0], refused(), 0);
        roster.targets.get_mut("b:1").unwrap().attempts[0] = Attempt {
            stage: DialStage::Idle,
            failures: attempt + 1,
            due: now,
        };
    }
    assert_eq!(backoffs_ms, [200, 400, 800, 1600, 2000, 2000, 2000, 2000]);
    assert!((200..300).contains(&pause(0, u32::MAX).as_millis()));
    assert_eq!(pause(u32::MAX, 0).as_millis(), 2000);
}

#[test]
fn of_two_links_made_at_once_both_sides_keep_that_of_the_smaller_id() {
    for first_is_of_a in [true, false] {
        for own in [A, B] {
            let mut roster = roster(own);
            let peer = if own == A { B } else { A };
            let (first, second) = if first_is_of_a { (A, B) } else { (B, A) };
            assert_eq!(
                roster.link_up(peer, Link::Request, up(1, first)),
                Ok(LinkConflict::First)
            );
            let result = roster.link_up(peer, Link::Request, up(2, second));
            let expected = if first_is_of_a {
                LinkConflict::Loses
            } else {
                LinkConflict::Wins
            };
            assert_eq!(
                result,
                Ok(expected),
                "own {own}, first of A: {first_is_of_a}"
            );
            let (stays, retires) = if first_is_of_a { (1, 2) } else { (2, 1) };
            assert!(!roster.link_down(now(), peer, Link::Request, retires));
            assert!(roster.link_down(now(), peer, Link::Request, stays));
        }
    }
}

#[test]
fn another_process_of_a_peer_replaces_what_is_left_of_the_one_before() {
    let mut roster = roster(A);
    let now = now();
    assert_eq!(
        roster.link_up(B, Link::Request, up(1, A)),
        Ok(LinkConflict::First)
    );
    roster.set_process(B, run(1, "b:1", now, 0), Some(Link::Request));
    assert_eq!(roster.process(B), Some(run(1, "b:1", now, 0)));
    let restarted = EstablishedLink {
        sequence_number: 2,
        dialer: B,
        run: 2,
    };
    assert_eq!(
        roster.link_up(B, Link::Request, restarted),
        Ok(LinkConflict::Replaces)
    );
    assert!(
        !roster.link_down(now, B, Link::Request, 1),
        "that one was replaced"
    );
    assert!(roster.link_down(now, B, Link::Request, 2));
}

fn run(id: u64, location: &str, seen_at: Instant, uptime_s: u64) -> PeerProcess {
    PeerProcess {
        id,
        location: location.to_owned(),
        addr: location.parse().ok(),
        seen_at,
        uptime: Duration::from_secs(uptime_s),
    }
}

/// Every peer that sees both decides alike, regardless of when each hello arrived and of the
/// machines' clocks.
#[test]
fn of_two_processes_with_one_key_the_one_that_has_run_longer_stays() {
    let start = now();
    let original = run(1, "b:1", start, 100);
    let copy = run(2, "c:1", start + 50 * SECOND, 10);
    assert!(original.is_older_than(&copy) && !copy.is_older_than(&original));
    // The original was partitioned, and reaches a peer that has long known the copy.
    let returned = run(1, "b:1", start + 500 * SECOND, 600);
    assert!(returned.is_older_than(&copy) && !copy.is_older_than(&returned));
    let duplicate = Duplicate {
        node: B,
        older: "b:1".to_owned(),
        newer: "c:1".to_owned(),
    };
    assert_eq!(copy.duplicate_with(B, &original), duplicate);
    assert_eq!(returned.duplicate_with(B, &copy), duplicate);
    let twin = run(3, "d:1", start, 100);
    assert_ne!(
        original.is_older_than(&twin),
        twin.is_older_than(&original),
        "one of them ends in any case"
    );
}

#[test]
fn an_address_that_is_forgotten_leaves_nothing_of_a_node_that_was_never_there() {
    let mut roster = roster(A);
    let now = now();
    roster.learn(now, "b:1", Some(B), Hello);
    roster.learn(now, "c:1", Some(C), Hello);
    assert_eq!(roster.pin("b:1", Some(B)), None);
    assert_eq!(roster.states().len(), 2);
    roster.forget_addr("b:1");
    assert_eq!(roster.states().into_keys().collect::<Vec<_>>(), [C]);
    roster.set_process(C, run(1, "c:1", now, 0), Some(Link::Request));
    roster.forget_addr("c:1");
    assert_eq!(roster.states().len(), 1, "that one was there");
}

#[test]
fn a_rejection_is_reported_until_there_is_a_link() {
    let mut roster = roster(A);
    let now = now();
    roster.learn(now, "b:1", Some(B), Hello);
    let dial = roster.due(now).remove(0);
    let problem = DialError {
        text: "no".to_owned(),
        goodbye: Some(Goodbye::RpcSecretMismatch),
        is_from_node: true,
    };
    roster.failed(now, &dial, problem, 0);
    assert_eq!(
        roster.rejections(),
        [("b:1".to_owned(), Goodbye::RpcSecretMismatch)]
    );
    roster.link_up(B, Link::Request, up(1, B)).unwrap();
    assert_eq!(roster.rejections(), []);
}

#[test]
fn a_second_link_from_the_same_dialer_replaces_the_first() {
    let mut roster = roster(A);
    assert_eq!(
        roster.link_up(B, Link::Bulk, up(1, B)),
        Ok(LinkConflict::First)
    );
    assert_eq!(
        roster.link_up(B, Link::Bulk, up(2, B)),
        Ok(LinkConflict::Replaces)
    );
}

#[test]
fn after_a_loss_the_smaller_id_connects_first() {
    let start = now();
    for (own, peer, is_at_once) in [(A, B, true), (B, A, false)] {
        let mut roster = roster(own);
        roster.learn(start, "x:1", Some(peer), Hello);
        roster.link_up(peer, Link::Request, up(1, own)).unwrap();
        roster.link_down(start, peer, Link::Request, 1);
        assert_eq!(roster.due(start).len(), usize::from(is_at_once));
        assert_eq!(roster.due(start + SECOND).len(), usize::from(!is_at_once));
    }
}

#[test]
fn dead_addresses_of_a_peer_do_not_delay_the_one_that_works() {
    let mut roster = roster(A);
    let now = now();
    (0..100).for_each(|number| _ = roster.learn(now, &format!("dead:{number}"), Some(B), Hello));
    roster.learn(now, "live:1", Some(B), Hello);
    let live = dial("live:1", None, Link::Request);
    assert!(roster.due(now).contains(&live));
    roster.failed(now, &live, refused(), 0);
    assert_eq!(
        roster.due(now + SECOND),
        [Dial {
            failures: 1,
            ..live
        }],
        "the others still hang"
    );
}

#[test]
fn of_two_connections_to_a_peer_the_second_sends_a_hello_only_if_the_first_fails() {
    let mut roster = roster(A);
    let now = now();
    roster.learn(now, "b:1", Some(B), Hello);
    roster.learn(now, "b:2", None, Configuration);
    let [first, second] = roster.due(now).try_into().unwrap();
    assert!(roster.found(&first, B));
    assert!(!roster.found(&second, B));
    roster.dialed(&second);
    assert_eq!(roster.due(now), []);
    roster.failed(now, &first, refused(), 0);
    assert_eq!(roster.due(now), std::slice::from_ref(&second));
    assert!(roster.found(&second, B));
}

#[test]
fn a_node_that_keeps_moving_leaves_one_address_of_each_source() {
    let mut roster = roster(A);
    let now = now();
    roster.learn(now, "configured:1", Some(B), Configuration);
    for number in 1..=3 {
        let given = format!("given:{number}");
        roster.learn(now, &given, Some(B), Operator);
        roster.supersede(B, &given, Operator);
        roster.advertised(now, B, &format!("advertised:{number}"));
        assert!(roster.gossiped(now, B, &format!("gossiped:{number}")));
    }
    assert!(roster.gossiped(now, B, "gossiped:4"));
    assert!(roster.gossiped(now, C, "c:1"));
    assert_eq!(
        addrs_of(&roster, B),
        ["advertised:3", "configured:1", "given:3", "gossiped:4"]
    );
    roster.advertised(now, B, "configured:1");
    roster.advertised(now, B, "advertised:4");
    assert_eq!(
        addrs_of(&roster, B),
        ["advertised:4", "configured:1", "given:3"]
    );
    assert_eq!(addrs_of(&roster, C), ["c:1"]);
}

#[test]
fn a_superseded_address_is_kept_if_the_link_was_just_made_through_it() {
    let mut roster = roster(A);
    let now = now();
    roster.advertised(now, B, "old:1");
    let old = roster.due(now).remove(0);
    assert!(roster.found(&old, B));
    roster.advertised(now, B, "unreachable:1");
    assert_eq!(addrs_of(&roster, B), ["old:1", "unreachable:1"]);
}

#[test]
fn stale_gossip_changes_nothing_about_a_linked_node() {
    let mut roster = roster(A);
    let now = now();
    roster.link_up(B, Link::Request, up(1, B)).unwrap();
    roster.advertised(now, B, "new:1");
    assert!(!roster.gossiped(now, B, "old:1"));
    assert!(!roster.gossiped(now, C, "new:1"));
    assert_eq!(addrs_of(&roster, B), ["new:1"]);
}

#[test]
fn a_missing_peer_is_found_under_a_configured_name_that_led_to_another_node() {
    for earlier in [A, B] {
        let mut roster = roster(A);
        let start = now();
        roster.learn(start, "name:1", None, Configuration);
        let by_name = roster.due(start).remove(0);
        roster.found(&by_name, earlier);
        roster.dialed(&by_name);
        roster.link_up(B, Link::Request, up(1, B)).unwrap();
        roster.link_up(C, Link::Request, up(2, C)).unwrap();
        let later = start + Duration::from_millis(DIAL_RECHECK_MS);
        assert_eq!(roster.due(later), [], "no peer is missing");
        roster.link_down(later, C, Link::Request, 2);
        assert_eq!(roster.due(later), std::slice::from_ref(&by_name));
        assert!(roster.found(&by_name, C));
    }
}

#[test]
fn the_configured_name_of_a_removed_node_is_dialed_for_its_successor() {
    let mut roster = roster(A);
    let now = now();
    roster.learn(now, "name:1", None, Configuration);
    roster.advertised(now, B, "name:1");
    roster.remove(B);
    assert_eq!(roster.addrs(), []);
    assert_eq!(roster.due(now), [dial("name:1", None, Link::Request)]);
}

#[test]
fn a_connection_to_a_node_that_is_linked_already_is_dropped() {
    let mut roster = roster(A);
    let now = now();
    roster.learn(now, "nobody-knows:1", None, Hello);
    let unknown = dial("nobody-knows:1", None, Link::Request);
    assert_eq!(roster.due(now), std::slice::from_ref(&unknown));
    roster.link_up(B, Link::Request, up(1, B)).unwrap();
    assert!(!roster.found(&unknown, B), "there is a link already");
    roster.dialed(&unknown);
    assert_eq!(roster.due(now), []);
}

#[test]
fn a_node_stops_dialing_an_address_that_leads_to_itself() {
    let mut roster = roster(A);
    let now = now();
    assert!(!roster.learn(now, "a:1", Some(A), Hello));
    roster.learn(now, "a:1", None, Hello);
    let own = roster.due(now).remove(0);
    assert!(!roster.found(&own, A));
    roster.dialed(&own);
    assert_eq!(roster.due(now + 60 * SECOND), []);
    assert_eq!(roster.addrs(), []);
}

#[test]
fn an_address_at_which_another_node_answers_is_tried_again() {
    let mut roster = roster(A);
    let now = now();
    roster.learn(now, "x:1", None, Hello);
    let dial = roster.due(now).remove(0);
    assert!(roster.found(&dial, B));
    assert_eq!(addrs_of(&roster, B), ["x:1"]);
    roster.failed(now, &dial, refused(), 0);
    let again = roster.due(now + SECOND).remove(0);
    assert!(roster.found(&again, C));
    assert_eq!(addrs_of(&roster, C), ["x:1"]);
    assert_eq!(roster.addrs().len(), 1);
}

#[test]
fn a_removed_node_is_rejected_until_it_is_readmitted() {
    let mut roster = roster(A);
    let now = now();
    roster.learn(now, "b:1", Some(B), Hello);
    roster.link_up(B, Link::Request, up(1, B)).unwrap();
    roster.link_up(B, Link::Bulk, up(2, B)).unwrap();
    roster.remove(B);
    assert_eq!(roster.due(now), []);
    assert_eq!(
        roster.link_up(B, Link::Request, up(3, B)),
        Err(Goodbye::Removed)
    );
    assert_eq!(roster.states(), BTreeMap::new());
    assert_eq!(roster.removed().len(), 1);
    assert!(roster.link_down(now, B, Link::Request, 1) && roster.link_down(now, B, Link::Bulk, 2));
    roster.readmit(B);
    assert_eq!(
        roster.link_up(B, Link::Request, up(4, B)),
        Ok(LinkConflict::First)
    );
}

#[test]
fn addresses_are_bounded_in_length_and_number() {
    let mut roster = roster(A);
    let now = now();
    assert!(!roster.learn(now, &"x".repeat(PEER_ADDR_BYTES_MAX + 1), None, Hello));
    (0..PEER_ADDRS_MAX)
        .for_each(|number| assert!(roster.learn(now, &format!("x:{number}"), None, Hello)));
    assert!(!roster.learn(now, "one:more", None, Hello));
    assert!(roster.learn(now, "one:more", None, Configuration));
}

#[test]
fn a_link_that_keeps_failing_is_distrusted_for_a_growing_time_and_a_new_process_is_not() {
    let mut roster = roster(A);
    let start = now();
    // The seconds of distrust after a link to this process has come up, and the failures.
    let mut returns = |process, second: u32| {
        let at = start + second * SECOND;
        roster.set_process(B, run(process, "b:1", at, 0), Some(Link::Request));
        let probation = roster.states()[&B].probation;
        (
            (0..)
                .find(|after| probation.failures(at + *after * SECOND) == 0)
                .unwrap(),
            probation.failures(at),
        )
    };
    assert_eq!(
        [0, 5, 10, 15].map(|second| returns(1, second)),
        [(0, 0), (10, 1), (10, 2), (10, 3)]
    );
    let relapses = [30, 60, 110, 200, 400, 800, 1500].map(|second| returns(1, second).0);
    assert_eq!(relapses, [20, 40, 80, 160, 320, 600, 600]);
    assert_eq!(returns(1, 2700), (10, 1), "a long calm ends the growth");
    assert_eq!(returns(2, 2701), (0, 0));
}

/// The roster of node 0, to which nodes that advertise nothing have connected from these addresses.
/// Their ids count from 1.
fn dialed_from(now: Instant, addrs: &[&str]) -> Roster {
    let mut roster = Roster::new(NodeId([0; 32]), BTreeSet::new());
    for (number, addr) in (1..).zip(addrs) {
        let dialer = NodeId([number; 32]);
        let link = EstablishedLink {
            sequence_number: number.into(),
            dialer,
            run: 1,
        };
        roster.link_up(dialer, Link::Request, link).unwrap();
        roster.set_process(dialer, run(1, addr, now, 0), Some(Link::Request));
        roster.advertised_nothing(now, dialer, ConnectionSide::Listener);
    }
    roster
}

#[test]
fn a_second_node_behind_one_router_does_not_take_the_address_of_the_first() {
    let now = troupe_base::clock::monotonic_now();
    let roster = dialed_from(now, &["192.0.2.1:3901", "192.0.2.1:3901"]);
    let owners: Vec<_> = roster.addrs().iter().map(|known| known.node).collect();
    assert_eq!(owners, [NodeId([1; 32])]);
}

#[test]
fn a_loopback_address_is_passed_on_only_within_the_machine() {
    let now = troupe_base::clock::monotonic_now();
    let roster = dialed_from(now, &["127.0.0.1:1", "127.0.0.1:2", "192.0.2.1:3"]);
    let [local, neighbour, remote] = [1, 2, 3].map(|number| NodeId([number; 32]));
    let port = |node, asker| roster.addr_to_pass_on(node, asker).map(|addr| addr.port());

    assert_eq!(port(local, neighbour), Some(1));
    assert_eq!(port(remote, local), Some(3));
    assert_eq!(port(local, remote), None);
}

#[test]
fn peers_are_asked_for_an_address_in_turn_and_only_their_answers_count() {
    let now = troupe_base::clock::monotonic_now();
    let pause = Duration::from_millis(HANDSHAKE_MS_MAX);
    let mut roster = dialed_from(now, &["192.0.2.1:3901", "192.0.2.2:3901"]);
    let [first, second, wanted] = [1, 2, 3].map(|number| NodeId([number; 32]));

    let asked = [0, 0, 1, 2].map(|pauses| roster.peer_to_ask(now + pause * pauses, wanted));
    assert_eq!(asked, [Some(first), None, Some(second), Some(first)]);
    assert_eq!(roster.peer_to_ask(now, second), None, "it has a link");

    let addr = "192.0.2.3:3901".parse().unwrap();
    assert!(!roster.passed_on(now, second, wanted, addr));
    assert!(roster.passed_on(now, first, wanted, addr));
    let dialed: Vec<_> = roster.due(now).into_iter().map(|dial| dial.addr).collect();
    assert_eq!(dialed, ["192.0.2.3:3901"]);
}
