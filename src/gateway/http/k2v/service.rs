//! The inputs of every K2V call handler: the node's services and the admitted request.

use super::garage_tokens::write_context;
use super::hang_up::despite_hang_up;
use super::idempotency_key::idempotency;
use super::item_version::{ItemVersion, TOKEN_HEADER};
use super::quotas::{self, LimitedCaller};
use super::transactor::{Transactor, set_if, transaction_of};
use crate::budget::Budget;
use crate::budget::limits::UNCOUNTED_BYTES_MAX;
use crate::call::{Access, Call};
use crate::http::body::process;
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::limits::QUERIES_PER_REQUEST;
use crate::http::query::Query;
use crate::http::response_budget::ResponseBudget;
use crate::http::rewrites::RewriteMeter;
use crate::http::route::Target;
use crate::http::words::NON_MONOTONIC_HEADER;
use crate::metrics::Top;
use crate::rate::{RateLimiter, Usage};
use actix_web::body::MessageBody;
use actix_web::http::StatusCode;
use actix_web::http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderMap, HeaderValue};
use actix_web::{HttpResponse, HttpResponseBuilder};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;
use troupe_base::ids::{Partition, SortKey};
use troupe_base::job::Stop;
use troupe_causality::{Context, Value};
use troupe_control::{Control, ControlSnapshot};
use troupe_data_plane::quota::WriteDemand;
use troupe_data_plane::{BucketOrigin, Replicas};
use troupe_quorum::ReadError;
use troupe_shard::{Condition, ItemWrite, UnknownCause, WriteError, WrittenVersion};

/// The content type of JSON responses. Clients compare it for exact equality.
pub(super) const JSON: HeaderValue = HeaderValue::from_static("application/json");

pub(super) fn json_ok(body: impl MessageBody + 'static) -> HttpResponse {
    HttpResponse::Ok()
        .insert_header((CONTENT_TYPE, JSON))
        .body(body)
}

/// Starts a 200 response for a stream whose chunks must reach the client immediately. The headers
/// tell proxies not to cache or compress the stream, and tell nginx not to buffer it.
pub(crate) fn unbuffered_ok(content_type: &'static str) -> HttpResponseBuilder {
    HttpResponse::Ok()
        .insert_header((CONTENT_TYPE, content_type))
        .insert_header((CACHE_CONTROL, "no-store, no-transform"))
        .insert_header(("x-accel-buffering", "no"))
        .take()
}

/// The node's services and limits that the K2V call handlers use.
#[derive(Clone)]
pub(crate) struct Service {
    /// The handle for reading from and writing to the replicas of any shard.
    pub(crate) replicas: Replicas,
    pub(crate) value_bytes_max: usize,
    /// The control plane, which provides buckets, access keys, permissions and the layout.
    pub(crate) control: Control,
    /// Signals that the node is shutting down, so that waiting polls return.
    pub(crate) stopping: Stop,
    pub(crate) answers: Arc<Budget>,
    pub(crate) requests: Arc<Budget>,
}

/// A request that is ready to be served. It was signed by a key with the required permission, and
/// its body has been read and checked against the signed hash.
pub(crate) struct Admitted<'r> {
    /// The K2V API call that the request makes.
    pub(crate) call: Call,
    /// The request's bucket, and the caller's permission to access it.
    pub(crate) grant: Grant,
    /// The bucket name and partition key from the request path.
    pub(crate) target: Target<'r>,
    pub(crate) query: Query<'r>,
    pub(crate) method: &'r str,
    /// The request's headers. A pipeline entry has none.
    pub(crate) headers: &'r HeaderMap,
    /// The whole body.
    pub(crate) body: &'r Bytes,
    /// Whether the request uses a presigned URL whose signature does not cover the body, so that
    /// anyone with the URL can choose the body.
    pub(crate) is_body_open: bool,
    /// Whether the request is a pipeline entry. An entry cannot take memory from the response
    /// budget, so that it neither blocks the other entries nor waits for memory that they use.
    pub(crate) is_entry: bool,
    /// The control-plane snapshot that was used to authorise the request.
    pub(crate) control: &'r ControlSnapshot,
    /// The node's region, which is included in every error response.
    pub(crate) region: &'r str,
    /// The statistics of the busiest callers and partitions, in which the request's operations are
    /// counted.
    pub(crate) top: &'r Top,
    pub(crate) rates: &'r Arc<RateLimiter>,
    /// The meter that charges the caller for existing values that a write stores again. `None` if
    /// no byte rate limit applies.
    pub(crate) rewrites: Option<&'r Rc<RewriteMeter>>,
    /// The first partition that the request counted an operation on. Used in the request log.
    pub(crate) first_partition: &'r OnceCell<Partition>,
}

/// What a call handler returns: a response, or a future that produces the response.
pub(crate) enum CallResult {
    /// A response whose status and headers are ready. Its body may still be streamed.
    Now(HttpResponse),
    /// A future that waits for replicas and then produces the response. It must keep only the parts
    /// of the request that it needs, because a poll can wait for a long time.
    Later(LocalBoxFuture<'static, Result<HttpResponse, ApiError>>),
    /// Like [`CallResult::Later`], for a call whose body determines the required permission or
    /// whether the call is a poll. `grant` and `is_poll` replace what was assumed before the body
    /// was parsed.
    Revised {
        grant: Grant,
        is_poll: bool,
        answer: LocalBoxFuture<'static, Result<HttpResponse, ApiError>>,
    },
}

impl CallResult {
    /// Boxes a future that produces the response, and returns it as `CallResult::Later`.
    pub(super) fn later(
        answer: impl Future<Output = Result<HttpResponse, ApiError>> + 'static,
    ) -> Result<CallResult, ApiError> {
        Ok(CallResult::Later(Box::pin(answer)))
    }
}

impl Admitted<'_> {
    /// Records one operation in the traffic statistics, for `partition` or, if that is `None`, for
    /// the bucket as a whole.
    pub(super) fn count(&self, partition: Option<&Partition>) {
        self.count_as(partition, self.call.access());
    }

    /// Like [`Admitted::count`], but the caller specifies whether the operation is a read or a
    /// write.
    pub(super) fn count_as(&self, partition: Option<&Partition>, access: Access) {
        let requester = self.grant.requester();
        self.top.count(
            &requester.key,
            requester.user(),
            self.grant.bucket(),
            partition,
            access,
        );
        if let Some(partition) = partition {
            self.first_partition.get_or_init(|| partition.clone());
        }
    }

    /// Charges the queries of a batch to the caller's request rate limit, and records each query in
    /// the traffic statistics. Fails if the batch has more queries than the limit ever allows, or
    /// if the limit is currently exceeded.
    pub(super) fn count_queries<'q>(
        &self,
        partitions: impl ExactSizeIterator<Item = &'q Partition>,
    ) -> Result<(), ApiError> {
        let queries = partitions.len();
        let allowance = self.grant.allowance();
        let elements_max = allowance
            .batch_requests_max()
            .saturating_mul(QUERIES_PER_REQUEST);
        if queries > elements_max {
            return Err(ApiError::TooManyElements { elements_max });
        }

        self.rates.admit(
            &allowance,
            Usage::Queries((queries / QUERIES_PER_REQUEST) as u64),
        )?;
        if queries == 0 {
            self.count(None);
        }
        partitions.for_each(|partition| self.count(Some(partition)));
        Ok(())
    }

    /// Returns the meter that charges for existing values that the write stores again, or `None` if
    /// the caller has no byte rate limit. Fails with 429 if the caller must wait before such a
    /// write.
    pub(super) fn admit_rewrites(&self) -> Result<Option<Rc<RewriteMeter>>, ApiError> {
        if let Some(rewrites) = self.rewrites {
            rewrites.check()?;
        }
        Ok(self.rewrites.cloned())
    }

    /// Parses a body that may be large.
    pub(super) async fn parse<T: Send + 'static>(
        &self,
        parse: impl FnOnce(&[u8], &Grant) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let grant = self.grant.clone();
        process(self.body, move |body| parse(body, &grant)).await
    }

    /// Returns the partition named in the request path, after checking that the caller may access
    /// it. Also records one operation on it in the traffic statistics.
    pub(super) fn partition(&self) -> Result<Partition, ApiError> {
        let partition = self
            .grant
            .partition(self.target.partition_key.as_deref().unwrap_or_default())?;
        self.count(Some(&partition));
        Ok(partition)
    }

    /// Returns the partition from the request path and the sort key from the query string. Also
    /// records one operation in the traffic statistics.
    pub(super) fn item(&self) -> Result<(Partition, SortKey), ApiError> {
        let sort_key = self.query.sort_key.as_deref().ok_or(ApiError::Parameter {
            name: "sort_key",
            rule: "is missing: it names the item",
        })?;
        Ok((self.partition()?, SortKey::new(sort_key)?))
    }

    pub(super) fn token(&self) -> Result<Option<&str>, ApiError> {
        let mut tokens = self.headers.get_all(TOKEN_HEADER);
        let rule = |rule| ApiError::Header {
            name: "x-garage-causality-token",
            rule,
        };
        match (tokens.next(), tokens.next()) {
            (None, _) => Ok(None),
            (Some(token), None) => token
                .to_str()
                .map(Some)
                .map_err(|_| rule("must be the causality token of a read, unchanged")),
            (Some(_), Some(_)) => Err(rule("must be sent once")),
        }
    }
}

impl Service {
    pub(super) fn response_budget(&self, request: &Admitted<'_>) -> ResponseBudget {
        let answers = (!request.is_entry).then_some(&self.answers);
        ResponseBudget::new(answers, request.grant.budget_owner())
    }

    /// Reads the record of the backup that the request's bucket was restored from, if any. It is
    /// needed to interpret a seen marker or event id from before the restore.
    ///
    /// No memory budget covers the result, so drop it before the next wait.
    pub(super) async fn origin(
        &self,
        request: &Admitted<'_>,
    ) -> Result<Option<BucketOrigin>, ApiError> {
        let bucket = request.grant.bucket();
        match self.replicas.origin(bucket, UNCOUNTED_BYTES_MAX).await {
            Err(ReadError::TooLarge(bytes)) => {
                let _share = self.response_budget(request).item(bytes).await?;
                Ok(self.replicas.origin(bucket, usize::MAX).await?)
            }
            origin => Ok(origin?),
        }
    }

    /// Creates a `Transactor` that runs the request's transactions with the permission in `grant`.
    pub(super) fn transactor(&self, request: &Admitted<'_>, grant: &Grant) -> Transactor {
        Transactor {
            replicas: self.replicas.clone(),
            control: self.control.clone(),
            grant: grant.clone(),
            memory: self.response_budget(request),
            rewrites: request.rewrites.cloned(),
        }
    }

    /// Returns the handle for the request's reads. It makes non-monotonic reads if the
    /// `x-garage-non-monotonic-read` header is `true`.
    pub(super) fn readers(&self, request: &Admitted<'_>) -> Result<Replicas, ApiError> {
        let mut values = request
            .headers
            .get_all(NON_MONOTONIC_HEADER)
            .map(HeaderValue::as_bytes);
        match (values.next(), values.next()) {
            (None | Some(b"false"), None) => Ok(self.replicas.clone()),
            (Some(b"true"), None) => Ok(self.replicas.non_monotonic()),
            _ => Err(ApiError::Header {
                name: "x-garage-non-monotonic-read",
                rule: "must be sent once, as 'true' or 'false'",
            }),
        }
    }

    /// Writes `value` to the item that the request names, as a conditional write if `condition` is
    /// set. Implements both InsertItem and DeleteItem.
    pub(super) fn write_item(
        &self,
        request: &Admitted<'_>,
        condition: Option<Condition>,
        value: Value<'static>,
    ) -> Result<CallResult, ApiError> {
        if let Some(condition) = condition {
            return self.write_item_if(request, condition, value);
        }
        if request.query.id.is_some() {
            return Err(ApiError::IdWithoutCondition);
        }

        let (partition, sort_key) = request.item()?;
        let tokens = request.control.token_key.clone();
        let context = match request.token()? {
            Some(token) => write_context(&tokens, partition.hash, &sort_key, token, &value)?,
            None => Context::empty(),
        };

        let shard = partition.shard();
        let replicas = self.replicas.clone();
        let layout = request.control.layout.clone();
        let writes = Arc::new(vec![ItemWrite {
            partition,
            sort_key,
            context,
            value,
        }]);
        let caller = LimitedCaller::of(&request.grant, &self.control);
        let rewrites = request.admit_rewrites()?;

        CallResult::later(async move {
            let room =
                quotas::reserve(caller, &replicas, || WriteDemand::of_writes(&*writes)).await?;
            let replicas = replicas.within(room.as_ref());
            let written = match rewrites {
                None => replicas.write(&layout, shard, Arc::clone(&writes)).await,
                Some(rewrites) => {
                    let writes = Arc::clone(&writes);
                    let write = async move {
                        let written = replicas.write(&layout, shard, writes).await;
                        written.inspect(|item_versions| rewrites.count(item_versions))
                    };
                    despite_hang_up(Box::pin(write))
                        .await
                        .unwrap_or(Err(WriteError::Unknown(UnknownCause::Stopping)))
                }
            };
            let item_versions = quotas::end_reservation(room, written.map_err(ApiError::from))?;

            // Only a faulty peer sends no item version.
            let WrittenVersion { context, etag, .. } = item_versions
                .first()
                .ok_or(WriteError::Unknown(UnknownCause::Remote))?;
            let version = ItemVersion::seal(
                writes[0].partition.hash,
                &writes[0].sort_key,
                context,
                *etag,
                &tokens,
            );
            Ok(version.response(StatusCode::NO_CONTENT).finish())
        })
    }

    fn write_item_if(
        &self,
        request: &Admitted<'_>,
        condition: Condition,
        value: Value<'static>,
    ) -> Result<CallResult, ApiError> {
        let (partition, sort_key) = request.item()?;
        // A conditional write needs read permission, because its result reveals the item's state.
        request.grant.require_read()?;
        if request.token()?.is_some() {
            return Err(ApiError::TokenAndCondition);
        }

        // The idempotency fingerprint must cover everything that determines the write's effect.
        let query = &request.query;
        let hash = partition.hash;
        let expected: &[u8] = match condition {
            Condition::Absent => b"absent",
            Condition::Exists => b"exists",
            Condition::Matches(etag) => &etag.to_ascii(),
        };
        let [ttl, expires] =
            [&query.ttl, &query.expires].map(|word| word.as_deref().unwrap_or_default().as_bytes());
        let method = request.method.as_bytes();
        let content = [
            method,
            sort_key.as_str().as_bytes(),
            expected,
            ttl,
            expires,
            &request.body[..],
        ];
        let once = idempotency(query.id.as_deref(), request.grant.key(), hash, &content)?;

        let mut transaction = transaction_of(
            partition,
            once,
            vec![set_if(sort_key.clone(), condition, value)],
        );
        let transactor = self.transactor(request, &request.grant);
        let tokens = request.control.token_key.clone();

        CallResult::later(async move {
            let version = |context: &Context, etag| {
                ItemVersion::seal(hash, &sort_key, context, etag, &tokens)
            };
            match transactor.run(&mut transaction).await {
                Ok((results, _)) => {
                    let WrittenVersion { context, etag, .. } = &results[0].item_version;
                    Ok(version(context, *etag)
                        .response(StatusCode::NO_CONTENT)
                        .finish())
                }
                Err(ApiError::Write(WriteError::ConditionFailed(failed))) if failed.len() == 1 => {
                    Err(ApiError::PreconditionFailed(version(
                        &failed[0].context,
                        failed[0].etag,
                    )))
                }
                Err(error) => Err(error),
            }
        })
    }
}
