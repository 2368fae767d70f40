//! The shared state that every admin API handler receives.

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
    /// Access to the data that is stored in the cluster.
    pub data: Arc<dyn StoredData>,
    /// The gateway's record of recent K2V traffic, errors and slow requests.
    pub activity: Arc<Activity>,
    /// The sampler in which the gateway counts operations for `GetTop`.
    pub top: Arc<Top>,
    /// The node's id, address and fixed settings.
    pub identity: NodeIdentity,
    /// The tokens from the configuration file.
    pub tokens: PortTokens,
    /// The queues that throttle authentication attempts with wrong or short tokens.
    pub guesses: Arc<GuessQueues>,
    /// The setting `admin.allowed_hosts`.
    pub allowed_hosts: Vec<String>,
    /// How this listener identifies its callers.
    pub access: ListenerAuth,
    /// The state that is shared with the console. `None` if the node has no admin port, and
    /// therefore no console.
    pub console: Option<Arc<ConsoleEntrance>>,
}

/// The state that the admin API shares with the console in order to issue sign-in links.
pub struct ConsoleEntrance {
    /// The base URL for sign-in links: the admin port's public URL if one is configured, or else
    /// its local URL. `None` if the port is a Unix socket without a public URL.
    pub origin: Option<String>,
    /// The sign-in links that have not been used yet.
    pub links: Tickets<()>,
}

impl Admin {
    /// Rejects suspected DNS rebinding requests, and throttles the guessing of tokens. Requests on
    /// the Unix socket, and requests with a valid long token, skip both steps.
    ///
    /// This does not reject a wrong `token`. The caller must not reveal whether `token` is valid
    /// before this function returns.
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
                address.map_or_default(ClientNetwork::of),
                proof != Proof::Wrong,
            )
            .await;
        if let (Proof::Wrong, Some(from)) = (proof, address) {
            log::warn!(from:%; "admin: an unknown or expired token was presented");
        }
        Ok(())
    }

    /// Checks that a request with these `headers` may call the endpoint `name` on this listener,
    /// and returns its caller.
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

    /// Returns `caller`, but fails if it uses a stored admin token while this node's control plane
    /// is too outdated to serve requests. Like an access key, the token may have been deleted
    /// without this node knowing.
    pub(super) fn if_current(&self, caller: Caller) -> Result<Caller, AdminError> {
        let is_stale = matches!(caller, Caller::Token { .. }) && !self.control.serves();
        if is_stale {
            Err(AdminError::CutOff)
        } else {
            Ok(caller)
        }
    }
}
