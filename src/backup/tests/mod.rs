//! Backups of a cluster in memory, under virtual time. `tests/cluster` has the tests with real
//! nodes.

mod claims;
mod clocks;
mod disks;
mod forgery;
mod formats;
mod histories;
mod model;
mod repository;
mod seeds;
mod world;
