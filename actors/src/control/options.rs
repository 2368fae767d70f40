//! What a control plane is started with.

use super::rows::RowError;
use crate::ids::NodeId;
use crate::layout::{Incarnation, LayoutParameters};
use crate::store::lane::PersistError;

/// The node that the control plane runs on.
#[derive(Clone, Copy)]
pub struct ControlOptions {
    /// This node.
    pub node: NodeId,
    /// The secret key to its id, which signs the layout versions that are applied here.
    pub node_key: [u8; 32],
    /// As configured: the first layout version is made under them. Each later one keeps those of the version before.
    pub first_parameters: LayoutParameters,
    /// Freshly drawn; becomes the cluster's token key if there is none yet.
    pub token_key: [u8; 32],
    /// What the node's disks are.
    pub incarnation: Incarnation,
    /// Whether there are others to ask before a new node believes that there is no cluster yet.
    pub has_peers: bool,
}

/// The control plane cannot start. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A row cannot be understood.
    #[error(transparent)]
    Row(#[from] RowError),
    /// The cluster's secret could not be made durable.
    #[error("the cluster's secret could not be made durable: {0}")]
    Persist(#[from] PersistError),
    /// The system is stopping.
    #[error("the node is stopping")]
    Stopped,
}
