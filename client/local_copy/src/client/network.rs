//! Carries the engine's requests with the Rust client, and translates the client's errors.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt, TryFutureExt};
use k2v_client::raw::{RawEvents, RawRequest};
use k2v_client::{Bucket, Error as ClientError, ErrorClass};
use tokio::time::Instant;

use crate::engine::{Engine, Request, RequestId, RequestKind, Response};
use crate::{Error, ErrorKind, Result, code};

/// The response header with the history stamp, a position in the server's commit history.
const STAMP: &str = "x-troupe-stamp";

/// The open requests of one engine.
pub(super) struct Network {
    bucket: Bucket,
    requests: BTreeMap<RequestId, OpenRequest>,
    answered_at: Option<Instant>,
    has_suspect_credentials: bool,
}

struct OpenRequest {
    is_watch: bool,
    arrivals: BoxStream<'static, Result<Arrival>>,
}

enum Arrival {
    /// The head of an event stream.
    Opened,
    /// The next bytes of an event stream.
    Bytes(Bytes),
    Response(Response),
    CredentialsRenewed,
}

impl Network {
    pub(super) fn new(bucket: &Bucket) -> Self {
        Self {
            bucket: with_own_connections(bucket),
            requests: BTreeMap::new(),
            answered_at: None,
            has_suspect_credentials: false,
        }
    }

    pub(super) fn node_time(&self) -> SystemTime {
        self.bucket.client().node_time()
    }

    /// Returns when the head of a response last arrived.
    pub(super) fn answered_at(&self) -> Option<Instant> {
        self.answered_at
    }

    pub(super) fn send(&mut self, id: RequestId, request: Request) {
        let kind = request.kind;
        let request = raw_request(request);
        let arrivals = if kind == RequestKind::Watch {
            let opening = self.bucket.open_raw(request).err_into();
            opening.map_ok(arrivals_of).try_flatten_stream().boxed()
        } else {
            let response = self.bucket.send_raw(request).map_ok(|response| {
                let stamp = response
                    .headers()
                    .get(STAMP)
                    .and_then(|stamp| stamp.to_str().ok());
                Arrival::Response(Response {
                    stamp: stamp.map(str::to_owned),
                    body: response.into_body().into(),
                })
            });
            response.err_into().into_stream().boxed()
        };

        let is_watch = kind == RequestKind::Watch;
        self.requests.insert(id, OpenRequest { is_watch, arrivals });
    }

    pub(super) fn cancel(&mut self, id: RequestId) {
        self.requests.remove(&id);
    }

    pub(super) fn suspect_credentials(&mut self) {
        self.has_suspect_credentials = true;
    }

    /// Renews the credentials if they are suspect, and reports the result as that of the request
    /// `id`.
    pub(super) fn renew_credentials(&mut self, id: RequestId) {
        let is_needed = std::mem::take(&mut self.has_suspect_credentials);
        let client = self.bucket.client().clone();
        let renewal = async move {
            if is_needed {
                client.renew_credentials().await?;
            }
            Ok(Arrival::CredentialsRenewed)
        };
        self.replace(id, renewal.into_stream().boxed());
    }

    /// Forgets all connections and the health of the endpoints. Open requests fail, unless the
    /// engine cancels them first.
    pub(super) fn disconnect(&mut self) {
        self.bucket = with_own_connections(&self.bucket);
        for id in std::mem::take(&mut self.requests).into_keys() {
            let error = Error::new(
                ErrorKind::OutcomeUnknown,
                "",
                "the local copy has dropped its connections",
            );
            self.replace(id, stream::iter([Err(error)]).boxed());
        }
    }

    /// Passes everything to the engine that has reached the sockets, as far as the engine has room
    /// for it.
    pub(super) async fn deliver_all(&mut self, engine: &mut Engine) {
        // Yielding lets the runtime read the sockets, which it does not do while the engine has
        // work.
        loop {
            tokio::task::yield_now().await;
            if !poll_fn(|context| Poll::Ready(self.deliver(engine, context))).await {
                return;
            }
        }
    }

    /// Passes at most one arrival of each request to the engine, and returns whether there was any.
    pub(super) fn deliver(&mut self, engine: &mut Engine, context: &mut Context<'_>) -> bool {
        let mut has_any = false;
        self.requests.retain(|&id, request| {
            if request.is_watch && !engine.has_room(id) {
                return true;
            }
            let Poll::Ready(Some(arrival)) = request.arrivals.poll_next_unpin(context) else {
                return true;
            };

            has_any = true;
            if matches!(
                arrival,
                Ok(Arrival::Opened | Arrival::Response(_))
                    | Err(Error {
                        status: Some(_),
                        ..
                    })
            ) {
                self.answered_at = Some(Instant::now());
            }
            let result = match arrival {
                Ok(Arrival::Opened) => return true,
                Ok(Arrival::Bytes(bytes)) => {
                    engine.receive(id, &bytes);
                    return true;
                }
                Ok(Arrival::Response(response)) => Ok(response),
                Ok(Arrival::CredentialsRenewed) => Ok(Response::default()),
                Err(error) => Err(error),
            };
            engine.complete(id, result);
            false
        });
        has_any
    }

    fn replace(&mut self, id: RequestId, arrivals: BoxStream<'static, Result<Arrival>>) {
        let is_watch = false;
        self.requests.insert(id, OpenRequest { is_watch, arrivals });
    }
}

pub(super) fn with_own_connections(bucket: &Bucket) -> Bucket {
    bucket.client().with_own_connections().bucket(bucket.name())
}

pub(super) fn raw_request(request: Request) -> RawRequest {
    let mut raw = RawRequest::default();
    raw.method = request.method.parse().unwrap_or_default();
    raw.partition_key = request.partition_key;
    raw.query = request
        .query
        .into_iter()
        .map(|(name, value)| (name.into(), value))
        .collect();
    raw.body = request.body.into();
    raw.is_read = request.kind != RequestKind::Batch;
    raw.has_idempotency_key = request.kind == RequestKind::Batch;
    raw
}

fn arrivals_of(events: RawEvents) -> BoxStream<'static, Result<Arrival>> {
    let chunks = stream::try_unfold(events, async |mut events| {
        Ok(Some((Arrival::Bytes(events.chunk().await?), events)))
    });
    stream::iter([Ok(Arrival::Opened)]).chain(chunks).boxed()
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        let kind = match (&error, error.class()) {
            (ClientError::SlowDown(_), _) => ErrorKind::SlowDown,
            (ClientError::TooManyConcurrentValues(_) | ClientError::Conflict { .. }, _) => {
                ErrorKind::Conflict
            }
            (ClientError::ResponseTooLarge { .. }, _) | (_, ErrorClass::Unavailable) => {
                ErrorKind::Unavailable
            }
            (_, ErrorClass::InvalidRequest | ErrorClass::InvalidData) => ErrorKind::InvalidRequest,
            (_, ErrorClass::Denied) => ErrorKind::Denied,
            (_, ErrorClass::PreconditionFailed) => ErrorKind::PreconditionFailed,
            (_, ErrorClass::OutcomeUnknown) => ErrorKind::OutcomeUnknown,
        };
        let code = match &error {
            ClientError::NoCredentials(_) | ClientError::CredentialsDenied(_) => {
                code::NO_CREDENTIALS
            }
            ClientError::ResponseTooLarge { .. } => code::RESPONSE_TOO_LARGE,
            ClientError::InvalidResponse(..) => code::INVALID_RESPONSE,
            error => error.remote().map_or("", |remote| &remote.code),
        };

        let causes = std::iter::successors(error.source(), |&cause| cause.source());
        let message = match error.remote() {
            Some(remote) => remote.to_string(),
            None => causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}")),
        };
        let failed = error.remote().into_iter().flat_map(|remote| &remote.failed);
        Self {
            status: error.remote().map(|remote| remote.status.as_u16()),
            retry_after: error.retry_after().unwrap_or_default(),
            failed: failed.map(|condition| condition.sort_key.clone()).collect(),
            ..Self::new(kind, code, message)
        }
    }
}
