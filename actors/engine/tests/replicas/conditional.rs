//! Tests of conditional writes on real engines: routing to the leader, groups of requests, and
//! proposals that stay open.

use futures_util::future::{join, join_all};
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::ids::{ShardIndex, SortKey, WriterId};
use troupe_base::limits::{PROPOSAL_BYTES_MAX, PROPOSAL_KEPT_BYTES_MAX, REGISTER_TIMEOUT_S};
use troupe_base::request_context::for_tenant;
use troupe_base::tenant::Tenant;
use troupe_causality::{Context, Dot, Item, Value};
use troupe_in_memory_cluster::{Cluster, TIME_LIMIT, partition, with_cluster, with_nodes};
use troupe_quorum::message::Message;
use troupe_quorum::message::transaction::{
    ItemAction, ItemOperation, RequestResult, Transaction, TransactionBody,
};
use troupe_shard::{
    Condition, ItemState, Lineage, Proposal, ProposalId, RegisterBallot, RegisterReply,
    RegisterRequest, States, WriteError,
};
use troupe_store::CommitError;
use troupe_transport::{Link, Refusal, Subsystem, Transport};

fn shard() -> ShardIndex {
    partition("pk").shard()
}

fn sort_key(key: &str) -> SortKey {
    SortKey::new(key).expect("it is short")
}

pub(crate) fn operation(key: &str, action: Option<ItemAction>) -> ItemOperation {
    ItemOperation {
        sort_key: sort_key(key),
        condition: None,
        wants_values: false,
        action,
    }
}

pub(crate) fn write_if(key: &str, condition: Condition, value: &str) -> ItemOperation {
    let set = ItemAction::Set(Value::Bytes(value.as_bytes().to_vec().into()));
    ItemOperation {
        condition: Some(condition),
        ..operation(key, Some(set))
    }
}

pub(crate) fn transaction(body: TransactionBody) -> Transaction {
    Transaction {
        partition: partition("pk"),
        once: None,
        body,
        answer_bytes_max: 1 << 16,
        quota: None,
    }
}

/// The leaders of the shard under test, and their proposals.
pub(crate) trait Leading {
    async fn decide(&self, at: usize, operations: Vec<ItemOperation>) -> RequestResult;

    /// The replicas in the order in which they lead.
    fn leaders(&self) -> Vec<usize>;

    /// Has a replica accept the creation of `key`, as if the leader had failed after that.
    async fn leave_open(&self, at: usize, key: &str);

    async fn await_no_open_proposal(&self);
}

impl Leading for Cluster {
    async fn decide(&self, at: usize, operations: Vec<ItemOperation>) -> RequestResult {
        self.nodes[at]
            .replicas
            .transact(Arc::new(transaction(TransactionBody::Operations(
                operations,
            ))))
            .await
    }

    fn leaders(&self) -> Vec<usize> {
        let at = |id| {
            self.nodes
                .iter()
                .position(|node| node.id == id)
                .expect("a node of this cluster")
        };
        self.layout.leaders(shard()).map(at).collect()
    }

    async fn leave_open(&self, at: usize, key: &str) {
        let ballot = RegisterBallot {
            round: 7,
            leader: 7,
        };
        let mut item = Item::empty();
        item.write(
            Dot {
                writer: WriterId::REGISTER,
                time: 5,
            },
            &Context::empty(),
            Value::Bytes(b"open"[..].into()),
        );
        let state = ItemState::new(partition("pk"), sort_key(key), item.encode().into());
        let states = Arc::new(States::new(Context::empty(), state.into_iter().collect()));
        let proposal = Proposal {
            origin: ballot,
            previous: 0,
            states,
        };
        let accept = RegisterRequest::Accept {
            id: ProposalId { ballot, time: 5 },
            proposal,
            lineage: Lineage::default().followed_by(ProposalId { ballot, time: 5 }),
        };
        let reply = self.nodes[at]
            .shards
            .ask_register(shard(), accept, false)
            .await;
        assert_eq!(reply, Ok(RegisterReply::Accepted { is_in_sync: true }));
    }

    async fn await_no_open_proposal(&self) {
        let is_open = || {
            self.nodes
                .iter()
                .any(|node| node.shards.register(shard()).open.is_some())
        };
        let closed = async {
            while is_open() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(TIME_LIMIT, closed)
            .await
            .expect("every proposal is finished");
    }
}

#[test]
fn one_of_many_racers_through_all_nodes_creates_the_item_and_the_others_learn_its_tag() {
    with_cluster(async |cluster| {
        let race = |racer: usize| {
            cluster.decide(
                racer % 4,
                vec![write_if("key", Condition::Absent, &racer.to_string())],
            )
        };
        let outcomes = join_all((0..40).map(race)).await;
        let winners: Vec<usize> = (0..40).filter(|racer| outcomes[*racer].is_ok()).collect();
        let [winner] = winners[..] else {
            panic!("{outcomes:?}")
        };
        let item = cluster.item(3, "key").await.expect("a quorum is up");
        assert_eq!(
            cluster.values(3, "key").await.expect("a quorum is up"),
            [winner.to_string()]
        );
        for result in outcomes {
            match result {
                Ok(results) => assert_eq!(results[0].item_version.etag, item.etag()),
                Err(WriteError::ConditionFailed(failed)) => assert_eq!(failed[0].etag, item.etag()),
                Err(error) => panic!("{error}"),
            }
        }
    });
}

#[test]
fn every_increment_is_counted_while_each_replica_in_turn_is_away() {
    with_cluster(async |cluster| {
        let increment = async |at: usize| loop {
            let item = cluster.item(at, "count").await.expect("a quorum is up");
            let count = troupe_in_memory_cluster::texts(&item)
                .first()
                .map_or(0, |text| text.parse().expect("a number"));
            let write = write_if(
                "count",
                Condition::Matches(item.etag()),
                &(count + 1_u32).to_string(),
            );
            match cluster.decide(at, vec![write]).await {
                Ok(_) => return,
                Err(error) => assert!(matches!(error, WriteError::ConditionFailed(_)), "{error}"),
            }
        };
        for away in 0..3 {
            cluster.sever(away);
            join_all(
                (0..4)
                    .filter(|at| *at != away)
                    .cycle()
                    .take(6)
                    .map(&increment),
            )
            .await;
            cluster.reconnect(away);
        }
        assert_eq!(
            cluster.values(3, "count").await.expect("a quorum is up"),
            ["18"]
        );
    });
}

#[test]
fn a_leader_without_a_majority_refuses_and_nothing_appears_later() {
    with_cluster(async |cluster| {
        let leader = cluster.leaders()[0];
        cluster.sever(leader);
        let result = cluster
            .decide(leader, vec![write_if("key", Condition::Absent, "cut off")])
            .await;
        assert_eq!(result, Err(WriteError::NoCoordinator));
        cluster.reconnect(leader);
        cluster
            .decide(leader, vec![write_if("key", Condition::Absent, "linked")])
            .await
            .expect("it is absent");
    });
}

#[test]
fn a_leader_with_a_full_disk_hands_its_proposal_over_and_then_gives_way() {
    with_cluster(async |cluster| {
        let create = |key| cluster.decide(3, vec![write_if(key, Condition::Absent, key)]);
        create("before").await.expect("it is absent");
        cluster.nodes[cluster.leaders()[0]]
            .store
            .tree()
            .fail(Some(CommitError::DiskFull));
        for key in ["first", "second", "third"] {
            create(key).await.expect("the next replica leads");
            assert_eq!(cluster.values(3, key).await.expect("a quorum is up"), [key]);
        }
    });
}

#[test]
fn a_replica_that_falls_silent_after_its_promise_is_not_waited_for() {
    with_cluster(async |cluster| {
        let [leader, second, third] = cluster.leaders()[..] else {
            panic!("three replicas")
        };
        let leader_id = cluster.nodes[leader].id;
        let peers = [second, third].map(|at| &cluster.nodes[at]);
        peers.iter().for_each(|peer| {
            cluster
                .network
                .delay(peer.id, leader_id, Duration::from_millis(3));
        });
        let silence = async {
            loop {
                match peers
                    .iter()
                    .find(|peer| peer.shards.register(shard()).promised.leader != 0)
                {
                    Some(peer) => return cluster.network.lose(leader_id, peer.id),
                    None => tokio::time::sleep(Duration::from_millis(1)).await,
                }
            }
        };
        let create = cluster.decide(leader, vec![write_if("key", Condition::Absent, "value")]);
        let create = tokio::time::timeout(Duration::from_secs(REGISTER_TIMEOUT_S / 2), create);
        let (created, ()) = join(create, silence).await;
        created
            .expect("the other replica is asked")
            .expect("it is absent");
    });
}

#[test]
fn a_batch_sees_a_value_that_its_leader_lacks_and_stores_nothing_but_that_value() {
    with_cluster(async |cluster| {
        let [leader, replica, away] = cluster.leaders()[..] else {
            panic!("three replicas")
        };
        cluster
            .write_only_at(replica, "b", Context::empty(), "plain")
            .await;
        cluster.sever(away);
        let batch = ["a", "b"]
            .map(|key| write_if(key, Condition::Absent, "batch"))
            .to_vec();
        let Err(WriteError::ConditionFailed(failed)) = cluster.decide(3, batch).await else {
            panic!()
        };
        assert_eq!(
            failed
                .iter()
                .map(|failed| failed.sort_key.as_str())
                .collect::<Vec<_>>(),
            ["b"]
        );
        assert_eq!(cluster.held(leader, "b"), ["plain"]);
        assert!(
            cluster
                .values(3, "a")
                .await
                .expect("a quorum is up")
                .is_empty()
        );
    });
}

#[test]
fn a_proposal_that_a_failed_leader_left_open_is_finished_without_another_request() {
    with_cluster(async |cluster| {
        cluster.leave_open(cluster.leaders()[0], "key").await;
        cluster.await_no_open_proposal().await;
        assert_eq!(
            cluster.values(3, "key").await.expect("a quorum is up"),
            ["open"]
        );
    });
}

#[test]
fn a_node_that_is_no_replica_cannot_have_a_proposal_resolved() {
    with_cluster(async |cluster| {
        let converge = Message::Resolve {
            version: 1,
            shard: shard(),
            register: Box::default(),
        }
        .encode();
        let ask = |from: usize| {
            let peers = cluster.network.node(cluster.nodes[from].id);
            let to = cluster.nodes[0].id;
            peers.request(
                to,
                Link::Request,
                Subsystem::Replication,
                converge.clone().into(),
                TIME_LIMIT,
            )
        };
        ask(1).await.expect("a replica may ask");
        assert_eq!(ask(3).await, Err(Refusal::NotServed.into()));
    });
}

#[test]
fn a_sole_replica_finishes_an_open_proposal_before_it_decides_by_itself() {
    with_nodes(1, 1, async |cluster| {
        cluster.leave_open(0, "key").await;
        let result = cluster
            .decide(0, vec![write_if("key", Condition::Absent, "late")])
            .await;
        assert!(
            matches!(result, Err(WriteError::ConditionFailed(_))),
            "{result:?}"
        );
        assert_eq!(cluster.held(0, "key"), ["open"]);
        assert_eq!(cluster.nodes[0].shards.register(shard()).open, None);
    });
}

#[test]
fn a_large_proposal_is_not_kept_and_one_beyond_the_limit_is_refused() {
    with_cluster(async |cluster| {
        let large = "x".repeat(2 * PROPOSAL_KEPT_BYTES_MAX);
        cluster
            .decide(3, vec![write_if("large", Condition::Absent, &large)])
            .await
            .expect("it is absent");
        // The leader takes this request only after it has removed the large proposal.
        cluster
            .decide(3, vec![write_if("large", Condition::Absent, "")])
            .await
            .expect_err("it exists");
        assert_eq!(
            cluster.nodes[cluster.leaders()[0]]
                .shards
                .register(shard())
                .open,
            None
        );

        let half = "x".repeat(PROPOSAL_BYTES_MAX / 2 + 1);
        let batch = ["a", "b"]
            .map(|key| write_if(key, Condition::Absent, &half))
            .to_vec();
        assert_eq!(
            cluster.decide(3, batch).await,
            Err(WriteError::BatchTooLarge {
                bytes_max: PROPOSAL_BYTES_MAX
            })
        );
    });
}

/// Regression: a small write waited for every large transaction that had reached the leader before
/// it.
#[test]
fn a_user_passes_the_failing_conditions_of_another_also_through_a_node_that_does_not_lead() {
    with_cluster(async |cluster| {
        let at = cluster.leaders()[1];
        let answered = RefCell::new(Vec::new());
        let send = async |(user, items): (&'static str, usize)| {
            let writes = (0..items)
                .map(|n| write_if(&n.to_string(), Condition::Exists, "v"))
                .collect();
            let tenant = Tenant::of_key([1; 12]).user("app", user);
            let result = for_tenant(Some(tenant), cluster.decide(at, writes)).await;
            assert!(
                matches!(result, Err(WriteError::ConditionFailed(_))),
                "{result:?}"
            );
            answered.borrow_mut().push(user);
        };
        join_all(
            std::iter::repeat_n(("eve", 600), 6)
                .chain([("ann", 1)])
                .map(send),
        )
        .await;
        assert!(answered.borrow()[..2].contains(&"ann"), "{answered:?}");
    });
}
