//! A cluster, as a backup and a restore reach it through one node.

mod access;
pub(crate) mod node;
pub(crate) mod request;
mod settings;
mod write;

pub use access::{Cluster, ClusterAccess};
