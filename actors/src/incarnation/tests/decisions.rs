use crate::ids::NodeId;
use crate::incarnation::{
    Answer, Effect, Event, IncarnationCore, Life, Loss, Memory, Message, Saved, Standing, State,
};
use crate::limits::ANSWERS_AWAITED_TICKS;
use crate::mutation::{Mutation, turn_on};
use crate::transport::Environment;
use std::collections::{BTreeMap, BTreeSet};

const B: NodeId = NodeId([2; 32]);
const C: NodeId = NodeId([3; 32]);
const LIFE: Life = Life { number: 4, id: 77 };

fn stores(sequence: u64) -> Vec<Environment> {
    vec![Environment { id: 5, sequence }]
}

fn memory(life: Life, sequence: u64) -> Memory {
    Memory { life, boot: 1, stores: stores(sequence) }
}

/// A node that was intact, starts at this commit, and shares its shards with B and C.
fn started(sequence: u64) -> IncarnationCore {
    let saved = Saved::Whole { stores: stores(1) };
    let kept = State { life: LIFE, saved, starts: vec![1], heard: BTreeMap::new() };
    with(Some(kept), sequence)
}

fn with(kept: Option<State>, sequence: u64) -> IncarnationCore {
    let mut core = IncarnationCore::new(kept, stores(sequence), 2, 1);
    core.step(&stores(sequence), Event::Replicas(BTreeSet::from([BTreeSet::from([B, C])])));
    core
}

fn answer(from: NodeId, heard: Option<Memory>) -> Event {
    Event::Told { from, message: Message::Answer(Answer { heard, is_lost: false }) }
}

/// Ticks for as long as a node waits for silent peers.
fn wait(core: &mut IncarnationCore, sequence: u64) -> Vec<Effect> {
    (0..ANSWERS_AWAITED_TICKS).flat_map(|_| core.step(&stores(sequence), Event::Tick)).collect()
}

/// Regression: B had been cut off and did not know the lost commit. It replied first, and the node voted until C
/// replied.
#[test]
fn who_may_know_more_is_waited_for() {
    let mut core = started(10);
    // The wait only begins once a majority has replied.
    wait(&mut core, 10);
    core.step(&stores(10), answer(B, Some(memory(LIFE, 9))));
    assert_eq!(core.standing(), Standing::Asking);
    core.step(&stores(10), answer(C, Some(memory(LIFE, 11))));
    assert_eq!(core.standing(), Standing::Lost(Loss::RolledBack { heard: 11, mine: 10 }));
}

#[test]
fn both_answers_of_two_peers_settle_it_at_once() {
    let mut core = started(10);
    core.step(&stores(10), answer(B, Some(memory(LIFE, 10))));
    core.step(&stores(10), answer(C, None));
    assert_eq!(core.standing(), Standing::Whole);
}

#[test]
fn one_answer_of_two_peers_makes_a_majority_with_the_node_itself() {
    let mut core = started(10);
    core.step(&stores(12), answer(B, Some(memory(LIFE, 10))));
    assert_eq!(core.standing(), Standing::Asking);
    let effects = wait(&mut core, 12);
    let saved = core.state().clone();
    assert_eq!(saved.saved, Saved::Whole { stores: stores(12) });
    assert_eq!(effects, [Effect::Show(Standing::Whole), Effect::Save(saved)]);
}

#[test]
fn a_later_commit_that_one_peer_heard_of_outweighs_every_other_answer() {
    let mut core = started(10);
    core.step(&stores(10), answer(B, None));
    core.step(&stores(10), Event::Saved);
    let effects = core.step(&stores(10), answer(C, Some(memory(LIFE, 11))));
    let lost = Standing::Lost(Loss::RolledBack { heard: 11, mine: 10 });
    let saved = core.state().clone();
    assert_eq!(saved.life.number, 5, "a new life");
    assert_eq!(effects, [Effect::Show(lost), Effect::Save(saved)]);
    assert_eq!(core.step(&stores(10), Event::Complete), [], "nothing was compared since");
    assert_eq!(core.step(&stores(10), Event::Saved), [Effect::LostMemory]);
    let effects = core.step(&stores(20), Event::Complete);
    assert_eq!(effects[0], Effect::Show(Standing::Whole));
}

#[test]
fn what_was_committed_while_asking_does_not_hide_what_was_lost() {
    let mut core = started(10);
    let effects = core.step(&stores(100), answer(B, Some(memory(LIFE, 50))));
    assert_eq!(effects[0], Effect::Show(Standing::Lost(Loss::RolledBack { heard: 50, mine: 10 })));
    // Nor does another start.
    let mut core = with(Some(started(10).state().clone()), 100);
    let effects = core.step(&stores(100), answer(B, Some(memory(LIFE, 50))));
    assert_eq!(effects[0], Effect::Show(Standing::Lost(Loss::RolledBack { heard: 50, mine: 10 })));
}

#[test]
fn an_empty_disk_of_a_node_that_peers_know_is_a_loss_and_of_a_new_node_is_none() {
    let empty = || {
        let mut core = IncarnationCore::new(None, stores(0), 2, 1);
        core.step(&stores(0), Event::Replicas(BTreeSet::from([BTreeSet::from([B, C])])));
        core
    };
    let mut wiped = empty();
    wiped.step(&stores(3), answer(B, Some(memory(LIFE, 50))));
    assert_eq!(wiped.standing(), Standing::Lost(Loss::Wiped));
    assert_eq!(wiped.state().life.number, LIFE.number + 1);
    let mut fresh = empty();
    fresh.step(&stores(3), answer(B, None));
    fresh.step(&stores(3), answer(C, None));
    assert_eq!(fresh.standing(), Standing::Whole);
}

#[test]
fn an_empty_disk_is_not_made_up_for_before_the_node_knows_its_shards() {
    let mut wiped = IncarnationCore::new(None, stores(0), 2, 1);
    wiped.step(&stores(0), answer(B, Some(memory(LIFE, 50))));
    assert_eq!(wiped.step(&stores(0), Event::Saved), [], "it has no layout: there is nothing to compare");
    assert_eq!(wiped.step(&stores(0), Event::Complete), []);
    let replicas = || Event::Replicas(BTreeSet::from([BTreeSet::from([B, C])]));
    wiped.step(&stores(1), replicas());
    assert!(wiped.step(&stores(1), Event::Tick).contains(&Effect::LostMemory));
    // The layout may come in pieces.
    wiped.step(&stores(1), replicas());
    assert_eq!(wiped.step(&stores(1), Event::Complete), []);
    assert!(wiped.step(&stores(1), Event::Tick).contains(&Effect::LostMemory));
    wiped.step(&stores(2), Event::Complete);
    assert_eq!(wiped.standing(), Standing::Whole);
}

#[test]
fn a_node_that_holds_its_shards_alone_is_whole_at_once() {
    let mut core = IncarnationCore::new(None, stores(9), 1, 1);
    core.step(&stores(9), Event::Replicas(BTreeSet::from([BTreeSet::new()])));
    assert_eq!(core.standing(), Standing::Whole);
}

#[test]
fn a_node_without_shards_goes_on_asking_and_has_its_answers_when_it_gets_some() {
    let mut core = IncarnationCore::new(None, stores(0), 1, 1);
    core.step(&stores(0), Event::LinkUp(B));
    core.step(&stores(0), answer(B, None));
    assert_eq!(core.standing(), Standing::Asking);
    core.step(&stores(1), Event::Replicas(BTreeSet::from([BTreeSet::from([B, C])])));
    wait(&mut core, 1);
    assert_eq!(core.standing(), Standing::Whole);
}

#[test]
fn a_peer_that_lost_its_own_memory_settles_nothing() {
    let mut core = started(10);
    let message = Message::Answer(Answer { heard: None, is_lost: true });
    core.step(&stores(10), Event::Told { from: B, message });
    assert_eq!(core.standing(), Standing::Asking);
    core.step(&stores(10), answer(C, None));
    assert_eq!(core.standing(), Standing::Whole);
}

#[test]
fn a_peer_that_lost_its_own_memory_vouches_for_whom_it_has_heard_of_since() {
    let mut core = started(10);
    let told = |from, message| Event::Told { from, message };
    core.step(&stores(10), told(B, Message::Pulse(memory(LIFE, 30))));
    core.step(&stores(10), answer(C, Some(memory(LIFE, 50))));
    assert!(matches!(core.standing(), Standing::Lost(_)));
    let mut answered = |question| core.step(&stores(10), told(B, Message::Question(question)));
    let answer = |heard: Option<Memory>, is_lost| {
        [Effect::Tell { to: B, message: Message::Answer(Answer { heard, is_lost }) }]
    };
    assert_eq!(answered(memory(LIFE, 30)), answer(None, true), "what it had heard may be as old as its disk");
    core.step(&stores(10), told(B, Message::Pulse(memory(LIFE, 31))));
    let effects = core.step(&stores(10), told(B, Message::Question(memory(LIFE, 31))));
    assert_eq!(effects, answer(Some(memory(LIFE, 31)), false));
}

#[test]
fn a_peer_in_another_start_is_answered_once_shards_know() {
    let told = Effect::Tell { to: B, message: Message::Answer(Answer { heard: None, is_lost: false }) };
    let question =
        |boot| Event::Told { from: B, message: Message::Question(Memory { boot, ..memory(LIFE, 3) }) };
    // The acknowledgements of its earlier boot are void, whether or not that boot sent a query.
    for has_asked in [true, false] {
        let mut core = started(10);
        if has_asked {
            let effects = core.step(&stores(10), question(1));
            assert_eq!(effects, std::slice::from_ref(&told), "it acknowledged nothing in another start");
        }
        core.step(&stores(10), Event::LinkDown(B));
        core.step(&stores(10), Event::LinkUp(B));
        assert_eq!(core.step(&stores(10), question(2)), [Effect::Reborn(B)]);
        assert_eq!(core.step(&stores(10), question(2)), [], "it asks every second");
        assert_eq!(core.step(&stores(10), Event::RebornTold(B)), std::slice::from_ref(&told));
        assert_eq!(core.step(&stores(10), question(2)), std::slice::from_ref(&told));
    }
    let mut core = started(10);
    core.step(&stores(10), Event::LinkDown(B));
    core.step(&stores(10), Event::LinkUp(B));
    turn_on(Some(Mutation::RebornPeerNotAnnounced));
    assert_ne!(core.step(&stores(10), question(2)), [Effect::Reborn(B)], "the mistake is found");
    turn_on(None);
}

#[test]
fn a_pulse_that_contradicts_an_earlier_one_is_not_believed() {
    let mut core = started(10);
    let pulse = |memory| Event::Told { from: B, message: Message::Pulse(memory) };
    core.step(&stores(10), pulse(memory(LIFE, 30)));
    let effects = core.step(&stores(10), pulse(memory(LIFE, 29)));
    let message = Message::Contradiction(memory(LIFE, 30));
    assert_eq!(effects, [Effect::Tell { to: B, message }]);
    let next = Life { number: LIFE.number + 1, id: 3 };
    assert_eq!(core.step(&stores(10), pulse(memory(next, 29))), [], "a new life may have less");
    assert_eq!(core.state().heard[&B], memory(next, 29));
}

#[test]
fn an_operator_ends_the_wait() {
    let mut core = started(10);
    core.step(&stores(10), answer(B, Some(memory(LIFE, 50))));
    core.step(&stores(10), Event::Saved);
    let effects = core.step(&stores(10), Event::Trusted);
    assert_eq!(effects[..2], [Effect::StopWaiting, Effect::Show(Standing::Whole)]);
    assert!(core.state().life.number > LIFE.number, "peers take it for what it is: a new life");
    let of_single_shards = core.step(&stores(10), Event::Trusted);
    assert_eq!(of_single_shards, [Effect::StopWaiting], "those that lack rows although the node is whole");
}

#[test]
fn a_loss_outlives_a_restart() {
    let mut core = started(10);
    core.step(&stores(10), answer(B, Some(memory(LIFE, 50))));
    let mut again = with(Some(core.state().clone()), 60);
    assert!(matches!(again.standing(), Standing::Lost(_)));
    again.step(&stores(60), answer(C, None));
    assert!(matches!(again.standing(), Standing::Lost(_)));
    assert!(again.step(&stores(60), Event::Tick).contains(&Effect::LostMemory));
}

/// A stopped node's folder was copied, the copy ran for a while, and the original was started again. The original had
/// more commits than the copy ever had.
#[test]
fn a_node_as_which_a_copy_of_it_ran_has_to_be_compared() {
    let heard = |life, boot| answer(B, Some(Memory { boot, ..memory(life, 5) }));
    let mut core = started(10);
    core.step(&stores(10), heard(LIFE, 7));
    assert_eq!(core.standing(), Standing::Lost(Loss::Copied));
    // B does not know of the new incarnation yet.
    core.step(&stores(10), Event::Saved);
    core.step(&stores(10), Event::Complete);
    core.step(&stores(10), heard(LIFE, 7));
    assert_eq!(core.standing(), Standing::Whole);
    let mut core = started(10);
    core.step(&stores(10), heard(LIFE, 1));
    core.step(&stores(10), answer(C, None));
    assert_eq!(core.standing(), Standing::Whole, "that was an earlier start of its own");
}

#[test]
fn starts_that_are_long_past_are_not_taken_for_those_of_a_copy() {
    let mut kept = started(10).state().clone();
    for boot in 3..1_000 {
        kept = IncarnationCore::new(Some(kept), stores(10), boot, 1).state().clone();
    }
    assert_eq!(kept.starts.len(), crate::limits::STARTS_REMEMBERED_MAX);
    let mut core = with(Some(kept), 10);
    core.step(&stores(10), answer(B, Some(memory(LIFE, 5))));
    core.step(&stores(10), answer(C, None));
    assert_eq!(core.standing(), Standing::Whole);
}
