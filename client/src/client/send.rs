//! Sends a call: signs it, sends it, reads the response and retries according to the policy.

use std::error::Error as StdError;
use std::time::SystemTime;

use bytes::{Bytes, BytesMut};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper_util::client::legacy;
use serde::Deserialize;

use crate::call::{CAUSALITY_TOKEN, Call};
use crate::client::K2vClient;
use crate::endpoint::Endpoint;
use crate::endpoint_pool::ChosenEndpoint;
use crate::error::{Error, InvalidResponse, RemoteError};
use crate::item::{Item, parse_values};
use crate::limits;
use crate::retry::{Attempts, Safety, Verdict};
use crate::token::CausalityToken;
use crate::value::Value;

/// A successful response.
pub(crate) struct CallResponse {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl K2vClient {
    /// Sends a call, with retries according to the policy.
    pub(crate) async fn send(&self, call: &Call) -> Result<CallResponse, Error> {
        let policy = &self.inner.retry;
        let mut attempts = Attempts { made: 0, elsewhere: false };
        loop {
            let may_fail_over = attempts.made + 1 < policy.attempts_max;
            attempts.made += 1;
            let (error, failure) = match self.endpoint_for(call).await {
                Ok(chosen) => match self.attempt(chosen, call, may_fail_over).await {
                    Ok(answer) => return Ok(answer),
                    Err(error) => {
                        attempts.elsewhere = self.inner.endpoints.has_other(&chosen);
                        let failure = error.failure();
                        (error, failure)
                    }
                },
                Err(error) => {
                    attempts.elsewhere = false;
                    let failure = error.failure().before_sending();
                    (error, failure)
                }
            };
            match policy.verdict(attempts, call.safety, failure, rand::random()) {
                Verdict::RepeatAfter(pause) => tokio::time::sleep(pause).await,
                Verdict::GiveUp => return Err(error),
            }
        }
    }

    /// Sends a call once, and records the outcome in the endpoint's health. A read that may fail over gives up on a
    /// silent endpoint.
    async fn attempt(
        &self,
        chosen: ChosenEndpoint<'_>,
        call: &Call,
        may_fail_over: bool,
    ) -> Result<CallResponse, Error> {
        let endpoints = &self.inner.endpoints;
        let after =
            call.held.map_or(self.inner.request_timeout, |held| held.saturating_add(limits::POLL_SLACK));
        let exchange = async {
            let exchanged = tokio::time::timeout(after, self.exchange(chosen, call)).await;
            exchanged.unwrap_or(Err(Error::Timeout { after }))
        };
        let answer = if may_fail_over && call.safety == Safety::Read && endpoints.are_several() {
            tokio::select! {
                answer = exchange => answer,
                () = self.until_silent(chosen, call) => Err(Error::Disconnected("the server has fallen silent".into())),
            }
        } else {
            exchange.await
        };
        match &answer {
            // Nothing was sent, so this says nothing about the endpoint.
            Err(Error::InvalidArgument(_)) => {}
            Err(error) if error.is_endpoint_failure() => endpoints.failed(&chosen, error),
            Ok(_) | Err(_) => endpoints.answered(&chosen),
        }
        answer
    }

    /// Sends a call once, without a timeout. Each attempt is signed again, so that a late retry has a fresh date.
    pub(crate) async fn exchange(
        &self,
        chosen: ChosenEndpoint<'_>,
        call: &Call,
    ) -> Result<CallResponse, Error> {
        let request = self.signed_for(chosen.endpoint, call, SystemTime::now())?;
        let response = self.inner.http.send(request).await;
        let (head, body) = response.map_err(|error| transport_error(chosen.endpoint, error))?.into_parts();
        let record_activity = || self.inner.endpoints.record_activity(&chosen);
        record_activity();
        if head.status.is_success() || head.status == StatusCode::NOT_MODIFIED {
            let body = read_body(body, self.inner.response_bytes_max, record_activity).await?;
            return Ok(CallResponse { status: head.status, headers: head.headers, body });
        }
        // A proxy's error page may be of any length, or break off. The status is enough.
        let body = read_body(body, limits::ERROR_BODY_BYTES_MAX, record_activity).await.unwrap_or_default();
        Err(remote_error(head.status, &body).into())
    }
}

fn transport_error(endpoint: &Endpoint, error: legacy::Error) -> Error {
    let endpoint = endpoint.as_str().to_owned();
    if !error.is_connect() {
        Error::Disconnected(error.into())
    } else if is_caused_by_tls(&error) {
        Error::Tls { endpoint, source: error.into() }
    } else {
        Error::Connect { endpoint, source: error.into() }
    }
}

impl CallResponse {
    /// Expects the empty response of a write.
    pub(crate) fn nothing(self) -> Result<(), Error> {
        match self.status {
            StatusCode::NO_CONTENT | StatusCode::OK => Ok(()),
            status => Err(Error::InvalidResponse(InvalidResponse::Status(status))),
        }
    }

    /// Parses a JSON response with `parse`.
    pub(crate) fn json<T>(self, parse: impl FnOnce(&[u8]) -> Result<T, InvalidResponse>) -> Result<T, Error> {
        match self.status {
            StatusCode::OK => parse(&self.body).map_err(Error::InvalidResponse),
            status => Err(Error::InvalidResponse(InvalidResponse::Status(status))),
        }
    }

    /// Parses an item in any of its three formats.
    pub(crate) fn item(self) -> Result<Item, Error> {
        self.parse_item().map_err(Error::InvalidResponse)
    }

    /// `None` if a poll timed out without changes.
    pub(crate) fn unless_unchanged(self) -> Option<Self> {
        (self.status != StatusCode::NOT_MODIFIED).then_some(self)
    }

    fn parse_item(self) -> Result<Item, InvalidResponse> {
        let values = match self.status {
            StatusCode::NO_CONTENT => vec![Value::Tombstone],
            StatusCode::OK => match self.content_type() {
                Some("application/octet-stream") => vec![Value::Data(self.body)],
                Some("application/json") => parse_values(&self.body)?,
                Some(_) | None => return Err(InvalidResponse::ContentType),
            },
            status => return Err(InvalidResponse::Status(status)),
        };
        if values.is_empty() {
            return Err(InvalidResponse::NoValues);
        }
        let token = self.headers.get(CAUSALITY_TOKEN).and_then(|token| token.to_str().ok());
        let token = token.map(CausalityToken::from).ok_or(InvalidResponse::NoToken)?;
        Ok(Item { token, values })
    }

    /// The content type without parameters, which a proxy may have added.
    fn content_type(&self) -> Option<&str> {
        let text = self.headers.get(CONTENT_TYPE)?.to_str().ok()?;
        text.split(';').next().map(str::trim)
    }
}

/// Reads a response body to its end, calling `record_activity` for each chunk.
async fn read_body(mut body: Incoming, bytes_max: usize, record_activity: impl Fn()) -> Result<Bytes, Error> {
    let too_large = || Error::ResponseTooLarge { bytes_max };
    let announced = usize::try_from(body.size_hint().lower()).map_err(|_| too_large())?;
    if announced > bytes_max {
        return Err(too_large());
    }
    let mut whole = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Error::Disconnected(error.into()))?;
        record_activity();
        let Ok(data) = frame.into_data() else { continue };
        if data.len() > bytes_max - whole.len() {
            return Err(too_large());
        }
        if whole.is_empty() && data.len() == announced {
            return Ok(data);
        }
        whole.extend_from_slice(&data);
    }
    Ok(whole.freeze())
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct WireError {
    code: String,
    message: String,
    path: String,
}

/// Parses an error response. A proxy's response is not JSON and yields only a status.
fn remote_error(status: StatusCode, body: &[u8]) -> RemoteError {
    let WireError { code, message, path } = serde_json::from_slice(body).unwrap_or_default();
    RemoteError { status, code, message, path }
}

/// Whether TLS refused the peer. An I/O error exposes its inner error only through `get_ref`.
fn is_caused_by_tls(error: &legacy::Error) -> bool {
    let mut cause: Option<&(dyn StdError + 'static)> = error.source();
    while let Some(error) = cause {
        if error.is::<rustls::Error>() {
            return true;
        }
        cause = match error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref) {
            Some(wrapped) => Some(wrapped),
            None => error.source(),
        };
    }
    false
}
