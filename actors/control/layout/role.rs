use serde::{Deserialize, Serialize};
use troupe_base::limits::{CONTROL_TEXT_BYTES_MAX, NODE_TAGS_MAX};

/// A node's role in the cluster.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct NodeRole {
    /// Nodes of one zone may fail together.
    pub zone: String,
    /// Bytes that the node offers; `None` for a gateway node, which holds no shard.
    pub capacity_bytes: Option<u64>,
    /// Free-form labels for operators.
    pub tags: Vec<String>,
}

/// A role that breaks a bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RoleError {
    /// The zone name is empty or too long.
    #[error("a zone has a name of 1 to {CONTROL_TEXT_BYTES_MAX} bytes")]
    Zone,
    /// The capacity is too small.
    #[error("a capacity is at least 1 KB; a node without capacity is a gateway")]
    Capacity,
    /// There are too many tags, or one is empty or too long.
    #[error("a node has at most {NODE_TAGS_MAX} tags of 1 to {CONTROL_TEXT_BYTES_MAX} bytes")]
    Tags,
}

const CAPACITY_BYTES_MIN: u64 = 1000;

impl NodeRole {
    /// Checks the role against its bounds.
    ///
    /// # Errors
    /// [`RoleError`] names the violated bound.
    pub fn check(&self) -> Result<(), RoleError> {
        let is_text = |text: &str| !text.is_empty() && text.len() <= CONTROL_TEXT_BYTES_MAX;
        if !is_text(&self.zone) {
            return Err(RoleError::Zone);
        }
        if self.capacity_bytes.is_some_and(|bytes| bytes < CAPACITY_BYTES_MIN) {
            return Err(RoleError::Capacity);
        }
        if self.tags.len() > NODE_TAGS_MAX || !self.tags.iter().all(|tag| is_text(tag)) {
            return Err(RoleError::Tags);
        }
        Ok(())
    }
}

/// A change of one node's role that the next version will make.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum StagedRole {
    /// No change. Reverting or applying resets a staged role to this.
    Unchanged,
    /// The node gets this role.
    Assign(NodeRole),
    /// The node leaves the cluster.
    Remove,
}
