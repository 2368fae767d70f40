//! What a key may do with a bucket: when a request comes, and again after everything that the request waits for.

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

/// The permission that a request was let in by.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Grant {
    /// The bucket that the request's name for it means.
    pub(crate) bucket: BucketId,
    /// The access key that was let in, and to whose account memory is charged.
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

    /// Whether it still stands in the newest snapshot. The error is the one that the same request would get now.
    pub(crate) fn check(&self, control: &Control) -> Result<(), ApiError> {
        let control = control.snapshot();
        let key = live_key(&control, self.key, wall_now()).ok_or(SigV4Error::AccessDenied)?;
        authorise(key, control.bucket(self.bucket), self.access).map(drop)
    }

    /// What the client gets of an answer that the request had to wait for.
    pub(crate) fn release(
        self,
        control: &Control,
        answer: Result<HttpResponse, ApiError>,
    ) -> Result<HttpResponse, ApiError> {
        if matches!(self.access, Access::Write) {
            // A deletion closes the bucket and then looks for items. It finds this write only if the bucket is still open.
            let is_open =
                control.snapshot().bucket(self.bucket).is_some_and(|bucket| bucket.closed.is_none());
            return if is_open { answer } else { answer.and(Err(ApiError::BucketClosedMeanwhile)) };
        }
        self.check(control)?;
        let response = answer?;
        if response.status() != StatusCode::NOT_MODIFIED {
            check_standing(control)?;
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

/// A node that does not know what the others know serves nobody: a key may have been deleted.
pub(crate) fn check_standing(control: &Control) -> Result<(), ApiError> {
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

/// A streamed answer that breaks off when its grant ends.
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
        match check_standing(&self.control).and_then(|()| self.grant.check(&self.control)) {
            Ok(()) => page,
            Err(error) => Poll::Ready(Some(Err(error.into()))),
        }
    }
}
