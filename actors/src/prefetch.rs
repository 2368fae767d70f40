//! Loads memory into the processor's cache ahead of its use.
//!
//! A node has a thousand shards, so a shard's memory is mostly out of the cache by the time it runs again, or in the
//! cache of another core. Misses that happen one after the other add up, whereas those of prefetches overlap.

/// The size of a cache line on x86-64 and on most ARM processors.
const CACHE_LINE_BYTES: usize = 64;

/// Starts to load `value` for writing, but nothing that it points to. It is only a hint, and does not wait. Other cores
/// lose their copies, so do not use it for values that they only read.
pub(crate) fn prefetch<T: ?Sized>(value: &T) {
    let first = std::ptr::from_ref(value).cast::<u8>();
    let skew = first.addr() % CACHE_LINE_BYTES;
    for offset in (0..skew + size_of_val(value)).step_by(CACHE_LINE_BYTES) {
        branches::prefetch_write_data::<u8, 0>(first.wrapping_sub(skew).wrapping_add(offset));
    }
}
