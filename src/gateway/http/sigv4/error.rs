//! The errors of request authentication. Each message tells the client how to fix the request.

/// Why a request's signature was not accepted. In every case the body was not parsed and nothing
/// was applied.
///
/// No message contains a secret or a signature, or reveals whether an access key exists.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SigV4Error {
    #[error(
        "the request carries no credentials: sign it with AWS Signature Version 4, service 'k2v'"
    )]
    NoCredentials,

    /// The access key id is unknown **or** the signature is wrong. Both cases share one variant so
    /// that access keys cannot be enumerated.
    #[error(
        "the access key is unknown or the signature does not match: check the key id, the secret key, \
         and that nothing between client and server changes the request"
    )]
    AccessDenied,

    #[error(
        "credentials are given both in the Authorization header and in the query: send one of them"
    )]
    CredentialsTwice,

    #[error("the header '{name}' is given more than once: send it once")]
    RepeatedHeader { name: &'static str },

    #[error("the query parameter '{name}' is given more than once: send it once")]
    RepeatedParameter { name: &'static str },

    #[error("the header '{name}' is missing: send it, and sign it")]
    MissingHeader { name: &'static str },

    #[error("the query parameter '{name}' of the presigned request is missing")]
    MissingParameter { name: &'static str },

    #[error("the credentials cannot be understood: {part}")]
    Malformed {
        #[from]
        part: MalformedPart,
    },

    #[error("the credential scope names another region: sign for the region '{expected}'")]
    WrongRegion { expected: String },

    #[error("the credential scope names another service: sign for the service 'k2v'")]
    WrongService,

    #[error(
        "the credential scope's date is not the day of x-amz-date: use the same UTC day in both"
    )]
    WrongScopeDate,

    #[error("the date of the request cannot be understood: write it in UTC as YYYYMMDDTHHMMSSZ")]
    InvalidDate,

    #[error("X-Amz-Expires must be a whole number of seconds from 1 to {max}", max = super::PRESIGNED_EXPIRES_S_MAX)]
    InvalidExpires,

    #[error(
        "the date of the request is more than {window_s} seconds away from the server's clock: \
         set the clock of the client, or sign again"
    )]
    TimeTooSkewed { window_s: u64 },

    #[error("the presigned URL has expired: sign a new one")]
    Expired,

    #[error("the header '{name}' must be signed: add it to SignedHeaders")]
    UnsignedHeader { name: String },

    #[error("the header '{name}' is named in SignedHeaders, but the request does not have it")]
    AbsentSignedHeader { name: String },

    #[error(
        "the query holds a '%' that is not followed by two hex digits: percent-encode it as %25"
    )]
    InvalidQueryEscape,

    #[error(
        "a payload signed in chunks (x-amz-content-sha256: STREAMING-…) is not supported: \
         send the SHA-256 of the body in hex, or UNSIGNED-PAYLOAD"
    )]
    StreamingPayload,

    #[error("x-amz-content-sha256 must be the SHA-256 of the body in hex, or UNSIGNED-PAYLOAD")]
    InvalidPayloadHash,

    #[error("X-Amz-Security-Token must be a session token of at most {max} bytes", max = super::SESSION_TOKEN_BYTES_MAX)]
    InvalidSessionToken,

    #[error(
        "the body does not have the SHA-256 that x-amz-content-sha256 states: nothing was stored"
    )]
    PayloadMismatch,
}

/// Identifies the part of a request's credentials that could not be parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MalformedPart {
    #[error("they must be ASCII text")]
    Encoding,
    #[error("the algorithm must be AWS4-HMAC-SHA256")]
    Algorithm,
    #[error(
        "after the algorithm there must be Credential=…, SignedHeaders=… and Signature=…, each once, separated by commas"
    )]
    Fields,
    #[error("the credential must be KEY_ID/YYYYMMDD/REGION/k2v/aws4_request")]
    Credential,
    #[error("SignedHeaders must be lower-case header names, sorted, each once, separated by ';'")]
    SignedHeaders,
    #[error("the signature must be 64 hex digits")]
    Signature,
}
