//! What every call of the admin API receives.

use super::access::{Audience, Caller, ListenerAuth, PortTokens, Proof};
use super::error::AdminError;
use super::guesses::GuessQueues;
use super::rebinding;
use super::running_node::{NodeIdentity, RunningNode, StoredData};
use super::tickets::Tickets;
use actix_web::HttpRequest;
use actix_web::http::header::HeaderMap;
use std::sync::Arc;
use troupe_base::process::cluster_now;
use troupe_control::Control;
use troupe_garage::GarageService;
use troupe_gateway::edge;
use troupe_gateway::edge::ClientNetwork;
use troupe_gateway::metrics::{Activity, Top};

/// The state of the admin API for one listener.
#[derive(Clone)]
pub struct Admin {
    pub control: Control,
    pub garage: GarageService,
    /// The state of the running node.
    pub node: Arc<dyn RunningNode>,
    /// The cluster's items.
    pub data: Arc<dyn StoredData>,
    /// The gateway's recent past.
    pub activity: Arc<Activity>,
    /// Where the gateway counts operations.
    pub top: Arc<Top>,
    /// The node's id, address and fixed settings.
    pub identity: NodeIdentity,
    /// The tokens of the configuration.
    pub tokens: PortTokens,
    /// The attempts with tokens that may be guesses.
    pub guesses: Arc<GuessQueues>,
    /// The setting `admin.allowed_hosts`.
    pub allowed_hosts: Vec<String>,
    /// How this listener identifies its callers.
    pub access: ListenerAuth,
    /// `None` if the node has no admin port, and so no console.
    pub console: Option<Arc<ConsoleEntrance>>,
}

/// What the admin API shares with the console.
pub struct ConsoleEntrance {
    /// The public URL of the port, or else that on this machine, which a Unix socket lacks.
    pub origin: Option<String>,
    /// The links that were not used yet.
    pub links: Tickets<()>,
}

impl Admin {
    /// Refuses foreign pages and slows guessing. Nothing may reveal whether `token` is right before
    /// this returns.
    pub(super) async fn screen(
        &self,
        request: &HttpRequest,
        token: Option<&str>,
    ) -> Result<(), AdminError> {
        let proof = token.map(|token| {
            self.tokens
                .proof(token, &self.control.snapshot(), cluster_now())
        });
        if self.access == ListenerAuth::Socket || proof == Some(Proof::Strong) {
            return Ok(());
        }
        if rebinding::is_suspected(request.headers(), &self.allowed_hosts) {
            return Err(AdminError::ForeignHost);
        }

        let Some(proof) = proof else { return Ok(()) };
        let address = edge::client_address(request);
        self.guesses
            .wait(
                address.map(ClientNetwork::of).unwrap_or_default(),
                proof != Proof::Wrong,
            )
            .await;
        if let (Proof::Wrong, Some(from)) = (proof, address) {
            log::warn!(from:%; "admin: an unknown or expired token was presented");
        }
        Ok(())
    }

    /// The caller of a request to this listener, if it may make the call `name`.
    pub(super) fn authorise(
        &self,
        name: &str,
        audience: Audience,
        headers: &HeaderMap,
    ) -> Result<Caller, AdminError> {
        match self.access {
            ListenerAuth::Socket => Ok(Caller::Operator),
            ListenerAuth::Port => self.if_current(self.tokens.check(
                name,
                audience,
                headers,
                &self.control.snapshot(),
                cluster_now(),
            )?),
        }
    }

    /// Refuses a token of the control plane while the node does not serve: like an access key, it
    /// may have been deleted.
    pub(super) fn if_current(&self, caller: Caller) -> Result<Caller, AdminError> {
        let is_stale = matches!(caller, Caller::Token { .. }) && !self.control.serves();
        if is_stale {
            Err(AdminError::CutOff)
        } else {
            Ok(caller)
        }
    }
}
