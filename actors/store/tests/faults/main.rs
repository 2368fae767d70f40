//! Randomized tests that damage the bytes of a real store.
//!
//! `cargo test` runs a sample of the seeds, and long CI runs thousands. `TROUPE_TEST_FAULT_SEEDS`
//! selects other seeds: `7..8` replays seed 7.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod files;
mod journals;
mod salvages;
mod trees;
mod workload;

use std::ops::Range;
use troupe_test_fakes::effort::tried;
use troupe_test_fakes::random::Random;

/// Runs `test` once for each seed.
fn for_each_seed(sample: u64, mut test: impl FnMut(&mut Random)) {
    for seed in seeds(sample) {
        // The output is shown if the test fails.
        println!("seed {seed}");
        test(&mut Random::new(seed));
    }
}

fn seeds(sample: u64) -> Range<u64> {
    let Ok(text) = std::env::var("TROUPE_TEST_FAULT_SEEDS") else {
        return 0..tried(2000, sample);
    };
    let (first, end) = text.split_once("..").expect("a range, such as 7..8");
    first.parse().unwrap()..end.parse().unwrap()
}

/// Draws a size of pages. Most systems have the smallest.
fn page_bytes(random: &mut Random) -> usize {
    *random.pick(&[4, 4, 4, 8, 16, 32]) << 10
}
