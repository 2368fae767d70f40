//! Gives each request an id, and serves it in a [`RequestContext`] up to the last byte of its response.

use actix_http::header::{HeaderMap, HeaderName, HeaderValue};
use actix_http::{HttpMessage, Request, Response};
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::dev::ServiceResponse;
use bytes::Bytes;
use futures_util::FutureExt;
use std::pin::Pin;
use std::task::{Context, Poll};
use troupe_base::correlation::CorrelationId;
use troupe_base::request_context::{RequestContext, set_current_traceparent};

/// The header with the [`CorrelationId`] of a response. A client cannot choose the id.
const REQUEST_ID_HEADER: HeaderName = HeaderName::from_static("x-amz-request-id");

static TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// Runs the application's `call` for a request.
pub(super) fn serve<F: Future<Output = Result<ServiceResponse, Response<BoxBody>>>>(
    context: RequestContext,
    call: F,
) -> impl Future<Output = F::Output> {
    context.scope(call).map(move |answer| {
        let mut response = answer.map_err(|refusal| named(&context, refusal))?;
        insert_id(&context, response.headers_mut());
        if response.response().body().size() != BodySize::Stream {
            return Ok(response);
        }
        Ok(response.map_body(|_, body| BoxBody::new(BodyInContext { body, context })))
    })
}

/// The context of a request that has just arrived.
pub(super) fn context_of(request: &Request) -> RequestContext {
    let context = RequestContext::new(CorrelationId(rand::random::<u64>().to_ne_bytes()));
    let mut lines = request.headers().get_all(&TRACEPARENT);
    if let (Some(line), None) = (lines.next(), lines.next())
        && let Some(traceparent) = line.to_str().ok().and_then(valid_traceparent)
    {
        context.enter(|| set_current_traceparent(traceparent));
    }
    context
}

/// Adds the request's id to a refusal.
pub(super) fn named(context: &RequestContext, mut refusal: Response<BoxBody>) -> Response<BoxBody> {
    insert_id(context, refusal.headers_mut());
    refusal
}

fn insert_id(context: &RequestContext, headers: &mut HeaderMap) {
    if let Some(id) = context.ids().iter().next() {
        headers.insert(REQUEST_ID_HEADER, HeaderValue::from_bytes(&id.digits()).expect("digits are ASCII"));
    }
}

/// The four fields of W3C Trace Context, section 3.2, without those that a later version appends.
fn valid_traceparent(text: &str) -> Option<&str> {
    let (known, rest) = text.split_at_checked(55)?;
    let mut fields = known.split('-');
    let is_hex = |field: &str| field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let mut next = |digits| fields.next().filter(|field| field.len() == digits && is_hex(field));
    let (version, trace, parent, _flags) = (next(2)?, next(32)?, next(16)?, next(2)?);
    let are_set = [trace, parent].iter().all(|id| id.bytes().any(|digit| digit != b'0'));
    let ends_well = rest.is_empty() || (version != "00" && rest.starts_with('-'));
    (version != "ff" && are_set && ends_well).then_some(known)
}

/// A streamed body. The connection polls it after the application's call has returned.
struct BodyInContext {
    body: BoxBody,
    context: RequestContext,
}

impl MessageBody for BodyInContext {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        BodySize::Stream
    }

    fn poll_next(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        let BodyInContext { body, context } = self.get_mut();
        context.enter(|| Pin::new(body).poll_next(task))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn only_the_known_fields_of_a_valid_traceparent_reach_the_log() {
        assert_eq!(valid_traceparent(VALID), Some(VALID));
        let later = VALID.replacen("00", "01", 1);
        assert_eq!(valid_traceparent(&format!("{later}- key=forged")), Some(&*later));
        for invalid in [
            VALID[1..].to_owned(),
            VALID.to_uppercase(),
            VALID.replacen("00", "ff", 1),
            VALID.replace("4bf9", " a=b"),
            VALID.replace(&VALID[3..35], &"0".repeat(32)),
            VALID.replace(&VALID[36..52], &"0".repeat(16)),
            format!("{VALID}-more"),
            format!("{later}0"),
        ] {
            assert_eq!(valid_traceparent(&invalid), None, "{invalid}");
        }
    }
}
