//! Keeps a restore from rolling back the key rings of end-to-end encryption.
//!
//! A key ring only grows, so the current ring can read all values in the backups. An older ring
//! would lack the newer keys, and would readmit removed members and replaced recovery codes.
//! `client/encryption.md` describes the items of a ring.

use super::live::Usage;
use super::{Part, PartitionFilter, Restore};
use crate::cluster::Cluster;
use crate::cluster::request::Keys;
use crate::error::BackupError;
use crate::record::Record;
use troupe_base::ids::{BucketId, PartitionKey, SortKey};

/// The end of the key of a partition that contains a key ring.
const PARTITION_SUFFIX: &str = "~keys";

/// The sort key of the ring itself. The partition's other items are copies for members.
const RING_SORT_KEY: &str = "ring";

/// The first byte of an encrypted value.
const ENCRYPTION_MARK: u8 = 0xf5;

pub(super) const RINGS_KEPT: &str = "The key rings of encrypted data stay as they are, because they can read the older \
    values too. To restore a damaged ring, name its partition with --partition.";

/// Finds out which of the restored partitions currently contain a key ring.
pub(super) struct KeyRings<'a> {
    cluster: Cluster<'a>,
    /// The bucket whose rings are kept, or `None` if rings are restored like other items.
    bucket: Option<BucketId>,
    /// The partition that was last checked, and whether it has a ring.
    last: Option<(PartitionKey, bool)>,
    /// Whether any partition was found to have a ring.
    pub(super) has_kept_any: bool,
}

impl<'a> Restore<'a> {
    /// Returns the rings that a pass over `part` keeps: those of a bucket in use, unless the
    /// operator has named a single partition.
    pub(super) fn kept_rings(&self, part: &Part, bucket: BucketId) -> KeyRings<'a> {
        let is_named = matches!(
            self.options.partitions,
            PartitionFilter::One(_) | PartitionFilter::Items(..)
        );
        KeyRings {
            cluster: self.cluster,
            bucket: (part.usage == Usage::Live && !is_named).then_some(bucket),
            last: None,
            has_kept_any: false,
        }
    }
}

impl KeyRings<'_> {
    /// Returns whether the restore must leave `partition` alone. The records of one partition must
    /// be consecutive, so that a ring that the restore has just written does not count.
    pub(super) async fn keeps(&mut self, partition: &PartitionKey) -> Result<bool, BackupError> {
        let Some(bucket) = self
            .bucket
            .filter(|_| partition.as_str().ends_with(PARTITION_SUFFIX))
        else {
            return Ok(false);
        };
        if let Some((_, has_ring)) = self.last.as_ref().filter(|(last, _)| last == partition) {
            return Ok(*has_ring);
        }

        let mut has_ring = false;
        let ring = SortKey::new(RING_SORT_KEY).expect("the key is short");
        let check = async |record: Record, _| {
            let mut values = record.values.iter().flatten();
            has_ring = values.any(|value| value.bytes.first() == Some(&ENCRYPTION_MARK));
            Ok(())
        };
        let reads = [(partition.clone(), Keys::Logged(vec![ring]))];
        self.cluster.read(bucket, &reads, check).await?;

        self.last = Some((partition.clone(), has_ring));
        self.has_kept_any |= has_ring;
        Ok(has_ring)
    }
}
