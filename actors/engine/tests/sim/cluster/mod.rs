//! Whole clusters: one node or several, each made of the production cores, in one thread under one
//! seed.
//!
//! ```text
//!  clients ──▶ gateway of any node ──▶ coordinator ──▶ lane, disk
//!                    │      ▲               │  ▲
//!                    ▼      │               ▼  │
//!                 frames that are late, lost, doubled, or run into a cut
//! ```
//!
//! Nodes know only what reaches them. Each has its own control plane with its own layout, and its
//! own view of which nodes lost data.
//!
//! The oracle checks every replica against plain sets: the writes that an item knows, and those
//! that are overwritten. It also checks every answer, through any node, against what clients were
//! promised (`promises.rs`).
//!
//! A cluster of one has no peer that could hide a mistake or repair a loss. So the oracle knows
//! every answer exactly (`sole_reads.rs`), and the disk may go back to any earlier state
//! (`restores.rs`). What only such a run does draws no random number in the others.

mod beat;
mod calm;
mod change_reports;
mod changes;
mod client;
mod conditions;
mod control;
mod copies;
mod data_loss;
mod entropy;
mod faults;
mod following;
mod frame;
mod full;
mod gateway;
mod hangs;
pub(crate) mod invariants;
mod lane;
mod layout;
mod leaders;
mod machine;
mod members;
mod network;
mod newcomers;
mod operators;
mod polls;
mod promises;
mod ranges;
mod read;
mod removal;
mod restores;
mod row_check;
mod sent_histories;
mod shards;
mod sole_reads;
mod transactions;
mod upkeep;
mod watch;
mod world;

pub(crate) use world::run;
