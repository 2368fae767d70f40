//! The commands' client of the admin API: HTTP over the Unix socket in `metadata_dir`, or over the admin port.

use super::remote::{AdminStream, Remote};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::http::uri::InvalidUri;
use hyper::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::io;
use std::path::{Path, PathBuf};
use tokio::net::UnixStream;
use troupe_admin::model::ErrorBody;
use troupe_admin::path_of;

/// Calls one node.
pub(super) enum Client {
    Socket(PathBuf),
    Port(Box<Remote>),
}

/// A call failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClientError {
    #[error(
        "the node is not running: nothing listens at {}. Start it with `troupe -c FILE server`, or name its \
         configuration with -c",
        .socket.display()
    )]
    NotRunning { socket: PathBuf },
    #[error("{} may not be opened by this user: run the command as the user that the node runs as", .socket.display())]
    NotAllowed { socket: PathBuf },
    #[error("{} cannot be reached: {source}", .socket.display())]
    Connect { socket: PathBuf, source: io::Error },
    #[error(
        "{url} cannot be reached: {source}. --endpoint names `api_bind_addr` of the node's section [admin], with https if that has \
         a certificate; --ca-file names an authority of your own"
    )]
    Unreachable { url: String, source: io::Error },
    #[error(
        "the answer is not HTTP: check that --endpoint names the admin port, with https if that has a certificate"
    )]
    NotHttp,
    #[error("the connection to the node broke off, and the outcome of the call is unknown: {0}")]
    Broken(#[from] hyper::Error),
    #[error("the arguments are too long for one request: {0}")]
    TooLong(#[source] InvalidUri),
    #[error("{message}{}", .request_id.as_ref().map(|id| format!(" (request {id})")).unwrap_or_default())]
    Refused { status: StatusCode, message: String, request_id: Option<String> },
    #[error(
        "the node answered with status {status}, but this version of the command cannot parse the response"
    )]
    UnexpectedResponse { status: StatusCode },
}

impl Client {
    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        call: &str,
        query: &[(&str, &str)],
    ) -> Result<T, ClientError> {
        self.call(Method::GET, call, query, Bytes::new()).await
    }

    pub(super) async fn post<T: DeserializeOwned>(
        &self,
        call: &str,
        query: &[(&str, &str)],
        body: &impl Serialize,
    ) -> Result<T, ClientError> {
        let body = serde_json::to_vec(body).expect("the bodies of the admin API have a JSON form");
        self.call(Method::POST, call, query, body.into()).await
    }

    /// Makes a JSON call. A `null` body is sent as no body.
    pub(super) async fn json(
        &self,
        call: &str,
        query: &[(&str, &str)],
        body: Option<&Value>,
    ) -> Result<Value, ClientError> {
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let body =
            body.filter(|body| !body.is_null()).map_or_else(Bytes::new, |body| body.to_string().into());
        self.call(method, call, query, body).await
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        call: &str,
        query: &[(&str, &str)],
        body: Bytes,
    ) -> Result<T, ClientError> {
        let answer = self.send(method, call, query, body).await?.collect().await?.to_bytes();
        serde_json::from_slice(&answer)
            .map_err(|_| ClientError::UnexpectedResponse { status: StatusCode::OK })
    }

    /// Makes a call, and returns the unread body of a successful response.
    pub(super) async fn send(
        &self,
        method: Method,
        call: &str,
        query: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Incoming, ClientError> {
        let request = match self {
            Client::Socket(_) => request("", method, call, query, body)?,
            Client::Port(remote) => {
                let mut request =
                    request(remote.url.path().trim_end_matches('/'), method, call, query, body)?;
                request.headers_mut().insert(header::HOST, remote.host.clone());
                request.headers_mut().insert(header::AUTHORIZATION, remote.authorization.clone());
                request
            }
        };
        let stream = TokioIo::new(self.connect().await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
        // The task ends with the response. Its errors also reach the sender.
        actix_web::rt::spawn(connection);
        let response = match sender.send_request(request).await {
            Err(error) if error.is_parse() => return Err(ClientError::NotHttp),
            response => response?,
        };
        let status = response.status();
        let body = response.into_body();
        if status.is_success() {
            return Ok(body);
        }
        let error = serde_json::from_slice(&body.collect().await?.to_bytes());
        let ErrorBody { message, request_id, .. } =
            error.map_err(|_| ClientError::UnexpectedResponse { status })?;
        // Name the call: a command makes several, and the token's scope must contain each.
        let message = if status == StatusCode::FORBIDDEN { format!("{call}: {message}") } else { message };
        Err(ClientError::Refused { status, message, request_id })
    }

    pub(super) async fn connect(&self) -> Result<Box<dyn AdminStream>, ClientError> {
        match self {
            Client::Socket(socket) => {
                Ok(Box::new(UnixStream::connect(socket).await.map_err(|e| cannot_connect(socket, e))?))
            }
            Client::Port(remote) => {
                let unreachable = |source| ClientError::Unreachable { url: remote.url.to_string(), source };
                remote.connect().await.map_err(unreachable)
            }
        }
    }
}

fn request(
    prefix: &str,
    method: Method,
    call: &str,
    query: &[(&str, &str)],
    body: Bytes,
) -> Result<Request<Full<Bytes>>, ClientError> {
    let mut path = format!("{prefix}{}", path_of(call));
    for (index, (name, value)) in query.iter().enumerate() {
        path.push(if index == 0 { '?' } else { '&' });
        path.push_str(name);
        path.push('=');
        path.extend(value.bytes().map(escape));
    }
    let mut request = Request::new(Full::new(body));
    *request.method_mut() = method;
    *request.uri_mut() = path.parse().map_err(ClientError::TooLong)?;
    let headers = request.headers_mut();
    headers.insert(header::HOST, header::HeaderValue::from_static("node"));
    headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"));
    Ok(request)
}

fn escape(byte: u8) -> String {
    if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
        char::from(byte).to_string()
    } else {
        format!("%{byte:02X}")
    }
}

fn cannot_connect(socket: &Path, source: io::Error) -> ClientError {
    let socket = socket.to_owned();
    match source.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => ClientError::NotRunning { socket },
        io::ErrorKind::PermissionDenied => ClientError::NotAllowed { socket },
        _ => ClientError::Connect { socket, source },
    }
}
