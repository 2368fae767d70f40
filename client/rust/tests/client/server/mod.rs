//! An in-memory K2V server that follows the protocol description and can inject faults.

mod answer;
mod signature;
pub(crate) mod store;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use k2v_client::{Bucket, ClientBuilder, K2vClient, RetryPolicy};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

pub(crate) use self::store::Store;

pub(crate) const REGION: &str = "garage";
pub(crate) const KEY: &str = "GK0123456789abcdef01234567";
pub(crate) const SECRET: &str = "8f1d6e0c2b7a49d3a5c4e1f0b6d8279034ac5e7f1b2d3c4a5968778695a4b3c2";
/// The one bucket of the server.
pub(crate) const BUCKET: &str = "my-bucket";

/// What goes wrong with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Refused with this status and code.
    Refuse(u16, &'static str),
    /// Answered by a proxy, in HTML.
    Proxy(u16),
    /// The connection breaks before anything was done.
    HangUp,
    /// The connection breaks after everything was done.
    HangUpAfterwards,
    /// No answer ever comes.
    Stall,
    /// A response with status 200 that is not K2V.
    Nonsense,
    /// A stream of events whose first is an error.
    ErrorEvent,
}

/// A request as it arrived.
#[derive(Clone, Debug)]
pub(crate) struct Arrived {
    pub(crate) version: http::Version,
    pub(crate) user_agent: String,
}

/// The state that all connections share.
struct Shared {
    store: Arc<Store>,
    faults: Mutex<VecDeque<Fault>>,
    arrived: Mutex<Vec<Arrived>>,
    in_flight: watch::Sender<usize>,
    connections: AtomicUsize,
    repeated_handshakes: AtomicUsize,
    is_frozen: watch::Sender<bool>,
}

/// Counts a request until it is answered or its client disconnects.
struct InFlight(Arc<Shared>);

impl InFlight {
    fn new(shared: Arc<Shared>) -> Self {
        shared.in_flight.send_modify(|count| *count += 1);
        Self(shared)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.in_flight.send_modify(|count| *count -= 1);
    }
}

/// A running server; it stops when dropped.
pub(crate) struct Server {
    shared: Arc<Shared>,
    /// Bound, but never listening. While the server is down, it keeps the system from giving the
    /// port to the server of another test, which would then answer this test's calls.
    reservation: TcpSocket,
    tls: Option<TlsAcceptor>,
    tasks: JoinSet<()>,
}

impl Server {
    pub(crate) async fn start() -> Self {
        Self::start_with(Arc::default()).await
    }

    pub(crate) async fn start_with(store: Arc<Store>) -> Self {
        Self::new(store, None).await
    }

    /// Speaks `https`.
    pub(crate) async fn start_tls(tls: TlsAcceptor) -> Self {
        Self::new(Arc::default(), Some(tls)).await
    }

    async fn new(store: Arc<Store>, tls: Option<TlsAcceptor>) -> Self {
        let shared = Arc::new(Shared {
            store,
            faults: Mutex::default(),
            arrived: Mutex::default(),
            in_flight: watch::Sender::new(0),
            connections: AtomicUsize::new(0),
            repeated_handshakes: AtomicUsize::new(0),
            is_frozen: watch::Sender::new(false),
        });
        let reservation = TcpSocket::new_v4().unwrap();
        reservation.set_reuseaddr(true).unwrap();
        reservation.bind("127.0.0.1:0".parse().unwrap()).unwrap();

        let mut server = Self {
            shared,
            reservation,
            tls,
            tasks: JoinSet::new(),
        };
        server.listen().await;
        server
    }

    /// Stops at once and closes all connections. New ones are refused until [`Self::listen`].
    pub(crate) async fn kill(&mut self) {
        self.tasks.shutdown().await;
    }

    /// Accepts connections, after [`Self::kill`] at the same address and with the same store.
    pub(crate) async fn listen(&mut self) {
        let listener = TcpListener::bind(self.address()).await.unwrap();
        let accepting = accept(listener, self.tls.clone(), Arc::clone(&self.shared));
        self.tasks.spawn(accepting);
    }

    /// The next requests meet these faults, in order.
    pub(crate) fn inject(&self, faults: &[Fault]) {
        self.shared.faults.lock().unwrap().extend(faults);
    }

    /// Imitates a stopped process: connections are accepted, but nothing is answered until it is
    /// unfrozen.
    pub(crate) fn freeze(&self, is_frozen: bool) {
        self.shared.is_frozen.send_replace(is_frozen);
    }

    /// All requests so far, without the client's probes.
    pub(crate) fn arrived(&self) -> Vec<Arrived> {
        self.shared.arrived.lock().unwrap().clone()
    }

    /// How many connections were accepted so far.
    pub(crate) fn connections(&self) -> usize {
        self.shared.connections.load(Ordering::Relaxed)
    }

    /// How often a client was asked to begin its TLS handshake again, with another key.
    pub(crate) fn repeated_handshakes(&self) -> usize {
        self.shared.repeated_handshakes.load(Ordering::Relaxed)
    }

    /// Waits until `wanted` requests are in flight.
    pub(crate) async fn until_in_flight(&self, wanted: usize) {
        let mut in_flight = self.shared.in_flight.subscribe();
        in_flight.wait_for(|count| *count == wanted).await.unwrap();
    }

    pub(crate) fn store(&self) -> &Store {
        &self.shared.store
    }

    fn address(&self) -> SocketAddr {
        self.reservation.local_addr().unwrap()
    }

    pub(crate) fn endpoint(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.address())
    }

    /// A client that retries without pauses.
    pub(crate) fn builder(&self) -> ClientBuilder {
        let no_backoff = std::time::Duration::ZERO;
        K2vClient::builder(REGION, self.endpoint(), KEY, SECRET)
            .retry(RetryPolicy::default().backoff_base(no_backoff))
    }

    pub(crate) fn bucket(&self) -> Bucket {
        self.builder().build().unwrap().bucket(BUCKET)
    }
}

async fn accept(listener: TcpListener, tls: Option<TlsAcceptor>, shared: Arc<Shared>) {
    // The connections end with this task.
    let mut connections = JoinSet::new();
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        shared.connections.fetch_add(1, Ordering::Relaxed);
        let tls = tls.clone();
        let shared = Arc::clone(&shared);
        connections.spawn(async move {
            match tls {
                None => serve_connection(stream, shared).await,
                Some(tls) => {
                    // A client that does not trust the certificate hangs up here.
                    if let Ok(stream) = tls.accept(stream).await {
                        let kind = stream.get_ref().1.handshake_kind();
                        if kind == Some(rustls::HandshakeKind::FullWithHelloRetryRequest) {
                            shared.repeated_handshakes.fetch_add(1, Ordering::Relaxed);
                        }
                        serve_connection(stream, shared).await;
                    }
                }
            }
        });
    }
}

async fn serve_connection<S>(stream: S, shared: Arc<Shared>)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let service = service_fn(move |request| serve(request, Arc::clone(&shared)));
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http2().max_concurrent_streams(100);
    // An injected fault ends the connection with an error, which the client has to notice.
    let _ended = builder
        .serve_connection(TokioIo::new(stream), service)
        .await;
}

/// The connection ends here.
#[derive(Debug, thiserror::Error)]
#[error("an injected fault")]
struct Broken;

async fn serve(
    request: Request<Incoming>,
    shared: Arc<Shared>,
) -> Result<Response<Full<Bytes>>, Broken> {
    let _in_flight = InFlight::new(Arc::clone(&shared));
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(|_| Broken)?.to_bytes();
    let mut is_frozen = shared.is_frozen.subscribe();
    is_frozen
        .wait_for(|is_frozen| !is_frozen)
        .await
        .map_err(|_| Broken)?;
    // Probes get no faults, which are meant for the calls of the test.
    let is_probe = head.uri.query() == Some("search=") && body == "[]";
    if is_probe || head.uri.path().ends_with("/k2v-client-trial") {
        return Ok(answer::refusal(404, "NoSuchKey"));
    }
    let text = |name: &str| {
        head.headers
            .get(name)
            .map(|value| value.to_str().unwrap().to_owned())
    };
    shared.arrived.lock().unwrap().push(Arrived {
        version: head.version,
        user_agent: text("user-agent").unwrap_or_default(),
    });
    let fault = shared.faults.lock().unwrap().pop_front();
    match fault {
        Some(Fault::Refuse(status, code)) => return Ok(answer::refusal(status, code)),
        Some(Fault::Proxy(status)) => return Ok(answer::page(status)),
        Some(Fault::HangUp) => return Err(Broken),
        Some(Fault::Stall) => std::future::pending().await,
        Some(Fault::Nonsense) => return Ok(answer::page(200)),
        Some(Fault::ErrorEvent) => return Ok(answer::error_event()),
        Some(Fault::HangUpAfterwards) | None => {}
    }
    if let Err((status, code)) = signature::verify(&head, &body) {
        return Ok(answer::refusal(status, code));
    }
    let answer = answer::answer(&head, &body, &shared.store).await;
    is_frozen
        .wait_for(|is_frozen| !is_frozen)
        .await
        .map_err(|_| Broken)?;
    if fault == Some(Fault::HangUpAfterwards) {
        return Err(Broken);
    }
    Ok(answer.unwrap_or_else(|(status, code)| answer::refusal(status, code)))
}

/// A status and a code.
type Refusal = (u16, &'static str);

const BAD_REQUEST: Refusal = (StatusCode::BAD_REQUEST.as_u16(), "InvalidRequest");

/// While the result lives, a paused clock moves only when the test advances it. So no timeout and
/// no probe depends on the speed of the machine.
pub(crate) fn hold_clock() -> std::sync::mpsc::Sender<()> {
    let (held, released) = std::sync::mpsc::channel();
    // Tokio skips no time while a blocking task runs.
    tokio::task::spawn_blocking(move || _ = released.recv());
    held
}
