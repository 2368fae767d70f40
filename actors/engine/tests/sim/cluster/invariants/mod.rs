//! The invariants of a cluster, one property per file.

pub(crate) mod acknowledged;
pub(crate) mod agreed;
pub(crate) mod context;
pub(crate) mod converged;
pub(crate) mod decided;
pub(crate) mod followed;
pub(crate) mod held;
pub(crate) mod members;
pub(crate) mod pages;
pub(crate) mod readable;
pub(crate) mod serial;
