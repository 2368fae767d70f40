//! Feeds bytes to the parsers of the K2V calls.

use crate::control::{ACCESS_KEY, BUCKET_NAME, founded_cluster};
use actix_web::http::header::HeaderMap;
use std::sync::{Arc, LazyLock};
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::{BucketId, NodeId, Partition, PartitionKey};
use troupe_base::limits::VALUE_BYTES_MAX_DEFAULT;
use troupe_causality::{Frontier, HistoryStamp, NodeTag, SeenMarker, StoreChange, TokenKey};
use troupe_control::ControlSnapshot;
use troupe_gateway::call::Access;
use troupe_gateway::http::k2v::{
    Accept, BucketEventIds, ListEventIds, WatchQuery, parse_delete_batch, parse_insert_batch,
    parse_pipeline, parse_poll_range, parse_read_batch, parse_read_index, parse_revoke, parse_take,
    parse_transact,
};
use troupe_gateway::http::sigv4::{Authenticated, PayloadCheck};
use troupe_gateway::http::{ApiError, Grant, Query, Requester, Target, check_head, route};

/// Reads one body as each call would. Refusals are made into the text that a client would see.
pub(crate) fn parse_bodies(body: &[u8], tokens: &TokenKey) {
    let grant = &grant();
    let _ = parse_insert_batch(
        body,
        None,
        grant,
        tokens,
        VALUE_BYTES_MAX_DEFAULT,
        ClusterTime::default(),
    )
    .map_err(|e| e.to_string());
    let _ = parse_read_batch(body, grant).map_err(|e| e.to_string());
    let _ = parse_delete_batch(body, grant).map_err(|e| e.to_string());
    let _ = parse_revoke(body, Default::default()).map_err(|e| e.to_string());
    check_watch(WatchQuery::from_body(body));
    check_pipeline(body);
    if let Ok(partition) = grant.partition("pk") {
        let _ = parse_poll_range(body, &partition, tokens).map_err(|e| e.to_string());
        let _ = parse_take(body, grant, partition.clone()).map_err(|e| e.to_string());
        let _ = parse_transact(
            body,
            grant,
            partition,
            VALUE_BYTES_MAX_DEFAULT,
            ClusterTime::default(),
        )
        .map_err(|e| e.to_string());
    }
}

/// Reads path and query as the routing would, then the parameters of a listing.
pub(crate) fn parse_request_line(raw_path: &str, raw_query: &str, accept: &str) {
    let _ = Accept::parse(std::iter::once(accept));
    let (Ok(target), Ok(query)) = (Target::parse(raw_path), Query::parse(raw_query)) else {
        return;
    };
    for method in ["GET", "PUT", "POST", "SEARCH", "DELETE", "HEAD", accept] {
        let check = |call| {
            check_head(call, method, &query, &HeaderMap::new()).map_err(|error| error.to_string())
        };
        let _ = route(method, &target, &query)
            .map_err(|error| error.to_string())
            .and_then(check);
    }
    check_watch(WatchQuery::from_url(&query));
    if let Ok(listing) = parse_read_index(&query) {
        let _ = listing.range().map_err(|error| error.to_string());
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
fn check_pipeline(body: &[u8]) {
    let entries = parse_pipeline(&body.to_vec().into(), BUCKET_NAME).map_err(|e| e.to_string());
    for entry in entries.iter().flatten() {
        if let Ok(target) = Target::parse(&entry.raw_path)
            && let Ok(query) = Query::parse(&entry.raw_query)
            && let Ok(call) = route(entry.method, &target, &query)
        {
            assert_eq!(call, entry.call);
            assert_eq!(entry.raw_path.split('/').nth(1), Some(BUCKET_NAME));
        }
    }
}

fn check_watch(watch: Result<WatchQuery, ApiError>) {
    let Ok(watch) = watch.map_err(|error| error.to_string()) else {
        return;
    };
    let _ = watch.keys().map_err(|error| error.to_string());
    let ids = BucketEventIds::new(TokenKey::new(&[0; 32]), BucketId([0; 32]), "");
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
