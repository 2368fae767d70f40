//! Backups of a cluster in memory, under virtual time. `tests/cluster` has the tests with real nodes.

mod formats;
mod model;
mod repository;
mod seeds;
mod world;
