//! Deletes all partitions under a prefix, for example the data of one user account.

use crate::batch::{BatchDelete, BatchRead, parse_deleted};
use crate::bucket::Bucket;
use crate::call::Call;
use crate::delegation::checked_prefix;
use crate::error::{Error, InvalidArgument};
use crate::future::CallFuture;
use crate::limits::{DELETION_DELAY, DELETION_PARTITIONS_MAX, DELETION_PASSES_MAX};
use crate::range::KeyRange;
use crate::retry::Safety;
use futures_util::TryStreamExt;

impl Bucket {
    /// Deletes all partitions whose keys begin with `prefix`, and returns the number of deleted
    /// items.
    ///
    /// The prefix must end with a [separator](crate::Scope::Prefix), such as `/`. The call needs
    /// permission to read and write all partitions under the prefix.
    ///
    /// First [revoke](Self::revoke) the credentials that can write to the partitions. To catch
    /// writes that are still in flight, the call makes another pass after
    /// [a delay](DELETION_DELAY), and returns only when such a pass finds nothing. A write that is
    /// stalled for longer than the delay can still be applied afterwards.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the prefix does not end with a separator, and
    /// [`Error::AccessDenied`] if the credentials may list only a part of the prefix. In both cases
    /// nothing is deleted.
    /// [`Error::StillWritten`] if other clients keep writing under the prefix. After this or any
    /// other error, some partitions may already be deleted. Call the method again to delete the
    /// rest.
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// bucket.revoke("u/bob/").await?;
    /// println!("{} items deleted", bucket.delete_partitions("u/bob/").await?);
    /// # Ok(())
    /// # }
    /// ```
    pub fn delete_partitions(&self, prefix: impl AsRef<str>) -> CallFuture<u64> {
        let bucket = self.clone();
        let prefix = prefix.as_ref().to_owned();
        CallFuture::new(async move {
            bucket.check_deletion_prefix(&prefix).await?;

            let mut deleted = bucket.delete_listed(&prefix).await?.unwrap_or(0);
            for _ in 1..DELETION_PASSES_MAX {
                tokio::time::sleep(DELETION_DELAY).await;
                match bucket.delete_listed(&prefix).await? {
                    Some(items) => deleted = deleted.saturating_add(items),
                    None => return Ok(deleted),
                }
            }
            Err(Error::StillWritten { prefix })
        })
    }

    /// Checks that [`delete_partitions`](Self::delete_partitions) accepts `prefix`, and that the
    /// credentials may list everything under it. Deletes nothing.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] and [`Error::AccessDenied`], as for `delete_partitions`.
    pub fn check_deletion_prefix(&self, prefix: impl AsRef<str>) -> CallFuture<()> {
        let bucket = self.clone();
        let prefix = prefix.as_ref().to_owned();
        CallFuture::new(async move {
            if prefix.is_empty() {
                return Err(InvalidArgument::EmptySetting { what: "prefix" }.into());
            }
            checked_prefix(&prefix)?;

            // A listing silently omits what the credentials do not cover. Only credentials for the
            // whole prefix may read both of these partitions.
            let probes = [prefix.clone(), format!("{prefix}0")]
                .map(|key| BatchRead::range(key, KeyRange::all().limit(0)));
            bucket.read_batch(&probes).await.map(drop)
        })
    }

    /// Deletes every partition that the index currently lists under `prefix`. Returns the number of
    /// deleted items, or `None` if the index lists no such partition.
    async fn delete_listed(&self, prefix: &str) -> Result<Option<u64>, Error> {
        let mut chunks = self
            .partitions()
            .receipts()
            .prefix(prefix)
            .map_ok(|partition| BatchDelete::all(partition.partition_key))
            .try_chunks(DELETION_PARTITIONS_MAX);

        let mut deleted: Option<u64> = None;
        while let Some(queries) = chunks.try_next().await.map_err(|error| error.1)? {
            let mut call = Call::delete_batch(&self.name, &queries)?;
            // Allow retries. Unlike in `delete_batch`, any items written between two attempts
            // should be deleted too.
            call.safety = Safety::CoveredWrite;
            let counts = self
                .client
                .write(&call, |answer| {
                    answer.json(|body| parse_deleted(body, queries.len()))
                })
                .await?;
            let before = deleted.unwrap_or(0);
            deleted = Some(counts.into_iter().fold(before, u64::saturating_add));
        }
        Ok(deleted)
    }
}
