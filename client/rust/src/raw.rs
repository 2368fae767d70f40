//! Requests and event streams for a library that composes and parses them itself, and has its own
//! rules for retries, as a local copy does.
//!
//! The client still signs each request, renews the credentials, corrects its clock and chooses a
//! healthy endpoint.

use std::fmt;

use bytes::Bytes;
use http::{Method, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::time::timeout;

use crate::bucket::Bucket;
use crate::call::{Call, PROBE_KEY};
use crate::error::Error;
use crate::future::CallFuture;
use crate::gzip::{self, GzipStream};
use crate::http_client::HttpClient;
use crate::{limits, trace};

/// A request to a bucket or to one of its partitions. Nothing in it is percent-encoded.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RawRequest {
    /// The HTTP method.
    pub method: Method,
    /// The partition key in the request's path, if it has one.
    pub partition_key: Option<String>,
    /// The names and values of the query parameters.
    pub query: Vec<(String, String)>,
    /// The body, which is JSON or empty.
    pub body: Bytes,
    /// Whether the request changes nothing, so that it may be sent to a second endpoint.
    pub is_read: bool,
    /// Whether the client adds an idempotency key to this write.
    pub has_idempotency_key: bool,
}

/// The decompressed bytes of one connection of server-sent events. The stream never reconnects.
pub struct RawEvents {
    pub(crate) request_id: Option<String>,
    body: Incoming,
    gzip: Option<GzipStream>,
    /// A reference to the connection pool, kept so that this stream counts toward the pool's load.
    _pool: HttpClient,
}

impl Bucket {
    /// Sends `request` without any backoff, and returns the response if it is a success.
    ///
    /// A write reaches a server at most once, and fails with [`Error::OutcomeUnknown`] if it may have
    /// been applied. A read, or a write that was certainly not sent, fails over to other endpoints.
    pub fn send_raw(&self, request: RawRequest) -> CallFuture<Response<Bytes>> {
        let bucket = self.clone();
        CallFuture::new(async move {
            let call = Call::raw(&bucket.name, request)?;
            let sending = bucket.client.send_unretried(&call);
            trace::in_span(call.operation, &bucket.name, sending).await
        })
    }

    /// Makes one attempt to open the event stream that `request` asks for.
    pub fn open_raw(&self, request: RawRequest) -> CallFuture<RawEvents> {
        let bucket = self.clone();
        CallFuture::new(
            async move { RawEvents::open(&bucket, Call::raw(&bucket.name, request)?).await },
        )
    }
}

impl RawEvents {
    /// Waits for the next bytes. This method is cancel safe.
    ///
    /// # Errors
    /// [`Error::Disconnected`] if the stream has ended or broken, and [`Error::Timeout`] if it has
    /// been [silent for too long](limits::EVENTS_SILENCE_MAX).
    pub async fn chunk(&mut self) -> Result<Bytes, Error> {
        let Some(gzip) = &mut self.gzip else {
            return receive(&mut self.body).await;
        };
        loop {
            match gzip.pop() {
                Ok(Some(chunk)) => return Ok(chunk),
                Ok(None) => gzip.push(receive(&mut self.body).await?),
                Err(error) => return Err(Error::Disconnected(error.into(), None)),
            }
        }
    }

    pub(crate) async fn open(bucket: &Bucket, mut call: Call) -> Result<Self, Error> {
        call.accepts_gzip = true;
        let pool = bucket.client.http_client().for_waiting_call();
        let operation = call.operation;
        let opening = bucket.client.open_events(&pool, call);
        match trace::in_span(operation, &bucket.name, opening).await {
            Ok(response) => Ok(Self {
                request_id: trace::request_id(response.headers()),
                gzip: gzip::is_compressed(response.headers()).then(GzipStream::new),
                body: response.into_body(),
                _pool: pool,
            }),
            // A server without event streams rejects the request as a malformed InsertBatch. Read
            // an item to find out whether that is the cause.
            Err(refusal @ Error::InvalidRequest(_)) => match bucket.get(PROBE_KEY, PROBE_KEY).await
            {
                Err(Error::Unsupported) => Err(Error::Unsupported),
                Ok(_) | Err(_) => Err(refusal),
            },
            Err(error) => Err(error),
        }
    }
}

impl fmt::Debug for RawEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RawEvents").finish_non_exhaustive()
    }
}

/// Waits for the next bytes of an event stream's `body`, as they were sent.
async fn receive(body: &mut Incoming) -> Result<Bytes, Error> {
    let after = limits::EVENTS_SILENCE_MAX;
    let frame = timeout(after, body.frame())
        .await
        .map_err(|_| Error::Timeout { after })?
        .ok_or_else(|| Error::Disconnected("the server has ended the stream".into(), None))?
        .map_err(|error| Error::Disconnected(error.into(), None))?;
    Ok(frame.into_data().unwrap_or_default())
}
