//! Start-up options of the control plane.

use super::rows::RowError;
use crate::layout::{Incarnation, LayoutParameters};
use troupe_base::ids::NodeId;
use troupe_store::lane::PersistError;

/// The node that the control plane runs on.
#[derive(Clone, Copy)]
pub struct ControlOptions {
    /// This node.
    pub node: NodeId,
    /// The secret key to its id, which signs the layout versions that are applied here.
    pub node_key: [u8; 32],
    /// The configured parameters of the first layout version. Each later version inherits those of its parent.
    pub first_parameters: LayoutParameters,
    /// A new random key, which becomes the cluster's token key if there is none yet.
    pub token_key: [u8; 32],
    /// The node's incarnation.
    pub incarnation: Incarnation,
    /// Whether a new node must ask peers before it may assume that there is no cluster yet.
    pub has_peers: bool,
}

/// The control plane cannot start. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A row cannot be decoded.
    #[error(transparent)]
    Row(#[from] RowError),
    /// The cluster's secret could not be made durable.
    #[error("the cluster's secret could not be made durable: {0}")]
    Persist(#[from] PersistError),
    /// The system is stopping.
    #[error("the node is stopping")]
    Stopped,
}
