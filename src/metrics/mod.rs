//! What a node counts, and how Prometheus is told.

mod calls;
mod exposition;
mod histogram;
pub(crate) mod limits;
mod rpc;
pub(crate) mod top;

pub(crate) use calls::{CallKind, CallMetrics};
pub use exposition::{Exposition, Kind};
pub(crate) use rpc::CountedPeers;
pub use top::Top;
