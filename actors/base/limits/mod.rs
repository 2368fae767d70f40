//! Most limits of the engine, each with its reason and with what a caller sees when the limit is
//! reached.
//!
//! A timeout for a peer or a disk either adapts to measurements, or its comment explains why it is
//! a constant. A constant must work on the reference *slow cluster*, which has round trips of 110
//! ms, uplinks of 2 Mbit/s, and flushes of 250 ms. A commit takes up to 0.5 s there, because it
//! waits for the previous commit.

mod anti_entropy;
mod committer;
mod control;
mod fair_queueing;
mod items;
mod maintenance;
mod membership;
mod quorum;
mod shards;
mod store;
mod time;
mod transport;

pub use anti_entropy::*;
pub use committer::*;
pub use control::*;
pub use fair_queueing::*;
pub use items::*;
pub use maintenance::*;
pub use membership::*;
pub use quorum::*;
pub use shards::*;
pub use store::*;
pub use time::*;
pub use transport::*;
