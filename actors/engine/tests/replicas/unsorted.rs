//! A replica that returns rows out of order counts as failed, and the other replicas lose nothing.

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use troupe_base::format::SUPPORTED;
use troupe_base::ids::NodeId;
use troupe_causality::{Context, Value};
use troupe_data_plane::Replicas;
use troupe_in_memory_cluster::{Cluster, until, with_paused_time};
use troupe_quorum::ReadError;
use troupe_quorum::message::{Message, PageAnswer, PageRows, PartitionsAnswer};
use troupe_store::range::KeyRange;
use troupe_transport::{PeerService, Refusal, Services, Subsystem};

const KEYS: [&str; 3] = ["a", "b", "c"];

/// A replica's service that reverses the rows of each page.
struct Reversing(Arc<dyn PeerService>);

impl PeerService for Reversing {
    fn serve(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let response = self.0.serve(from, body.clone());
        async move { Ok(reversed(&body, &response.await?).into()) }.boxed()
    }

    fn on_tell(&self, from: NodeId, body: Bytes) {
        self.0.on_tell(from, body);
    }

    fn link(&self, peer: NodeId, is_up: bool) {
        self.0.link(peer, is_up);
    }
}

fn reversed(request: &[u8], response: &[u8]) -> Vec<u8> {
    let request = Message::decode(request).expect("the request is valid");
    if let Message::ItemsPage { .. } = request {
        let mut answer = PageAnswer::decode(response).expect("the response is valid");
        match &mut answer.rows {
            PageRows::States(pages) => pages.iter_mut().for_each(|(_, rows)| rows.reverse()),
            PageRows::Hashes(pages) => pages.iter_mut().for_each(|(_, rows)| rows.reverse()),
            PageRows::TooLarge(_) => {}
        }
        answer.encode()
    } else if let Message::PartitionsPage { .. } = request {
        let mut answer = PartitionsAnswer::decode(response).expect("the response is valid");
        answer.rows.reverse();
        answer.encode()
    } else {
        response.to_vec()
    }
}

/// Starts three replicas and a gateway. All replicas store the items [`KEYS`] in each of the
/// partitions `pk` and `other`, and replica `faulty` reverses its pages.
async fn cluster_with_a_reversing_replica(faulty: usize) -> Cluster {
    let cluster = Cluster::start(3, 4).await;
    for partition_key in ["pk", "other"] {
        for key in KEYS {
            let value = Value::Bytes(key.as_bytes().into());
            cluster
                .write_to(0, partition_key, key, Context::empty(), value)
                .await
                .expect("all replicas are up");
            until(|| (0..3).all(|at| !cluster.held_of(at, partition_key, key).is_empty())).await;
        }
    }

    let node = &cluster.nodes[faulty];
    let layout = cluster.layout.clone();
    let peers = cluster.network.node(node.id);
    let layouts = Arc::new(move || layout.clone());
    let (_, service) = Replicas::new(
        node.id,
        node.shards.clone(),
        peers,
        layouts,
        Arc::new(|| SUPPORTED.newest),
    );
    let service = Arc::new(Reversing(Arc::new(service)));
    let services = Services::default().with(Subsystem::Replication, service);
    cluster.network.start(node.id, 2, services);
    cluster
}

#[test]
fn a_replica_whose_pages_are_unsorted_is_replaced_and_is_no_part_of_a_quorum() {
    // The gateway asks the first replica for states, and the second for hashes.
    for (faulty, descending) in [(0, false), (0, true), (1, false), (1, true)] {
        with_paused_time(async {
            let cluster = cluster_with_a_reversing_replica(faulty).await;
            let range = KeyRange {
                descending,
                ..KeyRange::all()
            };
            let mut expected = KEYS.map(|key| (key.to_owned(), vec![key.to_owned()]));
            if descending {
                expected.reverse();
            }

            let items = cluster.range(3, range.clone()).await;
            assert_eq!(items.expect("two replicas are healthy"), expected);
            let index = cluster.index(3).await.expect("two replicas are healthy");
            let entries = index.iter().map(|(key, it)| (key.as_str(), it.entries));
            assert_eq!(Vec::from_iter(entries), [("other", 3), ("pk", 3)]);

            cluster.sever(2);
            let items = cluster.range(3, range).await;
            assert!(matches!(items, Err(ReadError::Unavailable)), "{items:?}");
            let index = cluster.index(3).await;
            assert!(matches!(index, Err(ReadError::Unavailable)), "{index:?}");

            for at in 0..3 {
                assert_eq!(KEYS.map(|key| cluster.held(at, key)), KEYS.map(|key| [key]));
            }
        });
    }
}
