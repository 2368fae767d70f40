//! Responses that violate the K2V protocol.

use http::StatusCode;

/// Why a response is not a valid K2V response.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidResponse {
    /// The status has no meaning for this call.
    #[error("the status {0} has no meaning for this call")]
    Status(StatusCode),
    /// The causality token is missing or not text.
    #[error("the answer carries no causality token")]
    NoToken,
    /// The answer to a write has no ETag, so the server has ignored the write's condition and expiry.
    #[error("the answer carries no ETag: the server has stored a plain write, without condition or expiry")]
    NoETag,
    /// The result of an operation lacks a field.
    #[error("the result of an operation has no `{0}`")]
    MissingField(&'static str),
    /// The times of expiry are malformed, or are not one for each value.
    #[error("the times of expiry do not fit the values")]
    Expiry,
    /// The content type is neither JSON nor a value.
    #[error("the content type is neither `application/json` nor `application/octet-stream`")]
    ContentType,
    /// The JSON does not have the shape that the call promises.
    #[error("the JSON does not have the shape that the call promises")]
    Json(#[from] serde_json::Error),
    /// A batch response has a different number of results than the batch has queries.
    #[error("{sent} queries were sent, {received} results came back")]
    ResultCount {
        /// The number of queries.
        sent: usize,
        /// The number of results.
        received: usize,
    },
    /// The next page does not start after the current one.
    #[error("the listing does not move on")]
    NoProgress,
    /// An item without any value, not even a tombstone.
    #[error("the item has no value, not even a tombstone")]
    NoValues,
    /// The response announces more results but not where they start.
    #[error("the answer says that there is more, but not where it starts")]
    NoNextStart,
}
