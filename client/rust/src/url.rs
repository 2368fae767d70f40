//! Parses and formats connection URLs. `tests/vectors/urls.json` has the test cases that all
//! clients share.
//!
//! The URL is parsed by hand, because `url` and `http::Uri` reject a list of hosts with ports.

use crate::endpoint_pool::Endpoint;
use crate::error::InvalidArgument;
use crate::percent::encoded;
use crate::setting::cleaned;
use percent_encoding::percent_decode_str;
use std::fmt;
use std::str::FromStr;

/// A parsed connection URL:
/// `k2v://KEY:SECRET@HOST:PORT,HOST:PORT/BUCKET?region=REGION&session_token=TOKEN`, or `k2vs://…`
/// for TLS.
///
/// The bucket and the query are optional. All parts except the hosts are percent-encoded. Neither
/// the `Debug` output nor any error shows the secret.
#[derive(Clone)]
#[non_exhaustive]
pub struct ConnectionUrl {
    /// The `http` or `https` URLs of the servers, separated by commas.
    pub endpoint: String,
    /// The region for request signatures. It is `garage` unless the URL has a `region` parameter.
    pub region: String,
    /// The id of the access key.
    pub key_id: String,
    /// The secret of the access key.
    pub secret: String,
    /// The session token of temporary credentials. `None` for an access key.
    pub session_token: Option<String>,
    /// The bucket's name.
    pub bucket: Option<String>,
}

impl ConnectionUrl {
    /// Creates a URL without a bucket or a session token. The arguments are in the same order as
    /// those of [`K2vClient::new`](crate::K2vClient::new).
    #[must_use]
    pub fn new(
        region: impl Into<String>,
        endpoint: impl Into<String>,
        key_id: impl Into<String>,
        secret: impl Into<String>,
    ) -> Self {
        Self {
            endpoint: endpoint.into(),
            region: region.into(),
            key_id: key_id.into(),
            secret: secret.into(),
            session_token: None,
            bucket: None,
        }
    }

    /// Formats the connection URL as a string, including the secret.
    ///
    /// A connection URL has one scheme for all hosts. If any endpoint uses HTTPS, the scheme is
    /// `k2vs`, so that the URL never downgrades an endpoint to plaintext.
    #[must_use]
    pub fn reveal(&self) -> String {
        let scheme = if self.endpoint.contains("https:") {
            "k2vs"
        } else {
            "k2v"
        };
        let hosts = self.endpoint.replace("https://", "").replace("http://", "");
        let mut url = format!(
            "{scheme}://{}:{}@{hosts}/",
            encoded(&self.key_id),
            encoded(&self.secret)
        );
        url += &encoded(self.bucket.as_deref().unwrap_or_default());
        let region = Some(&self.region).filter(|region| *region != "garage");
        for (name, value) in [
            ("region", region),
            ("session_token", self.session_token.as_ref()),
        ] {
            let separator = if url.contains('?') { '&' } else { '?' };
            url.extend(value.map(|value| format!("{separator}{name}={}", encoded(value))));
        }
        url
    }

    /// Returns whether any of the comma-separated `endpoints` is also an endpoint of this URL.
    #[must_use]
    pub fn shares_a_node_with(&self, endpoints: &str) -> bool {
        let parsed = |list| {
            cleaned(list)
                .split(',')
                .filter_map(|text| Endpoint::parse(cleaned(text)).ok())
        };
        parsed(endpoints)
            .any(|other| parsed(&self.endpoint).any(|own| own.as_str() == other.as_str()))
    }

    /// Returns whether `text` contains a URL, of any scheme, with a user name and a secret. Such a
    /// text must not be quoted in messages.
    #[must_use]
    pub fn is_secret_in(text: &str) -> bool {
        let user = text
            .split_once("://")
            .and_then(|(_, rest)| rest.split_once('@')?.0.split_once(':'));
        user.is_some_and(|(name, _)| !name.contains('/'))
    }

    fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = match text.split_once("://")? {
            ("k2v", rest) => ("http", rest),
            ("k2vs", rest) => ("https", rest),
            _ => return None,
        };
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (rest, bucket) = rest.split_once('/').unwrap_or((rest, ""));
        let (key, hosts) = rest.split_once('@')?;
        let (key_id, secret) = key.split_once(':')?;

        let is_host = |host: &str| {
            host.chars()
                .all(|c| c.is_ascii_alphanumeric() || "_.:[]-".contains(c))
                && Endpoint::parse(&format!("{scheme}://{host}")).is_ok()
        };
        let endpoints = hosts
            .split(',')
            .map(|host| is_host(host).then(|| format!("{scheme}://{host}")));
        let mut url = Self {
            endpoint: endpoints.collect::<Option<Vec<_>>>()?.join(","),
            region: "garage".to_owned(),
            key_id: decoded(key_id)?,
            secret: decoded(secret)?,
            session_token: None,
            bucket: if bucket.is_empty() {
                None
            } else {
                Some(decoded(bucket)?)
            },
        };

        for option in query.split('&').filter(|option| !option.is_empty()) {
            match option.split_once('=')? {
                ("region", region) => url.region = decoded(region)?,
                ("session_token", token) => url.session_token = Some(decoded(token)?),
                _ => return None,
            }
        }
        Some(url)
    }
}

impl FromStr for ConnectionUrl {
    type Err = InvalidArgument;

    fn from_str(text: &str) -> Result<Self, InvalidArgument> {
        Self::parse(cleaned(text)).ok_or(InvalidArgument::ConnectionUrl)
    }
}

impl fmt::Debug for ConnectionUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectionUrl")
            .field("endpoint", &self.endpoint)
            .finish_non_exhaustive()
    }
}

/// Percent-decodes one part of a connection URL. Returns `None` if the part is empty, contains an
/// unescaped reserved character or an invalid escape, or is not UTF-8.
fn decoded(part: &str) -> Option<String> {
    let is_escape = |rest: &str| {
        rest.get(..2)
            .is_some_and(|digits| hex::decode(digits).is_ok())
    };
    let is_reserved = |c: char| c.is_whitespace() || "@/?#".contains(c);
    if part.is_empty() || part.contains(is_reserved) || !part.split('%').skip(1).all(is_escape) {
        return None;
    }
    Some(percent_decode_str(part).decode_utf8().ok()?.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_mixed_endpoints_is_not_downgraded_to_plaintext() {
        let url = ConnectionUrl::new("garage", "http://a,https://b", "id", "secret");
        assert_eq!(url.reveal(), "k2vs://id:secret@a,b/");
    }
}
