//! The write path from any node to the replica that coordinates the write.
//!
//! ```text
//! Replicas::write ─▶ Coordination ─┬─ this node ─────────────────────────┬─▶ write_here ─▶ Shards::write
//!                         ▲        └─ another node: Message::Coordinate ─┘                      │
//!                         └─────────────── not applied: try the next replica ◀──────────────────┘
//! ```
//!
//! The coordinator's shard mints the dots, and sends the new states to the other replicas.

pub mod core;
pub(super) mod shell;
