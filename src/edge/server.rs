//! An HTTP server whose connections are watched.

use super::capacity::Capacity;
use super::handshakes::Handshakes;
use super::http2::{self, Serving};
use super::limits::{CLIENT_SILENCE, LEFTOVER_TIMEOUT};
use super::link::Link;
use super::place::Place;
use super::registry::Registry;
use super::request::InProgress;
use super::shedding::Source;
use super::stream::Stream;
use super::tls::{Certificate, HTTP2};
use crate::budget::{Budget, Owner};
use crate::watchdog::{Beats, HTTP_WORKER};
use actix_http::error::DispatchError;
use actix_http::{ConnectionType, HttpService, KeepAlive, Protocol, Request, Response};
use actix_server::{GracefulShutdownSignal, Server, ServerBuilder};
use actix_service::{
    IntoServiceFactory, Service, ServiceFactory, ServiceFactoryExt, apply_fn_factory, fn_factory, fn_service,
    map_config,
};
use actix_web::Error;
use actix_web::body::BoxBody;
use actix_web::dev::{AppConfig, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::rt::net::{TcpStream, UnixStream};
use socket2::{SockRef, TcpKeepalive};
use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};

/// Where a server listens, how, and for how many.
pub(crate) struct Listener {
    /// What the log calls it.
    pub(crate) name: &'static str,
    /// The bound socket.
    pub(crate) place: Place,
    /// What it shows to clients of a port, which then speaks TLS.
    pub(crate) certificate: Option<Arc<Certificate>>,
    /// Threads; `None` for one per core.
    pub(crate) workers: Option<usize>,
    /// How long requests in progress have to finish after a stop was asked for.
    pub(crate) drain_s: u64,
    /// For how many connections there is room.
    pub(crate) capacity: Arc<Capacity>,
    /// Takes account of the memory of long heads.
    pub(crate) requests: Arc<Budget>,
    /// Where its threads show that they make progress.
    pub(crate) beats: Beats,
}

/// Serves `app` at a listener. A head with `Expect: 100-continue` is first shown to `judge`: only if it is accepted is
/// the client told to send its body.
///
/// # Errors
/// The sockets cannot be used, or the system refuses a thread.
pub(crate) fn serve<App, Factory, Init>(
    listener: Listener,
    app: App,
    judge: impl Fn(&Request) -> Result<(), Response<BoxBody>> + Clone + Send + 'static,
) -> io::Result<Server>
where
    App: Fn() -> Init + Clone + Send + 'static,
    Init: IntoServiceFactory<Factory, Request> + 'static,
    Factory: ServiceFactory<Request, Config = AppConfig, Response = ServiceResponse, Error = Error> + 'static,
    Factory::InitError: std::fmt::Debug,
{
    let Listener { name, place, certificate, workers, drain_s, capacity, requests, beats } = listener;
    let mut server = ServerBuilder::new()
        .shutdown_timeout(drain_s)
        // The registry counts them: at its cap it makes room instead of waiting for it.
        .max_concurrent_connections(usize::MAX)
        .disable_signals();
    if let Some(workers) = workers {
        server = server.workers(workers);
    }
    let stopping = server.graceful_shutdown_signal();
    let watch = Watch { registry: Registry::start(capacity), requests, beats };
    match place {
        Place::Tcp(listeners) => {
            let handshakes =
                certificate.map(|certificate| Handshakes::start(certificate, workers)).transpose()?;
            for listener in listeners {
                let (app, judge, stopping) = (app.clone(), judge.clone(), stopping.clone());
                let watch = watch.clone();
                server = match handshakes.clone() {
                    None => server.listen(name, listener, move || {
                        watch.clone().service(prepare).map(plain).and_then(http(
                            app(),
                            judge.clone(),
                            stopping.clone(),
                        ))
                    })?,
                    Some(handshakes) => server.listen(name, listener, move || {
                        let (registry, handshakes) = (Arc::clone(&watch.registry), Arc::clone(&handshakes));
                        let either =
                            https(app.clone(), judge.clone(), stopping.clone(), registry, handshakes);
                        watch.clone().service(prepare).and_then(either)
                    })?,
                };
            }
        }
        Place::Unix(listener) => {
            server = server.listen_uds(name, listener, move || {
                let local = |_: &UnixStream| Source::default();
                watch.clone().service(local).map(plain).and_then(http(app(), judge.clone(), stopping.clone()))
            })?;
        }
    }
    Ok(server.run())
}

/// What connections are watched with.
#[derive(Clone)]
struct Watch {
    registry: Arc<Registry>,
    requests: Arc<Budget>,
    beats: Beats,
}

impl Watch {
    /// Gives each socket a place. `prepare` sets the socket up and returns where it comes from.
    fn service<Io>(
        self,
        prepare: fn(&Io) -> Source,
    ) -> impl ServiceFactory<Io, Config = (), Response = (Io, Arc<Link>), Error = DispatchError, InitError = ()>
    {
        fn_factory(move || {
            let Watch { registry, requests, beats } = self.clone();
            beats.watch_this_thread(HTTP_WORKER);
            ready(Ok(fn_service(move |io: Io| {
                let link =
                    registry.admit(Instant::now(), prepare(&io), requests.empty_share(Owner::Anonymous));
                ready(match link {
                    Some(link) => Ok((io, link)),
                    None => Err(DispatchError::Io(io::ErrorKind::ResourceBusy.into())),
                })
            })))
        })
    }
}

/// What HTTP is spoken over.
type Watched<Io> = (Stream<Io>, Protocol, Option<SocketAddr>);

fn plain<Io: AsyncRead + AsyncWrite + Unpin>((io, link): (Io, Arc<Link>)) -> Watched<Io> {
    (Stream::new(io, link), Protocol::Http1, None)
}

/// From a socket with a place to the requests on it, in the version of HTTP that its client chooses in the handshake.
fn https<Factory, Init>(
    app: impl Fn() -> Init + 'static,
    judge: impl Fn(&Request) -> Result<(), Response<BoxBody>> + Clone + 'static,
    stopping: GracefulShutdownSignal,
    registry: Arc<Registry>,
    handshakes: Arc<Handshakes>,
) -> impl ServiceFactory<(TcpStream, Arc<Link>), Config = (), Response = (), Error = DispatchError, InitError = ()>
where
    Init: IntoServiceFactory<Factory, Request> + 'static,
    Factory: ServiceFactory<Request, Config = AppConfig, Response = ServiceResponse, Error = Error> + 'static,
    Factory::InitError: std::fmt::Debug,
{
    let (http1, requests) = (http(app(), judge.clone(), stopping.clone()), requests(app()));
    fn_factory(move || {
        let (http1, app) = (http1.new_service(()), requests.new_service(()));
        let (judge, stopping, registry) = (judge.clone(), stopping.clone(), Arc::clone(&registry));
        let handshakes = Arc::clone(&handshakes);
        async move {
            let http1 = Rc::new(http1.await?);
            let app = app.await.map_err(|error| log::error!("HTTP/2 cannot be served: {error:?}"))?;
            let serving = Rc::new(Serving { app, judge, stopping, registry });
            Ok(fn_service(move |(tcp, link): (TcpStream, Arc<Link>)| {
                let handshakes = Arc::clone(&handshakes);
                let (http1, serving) = (Rc::clone(&http1), Rc::clone(&serving));
                async move {
                    // Boxed, as the connection's task would keep the room for both for all its life.
                    let tls = Box::new(Box::pin(handshakes.secure(tcp, &link)).await?);
                    let is_http2 = tls.get_ref().1.alpn_protocol() == Some(HTTP2);
                    let stream = Stream::new(tls, link);
                    if is_http2 {
                        Ok(http2::serve(stream, serving).await?)
                    } else {
                        http1.call((stream, Protocol::Http1, None)).await
                    }
                }
            }))
        }
    })
}

/// The application, whose errors are answers.
pub(super) fn requests<Factory>(
    app: impl IntoServiceFactory<Factory, Request> + 'static,
) -> impl ServiceFactory<
    Request,
    Config = (),
    Response = ServiceResponse,
    Error = Response<BoxBody>,
    InitError = Factory::InitError,
>
where
    Factory: ServiceFactory<Request, Config = AppConfig, Response = ServiceResponse, Error = Error> + 'static,
{
    map_config(app.into_factory(), |()| AppConfig::default())
        .map_err(|error| Response::from(error.error_response()))
}

/// From a watched socket to the requests on it.
fn http<Io, Factory>(
    app: impl IntoServiceFactory<Factory, Request> + 'static,
    judge: impl Fn(&Request) -> Result<(), Response<BoxBody>> + Clone + 'static,
    stopping: GracefulShutdownSignal,
) -> impl ServiceFactory<Watched<Io>, Config = (), Response = (), Error = DispatchError, InitError = ()>
where
    Io: AsyncRead + AsyncWrite + Unpin + 'static,
    Factory: ServiceFactory<Request, Config = AppConfig, Response = ServiceResponse, Error = Error> + 'static,
    Factory::InitError: std::fmt::Debug,
{
    let watched = apply_fn_factory(requests(app), |mut request: Request, app: &_| {
        let link = request.conn_data::<Arc<Link>>().map(Arc::clone);
        let in_progress = link.and_then(|link| InProgress::begin(link, &mut request));
        let begun = in_progress.map(|in_progress| (in_progress, Service::call(app, request)));
        async move {
            let (in_progress, response) = begun.ok_or_else(cut_before)?;
            let response: ServiceResponse = response.await?;
            Ok(in_progress.answer(response.into()))
        }
    });
    HttpService::build()
        .graceful_shutdown_signal(move || {
            let stopping = stopping.clone();
            async move { stopping.notified().await }
        })
        // Both are timed by the registry: here, only the first head of a connection would be.
        .keep_alive(KeepAlive::Os)
        .client_request_timeout(Duration::ZERO)
        .client_disconnect_timeout(LEFTOVER_TIMEOUT)
        // A client that hangs up frees what its poll holds at once.
        .h1_allow_half_closed(false)
        .on_connect_ext(|stream: &Stream<Io>, data| {
            data.insert(Arc::clone(stream.link()));
        })
        .expect(fn_service(move |request: Request| ready(expect(&judge, request))))
        .finish(watched)
}

/// The answer to a request that came when its connection had made room for another. Nothing was done.
fn cut_before() -> Response<BoxBody> {
    let mut answer = Response::new(StatusCode::SERVICE_UNAVAILABLE);
    answer.head_mut().set_connection_type(ConnectionType::Close);
    answer
}

/// Lets a request through whose client waits for the word to send its body, or answers it at once.
fn expect(
    judge: &impl Fn(&Request) -> Result<(), Response<BoxBody>>,
    request: Request,
) -> Result<Request, Response<BoxBody>> {
    match judge(&request) {
        Ok(()) => Ok(request),
        Err(mut refusal) => {
            if let Some(link) = request.conn_data::<Arc<Link>>() {
                InProgress::refuse(link);
            }
            // Whether the body comes is the client's choice: only a new connection is sure to begin with a head.
            refusal.head_mut().set_connection_type(ConnectionType::Close);
            Err(refusal)
        }
    }
}

fn prepare(stream: &TcpStream) -> Source {
    notice_dead_clients(stream);
    stream.peer_addr().map(|addr| Source::of(addr.ip())).unwrap_or_default()
}

/// Has the kernel close a connection whose client has vanished, or takes nothing of an answer for too long:
/// either would hold its memory without end.
fn notice_dead_clients(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(CLIENT_SILENCE).with_interval(CLIENT_SILENCE / 4);
    let set = socket
        .set_tcp_keepalive(&keepalive)
        .and_then(|()| socket.set_tcp_user_timeout(Some(CLIENT_SILENCE)))
        // Small answers leave at once.
        .and_then(|()| stream.set_nodelay(true));
    if let Err(error) = set {
        log::debug!("a connection is without a time limit: {error}");
    }
}
