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
    Dial { addr: addr.to_owned(), expects, link }
}

fn up(serial: u64, dialer: NodeId) -> EstablishedLink {
    EstablishedLink { serial, dialer, run: 1 }
}

fn refused() -> DialError {
    DialError { text: "refused".to_owned(), goodbye: None, is_from_node: true }
}

#[test]
fn a_peer_gets_its_request_link_first_and_its_bulk_link_from_the_same_side() {
    let mut roster = roster(A);
    let now = now();
    assert!(roster.learn(now, "b:1", Some(B)));
    assert!(!roster.learn(now, "b:1", Some(B)));
    roster.pin("b:1", Some(B));
    let request = dial("b:1", Some(B), Link::Request);
    assert_eq!(roster.due(now), std::slice::from_ref(&request));
    assert_eq!(roster.due(now), [], "it is under way");
    assert!(roster.found(&request, B));
    assert_eq!(roster.link_up(B, Link::Request, up(1, A)), Ok(LinkConflict::First));
    roster.dialed(&request);
    assert_eq!(roster.due(now), [dial("b:1", Some(B), Link::Bulk)]);

    let mut other = self::roster(B);
    other.learn(now, "a:1", Some(A));
    assert_eq!(other.link_up(A, Link::Request, up(1, A)), Ok(LinkConflict::First));
    assert_eq!(other.due(now), [], "the side that connected makes the other link");
}

#[test]
fn failures_are_retried_later_and_later_and_named_once() {
    let mut roster = roster(A);
    let start = now();
    roster.learn(start, "b:1", None);
    let mut now = start;
    let mut pauses_ms = Vec::new();
    for attempt in 0..8 {
        let due = roster.due(now);
        assert_eq!(due, [dial("b:1", None, Link::Request)]);
        assert_eq!(roster.failed(now, &due[0], refused(), 0), attempt == 0);
        let failed = now;
        while roster.due(now).is_empty() {
            now += Duration::from_millis(100);
        }
        pauses_ms.push(now.duration_since(failed).as_millis());
        roster.failed(now, &due[0], refused(), 0);
        roster.targets.get_mut("b:1").unwrap().attempts[0] =
            Attempt { is_under_way: false, failures: attempt + 1, due: now };
    }
    assert_eq!(pauses_ms, [200, 400, 800, 1600, 2000, 2000, 2000, 2000]);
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
            assert_eq!(roster.link_up(peer, Link::Request, up(1, first)), Ok(LinkConflict::First));
            let outcome = roster.link_up(peer, Link::Request, up(2, second));
            let expected = if first_is_of_a { LinkConflict::Loses } else { LinkConflict::Wins(1) };
            assert_eq!(outcome, Ok(expected), "own {own}, first of A: {first_is_of_a}");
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
    assert_eq!(roster.link_up(B, Link::Request, up(1, A)), Ok(LinkConflict::First));
    roster.set_process(B, run(1, "b:1", now, 0));
    assert_eq!(roster.rival(B, 1), None);
    assert_eq!(roster.rival(B, 2), Some((run(1, "b:1", now, 0), 1)));
    assert_eq!(roster.others_than(B, 2), [1]);
    let restarted = EstablishedLink { serial: 2, dialer: B, run: 2 };
    assert_eq!(roster.link_up(B, Link::Request, restarted), Ok(LinkConflict::Replaces(1)));
    assert!(!roster.link_down(now, B, Link::Request, 1), "that one was replaced");
    assert!(roster.link_down(now, B, Link::Request, 2));
}

fn run(id: u64, location: &str, seen_at: Instant, uptime_s: u64) -> PeerProcess {
    PeerProcess { id, location: location.to_owned(), seen_at, uptime: Duration::from_secs(uptime_s) }
}

/// Every peer that sees both decides alike, regardless of when each hello arrived and of the machines' clocks.
#[test]
fn of_two_processes_with_one_key_the_one_that_has_run_longer_stays() {
    let start = now();
    let original = run(1, "b:1", start, 100);
    let copy = run(2, "c:1", start + 50 * SECOND, 10);
    assert!(original.is_older_than(&copy) && !copy.is_older_than(&original));
    // The original was partitioned, and reaches a peer that has long known the copy.
    let returned = run(1, "b:1", start + 500 * SECOND, 600);
    assert!(returned.is_older_than(&copy) && !copy.is_older_than(&returned));
    let duplicate = Duplicate { node: B, older: "b:1".to_owned(), newer: "c:1".to_owned() };
    assert_eq!(copy.duplicate_with(B, &original), duplicate);
    assert_eq!(returned.duplicate_with(B, &copy), duplicate);
    let twin = run(3, "d:1", start, 100);
    assert_ne!(original.is_older_than(&twin), twin.is_older_than(&original), "one of them ends in any case");
}

#[test]
fn an_address_that_is_forgotten_leaves_nothing_of_a_node_that_was_never_there() {
    let mut roster = roster(A);
    let now = now();
    roster.learn(now, "b:1", Some(B));
    roster.learn(now, "c:1", Some(C));
    assert_eq!(roster.pin("b:1", Some(B)), None);
    assert_eq!(roster.states().len(), 2);
    roster.forget_addr("b:1");
    assert_eq!(roster.states().into_keys().collect::<Vec<_>>(), [C]);
    roster.set_process(C, run(1, "c:1", now, 0));
    roster.forget_addr("c:1");
    assert_eq!(roster.states().len(), 1, "that one was there");
}

#[test]
fn a_rejection_is_reported_until_there_is_a_link() {
    let mut roster = roster(A);
    let now = now();
    roster.learn(now, "b:1", Some(B));
    let dial = roster.due(now).remove(0);
    let problem =
        DialError { text: "no".to_owned(), goodbye: Some(Goodbye::WrongSecret), is_from_node: true };
    roster.failed(now, &dial, problem, 0);
    assert_eq!(roster.rejections(), [("b:1".to_owned(), Goodbye::WrongSecret)]);
    roster.link_up(B, Link::Request, up(1, B)).unwrap();
    assert_eq!(roster.rejections(), []);
}

#[test]
fn a_second_link_from_the_same_dialer_replaces_the_first() {
    let mut roster = roster(A);
    assert_eq!(roster.link_up(B, Link::Bulk, up(1, B)), Ok(LinkConflict::First));
    assert_eq!(roster.link_up(B, Link::Bulk, up(2, B)), Ok(LinkConflict::Replaces(1)));
}

#[test]
fn after_a_loss_the_smaller_id_connects_first() {
    let start = now();
    for (own, peer, is_at_once) in [(A, B, true), (B, A, false)] {
        let mut roster = roster(own);
        roster.learn(start, "x:1", Some(peer));
        roster.link_up(peer, Link::Request, up(1, own)).unwrap();
        roster.link_down(start, peer, Link::Request, 1);
        assert_eq!(roster.due(start).len(), usize::from(is_at_once));
        assert_eq!(roster.due(start + SECOND).len(), usize::from(!is_at_once));
    }
}

#[test]
fn two_addresses_of_one_peer_are_not_both_used() {
    let mut roster = roster(A);
    let now = now();
    roster.learn(now, "b:1", Some(B));
    roster.learn(now, "b:2", Some(B));
    assert_eq!(roster.due(now).len(), 1);
    roster.learn(now, "nobody-knows:1", None);
    let unknown = dial("nobody-knows:1", None, Link::Request);
    assert_eq!(roster.due(now), std::slice::from_ref(&unknown));
    roster.link_up(B, Link::Request, up(1, A)).unwrap();
    assert!(!roster.found(&unknown, B), "there is a link already");
    roster.dialed(&unknown);
    assert!(roster.due(now).iter().all(|dial| dial.link == Link::Bulk));
}

#[test]
fn the_own_address_is_left_alone_once_it_is_known_for_one() {
    let mut roster = roster(A);
    let now = now();
    assert!(!roster.learn(now, "a:1", Some(A)));
    roster.learn(now, "a:1", None);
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
    roster.learn(now, "x:1", None);
    let dial = roster.due(now).remove(0);
    assert!(roster.found(&dial, B));
    assert_eq!(roster.addrs(), [(B, "x:1".to_owned())]);
    roster.failed(now, &dial, refused(), 0);
    let again = roster.due(now + SECOND).remove(0);
    assert!(roster.found(&again, C));
    assert_eq!(roster.addrs(), [(C, "x:1".to_owned())]);
}

#[test]
fn a_removed_node_is_rejected_until_it_is_readmitted() {
    let mut roster = roster(A);
    let now = now();
    roster.learn(now, "b:1", Some(B));
    roster.link_up(B, Link::Request, up(1, B)).unwrap();
    roster.link_up(B, Link::Bulk, up(2, B)).unwrap();
    assert_eq!(roster.remove(B), [1, 2]);
    assert_eq!(roster.due(now), []);
    assert_eq!(roster.link_up(B, Link::Request, up(3, B)), Err(Goodbye::Removed));
    assert_eq!(roster.states(), BTreeMap::new());
    assert_eq!(roster.removed().len(), 1);
    assert!(roster.link_down(now, B, Link::Request, 1) && roster.link_down(now, B, Link::Bulk, 2));
    roster.readmit(B);
    assert_eq!(roster.link_up(B, Link::Request, up(4, B)), Ok(LinkConflict::First));
}

#[test]
fn addresses_are_bounded_in_length_and_number() {
    let mut roster = roster(A);
    let now = now();
    assert!(!roster.learn(now, &"x".repeat(PEER_ADDR_BYTES_MAX + 1), None));
    (0..PEER_ADDRS_MAX).for_each(|number| assert!(roster.learn(now, &format!("x:{number}"), None)));
    assert!(!roster.learn(now, "one:more", None));
}
