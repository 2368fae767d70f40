//! An HTTP client for one of Garage's ports, which limits the duration of calls and the size of
//! responses.

use crate::error::GarageError;
use crate::limits::{BODY_BYTES_MAX, CALL_TIMEOUT, CALLS_MAX};
use http::header::HeaderMap;
use reqwest::redirect::Policy;
use reqwest::{Client, Url};
use std::error::Error;

/// A header that Troupe's admin API adds to all responses. An import uses it to detect that the
/// address given for Garage points to Troupe, whose responses would otherwise be mistaken for
/// Garage's.
pub const TROUPE_HEADER: &str = "x-troupe-admin";

pub(crate) struct Endpoint {
    pub(crate) base: Url,
    client: Client,
}

impl Endpoint {
    pub(crate) fn new(url: &str) -> Result<Endpoint, GarageError> {
        let is_plain = |url: &Url| {
            matches!(url.scheme(), "http" | "https")
                && !url.authority().contains('@')
                && url.query().is_none()
        };
        let base = Url::parse(url)
            .ok()
            .filter(is_plain)
            .ok_or(GarageError::Setting(
                "Garage's address must be an http or https URL without user or query, such as \
             http://garage:3903",
            ))?;

        troupe_transport::crypto::install_provider();
        // Requests and responses contain secrets, so use no proxy and follow no redirect.
        let builder = Client::builder().no_proxy().redirect(Policy::none());
        // Plaintext HTTP must work on a machine that has no CA certificates.
        let builder = if base.scheme() == "http" {
            builder.tls_certs_only([])
        } else {
            builder
        };
        let client = builder
            .timeout(CALL_TIMEOUT)
            .pool_max_idle_per_host(CALLS_MAX)
            .build()
            .map_err(|_| {
                GarageError::Setting(
                    "no certificate authority was found: name a PEM file in SSL_CERT_FILE",
                )
            })?;
        Ok(Endpoint { base, client })
    }

    pub(crate) fn url(&self, path: &str, query: &[(&str, &str)]) -> Url {
        let mut url = self.base.clone();
        url.set_path(&format!(
            "{}/{path}",
            self.base.path().trim_end_matches('/')
        ));
        for (name, value) in query {
            url.query_pairs_mut().append_pair(name, value);
        }
        url
    }

    /// Sends a request, and returns the status code and the body of the response. Uses POST if
    /// there is a `payload`, and GET otherwise. `call` names the API call in error messages.
    pub(crate) async fn send(
        &self,
        call: &'static str,
        url: Url,
        headers: HeaderMap,
        payload: Option<&'static str>,
    ) -> Result<(u16, Vec<u8>), GarageError> {
        let unreachable = |error: reqwest::Error| {
            let mut cause: &dyn Error = &error;
            while let Some(source) = cause.source() {
                cause = source;
            }
            GarageError::Unreachable {
                url: self.base.to_string(),
                reason: cause.to_string(),
            }
        };

        let request = match payload {
            Some(payload) => self.client.post(url).body(payload),
            None => self.client.get(url),
        };
        let mut response = request.headers(headers).send().await.map_err(unreachable)?;
        if response.headers().contains_key(TROUPE_HEADER) {
            return Err(GarageError::Setting(
                "the address given for Garage is the admin port of a Troupe node: correct it",
            ));
        }

        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
            if body.len() + chunk.len() > BODY_BYTES_MAX {
                return Err(GarageError::TooLong(call));
            }
            body.extend_from_slice(&chunk);
        }
        Ok((response.status().as_u16(), body))
    }
}
