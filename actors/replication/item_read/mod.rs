//! Reading one item at a quorum.

pub mod core;
pub(super) mod shell;
pub mod state;
