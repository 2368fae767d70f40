//! What every call of the admin API receives.

use super::access::{Audience, Caller, ListenerAuth, PortTokens};
use super::error::AdminError;
use super::node_view::{NodeIdentity, NodeView};
use super::tickets::Tickets;
use actix_web::http::header::HeaderMap;
use std::sync::Arc;
use troupe_base::clock::WallMs;
use troupe_control::Control;
use troupe_garage::GarageService;

/// The state of the admin API for one listener.
#[derive(Clone)]
pub struct Admin {
    /// The control plane.
    pub control: Control,
    /// Imports from Garage.
    pub garage: GarageService,
    /// The state of the running node.
    pub view: Arc<dyn NodeView>,
    /// The node's id, address and fixed settings.
    pub identity: NodeIdentity,
    /// The tokens of the configuration.
    pub tokens: PortTokens,
    /// How this listener identifies its callers.
    pub access: ListenerAuth,
    /// `None` if the node has no admin port, and so no console.
    pub console: Option<Arc<ConsoleEntrance>>,
}

/// What the admin API shares with the console.
pub struct ConsoleEntrance {
    /// The URL of the port on this machine; `None` for a Unix socket.
    pub origin: Option<String>,
    /// The links that were not used yet.
    pub links: Tickets<()>,
}

impl Admin {
    /// The caller of a request to this listener, if it may make the call `name`.
    pub(super) fn authorise(
        &self,
        name: &str,
        audience: Audience,
        headers: &HeaderMap,
        now: WallMs,
    ) -> Result<Caller, AdminError> {
        match self.access {
            ListenerAuth::Socket => Ok(Caller::Operator),
            ListenerAuth::Port => self.tokens.check(name, audience, headers, &self.control.snapshot(), now),
        }
    }
}
