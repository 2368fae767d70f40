use serde::{Deserialize, Serialize};
use troupe_base::limits::ABOUT_BYTES_MAX;

/// A node's description of itself, for display only.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct About {
    /// The program and its version.
    pub version: String,
    /// The host name of its machine.
    pub hostname: String,
}

impl About {
    /// Whether both texts are within their limit.
    pub fn is_short(&self) -> bool {
        self.version.len() <= ABOUT_BYTES_MAX && self.hostname.len() <= ABOUT_BYTES_MAX
    }
}
