//! The client of the Garage-compatible API, which is bound to one server, one access key and one
//! bucket.

use super::batch::{
    BatchDeleteOp, BatchInsertOp, BatchReadOp, CausalValue, Filter, PaginatedRange, PartitionInfo,
    PollRangeFilter, PollRangeResult,
};
use crate::batch::{BatchDelete, BatchInsert, BatchRead};
use crate::bucket::Bucket;
use crate::client::ClientBuilder;
use crate::http_client::HttpClient;
use crate::poll::PollRange;
use crate::token::{CausalityToken, SeenMarker};
use bytes::Bytes;
use http::StatusCode;
use http_body_util::Full;
use hyper_util::client::legacy::Client as HyperClient;
use hyper_util::client::legacy::connect::Connect;
use std::borrow::Cow;
use std::time::Duration;

/// The request body type that a hyper client must use to be passed to
/// [`K2vClient::new_with_client`].
pub type Body = Full<Bytes>;

/// The configuration of a client.
#[derive(Clone)]
pub struct K2vClientConfig {
    /// The server, such as `http://localhost:3902`.
    pub endpoint: String,
    /// The region in the server's configuration, by default `garage`.
    pub region: String,
    /// The id of the access key.
    pub aws_access_key_id: String,
    /// The secret of the access key.
    pub aws_secret_access_key: String,
    /// The bucket to work with.
    pub bucket: String,
    /// The `User-Agent` header; a default if `None`.
    pub user_agent: Option<String>,
}

/// Omits the secret.
impl std::fmt::Debug for K2vClientConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("K2vClientConfig")
            .field("endpoint", &self.endpoint)
            .field("region", &self.region)
            .field("aws_access_key_id", &self.aws_access_key_id)
            .field("bucket", &self.bucket)
            .field("user_agent", &self.user_agent)
            .finish_non_exhaustive()
    }
}

impl K2vClientConfig {
    fn builder(&self) -> ClientBuilder {
        let builder = crate::K2vClient::builder(
            &self.region,
            &self.endpoint,
            &self.aws_access_key_id,
            &self.aws_secret_access_key,
        );
        // Applications written for Garage expect only standard K2V requests.
        let builder = builder.pipelining(false);
        match &self.user_agent {
            Some(user_agent) => builder.user_agent(user_agent),
            None => builder,
        }
    }
}

/// A client of one bucket. Clones share their connections.
///
/// The connector of the underlying HTTP client is not part of the type, so a field of type
/// `K2vClient` can hold any client.
///
/// ```
/// use hyper_rustls::HttpsConnectorBuilder;
/// use hyper_util::client::legacy::Client;
/// use hyper_util::rt::TokioExecutor;
/// use k2v_client::compat as k2v_client;
///
/// use k2v_client::{K2vClient, K2vClientConfig};
///
/// struct Storage {
///     client: K2vClient,
/// }
///
/// fn plain(config: K2vClientConfig) -> Result<Storage, k2v_client::Error> {
///     let http = Client::builder(TokioExecutor::new()).build_http();
///     Ok(Storage { client: K2vClient::new_with_client(config, http)? })
/// }
///
/// fn with_tls(config: K2vClientConfig, tls: rustls::ClientConfig) -> Result<Storage, k2v_client::Error> {
///     let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1().build();
///     let http = Client::builder(TokioExecutor::new()).build(connector);
///     Ok(Storage { client: K2vClient::new_with_client(config, http)? })
/// }
/// ```
#[derive(Clone, Debug)]
pub struct K2vClient {
    bucket: Bucket,
}

impl K2vClient {
    /// Creates a client with its own connection pool. For an `https` endpoint, it trusts the
    /// system's root certificates.
    ///
    /// # Errors
    /// If the endpoint is not a URL, or if it is `https` and the system has no root certificates.
    pub fn new(config: K2vClientConfig) -> Result<Self, Error> {
        Self::over(config, |builder| builder)
    }

    /// Creates a client that sends its requests through the given hyper `client`. Any connector
    /// works, including the connector of `hyper-util` and that of any `hyper-rustls` version built
    /// on `hyper-util`.
    ///
    /// # Errors
    /// If the endpoint is not a URL.
    pub fn new_with_client<C>(
        config: K2vClientConfig,
        client: HyperClient<C, Body>,
    ) -> Result<Self, Error>
    where
        C: Connect + Clone + Send + Sync + 'static,
    {
        Self::over(config, |builder| {
            builder.http_client(HttpClient::from_hyper(client))
        })
    }

    fn over(
        config: K2vClientConfig,
        adapt: impl FnOnce(ClientBuilder) -> ClientBuilder,
    ) -> Result<Self, Error> {
        let client = adapt(config.builder()).build()?;
        Ok(Self {
            bucket: client.bucket(config.bucket),
        })
    }

    /// Reads one item.
    ///
    /// # Errors
    /// [`Error::NotFound`] if it was never written.
    pub async fn read_item(
        &self,
        partition_key: &str,
        sort_key: &str,
    ) -> Result<CausalValue, Error> {
        Ok(self.bucket.read_item(partition_key, sort_key).await?.into())
    }

    /// Waits until an item has a value that the token does not cover. `None` if nothing changed
    /// within the timeout (the server's default is 300 s).
    pub async fn poll_item(
        &self,
        partition_key: &str,
        sort_key: &str,
        causality: CausalityToken,
        timeout: Option<Duration>,
    ) -> Result<Option<CausalValue>, Error> {
        let polled = self
            .bucket
            .poll_item(partition_key, sort_key, &causality, timeout)
            .await?;
        Ok(polled.map(CausalValue::from))
    }

    /// Polls a range of one partition. Without `seen_marker`, returns the whole range and a marker
    /// immediately. With `seen_marker`, waits until the range has changes that the marker does not
    /// cover, and returns them.
    ///
    /// Returns `None` if nothing changed within the timeout (the server's default is 300 s).
    pub async fn poll_range(
        &self,
        partition_key: &str,
        filter: Option<PollRangeFilter<'_>>,
        seen_marker: Option<&str>,
        timeout: Option<Duration>,
    ) -> Result<Option<PollRangeResult>, Error> {
        let range = filter.map_or_default(PollRange::from);
        let seen = seen_marker.map(SeenMarker::from);
        let polled = self
            .bucket
            .poll_range(partition_key, &range, seen.as_ref(), timeout)
            .await?;
        Ok(polled.map(PollRangeResult::from))
    }

    /// Writes one value, which replaces the values that the token covers, or is added as a
    /// concurrent value.
    pub async fn insert_item(
        &self,
        partition_key: &str,
        sort_key: &str,
        value: Vec<u8>,
        causality: Option<CausalityToken>,
    ) -> Result<(), Error> {
        let token = causality.as_ref();
        Ok(self
            .bucket
            .insert_item(partition_key, sort_key, value, token)
            .await?)
    }

    /// Deletes the item's values that the token `causality` covers.
    pub async fn delete_item(
        &self,
        partition_key: &str,
        sort_key: &str,
        causality: CausalityToken,
    ) -> Result<(), Error> {
        Ok(self
            .bucket
            .delete_item(partition_key, sort_key, &causality)
            .await?)
    }

    /// Lists partitions, with their counts.
    pub async fn read_index(
        &self,
        filter: Filter<'_>,
    ) -> Result<PaginatedRange<PartitionInfo>, Error> {
        Ok(self.bucket.read_index(&filter.into()).await?.into())
    }

    /// Writes several values.
    pub async fn insert_batch(&self, operations: &[BatchInsertOp<'_>]) -> Result<(), Error> {
        let ops: Vec<_> = operations.iter().map(BatchInsert::from).collect();
        Ok(self.bucket.insert_batch(&ops).await?)
    }

    /// Reads several ranges or items, and returns one page for each operation.
    pub async fn read_batch(
        &self,
        operations: &[BatchReadOp<'_>],
    ) -> Result<Vec<PaginatedRange<CausalValue>>, Error> {
        let queries: Vec<_> = operations.iter().map(BatchRead::from).collect();
        let pages = self.bucket.read_batch(&queries).await?;
        Ok(pages.into_iter().map(PaginatedRange::from).collect())
    }

    /// Deletes several ranges or items, and returns the number of deleted items for each operation.
    pub async fn delete_batch(&self, operations: &[BatchDeleteOp<'_>]) -> Result<Vec<u64>, Error> {
        let queries: Vec<_> = operations.iter().map(BatchDelete::from).collect();
        Ok(self.bucket.delete_batch_unchecked(&queries).await?)
    }
}

/// The error of a failed call in the Garage-compatible API.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The server sent an error response. The fields are the HTTP status, the error code, the
    /// message and the request path.
    #[error("{0}, {1}: {2} (path = {3})")]
    Remote(
        StatusCode,
        Cow<'static, str>,
        Cow<'static, str>,
        Cow<'static, str>,
    ),
    /// There is no such item. (A missing bucket is a [`Remote`](Self::Remote) error with code
    /// `NoSuchBucket`.)
    #[error("there is no such item")]
    NotFound,
    /// The call timed out.
    #[error("no response within the timeout")]
    Timeout,
    /// The response is not a valid K2V response.
    #[error("invalid response")]
    InvalidResponse(#[source] crate::InvalidResponse),
    /// An I/O error of the calling program, converted by `?`. The client never returns this
    /// variant.
    ///
    /// ```
    /// use k2v_client::compat::Error;
    ///
    /// fn read_value(path: &str) -> Result<Vec<u8>, Error> {
    ///     if path.is_empty() {
    ///         return Err(Error::Message("the path is empty".into()));
    ///     }
    ///     Ok(std::fs::read(path)?)
    /// }
    ///
    /// assert!(matches!(read_value("no/such/file"), Err(Error::IoError(_))));
    /// assert_eq!(read_value("").unwrap_err().to_string(), "the path is empty");
    /// ```
    #[error(transparent)]
    IoError(#[from] std::io::Error),
    /// An error message of the calling program. The client never returns this variant.
    #[error("{0}")]
    Message(Cow<'static, str>),
    /// Any other error, for example because the server could not be reached or the arguments were
    /// invalid.
    #[error(transparent)]
    Other(crate::Error),
}

impl From<crate::Error> for Error {
    fn from(error: crate::Error) -> Self {
        if let Some(remote) = error.remote() {
            if matches!(error, crate::Error::NoSuchKey(_)) {
                return Self::NotFound;
            }
            let owned = |text: &str| Cow::Owned(text.to_owned());
            let message = remote.message.clone() + &crate::trace::suffix(error.request_id());
            return Self::Remote(
                remote.status,
                owned(&remote.code),
                message.into(),
                owned(&remote.path),
            );
        }
        match error {
            crate::Error::OutcomeUnknown(cause) => Self::from(*cause),
            crate::Error::Timeout { .. } => Self::Timeout,
            crate::Error::InvalidResponse(source, _) => Self::InvalidResponse(source),
            other => Self::Other(other),
        }
    }
}
