//! Tests of K2V calls on in-memory nodes. A test can suspend a call between two of its steps, and
//! the clock is virtual.

use super::item_version::TOKEN_HEADER;
use super::quotas::{LimitedCaller, end_reservation, reserve};
use super::request::parse;
use super::{
    Admitted, CallResult, Service, delete_batch, insert_batch, pipeline, poll_range, read_batch,
    revoke, serve, take, transact, watch,
};
use crate::budget::Budgets;
use crate::call::Access;
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::item_limits;
use crate::http::limits::*;
use crate::http::query::Query;
use crate::http::requester::Requester;
use crate::http::route::{Target, route};
use crate::http::sigv4::{Authenticated, PayloadCheck};
use crate::http::words::is_word;
use crate::metrics::Top;
use actix::Arbiter;
use actix_web::HttpResponse;
use actix_web::body::{BoxBody, MessageBody, to_bytes};
use actix_web::http::Method;
use actix_web::test::TestRequest;
use bytes::Bytes;
use futures_util::future::{BoxFuture, LocalBoxFuture, join, poll_immediate};
use serde::Deserialize;
use serde_json::{Value, json};
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use troupe_base::clock::{simulate_clocks, wall_now};
use troupe_base::cluster_time::ClusterClock;
use troupe_base::format::SUPPORTED;
use troupe_base::ids::{BucketId, NodeId, Partition, PartitionKey, SortKey};
use troupe_base::job::Stop;
use troupe_base::limits::{PAGE_ITEMS_MAX, VALUE_BYTES_MAX_DEFAULT, *};
use troupe_causality::Context;
use troupe_control::layout::{Incarnation, LayoutParameters, NodeRole, StagedRole};
use troupe_control::{Command, Control, ControlOptions, KeyId};
use troupe_data_plane::Replicas;
use troupe_data_plane::quota::WriteDemand;
use troupe_quorum::message::encode;
use troupe_quorum::message::transaction::{OperationResult, RequestResult};
use troupe_shard::{
    BatchPart, ItemWrite, MergeServer, ShardLimits, ShardParts, Shards, UnknownCause, WriteError,
};
use troupe_store::Epoch;
use troupe_store::committer::CommitterHandle;
use troupe_store::committer::actor::CommitterActor;
use troupe_test_fakes::layouts::held_by;
use troupe_test_fakes::network::MemoryNetwork;
use troupe_test_fakes::no_peers::NoPeers;
use troupe_test_fakes::store::memory_store;
use troupe_transport::{PeerService, Peers, Refusal, Services, Subsystem};

pub(crate) const NODE: NodeId = NodeId([1; 32]);

/// The key of the call under test, which the test may revoke.
pub(crate) const CALLER: KeyId = KeyId::from_random([1; 12]);

/// The key that prepares and inspects the bucket.
pub(crate) const OWNER: KeyId = KeyId::from_random([2; 12]);

pub(crate) const MINUTE: Duration = Duration::from_secs(60);

const ROUND_TRIP: Duration = Duration::from_millis(100);

type Answer = LocalBoxFuture<'static, Result<HttpResponse, ApiError>>;

/// A node with the bucket `app`, whose partition `p` has items.
pub(crate) struct Scene {
    pub(crate) service: Service,
}

impl Scene {
    pub(crate) async fn with_items(count: usize) -> Scene {
        let peers = NoPeers::peers();
        let (shards, committer) = start_shards(NODE, &peers);
        let control = provisioned_control(committer).await;
        let source = control.clone();
        let (replicas, _) = Replicas::new(
            NODE,
            shards,
            peers,
            Arc::new(move || source.snapshot().layout.clone()),
            Arc::new(|| SUPPORTED.newest),
        );
        let stopping = Stop::default();
        let Budgets { requests, answers } = Budgets::default();
        let value_bytes_max = VALUE_BYTES_MAX_DEFAULT;
        let service = Service {
            replicas,
            value_bytes_max,
            control,
            stopping,
            answers,
            requests,
        };
        let scene = Scene { service };
        let items = (0..count)
            .map(|at| json!({ "pk": "p", "sk": at.to_string(), "v": "" }))
            .collect();
        scene
            .admit(OWNER, "/app", &Value::Array(items))
            .await
            .await
            .unwrap();
        scene
    }

    /// Three nodes that hold every shard, [`ROUND_TRIP`] apart. They share one control plane.
    pub(crate) async fn three_sites() -> ([Scene; 3], MemoryNetwork) {
        tokio::time::pause();
        simulate_clocks(wall_now());
        let service = Scene::with_items(0).await.service;
        let network = MemoryNetwork::new();
        let nodes = [1, 2, 3].map(|number| NodeId([number; 32]));
        let layout = held_by(&nodes);
        let start = |node| {
            nodes
                .iter()
                .for_each(|other| network.delay(node, *other, ROUND_TRIP / 2));
            let peers: Peers = network.node(node);
            let (shards, _) = start_shards(node, &peers);
            // An engine begins a timeline, and its control plane makes the first commit.
            let store = shards.store();
            store
                .timelines()
                .begin(troupe_causality::Timeline::new(node.0[0].into()));
            store.commit(&mut std::iter::empty()).unwrap();

            let merges = MergeServer::new(shards.clone(), Arc::new(|_| true));
            let layout = layout.clone();
            let (replicas, reads) = Replicas::new(
                node,
                shards,
                peers,
                Arc::new(move || layout.clone()),
                Arc::new(|| SUPPORTED.newest),
            );
            let services = Services::default().with(Subsystem::Merge, Arc::new(merges));
            network.start(
                node,
                1,
                services.with(Subsystem::Replication, Arc::new(reads)),
            );
            Scene {
                service: Service {
                    replicas,
                    ..service.clone()
                },
            }
        };
        (nodes.map(start), network)
    }

    /// A node without shards, whose only peer answers every transaction with `results`.
    pub(crate) async fn with_leader_that_answers(results: Vec<OperationResult>) -> Scene {
        let service = Scene::with_items(0).await.service;
        let network = MemoryNetwork::new();
        let leader = NodeId([2; 32]);
        let answer = FixedAnswer(encode(&RequestResult::Ok(results)).into());
        let services = Services::default().with(Subsystem::Replication, Arc::new(answer));
        network.start(leader, 1, services);
        network.start(NODE, 1, Services::default());

        let peers: Peers = network.node(NODE);
        let (shards, _) = start_shards(NODE, &peers);
        let layout = held_by(&[leader]);
        let (replicas, _) = Replicas::new(
            NODE,
            shards,
            peers,
            Arc::new(move || layout.clone()),
            Arc::new(|| SUPPORTED.newest),
        );
        Scene {
            service: Service {
                replicas,
                ..service
            },
        }
    }

    /// Writes `items` values of `bytes` each into a partition, under the sort keys 0, 1, and so on.
    pub(crate) async fn fill(&self, partition: &str, items: usize, bytes: usize) {
        let partition = Partition::new(BucketId([1; 32]), PartitionKey::new(partition).unwrap());
        let write = |at: usize| ItemWrite {
            partition: partition.clone(),
            sort_key: SortKey::new(&at.to_string()).unwrap(),
            context: Context::empty(),
            value: troupe_causality::Value::Bytes(vec![0; bytes].into()),
        };
        let part = BatchPart {
            shard: partition.shard(),
            writes: Arc::new((0..items).map(write).collect()),
        };
        let replicas = &self.service.replicas;
        replicas
            .write_all(&replicas.layout(), vec![part], false)
            .await
            .remove(0)
            .unwrap();
    }

    /// The answer to a POST, and the round trips that it took.
    async fn timed(&self, uri: &str, body: &Value) -> (Value, f64) {
        let began = Instant::now();
        let answer = self.admit(OWNER, uri, body).await.await.unwrap();
        let answer = to_bytes(answer.into_body()).await.unwrap();
        (
            serde_json::from_slice(&answer).unwrap(),
            round_trips_since(began),
        )
    }

    /// Admits a POST. The call goes on only while its answer is polled.
    async fn admit(&self, key: KeyId, uri: &str, body: &Value) -> Answer {
        self.admit_as(Method::POST, key, uri, body).await
    }

    async fn admit_as(&self, method: Method, key: KeyId, uri: &str, body: &Value) -> Answer {
        let head = TestRequest::default()
            .method(method.clone())
            .uri(uri)
            .to_http_request();
        let target = Target::parse(head.path()).unwrap();
        let query = Query::parse(head.query_string()).unwrap();
        let call = route(method.as_str(), &target, &query).unwrap();
        let control = self.service.control.snapshot();
        let admitted = Admitted {
            call,
            grant: self.grant(key, call.access()),
            target,
            query,
            method: head.method().as_str(),
            headers: head.headers(),
            body: &body.to_string().into(),
            is_body_open: false,
            is_entry: false,
            control: &control,
            region: "garage",
            top: &Top::default(),
            rates: &Arc::new(crate::rate::RateLimiter::new()),
            rewrites: None,
            first_partition: &OnceCell::new(),
        };
        match serve(&self.service, &admitted).await.unwrap() {
            CallResult::Now(response) => Box::pin(std::future::ready(Ok(response))),
            CallResult::Later(answer) | CallResult::Revised { answer, .. } => answer,
        }
    }

    pub(crate) fn grant(&self, key: KeyId, access: Access) -> Grant {
        let control = self.service.control.snapshot();
        let signed = Authenticated {
            key,
            session_token: None,
            url_expires_s: None,
            payload: PayloadCheck::Unsigned,
        };
        let requester = Requester::new(&signed, &control).unwrap();
        Grant::new(&control, &requester, "app", access).unwrap()
    }

    /// Gives [`CALLER`] a quota.
    async fn limit_stored_bytes(&self, bytes: u64) {
        let limits = troupe_control::LimitChanges {
            stored_bytes: Some(bytes.try_into().ok()),
            ..Default::default()
        };
        let limit = Command::UpdateKey {
            id: CALLER,
            name: None,
            expires_ms: None,
            may_create_buckets: None,
            limits,
        };
        self.service.control.change(limit).await.unwrap();
    }

    pub(crate) async fn revoke(&self) {
        self.service
            .control
            .change(Command::DeleteKey { id: CALLER })
            .await
            .unwrap();
    }

    pub(crate) async fn items(&self) -> usize {
        let answer = self
            .admit(OWNER, "/app?search", &json!([{ "partitionKey": "p" }]))
            .await
            .await
            .unwrap();
        let pages: Value =
            serde_json::from_slice(&to_bytes(answer.into_body()).await.unwrap()).unwrap();
        pages[0]["items"].as_array().unwrap().len()
    }

    /// Opens a watch, and returns it with its events up to `ready`.
    async fn watch(&self, query: &Value) -> (BoxBody, String) {
        let mut stream = self
            .admit(CALLER, "/app?watch", query)
            .await
            .await
            .unwrap()
            .into_body();
        let mut events = String::new();
        while !events.contains("event: ready") {
            events += &next_chunk(&mut stream).await.1;
        }
        (stream, events)
    }
}

/// A peer that gives one answer to all requests.
struct FixedAnswer(Bytes);

impl PeerService for FixedAnswer {
    fn serve(&self, _: NodeId, _: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        Box::pin(std::future::ready(Ok(self.0.clone())))
    }

    fn on_tell(&self, _: NodeId, _: Bytes) {}

    fn link(&self, _: NodeId, _: bool) {}
}

pub(crate) fn start_shards(node: NodeId, peers: &Peers) -> (Shards, CommitterHandle) {
    let store = Arc::new(memory_store(Epoch(node.0[0].into())));
    let arbiter = Arbiter::current();
    let committer = CommitterActor::start_on(
        &arbiter,
        store.clone(),
        Box::new(|reason| panic!("{reason}")),
    );
    let committer = CommitterHandle::new(committer.recipient());
    let parts = ShardParts {
        node,
        peers: Arc::clone(peers),
        clock: ClusterClock::start(),
        limits: ShardLimits::default(),
        store,
        committer: committer.clone(),
        threads: vec![arbiter],
        may_vote: Arc::new(|_| true),
        may_read: Arc::new(|_| true),
        quotas: Arc::new(|_| None),
    };
    (Shards::start(parts, &mut rand::rng()).unwrap(), committer)
}

/// In whole halves: a timer of the virtual clock is up to a millisecond late.
pub(crate) fn round_trips_since(began: Instant) -> f64 {
    began.elapsed().div_duration_f64(ROUND_TRIP / 2).floor() / 2.0
}

async fn provisioned_control(committer: CommitterHandle) -> Control {
    let options = ControlOptions {
        node: NODE,
        first_parameters: LayoutParameters::replicated(1),
        token_key: [7; 32],
        incarnation: Incarnation(1),
        has_peers: false,
        node_key: [1; 32],
    };
    let control = Control::start(&[], committer, NoPeers::peers(), Box::new(|_| ()), options)
        .await
        .unwrap();
    let role = NodeRole {
        zone: "here".to_owned(),
        capacity_bytes: Some(1_000_000),
        tags: Vec::new(),
    };
    let provision = |id| Command::Provision {
        bucket: Some(("app".parse().unwrap(), BucketId([1; 32]))),
        key: Some((id, "5e".repeat(32).parse().unwrap(), "key".parse().unwrap())),
    };
    for command in [
        Command::StageLayout {
            roles: vec![(NODE, StagedRole::Assign(role))],
            parameters: None,
        },
        Command::ApplyLayout { version: 1 },
        provision(CALLER),
        provision(OWNER),
    ] {
        control.change(command).await.unwrap();
    }
    control
}

/// The seconds of silence, and the text that ends it.
pub(crate) async fn next_chunk(stream: &mut BoxBody) -> (u64, String) {
    let asked = Instant::now();
    let chunk = std::future::poll_fn(|context| Pin::new(&mut *stream).poll_next(context));
    let chunk = timeout(60 * MINUTE, chunk)
        .await
        .expect("the stream is silent");
    (
        asked.elapsed().as_secs(),
        String::from_utf8(chunk.unwrap().unwrap().to_vec()).unwrap(),
    )
}

#[actix_rt::test]
async fn a_deletion_whose_key_is_revoked_after_its_admission_deletes_nothing() {
    tokio::time::pause();
    let scene = Scene::with_items(1).await;
    let take = scene.admit(CALLER, "/app/p?take", &json!({})).await;
    let delete_batch = scene
        .admit(CALLER, "/app?delete", &json!([{ "partitionKey": "p" }]))
        .await;
    scene.revoke().await;
    for answer in [take, delete_batch] {
        assert_eq!(answer.await.unwrap_err().code(), "AccessDenied");
    }
    assert_eq!(scene.items().await, 1);
}

#[actix_rt::test]
async fn sign_outs_change_nothing_in_the_control_plane_and_fill_no_more_than_their_allowance() {
    tokio::time::pause();
    let scene = Scene::with_items(1).await;
    scene.limit_stored_bytes(1024).await;
    // A new cluster activates the newest format version by itself, which is a change too.
    tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    let format = scene.service.control.snapshot().format;
    assert_eq!(format.active, format.target);
    let changes = scene.service.control.changes();
    let sign_out = async |key, user: usize| {
        // Both kinds fill the one allowance.
        let body = if user.is_multiple_of(2) {
            json!({ "prefix": format!("{user:01000}/") })
        } else {
            json!({ "subject": format!("{user:0256}") })
        };
        scene.admit(key, "/app?revoke", &body).await.await
    };
    let mut users = 0;
    let refusal = loop {
        match sign_out(CALLER, users).await {
            Ok(_) => users += 1,
            Err(error) => break error,
        }
        assert!(users < 1500, "a megabyte holds fewer");
    };
    assert!(
        users > 600 && refusal.code() == "QuotaExceeded",
        "{users}: {refusal}"
    );
    for user in [0, 1] {
        let again = sign_out(CALLER, user).await;
        again.expect("a user that has its item can be revoked again");
    }
    sign_out(OWNER, users)
        .await
        .expect("each key has its own allowance");
    assert!(!changes.has_changed().unwrap());
}

#[actix_rt::test]
async fn a_revocation_ends_a_delete_batch_between_two_pages_with_a_503_that_promises_nothing() {
    tokio::time::pause();
    const ITEMS: usize = 4 * PAGE_ITEMS_MAX;
    let one_range = json!([{ "partitionKey": "p" }]);
    let single =
        |at: usize| json!({ "partitionKey": "p", "start": at.to_string(), "singleItem": true });
    for queries in [one_range, (0..4 * SIDE_BY_SIDE_MAX).map(single).collect()] {
        let scene = Scene::with_items(ITEMS).await;
        let mut answer = scene.admit(CALLER, "/app?delete", &queries).await;
        while scene.items().await == ITEMS {
            assert!(
                poll_immediate(&mut answer).await.is_none(),
                "it has more to delete"
            );
            sleep(Duration::from_millis(10)).await;
        }
        scene.revoke().await;
        let left = scene.items().await;
        let response = answer.await.unwrap_err().response("garage", "/app");
        assert_eq!(response.status(), 503);
        assert!(!response.headers().contains_key("x-troupe-applied"));
        assert_eq!(scene.items().await, left);
    }
}

#[actix_rt::test]
async fn a_key_that_is_revoked_during_a_write_learns_its_success_but_no_failed_condition() {
    tokio::time::pause();
    let scene = Scene::with_items(0).await;
    let grant = scene.grant(CALLER, Access::Write);
    let release = |answer| grant.release(&scene.service.control, answer);
    scene.revoke().await;

    assert!(release(Ok(HttpResponse::NoContent().finish())).is_ok());
    let failed = WriteError::ConditionFailed(Vec::new());
    assert_eq!(
        release(Err(failed.into())).unwrap_err().code(),
        "AccessDenied"
    );
}

#[actix_rt::test]
async fn a_write_is_not_acknowledged_if_the_deletion_of_its_bucket_began_meanwhile() {
    tokio::time::pause();
    let scene = Scene::with_items(0).await;
    let control = &scene.service.control;
    let grant = scene.grant(CALLER, Access::Write);
    let id = grant.bucket();
    control.change(Command::CloseBucket { id }).await.unwrap();

    let answer = grant.release(control, Ok(HttpResponse::NoContent().finish()));
    assert!(matches!(answer, Err(ApiError::BucketClosedMeanwhile)));

    let snapshot = control.snapshot();
    let later = |access| Grant::new(&snapshot, grant.requester(), "app", access);
    assert_eq!(later(Access::Write).unwrap_err().code(), "OperationAborted");
    assert!(later(Access::Read).is_ok());
}

#[actix_rt::test]
async fn a_batch_is_not_acknowledged_if_a_backup_may_have_missed_it() {
    let ([site, ..], network) = Scene::three_sites().await;
    let item = |sk| json!({ "pk": "p", "sk": sk, "v": "" });
    let mut answer = site
        .admit(OWNER, "/app", &json!([item("a"), item("b")]))
        .await;

    // The batch has begun, and its write has not left yet.
    assert!(poll_immediate(&mut answer).await.is_none());
    for other in [2, 3] {
        network.sever(NODE, NodeId([other; 32]));
        reconnect(&network, NodeId([other; 32]));
    }
    let error = answer.await.unwrap_err();
    assert!(matches!(error, ApiError::BatchCutOff), "{error}");
}

#[actix_rt::test]
async fn a_transaction_gets_the_stamp_that_it_asks_for() {
    let ([site, ..], _) = Scene::three_sites().await;
    let body = json!({ "ops": [{ "sk": "a", "set": "" }] });
    for (uri, has_stamp) in [
        ("/app/p?transact&stamp=p", true),
        ("/app/p?transact", false),
    ] {
        let answer = site.admit(OWNER, uri, &body).await.await.unwrap();
        assert_eq!(answer.headers().contains_key("x-troupe-stamp"), has_stamp);
    }
}

#[actix_rt::test]
async fn a_watch_that_finds_no_quorum_ends_with_an_error_instead_of_ready() {
    let ([site, ..], network) = Scene::three_sites().await;
    for other in [2, 3] {
        network.sever(NODE, NodeId([other; 32]));
    }

    // An id that this cluster has not issued needs a read before the stream begins.
    for query in [
        json!({ "partitions": ["p"] }),
        json!({}),
        json!({ "partitions": ["p"], "lastEventId": "AAAA" }),
    ] {
        let answer = site.admit(OWNER, "/app?watch", &query).await.await.unwrap();
        let events = timeout(10 * MINUTE, to_bytes(answer.into_body())).await;
        let events = String::from_utf8(events.expect("it ends").unwrap().into()).unwrap();
        assert!(events.contains("ServiceUnavailable"), "{query}: {events}");
        assert!(!events.contains("event: ready"), "{query}: {events}");
    }
}

#[actix_rt::test]
async fn a_write_whose_key_is_revoked_while_it_waits_for_its_quota_stores_nothing() {
    tokio::time::pause();
    let scene = Scene::with_items(0).await;
    scene.limit_stored_bytes(100_000).await;

    let put = scene
        .admit_as(Method::PUT, CALLER, "/app/p?sort_key=a", &json!(1))
        .await;
    scene.revoke().await;
    assert_eq!(put.await.unwrap_err().code(), "AccessDenied");
    assert_eq!(scene.items().await, 0);
}

#[actix_rt::test]
async fn a_failed_write_keeps_its_room_in_a_quota_only_while_it_may_still_be_stored() {
    const BYTES: usize = 60_000;
    tokio::time::pause();
    let write = ItemWrite {
        partition: Partition::new(BucketId([1; 32]), PartitionKey::new("p").unwrap()),
        sort_key: SortKey::new("failed").unwrap(),
        context: Context::empty(),
        value: troupe_causality::Value::Bytes(vec![0; BYTES].into()),
    };
    let unknown = || WriteError::Unknown(UnknownCause::Remote);

    for (failure, may_be_stored) in [
        (ApiError::Write(unknown()), true),
        (ApiError::TransactionUnknown(unknown()), true),
        (ApiError::PartlyWritten, true),
        (ApiError::Write(WriteError::NoCoordinator), false),
        (ApiError::Transaction { rule: "be valid" }, false),
    ] {
        // The quota has room for one such write.
        let scene = Scene::with_items(0).await;
        scene.limit_stored_bytes(100_000).await;
        let caller = LimitedCaller::of(&scene.grant(CALLER, Access::Write), &scene.service.control);
        let demand = || WriteDemand::of_writes([&write]);
        let room = reserve(caller, &scene.service.replicas, demand).await;
        let failure = end_reservation::<()>(room.unwrap(), Err(failure)).unwrap_err();

        let value = json!("x".repeat(BYTES));
        let put = async || {
            let answer = scene.admit_as(Method::PUT, CALLER, "/app/p?sort_key=a", &value);
            let answer = answer.await.await;
            answer.err().map(|error| error.code().to_owned())
        };
        if may_be_stored {
            sleep(Duration::from_secs(WRITE_TIMEOUT_S - 1)).await;
            assert_eq!(put().await.as_deref(), Some("QuotaExceeded"), "{failure:?}");
            sleep(Duration::from_secs(2)).await;
        }
        assert_eq!(put().await, None, "{failure:?}");
    }
}

#[actix_rt::test]
async fn a_leader_that_answers_with_too_few_results_leaves_the_outcome_unknown() {
    tokio::time::pause();
    let scene = Scene::with_leader_that_answers(vec![OperationResult::default()]).await;
    let set = json!({ "sk": "a", "set": "" });
    let transact = async |ops: Value| {
        let body = json!({ "ops": ops });
        scene.admit(OWNER, "/app/p?transact", &body).await.await
    };
    assert_eq!(transact(json!([set])).await.unwrap().status(), 200);

    let answer = transact(json!([set, { "sk": "b", "if": "absent" }])).await;
    let error = answer.unwrap_err();
    assert!(matches!(error, ApiError::TransactionUnknown(_)), "{error}");
    let response = error.response("garage", "/app/p");
    assert_eq!(response.status(), 503);
    assert!(!response.headers().contains_key("x-troupe-applied"));
}

#[actix_rt::test]
async fn a_delete_batch_that_loses_its_quorum_between_two_steps_says_whether_it_has_begun() {
    const ITEMS: usize = PAGE_ITEMS_MAX + 1;
    let ([site, ..], network) = Scene::three_sites().await;
    let others = [2, 3].map(|number| NodeId([number; 32]));

    // Each step takes a round trip: a page is read, then deleted, and then the next one is read.
    for (steps, left) in [(1, ITEMS), (2, 1), (3, 1)] {
        let pk = format!("p{steps}");
        site.fill(&pk, ITEMS, 1).await;
        sleep(MINUTE).await;

        // The last step ends while the call is held, so the next one is refused before it begins.
        let queries = json!([{ "partitionKey": pk }]);
        let mut answer = site.admit(OWNER, "/app?delete", &queries).await;
        let held = timeout(ROUND_TRIP * steps - ROUND_TRIP / 2, &mut answer).await;
        assert!(held.is_err(), "it has ended within {steps} steps");
        sleep(ROUND_TRIP).await;
        for other in others {
            network.sever(NODE, other);
        }
        let error = answer.await.unwrap_err();
        for other in others {
            reconnect(&network, other);
        }
        sleep(MINUTE).await;

        let (listing, _) = site.timed("/app?search", &queries).await;
        assert_eq!(listed(&listing)[0].1, left, "{steps}: {error}");
        match error {
            ApiError::Write(error) if left == ITEMS => assert!(error.is_certainly_not_stored()),
            ApiError::PartlyDeleted if left < ITEMS => {}
            other => panic!("{steps}: {other:?}"),
        }
    }
}

/// Calls that delete all `items` of the partition `pk`, each with its name.
fn deletions(pk: &str, items: usize) -> [(&'static str, String, Value); 3] {
    let single =
        |at: usize| json!({ "partitionKey": pk, "start": at.to_string(), "singleItem": true });
    let delete = |at: usize| json!({ "sk": at.to_string(), "delete": true });
    let ops: Value = (0..items).map(delete).collect();
    // The queries beyond the items make it a call of several pages.
    let queries = (0..2 * SIDE_BY_SIDE_MAX).map(single).collect();
    [
        (
            "range",
            "/app?delete".to_owned(),
            json!([{ "partitionKey": pk }]),
        ),
        ("queries", "/app?delete".to_owned(), queries),
        (
            "transaction",
            format!("/app/{pk}?transact"),
            json!({ "ops": ops }),
        ),
    ]
}

#[actix_rt::test]
async fn whenever_a_node_loses_its_peers_only_an_unchanged_partition_is_reported_as_unchanged() {
    const ITEMS: usize = 2;
    let ([site, ..], network) = Scene::three_sites().await;
    let others = [2, 3].map(|number| NodeId([number; 32]));
    let mut seen = BTreeSet::new();

    // The fault comes in each round trip of each call, and lasts or ends at once.
    let moments = (0..3).flat_map(|call| (0..4).map(move |step| (call, step)));
    let faults = moments.flat_map(|moment| [(moment, false), (moment, true)]);
    for ((call, step), is_back_at_once) in faults {
        let pk = format!("{call}-{step}-{is_back_at_once}");
        site.fill(&pk, ITEMS, 1).await;
        sleep(MINUTE).await;

        let (name, uri, body) = &deletions(&pk, ITEMS)[call];
        let fault = async {
            sleep(ROUND_TRIP * step + ROUND_TRIP / 4).await;
            for other in others {
                network.sever(NODE, other);
                if is_back_at_once {
                    reconnect(&network, other);
                }
            }
        };
        let (answer, ()) = join(site.admit(OWNER, uri, body).await, fault).await;
        for other in others {
            reconnect(&network, other);
        }
        sleep(MINUTE).await;

        let (listing, _) = site
            .timed("/app?search", &json!([{ "partitionKey": pk }]))
            .await;
        let left = listed(&listing)[0].1;
        let Err(error) = answer else {
            assert_eq!(left, 0, "{pk}");
            continue;
        };
        let response = error.response("garage", "/app");
        assert_eq!(response.status(), 503, "{pk}: {error}");
        if response.headers().contains_key("x-troupe-applied") {
            assert_eq!(left, ITEMS, "{pk}: {error}");
        }
        let variant = format!("{error:?}").split('(').next().unwrap().to_owned();
        seen.insert(format!("{name}: {variant}"));
    }

    for result in [
        "queries: Read",
        "queries: PartlyDeleted",
        "queries: BatchCutOff",
        "range: Read",
        "range: PartlyDeleted",
        "transaction: TransactionUnknown",
    ] {
        assert!(seen.contains(result), "no fault led to {result}: {seen:?}");
    }
}

/// The partition of each answer of a ReadBatch, and its number of items.
fn listed(answers: &Value) -> Vec<(&str, usize)> {
    let answers = answers.as_array().unwrap().iter();
    answers
        .map(|it| {
            (
                it["partitionKey"].as_str().unwrap(),
                it["items"].as_array().unwrap().len(),
            )
        })
        .collect()
}

#[actix_rt::test]
async fn twenty_partitions_are_read_in_one_round_trip_and_deleted_in_two() {
    let ([site, ..], _) = Scene::three_sites().await;
    let partitions: Vec<String> = (0..20).map(|at| format!("p{at}")).collect();
    for partition in &partitions {
        site.fill(partition, 3, 256).await;
    }
    // Each partition has two queries, which are apart and overlap.
    let single = |partition| json!({ "partitionKey": partition, "start": "1", "singleItem": true });
    let whole = |partition| json!({ "partitionKey": partition });
    let queries: Value = partitions
        .iter()
        .map(single)
        .chain(partitions.iter().map(whole))
        .collect();
    let with_items = |count| {
        partitions
            .iter()
            .map(move |partition| (partition.as_str(), count))
    };

    let (answers, trips) = site.timed("/app?search", &queries).await;
    assert_eq!(
        (listed(&answers), trips),
        (with_items(1).chain(with_items(3)).collect(), 1.0)
    );

    let (answers, trips) = site.timed("/app?delete", &queries).await;
    let counts: Vec<_> = answers
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["deletedItems"].as_u64().unwrap())
        .collect();
    assert_eq!((counts, trips), ([[1; 20], [2; 20]].concat(), 2.0));
    let (answers, _) = site.timed("/app?search", &queries).await;
    assert!(listed(&answers).iter().all(|(_, items)| *items == 0));
}

#[actix_rt::test]
async fn partitions_that_exceed_their_part_of_a_page_are_answered_whole_and_in_order() {
    let ([site, ..], network) = Scene::three_sites().await;
    let sizes = [
        (1, 10),
        (1, 100_000),
        (300, 10),
        (2, 10),
        (1200, 10),
        (1, 400_000),
        (40, 1000),
        (1, 10),
    ];
    let partitions: Vec<_> = (0..)
        .zip(sizes.repeat(2))
        .map(|(at, size)| (format!("p{at}"), size))
        .collect();
    // The third node misses everything, so it finds every partition different.
    network.sever(NODE, NodeId([3; 32]));
    for (partition, (items, bytes)) in &partitions {
        site.fill(partition, *items, *bytes).await;
    }
    network.reconnect(NODE, NodeId([3; 32]));
    network.sever(NODE, NodeId([2; 32]));
    let queries: Value = partitions
        .iter()
        .map(|(partition, _)| json!({ "partitionKey": partition }))
        .collect();
    let expected: Vec<_> = partitions
        .iter()
        .map(|(partition, (items, _))| (partition.as_str(), *items))
        .collect();
    for _ in 0..2 {
        assert_eq!(
            listed(&site.timed("/app?search", &queries).await.0),
            expected
        );
    }
    let (answers, _) = site.timed("/app?delete", &queries).await;
    let counts = answers
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["deletedItems"].as_u64().unwrap());
    assert!(
        counts.eq(expected.iter().map(|(_, items)| *items as u64)),
        "{answers}"
    );
}

#[actix_rt::test]
async fn partitions_that_are_read_side_by_side_stay_within_two_pages() {
    let ([site, ..], _) = Scene::three_sites().await;
    for at in 0..SIDE_BY_SIDE_MAX {
        site.fill(&at.to_string(), 1, PAGE_BYTES_MAX / 8).await;
    }
    let queries = (0..SIDE_BY_SIDE_MAX)
        .map(|at| json!({ "partitionKey": at.to_string() }))
        .collect();
    let began = Instant::now();
    let mut stream = site
        .admit(OWNER, "/app?search", &queries)
        .await
        .await
        .unwrap()
        .into_body();
    loop {
        let (_, page) = next_chunk(&mut stream).await;
        assert!(
            page.len() < 2 * PAGE_BYTES_MAX * 4 / 3,
            "{} bytes of base64",
            page.len()
        );
        if page.ends_with(']') {
            break;
        }
    }
    assert!(
        round_trips_since(began) <= 32.0,
        "{} round trips for eight pages",
        round_trips_since(began)
    );
}

/// Ends the faults between the first site and `other`, and keeps their distance.
fn reconnect(network: &MemoryNetwork, other: NodeId) {
    network.reconnect(other, NODE);
    network.delay(other, NODE, ROUND_TRIP / 2);
    network.delay(NODE, other, ROUND_TRIP / 2);
}

/// Gives `poll` time to start waiting, then has `writer` write the item `0` of `partition`. Returns
/// the poll's response, and the number of round trips from the write to that response.
async fn woken(poll: Answer, writer: &Scene, partition: &str) -> (HttpResponse, f64) {
    let began = Instant::now() + 10 * ROUND_TRIP;
    let write = async {
        tokio::time::sleep_until(began).await;
        writer.fill(partition, 1, 3).await;
    };
    join(
        async { (poll.await.unwrap(), round_trips_since(began)) },
        write,
    )
    .await
    .0
}

#[actix_rt::test]
async fn a_poll_of_an_item_ends_at_most_one_round_trip_after_the_write_began() {
    let (sites, _) = Scene::three_sites().await;
    for (poller, writer) in (0..3).flat_map(|poller| (0..3).map(move |writer| (poller, writer))) {
        let partition = format!("p{poller}{writer}");
        sites[writer].fill(&partition, 1, 0).await;
        #[allow(
            clippy::async_yields_async,
            reason = "the answer is awaited after the admission"
        )]
        let get = async |uri: &str| {
            sites[poller]
                .admit_as(Method::GET, OWNER, uri, &Value::Null)
                .await
        };
        let uri = format!("/app/{partition}?sort_key=0");
        let item = get(&uri).await.await.unwrap();
        let token = item.headers().get(TOKEN_HEADER).unwrap().to_str().unwrap();
        let poll = get(&format!("{uri}&causality_token={token}")).await;
        let (answer, trips) = woken(poll, &sites[writer], &partition).await;
        assert_eq!(
            to_bytes(answer.into_body()).await.unwrap(),
            r#"["","AAAA"]"#
        );
        assert!(
            trips <= 1.0,
            "{trips} round trips from site {writer} to {poller}"
        );
    }
}

#[actix_rt::test]
async fn a_poll_of_a_range_ends_one_and_a_half_round_trips_after_the_write_began() {
    let (sites, network) = Scene::three_sites().await;
    network.measure_delays();
    for (poller, writer) in (0..3).flat_map(|poller| (0..3).map(move |writer| (poller, writer))) {
        let partition = format!("p{poller}{writer}");
        sites[writer].fill(&partition, 2, 0).await;
        let uri = format!("/app/{partition}?poll_range");
        let (seen, _) = sites[poller].timed(&uri, &json!({})).await;
        let poll = sites[poller]
            .admit(OWNER, &uri, &json!({ "seenMarker": seen["seenMarker"] }))
            .await;
        let (answer, trips) = woken(poll, &sites[writer], &partition).await;
        let answer: Value =
            serde_json::from_slice(&to_bytes(answer.into_body()).await.unwrap()).unwrap();
        assert_eq!(answer["items"][0]["v"], json!(["", "AAAA"]));
        let trips_max = if poller == writer { 1.0 } else { 1.5 };
        assert!(
            trips <= trips_max,
            "{trips} round trips from site {writer} to {poller}"
        );
    }
}

#[actix_rt::test]
async fn a_poll_of_a_range_compares_an_item_that_a_replica_received_late_only_once() {
    let ([site, other, _], network) = Scene::three_sites().await;
    network.measure_delays();
    site.fill("p", 1, 0).await;
    let uri = "/app/p?poll_range";
    let (seen, _) = site.timed(uri, &json!({})).await;
    // The next marker keeps the position that the third site had before the item `1`.
    network.sever(NODE, NodeId([3; 32]));
    other.fill("p", 2, 0).await;
    let (seen, _) = site
        .timed(uri, &json!({ "seenMarker": seen["seenMarker"] }))
        .await;
    reconnect(&network, NodeId([3; 32]));

    let poll = site
        .admit(OWNER, uri, &json!({ "seenMarker": seen["seenMarker"] }))
        .await;
    let (answer, trips) = woken(poll, &other, "p").await;
    let answer: Value =
        serde_json::from_slice(&to_bytes(answer.into_body()).await.unwrap()).unwrap();
    assert_eq!(
        (answer["items"].as_array().unwrap().len(), trips),
        (1, 1.5),
        "{answer}"
    );
}

/// The poller's node hears nothing of the write, and its own replica lacks it.
#[actix_rt::test]
async fn a_poll_reads_a_quorum_before_it_answers_304() {
    let ([site, writer, _], network) = Scene::three_sites().await;
    let others = [2, 3].map(|number| NodeId([number; 32]));
    for (partition, is_range, is_written) in [
        ("a", false, false),
        ("b", false, true),
        ("c", true, false),
        ("d", true, true),
    ] {
        site.fill(partition, 1, 0).await;
        let poll = if is_range {
            let uri = format!("/app/{partition}?poll_range");
            let (seen, _) = site.timed(&uri, &json!({})).await;
            site.admit(
                OWNER,
                &uri,
                &json!({ "seenMarker": seen["seenMarker"], "timeout": 3 }),
            )
            .await
        } else {
            let get = async |uri: &str| site.admit_as(Method::GET, OWNER, uri, &Value::Null).await;
            let uri = format!("/app/{partition}?sort_key=0");
            let item = get(&uri).await.await.unwrap();
            let token = item.headers().get(TOKEN_HEADER).unwrap().to_str().unwrap();
            get(&format!("{uri}&causality_token={token}&timeout=3")).await
        };
        let began = Instant::now();
        let write_unheard = async {
            sleep(10 * ROUND_TRIP).await;
            others.iter().for_each(|other| network.lose(*other, NODE));
            if is_written {
                writer.fill(partition, 1, 3).await;
            }
            sleep(5 * ROUND_TRIP).await;
            others.iter().for_each(|other| reconnect(&network, *other));
        };
        let (answer, ()) = join(poll, write_unheard).await;
        assert_eq!(
            answer.unwrap().status().as_u16(),
            if is_written { 200 } else { 304 },
            "{partition}"
        );
        assert!(
            round_trips_since(began) >= 31.0,
            "{partition}: no read followed the timeout"
        );
    }
}

#[actix_rt::test]
async fn a_watch_lists_twenty_partitions_side_by_side() {
    let ([site, ..], _) = Scene::three_sites().await;
    let partitions: Vec<String> = (0..20).map(|at| format!("p{at:02}")).collect();
    for (at, partition) in partitions.iter().enumerate() {
        // One item exceeds its part of the page.
        site.fill(partition, 1, if at == 7 { PAGE_BYTES_MAX / 2 } else { 10 })
            .await;
    }
    for query in [json!({}), json!({ "partitions": partitions })] {
        let began = Instant::now();
        let (_, events) = site.watch(&query).await;
        let places = partitions
            .iter()
            .map(|partition| events.find(&format!("\"{partition}\"")).unwrap());
        assert!(places.is_sorted());
        // One after the other, they take 60 or more.
        assert!(
            round_trips_since(began) <= 15.0,
            "{query}: {} round trips",
            round_trips_since(began)
        );
    }
}

#[actix_rt::test]
async fn the_watch_of_a_bucket_reads_the_changes_of_twenty_partitions_side_by_side() {
    let ([site, ..], _) = Scene::three_sites().await;
    let (mut stream, _) = site.watch(&json!({})).await;
    let mut trips = Vec::new();
    // A new stream begins with short steps.
    for pass in 0..3 {
        let partitions: Vec<String> = (0..20).map(|at| format!("p{pass}-{at:02}")).collect();
        for (at, partition) in partitions.iter().enumerate() {
            // One item exceeds its part of the page.
            site.fill(partition, 1, if at == 7 { PAGE_BYTES_MAX / 2 } else { 10 })
                .await;
        }
        let began = Instant::now();
        let mut events = String::new();
        while !partitions
            .iter()
            .all(|partition| events.contains(&format!("\"{partition}\"")))
        {
            events += &next_chunk(&mut stream).await.1;
        }
        trips.push(round_trips_since(began));
    }
    assert!(trips[2] <= 10.0, "{trips:?} round trips");
}

#[actix_rt::test]
async fn an_idle_watch_sends_a_comment_and_checks_its_key_every_15_seconds() {
    tokio::time::pause();
    let scene = Scene::with_items(1).await;
    let mut streams = Vec::new();
    for query in [json!({}), json!({ "partitions": ["p"] })] {
        let (mut stream, _) = scene.watch(&query).await;
        for _ in 0..3 {
            let (silence_s, chunk) = next_chunk(&mut stream).await;
            assert!(
                silence_s == 15 && chunk.ends_with(": keep-alive\n\n"),
                "{silence_s} {chunk}"
            );
            assert_eq!(
                chunk.starts_with("id: "),
                query == json!({}),
                "a bucket's id comes whether or not others wrote"
            );
        }
        streams.push(stream);
    }
    scene.revoke().await;
    for stream in &mut streams {
        let (silence_s, event) = next_chunk(stream).await;
        assert!(
            silence_s <= 15 && event.starts_with("event: error"),
            "{silence_s} {event}"
        );
    }
}

#[actix_rt::test]
async fn the_watch_of_a_quiet_partition_gets_a_new_id_after_15_minutes() {
    tokio::time::pause();
    let scene = Scene::with_items(1).await;
    let (mut stream, _) = scene.watch(&json!({ "partitions": ["p"] })).await;
    let opened = Instant::now();
    while !next_chunk(&mut stream).await.1.starts_with("id: ") {
        assert!(opened.elapsed() < 16 * MINUTE, "the marker is not renewed");
    }
    assert!(opened.elapsed() >= 15 * MINUTE);
}

#[actix_rt::test]
#[ignore = "slow: run `.ci/run slow_tests`"]
async fn the_id_of_a_buckets_watch_resumes_for_15_minutes_and_not_after_30() {
    tokio::time::pause();
    let scene = Scene::with_items(1).await;
    let (mut stream, mut events) = scene.watch(&json!({})).await;
    // The node looks for logs without a subscriber now and then, so the moment at which the client
    // leaves matters.
    for stay in [5, 10, 14, 15].map(|minutes| minutes * MINUTE - Duration::from_secs(1)) {
        sleep(stay).await;
        for (away, starts_over) in [(15 * MINUTE, false), (31 * MINUTE, true)] {
            let id = events
                .lines()
                .rev()
                .find_map(|line| line.strip_prefix("id: "))
                .unwrap()
                .to_owned();
            drop(stream);
            sleep(away).await;
            (stream, events) = scene.watch(&json!({ "lastEventId": id })).await;
            assert_eq!(
                events.contains("event: reset"),
                starts_over,
                "{stay:?}, {away:?}: {events}"
            );
        }
    }
}

fn document() -> Value {
    serde_json::from_str(super::OPENAPI_DOCUMENT).unwrap()
}

/// An operation of the description.
struct Operation {
    method: String,
    /// Without the keyword.
    path: String,
    /// The names in its query.
    all: Vec<String>,
    /// The names that its query must have.
    required: Vec<String>,
    described: Value,
}

fn operations() -> Vec<Operation> {
    let document = document();
    let mut operations = Vec::new();
    for (path, methods) in document["paths"]
        .as_object()
        .unwrap()
        .iter()
        .filter(|(path, _)| *path != item_limits::PATH)
    {
        let (path, keyword) = path
            .split_once('?')
            .map_or((path.as_str(), None), |(path, word)| (path, Some(word)));
        for (method, operation) in methods.as_object().unwrap() {
            let names = |is_wanted: fn(&&Value) -> bool| -> Vec<String> {
                let query = operation["parameters"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .filter(|it| it["in"] == "query");
                let names = query
                    .filter(is_wanted)
                    .map(|parameter| parameter["name"].as_str().unwrap());
                names.chain(keyword).map(str::to_owned).collect()
            };
            let all = names(|_| true);
            let required = names(|parameter| parameter["required"] == true);
            assert!(
                keyword.is_none() || all.len() == 1,
                "generators would add a second '?' to {path}"
            );
            let method = method.to_uppercase();
            let path = path.to_owned();
            let described = operation.clone();
            operations.push(Operation {
                method,
                path,
                all,
                required,
                described,
            });
        }
    }
    operations
}

/// The fields that `T` is parsed from, as the refusal of another call's word lists them.
fn fields_of<T: Deserialize<'static>>() -> BTreeSet<String> {
    let refusal = parse::<T>(br#"{"watch":1}"#).err().unwrap().to_string();
    refusal
        .split_once("only")
        .unwrap()
        .1
        .split('`')
        .skip(1)
        .step_by(2)
        .map(str::to_owned)
        .collect()
}

#[test]
fn the_operations_are_routed_to_every_call_and_state_its_permission() {
    let (_, variants) = include_str!("../../call.rs")
        .split_once("enum Call {")
        .unwrap();
    let variants = variants
        .lines()
        .take_while(|line| *line != "}")
        .filter(|line| !line.contains("///"));
    let calls: BTreeSet<String> = variants
        .filter_map(|line| line.trim().strip_suffix(','))
        .map(Into::into)
        .collect();
    let mut reached = BTreeSet::new();
    for Operation {
        method,
        path,
        all,
        required,
        described,
    } in operations()
    {
        for query in [all.join("&"), required.join("&")] {
            let call = route(
                &method,
                &Target::parse(&path).unwrap(),
                &Query::parse(&query).unwrap(),
            );
            let call = call.unwrap();
            let permission = if matches!(call.access(), Access::Read) {
                "read"
            } else {
                "write"
            };
            assert_eq!(described["x-permission"], permission, "{call:?}");
            reached.insert(format!("{call:?}"));
        }
    }
    assert_eq!(reached, calls);
}

#[test]
fn every_query_parameter_is_described() {
    let fields = format!("{:#?}", Query::default());
    let fields = fields
        .lines()
        .filter_map(|line| Some(line.trim().split_once(':')?.0.trim_start_matches("has_")));
    let fields = fields.filter(|field| *field != "others");
    let described: BTreeSet<String> = operations()
        .into_iter()
        .flat_map(|operation| operation.all)
        .collect();
    assert_eq!(described, fields.map(str::to_owned).collect());
}

#[test]
fn every_described_parameter_and_field_of_a_request_is_a_word() {
    let document = document();
    let schemas = document["components"]["schemas"]
        .as_object()
        .unwrap()
        .iter();
    let bodies = schemas.filter(|(name, _)| name.ends_with("Query") || name.ends_with("Write"));
    let fields =
        bodies.flat_map(|(_, schema)| schema["properties"].as_object().unwrap().keys().cloned());
    for name in operations()
        .into_iter()
        .flat_map(|operation| operation.all)
        .chain(fields)
    {
        assert!(is_word(&name), "the other calls would ignore {name}");
    }
}

#[test]
fn every_error_code_is_described() {
    let pairs = include_str!("../error.rs").split("(StatusCode::").skip(1);
    let codes: BTreeSet<&str> = pairs
        .filter_map(|pair| {
            pair.split_once(')')?
                .0
                .split_once(", \"")?
                .1
                .strip_suffix('"')
        })
        .collect();
    let document = document();
    let responses = document["components"]["responses"]
        .as_object()
        .unwrap()
        .values();
    let described = responses.flat_map(|response| response["x-codes"].as_array().unwrap());
    assert_eq!(
        described
            .map(|code| code.as_str().unwrap())
            .collect::<BTreeSet<_>>(),
        codes
    );
}

#[test]
fn request_bodies_are_described_with_the_fields_that_are_parsed() {
    let document = document();
    for (name, parsed) in [
        ("BatchWrite", fields_of::<insert_batch::InsertItem<'_>>()),
        ("ReadQuery", fields_of::<read_batch::RawQuery>()),
        ("DeleteQuery", fields_of::<delete_batch::RawQuery>()),
        ("PipelineQuery", fields_of::<pipeline::RawPipeline<'_>>()),
        ("PipelineEntry", fields_of::<pipeline::RawEntry<'_>>()),
        ("PollQuery", fields_of::<poll_range::RawPoll>()),
        ("RevokeQuery", fields_of::<revoke::RawRevoke>()),
        ("TakeQuery", fields_of::<take::RawTake>()),
        ("TransactQuery", fields_of::<transact::RawTransaction<'_>>()),
        ("OperationQuery", fields_of::<transact::RawOperation<'_>>()),
        ("WatchQuery", fields_of::<watch::WatchQuery>()),
    ] {
        let described = document["components"]["schemas"][name]["properties"]
            .as_object()
            .unwrap();
        assert_eq!(
            described.keys().cloned().collect::<BTreeSet<_>>(),
            parsed,
            "{name}"
        );
    }
}

#[test]
fn the_described_version_and_limits_are_those_of_the_build() {
    let document = document();
    assert_eq!(document["info"]["version"], env!("CARGO_PKG_VERSION"));
    let limits = json!({
        "partitionKeyBytes": PARTITION_KEY_BYTES_MAX,
        "sortKeyBytes": SORT_KEY_BYTES_MAX,
        "valueBytes": VALUE_BYTES_MAX_DEFAULT,
        "bodyBytes": BODY_BYTES_MAX_DEFAULT,
        "concurrentValues": CONCURRENT_VALUES_MAX_DEFAULT,
        "concurrentValuesBytes": ITEM_BYTES_MAX_DEFAULT,
        "batchItems": BATCH_ITEMS_MAX,
        "conditionalBatchItems": CONDITIONAL_ITEMS_MAX,
        "batchQueries": BATCH_QUERIES_MAX,
        "takeItems": TAKE_ITEMS_MAX,
        "pipelineEntries": PIPELINE_ENTRIES_MAX,
        "pipelineBytes": PIPELINE_BODY_BYTES_MAX,
        "pollSeconds": POLL_TIMEOUT_S_MAX,
        "watchedPartitions": WATCH_PARTITIONS_MAX,
    });
    assert_eq!(document["x-limits"], limits);
    for line in super::OPENAPI_DOCUMENT.lines().map(str::trim) {
        if let Some((r#""maxLength""# | r#""maxItems""# | r#""maximum""#, bound)) =
            line.split_once(": ")
        {
            let bound: u64 = bound.trim_end_matches(',').parse().unwrap();
            assert!(
                limits
                    .as_object()
                    .unwrap()
                    .values()
                    .any(|limit| *limit == bound),
                "{line} is no limit"
            );
        }
    }
}
