//! Arguments that cannot be sent.

/// Why arguments cannot be sent.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidArgument {
    /// The endpoint is not a URL.
    #[error(
        "the endpoint is not a URL of the form `http://host:port` or `https://host:port`, nor several with commas between them"
    )]
    EndpointSyntax(#[source] http::uri::InvalidUri),
    /// The endpoint has no scheme, another one than `http` and `https`, or no host.
    #[error(
        "the endpoint is not a URL of the form `http://host:port` or `https://host:port`, nor several with commas between them"
    )]
    Endpoint,
    /// The endpoint has a path, a query or user information.
    #[error("the endpoint must be scheme, host and port only: a signature covers the path")]
    EndpointPath,
    /// An environment variable that a client is made from is not set, or empty.
    #[error("the environment variable {name} is not set: give it {meaning}")]
    MissingVariable {
        /// The variable.
        name: &'static str,
        /// A description of its expected value.
        meaning: &'static str,
    },
    /// An environment variable is not UTF-8. The source error is omitted, because it would reveal the secret.
    #[error("the environment variable {name} is not UTF-8")]
    VariableNotUnicode {
        /// The variable.
        name: &'static str,
    },
    /// The region, the id or the secret of the access key, or a prefix to revoke, is empty.
    #[error("the {what} is empty")]
    EmptySetting {
        /// The name of the setting.
        what: &'static str,
    },
    /// The region, the id or the secret of the access key contains a line end or another control character. The source
    /// error is omitted, because it would reveal the secret.
    #[error(
        "the {what} holds a line end or another control character: is there more in its file or variable?"
    )]
    SeveralLines {
        /// The name of the setting.
        what: &'static str,
    },
    /// The region, key or secret holds characters that cannot be sent.
    #[error("the region or the access key holds characters that cannot be sent in a header")]
    Credentials(#[source] http::header::InvalidHeaderValue),
    /// The user agent holds characters that cannot be sent.
    #[error("the user agent holds characters that cannot be sent in a header")]
    UserAgent(#[source] http::header::InvalidHeaderValue),
    /// A bucket name is empty.
    #[error("the bucket name is empty")]
    EmptyBucket,
    /// A partition key is empty.
    #[error("the partition key is empty")]
    EmptyPartitionKey,
    /// A sort key is empty.
    #[error("the sort key is empty")]
    EmptySortKey,
    /// A bound of a range to delete or to take from is empty, which usually comes from a variable that was not set.
    #[error("the {name} of the range is empty: leave it out if the range has none")]
    EmptyBound {
        /// `prefix`, `start` or `end`.
        name: &'static str,
    },
    /// The prefix of a delegation or of a watch of partitions is empty.
    #[error(
        "the prefix is empty: for the whole bucket, use `Scope::AllPartitions` or `watch_all_partitions`"
    )]
    EmptyPrefix,
    /// A causality token is empty.
    #[error("the causality token is empty: the read that it should come from may have failed")]
    EmptyToken,
    /// A causality token holds characters that no server puts into one.
    #[error("the causality token holds characters that cannot be sent")]
    Token(#[source] http::header::InvalidHeaderValue),
    /// An ETag is empty, or holds characters that no server puts into one.
    #[error("the ETag is empty or malformed: the read that it should come from may have failed")]
    ETag,
    /// A write has both a causality token and a condition.
    #[error("a write takes a causality token or a condition, not both: a condition replaces all values")]
    TokenAndCondition,
    /// A deletion has an expiry.
    #[error("a deletion takes no expiry: to delete later, write the value with one")]
    ExpiringDeletion,
    /// A lease or a window is zero.
    #[error("the {name} is zero: give it a duration")]
    ZeroDuration {
        /// `lease` or `window`.
        name: &'static str,
    },
    /// A hit costs nothing, or more than any window allows.
    #[error("the cost of a hit must be from 1 to the limit, which is {limit}")]
    Cost {
        /// The limit of a window.
        limit: u32,
    },
    /// A queue would move jobs that were never tried, or would move them to itself.
    #[error("dead letters need at least one attempt, and another partition than the queue's")]
    DeadLetter,
    /// A presigned URL would be valid for longer than servers accept.
    #[error("a presigned URL is valid for seven days at most")]
    PresignedValidity,
    /// The client's credentials are temporary, and were asked to delegate.
    #[error("temporary credentials cannot be delegated further: use the access key that they come from")]
    AlreadyDelegated,
    /// No root certificate could be loaded from the system.
    #[error("the system has no usable root certificate: pass one with `root_certificates_pem`")]
    NoSystemRoots(#[source] Option<rustls_native_certs::Error>),
    /// The PEM text cannot be read.
    #[error("the root certificates are not PEM")]
    Pem(#[source] rustls::pki_types::pem::Error),
    /// The PEM text holds no usable certificate.
    #[error("the PEM text holds no usable certificate")]
    NoCertificate,
    /// The query cannot be written as JSON.
    #[error("the query cannot be written as JSON")]
    Json(#[source] serde_json::Error),
    /// The TLS library and its cryptography provider have no protocol version in common.
    #[error("TLS offers no usable protocol version")]
    TlsVersions(#[source] rustls::Error),
    /// The requested address is too long for a URL.
    #[error("the keys are too long for a URL")]
    Url(#[source] http::uri::InvalidUri),
}
