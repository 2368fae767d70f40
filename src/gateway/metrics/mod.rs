//! The metrics of a node, and their export to Prometheus.

mod activity;
mod calls;
mod denials;
mod exposition;
mod histogram;
pub mod limits;
mod rpc;
pub mod top;

pub use activity::Activity;
pub use activity::{MinuteCounts, NotedRequest};
pub use calls::{CallKind, CallMetrics};
pub(crate) use denials::Denials;
pub use exposition::Exposition;
pub use histogram::BOUNDS_US;
pub use rpc::CountedPeers;
pub use top::Top;
