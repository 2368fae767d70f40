//! Options for calling a node on another machine through its admin port: `--endpoint`, the admin
//! token, and TLS.

use super::client::Client;
use clap::Args;
use reqwest::header::{AUTHORIZATION, HeaderMap};
use reqwest::{Certificate, ClientBuilder, Url};
use std::io;
use std::path::{Path, PathBuf};
use troupe_config::cleaned;

/// The environment variable from which the commands read the admin token. A node reads its
/// `admin_token` from the same variable.
const TOKEN_VARIABLE: &str = "TROUPE_ADMIN__ADMIN_TOKEN";
const HEADING: &str = "From another machine";

#[derive(Debug, Args)]
pub(super) struct RemoteArgs {
    /// The URL of a node's admin port, such as `https://node1:3903`; with this option, no
    /// configuration file is read
    #[arg(long = "endpoint", global = true, value_name = "URL", help_heading = HEADING)]
    admin_url: Option<String>,
    /// The admin token; set TROUPE_ADMIN__ADMIN_TOKEN instead to keep it out of the process list
    #[arg(long, global = true, value_name = "TOKEN", help_heading = HEADING)]
    admin_token: Option<String>,
    /// Trust the certificate authorities in this PEM file instead of the system's
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    ca_file: Option<PathBuf>,
}

/// An error in the options for calling a node on another machine.
#[derive(Debug, thiserror::Error)]
pub(super) enum RemoteError {
    #[error("--admin-token and --ca-file are for another machine: name it with --endpoint")]
    NoEndpoint,
    #[error(
        "--endpoint takes an http or https URL without user or query, such as https://node1:3903"
    )]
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
    CaFile { path: PathBuf, source: io::Error },
    #[error("no certificate authority was found: name a PEM file that holds one with --ca-file")]
    NoAuthority,
    #[error(
        "this command works on the node's own files: run it on the node's machine, without --endpoint"
    )]
    LocalCommand,
}

impl RemoteArgs {
    /// Validates the options, and returns a client for the admin port at `--endpoint`. Returns
    /// `None` without `--endpoint`, in which case the command uses the local node.
    pub(super) fn resolve(self) -> Result<Option<Client>, RemoteError> {
        let Some(url) = self.admin_url else {
            let is_local = self.admin_token.is_none() && self.ca_file.is_none();
            return if is_local {
                Ok(None)
            } else {
                Err(RemoteError::NoEndpoint)
            };
        };

        let is_plain = |url: &Url| {
            url.username().is_empty() && url.password().is_none() && url.query().is_none()
        };
        let url = Url::parse(&url)
            .ok()
            .filter(is_plain)
            .ok_or(RemoteError::Url)?;
        let builder = match (url.scheme(), &self.ca_file) {
            ("https", None) => ClientBuilder::new(),
            ("https", Some(path)) => ClientBuilder::new().tls_certs_only(authorities(path)?),
            ("http", None) => ClientBuilder::new().tls_certs_only([]),
            ("http", Some(_)) => return Err(RemoteError::NoTls),
            _ => return Err(RemoteError::Url),
        };

        let token = self
            .admin_token
            .or_else(|| std::env::var(TOKEN_VARIABLE).ok());
        let token = token
            .filter(|token| !cleaned(token).is_empty())
            .ok_or(RemoteError::NoToken)?;
        let authorization = format!("Bearer {}", cleaned(&token))
            .parse()
            .map_err(|_| RemoteError::Token)?;
        let builder =
            builder.default_headers(HeaderMap::from_iter([(AUTHORIZATION, authorization)]));

        // Everything else has been validated, so a failure here can only come from the certificate
        // authorities.
        Client::at_port(url, builder)
            .map(Some)
            .map_err(|_| RemoteError::NoAuthority)
    }
}

fn authorities(path: &Path) -> Result<Vec<Certificate>, RemoteError> {
    let pem = std::fs::read(path).map_err(|source| RemoteError::CaFile {
        path: path.to_owned(),
        source,
    })?;
    Certificate::from_pem_bundle(&pem)
        .ok()
        .filter(|found| !found.is_empty())
        .ok_or(RemoteError::NoAuthority)
}
