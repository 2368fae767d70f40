//! Injects disk failures in the middle of a commit. After a given number of operations, the next
//! operation is applied only in part, and all later operations fail.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

const NEVER: u32 = u32::MAX;

/// Counts operations of the journal's file and of the tree until the disk fails.
#[derive(Debug)]
pub struct Fuse {
    left: AtomicU32,
    /// A bit mask of the parts of the failing operation that are done.
    parts: AtomicU64,
}

/// The outcome of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Done {
    Whole,
    /// It fails, and the parts whose bits are set are done all the same.
    Parts(u64),
    Nothing,
}

impl Default for Fuse {
    fn default() -> Fuse {
        Fuse {
            left: AtomicU32::new(NEVER),
            parts: AtomicU64::new(0),
        }
    }
}

impl Fuse {
    /// Makes the disk fail after `operations` more operations.
    pub fn arm(&self, operations: u64, parts: u64) {
        self.left.store(operations as u32, Ordering::Relaxed);
        self.parts.store(parts, Ordering::Relaxed);
    }

    pub fn operation(&self) -> Done {
        let left = self.left.load(Ordering::Relaxed);
        if left != NEVER {
            self.left.store(left.saturating_sub(1), Ordering::Relaxed);
        }
        match left {
            0 => Done::Nothing,
            1 => Done::Parts(self.parts.load(Ordering::Relaxed)),
            _ => Done::Whole,
        }
    }
}

/// The I/O error of a failed operation.
pub fn failed() -> std::io::Error {
    std::io::Error::other("input/output error")
}
