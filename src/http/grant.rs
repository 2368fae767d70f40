//! A key's permission for a bucket. It is checked when a request arrives, and again after every wait.

use super::error::ApiError;
use super::route::Access;
use super::sigv4::SigV4Error;
use actix_web::HttpResponse;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::http::StatusCode;
use bytes::Bytes;
use std::pin::Pin;
use std::task::{Context, Poll};
use troupe_actors::clock::{WallMs, wall_now};
use troupe_actors::control::{AccessKey, Bucket, Control, ControlSnapshot, KeyId};
use troupe_actors::ids::BucketId;

/// The permission that admitted a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Grant {
    /// The bucket that the request's name resolved to.
    pub(crate) bucket: BucketId,
    /// The admitted access key. Memory is charged to it.
    pub(crate) key: KeyId,
    access: Access,
}

impl Grant {
    /// The permission of `key` for the bucket that it calls `name`.
    pub(crate) fn new(
        control: &ControlSnapshot,
        key: &AccessKey,
        name: &str,
        access: Access,
    ) -> Result<Grant, ApiError> {
        let bucket = authorise(key, control.resolve_bucket(name, key), access)?;
        Ok(Grant { bucket, key: key.id, access })
    }

    /// Checks the permission against the newest snapshot. The error is the one that the same request would get now.
    pub(crate) fn check(&self, control: &Control) -> Result<(), ApiError> {
        let control = control.snapshot();
        let key = live_key(&control, self.key, wall_now()).ok_or(SigV4Error::AccessDenied)?;
        authorise(key, control.bucket(self.bucket), self.access).map(drop)
    }

    /// Checks the permission once more before a response is returned.
    pub(crate) fn release(
        self,
        control: &Control,
        answer: Result<HttpResponse, ApiError>,
    ) -> Result<HttpResponse, ApiError> {
        if matches!(self.access, Access::Write) {
            // DeleteBucket closes the bucket and then searches for items. It finds this write only if the bucket is
            // still open.
            let is_open =
                control.snapshot().bucket(self.bucket).is_some_and(|bucket| bucket.closed.is_none());
            return if is_open { answer } else { answer.and(Err(ApiError::BucketClosedMeanwhile)) };
        }
        self.check(control)?;
        let response = answer?;
        if response.status() != StatusCode::NOT_MODIFIED {
            check_serving(control)?;
        }
        if response.body().size() != BodySize::Stream {
            return Ok(response);
        }
        Ok(response
            .map_body(|_, body| BoxBody::new(Revocable { body, grant: self, control: control.clone() })))
    }
}

/// The key with this id, unless it has expired.
pub(crate) fn live_key(control: &ControlSnapshot, id: KeyId, now: WallMs) -> Option<&AccessKey> {
    control.key_by_id(id).filter(|key| !key.is_expired(now.0))
}

/// A node that is cut off from the control plane serves no request: a key may have been deleted.
pub(crate) fn check_serving(control: &Control) -> Result<(), ApiError> {
    if control.serves() { Ok(()) } else { Err(ApiError::CutOff) }
}

fn authorise(key: &AccessKey, bucket: Option<&Bucket>, needed: Access) -> Result<BucketId, ApiError> {
    let Some(bucket) = bucket else {
        // The right to create buckets includes knowing which names are free.
        return Err(if key.may_create_buckets {
            ApiError::NoSuchBucket
        } else {
            ApiError::Forbidden { needed }
        });
    };
    let permissions = key.permissions(bucket.id);
    match needed {
        Access::Read if permissions.read => Ok(bucket.id),
        Access::Write if permissions.write && bucket.closed.is_none() => Ok(bucket.id),
        Access::Write if permissions.write => Err(ApiError::BucketClosing),
        Access::Read | Access::Write => Err(ApiError::Forbidden { needed }),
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
        // Checked after the page was read, so that it holds nothing that was written after a revocation.
        match check_serving(&self.control).and_then(|()| self.grant.check(&self.control)) {
            Ok(()) => page,
            Err(error) => Poll::Ready(Some(Err(error.into()))),
        }
    }
}
