//! How a call is followed: its span and events for `tracing`, and the two headers by which its
//! requests are found in the servers' logs.

use std::fmt;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use tracing::{Instrument, field};

pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-amz-request-id");

tokio::task_local! {
    /// The `traceparent` of the task that this one makes a request for.
    static INHERITED: Option<String>;
}

/// Runs a call with all its attempts in a span. Keys and values are left out, because they may be
/// personal data.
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

/// The event for a request that is made again after `pause`.
pub(crate) fn retry(error: &dyn fmt::Display, pause: Duration) {
    tracing::debug!(%error, ?pause, "repeating the request");
}

/// Lets `future` send the present task's `traceparent` from another task.
pub(crate) fn inherit<F: Future>(
    source: Option<&TraceSource>,
    future: F,
) -> impl Future<Output = F::Output> + use<F> {
    INHERITED.scope(source.and_then(|source| source.0()), future)
}

/// Provides the W3C `traceparent` of each request.
pub(crate) struct TraceSource(pub(crate) Box<dyn Fn() -> Option<String> + Send + Sync>);

impl TraceSource {
    /// Call it after signing, because proxies that take part in a trace rewrite the header.
    pub(crate) fn add_to(&self, headers: &mut HeaderMap) {
        if let Some(value) = self.current() {
            headers.insert("traceparent", value);
        }
    }

    /// The `traceparent` of the present call, unless it cannot be a header.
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

/// The id that the server gave to the request of an answer.
pub(crate) fn request_id(headers: &HeaderMap) -> Option<String> {
    Some(headers.get(REQUEST_ID)?.to_str().ok()?.to_owned())
}

/// The end of an error's message.
pub(crate) fn suffix(request_id: Option<&str>) -> String {
    request_id
        .map(|id| format!(" [request {id}]"))
        .unwrap_or_default()
}
