//! The limits that a server sets for one item.

use serde::Deserialize;

use crate::call::Call;
use crate::client::K2vClient;
use crate::error::Error;

/// The largest item that a server accepts. The last three fields have the names of the server's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ItemLimits {
    /// The longest partition key.
    pub partition_key_bytes_max: usize,
    /// The longest sort key.
    pub sort_key_bytes_max: usize,
    /// The longest value.
    pub value_bytes_max: usize,
    /// The most siblings.
    pub concurrent_values_max: usize,
    /// The most bytes of several siblings together.
    pub item_bytes_max: usize,
}

impl K2vClient {
    /// The limits of the node that answers. `None` if the server lacks Troupe's extensions of K2V. It needs no permission.
    pub async fn item_limits(&self) -> Result<Option<ItemLimits>, Error> {
        match self.send(&Call::item_limits()).await {
            Ok(answer) => answer.json(|body| Ok(Some(serde_json::from_slice(body)?))),
            Err(error @ Error::SlowDown(_)) => Err(error),
            Err(error) if error.remote().is_some_and(|remote| remote.status.is_client_error()) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
