//! Newtypes for identifiers and keys. Values are validated once, when they enter the node, and are
//! trusted after that.

use crate::limits::{PARTITION_KEY_BYTES_MAX, SHARD_COUNT, SORT_KEY_BYTES_MAX};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};
use std::fmt;
use std::sync::Arc;

/// Identifies a shard: one of the [`SHARD_COUNT`] ranges of the hash ring.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize)]
pub struct ShardIndex(u16);

impl ShardIndex {
    /// The shard at index zero.
    pub const FIRST: ShardIndex = ShardIndex(0);

    /// Returns the shard at `index`, or `None` if `index` is not below `SHARD_COUNT`.
    pub fn new(index: usize) -> Option<ShardIndex> {
        u16::try_from(index)
            .ok()
            .filter(|_| index < SHARD_COUNT)
            .map(ShardIndex)
    }

    /// Returns all shards in ascending order.
    pub fn all() -> impl Iterator<Item = ShardIndex> {
        (0..SHARD_COUNT).filter_map(ShardIndex::new)
    }

    /// Returns the shard's number, in `0..SHARD_COUNT`.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// Rejects an index that is out of range, so that no message can name a shard that does not exist.
impl<'de> Deserialize<'de> for ShardIndex {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<ShardIndex, D::Error> {
        let index = u16::deserialize(deserializer)?;
        ShardIndex::new(index.into()).ok_or_else(|| serde::de::Error::custom("no such shard"))
    }
}

impl fmt::Display for ShardIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies the writer of one shard on one node during one epoch. Each write is identified by a
/// *dot*: a writer id and a time issued by that writer.
///
/// A writer id is random, and is never reused after the node may have lost data.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct WriterId(pub u64);

impl WriterId {
    /// The writer id used for the conditional writes of a replicated shard.
    ///
    /// This id belongs to no node and is never retired, because Paxos orders its dots (write
    /// identifiers). All shards use the same id, so its dots are unique only within a shard.
    pub const REGISTER: WriterId = WriterId(u64::from_be_bytes(*b"register"));
}

/// A bucket's id: 32 random bytes. Bucket names are aliases for this id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BucketId(pub [u8; 32]);

/// A node's identity: its Ed25519 public key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub [u8; 32]);

/// A cluster's id: 32 random bytes, generated when the cluster's first layout is created.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub [u8; 32]);

macro_rules! hex_identity {
    ($name:ident) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&hex::encode(self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self)
            }
        }

        impl std::str::FromStr for $name {
            type Err = hex::FromHexError;

            /// Parses an id from 64 hex digits.
            fn from_str(digits: &str) -> Result<$name, hex::FromHexError> {
                let mut bytes = [0; 32];
                hex::decode_to_slice(digits, &mut bytes)?;
                Ok($name(bytes))
            }
        }
    };
}
hex_identity!(BucketId);
hex_identity!(NodeId);
hex_identity!(ClusterId);

/// Why a key sent by a client is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The key is empty. The field names the kind of key.
    #[error("a {0} may not be empty")]
    Empty(&'static str),
    /// The key has more bytes than the limit.
    #[error("a {what} may have at most {bytes_max} bytes")]
    TooLong {
        /// The kind of key: "partition key" or "sort key".
        what: &'static str,
        /// The maximum length for this kind of key, in bytes.
        bytes_max: usize,
    },
}

macro_rules! key {
    ($(#[$doc:meta])* $name:ident, $what:literal, $bytes_max:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub struct $name(Arc<str>);

        impl $name {
            /// Creates a key, after checking that `key` is neither empty nor longer than the limit.
            ///
            /// # Errors
            /// [`KeyError`] names the violated limit.
            pub fn new(key: &str) -> Result<$name, KeyError> {
                if key.is_empty() {
                    return Err(KeyError::Empty($what));
                }
                if key.len() > $bytes_max {
                    return Err(KeyError::TooLong { what: $what, bytes_max: $bytes_max });
                }
                Ok($name(key.into()))
            }

            /// Returns the key as a string. Keys are ordered bytewise.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                self.as_str().serialize(serializer)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<$name, D::Error> {
                $name::new(<&str>::deserialize(deserializer)?).map_err(serde::de::Error::custom)
            }
        }
    };
}
key!(
    /// The first key of an item, which identifies a partition within a bucket.
    PartitionKey,
    "partition key",
    PARTITION_KEY_BYTES_MAX
);
key!(
    /// The second key of an item, which identifies the item within its partition.
    SortKey,
    "sort key",
    SORT_KEY_BYTES_MAX
);

/// The position of a partition on the hash ring: the first 16 bytes of SHA-256 over bucket id and
/// partition key.
///
/// Two partitions share a position only if SHA-256 truncated to 128 bits collides, which takes a
/// client about 2^64 work.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct PartitionHash(pub [u8; 16]);

impl PartitionHash {
    /// Hashes a bucket id and a partition key.
    pub fn of(bucket: BucketId, partition_key: &PartitionKey) -> PartitionHash {
        PartitionHash::of_hashed(
            Sha256::new()
                .chain_update(bucket.0)
                .chain_update(partition_key.as_str()),
        )
    }

    /// Hashes a bucket id and a partition key that are already concatenated.
    pub fn of_bytes(bucket_and_key: &[u8]) -> PartitionHash {
        PartitionHash::of_hashed(Sha256::new().chain_update(bucket_and_key))
    }

    fn of_hashed(hasher: Sha256) -> PartitionHash {
        let digest = hasher.finalize();
        let mut place = [0; 16];
        place.copy_from_slice(&digest[..16]);
        PartitionHash(place)
    }

    /// Returns the shard that contains this hash. The shard number is the top ten bits of the hash.
    pub fn shard(self) -> ShardIndex {
        ShardIndex(u16::from_be_bytes([self.0[0], self.0[1]]) >> 6)
    }
}

/// A partition's bucket, key and hash.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Partition {
    /// The bucket.
    pub bucket: BucketId,
    /// The partition key.
    pub key: PartitionKey,
    /// The hash of the bucket id and the partition key: see [`PartitionHash::of`].
    pub hash: PartitionHash,
}

impl Partition {
    /// Creates the partition `key` of `bucket`, and computes its hash.
    pub fn new(bucket: BucketId, key: PartitionKey) -> Partition {
        let hash = PartitionHash::of(bucket, &key);
        Partition { bucket, key, hash }
    }

    /// Returns the shard that contains this partition.
    pub fn shard(&self) -> ShardIndex {
        self.hash.shard()
    }
}

/// The full key of an item within a node: its partition's hash and its sort key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ItemKey {
    /// The hash of the item's partition.
    pub partition: PartitionHash,
    /// The item's key within the partition.
    pub sort_key: SortKey,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::de::value::{Error, U16Deserializer};

    #[test]
    fn keys_are_bounded_by_bytes_not_characters() {
        assert_eq!(PartitionKey::new(""), Err(KeyError::Empty("partition key")));
        assert!(SortKey::new(&"é".repeat(512)).is_ok());
        assert_eq!(
            SortKey::new(&"é".repeat(513)),
            Err(KeyError::TooLong {
                what: "sort key",
                bytes_max: SORT_KEY_BYTES_MAX
            })
        );
    }

    #[test]
    fn the_shard_is_the_top_ten_bits_so_a_shard_is_one_range_of_the_ring() {
        let mut first = [0; 16];
        first[0] = 0xff;
        first[1] = 0xc0;
        assert_eq!(PartitionHash(first).shard().index(), SHARD_COUNT - 1);
        first[1] = 0xbf;
        assert_eq!(PartitionHash(first).shard().index(), SHARD_COUNT - 2);
    }

    #[test]
    fn a_shard_that_does_not_exist_cannot_be_deserialised() {
        let read = |index| ShardIndex::deserialize(U16Deserializer::<Error>::new(index)).ok();
        assert_eq!([read(1023), read(1024)], [ShardIndex::new(1023), None]);
    }

    #[test]
    fn the_hash_of_a_partition_never_changes() {
        let hash = PartitionHash::of(BucketId([7; 32]), &PartitionKey::new("mail/inbox").unwrap());
        assert_eq!(hex::encode(hash.0), "79f0b921e715cdb18c097e3e1a4b9e16");
    }
}
