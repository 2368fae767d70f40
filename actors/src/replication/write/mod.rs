//! Choosing the coordinator of a write, and the replicas that store it.

pub mod core;
pub mod plan;
pub(super) mod shell;
