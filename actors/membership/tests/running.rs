use super::{About, MemberId, MemberState, NodeId};
use crate::Membership;
use crate::incarnation::actor::OpenedIncarnation;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::cluster_time::ClusterClock;
use troupe_test_fakes::network::MemoryNetwork;
use troupe_transport::{Environment, Services, Subsystem};

const A: NodeId = NodeId([1; 32]);
const B: NodeId = NodeId([2; 32]);

/// Starts `id` in its run `boot`.
fn start(network: &MemoryNetwork, id: NodeId, boot: u64) -> Membership {
    let own = MemberId::new(id, boot, None);
    let clock = ClusterClock::start();
    let incarnation =
        OpenedIncarnation::in_memory(Environment { id: 1, sequence: 0 }, boot, boot).handle();
    let (membership, service) = Membership::start(
        network.node(id),
        own,
        About::default(),
        boot,
        clock,
        incarnation,
    );
    network.start(
        id,
        boot,
        Services::default().with(Subsystem::Membership, Arc::new(service)),
    );
    membership
}

async fn until(membership: &Membership, node: NodeId, state: MemberState) {
    while membership.members().state(node) != state {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[actix::test]
async fn running_nodes_meet_part_and_meet_again() {
    tokio::time::pause();
    let network = MemoryNetwork::new();
    let a = start(&network, A, 1);
    let b = start(&network, B, 1);
    until(&a, B, MemberState::Up).await;
    until(&b, A, MemberState::Up).await;

    b.leave().await;
    until(&a, B, MemberState::Down).await;
    network.stop(B);

    let b = start(&network, B, 2);
    until(&a, B, MemberState::Up).await;
    until(&b, A, MemberState::Up).await;
    assert_eq!(a.members().get(B).unwrap().boot, 2);

    network.stop(B);
    until(&a, B, MemberState::Down).await;
}
