use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// A seeded generator that implements the trait of the `rand` version that `foca` uses.
#[derive(Debug)]
pub(super) struct SeededRng(StdRng);

impl SeededRng {
    pub(super) fn new(seed: u64) -> SeededRng {
        SeededRng(StdRng::seed_from_u64(seed))
    }
}

impl rand_core::RngCore for SeededRng {
    fn next_u32(&mut self) -> u32 {
        self.0.next_u32()
    }

    fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    fn fill_bytes(&mut self, bytes: &mut [u8]) {
        self.0.fill_bytes(bytes);
    }
}
