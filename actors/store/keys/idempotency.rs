//! The layout of idempotency records, and of the time ranges of idempotency keys whose records were
//! purged.
//!
//! ```text
//! shard u16 BE ‖ the id's time u64 BE ‖ its hash[16]  →  response ‖ CRC32C of key and response, u32 BE
//! ff ‖ shard u16 BE                                   →  postcard: [(first ms, last ms)] ‖ CRC32C, likewise
//! ```

use super::shards;
use troupe_base::ids::ShardIndex;

pub(crate) const NAME: &str = "idempotency";

/// Returns the row key of an idempotency record.
pub(crate) fn key(shard: ShardIndex, time_ms: u64, hash: &[u8; 16]) -> Vec<u8> {
    [&shards::key(shard)[..], &time_ms.to_be_bytes(), hash].concat()
}

/// Returns the timestamp and the hash in the row key of an idempotency record, or `None` if the key
/// is malformed.
pub(crate) fn split_key(key: &[u8]) -> Option<(u64, [u8; 16])> {
    let (time_ms, hash) = key.get(2..)?.split_first_chunk()?;
    Some((u64::from_be_bytes(*time_ms), hash.try_into().ok()?))
}

/// Returns the key of the row with the time ranges of a shard's purged idempotency keys. These rows
/// sort after all idempotency records.
pub(crate) fn forgotten_key(shard: ShardIndex) -> [u8; 3] {
    let [high, low] = shards::key(shard);
    [0xff, high, low]
}

/// Encodes a row of the `idempotency` keyspace: `content`, followed by a checksum of `key` and
/// `content`.
pub(crate) fn encode(key: &[u8], content: &[u8]) -> Vec<u8> {
    [content, &checksum(key, content)].concat()
}

/// Verifies the checksum of a row of the `idempotency` keyspace, and returns the row's content.
/// Returns `None` if the row is damaged.
pub(crate) fn decode<'r>(key: &[u8], row: &'r [u8]) -> Option<&'r [u8]> {
    let (content, sum) = row.split_last_chunk()?;
    (*sum == checksum(key, content)).then_some(content)
}

fn checksum(key: &[u8], content: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(key), content).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_a_row_never_change() {
        let shard = ShardIndex::new(0x0102).unwrap();
        let raw = key(shard, 300, &[7; 16]);
        assert_eq!(
            hex::encode(&raw),
            format!("0102000000000000012c{}", "07".repeat(16))
        );
        assert_eq!(split_key(&raw), Some((300, [7; 16])));
        assert_eq!(forgotten_key(shard), [0xff, 1, 2]);
        let row = encode(b"1234", b"56789");
        assert_eq!(hex::encode(&row), "3536373839e3069283");
        assert_eq!(
            (decode(b"1234", &row), decode(b"1235", &row)),
            (Some(&b"56789"[..]), None)
        );
    }
}
