//! Tests of the store through its public interface: the contract, recovery, epochs, directories and
//! full disks.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod checkpointed;
mod committer;
mod compacted;
mod contract;
mod copied;
mod counting;
mod damaged;
mod epochs;
mod folders;
mod full;
mod gated;
mod journalled;
mod losses;
mod moments;
mod recorded;
mod small_files;
mod stalled;
mod summary;
