//! Reading one item at a quorum.

pub mod core;
pub mod state;
