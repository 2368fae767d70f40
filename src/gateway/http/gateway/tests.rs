//! Requests and pipelines on nodes in memory, under a virtual clock.

use super::Gateway;
use crate::budget::Budget;
use crate::budget::limits::UNCOUNTED_BYTES_MAX;
use crate::call::Access;
use crate::http::grant::Grant;
use crate::http::k2v::parse_pipeline;
use crate::http::k2v::tests::{CALLER, MINUTE, NODE, OWNER, Scene, next_chunk, round_trips_since};
use crate::http::limits::{PIPELINE_BODY_BYTES_MAX, PIPELINE_ENTRY_BYTES};
use crate::http::request_log::RequestLog;
use crate::http::sigv4::VerifierConfig;
use crate::rate::RateLimiter;
use actix_web::HttpResponse;
use actix_web::body::{BoxBody, to_bytes};
use actix_web::test::TestRequest;
use aws_credential_types::Credentials;
use aws_sigv4::http_request::{
    PayloadChecksumKind, SignableBody, SignableRequest, SigningSettings, sign,
};
use aws_sigv4::sign::v4::SigningParams;
use bytes::Bytes;
use serde_json::{Value, json};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::time::{Instant, sleep};
use troupe_base::ids::NodeId;
use troupe_base::job::Stop;
use troupe_control::{Command, LimitChanges};
use troupe_quorum::message::transaction::OperationResult;

pub(crate) fn gateway_of(scene: &Scene) -> Rc<Gateway> {
    Rc::new(Gateway {
        is_disk_stuck: Arc::new(|| false),
        service: scene.service.clone(),
        leaving: Stop::default(),
        rates: Arc::new(RateLimiter::new()),
        log: RequestLog {
            metrics: Arc::default(),
            top: Arc::default(),
            slow_after: MINUTE,
            shows_partition_keys: false,
        },
        verifier: VerifierConfig {
            region: "garage".to_owned(),
            clock_skew_max: MINUTE,
        },
        body_bytes_max: PIPELINE_BODY_BYTES_MAX,
        item_limits: Bytes::new(),
    })
}

/// The answer to a pipeline that was admitted with `grant`.
async fn serve(scene: &Scene, grant: &Grant, entries: &[Value]) -> BoxBody {
    let gateway = gateway_of(scene);
    let body = json!({ "entries": entries }).to_string();
    let entries = parse_pipeline(&body.into(), "app").unwrap();
    gateway.serve_entries(entries, grant).await.into_body()
}

/// The answer to a signed POST.
async fn post(scene: &Scene, uri: &str, body: &str) -> HttpResponse {
    let mut settings = SigningSettings::default();
    settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
    let identity = Credentials::new(CALLER.as_str(), "5e".repeat(32), None, None, "test").into();
    let params = SigningParams::builder()
        .identity(&identity)
        .region("garage")
        .name("k2v")
        .time(SystemTime::now())
        .settings(settings);
    let url = format!("http://node{uri}");
    let payload = SignableBody::Bytes(body.as_bytes());
    let signable = SignableRequest::new("POST", url, std::iter::empty(), payload).unwrap();
    let signed = sign(signable, &params.build().unwrap().into()).unwrap();

    let mut request = TestRequest::post().uri(uri).insert_header(("host", "node"));
    for header in signed.output().headers() {
        request = request.insert_header(header);
    }
    let mut request = request.set_payload(body.to_owned()).to_srv_request();
    gateway_of(scene).serve(&mut request).await
}

/// The index and the status of each line in the next chunk.
async fn next_lines(answer: &mut BoxBody) -> Value {
    let (_, chunk) = next_chunk(answer).await;
    let outline = |line| {
        let line: Value = serde_json::from_str(line).unwrap();
        json!([line["index"], line["status"]])
    };
    chunk.lines().map(outline).collect()
}

fn read(sort_key: &str) -> Value {
    json!({ "pk": "p", "sk": sort_key })
}

fn set(sort_key: &str) -> Value {
    json!({ "pk": "p", "transact": { "ops": [{ "sk": sort_key, "set": "" }] } })
}

#[actix_rt::test]
async fn each_line_leaves_as_soon_as_its_entry_is_done() {
    let ([site, ..], _) = Scene::three_sites().await;
    let grant = site.grant(CALLER, Access::Write);
    let began = Instant::now();
    let mut answer = serve(&site, &grant, &[set("a"), read("b"), read("")]).await;

    assert_eq!(next_lines(&mut answer).await, json!([[2, 400]]));
    assert_eq!(round_trips_since(began), 0.0);
    assert_eq!(next_lines(&mut answer).await, json!([[1, 404]]));
    assert_eq!(round_trips_since(began), 1.0);
    assert_eq!(next_lines(&mut answer).await, json!([[0, 200]]));
}

#[actix_rt::test]
async fn entries_end_although_their_client_reads_nothing_and_their_lines_stay_counted() {
    let ([site, ..], _) = Scene::three_sites().await;
    let grant = site.grant(CALLER, Access::Write);
    let mut unread = serve(&site, &grant, &[read(""), read("a"), set("b")]).await;
    sleep(MINUTE).await;
    assert!(site.service.requests.taken() >= 3 * PIPELINE_ENTRY_BYTES as u64);

    let began = Instant::now();
    assert_eq!(next_lines(&mut unread).await, json!([[0, 400]]));
    assert_eq!(next_lines(&mut unread).await, json!([[1, 404], [2, 200]]));
    assert_eq!(round_trips_since(began), 0.0);
}

#[actix_rt::test]
async fn a_client_that_hangs_up_leaves_neither_entries_nor_memory_behind() {
    let ([site, ..], network) = Scene::three_sites().await;
    for other in [2, 3] {
        network.lose(NodeId([other; 32]), NODE);
    }
    let grant = site.grant(CALLER, Access::Write);
    // Each entry refers to the budget, through its gateway.
    let holders = || Arc::strong_count(&site.service.requests);
    let before = holders();

    let answer = serve(&site, &grant, &[read(""), read("a"), set("b")]).await;
    drop(answer);
    sleep(Duration::from_millis(1)).await;
    assert_eq!((site.service.requests.taken(), holders()), (0, before));
}

#[actix_rt::test]
async fn a_revocation_after_the_admission_stops_the_entries() {
    tokio::time::pause();
    let scene = Scene::with_items(1).await;
    let grant = scene.grant(CALLER, Access::Write);
    scene.revoke().await;

    let mut answer = serve(&scene, &grant, &[read("0"), set("1")]).await;
    assert_eq!(next_lines(&mut answer).await, json!([[0, 403], [1, 403]]));
    assert_eq!(scene.items().await, 1);
}

#[actix_rt::test]
async fn unread_pipelines_use_up_only_the_share_of_their_own_key() {
    tokio::time::pause();
    let mut scene = Scene::with_items(1).await;
    scene.service.requests = Budget::new(9 * PIPELINE_ENTRY_BYTES, 0);
    let hoarder = scene.grant(CALLER, Access::Write);
    let _unread = serve(&scene, &hoarder, &vec![read("0"); 4]).await;

    let (_, line) = next_chunk(&mut serve(&scene, &hoarder, &[set("1")]).await).await;
    assert!(line.contains(r#""alone":true"#), "{line}");
    assert_eq!(scene.items().await, 1);

    let mut other = serve(&scene, &scene.grant(OWNER, Access::Write), &[read("0")]).await;
    assert_eq!(next_lines(&mut other).await, json!([[0, 200]]));
}

/// Checks that the budgets count the first chunk of an answer once it is made, and nothing when the
/// answer is gone.
async fn check_is_counted(scene: &Scene, uri: &str, body: &str, expected: &str) {
    let counted = || scene.service.requests.taken() + scene.service.answers.taken();
    let mut answer = post(scene, uri, body).await.into_body();
    let (_, chunk) = next_chunk(&mut answer).await;

    assert!(chunk.contains(expected), "{uri:.40}: {chunk:.300}");
    assert!(chunk.len() > UNCOUNTED_BYTES_MAX, "{uri:.40}: {chunk:.300}");
    let bytes = chunk.len() as u64;
    assert!(counted() >= bytes, "{uri:.40}: {} of {bytes}", counted());
    drop(answer);
    assert_eq!(counted(), 0, "{uri:.40}");
}

fn list_of(count: usize, element: impl Fn(String) -> Value) -> Value {
    (0..count).map(|at| element(at.to_string())).collect()
}

#[actix_rt::test]
async fn every_answer_that_grows_with_its_request_is_counted_until_it_is_sent() {
    let scene = Scene::with_items(0).await;
    let pk = "\u{1}".repeat(100);
    let lone = format!("/app/{}?transact", "%01".repeat(100));
    let ops = |condition| json!({ "ops": list_of(300, |sk| json!({ "sk": sk, "if": condition })) });
    let entry = |condition| json!({ "entries": [{ "pk": pk, "transact": ops(condition) }] });
    let batch = |condition| {
        list_of(
            100,
            |sk| json!({ "pk": pk, "sk": sk, "v": "", "if": condition }),
        )
    };
    let plain = list_of(300, |sk| json!({ "pk": "p", "sk": sk, "v": "" }));
    let queries = list_of(100, |_| json!({ "partitionKey": pk }));

    for (uri, body, expected) in [
        (&*lone, ops("exists"), "failed"),
        (&*lone, ops("absent"), "results"),
        ("/app?pipeline", entry("exists"), "failed"),
        ("/app?pipeline", entry("absent"), "results"),
        ("/app", batch("exists"), "failed"),
        ("/app?tokens", plain, "etag"),
        ("/app?search", queries.clone(), "items"),
        ("/app?delete", queries, "deletedItems"),
    ] {
        check_is_counted(&scene, uri, &body.to_string(), expected).await;
    }
}

#[actix_rt::test]
async fn an_answer_that_outgrows_the_reservation_of_its_request_is_counted_too() {
    let scene = Scene::with_items(0).await;
    // The value is too small for a share of its own, but its base64 is not.
    scene.fill("p", 1, UNCOUNTED_BYTES_MAX - 1000).await;

    let get = r#"{"ops":[{"sk":"0","get":true}]}"#;
    check_is_counted(&scene, "/app/p?transact", get, "results").await;
    check_is_counted(&scene, "/app/p?take", "{}", "items").await;
}

#[actix_rt::test]
async fn a_line_that_outgrows_the_reservation_of_its_entry_is_counted_until_it_is_sent() {
    // The value stands for any stored data that a leader returns and no reservation foresees.
    const BYTES: usize = 4 * PIPELINE_ENTRY_BYTES;
    let result = OperationResult {
        values: vec![troupe_causality::Value::Bytes(vec![0; BYTES].into())],
        ..OperationResult::default()
    };
    tokio::time::pause();
    let scene = Scene::with_leader_that_answers(vec![result]).await;
    let get = json!({ "pk": "p", "transact": { "ops": [{ "sk": "a", "get": true }] } });

    let mut answer = serve(&scene, &scene.grant(CALLER, Access::Write), &[get]).await;
    assert_eq!(next_lines(&mut answer).await, json!([[0, 200]]));
    let counted = scene.service.requests.taken();
    assert!(counted >= (BYTES * 4 / 3) as u64, "{counted}");
    drop(answer);
    assert_eq!(scene.service.requests.taken(), 0);
}

#[actix_rt::test]
async fn a_transaction_does_not_run_without_room_for_its_refusal() {
    let mut scene = Scene::with_items(0).await;
    scene.service.requests = Budget::new(1 << 20, 0);
    let ops = json!({ "ops": list_of(100, |sk| json!({ "sk": sk, "if": "exists" })) });

    for (letter, status) in [("k", 412), ("%01", 503)] {
        let uri = format!("/app/{}?transact", letter.repeat(1000));
        assert_eq!(post(&scene, &uri, &ops.to_string()).await.status(), status);
    }
}

#[actix_rt::test]
async fn beyond_the_rate_of_bytes_a_read_is_sent_away_and_the_outcome_of_a_write_is_only_late() {
    let ([site, ..], _) = Scene::three_sites().await;
    site.fill("p", 1, 6000).await;
    let limits = LimitChanges {
        bytes_per_second: Some(1000.try_into().ok()),
        ..LimitChanges::default()
    };
    let limit = Command::UpdateKey {
        id: CALLER,
        name: None,
        expires_ms: None,
        may_create_buckets: None,
        limits,
    };
    site.service.control.change(limit).await.unwrap();

    let ops = json!([{ "sk": "0", "get": true }, { "sk": "new", "set": "" }]);
    let write = json!({ "pk": "p", "transact": { "ops": ops } });
    let grant = site.grant(CALLER, Access::Write);
    let answer = serve(&site, &grant, &[read("0"), read("0"), write]).await;

    let lines = to_bytes(answer).await.unwrap();
    let lines = serde_json::Deserializer::from_slice(&lines).into_iter::<Value>();
    let lines: Vec<Value> = lines.map(Result::unwrap).collect();
    let alone = lines.iter().filter(|line| line["alone"] == true);
    assert_eq!((lines.len(), alone.count()), (3, 1));
    assert_eq!(lines[2]["body"]["results"][1]["sk"], "new");
}
