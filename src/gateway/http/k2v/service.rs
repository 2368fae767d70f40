//! What every K2V call receives: the node's services and the admitted request.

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
use crate::http::sigv4::RequestHead;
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

/// The type of every answer that is not raw bytes. Clients compare it by equality.
pub(super) const JSON: HeaderValue = HeaderValue::from_static("application/json");

pub(super) fn json_ok(body: impl MessageBody + 'static) -> HttpResponse {
    HttpResponse::Ok()
        .insert_header((CONTENT_TYPE, JSON))
        .body(body)
}

/// Begins a stream whose parts must reach the client at once. Proxies must neither cache nor compress
/// it, and nginx must not buffer it.
pub(crate) fn unbuffered_ok(content_type: &'static str) -> HttpResponseBuilder {
    HttpResponse::Ok()
        .insert_header((CONTENT_TYPE, content_type))
        .insert_header((CACHE_CONTROL, "no-store, no-transform"))
        .insert_header(("x-accel-buffering", "no"))
        .take()
}

/// What calls are served with.
#[derive(Clone)]
pub(crate) struct Service {
    /// The replicas of all shards.
    pub(crate) replicas: Replicas,
    pub(crate) value_bytes_max: usize,
    /// Buckets, keys, permissions, layout.
    pub(crate) control: Control,
    /// Whether polls should give up.
    pub(crate) stopping: Stop,
    pub(crate) answers: Arc<Budget>,
    pub(crate) requests: Arc<Budget>,
}

/// A request that may be served: signed by a key with the permission, its body read and compared
/// with its digest.
pub(crate) struct Admitted<'r> {
    /// What it asks for.
    pub(crate) call: Call,
    /// The bucket, and the permission for it.
    pub(crate) grant: Grant,
    /// The path.
    pub(crate) target: Target<'r>,
    pub(crate) query: Query<'r>,
    /// The head, for the headers that only some calls look at.
    pub(crate) head: &'r RequestHead<'r, HeaderMap>,
    /// The whole body.
    pub(crate) body: &'r Bytes,
    /// Whether the request is a presigned URL that lets its holder choose the body.
    pub(crate) is_body_open: bool,
    /// Whether it is an entry of a pipeline. Its answer then gets no share of memory, so that it
    /// neither holds up its neighbours nor waits for memory that they hold.
    pub(crate) is_entry: bool,
    /// The control plane that the request was authorised by.
    pub(crate) control: &'r ControlSnapshot,
    /// The node's region, which every error names.
    pub(crate) region: &'r str,
    /// Where its operations are counted.
    pub(crate) top: &'r Top,
    pub(crate) rates: &'r RateLimiter,
    /// Where a write counts the stored values that it rewrites, if its caller has a rate of bytes.
    pub(crate) rewrites: Option<&'r Rc<RewriteMeter>>,
    /// The first partition that was counted, for the log.
    pub(crate) first_partition: &'r OnceCell<Partition>,
}

/// What became of a request whose body was read.
pub(crate) enum CallResult {
    /// Its head needs no replica.
    Now(HttpResponse),
    /// It waits for replicas. It holds nothing of the request that it does not need: polls wait
    /// long.
    Later(LocalBoxFuture<'static, Result<HttpResponse, ApiError>>),
    /// As [`CallResult::Later`], for a call whose body decides which permission it needs, or whether
    /// it is a poll.
    Revised {
        grant: Grant,
        is_poll: bool,
        answer: LocalBoxFuture<'static, Result<HttpResponse, ApiError>>,
    },
}

impl CallResult {
    /// For an answer that has to wait.
    pub(super) fn later(
        answer: impl Future<Output = Result<HttpResponse, ApiError>> + 'static,
    ) -> Result<CallResult, ApiError> {
        Ok(CallResult::Later(Box::pin(answer)))
    }
}

impl Admitted<'_> {
    /// Counts one operation on a partition, or on the bucket's index.
    pub(super) fn count(&self, partition: Option<&Partition>) {
        self.count_as(partition, self.call.access());
    }

    /// [`Admitted::count`] for a call that may read or write.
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

    /// Counts the queries of a batch, also towards the caller's rate.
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

    /// Returns the meter for a write that may rewrite stored values, or a 429 if the caller has to
    /// wait before such a write. Returns `None` if the caller has no rate of bytes.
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

    /// The partition that the path names. Counts one operation on it.
    pub(super) fn partition(&self) -> Result<Partition, ApiError> {
        let partition = self
            .grant
            .partition(self.target.partition_key.as_deref().unwrap_or_default())?;
        self.count(Some(&partition));
        Ok(partition)
    }

    /// The item that path and query name.
    pub(super) fn item(&self) -> Result<(Partition, SortKey), ApiError> {
        let sort_key = self.query.sort_key.as_deref().ok_or(ApiError::Parameter {
            name: "sort_key",
            rule: "is missing: it names the item",
        })?;
        Ok((self.partition()?, SortKey::new(sort_key)?))
    }

    pub(super) fn token(&self) -> Result<Option<&str>, ApiError> {
        let mut tokens = self.head.headers.get_all(TOKEN_HEADER);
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

    /// The origin of the request's bucket, for a cursor that was not issued here. It is not counted
    /// once it is read, so drop it before the next wait.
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

    /// Runs the transactions of a request with this permission.
    pub(super) fn transactor(&self, request: &Admitted<'_>, grant: &Grant) -> Transactor {
        Transactor {
            replicas: self.replicas.clone(),
            control: self.control.clone(),
            grant: grant.clone(),
            memory: self.response_budget(request),
            rewrites: request.rewrites.cloned(),
        }
    }

    /// The replicas, as the request wants them read.
    pub(super) fn readers(&self, request: &Admitted<'_>) -> Result<Replicas, ApiError> {
        let mut values = request
            .head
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

    /// Writes the item that the request names: what InsertItem and DeleteItem have in common.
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
        // The outcome of a condition tells what the item is.
        request.grant.require_read()?;
        if request.token()?.is_some() {
            return Err(ApiError::TokenAndCondition);
        }

        // All that decides what the write does goes into the fingerprint of its request id.
        let query = &request.query;
        let hash = partition.hash;
        let expected: &[u8] = match condition {
            Condition::Absent => b"absent",
            Condition::Exists => b"exists",
            Condition::Matches(etag) => &etag.to_ascii(),
        };
        let [ttl, expires] =
            [&query.ttl, &query.expires].map(|word| word.as_deref().unwrap_or_default().as_bytes());
        let method = request.head.method.as_bytes();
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
