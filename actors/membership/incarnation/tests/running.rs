use crate::incarnation::StoreOrigin;
use crate::incarnation::actor::{IncarnationParts, OpenedIncarnation};
use crate::incarnation::{DataLoss, DataState, IncarnationHandle, LocalShards, Message};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use troupe_base::ids::NodeId;
use troupe_test_fakes::network::MemoryNetwork;
use troupe_transport::{Environment, PeerService, Refusal, Services, Subsystem};

const A: NodeId = NodeId([1; 32]);
const B: NodeId = NodeId([2; 32]);

/// Shards that recover when the test lets them.
#[derive(Default)]
struct Shards {
    invalidating: AtomicUsize,
    lost: AtomicUsize,
    recovered: Arc<Notify>,
}

impl LocalShards for Shards {
    fn invalidate_acks(&self, _: NodeId) -> BoxFuture<'static, ()> {
        self.invalidating.fetch_add(1, Ordering::SeqCst);
        Box::pin(std::future::ready(()))
    }

    fn recover(&self) -> BoxFuture<'static, ()> {
        self.lost.fetch_add(1, Ordering::SeqCst);
        let recovered = Arc::clone(&self.recovered);
        Box::pin(async move { recovered.notified().await })
    }

    fn accept_loss(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}

struct Port(IncarnationHandle);

impl PeerService for Port {
    fn serve(&self, _: NodeId, _: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        Box::pin(std::future::ready(Err(Refusal::NotServed)))
    }

    fn on_tell(&self, from: NodeId, body: Bytes) {
        self.0.deliver(from, postcard::from_bytes(&body).unwrap());
    }

    fn link(&self, peer: NodeId, is_up: bool) {
        self.0.link(peer, is_up);
    }
}

fn encode(message: &Message) -> Bytes {
    postcard::to_vec(message).unwrap().into()
}

struct Node {
    incarnation: IncarnationHandle,
    sequence: Arc<AtomicU64>,
    shards: Arc<Shards>,
}

async fn start(network: &MemoryNetwork, home: &Path, id: NodeId, boot: u64, sequence: u64) -> Node {
    let sequence = Arc::new(AtomicU64::new(sequence));
    let status = Arc::clone(&sequence);
    let store = move || Environment {
        id: 1,
        sequence: status.load(Ordering::SeqCst),
    };
    let opened = OpenedIncarnation::open(home, store(), StoreOrigin::Own, boot, boot).unwrap();
    let shards = Arc::new(Shards::default());
    let parts = IncarnationParts {
        peers: network.node(id),
        wrap: |message| encode(&message),
        store: Arc::new(store),
        shards: shards.clone(),
    };
    let incarnation = opened.handle();
    opened.start(parts);
    network.start(
        id,
        boot,
        Services::default().with(Subsystem::Membership, Arc::new(Port(incarnation.clone()))),
    );
    let peer = if id == A { B } else { A };
    incarnation
        .set_replicas(BTreeSet::from([BTreeSet::from([peer])]))
        .await;
    Node {
        incarnation,
        sequence,
        shards,
    }
}

async fn until(node: &Node, holds: impl Fn(DataState) -> bool) {
    while !holds(node.incarnation.status().data) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[actix::test]
async fn an_older_image_of_a_running_node_is_detected_and_recovers() {
    let a_home = tempfile::tempdir().unwrap();
    let b_home = tempfile::tempdir().unwrap();
    let network = MemoryNetwork::new();
    let a = start(&network, a_home.path(), A, 1, 5).await;
    assert!(!a.incarnation.may_vote(), "nobody has answered");
    let b = start(&network, b_home.path(), B, 1, 5).await;
    until(&a, |data_state| data_state == DataState::Intact).await;
    until(&b, |data_state| data_state == DataState::Intact).await;
    let incarnation = b.incarnation.status().incarnation;
    b.sequence.store(9, Ordering::SeqCst);
    // A records B's commit; then B is rolled back.
    tokio::time::sleep(Duration::from_millis(2500)).await;
    network.stop(B);
    drop(b);
    let invalidated = a.shards.invalidating.load(Ordering::SeqCst);
    let b = start(&network, b_home.path(), B, 2, 7).await;
    until(&b, |data_state| {
        data_state == DataState::Lost(DataLoss::RolledBack { heard: 9, mine: 7 })
    })
    .await;
    assert!(
        a.shards.invalidating.load(Ordering::SeqCst) > invalidated,
        "shards of A knew before B was answered"
    );
    b.shards.recovered.notify_one();
    until(&b, |data_state| data_state == DataState::Intact).await;
    assert_eq!(b.shards.lost.load(Ordering::SeqCst), 1);
    assert_ne!(b.incarnation.status().incarnation, incarnation);
    assert_eq!(b.incarnation.status().answered, BTreeSet::from([A]));
}

#[actix::test]
async fn a_damaged_file_keeps_a_node_from_starting() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("incarnation"), b"TRPI").unwrap();
    let refused = OpenedIncarnation::open(
        home.path(),
        Environment { id: 1, sequence: 0 },
        StoreOrigin::Own,
        1,
        1,
    )
    .unwrap_err();
    assert!(
        refused
            .to_string()
            .ends_with("until its data has been compared with its peers")
    );
}
