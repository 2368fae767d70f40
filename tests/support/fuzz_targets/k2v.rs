//! Feeds bytes to the parsers of the K2V calls.

use crate::control::{ACCESS_KEY, BUCKET_NAME, founded_cluster};
use actix_web::body::MessageBody;
use actix_web::http::header::HeaderMap;
use std::sync::{Arc, LazyLock};
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::{BucketId, NodeId, Partition, PartitionKey};
use troupe_base::limits::{PARTITION_KEY_BYTES_MAX, VALUE_BYTES_MAX_DEFAULT};
use troupe_causality::{
    Context, Frontier, HistoryStamp, Item, NodeTag, SeenMarker, StoreChange, TokenKey,
};
use troupe_control::ControlSnapshot;
use troupe_gateway::budget::limits::UNCOUNTED_BYTES_MAX;
use troupe_gateway::call::{Access, Call};
use troupe_gateway::http::k2v::{
    Accept, BucketEventIds, InsertBatch, ListEventIds, WatchQuery, bytes_to_reserve,
    delete_batch_answer, parse_delete_batch, parse_insert_batch, parse_pipeline, parse_poll_range,
    parse_read_batch, parse_read_index, parse_revoke, parse_take, parse_transact, transact_answer,
    with_failed_items,
};
use troupe_gateway::http::sigv4::{Authenticated, PayloadCheck};
use troupe_gateway::http::{ApiError, Grant, Query, Requester, Target, check_head, route};
use troupe_quorum::message::transaction::{ItemOperation, OperationResult, Transaction};
use troupe_shard::{FailedCondition, FailureReason, WriteError};

/// Reads one body as each call would, and checks the length of each answer that repeats a part of it.
pub(crate) fn parse_bodies(body: &[u8], tokens: &TokenKey) {
    let grant = &grant();
    let partition = grant.partition("pk").expect("it is short");
    let reserved = |call| body.len() + bytes_to_reserve(call, "", body);

    let now = ClusterTime::default();
    let batch = parse_insert_batch(body, None, grant, tokens, VALUE_BYTES_MAX_DEFAULT, now);
    if let Some(InsertBatch::Conditional(transaction)) = accepted(batch) {
        check_counted(
            failure_bytes(&transaction, tokens),
            reserved(Call::InsertBatch),
        );
    }
    if let Some(queries) = accepted(parse_delete_batch(body, grant)) {
        let answer = delete_batch_answer(&queries, &vec![u64::MAX; queries.len()]);
        check_counted(answer.len(), reserved(Call::DeleteBatch));
    }

    // The key whose JSON is the longest.
    for key in ["pk", &"\u{1}".repeat(PARTITION_KEY_BYTES_MAX)] {
        let reserved = body.len() + bytes_to_reserve(Call::Transact, key, body);
        check_transact(key, body, reserved, tokens);
    }
    check_pipeline(body, tokens);

    accepted(parse_read_batch(body, grant));
    accepted(parse_revoke(body, Default::default()));
    accepted(parse_poll_range(body, &partition, tokens));
    accepted(parse_take(body, grant, partition));
    check_watch(WatchQuery::from_body(body));
}

/// The value, or `None` after a check of the error's answer, for which nothing is reserved.
fn accepted<T>(parsed: Result<T, ApiError>) -> Option<T> {
    parsed
        .inspect_err(|error| check_counted(error_bytes(error), 0))
        .ok()
}

#[track_caller]
fn check_counted(answer_bytes: usize, reserved: usize) {
    assert!(
        answer_bytes <= reserved.max(UNCOUNTED_BYTES_MAX),
        "an answer of {answer_bytes} bytes has outgrown its reservation of {reserved}"
    );
}

fn error_bytes(error: &ApiError) -> usize {
    let body = error.response("garage", "/app").into_body();
    body.try_into_bytes().expect("an error is no stream").len()
}

/// Checks both answers of a transaction: that all of its operations succeed, and that all fail.
fn check_transact(key: &str, body: &[u8], reserved: usize, tokens: &TokenKey) {
    let grant = &grant();
    let parse = |partition| {
        let now = ClusterTime::default();
        parse_transact(body, None, grant, partition, VALUE_BYTES_MAX_DEFAULT, now)
    };
    let Some(transaction) = accepted(grant.partition(key).and_then(parse)) else {
        return;
    };

    let result = OperationResult {
        sum: Some(i64::MIN),
        ..OperationResult::default()
    };
    let results = vec![result; transaction.operations().len()];
    let answer = transact_answer(&transaction, &results, true, tokens);
    check_counted(answer.len(), reserved);
    check_counted(failure_bytes(&transaction, tokens), reserved);
}

/// The length of the 412 in which every operation has failed.
fn failure_bytes(transaction: &Transaction, tokens: &TokenKey) -> usize {
    let failure = |operation: &ItemOperation| FailedCondition {
        sort_key: operation.sort_key.clone(),
        etag: Item::empty().etag(),
        context: Context::empty(),
        reason: FailureReason::SeveralValues,
        expiry: None,
    };
    let failed = transaction.operations().iter().map(failure).collect();
    let error = WriteError::ConditionFailed(failed).into();
    error_bytes(&with_failed_items(error, &transaction.partition, tokens))
}

/// Reads path and query as the routing would, then the parameters of a listing.
pub(crate) fn parse_request_line(raw_path: &str, raw_query: &str, accept: &str) {
    let _ = Accept::parse(std::iter::once(accept));
    let target = accepted(Target::parse(raw_path).map_err(ApiError::from));
    let query = accepted(Query::parse(raw_query).map_err(ApiError::from));
    let (Some(target), Some(query)) = (target, query) else {
        return;
    };
    for method in ["GET", "PUT", "POST", "SEARCH", "DELETE", "HEAD", accept] {
        if let Some(call) = accepted(route(method, &target, &query).map_err(ApiError::from)) {
            accepted(check_head(call, method, &query, &HeaderMap::new()));
        }
    }
    check_watch(WatchQuery::from_url(&query));
    if let Some(listing) = accepted(parse_read_index(&query)) {
        accepted(listing.range().map_err(ApiError::from));
    }
}

/// Splices an event id from authentic parts, as a user can. Each byte of `choices` picks one.
pub(crate) fn splice_event_id(choices: &[u8], tokens: &TokenKey) {
    let bucket = BucketId([0; 32]);
    let ids = ListEventIds::new(tokens.clone(), bucket);
    let partition = |key| Partition::new(bucket, PartitionKey::new(key).expect("it is short"));
    let partitions = ["a", "b", "c", "d"].map(partition);

    let long_key = "a2tr".repeat(100);
    let part = |&choice: &u8| {
        let hash = partitions[usize::from(choice % 4)].hash;
        let marker = tokens.seal_marker(hash, &SeenMarker::default());
        match choice / 4 % 4 {
            0 => ids.of_stamp(hash, stamp_of(choice / 16)),
            1 => format!("{marker}~p~{long_key}~{marker}~{long_key}"),
            2 => marker,
            _ => "~".to_owned(),
        }
    };
    let id = choices.iter().map(part).collect::<Vec<_>>().join(".");

    let positions = ids
        .open_id(&partitions, &id, None)
        .expect("it is authentic");
    let hashes = partitions.iter().map(|partition| partition.hash);
    let next = ids.seal_id(&hashes.zip(positions).collect::<Vec<_>>());
    assert!(next.len() <= 2 * id.len() + 100, "the next id is inflated");
}

fn stamp_of(nodes: u8) -> HistoryStamp {
    let change = |node| (NodeTag::of(NodeId([node; 32])), StoreChange::default());
    HistoryStamp {
        read: Frontier {
            changes: (0..nodes).map(change).collect(),
            needed: 1,
        },
        idle_since: None,
        issued: WallMs(0),
    }
}

/// No key may turn an entry into another call, or lead it to another bucket.
fn check_pipeline(body: &[u8], tokens: &TokenKey) {
    let entries = accepted(parse_pipeline(&body.to_vec().into(), BUCKET_NAME));
    for entry in entries.iter().flatten() {
        let path = entry.raw_path();
        assert_eq!(Target::parse(&path), entry.target());
        assert_eq!(Query::parse(&entry.raw_query()), entry.query());

        if let Ok(target) = entry.target()
            && let Ok(query) = entry.query()
            && let Ok(call) = route(entry.method(), &target, &query)
        {
            assert_eq!(call, entry.call());
            assert_eq!(path.split('/').nth(1), Some(BUCKET_NAME));

            let key = target.partition_key.unwrap_or_default();
            check_transact(&key, &entry.body, entry.bytes_to_reserve(), tokens);
        }
    }
}

fn check_watch(watch: Result<WatchQuery, ApiError>) {
    let Some(watch) = accepted(watch) else {
        return;
    };
    accepted(watch.keys());
    let ids = BucketEventIds::new(
        TokenKey::new(&[0; 32]),
        BucketId([0; 32]),
        &troupe_control::PartitionScope::ALL,
        troupe_polls::feed::BucketListed::Items,
    );
    let _ = watch.last_event_id.map(|id| ids.open(&id));
}

/// The permission to write and read a whole bucket.
fn grant() -> Grant {
    static CONTROL: LazyLock<Arc<ControlSnapshot>> = LazyLock::new(|| founded_cluster().1);
    let key = ACCESS_KEY.parse().expect("a key id");
    let signed = Authenticated {
        key,
        session_token: None,
        url_expires_s: None,
        payload: PayloadCheck::Unsigned,
    };
    let requester = Requester::new(&signed, &CONTROL).expect("there is no session token");
    Grant::new(&CONTROL, &requester, BUCKET_NAME, Access::Write).expect("the key owns the bucket")
}
