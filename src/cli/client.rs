//! The admin API client that the commands use. It sends HTTP requests over the Unix socket in
//! `metadata_dir`, or to the admin port.
//!
//! A call has no fixed timeout, because a snapshot may take hours. While the client waits for a
//! response, it sends liveness probes to the node, and fails the call if the node stops responding
//! to them.

use super::limits::{CONNECT_TIMEOUT, PROBE_INTERVAL, PROBES_MISSED_MAX, SEND_ATTEMPTS_MAX};
use reqwest::header::{CONTENT_TYPE, HeaderValue};
use reqwest::redirect::Policy;
use reqwest::{ClientBuilder, Method, RequestBuilder, Response, StatusCode, Url};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::error::Error;
use std::io::{self, ErrorKind};
use std::iter::successors;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::time::{sleep, timeout};
use troupe_admin::model::ErrorBody;
use troupe_admin::socket::ShortPath;
use troupe_admin::{api, path_of};
use troupe_gateway::edge::NOT_APPLIED;

/// A client for the admin API of one node.
#[derive(Clone)]
pub(super) struct Client {
    http: reqwest::Client,
    /// The base URL. Its path is prepended to the path of each call, so that the API can be behind
    /// a reverse proxy.
    url: Url,
    /// The node's admin socket, or `None` if the client connects to the admin port.
    socket: Option<Arc<Socket>>,
}

/// The admin socket of a node on this machine.
struct Socket {
    /// The full path of the socket, for error messages.
    path: PathBuf,
    /// A path to the socket that is short enough for a socket address. The HTTP client connects to
    /// this path, which may be a temporary link that is removed on drop.
    _short: ShortPath,
}

/// Advice for error messages about a call with an unknown outcome. The user should check before
/// retrying, because running a command such as `key create` again would make its change twice.
const UNKNOWN_RESULT_ADVICE: &str = "If the command makes a change, check for the change with the matching `list` or \
    `info` command, such as `troupe bucket list`, and run the command again if the change is missing";

/// An error from a call to the admin API.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClientError {
    #[error(
        "the node is not running: nothing listens at {}. Start it with `troupe -c FILE server`, or name its \
         configuration with -c{}",
        .socket.display(), removal_hint(.socket)
    )]
    NotRunning { socket: PathBuf },
    #[error("{} may not be opened by this user: run the command as the user that the node runs as", .socket.display())]
    NotAllowed { socket: PathBuf },
    #[error("{} cannot be reached: {cause}", .socket.display())]
    Connect { socket: PathBuf, cause: String },
    #[error(
        "{url} cannot be reached: {cause}. Set --endpoint to `api_bind_addr` of the node's \
         [admin] section, with https if that port has a certificate. Use --ca-file for a private \
         certificate authority"
    )]
    Unreachable { url: String, cause: String },
    #[error(
        "the response is not HTTP: check that --endpoint names the admin port, with https if that \
         port has a certificate"
    )]
    NotHttp,
    #[error(
        "the connection to the node broke off, and the outcome of the call is unknown: {0}. {UNKNOWN_RESULT_ADVICE}"
    )]
    Broken(String),
    #[error(
        "the node does not answer, and the outcome of the call is unknown: check whether its process is stopped or hangs, \
         and the network to it. {UNKNOWN_RESULT_ADVICE}"
    )]
    Silent,
    #[error(
        "the call did not reach the node in time, and has changed nothing: check whether a machine or the network is \
         overloaded, and try again"
    )]
    NotReceived,
    #[error("the arguments are too long for one request")]
    TooLong,
    #[error("HTTP cannot be set up: {0}")]
    Setup(#[source] reqwest::Error),
    #[error("{message}{}", .request_id.as_ref().map_or_default(|id| format!(" (request {id})")))]
    Refused {
        status: StatusCode,
        message: String,
        request_id: Option<String>,
    },
    #[error(
        "the node answered with status {status}, but this version of the command cannot parse the response"
    )]
    UnexpectedResponse { status: StatusCode },
}

/// Returns extra advice for the "not running" error if the directory of `socket` is missing, and an
/// empty string otherwise. The node may still be running with its directory deleted, and a restart
/// would then destroy the last copy of its data.
fn removal_hint(socket: &Path) -> &'static str {
    if socket.parent().is_none_or(Path::exists) {
        return "";
    }
    ". If its process is in fact running, `metadata_dir` was removed: do not stop the node. Move that directory back, \
     or create it again for the node's user, and run `troupe status`"
}

impl Client {
    pub(super) fn at_socket(socket: PathBuf) -> Result<Client, ClientError> {
        let short = ShortPath::to(&socket).map_err(|error| ClientError::Connect {
            socket: socket.clone(),
            cause: error.to_string(),
        })?;
        let builder = ClientBuilder::new()
            .unix_socket(short.path())
            .tls_certs_only([]);
        let url = "http://node".parse().expect("it is a URL");
        let client = Client::at_port(url, builder).map_err(ClientError::Setup)?;
        Ok(Client {
            socket: Some(Arc::new(Socket {
                path: socket,
                _short: short,
            })),
            ..client
        })
    }

    /// Creates a client for the admin API at `url`. The caller must already have configured the
    /// admin token and the certificate authorities in `builder`.
    pub(super) fn at_port(url: Url, builder: ClientBuilder) -> Result<Client, reqwest::Error> {
        troupe_transport::crypto::install_provider();
        // Requests and responses contain secrets, so use no proxy and follow no redirect to another
        // host.
        let builder = builder.no_proxy().redirect(Policy::none());
        // Do not reuse connections. An idle connection may close just as a call is sent, which
        // would leave the call's outcome unknown.
        let builder = builder.http1_only().pool_max_idle_per_host(0);
        Ok(Client {
            http: builder.connect_timeout(CONNECT_TIMEOUT).build()?,
            url,
            socket: None,
        })
    }

    pub(super) fn endpoint(&self) -> Option<&Url> {
        self.socket.is_none().then_some(&self.url)
    }

    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        call: api::Get<T>,
        query: &[(&str, &str)],
    ) -> Result<T, ClientError> {
        self.call(Method::GET, call.name, query, Vec::new()).await
    }

    pub(super) async fn post<Request: Serialize, T: DeserializeOwned>(
        &self,
        call: api::Post<Request, T>,
        query: &[(&str, &str)],
        body: &Request,
    ) -> Result<T, ClientError> {
        let body = serde_json::to_vec(body).expect("the bodies of the admin API have a JSON form");
        self.call(Method::POST, call.name, query, body).await
    }

    /// Makes a call whose request and response are binary.
    pub(super) async fn binary(
        &self,
        call: api::Post<api::Binary, api::Binary>,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, ClientError> {
        self.send(Method::POST, call.name, &[], body).await
    }

    /// Checks that the node is reachable. Any HTTP response counts as success, even an error
    /// status.
    pub(super) async fn reach(&self) -> Result<(), ClientError> {
        self.exchange(self.probe()).await.map(drop)
    }

    /// Makes the call with the name `call`, whose response is JSON. Use [`Client::get`] or
    /// [`Client::post`] instead, unless the call is only known at run time.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        call: &str,
        query: &[(&str, &str)],
        body: Vec<u8>,
    ) -> Result<T, ClientError> {
        let answer = self.send(method, call, query, body).await?;
        serde_json::from_slice(&answer).map_err(|_| ClientError::UnexpectedResponse {
            status: StatusCode::OK,
        })
    }

    /// Sends a call and returns the response body. Returns an error unless the status is 2xx.
    async fn send(
        &self,
        method: Method,
        call: &str,
        query: &[(&str, &str)],
        body: Vec<u8>,
    ) -> Result<Vec<u8>, ClientError> {
        let request = self.http.request(method, self.url_of(call, query));
        let request = request
            .header(CONTENT_TYPE, HeaderValue::from_static("application/json"))
            .body(body);
        let (status, body) = self.exchange(request).await?;
        if status.is_success() {
            return Ok(body);
        }

        let ErrorBody {
            message,
            request_id,
            ..
        } = serde_json::from_slice(&body)
            .map_err(|_| ClientError::UnexpectedResponse { status })?;
        // Include the name of the call, because a command may make several calls and the token's
        // scope must contain each of them.
        let message = if status == StatusCode::FORBIDDEN {
            format!("{call}: {message}")
        } else {
            message
        };
        Err(ClientError::Refused {
            status,
            message,
            request_id,
        })
    }

    fn url_of(&self, call: &str, query: &[(&str, &str)]) -> Url {
        let mut url = self.url.clone();
        url.set_path(&format!(
            "{}{}",
            self.url.path().trim_end_matches('/'),
            path_of(call)
        ));
        for (name, value) in query {
            url.query_pairs_mut().append_pair(name, value);
        }
        url
    }

    /// Sends a request and returns the status and the body of the response. Sends the request again
    /// if the node has closed the connection without reading the request, which can happen on an
    /// overloaded machine.
    async fn exchange(
        &self,
        request: RequestBuilder,
    ) -> Result<(StatusCode, Vec<u8>), ClientError> {
        let answer = async {
            for _ in 0..SEND_ATTEMPTS_MAX {
                // Cloning fails only if the request could not be built.
                let attempt = request.try_clone().ok_or(ClientError::TooLong)?;
                let response = attempt.send().await.map_err(|error| self.failure(&error))?;
                if !was_not_received(&response) {
                    let status = response.status();
                    let body = response.bytes().await;
                    return Ok((status, body.map_err(|error| self.failure(&error))?.into()));
                }
            }
            Err(ClientError::NotReceived)
        };
        tokio::select! {
            biased;
            answer = answer => answer,
            () = until_silent(async || self.probe().send().await.is_ok()) => Err(ClientError::Silent),
        }
    }

    /// Builds a liveness probe. The call `Live` needs no token scope, and does not wait for the
    /// disk or for other nodes.
    fn probe(&self) -> RequestBuilder {
        self.http.get(self.url_of(api::Live.name, &[]))
    }

    fn failure(&self, error: &reqwest::Error) -> ClientError {
        let causes = || {
            successors(Some(error as &(dyn Error + 'static)), |error| {
                (*error).source()
            })
        };
        let cause = causes().last().map_or_default(ToString::to_string);

        if error.is_builder() {
            return ClientError::TooLong;
        }
        if !error.is_connect() {
            let is_not_http = causes()
                .filter_map(<dyn Error>::downcast_ref)
                .any(hyper::Error::is_parse);
            return if is_not_http {
                ClientError::NotHttp
            } else {
                ClientError::Broken(cause)
            };
        }

        let Some(socket) = self.socket.as_ref().map(|socket| socket.path.clone()) else {
            return ClientError::Unreachable {
                url: self.url.to_string(),
                cause,
            };
        };
        match causes()
            .find_map(<dyn Error>::downcast_ref)
            .map(io::Error::kind)
        {
            Some(ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
                ClientError::NotRunning { socket }
            }
            Some(ErrorKind::PermissionDenied) => ClientError::NotAllowed { socket },
            _ => ClientError::Connect { socket, cause },
        }
    }
}

/// Returns whether the node sent `response` without having read the request. A 408 from a reverse
/// proxy lacks the header, and gives no such guarantee.
fn was_not_received(response: &Response) -> bool {
    let (name, value) = NOT_APPLIED;
    let applied = response.headers().get(name.as_str());
    response.status() == StatusCode::REQUEST_TIMEOUT
        && applied.is_some_and(|applied| applied == value.as_bytes())
}

/// Probes the node periodically, and returns once [`PROBES_MISSED_MAX`] consecutive probes have
/// failed. Counts probes instead of elapsed time, so that suspending the command does not make the
/// node look unresponsive.
async fn until_silent(is_answered: impl AsyncFn() -> bool) {
    let mut missed = 0;
    while missed < PROBES_MISSED_MAX {
        sleep(PROBE_INTERVAL).await;
        missed = if timeout(PROBE_INTERVAL, is_answered()).await == Ok(true) {
            0
        } else {
            missed + 1
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::time::Duration;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;
    use tokio::time::Instant;

    /// Makes one call to a server that sends `responses` in turn, each a status and its headers.
    async fn call_with(responses: &[&str]) -> Result<Vec<u8>, ClientError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let builder = ClientBuilder::new().tls_certs_only([]);
        let client = Client::at_port(url.parse().unwrap(), builder).unwrap();

        let serve = async {
            let mut responses = responses.iter();
            loop {
                let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
                let mut is_call = false;
                while let Ok(Some(line)) = lines.next_line().await
                    && !line.is_empty()
                {
                    is_call |= line.starts_with("POST");
                }
                // A slow machine also sends liveness probes.
                let head = if is_call {
                    responses.next().expect("no further attempt")
                } else {
                    "200 OK"
                };
                let response = format!("HTTP/1.1 {head}\r\ncontent-length: 0\r\n\r\n");
                let _ = lines.get_mut().write_all(response.as_bytes()).await;
            }
        };
        tokio::select! {
            result = client.binary(api::CreateBackup, Vec::new()) => result,
            never = serve => never,
        }
    }

    /// Regression: on an overloaded machine, `troupe dev` exited because its call to its own node
    /// took more than ten seconds to arrive.
    #[tokio::test]
    async fn a_call_is_sent_again_only_if_the_node_has_not_read_it() {
        let unread = "408 Request Timeout\r\nx-troupe-applied: no";
        call_with(&[unread, unread, "200 OK"]).await.unwrap();

        let error = call_with(&[unread; SEND_ATTEMPTS_MAX]).await.unwrap_err();
        assert!(matches!(error, ClientError::NotReceived), "{error}");

        let error = call_with(&["408 Request Timeout"]).await.unwrap_err();
        assert!(
            matches!(error, ClientError::UnexpectedResponse { .. }),
            "{error}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_may_take_hours_while_most_probes_are_answered_and_ends_soon_after_the_last() {
        let freezes = Instant::now() + Duration::from_hours(3);
        let probes = Cell::new(0_u32);
        until_silent(async || {
            probes.set(probes.get() + 1);
            if Instant::now() >= freezes {
                std::future::pending::<()>().await;
            }
            probes.get().is_multiple_of(2)
        })
        .await;
        assert!((freezes..=freezes + Duration::from_secs(20)).contains(&Instant::now()));
    }

    #[test]
    fn a_call_keeps_the_path_of_a_proxy_and_escapes_its_query() {
        let builder = ClientBuilder::new().tls_certs_only([]);
        let client = Client::at_port("http://proxy/admin/".parse().unwrap(), builder).unwrap();
        let url = client.url_of(api::GetKeyInfo.name, &[("search", "a&b+ü#")]);
        assert_eq!(
            url.as_str(),
            "http://proxy/admin/v2/GetKeyInfo?search=a%26b%2B%C3%BC%23"
        );
    }
}
