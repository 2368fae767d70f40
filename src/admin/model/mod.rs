//! The request and response bodies of the admin API. They match Garage's admin API v2 field by
//! field, so that its tools work.
//!
//! Fields that Garage does not have are marked as Troupe extensions. The API and the command line
//! use the same types.

mod activity;
mod bucket;
mod cluster;
mod k2v;
mod key;
mod layout;
mod worker;

pub use activity::*;
pub use bucket::*;
pub use cluster::*;
pub use k2v::*;
pub use key::*;
pub use layout::*;
pub use worker::*;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An error, in the format that every API of this server uses.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ErrorBody {
    /// A machine-readable error code.
    pub code: String,
    /// A human-readable message.
    pub message: String,
    /// The configured region.
    pub region: String,
    /// The path of the request.
    pub path: String,
    /// The response's `x-amz-request-id`, which also appears in the logs.
    #[serde(rename = "requestId")]
    pub request_id: Option<String>,
}
