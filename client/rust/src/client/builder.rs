//! Building a client.

use super::Clock;
use super::pipeline::{Pipelines, Pipelining};
use crate::client::{Inner, K2vClient};
use crate::credentials::{CredentialSource, Credentials, CredentialsError, Provider};
use crate::endpoint_pool::EndpointPool;
use crate::error::{Error, InvalidArgument};
use crate::http_client::{Connecting, HttpClient, Roots};
use crate::limits;
use crate::lock_waiters::LockWaiters;
use crate::retry::RetryPolicy;
use crate::setting::cleaned;
use crate::sign::Signer;
use crate::take::Cancellations;
use crate::trace::TraceSource;
use http::HeaderValue;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// The options of a [`K2vClient`]. [`K2vClient::builder`] creates a builder.
///
/// ```
/// use std::time::Duration;
/// use k2v_client::{K2vClient, RetryPolicy};
/// # fn main() -> Result<(), k2v_client::Error> {
/// let client = K2vClient::builder("garage", "http://localhost:3902", "GK1", "secret")
///     .request_timeout(Duration::from_secs(5))
///     .retry(RetryPolicy::default().attempts_max(6))
///     .user_agent("my-program/1.0")
///     .build()?;
/// # drop(client);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct ClientBuilder {
    endpoint: String,
    signer: Signer,
    /// The function that supplies credentials. If it is set, `signer` has no access key and only
    /// supplies the region.
    provider: Option<Provider>,
    user_agent: String,
    trace: Option<TraceSource>,
    request_timeout: Duration,
    response_bytes_max: usize,
    retry: RetryPolicy,
    pipelining: Pipelining,
    connecting: Connecting,
    http_client: Option<HttpClient>,
}

impl K2vClient {
    /// Creates a client for the server at `endpoint`, such as `http://localhost:3902`. No request
    /// is sent.
    ///
    /// For several nodes of one cluster, separate their URLs with commas: see
    /// [`ClientBuilder::add_endpoint`]. The region is part of every signature and must match the
    /// server's configuration (by default `garage`). Surrounding white space is removed from the
    /// arguments, because values from files and environment variables often contain it.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the endpoint is not a URL, or if it is `https` and the system
    /// has no root certificates.
    pub fn new(
        region: impl AsRef<str>,
        endpoint: impl AsRef<str>,
        key: impl AsRef<str>,
        secret: impl AsRef<str>,
    ) -> Result<Self, Error> {
        Self::builder(region, endpoint, key, secret).build()
    }

    /// Returns a builder for a client with custom timeouts, retries, certificates or HTTP client.
    pub fn builder(
        region: impl AsRef<str>,
        endpoint: impl AsRef<str>,
        key: impl AsRef<str>,
        secret: impl AsRef<str>,
    ) -> ClientBuilder {
        ClientBuilder::new(
            region.as_ref(),
            endpoint.as_ref(),
            key.as_ref(),
            secret.as_ref(),
        )
    }
}

impl ClientBuilder {
    pub(crate) fn new(region: &str, endpoint: &str, key: &str, secret: &str) -> Self {
        Self {
            endpoint: endpoint.to_owned(),
            signer: Signer::new(cleaned(region), cleaned(key), cleaned(secret)),
            user_agent: concat!("k2v-client/", env!("CARGO_PKG_VERSION")).to_owned(),
            provider: None,
            trace: None,
            request_timeout: limits::REQUEST_TIMEOUT,
            response_bytes_max: limits::RESPONSE_BYTES_MAX,
            retry: RetryPolicy::default(),
            pipelining: Pipelining::ConcurrentCalls,
            connecting: Connecting {
                roots: Roots::System,
                connect_timeout: limits::CONNECT_TIMEOUT,
                http2_only: false,
            },
            http_client: None,
        }
    }

    /// Creates a builder for a client that gets its credentials from an async provider function,
    /// for example a function that asks the application's backend.
    ///
    /// The function is called before the first request,
    /// [shortly before](limits::CREDENTIALS_MARGIN) temporary credentials expire, and after a node
    /// has rejected the credentials as expired or revoked. It is also called after `AccessDenied`,
    /// because the key may have been replaced, but at most
    /// [once in ten seconds](limits::DENIED_RENEWAL_INTERVAL). The rejected call is then retried,
    /// and watches and waiting calls continue.
    ///
    /// Concurrent calls share one call of the function, which has the same
    /// [timeout](Self::request_timeout) as a request. During a renewal after `AccessDenied`, and if
    /// that renewal fails, the calls that were not rejected keep using the old credentials.
    ///
    /// A write that may have been applied is not retried with a different access key, and fails
    /// with [`Error::OutcomeUnknown`].
    ///
    /// ```
    /// # async fn ask_the_backend() -> std::io::Result<String> { Ok(String::new()) }
    /// # fn main() -> Result<(), k2v_client::Error> {
    /// use k2v_client::ClientBuilder;
    /// let client = ClientBuilder::with_credentials("garage", "http://localhost:3904", || async {
    ///     Ok(serde_json::from_str(&ask_the_backend().await?)?)
    /// })
    /// .build()?;
    /// # drop(client);
    /// # Ok(())
    /// # }
    /// ```
    pub fn with_credentials<F>(
        region: impl AsRef<str>,
        endpoint: impl AsRef<str>,
        function: impl Fn() -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Credentials, CredentialsError>> + Send + 'static,
    {
        Self {
            provider: Some(Provider(Box::new(move || Box::pin(function())))),
            ..Self::new(region.as_ref(), endpoint.as_ref(), "", "")
        }
    }

    /// Adds the endpoint of another node of the same cluster, which the client can fail over to.
    /// The first endpoint may also be a comma-separated list of URLs.
    ///
    /// ```
    /// # use k2v_client::K2vClient;
    /// # fn main() -> Result<(), k2v_client::Error> {
    /// let client = K2vClient::builder("garage", "http://node-1:3904", "GK1", "secret")
    ///     .add_endpoint("http://node-2:3904")
    ///     .add_endpoint("http://node-3:3904")
    ///     .build()?;
    /// # drop(client);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Calls go to the first endpoint until background probes find a nearer endpoint. The interval
    /// between these probes grows from one second to half a minute. An endpoint that is
    /// unreachable, stops responding or returns 503 is avoided until a probe shows that it has
    /// recovered. A failed call fails over to the next endpoint without a backoff, under the same
    /// [`RetryPolicy`]. This applies to reads, to requests that were certainly not sent, and to the
    /// writes that the policy retries.
    ///
    /// A read, or a write with an idempotency key, also fails over if its endpoint sends nothing
    /// for a second while another endpoint responds. A long poll does so after at most ten seconds.
    ///
    /// A plain write cannot fail over in this way: once it is sent, it must wait for its response
    /// or its timeout. So it is sent only to an endpoint that has responded within the last second.
    /// If necessary, the client first probes the endpoint with a `ReadBatch` that has no queries.
    #[must_use]
    pub fn add_endpoint(mut self, endpoint: &str) -> Self {
        self.endpoint = format!("{},{endpoint}", self.endpoint);
        self
    }

    /// Sets the session token of [temporary credentials](crate::Bucket::delegate), which is sent
    /// with every request.
    #[must_use]
    pub fn session_token(mut self, token: &str) -> Self {
        self.signer.session_token = Some(cleaned(token).to_owned());
        self
    }

    /// Makes the client switch regions automatically. If a server rejects the configured region and
    /// names its own, the client signs all further requests for the server's region.
    #[must_use]
    pub fn auto_region(mut self) -> Self {
        self.signer.adopted_region = Some(Arc::default());
        self
    }

    /// Sets how long the client waits while a server sends nothing (default 30 s).
    ///
    /// Long polls instead use their poll timeout plus ten seconds for the round trip. For other
    /// calls, the timeout is capped at the time left until their
    /// [deadline](field@RetryPolicy::deadline). For a write with an idempotency key, it is also
    /// capped at a quarter of the deadline.
    #[must_use]
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Sets the timeout for establishing a connection, including the TLS handshake (default 3 s).
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connecting.connect_timeout = timeout;
        self
    }

    /// Sets the retry policy, which determines which failures are retried, how often, and with
    /// which backoff.
    #[must_use]
    pub fn retry(mut self, policy: RetryPolicy) -> Self {
        self.retry = policy;
        self
    }

    /// Sets whether concurrent calls on one bucket are combined into one HTTP request (default
    /// `true`), which uses far less CPU than one request per call.
    ///
    /// Pipelining applies to reads of a single item and to transactions of up to 8 KiB, such as
    /// `get`, `set` and `incr`. Each call keeps its own result and deadline. A call with no
    /// concurrent calls is sent as an ordinary request.
    ///
    /// Turn pipelining off behind a proxy that buffers responses, because each call would then wait
    /// for the slowest call in its request. A server without pipelining, such as Garage, needs no
    /// setting: it rejects the pipeline request, and the client then sends calls individually for
    /// [a while](limits::PIPELINE_BACKOFF).
    #[must_use]
    pub fn pipelining(mut self, is_on: bool) -> Self {
        self.pipelining = if is_on {
            Pipelining::ConcurrentCalls
        } else {
            Pipelining::Off
        };
        self
    }

    /// Uses a pipeline request even for a single call, so that tests can compare pipelined and
    /// ordinary requests. This method is not part of the stable API.
    #[doc(hidden)]
    #[must_use]
    pub fn pipeline_every_call(mut self) -> Self {
        self.pipelining = Pipelining::EveryCall;
        self
    }

    /// Trusts the certificate authorities of this PEM text instead of the system's.
    ///
    /// If the system has no certificates that this crate can read, as on a phone, either use this
    /// method, or enable the feature `bundled-roots` to fall back to Mozilla's certificates.
    #[must_use]
    pub fn root_certificates_pem(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.connecting.roots = Roots::Pem(pem.into());
        self
    }

    /// Uses only HTTP/2, even without TLS. By default, the server chooses the HTTP version of TLS
    /// connections, and plaintext connections use HTTP/1.1.
    #[must_use]
    pub fn http2_only(mut self) -> Self {
        self.connecting.http2_only = true;
        self
    }

    /// The `User-Agent` header (default `k2v-client/…`).
    #[must_use]
    pub fn user_agent(mut self, user_agent: &str) -> Self {
        user_agent.clone_into(&mut self.user_agent);
        self
    }

    /// Sets a function that supplies the W3C `traceparent` header, which the servers log with the
    /// request.
    ///
    /// `current` is called for each request, in the task that makes the call. If it returns `None`
    /// or an invalid header value, the header is omitted.
    #[must_use]
    pub fn traceparent(
        mut self,
        current: impl Fn() -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        self.trace = Some(TraceSource(Arc::new(current)));
        self
    }

    /// The largest response that is read into memory (default 64 MiB).
    #[must_use]
    pub fn response_bytes_max(mut self, bytes_max: usize) -> Self {
        self.response_bytes_max = bytes_max;
        self
    }

    /// Uses the given HTTP client and its connections instead of creating a new client. The given
    /// client's connection settings (timeout, certificates, HTTP version) then apply instead of the
    /// builder's.
    ///
    /// ```
    /// # use k2v_client::K2vClient;
    /// # fn main() -> Result<(), k2v_client::Error> {
    /// let one = K2vClient::new("garage", "http://localhost:3902", "GK1", "secret")?;
    /// let other = K2vClient::builder("garage", "http://localhost:3902", "GK2", "other secret")
    ///     .http_client(one.http_client().clone())
    ///     .build()?;
    /// # drop(other);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn http_client(mut self, client: HttpClient) -> Self {
        self.http_client = Some(client);
        self
    }

    /// Builds the client. Nothing is sent yet.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] for an endpoint that is neither a URL nor a list of them, for a
    /// region or an access key that is empty or has several lines, or if no root certificate can be
    /// loaded for an `https` endpoint.
    pub fn build(self) -> Result<K2vClient, Error> {
        let endpoints = EndpointPool::parse(&self.endpoint)?;
        let credentials = match self.provider {
            Some(provider) => {
                CredentialSource::renewable(self.signer, provider, self.request_timeout)
            }
            None => {
                self.signer.check()?;
                CredentialSource::Fixed(Arc::new(self.signer))
            }
        };
        let user_agent =
            HeaderValue::from_str(&self.user_agent).map_err(InvalidArgument::UserAgent)?;
        let http = match self.http_client {
            Some(client) => client,
            None => self.connecting.client(endpoints.is_any_tls())?,
        };

        Ok(K2vClient {
            inner: Arc::new(Inner {
                endpoints,
                credentials,
                user_agent,
                trace: self.trace,
                http,
                request_timeout: self.request_timeout,
                response_bytes_max: self.response_bytes_max,
                retry: self.retry,
                lines: super::call_queue::Lines::new(),
                progress: super::deadline::QueueProgress::new(),
                pipelines: Pipelines::new(self.pipelining),
                cancellations: Cancellations::default(),
                lock_waiters: LockWaiters::default(),
                was_answered: AtomicBool::new(false),
                has_seen_etag: AtomicBool::new(false),
                signing_clock: Clock::default(),
                node_clock: Clock::default(),
            }),
        })
    }
}
