//! The keyspace `shards`, which stores each shard's metadata and its Paxos register for
//! transactions.
//!
//! ```text
//! shard u16 BE  →  postcard: epoch varint, writer ids [varint], watermark varint, clock [(writer id varint, time varint)],
//!                           state u8, collected_upto varint, ends [varint]
//!                  ‖ CRC32C of key and all before, u32 BE
//! ff ‖ shard u16 BE  →  the shard's encoded register ‖ CRC32C of the shard's number and the register, u32 BE
//! ```
//!
//! The metadata row has a checksum because disk damage could otherwise advance the shard clock, and
//! the replica would then treat writes that it has never seen as overwritten.

use crate::{Epoch, SequenceNumber, ShardMeta, ShardState};
use serde::{Deserialize, Serialize};
use troupe_base::ids::{ShardIndex, WriterId};
use troupe_causality::Context;

pub(crate) const NAME: &str = "shards";

/// The value that replaces a shard's metadata row to record that the shard has lost data. Like a
/// damaged row, this value cannot be decoded.
pub(crate) const UNKNOWN: &[u8] = &[];

/// Returns the key of a shard's metadata row: the shard's index in big-endian order.
pub(crate) fn key(shard: ShardIndex) -> [u8; 2] {
    // `ShardIndex` is below 1,024.
    [(shard.index() >> 8) as u8, shard.index() as u8]
}

/// The first byte of the key of a shard's Paxos register. It makes the register rows sort after the
/// metadata rows of all shards.
const REGISTER: u8 = 0xff;

/// Returns the key of the row that stores a shard's Paxos register.
pub(crate) fn register_key(shard: ShardIndex) -> [u8; 3] {
    let [high, low] = key(shard);
    [REGISTER, high, low]
}

/// Returns the shard that a metadata key or a register key belongs to, or `None` if the key is
/// malformed.
pub(crate) fn shard_of(key: &[u8]) -> Option<ShardIndex> {
    let key = key.strip_prefix(&[REGISTER]).unwrap_or(key);
    ShardIndex::new(u16::from_be_bytes(key.try_into().ok()?).into())
}

/// The fields of [`ShardMeta`] in their stored order.
#[derive(Serialize, Deserialize)]
struct ShardRow(
    Epoch,
    Vec<WriterId>,
    u64,
    Vec<(WriterId, u64)>,
    ShardState,
    SequenceNumber,
    Vec<u64>,
);

/// Encodes a shard's metadata as a row value, and appends a checksum.
pub(crate) fn encode(shard: ShardIndex, meta: &ShardMeta) -> Vec<u8> {
    let ShardMeta {
        epoch,
        writers,
        ends,
        watermark,
        clock,
        state,
        collected_upto,
    } = meta;
    let row = ShardRow(
        *epoch,
        writers.clone(),
        *watermark,
        clock.pairs().to_vec(),
        *state,
        *collected_upto,
        ends.clone(),
    );
    let mut bytes = postcard::to_vec(&row)
        .expect("a vector takes every byte, and a shard's row is numbers and lists of numbers");
    bytes.extend(checksum(shard, &bytes).to_be_bytes());
    bytes
}

fn checksum(shard: ShardIndex, body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&key(shard)), body)
}

/// Decodes a shard's metadata from a row that [`encode`] produced. Returns `None` if the row is
/// malformed or fails its checksum.
pub(crate) fn decode(shard: ShardIndex, row: &[u8]) -> Option<ShardMeta> {
    let (body, sum) = row.split_last_chunk()?;
    if u32::from_be_bytes(*sum) != checksum(shard, body) {
        return None;
    }
    let (ShardRow(epoch, writers, watermark, clock, state, collected_upto, ends), rest) =
        postcard::take_from_bytes(body).ok()?;
    let clock = Context::from_ascending(clock).filter(|_| rest.is_empty())?;
    Some(ShardMeta {
        epoch,
        writers,
        ends,
        watermark,
        clock,
        state,
        collected_upto,
    })
}

/// Appends a shard's encoded Paxos register and a checksum to `row`.
pub(crate) fn encode_register(shard: ShardIndex, register: &[u8], row: &mut Vec<u8>) {
    row.extend_from_slice(register);
    row.extend(checksum(shard, register).to_be_bytes());
}

/// Returns the encoded Paxos register in a row that [`encode_register`] produced, or `None` if the
/// row fails its checksum.
pub(crate) fn decode_register(shard: ShardIndex, row: &[u8]) -> Option<&[u8]> {
    let (register, sum) = row.split_last_chunk()?;
    (u32::from_be_bytes(*sum) == checksum(shard, register)).then_some(register)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_bytes_of_a_row_never_change() {
        assert_eq!(key(ShardIndex::new(0x0102).unwrap()), [1, 2]);
        let clock =
            Context::from_ascending(vec![(WriterId(1), 2), (WriterId(300), u64::MAX)]).unwrap();
        let writers = vec![WriterId(300), WriterId(1)];
        let state = ShardState::Receiving;
        let collected_upto = SequenceNumber(300);
        let meta = ShardMeta {
            epoch: Epoch(5),
            writers,
            ends: vec![7],
            watermark: 128,
            clock,
            state,
            collected_upto,
        };
        let shard = ShardIndex::new(0x0102).unwrap();
        let row = encode(shard, &meta);
        assert_eq!(
            hex::encode(&row),
            "0502ac02018001020102ac02ffffffffffffffffff0101ac0201079cee86b5"
        );
        for at in 0..row.len() {
            let mut damaged = row.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(shard, &damaged), None, "byte {at}");
        }
        assert_eq!(decode(shard, UNKNOWN), None);
        assert_eq!(
            decode(ShardIndex::new(0x0103).unwrap(), &row),
            None,
            "it is another shard's"
        );
    }

    #[test]
    fn rows_are_ordered_by_shard() {
        let registers = ShardIndex::all().map(|shard| register_key(shard).to_vec());
        assert!(
            ShardIndex::all()
                .map(|shard| key(shard).to_vec())
                .chain(registers)
                .is_sorted_by(|a, b| a < b)
        );
    }

    #[test]
    fn a_register_belongs_to_its_shard_and_damage_is_noticed() {
        let shard = ShardIndex::new(0x0102).unwrap();
        let mut row = Vec::new();
        assert_eq!(register_key(shard), [0xff, 1, 2]);
        assert_eq!(shard_of(&register_key(shard)), Some(shard));
        encode_register(shard, b"register", &mut row);
        assert_eq!(decode_register(shard, &row), Some(&b"register"[..]));
        assert_eq!(
            decode_register(ShardIndex::new(0x0103).unwrap(), &row),
            None
        );
        row[0] ^= 1;
        assert_eq!(decode_register(shard, &row), None);
    }

    proptest! {
        #[test]
        fn a_row_is_read_as_it_was_written(
            epoch: u64, writers: Vec<u64>, watermark: u64, clock: std::collections::BTreeMap<u64, u64>, state in 0..5u8,
            collected_upto: u64, ends: Vec<u64>,
        ) {
            let writers = writers.into_iter().map(WriterId).collect();
            let clock = clock.into_iter().map(|(writer, time)| (WriterId(writer), time)).collect();
            let clock = Context::from_ascending(clock).unwrap();
            let states = [
                ShardState::Live,
                ShardState::Receiving,
                ShardState::Dropping,
                ShardState::Recovering,
                ShardState::Clockless,
            ];
            let state = states[usize::from(state)];
            let collected_upto = SequenceNumber(collected_upto);
            let meta = ShardMeta { epoch: Epoch(epoch), writers, ends, watermark, clock, state, collected_upto };
            let shard = ShardIndex::new(7).unwrap();
            prop_assert_eq!(decode(shard, &encode(shard, &meta)), Some(meta));
        }
    }
}
