//! Parses HTTP responses into items, write results and errors.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, Response, StatusCode};
use serde::Deserialize;

use crate::call::{CAUSALITY_TOKEN, Call};
use crate::error::{Error, FailedCondition, InvalidResponse, RemoteError};
use crate::expiry;
use crate::item::{Item, Value, parse_values};
use crate::retry::Safety;
use crate::throttle::retry_after;
use crate::token::{CausalityToken, ETag};
use crate::trace::request_id;

/// The header in which Troupe repeats the item's ETag. The client ignores the standard `ETag`
/// header, because proxies change it when they compress a response, and may add it to any response.
pub(super) const ETAG: HeaderName = HeaderName::from_static("x-troupe-etag");
const EXPIRES: HeaderName = HeaderName::from_static("x-troupe-expires");
const APPLIED: HeaderName = HeaderName::from_static("x-troupe-applied");

pub(super) const JSON: &str = "application/json";
pub(super) const BYTES: &str = "application/octet-stream";
pub(super) const EVENTS: &str = "text/event-stream";
pub(super) const JSON_LINES: &str = "application/x-ndjson";

/// A successful response.
#[derive(Debug)]
pub(crate) struct CallResponse {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl CallResponse {
    /// Builds the response that a node would send if the long poll or waiting take `call` had timed
    /// out without a result.
    pub(super) fn of_empty_wait(call: &Call) -> Self {
        let (status, body) = match call.safety {
            Safety::Read => (StatusCode::NOT_MODIFIED, ""),
            _ => (StatusCode::OK, r#"{"items":[]}"#),
        };
        Self {
            status,
            headers: HeaderMap::new(),
            body: body.into(),
        }
    }

    pub(super) fn into_http(self) -> Response<Bytes> {
        let mut response = Response::new(self.body);
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers;
        response
    }

    /// Checks that the response is `204 No Content`, as expected for a write that returns nothing.
    pub(crate) fn nothing(self) -> Result<(), Error> {
        match self.status {
            StatusCode::NO_CONTENT => Ok(()),
            status => Err(self.invalid(InvalidResponse::Status(status))),
        }
    }

    /// Parses the response to an `InsertBatch` that asks for tokens. A server without Troupe's
    /// extensions ignores that request, and responds with 204.
    pub(crate) fn written<T>(
        self,
        parse: impl FnOnce(&[u8]) -> Result<T, InvalidResponse>,
    ) -> Result<T, Error> {
        if self.status == StatusCode::NO_CONTENT {
            return Err(self.invalid(InvalidResponse::NoETag));
        }
        self.json(parse)
    }

    pub(crate) fn json<T>(
        self,
        parse: impl FnOnce(&[u8]) -> Result<T, InvalidResponse>,
    ) -> Result<T, Error> {
        match self.status {
            StatusCode::OK => parse(&self.body).map_err(|cause| self.invalid(cause)),
            status => Err(self.invalid(InvalidResponse::Status(status))),
        }
    }

    /// Parses a response that contains an item: a 204 for a tombstone, raw bytes for a single
    /// value, or a JSON list of values.
    pub(crate) fn item(self) -> Result<Item, Error> {
        self.parse_item().map_err(|cause| self.invalid(cause))
    }

    /// Returns `None` if the response is `304 Not Modified`, which means that a poll timed out
    /// without changes. Otherwise returns the response.
    pub(crate) fn unless_unchanged(self) -> Option<Self> {
        (self.status != StatusCode::NOT_MODIFIED).then_some(self)
    }

    fn invalid(&self, cause: InvalidResponse) -> Error {
        Error::InvalidResponse(cause, request_id(&self.headers))
    }

    fn parse_item(&self) -> Result<Item, InvalidResponse> {
        let values = match self.status {
            StatusCode::NO_CONTENT => vec![Value::Tombstone],
            StatusCode::OK => match content_type(&self.headers) {
                Some(BYTES) => vec![Value::Data(self.body.clone())],
                Some(JSON) => parse_values(&self.body)?,
                Some(_) | None => return Err(InvalidResponse::ContentType),
            },
            status => return Err(InvalidResponse::Status(status)),
        };
        if values.is_empty() {
            return Err(InvalidResponse::NoValues);
        }

        let token = token_of(&self.headers).ok_or(InvalidResponse::NoToken)?;
        let seconds = self
            .headers
            .get(EXPIRES)
            .map(|header| expiry::parse_header(header.as_bytes()));
        let expires = expiry::times(&seconds.transpose()?.unwrap_or_default(), values.len())?;
        Ok(Item {
            token,
            values,
            etag: etag_of(&self.headers),
            expires,
        })
    }
}

/// Returns the response's content type without parameters such as `charset`, which a proxy may have
/// added.
pub(super) fn content_type(headers: &HeaderMap) -> Option<&str> {
    headers
        .get(CONTENT_TYPE)?
        .to_str()
        .ok()?
        .split(';')
        .next()
        .map(str::trim)
}

fn token_of(headers: &HeaderMap) -> Option<CausalityToken> {
    Some(headers.get(CAUSALITY_TOKEN)?.to_str().ok()?.into())
}

fn etag_of(headers: &HeaderMap) -> Option<ETag> {
    Some(headers.get(ETAG)?.to_str().ok()?.into())
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WireError {
    code: String,
    message: String,
    path: String,
    failed: Vec<FailedCondition>,
    server_time: Option<u64>,
    region: String,
}

/// Parses an error response. If the body is not a K2V error, as in a response
/// [from a proxy](RemoteError::is_from_proxy), the code and message are left empty.
pub(super) fn remote_error(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> RemoteError {
    let WireError {
        code,
        message,
        path,
        failed,
        server_time,
        region,
    } = serde_json::from_slice(if status.as_u16() < 400 { b"" } else { body }).unwrap_or_default();

    let is_unapplied = matches!(status.as_u16(), 300..=499 | 511)
        || headers.get(APPLIED).is_some_and(|applied| applied == "no");
    RemoteError {
        status,
        code,
        message,
        path,
        token: token_of(headers),
        etag: etag_of(headers),
        failed,
        is_unapplied,
        server_time,
        region,
        request_id: request_id(headers),
        retry_after: retry_after(headers),
    }
}
