//! Backups of a modelled cluster and of engines in memory, under virtual time. `tests/cluster` has the tests with real
//! nodes.

mod access;
mod claims;
mod clocks;
mod damage;
mod disks;
mod forgery;
mod formats;
mod histories;
mod leases;
mod model;
mod needs;
mod nodes;
mod races;
mod repository;
mod runs;
mod seeds;
mod world;

pub(crate) use races::repository_of_two_backups;
