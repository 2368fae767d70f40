//! Upgrades, a Troupe extension.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The format version of the cluster, and those that its nodes support.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetUpgradeStatusResponse {
    /// How far the upgrade is.
    pub state: UpgradeState,
    /// The version that the cluster uses.
    pub format_version: u8,
    /// The version that the upgrade leads to; the same if there is no upgrade.
    pub target_format_version: u8,
    /// The nodes with a role, and the others that are up.
    pub nodes: Vec<UpgradeNode>,
}

/// How far an upgrade is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum UpgradeState {
    /// No node with a role supports a newer version than the cluster uses.
    Finalized,
    /// Some node supports a newer version. Every node can go back.
    Unfinalized,
    /// The upgrade was finalised, and ends once every node with a role has raised its store.
    Finalizing,
}

/// A node's part in an upgrade.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpgradeNode {
    /// Its id.
    pub id: String,
    /// The host name of its machine.
    pub hostname: Option<String>,
    /// The program that it runs, or ran last.
    pub program: Option<String>,
    /// Whether it has a role in a live layout version. An upgrade waits only for such nodes.
    pub has_role: bool,
    /// The newest version that it supports; `null` if it is down.
    pub newest_format_version: Option<u8>,
}

impl UpgradeNode {
    /// Why the node cannot take `version` now: `down` or `too old`.
    pub fn obstacle(&self, version: u8) -> Option<&'static str> {
        self.newest_format_version.map_or(Some("down"), |newest| (newest < version).then_some("too old"))
    }
}

/// The request to finalise an upgrade.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FinalizeUpgradeRequest {
    /// The `targetFormatVersion` of the status, so that an operator finalises only what they have seen.
    pub format_version: u8,
}
