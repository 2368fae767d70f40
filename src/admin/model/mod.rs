//! The request and response bodies of the admin API. They match Garage's admin API v2 field by field, so that its tools
//! work.
//!
//! Fields that Garage does not have are marked as Troupe extensions. The API and the command line use the same types.

mod activity;
mod bucket;
mod cluster;
mod k2v;
mod key;
mod layout;
mod token;
mod worker;

pub use activity::*;
pub use bucket::*;
pub use cluster::*;
pub use k2v::*;
pub use key::*;
pub use layout::*;
pub use token::*;
pub use worker::*;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A key's permissions on a bucket. In a change request: the permissions to change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApiBucketKeyPerm {
    /// Read items, list partitions, poll.
    #[serde(default)]
    pub read: bool,
    /// Insert and delete items.
    #[serde(default)]
    pub write: bool,
    /// Change the bucket itself.
    #[serde(default)]
    pub owner: bool,
}

impl From<troupe_control::Permissions> for ApiBucketKeyPerm {
    fn from(permissions: troupe_control::Permissions) -> ApiBucketKeyPerm {
        let troupe_control::Permissions { read, write, owner } = permissions;
        ApiBucketKeyPerm { read, write, owner }
    }
}

impl From<ApiBucketKeyPerm> for troupe_control::Permissions {
    fn from(permissions: ApiBucketKeyPerm) -> troupe_control::Permissions {
        let ApiBucketKeyPerm { read, write, owner } = permissions;
        troupe_control::Permissions { read, write, owner }
    }
}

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
}
