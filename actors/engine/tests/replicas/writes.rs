use crate::conditional::Leading;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::ids::{NodeId, SortKey, WriterId};
use troupe_causality::{CLOSED, Context, Item, Value};
use troupe_control::Command;
use troupe_control::layout::StagedRole;
use troupe_in_memory_cluster::{
    Cluster, partition, texts, until, with_cluster, with_nodes, with_paused_time,
};
use troupe_shard::clock::{Moment, PeerSide};
use troupe_shard::message::{MergeAnswer, MergeRequest, MergedProposal};
use troupe_shard::{
    BatchPart, ItemState, ItemWrite, MergeServer, RepairEnd, ShardLimits, States, UnknownCause,
    WriteError,
};
use troupe_transport::PeerService;

#[test]
fn what_one_node_acknowledged_is_read_by_every_other_at_once() {
    with_cluster(async |cluster| {
        for at in 0..4 {
            let key = format!("key{at}");
            cluster
                .write(at, &key, Context::empty(), "value")
                .await
                .expect("nothing fails here");
            for reader in 0..4 {
                assert_eq!(
                    cluster
                        .values(reader, &key)
                        .await
                        .expect("nothing fails here"),
                    ["value"],
                    "{at} {reader}"
                );
            }
        }
    });
}

#[test]
fn a_write_and_its_read_do_not_miss_a_replica_that_is_away() {
    with_cluster(async |cluster| {
        cluster
            .write(0, "key", Context::empty(), "first")
            .await
            .expect("nothing fails here");
        cluster.sever(1);
        let context = cluster
            .item(3, "key")
            .await
            .expect("nothing fails here")
            .token_context();
        cluster
            .write(3, "key", context, "second")
            .await
            .expect("nothing fails here");
        for reader in [0, 2, 3] {
            assert_eq!(
                cluster
                    .values(reader, "key")
                    .await
                    .expect("nothing fails here"),
                ["second"]
            );
        }
        cluster.reconnect(1);
        assert_eq!(
            cluster.values(1, "key").await.expect("nothing fails here"),
            ["second"]
        );
    });
}

#[test]
fn a_cut_off_node_does_not_acknowledge_and_says_what_may_have_happened() {
    with_cluster(async |cluster| {
        cluster.sever(3);
        let result = cluster.write(3, "key", Context::empty(), "value").await;
        assert_eq!(result, Err(WriteError::NoCoordinator));
        cluster.sever(2);
        let result = cluster.write(2, "key", Context::empty(), "value").await;
        assert!(
            result.is_err_and(|error| error.is_certainly_not_stored()),
            "it is refused before it is stored"
        );
    });
}

#[test]
fn a_coordinator_that_falls_silent_leaves_an_unknown_outcome() {
    with_cluster(async |cluster| {
        let nodes = &cluster.nodes;
        let coordinate = cluster.write(3, "key", Context::empty(), "value");
        // Whichever replica is asked, its answer is lost with the link.
        for replica in &nodes[..3] {
            cluster.network.lose(replica.id, nodes[3].id);
        }
        let sever = async {
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            cluster.sever(3);
        };
        let (result, ()) = tokio::join!(coordinate, sever);
        assert_eq!(result, Err(WriteError::Unknown(UnknownCause::Remote)));
        cluster.reconnect(3);
        assert_eq!(
            cluster.values(3, "key").await.expect("nothing fails here"),
            ["value"],
            "once, not once for each replica"
        );
    });
}

/// One new item for each of many partitions.
fn batch(value: &str) -> Vec<BatchPart> {
    let part = |number| {
        let partition = partition(&format!("p{number}"));
        let sort_key = SortKey::new("key").expect("nothing fails here");
        let value = Value::Bytes(value.as_bytes().to_vec().into());
        let shard = partition.shard();
        let write = ItemWrite {
            partition,
            sort_key,
            context: Context::empty(),
            value,
        };
        BatchPart {
            shard,
            writes: Arc::new(vec![write]),
        }
    };
    (0..PARTITIONS).map(part).collect()
}

const PARTITIONS: usize = 60;

async fn write_all(cluster: &Cluster, at: usize, value: &str) {
    let replicas = &cluster.nodes[at].replicas;
    replicas
        .check_all(&cluster.layout, &batch(value))
        .await
        .expect("nothing speaks against it");
    let results = replicas
        .write_all(&cluster.layout, batch(value), false)
        .await;
    assert_eq!(results, vec![Ok(vec![]); PARTITIONS], "through {at}");
}

#[test]
fn a_part_of_a_batch_whose_outcome_is_unknown_is_not_written_again() {
    with_cluster(async |cluster| {
        let coordinator = &cluster.nodes[0];
        for peer in &cluster.nodes[1..3] {
            cluster.network.lose(peer.id, coordinator.id);
        }
        let mut parts = batch("value");
        parts.truncate(1);

        let written = coordinator
            .replicas
            .write_all(&cluster.layout, parts, false);
        let results = written.await;
        assert!(
            matches!(results[..], [Err(WriteError::Unknown(_))]),
            "{results:?}"
        );
        assert_eq!(cluster.held_of(0, "p0", "key").siblings().count(), 1);
    });
}

/// Five nodes: each holds some shards of a batch, and others are written elsewhere.
#[test]
fn a_batch_over_many_shards_is_stored_through_every_node_also_while_one_is_away() {
    with_nodes(5, 5, async |cluster| {
        for at in 0..5 {
            if at == 3 {
                cluster.sever(4);
            }
            if at == 4 {
                cluster.reconnect(4);
            }
            write_all(&cluster, at, &at.to_string()).await;
        }
        for number in 0..PARTITIONS {
            let item = cluster
                .item_of(0, &format!("p{number}"), "key")
                .await
                .expect("nothing fails here");
            assert_eq!(texts(&item), ["0", "1", "2", "3", "4"], "p{number}");
        }
    });
}

#[test]
fn of_merges_that_share_a_message_those_of_shards_that_are_elsewhere_are_refused_alone() {
    with_cluster(async |cluster| {
        let node = &cluster.nodes[0];
        let names = ["a", "b", "c"];
        let elsewhere = partition("b").shard();
        let body: Vec<u8> = names
            .iter()
            .flat_map(|name| {
                let sort_key = SortKey::new("key").expect("nothing fails here");
                let state =
                    ItemState::new(partition(name), sort_key, Item::empty().encode().into());
                let states = States::new(Context::empty(), state.into_iter().collect());
                MergeRequest::encode(partition(name).shard(), &states)
            })
            .collect();
        let server = MergeServer::new(
            node.shards.clone(),
            Arc::new(move |shard| shard != elsewhere),
        );
        let answer = server
            .serve(cluster.nodes[1].id, body.into())
            .await
            .expect("it is well-formed");
        let refused = MergeAnswer::Refused(WriteError::NotHere);
        let expected = vec![MergeAnswer::Stored, refused, MergeAnswer::Stored];
        let decoded = MergeAnswer::decode_all(&answer, names.len());
        assert_eq!(decoded.map(|(_, answers)| answers), Ok(expected));
    });
}

#[test]
fn values_that_a_merge_omits_are_not_taken_from_another_proposal() {
    with_cluster(async |cluster| {
        let node = &cluster.nodes[0];
        let shard = partition("pk").shard();
        cluster.leave_open(0, "key").await;
        let register = node.shards.register(shard);
        let states = register.open.expect("it was left open").states;

        let mut id = register.accepted;
        id.time += 1;
        let chosen = MergedProposal {
            id,
            is_omitted: true,
        };
        let body = MergeRequest::encode_short(shard, &states, None, Some((chosen, &states)));
        let server = MergeServer::new(node.shards.clone(), Arc::new(|_| true));
        let answer = server.serve(cluster.nodes[1].id, body.into()).await;
        let decoded = MergeAnswer::decode_all(&answer.expect("it is well-formed"), 1);
        assert_eq!(
            decoded.map(|(_, answers)| answers),
            Ok(vec![MergeAnswer::OtherProposal])
        );
    });
}

/// Node 1 takes over the only copy from node 0. The slow one is the coordinator, or the new replica.
#[test]
fn a_write_waits_for_a_node_that_learns_of_a_layout_version_late() {
    for (quick, slow) in [(1, 0), (0, 1)] {
        with_nodes(1, 2, async |mut cluster| {
            let swapped = [(0, 1), (1, 0)].map(|(from, to): (usize, usize)| {
                let role = &cluster.layout.version().roles[&cluster.nodes[from].id];
                (cluster.nodes[to].id, StagedRole::Assign(role.clone()))
            });
            let stage = Command::StageLayout {
                roles: swapped.into(),
                parameters: None,
            };
            let control = cluster.nodes[quick].control.clone();
            assert_eq!(control.change(stage).await, Ok(()));

            cluster.nodes[slow]
                .disk
                .set_flush(Duration::from_millis(300));
            let write = async {
                let version = |at: usize| cluster.nodes[at].replicas.layout().version().number;
                until(|| version(quick) == 2).await;
                assert_eq!(version(slow), 1);
                cluster.layout = cluster.nodes[quick].replicas.layout();
                cluster.write(quick, "key", Context::empty(), "value").await
            };
            let apply = control.change(Command::ApplyLayout { version: 2 });
            let (applied, written) = tokio::join!(apply, write);
            assert_eq!((applied.err(), written.err()), (None, None));
            assert_eq!(cluster.held(1, "key"), ["value"]);
        });
    }
}

/// The end of a round of anti-entropy that has brought everything that `clock` covers.
pub(crate) fn round_with(peer: NodeId, clock: Context) -> RepairEnd {
    RepairEnd {
        began: Moment(1),
        side: PeerSide {
            peer,
            writer: WriterId(0),
            committed: 0,
            is_in_sync: true,
            finished: 0,
        },
        register: Default::default(),
        others: [peer].into(),
        in_progress: [].into(),
        is_answer: false,
        clock,
    }
}

#[test]
fn replicas_acknowledge_writes_whichever_writers_each_has_closed() {
    with_cluster(async |cluster| {
        let shard = partition("pk").shard();
        // Only node 1 can make the quorum.
        cluster.sever(2);
        for (at, closed) in [(0, 1..100), (1, 1..100), (1, 100..110), (0, 105..120)] {
            let node = &cluster.nodes[at];
            let pairs = closed
                .clone()
                .map(|writer| (WriterId(writer), CLOSED))
                .collect();
            let end = round_with(
                cluster.nodes[2].id,
                Context::from_ascending(pairs).expect("they ascend"),
            );
            node.shards
                .repair_is_stored(shard, end)
                .await
                .expect("the shard runs");
            for write in 0..3 {
                let key = format!("{at} {closed:?} {write}");
                cluster
                    .write(0, &key, Context::empty(), "value")
                    .await
                    .expect("node 1 stores it");
            }
            assert_eq!(
                node.shards.clock(shard).time_of(WriterId(closed.start)),
                CLOSED
            );
        }
    });
}

/// Writes through node `at`, and returns the context of the answer's token.
async fn save(cluster: &Cluster, at: usize, context: Context, text: String) -> Context {
    let partition = partition("pk");
    let shard = partition.shard();
    let sort_key = SortKey::new("note").expect("it is short");
    let write = ItemWrite {
        partition,
        sort_key,
        context,
        value: Value::Bytes(text.into_bytes().into()),
    };
    let item_versions = cluster.nodes[at]
        .replicas
        .write(&cluster.layout, shard, Arc::new(vec![write]))
        .await;
    item_versions.expect("a quorum stores it").remove(0).context
}

/// Nodes 1 and 2 have no link, so each coordinates saves whose predecessor it has not received, and
/// holds values that are overwritten.
#[test]
fn devices_that_save_with_their_own_last_tokens_leave_one_value_each_whichever_node_coordinates() {
    with_paused_time(async {
        let limits = ShardLimits {
            concurrent_values_max: 5,
            ..ShardLimits::default()
        };
        let cluster = Cluster::start_with_limits(3, 3, limits).await;
        cluster
            .network
            .sever(cluster.nodes[1].id, cluster.nodes[2].id);
        save(&cluster, 1, Context::empty(), "other".to_owned()).await;
        let mut ann = Context::empty();
        let mut bob = Context::empty();
        for turn in 0..40 {
            ann = save(&cluster, 1 + turn % 2, ann, format!("ann {turn}")).await;
            bob = save(&cluster, 1 + turn / 3 % 2, bob, format!("bob {turn}")).await;
            assert_eq!(
                cluster.held(0, "note"),
                [&format!("ann {turn}"), &format!("bob {turn}"), "other"]
            );
        }
        for at in 0..3 {
            assert_eq!(
                cluster.values(at, "note").await.expect("a quorum"),
                ["ann 39", "bob 39", "other"]
            );
        }
    });
}
