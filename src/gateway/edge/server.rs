//! An HTTP server that enforces deadlines and limits on its connections.

use super::bound_socket::BoundSocket;
use super::capacity::Capacity;
use super::handshakes::{Handshakes, Opening};
use super::http2::{self, WorkerServices};
use super::limits::{CLIENT_SILENCE, LEFTOVER_TIMEOUT};
use super::link::ClientLink;
use super::plaintext_http;
use super::registry::Registry;
use super::request::InProgress;
use super::stream::Stream;
use super::tls::{Certificate, HTTP2};
use crate::platform;
use crate::watchdog::{Beats, HTTP_WORKER};
use actix_http::error::DispatchError;
use actix_http::header::{CACHE_CONTROL, HeaderMap, HeaderName, HeaderValue};
use actix_http::{
    ConnectionType, HttpMessage, HttpService, KeepAlive, Protocol, Request, Response,
};
use actix_server::{GracefulShutdownSignal, Server, ServerBuilder};
use actix_service::{
    IntoServiceFactory, Service, ServiceFactory, ServiceFactoryExt, apply_fn_factory, boxed,
    fn_factory, fn_service, map_config,
};
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::dev::{AppConfig, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::rt::net::{TcpStream, UnixStream};
use actix_web::{Error, HttpRequest, web};
use bytes::Bytes;
use futures_util::FutureExt;
use socket2::{SockRef, TcpKeepalive};
use std::future::ready;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};
use troupe_base::request_context::CorrelationId;
use troupe_base::request_context::{RequestContext, set_current_traceparent};
use troupe_control::Control;

/// The maximum number of worker threads that actix supports.
const WORKERS_MAX: usize = 512;

/// The socket, TLS settings and limits of a server.
pub struct Listener {
    /// The listener's name in log messages.
    pub name: &'static str,
    /// The region name to include in error responses.
    pub region: Arc<str>,
    pub bound: BoundSocket,
    /// The certificate, if the TCP port uses TLS.
    pub certificate: Option<Arc<Certificate>>,
    /// The number of worker threads, or `None` for one per core.
    pub workers: Option<usize>,
    /// The grace period for requests in flight during shutdown, in seconds.
    pub drain_s: u64,
    /// The connection limit.
    pub capacity: Arc<Capacity>,
    /// The control plane, used to check periodically that the credentials of requests in flight are
    /// still valid. `None` if this listener's requests need no such check.
    pub control: Option<Control>,
    /// The watchdog's heartbeat counters, with which each worker thread registers.
    pub beats: Beats,
}

/// Creates a server that serves `app` on `listener`. A request with `Expect: 100-continue` is
/// passed to `check_expect` first, and the client is asked for the body only if that check
/// succeeds.
///
/// # Errors
/// The sockets cannot be used, or a thread cannot be started.
pub fn serve<App, Factory, Init>(
    listener: Listener,
    app: App,
    check_expect: impl Fn(&Request) -> Result<(), Response<BoxBody>> + Clone + Send + 'static,
) -> io::Result<Server>
where
    App: Fn() -> Init + Clone + Send + 'static,
    Init: IntoServiceFactory<Factory, Request> + 'static,
    Factory: ServiceFactory<Request, Config = AppConfig, Response = ServiceResponse, Error = Error>
        + 'static,
    Factory::InitError: std::fmt::Debug,
{
    let Listener {
        name,
        region,
        bound,
        certificate,
        workers,
        drain_s,
        capacity,
        control,
        beats,
    } = listener;

    let cores = || std::thread::available_parallelism().map_or(1, usize::from);
    let worker_count = workers.unwrap_or_else(|| cores().min(WORKERS_MAX));
    let mut server = ServerBuilder::new()
        .workers(worker_count)
        .shutdown_timeout(drain_s)
        // The registry enforces the real connection limit by shedding connections. This limit only
        // keeps the accept thread from outrunning the workers and using up the file descriptors.
        .max_concurrent_connections(capacity.sockets_per_worker(worker_count))
        .disable_signals();

    let check_expect = move |request: &Request| {
        let context = context_of(request);
        context
            .enter(|| check_expect(request))
            .map_err(|refusal| named(&context, refusal))
    };
    let stopping = server.graceful_shutdown_signal();
    let admission = Admission {
        registry: Registry::start(capacity, control),
        beats,
    };

    match bound {
        BoundSocket::Tcp(listeners) => {
            let handshakes = certificate
                .map(|certificate| Handshakes::start(certificate, workers))
                .transpose()?;
            for listener in listeners {
                let app = app.clone();
                let check_expect = check_expect.clone();
                let stopping = stopping.clone();
                let admission = admission.clone();
                let region = Arc::clone(&region);
                server = match handshakes.clone() {
                    None => server.listen(name, listener, move || {
                        admission
                            .clone()
                            .service(prepare_tcp)
                            .map(plain(stopping.clone()))
                            .and_then(http(app(), check_expect.clone(), stopping.clone()))
                    })?,
                    Some(handshakes) => server.listen(name, listener, move || {
                        let registry = Arc::clone(&admission.registry);
                        let handshakes = Arc::clone(&handshakes);
                        let secured = https(
                            app.clone(),
                            check_expect.clone(),
                            stopping.clone(),
                            registry,
                            handshakes,
                            Arc::clone(&region),
                        );
                        admission.clone().service(prepare_tcp).and_then(secured)
                    })?,
                };
            }
        }
        BoundSocket::Unix(listener) => {
            server = server.listen_uds(name, listener, move || {
                admission
                    .clone()
                    .service(prepare_unix)
                    .map(plain(stopping.clone()))
                    .and_then(http(app(), check_expect.clone(), stopping.clone()))
            })?;
        }
    }

    Ok(server.run())
}

/// The state that a listener needs to admit connections.
#[derive(Clone)]
struct Admission {
    registry: Arc<Registry>,
    beats: Beats,
}

impl Admission {
    /// Returns a service that registers each accepted socket with the registry, or rejects the
    /// socket if no slot is available. `prepare` waits until the worker has polled the socket for
    /// events, and returns the socket with its source address.
    ///
    /// That wait ensures that a socket is read in the same step in which it is admitted. Otherwise
    /// a busy worker would admit hundreds of sockets before reading any, and would evict
    /// connections whose requests are only waiting to be read.
    fn service<Io, Prepared: Future<Output = io::Result<(Io, Option<IpAddr>)>>>(
        self,
        prepare: fn(Io) -> Prepared,
    ) -> impl ServiceFactory<
        Io,
        Config = (),
        Response = (Io, Arc<ClientLink>),
        Error = DispatchError,
        InitError = (),
    > {
        fn_factory(move || {
            let Admission { registry, beats } = self.clone();
            beats.watch_this_thread(HTTP_WORKER);
            ready(Ok(fn_service(move |io: Io| {
                let registry = Arc::clone(&registry);
                async move {
                    let (io, address) = prepare(io).await?;
                    match registry.admit(Instant::now(), address) {
                        Some(link) => Ok((io, link)),
                        None => Err(DispatchError::Io(io::ErrorKind::ResourceBusy.into())),
                    }
                }
            })))
        })
    }
}

/// An admitted socket wrapped in a [`Stream`], with its HTTP version and peer address, as
/// actix-http expects them.
type AdmittedStream<Io> = (Stream<Io>, Protocol, Option<SocketAddr>);

fn plain<Io: AsyncRead + AsyncWrite + Unpin>(
    stopping: GracefulShutdownSignal,
) -> impl Fn((Io, Arc<ClientLink>)) -> AdmittedStream<Io> + Clone {
    move |(io, link)| {
        (
            Stream::new(io, link, stopping.clone()),
            Protocol::Http1,
            None,
        )
    }
}

/// Returns a service that performs the TLS handshake on an admitted socket, and then serves the
/// HTTP version that the client chose in the handshake.
fn https<Factory, Init>(
    app: impl Fn() -> Init + 'static,
    check_expect: impl Fn(&Request) -> Result<(), Response<BoxBody>> + Clone + 'static,
    stopping: GracefulShutdownSignal,
    registry: Arc<Registry>,
    handshakes: Arc<Handshakes>,
    region: Arc<str>,
) -> impl ServiceFactory<
    (TcpStream, Arc<ClientLink>),
    Config = (),
    Response = (),
    Error = DispatchError,
    InitError = (),
>
where
    Init: IntoServiceFactory<Factory, Request> + 'static,
    Factory: ServiceFactory<Request, Config = AppConfig, Response = ServiceResponse, Error = Error>
        + 'static,
    Factory::InitError: std::fmt::Debug,
{
    let http1 = http(app(), check_expect.clone(), stopping.clone());
    let requests = requests(app());
    let refuser = refuse_plaintext_http(region, stopping.clone());

    fn_factory(move || {
        let http1 = http1.new_service(());
        let refuser = refuser.new_service(());
        let app = requests.new_service(());
        let check_expect = check_expect.clone();
        let stopping = stopping.clone();
        let registry = Arc::clone(&registry);
        let handshakes = Arc::clone(&handshakes);
        async move {
            let http1 = Rc::new(http1.await?);
            let refuser = Rc::new(refuser.await?);
            let app = app
                .await
                .map_err(|error| log::error!("HTTP/2 cannot be served: {error:?}"))?;
            let services = Rc::new(WorkerServices {
                app,
                check_expect,
                stopping,
                registry,
            });

            Ok(fn_service(
                move |(tcp, link): (TcpStream, Arc<ClientLink>)| {
                    let handshakes = Arc::clone(&handshakes);
                    let http1 = Rc::clone(&http1);
                    let refuser = Rc::clone(&refuser);
                    let services = Rc::clone(&services);
                    async move {
                        // Boxed, because the connection's task would otherwise keep the handshake's
                        // memory for its whole lifetime.
                        let opening = Box::pin(handshakes.secure(tcp, &link)).await?;
                        let tls = match opening {
                            Opening::Tls(tls) => tls,
                            Opening::PlaintextHttp(tcp) => {
                                let stream = Stream::new(tcp, link, services.stopping.clone());
                                return refuser.call((stream, Protocol::Http1, None)).await;
                            }
                        };

                        let is_http2 = tls.get_ref().1.alpn_protocol() == Some(HTTP2);
                        let stream = Stream::new(tls, link, services.stopping.clone());
                        if is_http2 {
                            Ok(http2::serve(stream, services).await?)
                        } else {
                            http1.call((stream, Protocol::Http1, None)).await
                        }
                    }
                },
            ))
        }
    })
}

/// Returns a service that responds with 400 to every plaintext HTTP request on a TLS port. No
/// request reaches the application.
fn refuse_plaintext_http(
    region: Arc<str>,
    stopping: GracefulShutdownSignal,
) -> boxed::BoxServiceFactory<(), AdmittedStream<TcpStream>, (), DispatchError, ()> {
    let refuse = move |path: &str| plaintext_http::refusal(&region, path);
    let check_expect = {
        let refuse = refuse.clone();
        move |request: &Request| {
            let context = context_of(request);
            let refusal = context.enter(|| refuse(request.path()));
            Err(named(&context, refusal.into()))
        }
    };

    let answer = web::to(move |request: HttpRequest| ready(refuse(request.path())));
    let app = actix_web::App::new().default_service(answer);
    boxed::factory(http(app, check_expect, stopping))
}

/// Wraps `app` so that each request gets a request id, each response gets the common headers, and
/// errors are converted to responses.
pub fn requests<Factory>(
    app: impl IntoServiceFactory<Factory, Request> + 'static,
) -> impl ServiceFactory<
    Request,
    Config = (),
    Response = ServiceResponse,
    Error = Response<BoxBody>,
    InitError = Factory::InitError,
>
where
    Factory: ServiceFactory<Request, Config = AppConfig, Response = ServiceResponse, Error = Error>
        + 'static,
{
    let app = map_config(app.into_factory(), |()| AppConfig::default())
        .map_err(|error| Response::from(error.error_response()));
    apply_fn_factory(app, |request: Request, app: &_| {
        serve_in_context(context_of(&request), Service::call(app, request))
    })
}

/// Returns a service that serves `app` over HTTP/1.1 on an admitted socket, and reports each
/// request's progress to the connection.
fn http<Io, Factory>(
    app: impl IntoServiceFactory<Factory, Request> + 'static,
    check_expect: impl Fn(&Request) -> Result<(), Response<BoxBody>> + Clone + 'static,
    stopping: GracefulShutdownSignal,
) -> impl ServiceFactory<
    AdmittedStream<Io>,
    Config = (),
    Response = (),
    Error = DispatchError,
    InitError = (),
>
where
    Io: AsyncRead + AsyncWrite + Unpin + 'static,
    Factory: ServiceFactory<Request, Config = AppConfig, Response = ServiceResponse, Error = Error>
        + 'static,
    Factory::InitError: std::fmt::Debug,
{
    let watched = apply_fn_factory(requests(app), |mut request: Request, app: &_| {
        let link = request.conn_data::<Arc<ClientLink>>().map(Arc::clone);
        let in_progress = link.and_then(|link| InProgress::begin(link, &mut request));
        let begun = match in_progress {
            Some(in_progress) => Ok((in_progress, Service::call(app, request))),
            None => Err(shed_response(&request)),
        };
        async move {
            let (in_progress, response) = begun?;
            let response: ServiceResponse = response.await?;
            Ok::<_, Response<BoxBody>>(in_progress.answer(response.into()))
        }
    });

    HttpService::build()
        .graceful_shutdown_signal(move || {
            let stopping = stopping.clone();
            async move { stopping.notified().await }
        })
        // Disable actix's idle and request timeouts. The registry enforces both, without a timer
        // for each request.
        .keep_alive(KeepAlive::Os)
        .client_request_timeout(Duration::ZERO)
        .client_disconnect_timeout(LEFTOVER_TIMEOUT)
        // Treat a half-closed connection as a disconnect, which frees the resources of a poll at
        // once.
        .h1_allow_half_closed(false)
        .on_connect_ext(|stream: &Stream<Io>, data| {
            data.insert(Arc::clone(stream.link()));
        })
        .expect(fn_service(move |request: Request| {
            ready(expect(&check_expect, request))
        }))
        .finish(watched)
}

/// The header `x-troupe-applied: no`. On a 503, it guarantees that the request stored nothing, so
/// the client can safely retry any kind of request.
pub const NOT_APPLIED: (HeaderName, HeaderValue) = (
    HeaderName::from_static("x-troupe-applied"),
    HeaderValue::from_static("no"),
);

/// Builds the 503 response to a request that arrived after the server decided to close its
/// connection. The response states that the request was not applied.
fn shed_response(request: &Request) -> Response<BoxBody> {
    let mut answer = Response::new(StatusCode::SERVICE_UNAVAILABLE);
    answer.head_mut().set_connection_type(ConnectionType::Close);
    answer.headers_mut().insert(NOT_APPLIED.0, NOT_APPLIED.1);
    named(&context_of(request), answer)
}

/// Handles `Expect: 100-continue`. Returns the request if `check_expect` accepts it, and otherwise
/// an error response that closes the connection.
fn expect(
    check_expect: &impl Fn(&Request) -> Result<(), Response<BoxBody>>,
    request: Request,
) -> Result<Request, Response<BoxBody>> {
    match check_expect(&request) {
        Ok(()) => Ok(request),
        Err(mut refusal) => {
            if let Some(link) = request.conn_data::<Arc<ClientLink>>() {
                InProgress::refuse(link);
            }
            // The client may send the body anyway, so close the connection: the start of the next
            // request could not be found.
            refusal
                .head_mut()
                .set_connection_type(ConnectionType::Close);
            Err(refusal)
        }
    }
}

async fn prepare_tcp(stream: TcpStream) -> io::Result<(TcpStream, Option<IpAddr>)> {
    set_dead_client_timeouts(&stream);
    let address = stream.peer_addr().ok().map(|addr| addr.ip().to_canonical());

    // A new socket is always writable, so this only waits until the worker has polled it once.
    stream.writable().await?;
    Ok((stream, address))
}

async fn prepare_unix(stream: UnixStream) -> io::Result<(UnixStream, Option<IpAddr>)> {
    stream.writable().await?;
    Ok((stream, None))
}

/// Sets socket options that make the kernel close the connection if the client vanishes or reads
/// nothing for [`CLIENT_SILENCE`]. Such a connection would otherwise use memory indefinitely. Also
/// sets `TCP_NODELAY`.
fn set_dead_client_timeouts(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(CLIENT_SILENCE)
        .with_interval(CLIENT_SILENCE / 4);
    let set = socket
        .set_tcp_keepalive(&keepalive)
        .and_then(|()| platform::set_send_timeout(&socket, CLIENT_SILENCE))
        // Send small responses without delay.
        .and_then(|()| stream.set_nodelay(true));
    if let Err(error) = set {
        log::debug!("cannot set the timeouts of a connection: {error}");
    }
}

/// The response header that contains the request's [`CorrelationId`]. The server generates the id,
/// and a client cannot choose it.
const REQUEST_ID_HEADER: HeaderName = HeaderName::from_static("x-amz-request-id");

static TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// Runs the application's future `call` inside the request's `context`, and adds the common headers
/// to the response. A streamed response body is polled inside the same context.
fn serve_in_context<F: Future<Output = Result<ServiceResponse, Response<BoxBody>>>>(
    context: RequestContext,
    call: F,
) -> impl Future<Output = F::Output> {
    context.scope(call).map(move |answer| {
        let mut response = answer.map_err(|refusal| named(&context, refusal))?;
        insert_common_headers(&context, response.headers_mut());
        if response.response().body().size() != BodySize::Stream {
            return Ok(response);
        }
        Ok(response.map_body(|_, body| BoxBody::new(BodyInContext { body, context })))
    })
}

/// Creates the context of a new request, with a random request id. Adopts the `traceparent` header
/// if there is exactly one and it is valid.
fn context_of(request: &Request) -> RequestContext {
    let context = RequestContext::new(CorrelationId(rand::random::<u64>().to_ne_bytes()));
    let mut lines = request.headers().get_all(&TRACEPARENT);
    if let (Some(line), None) = (lines.next(), lines.next())
        && let Ok(text) = line.to_str()
    {
        adopt_traceparent(&context, text);
    }
    context
}

/// Sets `text` as the `traceparent` of `context`. Does nothing if `text` is not a valid W3C
/// `traceparent`.
pub(crate) fn adopt_traceparent(context: &RequestContext, text: &str) {
    if let Some(traceparent) = valid_traceparent(text) {
        context.enter(|| set_current_traceparent(traceparent));
    }
}

/// Adds the request id and the other common headers to an error response.
pub(super) fn named(context: &RequestContext, mut refusal: Response<BoxBody>) -> Response<BoxBody> {
    insert_common_headers(context, refusal.headers_mut());
    refusal
}

/// Adds the headers that every response has: `x-amz-request-id`, and `Cache-Control: no-store`
/// unless the handler has set `Cache-Control`.
fn insert_common_headers(context: &RequestContext, headers: &mut HeaderMap) {
    // Nearly every response depends on credentials or on data, errors included. A caching proxy
    // would serve it to other clients, so caching is off unless the handler allows it.
    if !headers.contains_key(CACHE_CONTROL) {
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    }

    if let Some(id) = context.ids().iter().next() {
        headers.insert(
            REQUEST_ID_HEADER,
            HeaderValue::from_bytes(&id.digits()).expect("digits are ASCII"),
        );
    }
}

/// Validates a `traceparent` value (W3C Trace Context, section 3.2). Returns its four standard
/// fields without any fields that a later version appends, or `None` if the value is invalid.
fn valid_traceparent(text: &str) -> Option<&str> {
    let (known, rest) = text.split_at_checked(55)?;
    let mut fields = known.split('-');
    let is_hex = |field: &str| {
        field
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let mut next = |digits| {
        fields
            .next()
            .filter(|field| field.len() == digits && is_hex(field))
    };

    let version = next(2)?;
    let trace = next(32)?;
    let parent = next(16)?;
    let _flags = next(2)?;

    let are_ids_nonzero = [trace, parent]
        .iter()
        .all(|id| id.bytes().any(|digit| digit != b'0'));
    let ends_well = rest.is_empty() || (version != "00" && rest.starts_with('-'));
    (version != "ff" && are_ids_nonzero && ends_well).then_some(known)
}

/// A streamed response body that is polled inside its request's context. This is needed because the
/// connection polls the body after the handler has returned.
struct BodyInContext {
    body: BoxBody,
    context: RequestContext,
}

impl MessageBody for BodyInContext {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        BodySize::Stream
    }

    fn poll_next(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Self::Error>>> {
        let BodyInContext { body, context } = self.get_mut();
        context.enter(|| Pin::new(body).poll_next(task))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[actix_rt::test]
    async fn a_socket_takes_no_slot_before_its_request_can_be_read() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        io::Write::write_all(&mut client, b"G").unwrap();
        let (socket, _) = listener.accept().unwrap();
        socket.peek(&mut [0]).unwrap();
        socket.set_nonblocking(true).unwrap();

        let capacity = Capacity::new(1);
        let admission = Admission {
            registry: Registry::start(Arc::clone(&capacity), None),
            beats: Beats::default(),
        };
        let factory = admission.service(prepare_tcp);
        let service = factory.new_service(()).await.unwrap();

        let admitted = Service::call(&service, TcpStream::from_std(socket).unwrap());
        assert_eq!(capacity.open_connections(), 0);
        let (socket, _link) = admitted.await.unwrap();
        assert_eq!(socket.try_read(&mut [0]).unwrap(), 1);
    }

    #[test]
    fn only_the_known_fields_of_a_valid_traceparent_reach_the_log() {
        assert_eq!(valid_traceparent(VALID), Some(VALID));
        let later = VALID.replacen("00", "01", 1);
        assert_eq!(
            valid_traceparent(&format!("{later}- key=forged")),
            Some(&*later)
        );
        for invalid in [
            VALID[1..].to_owned(),
            VALID.to_uppercase(),
            VALID.replacen("00", "ff", 1),
            VALID.replace("4bf9", " a=b"),
            VALID.replace(&VALID[3..35], &"0".repeat(32)),
            VALID.replace(&VALID[36..52], &"0".repeat(16)),
            format!("{VALID}-more"),
            format!("{later}0"),
        ] {
            assert_eq!(valid_traceparent(&invalid), None, "{invalid}");
        }
    }
}
