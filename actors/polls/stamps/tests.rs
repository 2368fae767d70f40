//! Tests of history stamp renewals, on the core alone. In their notation, nodes are lowercase
//! letters, and `A40` is commit 40 of timeline A.

use super::core::{Contact, Contacts, StampCore, may_hide_a_loss, with_progress};
use super::decision::{ReplicaReport, ReplicaReports};
use std::collections::BTreeMap;
use troupe_base::clock::WallMs;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_causality::{Frontier, HistoryStamp, NodeTag, StoreChange, Timeline};
use troupe_control::layout::{Layout, ShardSet};
use troupe_quorum::ReadError;
use troupe_shard::PollError;
use troupe_test_fakes::layouts::versions_of;

/// A subscriber of one shard, and the replicas of that.
struct Scene {
    core: StampCore,
    layout: Layout,
    replicas: BTreeMap<NodeId, Replica>,
    /// Whether the last renewal has asked the replicas.
    has_asked: bool,
    proofs: Vec<HistoryStamp>,
}

#[derive(Default)]
struct Replica {
    /// The last change of each timeline that the replica confirms. The last entry is the current
    /// timeline.
    history: Vec<StoreChange>,
    is_recovering: bool,
    link: LinkUse,
}

#[derive(Clone, Copy, PartialEq, Default)]
enum LinkUse {
    #[default]
    Down,
    /// It has answered this node, but not since the subscriber came.
    Idle,
    Answering,
}

fn node(letter: char) -> NodeId {
    NodeId([letter as u8; 32])
}

fn change(text: &str) -> StoreChange {
    StoreChange {
        timeline: Timeline::new(text.as_bytes()[0].into()),
        commit_number: text[1..].parse().unwrap(),
    }
}

fn shard() -> ShardSet {
    [ShardIndex::FIRST].into_iter().collect()
}

/// `changes` is like `a:A40 b:B17`.
fn frontier(changes: &str, needed: u8) -> Frontier {
    let named = |text: &str| {
        let letter = text.chars().next().unwrap();
        (NodeTag::of(node(letter)), change(&text[2..]))
    };
    Frontier {
        changes: changes.split(' ').map(named).collect(),
        needed,
    }
}

/// A layout whose live versions have these replicas.
fn layout(versions: &[&str]) -> Layout {
    let replicas = versions.iter().map(|it| (it.len() as u8, it.as_bytes()));
    Layout::of(versions_of(&Vec::from_iter(replicas)), BTreeMap::new(), 0)
}

impl Scene {
    /// The subscriber has last read at `read`, and last received something at `received`.
    fn new(replicas: &str, read: Frontier, received: Option<Frontier>) -> Scene {
        let stamp = HistoryStamp {
            read,
            idle_since: received,
            issued: WallMs(0),
        };
        let mut core = StampCore::new(shard());
        core.add(shard(), &[stamp]);
        Scene {
            core,
            layout: layout(&[replicas]),
            replicas: BTreeMap::new(),
            has_asked: false,
            proofs: Vec::new(),
        }
    }

    /// Three replicas that answer, and are where the subscriber has left them.
    fn of_three() -> Scene {
        let mut scene = Scene::new("abc", frontier("a:A40 b:B17 c:C25", 2), None);
        scene.answers('a', "A40");
        scene.answers('b', "B17");
        scene.answers('c', "C25");
        scene
    }

    fn answers(&mut self, letter: char, history: &str) -> &mut Replica {
        let replica = self.replica(letter);
        replica.history = history.split(' ').map(change).collect();
        replica.link = LinkUse::Answering;
        replica
    }

    fn replica(&mut self, letter: char) -> &mut Replica {
        self.replicas.entry(node(letter)).or_default()
    }

    /// Takes the core through a renewal as the shell does.
    fn renew(&mut self) -> Result<HistoryStamp, ReadError> {
        let mut scope = self.core.begin(&self.layout)?;
        let mut contacts = self.contacts(scope.replicas());
        let query = self.core.query(&self.layout, &mut scope, &contacts);
        self.has_asked = query.is_some();

        let reports = query.map(|query| self.ask(&query.changes));
        if let Some(reports) = &reports {
            self.proofs = self.core.check(&self.layout, reports)?;
            contacts = self.contacts(scope.replicas());
        }
        let reports = reports.as_ref();
        let finished = self
            .core
            .finish(&self.layout, scope, &contacts, reports, WallMs(0));
        Ok(finished?)
    }

    fn contacts(&mut self, nodes: &[NodeId]) -> Contacts {
        let contact = |node: &NodeId| {
            let replica = self.replicas.entry(*node).or_default();
            let last = replica.history.last().copied();
            let contact = Contact {
                answered: last.filter(|_| replica.link == LinkUse::Answering),
                shown: last.filter(|_| replica.link != LinkUse::Down),
                is_reachable: replica.link != LinkUse::Down,
            };
            (*node, contact)
        };
        nodes.iter().map(contact).collect()
    }

    fn ask(&mut self, changes: &[StoreChange]) -> ReplicaReports {
        let shard_if = |holds| if holds { shard() } else { ShardSet::default() };
        let mut reports = ReplicaReports::new();
        for (node, replica) in &mut self.replicas {
            if replica.link == LinkUse::Down {
                continue;
            }

            replica.link = LinkUse::Answering;
            let has = |change| replica.history.iter().any(|last| last.continues(change));
            let report = ReplicaReport {
                complete: shard_if(!replica.is_recovering),
                covered: changes.iter().map(|it| (*it, shard_if(has(*it)))).collect(),
            };
            reports.insert(*node, report);
        }
        reports
    }
}

#[test]
fn answers_that_continue_their_timelines_need_no_message() {
    let mut scene = Scene::of_three();
    scene.answers('a', "A45");
    let stamp = scene.renew().unwrap();
    assert!(!scene.has_asked);
    assert_eq!(stamp.read, frontier("a:A45 b:B17 c:C25", 2));
}

#[test]
fn only_items_and_listings_advance_what_the_subscriber_has_received() {
    let mut scene = Scene::of_three();
    scene.answers('a', "A45");
    let mut stamp = scene.renew().unwrap();
    assert_eq!(*stamp.received(), frontier("a:A40 b:B17 c:C25", 2));

    scene.core.advance(&mut stamp);
    scene.answers('a', "A50");
    let stamp = scene.renew().unwrap();
    assert_eq!(*stamp.received(), frontier("a:A45 b:B17 c:C25", 2));

    scene.core.advance_next_time();
    let listed = frontier("a:A50 b:B17 c:C25", 2);
    assert_eq!(*scene.renew().unwrap().received(), listed);
    scene.answers('a', "A55");
    assert_eq!(*scene.renew().unwrap().received(), listed, "one page only");
}

#[test]
fn a_restarted_replica_is_asked_once_and_named_by_its_new_timeline() {
    let mut scene = Scene::of_three();
    scene.answers('a', "A40 D41");
    assert_eq!(
        scene.renew().unwrap().read,
        frontier("a:D41 b:B17 c:C25", 2)
    );
    assert!(scene.has_asked);

    scene.renew().unwrap();
    assert!(!scene.has_asked);
}

#[test]
fn a_recovering_replica_keeps_its_old_change_until_it_is_complete() {
    let mut scene = Scene::of_three();
    scene.answers('a', "D3").is_recovering = true;
    assert_eq!(
        scene.renew().unwrap().read,
        frontier("a:A40 b:B17 c:C25", 2)
    );

    scene.answers('a', "D9").is_recovering = false;
    assert_eq!(scene.renew().unwrap().read, frontier("a:D9 b:B17 c:C25", 2));
}

#[test]
fn a_silent_replica_stays_named_only_while_its_link_lasts() {
    let mut scene = Scene::of_three();
    scene.replica('c').link = LinkUse::Idle;
    assert_eq!(
        scene.renew().unwrap().read,
        frontier("a:A40 b:B17 c:C25", 2)
    );

    scene.replica('c').link = LinkUse::Down;
    assert_eq!(scene.renew().unwrap().read, frontier("a:A40 b:B17", 1));
    assert!(!scene.has_asked);
}

#[test]
fn an_unreachable_replica_stays_named_where_a_read_asks_only_one() {
    let mut scene = Scene::new("ab", frontier("a:A40 b:B17", 1), None);
    scene.answers('a', "A41");
    assert_eq!(scene.renew().unwrap().read, frontier("a:A41 b:B17", 1));
}

#[test]
fn a_rollback_is_a_loss_for_a_subscriber_that_received_something_and_an_expiry_for_an_idle_one() {
    let idle = Some(frontier("a:A30", 1));
    for (received, error) in [
        (None, PollError::MarkerLost),
        (idle, PollError::MarkerExpired),
    ] {
        let mut scene = Scene::new("a", frontier("a:A41", 1), received);
        scene.answers('a', "A40 B41");
        assert_eq!(scene.renew(), Err(error.clone().into()));
        assert_eq!(scene.proofs.len(), 1);

        assert_eq!(scene.renew(), Err(error.clone().into()), "until taken");
        assert_eq!(scene.core.take_gaps().error(), Some(error));
        assert_eq!(scene.renew().unwrap().read, frontier("a:B41", 1));
    }
}

#[test]
fn a_stamp_of_other_nodes_is_lost_but_proves_no_rollback() {
    let mut scene = Scene::new("d", frontier("a:A40", 1), None);
    scene.answers('d', "D5");
    assert_eq!(scene.renew(), Err(PollError::MarkerLost.into()));
    assert_eq!(scene.proofs, []);
}

#[test]
fn a_check_that_too_few_replicas_answer_fails_and_is_repeated() {
    let mut scene = Scene::of_three();
    scene.renew().unwrap();
    scene.core.ask_next_time();
    scene.replica('b').link = LinkUse::Down;
    scene.replica('c').link = LinkUse::Down;
    assert_eq!(scene.renew(), Err(ReadError::Unavailable));

    scene.answers('b', "B17");
    scene.renew().unwrap();
    assert!(scene.has_asked);
}

#[test]
fn a_moving_shard_is_asked_at_each_renewal_and_its_future_replica_is_named() {
    let mut scene = Scene::of_three();
    scene.renew().unwrap();
    scene.layout = layout(&["abc", "bcd"]);
    scene.answers('d', "D2").link = LinkUse::Idle;
    for _ in 0..2 {
        let stamp = scene.renew().unwrap();
        assert!(scene.has_asked);
        assert_eq!(stamp.read, frontier("a:A40 b:B17 c:C25 d:D2", 2));
    }
}

#[test]
fn a_slow_replica_is_awaited_only_if_something_seems_lost() {
    let named = ["A40", "B17", "C25"].map(change);
    for (history, is_enough) in [("A40 D41", true), ("A30 D41", false)] {
        let mut scene = Scene::of_three();
        scene.answers('a', history);
        scene.replica('c').link = LinkUse::Down;
        let reports = scene.ask(&named);
        assert_eq!(scene.core.are_enough(&scene.layout, &reports), is_enough);
    }
}

#[test]
fn a_later_snapshot_advances_only_the_change_of_its_own_node() {
    let stamp = Scene::of_three().renew().unwrap();
    let advanced = with_progress(stamp.clone(), node('a'), change("A42"));
    assert_eq!(advanced.read, frontier("a:A42 b:B17 c:C25", 2));
    assert_eq!(with_progress(stamp.clone(), node('d'), change("D9")), stamp);
}

#[test]
fn only_an_expired_marker_waits_for_a_check_of_the_stamps() {
    assert!(may_hide_a_loss(&ReadError::Poll(PollError::MarkerExpired)));
    assert!(!may_hide_a_loss(&ReadError::Poll(PollError::MarkerLost)));
    assert!(!may_hide_a_loss(&ReadError::Unavailable));
}
