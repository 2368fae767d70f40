//! `InsertItem` and `InsertBatch` with Troupe's extensions: the write returns its causality token
//! and ETag, and can have a condition or an expiry.
//!
//! A server without these extensions, such as Garage, ignores them and stores a plain write. Such a
//! server sends no ETags. So a client that has not yet seen an ETag reads the item before it
//! writes, and fails the write if the response has no ETag. The response to the write is checked
//! too.

use std::pin::Pin;
use std::task::{Context, Poll};

use crate::batch::{BatchInsert, check_count};
use crate::bucket::Bucket;
use crate::call::Call;
use crate::error::{Error, InvalidArgument, InvalidResponse};
use crate::expiry::{Expiry, expiry_methods};
use crate::future::{CallFuture, Deferred};
use crate::item::Written;
use crate::token::CausalityToken;

/// The future of a plain (non-transactional) write, created by
/// [`Partition::insert`](crate::Partition::insert). Set its options, then await it.
///
/// # Errors
/// [`Error::OutcomeUnknown`] if the response was lost and the [retry policy](crate::RetryPolicy)
/// does not allow retrying this write. A write whose future is dropped may also have been applied.
#[derive(Debug)]
#[must_use = "a write does nothing until it is awaited"]
pub struct Insert(Deferred<'static, InsertOptions, Result<Written, Error>>);

struct InsertOptions {
    bucket: Bucket,
    op: Result<BatchInsert, InvalidArgument>,
    token: Option<CausalityToken>,
    expiry: Option<Expiry>,
}

impl Insert {
    pub(crate) fn new(bucket: &Bucket, op: Result<BatchInsert, InvalidArgument>) -> Self {
        Self(Deferred::new(InsertOptions {
            bucket: bucket.clone(),
            op,
            token: None,
            expiry: None,
        }))
    }

    /// Sets the causality token, so that the write replaces the values that `token` covers.
    pub fn token(mut self, token: &CausalityToken) -> Self {
        self.0.options().token = Some(token.clone());
        self
    }

    expiry_methods!(0.options().expiry);
}

impl Future for Insert {
    type Output = Result<Written, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll(context, InsertOptions::send)
    }
}

impl InsertOptions {
    async fn send(self) -> Result<Written, Error> {
        let bucket = self.bucket;
        let op = BatchInsert {
            token: self.token,
            expiry: self.expiry,
            ..self.op?
        };
        // Send a batch of one write, because proxies retry a PUT whose response was lost, but not a
        // POST.
        Ok(bucket.write_batch(&[op]).await?.remove(0))
    }
}

impl Bucket {
    /// Writes several values like [`insert_batch`](Self::insert_batch), and returns the causality
    /// token and ETag of each write, in order.
    ///
    /// If any write has a condition, all writes must be in the same partition, each item may appear
    /// only once, and the batch may have at most 1,000 items. Such a batch is applied atomically
    /// and exactly once.
    ///
    /// # Errors
    /// [`Error::PreconditionFailed`], whose [`failed`](crate::RemoteError::failed) lists the items.
    /// [`Error::Unsupported`] if the server does not support conditional writes. Otherwise as
    /// [`insert_item`](Self::insert_item).
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// use k2v_client::BatchInsert;
    /// let seat = |seat| BatchInsert::new("seats", seat, "ann").if_absent();
    /// bucket.write_batch(&[seat("12a"), seat("12b")]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn write_batch(&self, ops: &[BatchInsert]) -> CallFuture<Vec<Written>> {
        let bucket = self.clone();
        let ops = ops.to_vec();
        CallFuture::new(async move {
            if ops.is_empty() {
                return Ok(Vec::new());
            }
            let call = Call::insert_batch(&bucket.name, &ops)?.asking_for_tokens();
            bucket.require_extensions(&ops).await?;
            let parse = |body: &[u8]| -> Result<_, InvalidResponse> {
                let written: Vec<Written> = serde_json::from_slice(body)?;
                check_count(ops.len(), written.len())?;
                Ok(written)
            };
            bucket
                .client
                .write(&call, |answer| answer.written(parse))
                .await
        })
    }

    /// Checks that the server supports conditions and expiry before `ops` are sent. Reads the first
    /// item to find out, unless the client has already seen an ETag. Fails with
    /// [`Error::Unsupported`] if the server lacks support.
    async fn require_extensions(&self, ops: &[BatchInsert]) -> Result<(), Error> {
        let Some(first) = ops.first() else {
            return Ok(());
        };
        match self
            .require_etags(&first.partition_key, &first.sort_key)
            .await
        {
            // A write-only key cannot do this read. It may still set an expiry, though no
            // condition, and the response to the write is checked anyway.
            Err(Error::AccessDenied(_)) if ops.iter().all(|op| op.condition.is_none()) => Ok(()),
            checked => checked,
        }
    }

    /// Checks that the server sends ETags, which shows that it has Troupe's extensions. Reads the
    /// given item unless the client has already seen an ETag, and fails with [`Error::Unsupported`]
    /// if the response has none.
    pub(crate) async fn require_etags(&self, pk: &str, sk: &str) -> Result<(), Error> {
        if self.client.has_seen_etag() {
            return Ok(());
        }
        match self.get(pk, sk).await {
            Ok(item) => item.etag().map(drop),
            // The body was too large, but the response headers arrived and were checked for an
            // ETag.
            Err(Error::ResponseTooLarge { .. }) if self.client.has_seen_etag() => Ok(()),
            Err(Error::ResponseTooLarge { .. }) => Err(Error::Unsupported),
            Err(error) => Err(error),
        }
    }
}
