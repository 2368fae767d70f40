//! Records which node a store belongs to.
//!
//! A node deletes the shards that the layout does not assign to its id. A node that started on
//! another node's store, for example with a new key after `node_key` was lost, would therefore
//! delete all items in that store. The store's owner is recorded so that such a start is rejected.

use super::actor::{StartError, write_rows};
use super::rows::{Row, owner_row, read_owner};
use troupe_base::ids::NodeId;
use troupe_store::committer::CommitterHandle;

/// Returns the node that owns the store with the control-plane `rows`, or `None` if no node has
/// completed a start on that store.
///
/// # Errors
/// [`StartError::Row`] if the row cannot be decoded.
pub fn store_owner(rows: &[Row]) -> Result<Option<NodeId>, StartError> {
    Ok(read_owner(rows)?)
}

/// Durably records `node` as the owner of the store behind `committer`.
///
/// # Errors
/// [`StartError::Persist`] if the row was not stored.
pub async fn record_store_owner(
    committer: CommitterHandle,
    node: NodeId,
) -> Result<(), StartError> {
    Ok(write_rows(committer, vec![owner_row(node)], false, None).await?)
}
