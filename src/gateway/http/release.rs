//! The last checks of a request's permission: before its result is sent, and before each page of a
//! streamed response.

use super::error::ApiError;
use super::grant::Grant;
use super::k2v::rules::{check_serving, check_still_open};
use super::requester::LoggedUser;
use crate::call::Access;
use actix_web::HttpResponse;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::http::StatusCode;
use actix_web::http::header::ETAG;
use bytes::Bytes;
use std::pin::Pin;
use std::task::{Context, Poll};
use troupe_control::Control;

impl Grant {
    /// Logs an error that ends a streamed response after its status was sent. Uses the info level,
    /// because credentials expire routinely.
    pub(super) fn log_stream_failure(&self, error: &ApiError) {
        let user = LoggedUser::of(Some(self.requester()));
        log::info!(
            target: "troupe::http",
            code = error.code(), bucket:% = self.bucket(), key:% = self.key(), (user.field()):% = user;
            "a stream ended with an error"
        );
    }

    /// Runs the final checks before a call's result is sent, and returns either `answer` or the
    /// error of a check.
    ///
    /// For a read, checks the permission again, and makes a streamed body abort if the permission
    /// ends. For a successful write, checks only that the deletion of the bucket has not begun.
    pub(crate) fn release(
        &self,
        control: &Control,
        answer: Result<HttpResponse, ApiError>,
    ) -> Result<HttpResponse, ApiError> {
        if self.access() == Access::Write {
            // A write whose condition failed stored nothing but reveals the item's state, so check
            // the permission again as for a read.
            let has_failed_condition = answer
                .as_ref()
                .is_err_and(|error| error.status() == StatusCode::PRECONDITION_FAILED);
            if has_failed_condition {
                self.check(control)?;
            }
            return answer
                .and_then(|response| check_still_open(control, self.bucket()).map(|()| response));
        }

        self.check(control)?;
        let response = answer?;
        // The 304 of a poll that timed out reveals nothing about an item, unlike the 304 of a
        // conditional read.
        let is_poll_timeout =
            response.status() == StatusCode::NOT_MODIFIED && !response.headers().contains_key(ETAG);
        if !is_poll_timeout {
            check_serving(control)?;
        }

        if response.body().size() != BodySize::Stream {
            return Ok(response);
        }
        Ok(response.map_body(|_, body| {
            BoxBody::new(Revocable {
                body,
                grant: self.clone(),
                control: control.clone(),
            })
        }))
    }
}

/// A streamed response that is aborted when its grant is revoked.
struct Revocable {
    body: BoxBody,
    grant: Grant,
    control: Control,
}

impl MessageBody for Revocable {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        BodySize::Stream
    }

    fn poll_next(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Self::Error>>> {
        let page = Pin::new(&mut self.body).poll_next(context);
        // Check after reading the page, so that no data written after a revocation is sent.
        match check_serving(&self.control).and_then(|()| self.grant.check(&self.control)) {
            Ok(()) => page,
            Err(error) => {
                self.grant.log_stream_failure(&error);
                Poll::Ready(Some(Err(error.into())))
            }
        }
    }
}
