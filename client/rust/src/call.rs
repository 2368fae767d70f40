//! [`Call`], which describes one K2V request completely, except for its date and signature.

use crate::batch::{BatchDelete, BatchInsert, BatchRead};
use crate::error::InvalidArgument;
use crate::expiry::{Expiry, whole_seconds};
use crate::item::Value;
use crate::json::TryIntoData;
use crate::op::{Condition, Op, WireTake};
use crate::poll::{PollRange, WireQuery};
use crate::range::KeyRange;
use crate::raw::RawRequest;
use crate::retry::Safety;
use crate::seconds::Seconds;
use crate::sign::Signer;
use crate::token::{CausalityToken, SeenMarker};
use crate::{limits, percent};
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method};
use serde::Serialize;
use serde_json::json;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub(crate) const CAUSALITY_TOKEN: HeaderName = HeaderName::from_static("x-garage-causality-token");

/// An unsigned K2V request, which can be signed and sent any number of times.
///
/// [`K2vClient`](crate::K2vClient) builds, signs and sends calls itself. Use this type to send the
/// signed request by other means, for example in a test of a server.
///
/// ```
/// use k2v_client::{Call, K2vClient};
/// # fn main() -> Result<(), k2v_client::Error> {
/// let client = K2vClient::new("garage", "http://localhost:3902", "GK1", "secret")?;
/// let call = Call::read_item("my-bucket", "a/b", "key")?;
/// let request = client.signed_request(&call)?;
/// assert_eq!(request.uri(), "http://localhost:3902/my-bucket/a%2Fb?sort_key=key");
/// assert!(request.headers().contains_key("authorization"));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Call {
    /// The name of the operation in the K2V protocol, such as `ReadItem`.
    pub(crate) operation: &'static str,
    pub(crate) method: Method,
    /// The percent-encoded request path: `/bucket` or `/bucket/partition-key`.
    pub(crate) path: String,
    /// The percent-encoded query string. The parameters are sorted by name, and each has a `=` even
    /// if its value is empty.
    pub(crate) query: String,
    pub(crate) accept: Option<HeaderValue>,
    /// Whether the response may be compressed, as that of a watch is.
    pub(crate) accepts_gzip: bool,
    pub(crate) content_type: Option<HeaderValue>,
    pub(crate) token: Option<HeaderValue>,
    pub(crate) body: Bytes,
    pub(crate) safety: Safety,
    /// How long the server may wait before it responds, for a long poll or a take that waits for
    /// items. `None` for other calls.
    pub(crate) held: Option<Duration>,
    /// How long a call with an idempotency key keeps retrying after 429 responses, if that should
    /// be shorter than the retry policy allows.
    pub(crate) time_limit: Option<Duration>,
    pub(crate) line: CallQueue,
    /// The data needed to send this call as an entry of a pipeline request. `None` if this kind of
    /// call cannot be pipelined.
    pub(crate) shareable: Option<Arc<Shareable>>,
    /// Whether this call is a probe, which only checks that a server responds.
    pub(crate) is_probe: bool,
    /// The idempotency key of an earlier request that this call retries. An attempt of that earlier
    /// request may already have been applied.
    pub(crate) retried_id: Option<String>,
    /// The idempotency key that all attempts of this write share.
    ///
    /// The key is created when the first attempt leaves the client's call queue, because a key
    /// contains its creation time and could otherwise expire during a long wait in the queue.
    pub(crate) id: Option<Arc<OnceLock<String>>>,
    /// Whether the current attempt has been handed to a connection or to a pipeline request, so
    /// that the server may have received it.
    pub(crate) may_be_sent: Arc<AtomicBool>,
    /// The signer for the current attempt. If `None`, the client's current credentials are used.
    pub(crate) signer: Option<Arc<Signer>>,
    /// The id of the access key that signed an earlier attempt which may have been applied.
    ///
    /// Retries must use the same access key. Idempotency keys are scoped to one access key, so
    /// under another access key the cluster would apply the write a second time.
    pub(crate) bound_key_id: Option<String>,
}

/// A call that can be sent as an entry of a pipeline request, with its keys not percent-encoded.
#[derive(Debug)]
pub(crate) enum Shareable {
    ReadItem {
        pk: String,
        sk: String,
    },
    /// A transaction on partition `pk`. The operations are in the body of the [`Call`].
    Transact {
        pk: String,
    },
}

/// The client-side queue in which a call waits. Each queue has its own limit of
/// [`limits::CALLS_MAX`] concurrent calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallQueue {
    Usual,
    /// The queue for calls that renew or release a lease. They have their own queue because the
    /// lease could expire while they wait behind a burst of other calls.
    Leases,
}

pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");
const OCTET_STREAM: HeaderValue = HeaderValue::from_static("application/octet-stream");
/// The `Accept` header of an item read. It lets the server return a single value as raw bytes, and
/// several values as a JSON list.
const ANY_VALUES: HeaderValue =
    HeaderValue::from_static("application/octet-stream, application/json");

/// The partition key and sort key of the item that is read to find out whether the server is
/// Troupe. The item need not exist.
pub(crate) const PROBE_KEY: &str = "k2v-client-trial";

/// The JSON body of a `Watch` request. If neither `partitions` nor `prefix` is set, the request
/// watches the whole bucket.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct WireWatch {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) partitions: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) prefix: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_event_id: Option<SeenMarker>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) prune: bool,
}

impl Call {
    /// Reads one item.
    pub fn read_item(bucket: &str, pk: &str, sk: &str) -> Result<Self, InvalidArgument> {
        let mut call = Self::new(
            "ReadItem",
            Method::GET,
            partition_path(bucket, pk)?,
            Safety::Read,
        );
        call.accept = Some(ANY_VALUES);
        call.query = query([("sort_key", sort_key(sk)?)]);
        call.shareable = Some(Arc::new(Shareable::ReadItem {
            pk: pk.to_owned(),
            sk: sk.to_owned(),
        }));
        Ok(call)
    }

    /// Waits until an item has a value that the token does not cover. Without a timeout, the server
    /// waits for 300 seconds.
    pub fn poll_item(
        bucket: &str,
        pk: &str,
        sk: &str,
        token: &CausalityToken,
        timeout: Option<Duration>,
    ) -> Result<Self, InvalidArgument> {
        let mut call = Self::read_item(bucket, pk, sk)?;
        call.operation = "PollItem";
        call.shareable = None;
        let seconds = timeout.map(|timeout| whole_seconds(timeout).to_string());
        call.query = query(
            [
                ("causality_token", token_text(token)?),
                ("sort_key", sort_key(sk)?),
            ]
            .into_iter()
            .chain(seconds.as_deref().map(|seconds| ("timeout", seconds))),
        );
        call.held = Some(timeout.unwrap_or(limits::POLL_TIMEOUT_DEFAULT));
        Ok(call)
    }

    /// Writes one value, which replaces the values that the token covers, or is added as a
    /// concurrent value.
    pub fn insert_item(
        bucket: &str,
        pk: &str,
        sk: &str,
        value: impl TryIntoData,
        token: Option<&CausalityToken>,
    ) -> Result<Self, InvalidArgument> {
        let value = value.try_into_data().map_err(InvalidArgument::Value)?;
        Self::write(
            bucket,
            &BatchInsert {
                token: token.cloned(),
                ..BatchInsert::new(pk, sk, value)
            },
        )
    }

    /// Deletes what the token covers.
    pub fn delete_item(
        bucket: &str,
        pk: &str,
        sk: &str,
        token: &CausalityToken,
    ) -> Result<Self, InvalidArgument> {
        Self::write(bucket, &BatchInsert::delete(pk, sk, token))
    }

    /// Builds a call that writes or deletes one item, with the token, condition and expiry of `op`.
    ///
    /// A write with a condition is sent as a batch of one write, which uses `POST`. A proxy may
    /// retry a `PUT` or `DELETE` whose response was lost, and the retry would then fail its
    /// condition because the first attempt was applied.
    pub fn write(bucket: &str, op: &BatchInsert) -> Result<Self, InvalidArgument> {
        if op.condition.is_some() {
            return Ok(Self::insert_batch(bucket, std::slice::from_ref(op))?.asking_for_tokens());
        }

        check_options(op)?;
        let (operation, method) = if op.value.is_tombstone() {
            ("DeleteItem", Method::DELETE)
        } else {
            ("InsertItem", Method::PUT)
        };
        let mut call = Self::new(
            operation,
            method,
            partition_path(bucket, &op.partition_key)?,
            write_safety([op]),
        );

        let expiry = op
            .expiry
            .and_then(Expiry::parameter)
            .map(|(name, seconds)| (name, seconds.to_string()));
        let mut pairs = vec![("sort_key", sort_key(&op.sort_key)?)];
        pairs.extend(
            expiry
                .as_ref()
                .map(|(name, seconds)| (*name, seconds.as_str())),
        );
        pairs.sort_unstable();
        call.query = query(pairs);

        call.token = op.token.as_ref().map(token_header).transpose()?;
        if let Value::Data(data) = &op.value {
            call.content_type = Some(OCTET_STREAM);
            call.body = data.clone();
        }
        Ok(call)
    }

    /// Lists the partitions of a bucket.
    pub fn read_index(bucket: &str, range: &KeyRange) -> Result<Self, InvalidArgument> {
        Self::list_partitions(bucket, range, true)
    }

    /// Builds a `ReadIndex` call. Its counters include the receipts of local copies only if
    /// `with_receipts` is set.
    pub(crate) fn list_partitions(
        bucket: &str,
        range: &KeyRange,
        with_receipts: bool,
    ) -> Result<Self, InvalidArgument> {
        let mut call = Self::new("ReadIndex", Method::GET, bucket_path(bucket)?, Safety::Read);
        let limit = range.limit.map(|limit| limit.to_string());
        call.query = query(
            [
                ("end", range.end.as_deref()),
                ("limit", limit.as_deref()),
                ("prefix", range.prefix.as_deref()),
                ("receipts", (!with_receipts).then_some("false")),
                ("reverse", range.reverse.then_some("true")),
                ("start", range.start.as_deref()),
            ]
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?))),
        );
        Ok(call)
    }

    /// Writes several values, of any partitions.
    pub fn insert_batch(bucket: &str, ops: &[BatchInsert]) -> Result<Self, InvalidArgument> {
        for op in ops {
            partition_key(&op.partition_key)?;
            sort_key(&op.sort_key)?;
            op.token.as_ref().map(token_text).transpose()?;
            check_options(op)?;
        }
        let call = Self::new(
            "InsertBatch",
            Method::POST,
            bucket_path(bucket)?,
            write_safety(ops),
        );
        call.with_json(&ops)
    }

    /// Reads several ranges or items, of any partitions.
    pub fn read_batch(bucket: &str, queries: &[BatchRead]) -> Result<Self, InvalidArgument> {
        for query in queries {
            partition_key(&query.partition_key)?;
        }
        Self::post("ReadBatch", bucket_path(bucket)?, "search", Safety::Read).with_json(&queries)
    }

    /// Deletes several ranges or items, of any partitions.
    pub fn delete_batch(bucket: &str, queries: &[BatchDelete]) -> Result<Self, InvalidArgument> {
        for query in queries {
            partition_key(&query.partition_key)?;
        }
        Self::post(
            "DeleteBatch",
            bucket_path(bucket)?,
            "delete",
            Safety::BlindWrite,
        )
        .with_json(&queries)
    }

    /// Builds a `DeleteBatch` call whose queries are `ordered`.
    pub(crate) fn delete_ranges(
        bucket: &str,
        queries: &[BatchDelete],
    ) -> Result<Self, InvalidArgument> {
        let ordered = queries.iter().map(|query| {
            let mut query = json!(query);
            query["ordered"] = true.into();
            query
        });
        Self::delete_batch(bucket, queries)?.with_json(&ordered.collect::<Vec<_>>())
    }

    /// Builds a `PollRange` call. Without `seen`, it reads the range and returns a marker. With
    /// `seen`, it waits until the range has a change that the marker does not cover. Without a
    /// timeout, the server waits for 300 seconds.
    pub fn poll_range(
        bucket: &str,
        pk: &str,
        range: &PollRange,
        seen: Option<&SeenMarker>,
        timeout: Option<Duration>,
    ) -> Result<Self, InvalidArgument> {
        let mut call = Self::post(
            "PollRange",
            partition_path(bucket, pk)?,
            "poll_range",
            Safety::Read,
        );
        call.held = Some(timeout.unwrap_or(limits::POLL_TIMEOUT_DEFAULT));
        call.with_json(&WireQuery {
            range,
            timeout: timeout.map(whole_seconds),
            seen_marker: seen,
        })
    }

    /// Returns the time allowed for uploading the request body, assuming the rate
    /// `limits::UPLOAD_BYTES_PER_S_MIN`. The time is estimated from the size because network
    /// buffers hide the upload's real progress from the client.
    pub(crate) fn upload_time(&self) -> Duration {
        Duration::from_secs(self.body.len() as u64 / limits::UPLOAD_BYTES_PER_S_MIN)
    }

    /// Returns the request path without the partition key: `/bucket`.
    pub(crate) fn bucket_path(&self) -> &str {
        let second_slash = self.path.match_indices('/').nth(1);
        second_slash.map_or(&self.path, |(at, _)| &self.path[..at])
    }

    /// Returns the bucket name as it appears in the request path, which is percent-encoded.
    pub(crate) fn bucket(&self) -> &str {
        self.bucket_path().trim_start_matches('/')
    }

    /// Returns a probe, which checks whether a server responds: a `ReadBatch` without queries for
    /// this call's bucket. Troupe rejects the probe while the node's disk is stalled, and Garage
    /// always answers it.
    pub(crate) fn probe(&self) -> Self {
        let path = self.bucket_path().to_owned();
        let mut call = Self::post("ReadBatch", path, "search", Safety::Read);
        call.body = Bytes::from_static(b"[]");
        call.content_type = Some(JSON);
        call.is_probe = true;
        call.signer.clone_from(&self.signer);
        call
    }

    pub(crate) fn item_limits() -> Self {
        Self::new(
            "Limits",
            Method::GET,
            "/.well-known/k2v-limits".into(),
            Safety::Read,
        )
    }

    /// Builds a `Take` call, which atomically reads and deletes items of one partition.
    pub(crate) fn take(
        bucket: &str,
        pk: &str,
        take: &WireTake<'_>,
    ) -> Result<Self, InvalidArgument> {
        let mut call = Self::post(
            "Take",
            partition_path(bucket, pk)?,
            "take",
            Safety::ConditionalWrite,
        );
        call.held = take.wait.map(Seconds::duration);
        call.with_json(take)
    }

    pub(crate) fn transact(bucket: &str, pk: &str, ops: &[Op]) -> Result<Self, InvalidArgument> {
        #[derive(Serialize)]
        struct WireTransact<T> {
            ops: Vec<T>,
        }
        for op in ops {
            sort_key(op.sort_key())?;
            op.check_value()?;
        }
        let safety = if ops.iter().all(Op::is_read) {
            Safety::Read
        } else {
            Safety::ConditionalWrite
        };
        let mut call = Self::post("Transact", partition_path(bucket, pk)?, "transact", safety);
        call.shareable = Some(Arc::new(Shareable::Transact { pk: pk.to_owned() }));
        call = call.with_json(&WireTransact {
            ops: ops.iter().map(Op::in_request).collect(),
        })?;

        let attached: Vec<_> = ops.iter().filter_map(Op::attached).collect();
        if !attached.is_empty() {
            let parts = [&[&call.body[..], b"\0"], &attached[..]].concat();
            call.body = parts.concat().into();
            call.content_type = Some(OCTET_STREAM);
        }
        Ok(call)
    }

    /// Builds a `Pipeline` call, whose `body` contains several other calls. The pipeline is retried
    /// like a read, because each call in it is safe to retry.
    pub(crate) fn pipeline(bucket_path: &str, signer: Arc<Signer>, body: Bytes) -> Self {
        Self {
            content_type: Some(JSON),
            signer: Some(signer),
            body,
            ..Self::post("Pipeline", bucket_path.to_owned(), "pipeline", Safety::Read)
        }
    }

    /// Builds a `ReadBatch` call that returns only the sort keys of the items that match `search`.
    pub(crate) fn read_keys(bucket: &str, search: &BatchRead) -> Result<Self, InvalidArgument> {
        let mut keys_only = json!(search);
        keys_only["keysOnly"] = true.into();
        Self::read_batch(bucket, std::slice::from_ref(search))?.with_json(&[keys_only])
    }

    /// Returns a clone of this call that carries the idempotency key `id`.
    ///
    /// If the body is a JSON object, `id` becomes its first field. The body of a batch is a JSON
    /// list, so there `id` becomes the first query parameter.
    pub(crate) fn with_id(&self, id: &str) -> Self {
        let mut copy = self.clone();
        match self.body.strip_prefix(b"{") {
            Some(b"}") => copy.body = format!(r#"{{"id":"{id}"}}"#).into(),
            Some(fields) => {
                copy.body = [format!(r#"{{"id":"{id}","#).as_bytes(), fields]
                    .concat()
                    .into();
            }
            None => copy.query = format!("id={id}&{}", self.query),
        }
        copy
    }

    /// Builds a `Watch` call, which opens or resumes a stream of change events. The partition keys
    /// and the last event id are sent in the body, because together they may not fit in a URL.
    pub(crate) fn watch(bucket: &str, watch: &WireWatch) -> Result<Self, InvalidArgument> {
        if watch.prefix.as_deref() == Some("") {
            return Err(InvalidArgument::EmptyPrefix);
        }
        Self::post("Watch", bucket_path(bucket)?, "watch", Safety::Read).with_json(watch)
    }

    /// Builds the call for a request that another library has composed.
    pub(crate) fn raw(bucket: &str, request: RawRequest) -> Result<Self, InvalidArgument> {
        let path = match &request.partition_key {
            Some(pk) => partition_path(bucket, pk)?,
            None => bucket_path(bucket)?,
        };
        let safety = match (request.is_read, request.has_idempotency_key) {
            (true, _) => Safety::Read,
            (false, true) => Safety::ConditionalWrite,
            (false, false) => Safety::BlindWrite,
        };
        let mut pairs: Vec<_> = request
            .query
            .iter()
            .map(|(name, value)| (&**name, &**value))
            .collect();
        pairs.sort_unstable();
        Ok(Self {
            query: query(pairs),
            content_type: (!request.body.is_empty()).then_some(JSON),
            body: request.body,
            id: request.has_idempotency_key.then(Arc::default),
            ..Self::new("Raw", request.method, path, safety)
        })
    }

    /// Builds a `Revoke` call for the temporary credentials that `field` (`prefix`, `subject` or
    /// `allPartitions`) selects with `value`.
    ///
    /// The call is safe to retry: at worst a retry also revokes credentials that were issued while
    /// the call was in flight.
    pub(crate) fn revoke(
        bucket: &str,
        field: &str,
        value: &serde_json::Value,
        now_ms: u64,
    ) -> Result<Self, InvalidArgument> {
        Self::post(
            "Revoke",
            bucket_path(bucket)?,
            "revoke",
            Safety::CoveredWrite,
        )
        .with_json(&json!({ field: value, "now": now_ms }))
    }

    /// Adds the query parameter `tokens` to an `InsertBatch` call, so that the response contains
    /// the causality token and ETag of each write.
    pub(crate) fn asking_for_tokens(self) -> Self {
        Self {
            query: query([("tokens", "")]),
            ..self
        }
    }

    /// Builds a `POST` call whose only query parameter is `action`, with an empty value.
    fn post(operation: &'static str, path: String, action: &'static str, safety: Safety) -> Self {
        Self {
            query: query([(action, "")]),
            ..Self::new(operation, Method::POST, path, safety)
        }
    }

    fn new(operation: &'static str, method: Method, path: String, safety: Safety) -> Self {
        Self {
            operation,
            method,
            path,
            query: String::new(),
            accept: None,
            accepts_gzip: false,
            content_type: None,
            token: None,
            body: Bytes::new(),
            safety,
            held: None,
            time_limit: None,
            line: CallQueue::Usual,
            shareable: None,
            is_probe: false,
            retried_id: None,
            id: None,
            may_be_sent: Arc::default(),
            signer: None,
            bound_key_id: None,
        }
    }

    fn with_json(mut self, body: &impl Serialize) -> Result<Self, InvalidArgument> {
        // Queries hold only strings, numbers and lists, so serialising them cannot fail in
        // practice.
        self.body = serde_json::to_vec(body)
            .map_err(InvalidArgument::Json)?
            .into();
        self.content_type = Some(JSON);
        Ok(self)
    }
}

/// Returns how safe it is to retry a request that contains `ops`. The least safe write determines
/// the result.
fn write_safety<'a>(ops: impl IntoIterator<Item = &'a BatchInsert>) -> Safety {
    let safety = |op: &BatchInsert| match (&op.condition, &op.token) {
        (Some(_), _) => Safety::ConditionalWrite,
        (None, None) => Safety::BlindWrite,
        (None, Some(_)) if op.value.is_tombstone() => Safety::CoveredWrite,
        (None, Some(_)) => Safety::ReplacingWrite,
    };
    ops.into_iter()
        .map(safety)
        .max()
        .unwrap_or(Safety::CoveredWrite)
}

fn check_options(op: &BatchInsert) -> Result<(), InvalidArgument> {
    if op.token.is_some() && op.condition.is_some() {
        return Err(InvalidArgument::TokenAndCondition);
    }
    if op.value.is_tombstone() && op.expiry.is_some() {
        return Err(InvalidArgument::ExpiringDeletion);
    }
    op.condition.as_ref().map_or(Ok(()), Condition::check)
}

fn bucket_path(bucket: &str) -> Result<String, InvalidArgument> {
    if bucket.is_empty() {
        return Err(InvalidArgument::EmptyBucket);
    }
    if bucket.contains("://") {
        return Err(InvalidArgument::UrlAsBucket);
    }
    Ok(format!("/{}", percent::encoded_segment(bucket)))
}

fn partition_path(bucket: &str, pk: &str) -> Result<String, InvalidArgument> {
    Ok(format!(
        "{}/{}",
        bucket_path(bucket)?,
        percent::encoded_segment(partition_key(pk)?)
    ))
}

fn partition_key(pk: &str) -> Result<&str, InvalidArgument> {
    if pk.is_empty() {
        Err(InvalidArgument::EmptyPartitionKey)
    } else {
        Ok(pk)
    }
}

fn sort_key(sk: &str) -> Result<&str, InvalidArgument> {
    if sk.is_empty() {
        Err(InvalidArgument::EmptySortKey)
    } else {
        Ok(sk)
    }
}

fn token_header(token: &CausalityToken) -> Result<HeaderValue, InvalidArgument> {
    HeaderValue::from_str(token_text(token)?).map_err(InvalidArgument::Token)
}

/// Returns the text of `token`, or an error if it is empty.
///
/// An empty token usually comes from a failed read. A server could treat it as no token, and the
/// write would then add a sibling instead of replacing the old value.
fn token_text(token: &CausalityToken) -> Result<&str, InvalidArgument> {
    match token.as_str() {
        "" => Err(InvalidArgument::EmptyToken),
        text => Ok(text),
    }
}

/// Encodes a query. The pairs must be sorted by name, so that the sent query equals the signed one.
fn query<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let mut query = String::new();
    for (name, value) in pairs {
        let separator = if query.is_empty() { "" } else { "&" };
        query.extend([separator, name, "=", &percent::encoded(value)]);
    }
    query
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(call: Result<Call, InvalidArgument>, method: &str, target: &str, body: &str) {
        let call = call.unwrap();
        let found = if call.query.is_empty() {
            call.path
        } else {
            format!("{}?{}", call.path, call.query)
        };
        assert_eq!(found, target);
        assert_eq!(call.method, method);
        assert_eq!(call.body, body.as_bytes());
    }

    #[test]
    fn each_call_is_the_request_that_the_protocol_names() {
        let token = CausalityToken::from("tok");
        let marker = SeenMarker::from("mark");
        let a_minute = Some(Duration::from_secs(60));
        let all = PollRange::all();
        check(Call::read_item("b", "p", "s"), "GET", "/b/p?sort_key=s", "");
        check(
            Call::poll_item("b", "p", "s", &token, a_minute),
            "GET",
            "/b/p?causality_token=tok&sort_key=s&timeout=60",
            "",
        );
        check(
            Call::poll_item("b", "p", "s", &token, None),
            "GET",
            "/b/p?causality_token=tok&sort_key=s",
            "",
        );
        check(
            Call::insert_item("b", "p", "s", "v", None),
            "PUT",
            "/b/p?sort_key=s",
            "v",
        );
        check(
            Call::delete_item("b", "p", "s", &token),
            "DELETE",
            "/b/p?sort_key=s",
            "",
        );
        check(
            Call::write(
                "b",
                &BatchInsert::new("p", "s", Value::Tombstone).if_exists(),
            ),
            "POST",
            "/b?tokens=",
            r#"[{"pk":"p","sk":"s","ct":null,"v":null,"if":"exists"}]"#,
        );
        check(Call::read_index("b", &KeyRange::all()), "GET", "/b", "");
        check(
            Call::read_index(
                "b",
                &KeyRange::all()
                    .prefix("p/")
                    .start("p/1")
                    .end("")
                    .limit(0)
                    .reverse(),
            ),
            "GET",
            "/b?end=&limit=0&prefix=p%2F&reverse=true&start=p%2F1",
            "",
        );
        check(Call::insert_batch("b", &[]), "POST", "/b", "[]");
        check(Call::read_batch("b", &[]), "POST", "/b?search=", "[]");
        check(Call::delete_batch("b", &[]), "POST", "/b?delete=", "[]");
        check(
            Call::poll_range("b", "p", &all, Some(&marker), None),
            "POST",
            "/b/p?poll_range=",
            r#"{"seenMarker":"mark"}"#,
        );
    }

    #[test]
    fn a_probe_is_an_empty_read_batch_of_the_same_bucket() {
        for call in [
            Call::read_index("a b", &KeyRange::all()),
            Call::insert_item("a b", "p/q", "s", "v", None),
        ] {
            let probe = call.unwrap().probe();
            assert_eq!(probe.safety, Safety::Read);
            check(Ok(probe), "POST", "/a%20b?search=", "[]");
        }
    }

    #[test]
    fn only_deletions_with_a_token_count_as_covered() {
        let token = CausalityToken::from("tok");
        let safety = |call: Result<Call, InvalidArgument>| call.unwrap().safety;
        assert_eq!(safety(Call::read_item("b", "p", "s")), Safety::Read);
        assert_eq!(
            safety(Call::insert_item("b", "p", "s", "v", None)),
            Safety::BlindWrite
        );
        assert_eq!(
            safety(Call::insert_item("b", "p", "s", "v", Some(&token))),
            Safety::ReplacingWrite
        );
        assert_eq!(
            safety(Call::delete_item("b", "p", "s", &token)),
            Safety::CoveredWrite
        );
        let covered = BatchInsert::delete("p", "s", &token);
        let blind = BatchInsert::new("p", "s", "v");
        assert_eq!(
            safety(Call::insert_batch("b", std::slice::from_ref(&covered))),
            Safety::CoveredWrite
        );
        assert_eq!(
            safety(Call::insert_batch("b", &[covered.clone(), blind])),
            Safety::BlindWrite
        );
        let conditional = BatchInsert::new("p", "s", "v").if_exists();
        assert_eq!(
            safety(Call::write("b", &conditional)),
            Safety::ConditionalWrite
        );
        assert_eq!(
            safety(Call::insert_batch("b", &[conditional, covered])),
            Safety::ConditionalWrite
        );
    }

    #[test]
    fn options_that_exclude_each_other_are_refused_before_sending() {
        let deletion = BatchInsert::delete("p", "s", &"tok".into());
        let refusals = |op: BatchInsert| [Call::write("b", &op), Call::insert_batch("b", &[op])];
        for call in refusals(deletion.clone().if_exists()) {
            assert!(
                matches!(call, Err(InvalidArgument::TokenAndCondition)),
                "{call:?}"
            );
        }
        for call in refusals(deletion.expires_in(Duration::from_secs(1))) {
            assert!(
                matches!(call, Err(InvalidArgument::ExpiringDeletion)),
                "{call:?}"
            );
        }
    }

    #[test]
    fn invalid_arguments_are_refused_before_sending() {
        let token = CausalityToken::from("a\nb");
        let refused = |call: Result<Call, InvalidArgument>| call.unwrap_err();
        assert!(matches!(
            refused(Call::read_item("", "p", "s")),
            InvalidArgument::EmptyBucket
        ));
        assert!(matches!(
            refused(Call::read_item("b", "", "s")),
            InvalidArgument::EmptyPartitionKey
        ));
        assert!(matches!(
            refused(Call::read_item("b", "p", "")),
            InvalidArgument::EmptySortKey
        ));
        assert!(matches!(
            refused(Call::delete_item("b", "p", "s", &token)),
            InvalidArgument::Token(_)
        ));
        let op = BatchInsert::new("p", "", "v");
        assert!(matches!(
            refused(Call::insert_batch("b", &[op])),
            InvalidArgument::EmptySortKey
        ));
        let none = CausalityToken::from("");
        let op = BatchInsert::new("p", "s", "v").token(&none);
        for call in [
            Call::insert_item("b", "p", "s", "v", Some(&none)),
            Call::delete_item("b", "p", "s", &none),
            Call::poll_item("b", "p", "s", &none, None),
            Call::insert_batch("b", &[op]),
        ] {
            assert!(matches!(refused(call), InvalidArgument::EmptyToken));
        }
    }
}
