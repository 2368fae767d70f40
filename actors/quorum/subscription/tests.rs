use super::core::{is_proven, missing_subscriptions};
use troupe_base::ids::NodeId;
use troupe_control::layout::{Consistency, ReplicaSet};

#[test]
fn a_poll_subscribes_until_a_read_quorum_is_both_read_and_subscribed() {
    let [a, b, c] = [1, 2, 3].map(|number| NodeId([number; 32]));
    let missing = |readers: &[NodeId], quorum, subscribed: &[NodeId]| {
        missing_subscriptions(readers, quorum, |node| subscribed.contains(&node))
    };
    assert_eq!(missing(&[a, b], 2, &[a, b]), []);
    assert_eq!(missing(&[c, b, a], 2, &[a, b]), []);
    // A write that a and c acknowledge need not reach b.
    assert_eq!(missing(&[b, c], 2, &[a, b]), [c]);
    assert_eq!(missing(&[b, c], 1, &[a]), [b]);
    assert_eq!(missing(&[], 1, &[a]), [], "a sole replica");
}

#[test]
fn signals_prove_a_state_only_with_a_write_quorum_of_every_live_version() {
    let node = |number: u8| NodeId([number; 32]);
    let set = |nodes: &[u8]| {
        ReplicaSet::new(
            &Vec::from_iter(nodes.iter().copied().map(node)),
            Consistency::Consistent,
        )
    };
    let proves = |sets: &[&[u8]], signalled: &[(u8, u64)]| {
        let sets: Vec<_> = sets.iter().copied().map(set).collect();
        is_proven(
            node(1),
            7,
            &signalled
                .iter()
                .map(|(from, hash)| (node(*from), *hash))
                .collect(),
            &sets,
        )
    };
    assert!(proves(&[&[1, 2, 3]], &[(2, 7)]));
    assert!(!proves(&[&[1, 2, 3]], &[(2, 6), (3, 6)]), "another state");
    assert!(!proves(&[&[1, 2, 3]], &[(4, 7)]), "a former replica");
    assert!(!proves(&[&[1, 2, 3, 4]], &[(2, 7)]), "a read quorum");
    assert!(
        !proves(&[&[1, 2, 3], &[1, 3, 4]], &[(2, 7)]),
        "the next version lacks it"
    );
    assert!(proves(&[&[1, 2, 3], &[1, 3, 4]], &[(3, 7)]));
}
