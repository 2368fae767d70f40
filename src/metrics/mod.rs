//! What a node counts, and how Prometheus is told.

mod calls;
mod denials;
mod exposition;
mod histogram;
pub(crate) mod limits;
mod rpc;
pub(crate) mod top;

pub(crate) use calls::{CallKind, CallMetrics};
pub(crate) use denials::Denials;
pub use exposition::{Exposition, Kind};
pub(crate) use rpc::CountedPeers;
pub use top::Top;
