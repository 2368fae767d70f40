//! What becomes of a replica that is told how far it is.

use super::*;

#[test]
fn a_replica_that_lost_its_memory_votes_once_it_is_told_that_it_is_complete() {
    let mut replica = Replica::new();
    assert!(replica.core.may_vote());
    replica.step(Event::Standing(ShardState::Recovering));
    assert!(!replica.core.may_vote());
    replica.step(Event::StoreRow);
    replica.commit();
    assert_eq!(replica.meta.as_ref().unwrap().state, ShardState::Recovering);
    // Who has to be compared with it is not the shard's to know.
    let began = replica.core.clock().moment();
    replica.step(round(side(B, THEIRS, 9), began));
    replica.step(round(side(C, ActorId(78), 9), began));
    assert!(!replica.core.may_vote());

    let meta = replica.meta.clone();
    replica.core = ShardCore::open(index(), NODE, meta, Epoch(2), ShardLimits::default(), FENCE, [1; 32]);
    assert!(!replica.core.may_vote(), "a restart does not forget what is missing");
    replica.step(Event::Standing(ShardState::Live));
    assert!(replica.core.may_vote());
}

/// Otherwise it would be compared as if its rows said what they had overwritten.
#[test]
fn a_replica_without_its_clock_is_so_until_it_is_complete() {
    let mut replica = Replica::new();
    replica.step(Event::Standing(ShardState::Recovering));
    assert!(!replica.core.is_clockless());
    replica.step(Event::Distrusted);
    // Anti-entropy answers that it lost its memory.
    replica.step(Event::Standing(ShardState::Recovering));
    assert!(replica.core.is_clockless() && replica.core.is_amnesiac() && !replica.core.may_vote());
    replica.step(Event::StoreRow);
    replica.commit();
    assert_eq!(replica.meta.as_ref().unwrap().state, ShardState::Clockless);
    replica.step(Event::Standing(ShardState::Live));
    assert!(!replica.core.is_clockless() && replica.core.may_vote());
}

/// A replica that went by the layout version before did not count this node, and may have closed the first one.
#[test]
fn a_replica_that_received_its_shard_mints_under_a_new_actor() {
    let actor_after = |stands: &[ShardState]| {
        let mut replica = Replica::new();
        let before = replica.core.clock().actor();
        stands.iter().for_each(|&state| drop(replica.step(Event::Standing(state))));
        replica.step(Event::StoreRow);
        replica.commit();
        let actors = replica.meta.expect("the row was stored").actors;
        assert_eq!(actors.last(), Some(&replica.core.clock().actor()));
        actors != [before]
    };
    assert!(actor_after(&[ShardState::Receiving, ShardState::Live]));
    assert!(!actor_after(&[ShardState::Receiving]), "it has not been compared with everybody yet");
    assert!(!actor_after(&[ShardState::Recovering, ShardState::Live]), "it was a replica all the time");
    turn_on(Some(Mutation::ReceivedUnderTheSameActor));
    assert!(!actor_after(&[ShardState::Receiving, ShardState::Live]), "the mistake is found");
    turn_on(None);
}
