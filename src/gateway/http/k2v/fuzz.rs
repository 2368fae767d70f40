//! Fuzzing entry points for the parsers of the K2V calls: see `untrusted`.

use super::accept::Accept;
use super::delete_batch::parse_delete_batch;
use super::insert_batch::parse_insert_batch;
use super::poll_range::parse_poll_range;
use super::read_batch::parse_read_batch;
use super::read_index::parse_read_index;
use super::take::parse_take;
use crate::http::grant::Grant;
use crate::http::query::Query;
use crate::http::route::{Target, route};
use crate::http::words::check_head;
use actix_web::http::header::HeaderMap;
use troupe_base::cluster_time::TtlStart;
use troupe_base::ids::BucketId;
use troupe_base::limits::VALUE_BYTES_MAX_DEFAULT;
use troupe_causality::TokenKey;

/// Reads one body as each call would. Refusals are made into the text that a client would see.
pub fn parse_bodies(body: &[u8], bucket: BucketId, tokens: &TokenKey) {
    let grant = &Grant::unrestricted(bucket);
    let _ = parse_insert_batch(body, grant, tokens, VALUE_BYTES_MAX_DEFAULT, TtlStart::default())
        .map_err(|e| e.to_string());
    let _ = parse_read_batch(body, grant).map_err(|e| e.to_string());
    let _ = parse_delete_batch(body, grant).map_err(|e| e.to_string());
    super::watch::parse_untrusted(&Query::default(), body);
    if let Ok(partition) = grant.partition("pk") {
        let _ = parse_poll_range(body, &partition, tokens).map_err(|e| e.to_string());
        let _ = parse_take(body, partition).map_err(|e| e.to_string());
    }
}

/// Reads path and query as the routing would, then the parameters of a listing.
pub fn parse_request_line(raw_path: &str, raw_query: &str, accept: &str) {
    let _ = Accept::parse(std::iter::once(accept));
    let (Ok(target), Ok(query)) = (Target::parse(raw_path), Query::parse(raw_query)) else { return };
    for method in ["GET", "PUT", "POST", "SEARCH", "DELETE", "HEAD", accept] {
        let check =
            |call| check_head(call, method, &query, &HeaderMap::new()).map_err(|error| error.to_string());
        let _ = route(method, &target, &query).map_err(|error| error.to_string()).and_then(check);
    }
    super::watch::parse_untrusted(&query, b"");
    if let Ok(listing) = parse_read_index(&query) {
        let _ = listing.range().map_err(|error| error.to_string());
    }
}
