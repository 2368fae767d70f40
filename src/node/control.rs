//! Starts the control plane from its rows in the first store.

use super::identity::Identity;
use super::lanes::Lanes;
use super::{NodeError, first_layout};
use crate::config::Config;
use rand::Rng;
use sha2::{Digest, Sha256};
use troupe_actors::control::{Control, ControlOptions, Row};
use troupe_actors::layout::Incarnation;
use troupe_actors::store::Snapshot;

pub(super) async fn start(config: &Config, identity: &Identity, lanes: &Lanes) -> Result<Control, NodeError> {
    let mut token_key = [0; 32];
    rand::rng().fill_bytes(&mut token_key);
    let rows = rows(lanes)?;
    let options = ControlOptions {
        node: identity.node,
        node_key: identity.key,
        first_parameters: first_layout::parameters(config)?,
        token_key,
        incarnation: incarnation(lanes),
        has_peers: !config.rpc.bootstrap_peers.is_empty(),
    };
    Ok(Control::start(&rows, lanes.control(), options).await?)
}

/// The stored rows of the control plane.
pub(super) fn rows(lanes: &Lanes) -> Result<Vec<Row>, NodeError> {
    Ok(lanes.stores.control().snapshot()?.control()?)
}

/// Identifies the node's stores. A recreated store gives the node a new incarnation.
fn incarnation(lanes: &Lanes) -> Incarnation {
    let mut hasher = Sha256::new();
    lanes.stores.iter().for_each(|store| hasher.update(store.environment_number().to_be_bytes()));
    let mut number = [0; 8];
    number.copy_from_slice(&hasher.finalize()[..8]);
    Incarnation(u64::from_be_bytes(number))
}
