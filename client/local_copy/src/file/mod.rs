//! The SQLite file of a local copy, and the rules that need a transaction on it.
//!
//! A *step* is one transaction. [`disk`] runs steps, [`rows`] reads a partition, and [`step`] writes it.

pub(crate) mod batches;
pub(crate) mod changes;
mod connection;
pub(crate) mod disk;
pub(crate) mod groups;
pub(crate) mod history;
pub(crate) mod indexes;
pub(crate) mod leadership;
mod migration;
pub(crate) mod moves;
pub(crate) mod refusals;
pub(crate) mod rows;
pub(crate) mod state;
pub(crate) mod step;
pub(crate) mod stored;
