//! The admin port of a node on another machine: `--endpoint`, the token, and TLS.

use super::limits::{CONNECT_TIMEOUT, KEEPALIVE_INTERVAL};
use clap::Args;
use hyper::Uri;
use hyper::header::HeaderValue;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use troupe_config::cleaned;

/// The same variable that gives a node its `admin_token`.
const TOKEN_VARIABLE: &str = "TROUPE_ADMIN__ADMIN_TOKEN";
const HEADING: &str = "From another machine";

#[derive(Debug, Args)]
pub(super) struct RemoteArgs {
    /// The admin port of a node, such as `https://node1:3903`; no configuration file is read then
    #[arg(long = "endpoint", global = true, value_name = "URL", help_heading = HEADING)]
    admin_url: Option<String>,
    /// The admin token; set TROUPE_ADMIN__ADMIN_TOKEN instead to keep it out of the process list
    #[arg(long, global = true, value_name = "TOKEN", help_heading = HEADING)]
    admin_token: Option<String>,
    /// Trust the certificate authorities in this PEM file instead of the system's
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    ca_file: Option<PathBuf>,
}

/// The options do not describe an admin port.
#[derive(Debug, thiserror::Error)]
pub(super) enum RemoteError {
    #[error("--admin-token and --ca-file are for another machine: name it with --endpoint")]
    NoEndpoint,
    #[error("--endpoint takes an http or https URL without user or query, such as https://node1:3903")]
    Url,
    #[error(
        "--endpoint needs a token: give --admin-token or set {TOKEN_VARIABLE}; `troupe admin-token create` on the \
         node creates one"
    )]
    NoToken,
    #[error("the admin token contains a control character: copy it again")]
    Token,
    #[error("--ca-file needs an https endpoint: with http the token would be sent unencrypted")]
    NoTls,
    #[error("--ca-file {} cannot be read: {source}", .path.display())]
    CaFile { path: PathBuf, source: pem::Error },
    #[error("no certificate authority was found: name a PEM file that holds one with --ca-file")]
    NoAuthority,
    #[error("TLS cannot be set up: {0}")]
    Tls(#[from] rustls::Error),
    #[error("this command works on the node's own files: run it on the node's machine, without --endpoint")]
    LocalCommand,
}

/// A connection of any kind.
pub(super) trait AdminStream: AsyncRead + AsyncWrite + Unpin {}

impl<S: AsyncRead + AsyncWrite + Unpin> AdminStream for S {}

/// An admin port and the token for it.
#[derive(Clone)]
pub(super) struct Remote {
    /// The URL's path is a prefix of each call's path, for proxies.
    pub(super) url: Uri,
    pub(super) host: HeaderValue,
    pub(super) authorization: HeaderValue,
    name: ServerName<'static>,
    port: u16,
    tls: Option<TlsConnector>,
}

impl RemoteArgs {
    /// `None` for the node of this machine.
    pub(super) fn resolve(self) -> Result<Option<Remote>, RemoteError> {
        let Some(url) = self.admin_url else {
            let is_local = self.admin_token.is_none() && self.ca_file.is_none();
            return if is_local { Ok(None) } else { Err(RemoteError::NoEndpoint) };
        };
        let url: Uri = url.trim().parse().map_err(|_| RemoteError::Url)?;
        let (tls, default_port) = match url.scheme_str() {
            Some("https") => (Some(connector(self.ca_file.as_deref())?), 443),
            Some("http") if self.ca_file.is_some() => return Err(RemoteError::NoTls),
            Some("http") => (None, 80),
            _ => return Err(RemoteError::Url),
        };
        let (host, name, port) = address_of(&url, default_port).ok_or(RemoteError::Url)?;
        let token = self.admin_token.or_else(|| std::env::var(TOKEN_VARIABLE).ok());
        let token = token.filter(|token| !cleaned(token).is_empty()).ok_or(RemoteError::NoToken)?;
        let authorization = format!("Bearer {}", cleaned(&token)).parse().map_err(|_| RemoteError::Token)?;
        Ok(Some(Remote { url, host, authorization, name, port, tls }))
    }
}

impl Remote {
    pub(super) async fn connect(&self) -> io::Result<Box<dyn AdminStream>> {
        let connecting = async {
            let tcp = TcpStream::connect((&*self.name.to_str(), self.port)).await?;
            tcp.set_nodelay(true)?;
            let keepalive =
                TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
            SockRef::from(&tcp).set_tcp_keepalive(&keepalive)?;
            let stream: Box<dyn AdminStream> = match &self.tls {
                Some(tls) => Box::new(tls.connect(self.name.clone(), tcp).await?),
                None => Box::new(tcp),
            };
            Ok(stream)
        };
        tokio::time::timeout(CONNECT_TIMEOUT, connecting).await?
    }
}

/// The `Host` header, the host and the port.
fn address_of(url: &Uri, default_port: u16) -> Option<(HeaderValue, ServerName<'static>, u16)> {
    let authority = url.authority().filter(|_| url.query().is_none())?;
    let port = match authority.as_str().strip_prefix(authority.host())? {
        "" => default_port,
        port => port.strip_prefix(':')?.parse().ok()?,
    };
    let name = authority.host().trim_matches(['[', ']']).to_owned().try_into().ok()?;
    Some((authority.as_str().parse().ok()?, name, port))
}

fn connector(ca_file: Option<&Path>) -> Result<TlsConnector, RemoteError> {
    let authorities = match ca_file {
        None => rustls_native_certs::load_native_certs().certs,
        Some(path) => CertificateDer::pem_file_iter(path)
            .and_then(Iterator::collect)
            .map_err(|source| RemoteError::CaFile { path: path.to_owned(), source })?,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities);
    if roots.is_empty() {
        return Err(RemoteError::NoAuthority);
    }
    let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(config).into())
}
