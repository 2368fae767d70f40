//! The admin API: the part of Garage's admin API v2 that applies to a K2V store.
//!
//! The same code serves the API on two listeners. The `troupe` commands use a Unix socket in the
//! node's `metadata_dir`. Other callers use the admin port, if it is configured, and need an admin
//! token.
//!
//! ```text
//! request ─▶ endpoint (by path) ─▶ access (by token) ─▶ method ─▶ handler ─▶ Control ─▶ JSON
//! ```
//!
//! [`api`] lists the calls and their types. The web [`console`] renders its pages from the same
//! calls.

mod access;
pub mod alarms;
pub mod api;
mod audit;
mod bucket_deletion;
mod call;
pub mod console;
mod dates;
mod dispatch;
pub mod endpoint;
mod error;
mod guesses;
mod handlers;
pub mod health;
mod in_process;
mod job_report;
pub mod limits;
pub mod local;
pub mod model;
mod openapi;
mod rebinding;
mod running_node;
mod search;
pub mod socket;
mod state;
#[cfg(test)]
mod tests;
pub mod tickets;
mod traffic;
mod unused_fields;
mod upgrade;

pub(crate) use access::Login;
pub use access::{ListenerAuth, PortTokens};
pub use bucket_deletion::finish_abandoned_deletions;
pub use guesses::GuessQueues;
pub use handlers::{is_scope, json_calls, path_of};
pub(crate) use in_process::{CallFailure, InProcessClient};
pub use job_report::{Alarm, AlarmKind, JobReport};
pub use model::{BucketUsage, LocalAnswer, LocalCall, LocalOtherReplicas, LocalServing};
pub use running_node::{
    BucketRead, Build, NodeIdentity, NodeStatus, PeerInfo, PeerLiveness, RunningNode,
    ShardAvailability, StoredData, VariableError, hostname,
};
pub use state::{Admin, ConsoleEntrance};
