//! Whole clusters: several nodes, each made of the production cores, in one thread under one seed.
//!
//! ```text
//!  clients ──▶ gateway of any node ──▶ coordinator ──▶ lane, disk
//!                    │      ▲               │  ▲
//!                    ▼      │               ▼  │
//!                 frames that are late, lost, doubled, or run into a cut
//! ```
//!
//! Nodes know only what reaches them. Each has its own control plane with its own layout, and its own view of which
//! nodes lost data.
//!
//! The oracle checks every replica against plain sets: the writes that an item knows, and those that are overwritten.
//! It also checks every answer, through any node, against what clients were promised (`promises.rs`).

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
mod row_check;
mod sent_histories;
mod shards;
mod watch;
mod world;

pub(crate) use world::{run, run_with_conditions};
