//! The underlying HTTP client: hyper and rustls by default, or one that the caller provides.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, Uri};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::{Connect, HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tower_service::Service;

use crate::error::{InvalidArgument, Source};
use crate::limits;
use crate::resolver::Resolver;

/// An HTTP client with its pool of connections. Clones share the pool; so do all
/// [`K2vClient`](crate::K2vClient)s that are built on clones of one `HttpClient`.
#[derive(Clone)]
pub struct HttpClient {
    transport: Arc<dyn Transport>,
    /// The separate connection pools for long polls and watches. `None` if the caller provided the
    /// hyper client, and in a client that already represents one of these pools.
    waiting: Option<Arc<WaitingPools>>,
}

/// Separate connection pools for calls that wait at the server, such as long polls and watches.
///
/// A hyper client opens one HTTP/2 connection per server, and queues the calls that exceed the
/// server's limit on concurrent streams. Waiting calls would therefore block ordinary calls, so
/// they get their own pools, and more pools are added as needed.
struct WaitingPools {
    /// The settings of the pool for ordinary calls, before the windows for waiting calls are set.
    builder: legacy::Builder,
    connector: TimeoutConnector,
    /// The pools created so far. Each call holds a reference to its pool, so a pool's reference
    /// count shows its load.
    pools: Mutex<Vec<Arc<dyn Transport>>>,
}

impl WaitingPools {
    fn one_with_room(&self) -> Arc<dyn Transport> {
        let mut pools = self.pools.lock().unwrap_or_else(PoisonError::into_inner);
        let has_room = |pool: &&Arc<dyn Transport>| {
            Arc::strong_count(pool) <= usize::from(limits::WAITING_CALLS_PER_POOL)
        };
        if let Some(pool) = pools.iter().find(has_room) {
            return Arc::clone(pool);
        }

        // Make the connection window large enough for the windows of all streams, so that a watch
        // that is not being read cannot stall the other streams.
        let mut builder = self.builder.clone();
        builder
            .http2_initial_stream_window_size(limits::WAITING_WINDOW_BYTES)
            .http2_initial_connection_window_size(
                limits::WAITING_WINDOW_BYTES * u32::from(limits::WAITING_CALLS_PER_POOL),
            );
        let pool: Arc<dyn Transport> =
            Arc::new(builder.build::<_, Full<Bytes>>(self.connector.clone()));
        pools.push(Arc::clone(&pool));
        pool
    }
}

type ResponseFuture =
    Pin<Box<dyn Future<Output = Result<Response<Incoming>, legacy::Error>> + Send>>;

/// An HTTP client with its connector type erased.
trait Transport: Send + Sync {
    fn send(&self, request: Request<Full<Bytes>>) -> ResponseFuture;
}

impl<C> Transport for legacy::Client<C, Full<Bytes>>
where
    C: Connect + Clone + Send + Sync + 'static,
{
    fn send(&self, request: Request<Full<Bytes>>) -> ResponseFuture {
        Box::pin(self.request(request))
    }
}

impl HttpClient {
    /// Wraps an existing hyper client, with any connector.
    ///
    /// All calls then share that client's connection pool. With HTTP/2 the pool has one connection
    /// per server, so about a hundred open polls or watches use up its streams and make every other
    /// call wait.
    pub fn from_hyper<C>(client: legacy::Client<C, Full<Bytes>>) -> Self
    where
        C: Connect + Clone + Send + Sync + 'static,
    {
        Self {
            transport: Arc::new(client),
            waiting: None,
        }
    }

    fn with_pools(builder: legacy::Builder, connector: TimeoutConnector) -> Self {
        Self {
            transport: Arc::new(builder.build::<_, Full<Bytes>>(connector.clone())),
            waiting: Some(Arc::new(WaitingPools {
                builder,
                connector,
                pools: Mutex::default(),
            })),
        }
    }

    /// Returns a client with the same settings and empty pools. A hyper client that the caller has
    /// provided cannot be rebuilt, so the result then shares its pool.
    pub(crate) fn with_own_connections(&self) -> Self {
        match &self.waiting {
            Some(pools) => Self::with_pools(pools.builder.clone(), pools.connector.clone()),
            None => self.clone(),
        }
    }

    /// Returns the HTTP client to use for one long poll or watch, from a separate pool that has
    /// room for it. Keep the client until the response has ended, so that the call counts toward
    /// the pool's load.
    pub(crate) fn for_waiting_call(&self) -> Self {
        let pool = self.waiting.as_deref().map(WaitingPools::one_with_room);
        pool.map_or_else(
            || self.clone(),
            |transport| Self {
                transport,
                waiting: None,
            },
        )
    }

    /// Sends `request` unchanged, without signing it and without retries or a timeout.
    ///
    /// # Errors
    /// Fails if no connection can be made, or if the connection breaks before the response headers
    /// arrive.
    pub fn send(
        &self,
        request: Request<Full<Bytes>>,
    ) -> impl Future<Output = Result<Response<Incoming>, legacy::Error>> + Send + use<> {
        self.transport.send(request)
    }
}

impl fmt::Debug for HttpClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpClient").finish_non_exhaustive()
    }
}

/// The connection settings from which the default HTTP client is built.
#[derive(Debug)]
pub(crate) struct Connecting {
    pub(crate) roots: Roots,
    pub(crate) connect_timeout: Duration,
    pub(crate) http2_only: bool,
}

/// Which certificate authorities are trusted.
#[derive(Clone, Debug)]
pub(crate) enum Roots {
    /// Trust the operating system's root certificates. If it has none, and the feature
    /// `bundled-roots` is enabled, trust Mozilla's.
    System,
    /// Trust only the certificates in this PEM text.
    Pem(Vec<u8>),
}

impl Connecting {
    /// Builds an HTTP client with these settings. Root certificates are loaded only if `is_tls` is
    /// set, so otherwise the client can reach only `http` endpoints.
    pub(crate) fn client(&self, is_tls: bool) -> Result<HttpClient, InvalidArgument> {
        let roots = if is_tls {
            self.roots.load()?
        } else {
            RootCertStore::empty()
        };

        let mut builder = legacy::Client::builder(TokioExecutor::new());
        builder
            .pool_timer(TokioTimer::new())
            .timer(TokioTimer::new())
            .pool_idle_timeout(limits::POOL_IDLE_TIMEOUT)
            .http2_keep_alive_interval(limits::HTTP2_PING_INTERVAL)
            .http2_keep_alive_timeout(limits::HTTP2_PING_TIMEOUT)
            .http2_only(self.http2_only);
        Ok(HttpClient::with_pools(builder, self.connector(roots)?))
    }

    fn connector(&self, roots: RootCertStore) -> Result<TimeoutConnector, InvalidArgument> {
        let mut tcp = HttpConnector::new_with_resolver(Resolver::system());
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(self.connect_timeout));
        tcp.set_keepalive(Some(limits::TCP_KEEPALIVE));

        // The ClientHello contains a key share only for the first group. By default rustls would
        // start with P-384, which a node does not accept, and the retry would cost a round trip.
        #[allow(deprecated, reason = "ring has no post-quantum key exchange")]
        let provider = Arc::new(CryptoProvider {
            kx_groups: vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1],
            ..rustls::crypto::ring::default_provider()
        });
        let tls = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(InvalidArgument::TlsVersions)?
            .with_root_certificates(roots)
            .with_no_client_auth();

        let builder = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_or_http();
        let connector = if self.http2_only {
            builder.enable_http2().wrap_connector(tcp)
        } else {
            builder.enable_all_versions().wrap_connector(tcp)
        };
        Ok(TimeoutConnector {
            connector,
            timeout: self.connect_timeout,
        })
    }
}

/// A connector with a timeout for the whole connection setup. A hanging server still accepts TCP
/// connections but never completes the TLS handshake.
#[derive(Clone)]
struct TimeoutConnector {
    connector: HttpsConnector<HttpConnector<Resolver>>,
    timeout: Duration,
}

type Connected = <HttpsConnector<HttpConnector<Resolver>> as Service<Uri>>::Response;

impl Service<Uri> for TimeoutConnector {
    type Response = Connected;
    type Error = Source;
    type Future = Pin<Box<dyn Future<Output = Result<Connected, Source>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Source>> {
        self.connector.poll_ready(cx)
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let connecting = self.connector.call(server);
        let timeout = self.timeout;
        Box::pin(async move {
            let silent = || Source::from(format!("no connection within {timeout:?}"));
            tokio::time::timeout(timeout, connecting)
                .await
                .unwrap_or_else(|_| Err(silent()))
        })
    }
}

impl Roots {
    fn load(&self) -> Result<RootCertStore, InvalidArgument> {
        let (certificates, none) = match self {
            Self::System => {
                let mut loaded = rustls_native_certs::load_native_certs();
                (
                    loaded.certs,
                    InvalidArgument::NoSystemRoots(loaded.errors.pop()),
                )
            }
            Self::Pem(pem) => {
                let certificates =
                    CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
                (
                    certificates.map_err(InvalidArgument::Pem)?,
                    InvalidArgument::NoCertificate,
                )
            }
        };
        let mut roots = RootCertStore::empty();
        let (added, _ignored) = roots.add_parsable_certificates(certificates);
        #[cfg(feature = "bundled-roots")]
        if added == 0 && matches!(self, Self::System) {
            return Ok(webpki_roots::TLS_SERVER_ROOTS.iter().cloned().collect());
        }
        if added == 0 { Err(none) } else { Ok(roots) }
    }
}
