//! What every call of the admin API receives.

use super::access::{Audience, Caller, ListenerAuth, PortTokens, Proof};
use super::error::AdminError;
use super::limits::{GUESS_INTERVAL, GUESS_QUEUES};
use super::running_node::{NodeIdentity, RunningNode, StoredData};
use super::tickets::Tickets;
use actix_web::HttpRequest;
use actix_web::http::header::{ACCEPT_LANGUAGE, HOST, HeaderMap, ORIGIN, USER_AGENT};
use actix_web::http::uri::Authority;
use std::hash::{BuildHasher, RandomState};
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};
use troupe_base::cluster_time::cluster_now;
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
        if is_suspected(request.headers(), &self.allowed_hosts) {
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

    /// A token of the control plane is as good as an access key: only while the node serves.
    pub(super) fn if_current(&self, caller: Caller) -> Result<Caller, AdminError> {
        let is_stale = matches!(caller, Caller::Token { .. }) && !self.control.serves();
        if is_stale {
            Err(AdminError::CutOff)
        } else {
            Ok(caller)
        }
    }
}

// Slows the guessing of tokens, and locks nobody out.
//
// To delay only refusals would achieve nothing: a guesser would take silence for a refusal, and
// hang up. So attempts wait in a queue, right or wrong, and a wrong one delays the next.

/// The attempts that wait at one port. Its connections bound their number.
#[derive(Default)]
pub struct GuessQueues {
    hasher: RandomState,
    /// The earliest time of each queue's next attempt. The lock is fair.
    queues: [Mutex<Option<Instant>>; GUESS_QUEUES],
}

impl GuessQueues {
    /// Returns when the attempt may be answered. The wait does not depend on `is_right`.
    pub(super) async fn wait(&self, source: ClientNetwork, is_right: bool) {
        let mut next = self.queues[self.hasher.hash_one(source) as usize % GUESS_QUEUES]
            .lock()
            .await;
        if let Some(next) = *next {
            sleep_until(next).await;
        }
        *next = (!is_right).then(|| Instant::now() + GUESS_INTERVAL);
    }
}

// Detects DNS rebinding: a foreign site points its own name at a node, and its page then reads the
// node's answers.
//
// That takes a browser, plain HTTP, and a name in the public DNS. Probes, scrapers, tools and
// proxies send any `Host`, so other requests are not restricted.

/// Nobody can register a name with these endings.
const PRIVATE_DOMAINS: [&str; 5] = [".localhost", ".local", ".internal", ".home.arpa", ".svc"];

/// Whether a foreign page may have sent the request. `allowed` has names in lower case.
fn is_suspected(headers: &HeaderMap, allowed: &[String]) -> bool {
    let is_browser = headers.contains_key(ACCEPT_LANGUAGE)
        || headers.contains_key(ORIGIN)
        || headers
            .get(USER_AGENT)
            .is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"));
    // Browsers send it only with HTTPS and to `localhost`, and a page cannot add it.
    let is_secure = headers.contains_key("sec-fetch-mode");
    let is_own =
        |host: &[u8]| Authority::try_from(host).is_ok_and(|host| is_own_name(host.host(), allowed));
    is_browser
        && !is_secure
        && headers
            .get(HOST)
            .is_some_and(|host| !is_own(host.as_bytes()))
}

fn is_own_name(name: &str, allowed: &[String]) -> bool {
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    // A browser writes an IPv6 address without dots.
    !name.contains('.')
        || name.parse::<Ipv4Addr>().is_ok()
        || PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain))
        || allowed.contains(&name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    #[tokio::test(start_paused = true)]
    async fn only_wrong_attempts_delay_the_next_and_hanging_up_gains_nothing() {
        let queues = &GuessQueues::default();
        let source = ClientNetwork::default();
        let began = Instant::now();
        let attempt = |is_right| async move {
            queues.wait(source, is_right).await;
            began.elapsed().as_millis() / GUESS_INTERVAL.as_millis()
        };
        assert_eq!(
            join_all([true, false, false, true, true, false].map(attempt)).await,
            [0, 0, 1, 2, 2, 2]
        );
        assert_eq!(
            [true, false].map(|is_right| attempt(is_right).now_or_never()),
            [None, None]
        );
        assert_eq!(attempt(true).await, 3);
    }
}
