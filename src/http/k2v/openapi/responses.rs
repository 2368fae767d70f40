//! The shapes of response bodies. The calls write these byte by byte, without building them first. The part `openapi`
//! of the gate checks that real responses have exactly these fields.

#![expect(dead_code, reason = "only the schemas of these types are used")]

use schemars::JsonSchema;

/// A value in standard base64 with padding.
#[derive(JsonSchema)]
#[schemars(inline, extend("contentEncoding" = "base64"))]
pub(super) struct Base64(String);

/// Why a call failed.
#[derive(JsonSchema)]
pub(super) struct ErrorResponse {
    /// What programs should go by. Each response lists its codes.
    code: String,
    /// What happened and what to do, for people.
    message: String,
    /// The region that requests must be signed for.
    region: String,
    /// The path of the request.
    path: String,
    /// Only in the 412 of a batch: the items whose conditions failed.
    #[serde(default)]
    failed: Vec<FailedItem>,
    /// Only with `RequestTimeTooSkewed`: the node's clock in Unix seconds, by which a client can sign again.
    #[serde(default, rename = "serverTime")]
    server_time: u64,
}

/// An item whose condition failed, as it is now.
#[derive(JsonSchema)]
struct FailedItem {
    /// The partition key.
    pk: String,
    /// The sort key.
    sk: String,
    #[serde(flatten)]
    version: WrittenItem,
}

/// The version of an item.
#[derive(JsonSchema)]
pub(super) struct WrittenItem {
    /// The causality token for the next write.
    ct: String,
    /// The ETag, with its quotes.
    etag: String,
}

/// An item of a listing.
#[derive(JsonSchema)]
struct ListedItem {
    /// The sort key.
    sk: String,
    /// The causality token that covers these values.
    ct: String,
    /// The ETag, with its quotes. Listings have it if `etags` is set, and events always.
    etag: Option<String>,
    /// The concurrent values. `null` is a tombstone.
    v: Vec<Option<Base64>>,
    /// When each value expires, in Unix seconds. Absent if none does.
    expires: Option<Vec<Option<u64>>>,
}

/// The bounds of the query, as they were sent.
#[derive(JsonSchema)]
struct EchoedBounds {
    /// Only keys that begin with it.
    prefix: Option<String>,
    /// The first key, inclusive.
    start: Option<String>,
    /// The last key, exclusive.
    end: Option<String>,
}

/// The rest of a paged query as it was sent, and where the next page begins.
#[derive(JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Paging {
    #[serde(flatten)]
    bounds: EchoedBounds,
    /// The maximum number of results.
    limit: Option<u64>,
    /// Whether keys descend.
    reverse: bool,
    /// Whether `limit` cut the listing short.
    more: bool,
    /// The first key that was not returned: the `start` of the next page.
    next_start: Option<String>,
}

/// One query of ReadBatch with its items.
#[derive(JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct ReadResult {
    partition_key: String,
    single_item: bool,
    conflicts_only: bool,
    tombstones: bool,
    #[serde(flatten)]
    paging: Paging,
    /// The items, in the order of their sort keys.
    items: Vec<ListedItem>,
}

/// One query of DeleteBatch with its count.
#[derive(JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct DeleteResult {
    partition_key: String,
    single_item: bool,
    #[serde(flatten)]
    bounds: EchoedBounds,
    /// The items that held a value when the call read them. A concurrent call may count the same ones.
    deleted_items: u64,
}

/// The changes of a range.
#[derive(JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct PollResult {
    /// The marker for the next poll.
    seen_marker: String,
    /// The items that changed, deleted ones included.
    items: Vec<ListedItem>,
}

/// What a take has deleted.
#[derive(JsonSchema)]
pub(super) struct TakeResult {
    /// Empty only if the range was empty. There may be fewer than `limit` although more exist.
    items: Vec<TakenItem>,
}

/// An item that was taken.
#[derive(JsonSchema)]
struct TakenItem {
    /// The sort key.
    sk: String,
    /// The values, without tombstones.
    v: Vec<Base64>,
    /// When each value would have expired, in Unix seconds. Absent if none would.
    expires: Option<Vec<Option<u64>>>,
}

/// A page of a bucket's partitions.
#[derive(JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct IndexResult {
    #[serde(flatten)]
    paging: Paging,
    /// The partitions that hold a value, in the order of their keys.
    partition_keys: Vec<IndexedPartition>,
}

/// A partition with its exact counters.
#[derive(JsonSchema)]
struct IndexedPartition {
    /// The partition key.
    pk: String,
    /// Items that hold a value.
    entries: u64,
    /// Items that hold two or more different values, a tombstone counting as one.
    conflicts: u64,
    /// Values, tombstones not counted.
    values: u64,
    /// Their total length.
    bytes: u64,
}

/// An item as it is now.
#[derive(JsonSchema)]
pub(super) struct ItemEvent {
    /// The partition key.
    pk: String,
    #[serde(flatten)]
    item: ListedItem,
}

/// The client must drop a part of its copy. The present items of that part follow.
#[derive(JsonSchema)]
pub(super) struct ResetEvent {
    /// The partition key, or `null` for all partitions.
    pk: Option<String>,
}

/// The client has every write that was acknowledged before it connected.
#[derive(JsonSchema)]
pub(super) struct ReadyEvent {}
