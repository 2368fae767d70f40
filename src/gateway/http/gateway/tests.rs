//! Pipelines on nodes in memory, under a virtual clock.

use super::Gateway;
use crate::budget::Budget;
use crate::call::Access;
use crate::http::grant::Grant;
use crate::http::k2v::parse_pipeline;
use crate::http::k2v::tests::{CALLER, MINUTE, NODE, OWNER, Scene, next_chunk, round_trips_since};
use crate::http::limits::{PIPELINE_BODY_BYTES_MAX, PIPELINE_ENTRY_BYTES};
use crate::http::request_log::RequestLog;
use crate::http::sigv4::VerifierConfig;
use crate::rate::RateLimiter;
use actix_web::body::BoxBody;
use bytes::Bytes;
use serde_json::{Value, json};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use troupe_base::ids::NodeId;
use troupe_base::job::Stop;

/// The answer to a pipeline that was admitted with `grant`.
async fn serve(scene: &Scene, grant: &Grant, entries: &[Value]) -> BoxBody {
    let gateway = Rc::new(Gateway {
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
            clock_window: MINUTE,
        },
        body_bytes_max: PIPELINE_BODY_BYTES_MAX,
        item_limits: Bytes::new(),
    });
    let body = json!({ "entries": entries }).to_string();
    let entries = parse_pipeline(&body.into(), "app").unwrap();
    gateway.serve_entries(entries, grant).await.into_body()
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
