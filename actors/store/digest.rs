//! Digests, with which two replicas compare their contents without sending them.
//!
//! ```text
//! item       first 8 bytes of SHA-256(domain ‖ partition hash ‖ state hash u64 BE ‖ sort key); 0 without a live dot
//! partition  XOR of its item digests, stored in the partition's row
//! segment    XOR of its partition digests, stored in the store's summary
//! shard      XOR of its segment digests
//! ```
//!
//! The hash is not keyed with a cluster secret. Each node generates a secret before it meets its
//! peers and replaces it later, which would invalidate every stored digest. An attacker gains
//! little from an unkeyed hash: clients do not choose their dots, and at worst a collision hides an
//! existing difference between two replicas.

use sha2::{Digest, Sha256};
use troupe_base::ids::PartitionHash;
use troupe_causality::Item;

/// The domain separator that is hashed first in every item digest.
const DOMAIN: &[u8] = b"troupe item/1";

/// Returns an item's contribution to its partition's digest. An item with neither values nor
/// tombstones contributes 0, like an item that has no row.
pub fn item_digest(partition: PartitionHash, sort_key: &str, item: &Item<'_>) -> u64 {
    let state_hash = item.written_hash();
    if state_hash == 0 {
        return 0;
    }
    let mut hasher = Sha256::new();
    hasher.update(DOMAIN);
    hasher.update(partition.0);
    hasher.update(state_hash.to_be_bytes());
    hasher.update(sort_key.as_bytes());
    let [a, b, c, d, e, f, g, h, ..]: [u8; 32] = hasher.finalize().into();
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_base::ids::WriterId;
    use troupe_causality::{Context, Dot, Value};

    #[test]
    fn the_digest_of_an_item_never_changes() {
        let mut item = Item::empty();
        assert_eq!(item_digest(PartitionHash([7; 16]), "s", &item), 0);
        item.write(
            Dot {
                writer: WriterId(1),
                time: 2,
            },
            &Context::empty(),
            Value::Bytes(b"v".into()),
        );
        let digest = item_digest(PartitionHash([7; 16]), "s", &item);
        assert_eq!(digest, 0x12d4_b2c7_c975_93b0);
        assert_ne!(digest, item_digest(PartitionHash([7; 16]), "t", &item));
        assert_ne!(digest, item_digest(PartitionHash([8; 16]), "s", &item));
    }
}
