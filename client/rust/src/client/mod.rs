//! [`K2vClient`], which holds the credentials and endpoints, and signs and sends requests.

mod attempt_task;
mod builder;
mod call_queue;
mod deadline;
mod earlier_errors;
mod once;
mod pipeline;
mod probe;
mod renewal;
mod response;
mod send;
mod uploads;

pub use builder::ClientBuilder;
pub(crate) use response::CallResponse;

use crate::call::{CAUSALITY_TOKEN, Call};
use crate::credentials::CredentialSource;
use crate::endpoint_pool::{Endpoint, EndpointPool};
use crate::error::{Error, InvalidArgument};
use crate::expiry::unix_seconds;
use crate::future::CallFuture;
use crate::gzip::GZIP;
use crate::http_client::HttpClient;
use crate::limits;
use crate::lock_waiters::LockWaiters;
use crate::retry::RetryPolicy;
use crate::sign::{Signer, ToSign};
use crate::take::Cancellations;
use crate::trace::TraceSource;
use bytes::Bytes;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_TYPE, DATE, HOST, USER_AGENT};
use http::{HeaderMap, HeaderValue, Request};
use http_body_util::Full;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

/// A client for one K2V server or cluster, with one set of credentials. Clones are cheap and share
/// their connections.
///
/// To make calls, get a [bucket](Self::bucket) from the client.
#[derive(Clone, Debug)]
pub struct K2vClient {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    endpoints: EndpointPool,
    credentials: CredentialSource,
    user_agent: HeaderValue,
    trace: Option<TraceSource>,
    http: HttpClient,
    lines: call_queue::Lines,
    progress: deadline::QueueProgress,
    pipelines: pipeline::Pipelines,
    cancellations: Cancellations,
    lock_waiters: LockWaiters,
    request_timeout: Duration,
    response_bytes_max: usize,
    retry: RetryPolicy,
    /// Whether this client has ever received a response from a K2V node.
    was_answered: AtomicBool,
    /// Whether any response has carried an ETag, which shows that the server supports conditions
    /// and expiry.
    has_seen_etag: AtomicBool,
    /// The clock for signatures. It is adjusted to the server's time when a server rejects a
    /// request because of clock skew.
    signing_clock: Clock,
    /// The clock for idempotency keys. It is adjusted after clock skew errors like `signing_clock`,
    /// and also from the `Date` header of responses. Signatures do not use that header, because a
    /// proxy may have set it.
    node_clock: Clock,
}

impl K2vClient {
    /// The underlying HTTP client, to share its connections with another [`K2vClient`].
    #[must_use]
    pub fn http_client(&self) -> &HttpClient {
        &self.inner.http
    }

    /// Returns a client with the same settings and credentials, but with no open connections and no
    /// knowledge of which endpoints are down.
    ///
    /// Use it after the device has changed its network, or for a Tokio runtime that will shut down.
    /// The connections of a [hyper client of your own](HttpClient::from_hyper) remain shared.
    #[must_use]
    pub fn with_own_connections(&self) -> Self {
        let inner = &self.inner;
        let inner = Inner {
            endpoints: inner.endpoints.without_health(),
            credentials: inner.credentials.clone(),
            user_agent: inner.user_agent.clone(),
            trace: inner.trace.clone(),
            http: inner.http.with_own_connections(),
            lines: call_queue::Lines::new(),
            progress: deadline::QueueProgress::new(),
            pipelines: inner.pipelines.with_same_mode(),
            cancellations: Cancellations::default(),
            lock_waiters: LockWaiters::default(),
            request_timeout: inner.request_timeout,
            response_bytes_max: inner.response_bytes_max,
            retry: inner.retry.clone(),
            was_answered: inner.was_answered.load(Ordering::Relaxed).into(),
            has_seen_etag: self.has_seen_etag().into(),
            signing_clock: inner.signing_clock.clone(),
            node_clock: inner.node_clock.clone(),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// Returns whether the client gets its credentials from a
    /// [provider function](ClientBuilder::with_credentials).
    #[must_use]
    pub fn can_renew_credentials(&self) -> bool {
        matches!(self.inner.credentials, CredentialSource::Renewable(_))
    }

    /// Calls the provider function now, for example because the user's permissions or quota have
    /// changed. Does nothing if the client has a fixed key.
    pub fn renew_credentials(&self) -> CallFuture<()> {
        let client = self.clone();
        CallFuture::new(async move {
            client.inner.credentials.suspect();
            client.await_new_signer().await.map(drop)
        })
    }

    /// Returns the current time as used for signatures, presigned URLs and temporary credentials.
    ///
    /// This is the local time until a server rejects a request because of clock skew. From then on,
    /// it includes the offset to that server's clock.
    #[must_use]
    pub fn now(&self) -> SystemTime {
        self.inner.signing_clock.now()
    }

    /// Fetches credentials from the [provider function](ClientBuilder::with_credentials), unless
    /// the client already has current credentials.
    ///
    /// Ordinary calls do this automatically. Presigning, delegating and
    /// [`signed_request`](Self::signed_request) are not async, so await this method before using
    /// them.
    pub fn load_credentials(&self) -> CallFuture<()> {
        let client = self.clone();
        CallFuture::new(async move { client.await_signer(Duration::MAX).await.map(drop) })
    }

    /// Returns the estimated current time at the nodes. It is used for the timestamp in idempotency
    /// keys, which servers check more strictly than the time of a signature.
    #[must_use]
    pub fn node_time(&self) -> SystemTime {
        self.inner.node_clock.now()
    }

    fn adopt_server_time(&self, server_time: u64) {
        self.inner.signing_clock.adopt(server_time);
        self.inner.node_clock.adopt(server_time);
    }

    fn observe_date(&self, headers: &HeaderMap) {
        let date = headers
            .get(DATE)
            .and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
        if let Some(date) = date.map(unix_seconds)
            && date.abs_diff(unix_seconds(self.node_time()))
                > limits::CLOCK_DIFFERENCE_MAX.as_secs()
        {
            self.inner.node_clock.adopt(date);
        }
    }

    pub(crate) fn cancellations(&self) -> &Cancellations {
        &self.inner.cancellations
    }

    pub(crate) fn lock_waiters(&self) -> &LockWaiters {
        &self.inner.lock_waiters
    }

    pub(crate) fn retry_policy(&self) -> &RetryPolicy {
        &self.inner.retry
    }

    pub(crate) fn response_bytes_max(&self) -> usize {
        self.inner.response_bytes_max
    }

    pub(crate) fn signer(&self) -> Result<Arc<Signer>, InvalidArgument> {
        self.inner
            .credentials
            .held()
            .ok_or(InvalidArgument::CredentialsNotLoaded)
    }

    fn signer_of(&self, call: &Call) -> Result<Arc<Signer>, InvalidArgument> {
        call.signer.clone().map_or_else(|| self.signer(), Ok)
    }

    pub(crate) fn has_seen_etag(&self) -> bool {
        self.inner.has_seen_etag.load(Ordering::Relaxed)
    }

    /// Returns a presigned URL for the method, path and query of `call`, at the currently preferred
    /// endpoint.
    pub(crate) fn presign(&self, call: &Call, valid_for: Duration) -> Result<String, Error> {
        let endpoint = self.inner.endpoints.preferred();
        let to_sign = ToSign {
            method: &call.method,
            path: &call.path,
            query: &call.query,
            body: &[],
        };
        let query = self
            .signer()?
            .presign(&to_sign, &endpoint.host, self.now(), valid_for)?;
        Ok(endpoint.uri(&call.path, &query)?.to_string())
    }

    /// Signs a call with the [current time](Self::now), for the currently preferred endpoint.
    /// Servers accept a signature for at least 15 minutes.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the address gets too long for a URL, or if the access key
    /// cannot be sent in a header.
    pub fn signed_request(&self, call: &Call) -> Result<Request<Full<Bytes>>, Error> {
        self.signed_request_at(call, self.now())
    }

    /// Signs a call with the given time.
    ///
    /// # Errors
    /// As [`signed_request`](Self::signed_request).
    pub fn signed_request_at(
        &self,
        call: &Call,
        now: SystemTime,
    ) -> Result<Request<Full<Bytes>>, Error> {
        self.signed_for(self.inner.endpoints.preferred(), call, now)
    }

    fn signed_for(
        &self,
        endpoint: &Endpoint,
        call: &Call,
        now: SystemTime,
    ) -> Result<Request<Full<Bytes>>, Error> {
        let inner = &self.inner;
        let mut headers = HeaderMap::new();
        headers.insert(HOST, endpoint.host.clone());
        // Send the host in a second header too, so that the server can report both hosts in its
        // error if a proxy replaces the `Host` header.
        headers.insert("x-signed-host", endpoint.host.clone());
        headers.insert(USER_AGENT, inner.user_agent.clone());
        for (name, value) in [
            (ACCEPT, &call.accept),
            (CONTENT_TYPE, &call.content_type),
            (CAUSALITY_TOKEN, &call.token),
        ] {
            if let Some(value) = value {
                headers.insert(name, value.clone());
            }
        }

        let to_sign = ToSign {
            method: &call.method,
            path: &call.path,
            query: &call.query,
            body: &call.body,
        };
        self.signer_of(call)?.sign(&to_sign, &mut headers, now)?;

        if endpoint.is_tls {
            // The server may choose HTTP/2, where nginx rejects a `Host` header in addition to
            // `:authority`. For HTTP/1.1, hyper adds the header from the URI.
            headers.remove(HOST);
        }
        // This header is not signed, because proxies rewrite it.
        if call.accepts_gzip {
            headers.insert(ACCEPT_ENCODING, GZIP);
        }
        if let Some(trace) = &inner.trace {
            trace.add_to(&mut headers);
        }

        let mut request = Request::new(Full::new(call.body.clone()));
        *request.method_mut() = call.method.clone();
        *request.uri_mut() = endpoint.uri(&call.path, &call.query)?;
        *request.headers_mut() = headers;
        Ok(request)
    }
}

/// The latest date that a signature can contain (9999-12-31), in Unix seconds.
const TIME_MAX: u64 = 253_402_214_400;

/// A clock that follows a server's time. Clones share their adjustments.
#[derive(Clone, Debug, Default)]
struct Clock {
    /// How many seconds the server's clock was ahead of the local clock at the last adjustment.
    /// Negative if it was behind.
    offset_s: Arc<AtomicI64>,
}

impl Clock {
    fn now(&self) -> SystemTime {
        let now = SystemTime::now();
        let offset_s = self.offset_s.load(Ordering::Relaxed);
        let offset = Duration::from_secs(offset_s.unsigned_abs());
        if offset_s < 0 {
            now.checked_sub(offset)
        } else {
            now.checked_add(offset)
        }
        .unwrap_or(now)
    }

    /// Adjusts this clock to match a server whose current time is `server_time`, in Unix seconds.
    fn adopt(&self, server_time: u64) {
        let offset_s = server_time
            .min(TIME_MAX)
            .checked_signed_diff(unix_seconds(SystemTime::now()));
        self.offset_s
            .store(offset_s.unwrap_or(0), Ordering::Relaxed);
    }
}
