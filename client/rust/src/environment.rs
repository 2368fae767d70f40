//! Creates clients from the environment variables that `troupe dev` prints and `k2v-cli` reads.

use std::env::{self, VarError};

use crate::bucket::Bucket;
use crate::client::ClientBuilder;
use crate::client::K2vClient;
use crate::error::{Error, InvalidArgument};
use crate::setting::cleaned;
use crate::url::ConnectionUrl;

/// Reads one variable, as [`env::var`] does.
type Read<'a> = &'a dyn Fn(&str) -> Result<String, VarError>;

impl K2vClient {
    /// Creates a client from the [connection URL](ConnectionUrl) in the environment variable
    /// `K2V_URL`.
    ///
    /// If `K2V_URL` is not set, uses `K2V_ENDPOINT` (comma-separated URLs), `AWS_ACCESS_KEY_ID`,
    /// `AWS_SECRET_ACCESS_KEY`, and optionally `AWS_REGION` and `AWS_SESSION_TOKEN`. `troupe dev`
    /// prints these variables.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), k2v_client::Error> {
    /// let client = k2v_client::K2vClient::from_env()?;
    /// let item = client.read_item("my-bucket", "partition1", "sort-key1").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if a required variable is not set, or if a variable is not UTF-8
    /// or contradicts `K2V_URL`. Also the errors of [`new`](Self::new).
    pub fn from_env() -> Result<Self, Error> {
        ClientBuilder::from_env()?.build()
    }
}

impl ClientBuilder {
    /// Creates a builder with the endpoints and credentials from the environment variables. See
    /// [`K2vClient::from_env`] for the variables.
    ///
    /// # Errors
    /// As [`K2vClient::from_env`].
    pub fn from_env() -> Result<Self, Error> {
        Ok(Self::from_url(&settings(&|name| env::var(name))?))
    }

    /// Creates a builder with the endpoints and credentials of a connection URL. The client
    /// [switches to the server's region automatically](Self::auto_region).
    #[must_use]
    pub fn from_url(url: &ConnectionUrl) -> Self {
        let builder = Self::new(&url.region, &url.endpoint, &url.key_id, &url.secret).auto_region();
        match &url.session_token {
            Some(token) => builder.session_token(token),
            None => builder,
        }
    }
}

impl Bucket {
    /// Creates a client as [`K2vClient::from_env`] does, and returns the bucket named in `K2V_URL`,
    /// or in `K2V_BUCKET` if the URL names none.
    ///
    /// # Errors
    /// As [`K2vClient::from_env`].
    pub fn from_env() -> Result<Self, Error> {
        let url = settings(&|name| env::var(name))?;
        let named = || {
            required(
                &|name| env::var(name),
                "K2V_BUCKET",
                "the name of the bucket",
            )
        };
        Ok(ClientBuilder::from_url(&url)
            .build()?
            .bucket(url.bucket.map_or_else(named, Ok)?))
    }

    /// Creates a client from a [connection URL](ConnectionUrl), and returns the bucket that the URL
    /// names. No request is sent.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the URL is malformed or names no bucket. Also the errors of
    /// [`K2vClient::new`].
    pub fn from_url(url: &str) -> Result<Self, Error> {
        let url = url.parse()?;
        Ok(ClientBuilder::from_url(&url)
            .build()?
            .bucket(url.bucket.ok_or(InvalidArgument::EmptyBucket)?))
    }
}

fn settings(read: Read<'_>) -> Result<ConnectionUrl, InvalidArgument> {
    if let Some(url) = optional(read, "K2V_URL")? {
        let url: ConnectionUrl = url
            .parse()
            .map_err(|_| InvalidArgument::UrlVariable { name: "K2V_URL" })?;
        let contradiction = |other, what| InvalidArgument::Contradiction {
            url: "K2V_URL",
            other,
            what,
        };
        if optional(read, "K2V_ENDPOINT")?
            .is_some_and(|endpoints| !url.shares_a_node_with(&endpoints))
        {
            return Err(contradiction("K2V_ENDPOINT", "servers"));
        }
        return match (&url.bucket, optional(read, "K2V_BUCKET")?) {
            (Some(own), Some(other)) if *own != other => {
                Err(contradiction("K2V_BUCKET", "buckets"))
            }
            _ => Ok(url),
        };
    }

    Ok(ConnectionUrl {
        endpoint: required(
            read,
            "K2V_ENDPOINT",
            "the server, such as http://localhost:3904, or set K2V_URL",
        )?,
        region: optional(read, "AWS_REGION")?.unwrap_or_else(|| "garage".to_owned()),
        key_id: required(read, "AWS_ACCESS_KEY_ID", "the id of the access key")?,
        secret: required(
            read,
            "AWS_SECRET_ACCESS_KEY",
            "the secret of the access key",
        )?,
        session_token: optional(read, "AWS_SESSION_TOKEN")?,
        bucket: None,
    })
}

fn required(
    read: Read<'_>,
    name: &'static str,
    meaning: &'static str,
) -> Result<String, InvalidArgument> {
    optional(read, name)?.ok_or(InvalidArgument::MissingVariable { name, meaning })
}

/// Reads the environment variable `name`. Returns `None` if it is unset or empty.
fn optional(read: Read<'_>, name: &'static str) -> Result<Option<String>, InvalidArgument> {
    match read(name) {
        Ok(value) => Ok(Some(value).filter(|value| !cleaned(value).is_empty())),
        Err(VarError::NotPresent) => Ok(None),
        Err(VarError::NotUnicode(_)) => Err(InvalidArgument::VariableNotUnicode { name }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMPLETE: [(&str, &str); 4] = [
        ("K2V_ENDPOINT", "http://localhost:1"),
        ("AWS_REGION", "elsewhere"),
        ("AWS_ACCESS_KEY_ID", "GK1"),
        ("AWS_SECRET_ACCESS_KEY", "hush"),
    ];

    fn built(variables: &[(&str, &str)]) -> Result<K2vClient, Error> {
        let url = settings(&|name| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found
                .map(|(_, value)| (*value).to_owned())
                .ok_or(VarError::NotPresent)
        })?;
        ClientBuilder::from_url(&url).build()
    }

    /// The credential of a signed request: key, day, region, service.
    fn scope(client: &K2vClient) -> String {
        let call = crate::Call::read_item("b", "p", "s").unwrap();
        let request = client.signed_request(&call).unwrap();
        let authorization = request.headers()["authorization"].to_str().unwrap();
        authorization.split(['=', ',']).nth(1).unwrap().to_owned()
    }

    #[test]
    fn a_client_is_configured_from_the_environment() {
        let client = built(&COMPLETE).unwrap();
        assert!(scope(&client).starts_with("GK1/") && scope(&client).contains("/elsewhere/k2v/"));
        let without_region: Vec<_> = COMPLETE
            .into_iter()
            .filter(|(name, _)| *name != "AWS_REGION")
            .collect();
        assert!(scope(&built(&without_region).unwrap()).contains("/garage/k2v/"));
        let with_url = scope(
            &built(&[&COMPLETE[..], &[("K2V_URL", "k2v://GK2:s@localhost:1")]].concat()).unwrap(),
        );
        assert!(with_url.starts_with("GK2/") && with_url.contains("/garage/k2v/"));
    }

    #[test]
    fn a_variable_that_contradicts_the_url_is_refused() {
        for other in [("K2V_ENDPOINT", "http://h:1"), ("K2V_BUCKET", "c")] {
            let refused = built(&[("K2V_URL", "k2v://GK2:s@h/b"), other])
                .unwrap_err()
                .to_string();
            assert!(
                refused.contains(&format!("{} name different", other.0)),
                "{refused}"
            );
        }
    }

    #[test]
    fn a_malformed_url_is_blamed_on_the_variable_only_if_it_came_from_there() {
        let variable = built(&[("K2V_URL", "http://h")]).unwrap_err().to_string();
        assert!(variable.starts_with("K2V_URL must look"), "{variable}");

        let argument = Bucket::from_url("http://h").unwrap_err().to_string();
        assert!(argument.starts_with("a connection URL must"), "{argument}");
    }

    #[test]
    fn a_session_token_is_sent_and_signed() {
        let client =
            built(&[&COMPLETE[..], &[("AWS_SESSION_TOKEN", "policy\n")]].concat()).unwrap();
        let request = client
            .signed_request(&crate::Call::read_item("b", "p", "s").unwrap())
            .unwrap();
        assert_eq!(request.headers()["x-amz-security-token"], "policy");
        assert!(
            request.headers()["authorization"]
                .to_str()
                .unwrap()
                .contains(";x-amz-security-token")
        );
    }

    #[test]
    fn line_ends_and_quotes_are_removed_from_variables() {
        let client = built(&COMPLETE).unwrap();
        let untidy: Vec<_> = COMPLETE
            .iter()
            .map(|(name, value)| (*name, format!("\"{value}\"\r\n")))
            .collect();
        let untidy: Vec<_> = untidy
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .collect();
        let untidy = built(&untidy).unwrap();
        let call = crate::Call::read_item("b", "p", "s").unwrap();
        let signed = |client: &K2vClient| {
            client
                .signed_request_at(&call, std::time::UNIX_EPOCH)
                .unwrap()
        };
        assert_eq!(signed(&client).headers(), signed(&untidy).headers());
    }

    #[test]
    fn a_variable_that_is_missing_or_empty_is_named() {
        for missing in ["K2V_ENDPOINT", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"] {
            let without: Vec<_> = COMPLETE
                .into_iter()
                .filter(|(name, _)| *name != missing)
                .collect();
            let empty: Vec<_> = COMPLETE
                .map(|(name, value)| (name, if name == missing { "" } else { value }))
                .to_vec();
            for variables in [without, empty] {
                let refused = built(&variables).unwrap_err().to_string();
                assert!(
                    refused.contains(&format!("{missing} is not set")),
                    "{refused}"
                );
            }
        }
    }
}
