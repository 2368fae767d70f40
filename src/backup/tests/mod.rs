//! Backups of a modelled cluster and of engines in memory, under virtual time. `tests/cluster` has the tests with real
//! nodes.

mod access;
mod claims;
mod clocks;
mod clones;
mod damage;
mod deltas;
mod disks;
mod forgery;
mod formats;
mod histories;
mod leases;
mod live;
mod model;
mod needs;
mod nodes;
mod races;
mod repository;
mod reuse;
mod runs;
mod s3;
mod seeds;
mod single_items;
mod world;

pub(crate) use races::repository_of_two_backups;
