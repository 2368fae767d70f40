//! An in-memory block device, which computes the blocks that survive a power cut.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::io::Errno;
use std::sync::Arc;

const BLOCK_BYTES: usize = 4096;

/// A sector is written as a whole or not at all.
const SECTOR_BYTES: usize = 512;

/// The chance of each cached sector to survive a cut. The seed of the cut selects one.
const SURVIVAL: [f64; 4] = [0.0, 0.5, 0.95, 1.0];

type Block = Arc<[u8; BLOCK_BYTES]>;

pub(super) struct Device {
    /// What a read returns.
    blocks: Vec<Block>,
    /// The writes since the last flush, oldest first.
    cache: Vec<CachedWrite>,
    /// The next write that contains this text fails.
    pub(super) failing_text: Option<String>,
    pub(super) ignores_flushes: bool,
}

struct CachedWrite {
    block: usize,
    before: Block,
    after: Block,
}

impl Device {
    pub(super) fn new(bytes: usize) -> Device {
        let zeros = Arc::new([0; BLOCK_BYTES]);
        Device::of(vec![zeros; bytes / BLOCK_BYTES])
    }

    pub(super) fn bytes(&self) -> usize {
        self.blocks.len() * BLOCK_BYTES
    }

    pub(super) fn read(&self, mut offset: usize, length: usize) -> Vec<u8> {
        let mut data = Vec::with_capacity(length);
        let end = self.bytes().min(offset + length);
        while offset < end {
            let rest = &self.blocks[offset / BLOCK_BYTES][offset % BLOCK_BYTES..];
            data.extend_from_slice(&rest[..rest.len().min(end - offset)]);
            offset += rest.len();
        }
        data
    }

    pub(super) fn write(&mut self, mut offset: usize, mut data: &[u8]) -> Result<(), Errno> {
        if self
            .failing_text
            .take_if(|text| memchr::memmem::find(data, text.as_bytes()).is_some())
            .is_some()
        {
            return Err(Errno::IO);
        }
        while !data.is_empty() {
            let block = offset / BLOCK_BYTES;
            let start = offset % BLOCK_BYTES;
            let (part, rest) = data.split_at(data.len().min(BLOCK_BYTES - start));
            let current = self.blocks.get_mut(block).ok_or(Errno::NOSPC)?;
            // The zeros of a new journal change nothing, and take no memory.
            if !current[start..].starts_with(part) {
                let before = Arc::clone(current);
                Arc::make_mut(current)[start..][..part.len()].copy_from_slice(part);
                self.cache.push(CachedWrite {
                    block,
                    before,
                    after: Arc::clone(current),
                });
            }
            offset += part.len();
            data = rest;
        }
        Ok(())
    }

    pub(super) fn flush(&mut self) {
        if !self.ignores_flushes {
            self.cache.clear();
        }
    }

    /// The device after a power cut. Each sector has its flushed content, or that of any later
    /// write.
    pub(super) fn after_cut(&self, seed: u64) -> Device {
        let mut rng = StdRng::seed_from_u64(seed);
        let survival = SURVIVAL[seed as usize % SURVIVAL.len()];
        let mut blocks = self.blocks.clone();
        for write in self.cache.iter().rev() {
            blocks[write.block] = Arc::clone(&write.before);
        }
        for write in &self.cache {
            let sectors = Arc::make_mut(&mut blocks[write.block]).chunks_mut(SECTOR_BYTES);
            let kept = sectors
                .zip(write.after.chunks(SECTOR_BYTES))
                .filter(|_| rng.random_bool(survival));
            kept.for_each(|(sector, written)| sector.copy_from_slice(written));
        }
        Device::of(blocks)
    }

    fn of(blocks: Vec<Block>) -> Device {
        Device {
            blocks,
            cache: Vec::new(),
            failing_text: None,
            ignores_flushes: false,
        }
    }
}

#[test]
fn a_cut_keeps_what_was_flushed_and_any_sectors_of_later_writes() {
    const BYTES: usize = 16 * BLOCK_BYTES;
    let mut device = Device::new(BYTES);
    device.write(0, &[1; BYTES]).unwrap();
    device.flush();
    device.write(0, &[2; BYTES]).unwrap();
    device.write(0, &[3; BYTES]).unwrap();
    let sectors_after = |seed| {
        let data = device.after_cut(seed).read(0, BYTES);
        data.chunks(SECTOR_BYTES)
            .map(<[u8]>::to_vec)
            .collect::<std::collections::BTreeSet<_>>()
    };
    for (seed, bytes) in [(0, 1..=1), (1, 1..=3), (3, 3..=3)] {
        assert_eq!(
            sectors_after(seed),
            bytes.map(|byte| vec![byte; SECTOR_BYTES]).collect()
        );
    }
}
