//! Tracing support: the `tracing` span and events of a call, and the `traceparent` and
//! `x-amz-request-id` headers, which identify its requests in the servers' logs.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use tracing::{Instrument, field};

pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-amz-request-id");

tokio::task_local! {
    /// The `traceparent` of the calling task, set in a task that the client has spawned to send a
    /// request on the caller's behalf.
    static INHERITED: Option<String>;
}

/// Runs a call, including all its attempts, in a `tracing` span, and records the error if the call
/// fails. The span omits keys and values, because they may be personal data.
pub(crate) async fn in_span<T, E: fmt::Display>(
    operation: &'static str,
    bucket: &str,
    call: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let span = tracing::debug_span!("k2v", operation, bucket, error = field::Empty);
    let result = call.instrument(span.clone()).await;
    if let Err(error) = &result {
        span.record("error", field::display(error));
    }
    result
}

/// Emits a debug event which says that a request failed with `error` and will be retried after
/// `pause`.
pub(crate) fn retry(error: &dyn fmt::Display, pause: Duration) {
    tracing::debug!(%error, ?pause, "retrying the request");
}

/// Wraps `future` so that its requests carry the current task's `traceparent`, even if it is
/// spawned as another task.
pub(crate) fn inherit<F: Future>(
    source: Option<&TraceSource>,
    future: F,
) -> impl Future<Output = F::Output> + use<F> {
    INHERITED.scope(source.and_then(|source| source.0()), future)
}

/// Provides the W3C `traceparent` of each request.
#[derive(Clone)]
pub(crate) struct TraceSource(pub(crate) Arc<dyn Fn() -> Option<String> + Send + Sync>);

impl TraceSource {
    /// Adds the `traceparent` header to `headers`, if the call has a trace context. Call this after
    /// signing, because proxies that take part in a trace rewrite the header.
    pub(crate) fn add_to(&self, headers: &mut HeaderMap) {
        if let Some(value) = self.current() {
            headers.insert("traceparent", value);
        }
    }

    /// Returns the `traceparent` for the current call, or `None` if there is none or it is not a
    /// valid header value.
    pub(crate) fn current(&self) -> Option<HeaderValue> {
        let parent = INHERITED
            .try_with(Clone::clone)
            .unwrap_or_else(|_| self.0());
        HeaderValue::try_from(parent?).ok()
    }
}

impl fmt::Debug for TraceSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TraceSource")
    }
}

/// Returns the `x-amz-request-id` header of a response, which is the id that the server gave to the
/// request.
pub(crate) fn request_id(headers: &HeaderMap) -> Option<String> {
    Some(headers.get(REQUEST_ID)?.to_str().ok()?.to_owned())
}

/// Formats the request id as a suffix for an error message. Returns an empty string if there is no
/// request id.
pub(crate) fn suffix(request_id: Option<&str>) -> String {
    request_id.map_or_default(|id| format!(" [request {id}]"))
}
