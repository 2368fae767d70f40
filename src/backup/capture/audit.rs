//! Checks the objects on which new backups build, so that one damaged object does not spoil all
//! later backups. The checks need no private key. S3 providers charge for downloads, so the amount
//! that is read is bounded.
//!
//! | objects | checked by | repaired by |
//! |---|---|---|
//! | chunks, with their bases and fingerprints | each scan that reuses them, with a [`ChunkAudit`] | the same scan, which uploads the chunk again |
//! | change objects and the catalog | [`verify_periodically`], beside a continuous backup | the next run, which scans all buckets |

use crate::error::BackupError;
use crate::limits::{
    AUDIT_BYTES_PER_SECOND, AUDIT_DAYS, AUDIT_SCAN_BYTES, DOWNLOADS_MAX, HEARTBEAT, LOOKUPS_MAX,
    SCAN_LOOKUPS_MAX, VERIFICATION_INTERVAL,
};
use crate::repository::Repository;
use crate::repository::names::{Manifest, Name, ObjectId};
use futures_util::{StreamExt, TryStreamExt, stream};
use rand::seq::SliceRandom;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

/// Decides whether a scan may reuse the chunks that the repository already has.
///
/// Reads every chunk until `AUDIT_SCAN_BYTES` have been read. After that, reads each chunk on one
/// day in `AUDIT_DAYS`, and on the other days checks only that it exists.
pub(super) struct ChunkAudit<'a> {
    repository: &'a Repository,
    bytes_read: Cell<u64>,
    lookups: Semaphore,
    downloads: Semaphore,
    /// The chunks that were found damaged, so that the scan does not reuse them later.
    damaged: RefCell<BTreeSet<ObjectId>>,
}

impl<'a> ChunkAudit<'a> {
    pub(super) fn new(repository: &'a Repository) -> ChunkAudit<'a> {
        ChunkAudit {
            repository,
            bytes_read: Cell::new(0),
            lookups: Semaphore::new(SCAN_LOOKUPS_MAX),
            downloads: Semaphore::new(DOWNLOADS_MAX),
            damaged: RefCell::default(),
        }
    }

    /// Returns whether the chunk `id` exists, and is not known to be damaged. `day` is the UTC day
    /// of the scan.
    pub(super) async fn is_reusable(&self, id: ObjectId, day: u64) -> Result<bool, BackupError> {
        let name = Name::Items(id);
        if self.damaged.borrow().contains(&id) || !self.limited(self.repository.has(name)).await? {
            return Ok(false);
        }

        let is_due = || {
            id.residue(AUDIT_DAYS) == day % AUDIT_DAYS || self.bytes_read.get() < AUDIT_SCAN_BYTES
        };
        let _permit = if is_due() {
            self.downloads.acquire().await.ok()
        } else {
            None
        };
        if !is_due() {
            return Ok(true);
        }
        match self.repository.check_intact(name).await {
            Ok(bytes) => {
                self.bytes_read.update(|read| read + bytes);
                Ok(true)
            }
            Err(error) if error.object().is_some() => {
                log::warn!(
                    "the backup's object {name} is damaged, and is uploaded again if the cluster still has its items"
                );
                self.damaged.borrow_mut().insert(id);
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Runs a small request to the repository, of which a scan has a bounded number in flight.
    pub(super) async fn limited<T>(&self, request: impl Future<Output = T>) -> T {
        let _permit = self.lookups.acquire().await;
        request.await
    }

    /// Returns whether all of `ids` are [reusable](Self::is_reusable).
    pub(super) async fn are_reusable(
        &self,
        ids: &[ObjectId],
        day: u64,
    ) -> Result<bool, BackupError> {
        let checks = stream::iter(ids).map(|id| self.is_reusable(*id, day));
        let checks = checks.buffer_unordered(LOOKUPS_MAX);
        checks.try_all(std::future::ready).await
    }
}

/// Periodically checks that every object of the `newest` backup still exists in the repository, and
/// reads some of its objects other than chunks, at `AUDIT_BYTES_PER_SECOND` on average.
///
/// Runs until an object is missing or damaged or the repository fails, and returns that error,
/// which ends the run. The next run does not resume from such a backup, but rescans all buckets.
pub(super) async fn verify_periodically(
    repository: &Repository,
    newest: &Cell<Option<Manifest>>,
) -> Result<Infallible, BackupError> {
    // The time at which the bytes that were read so far are within the rate.
    let mut paid_at = Instant::now();
    loop {
        sleep(HEARTBEAT).await;
        let Some(manifest) = newest.get() else {
            continue;
        };
        match verify(repository, manifest, &mut paid_at).await {
            Ok(objects) => sleep(VERIFICATION_INTERVAL.mul_f64(objects as f64)).await,
            Err(error) if repository.has(Name::Manifest(manifest)).await? => return Err(error),
            // The backup has been pruned in the meantime.
            Err(_) => {}
        }
    }
}

/// Looks up the objects of the backup `manifest`, and returns their number. Reads randomly chosen
/// change objects and the catalog, and advances `paid_at` for each byte, until it passes the present.
async fn verify(
    repository: &Repository,
    manifest: Manifest,
    paid_at: &mut Instant,
) -> Result<usize, BackupError> {
    let mut names = repository.needed(manifest).await?;
    repository.check_present(names.iter().copied()).await?;
    let objects = names.len();

    names.retain(|name| !matches!(name, Name::Items(_)));
    names.shuffle(&mut rand::rng());
    let now = Instant::now();
    while *paid_at < now
        && let Some(name) = names.pop()
    {
        let bytes = repository.check_intact(name).await?;
        *paid_at += Duration::from_millis(bytes * 1000 / AUDIT_BYTES_PER_SECOND);
    }
    // An idle period does not entitle a later pass to read more.
    *paid_at = now.max(*paid_at);
    Ok(objects)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::repository_of_two_backups;
    use crate::{Meter, Retention};
    use std::pin::pin;
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn the_audit_passes_over_a_pruned_backup_and_goes_on_with_the_next() {
        let repository = repository_of_two_backups().await;
        let manifests: Vec<Manifest> = repository.manifests().try_collect().await.unwrap();
        let [newer, older]: [Manifest; 2] = manifests.try_into().unwrap();
        let newest = Cell::new(Some(older));
        let mut verify_periodically = pin!(verify_periodically(&repository, &newest));

        let retention = Retention {
            keep: Duration::ZERO,
            thin: None,
        };
        let pruned = crate::prune(&repository, retention, false, &Meter::default()).await;
        assert_eq!(pruned.unwrap().deleted_backups, 1);
        let ended = timeout(2 * HEARTBEAT, &mut verify_periodically).await;
        assert!(ended.is_err(), "{ended:?}");

        newest.set(Some(newer));
        let lost = Name::Catalog(newer.run, newer.contents);
        repository.delete(&[lost]).await.unwrap();
        let ended = timeout(2 * HEARTBEAT, verify_periodically).await.unwrap();
        assert!(matches!(ended, Err(BackupError::Missing(_))), "{ended:?}");
    }
}
