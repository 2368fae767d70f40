//! The metrics of a node, and their export to Prometheus.

mod activity;
mod calls;
mod denials;
mod exposition;
mod histogram;
pub(crate) mod limits;
mod rpc;
pub(crate) mod top;

pub use activity::Activity;
pub(crate) use activity::{MinuteCounts, NotedRequest};
pub(crate) use calls::{CallKind, CallMetrics};
pub(crate) use denials::Denials;
pub use exposition::{Exposition, Kind};
pub(crate) use histogram::BOUNDS_US;
pub(crate) use rpc::CountedPeers;
pub use top::Top;
