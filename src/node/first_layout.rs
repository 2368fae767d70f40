//! The layout parameters from the configuration file. They apply to the first layout version only. Later, the layout
//! itself holds them.

use super::NodeError;
use troupe_config::{Config, ConsistencySetting};
use troupe_control::layout::{Consistency, LayoutParameters};

/// The parameters of a first layout version that this node creates.
pub(super) fn parameters(config: &Config) -> Result<LayoutParameters, NodeError> {
    let copies = u8::try_from(config.replication_factor.get()).map_err(|_| NodeError::ReplicationFactor)?;
    let consistency = match config.consistency_mode {
        ConsistencySetting::Consistent => Consistency::Consistent,
        ConsistencySetting::Degraded => Consistency::Degraded,
        ConsistencySetting::Dangerous => Consistency::Dangerous,
    };
    Ok(LayoutParameters { consistency, ..LayoutParameters::replicated(copies) })
}
