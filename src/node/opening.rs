//! Opens the store when a node starts.
//!
//! This is usually fast, but salvaging a large damaged store takes hours. The store is therefore
//! opened on another thread, while the main thread handles signals and liveness probes.

use super::servers::Certificates;
use super::{NodeError, StopSignals, committer, replacement};
use actix_web::dev::ServerHandle;
use actix_web::{App, HttpResponse, web};
use std::io;
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;
use troupe_config::{Config, ListenAddr};
use troupe_gateway::edge::{self, BoundSocket, ConnectionLimits, Listener};
use troupe_gateway::watchdog::Beats;
use troupe_store::journalled::NodeStore;
use troupe_store::lmdb::OpenError;

/// How long the store may take to open before the start counts as slow. Only after this time does
/// the node serve liveness probes and react to stop signals, so that a signal does not turn an
/// ordinary start into an unclean shutdown.
const SLOW_AFTER: Duration = Duration::from_secs(5);

/// Opens the store. If the store cannot be salvaged but the node's peers confirm that they have its
/// data, replaces it with an empty store.
///
/// # Errors
/// [`NodeError::Interrupted`] if SIGTERM or SIGINT arrives during a slow start. The caller must
/// then exit the process, because the thread that opens the store keeps running. A salvage can be
/// interrupted at any point, and the next start repeats it.
pub(super) async fn open_store(
    config: &Config,
    certificates: &Certificates,
    connection_limits: ConnectionLimits,
    signals: &mut StopSignals,
) -> Result<NodeStore, NodeError> {
    let mut opening = pin!(open_or_replace(config));
    if let Ok(opened) = timeout(SLOW_AFTER, &mut opening).await {
        return opened;
    }

    let probes = config.admin.bind_addr.as_ref().and_then(|addr| {
        serve_probes(addr, config, certificates, connection_limits)
            .inspect_err(|error| log::warn!("cannot serve `/livez` on {addr} yet: {error}"))
            .ok()
    });
    let opened = tokio::select! {
        biased;
        opened = opening => opened,
        signal = signals.wait() => Err(NodeError::Interrupted(signal)),
    };
    if let Some(server) = probes {
        server.stop(true).await;
    }
    opened
}

async fn open_or_replace(config: &Config) -> Result<NodeStore, NodeError> {
    let home = &config.metadata_dir;
    let options = committer::store_options(home, &config.store);
    match committer::open_store(home, &options).await {
        Err(NodeError::Open(
            error @ (OpenError::Unusable { .. } | OpenError::NotSalvaged { .. }),
        )) => {
            replacement::replace_if_peers_are_healthy(config, &options, error).await?;
            committer::open_store(home, &options).await
        }
        // The salvaged store is damaged too. This counts towards the limit on restarts.
        Err(NodeError::Open(OpenError::Damaged { damage, .. })) => {
            Err(NodeError::Damaged(damage.to_string()))
        }
        opened => opened,
    }
}

/// Starts a temporary server on the admin API's address, which responds to `/livez` with 200 and to
/// everything else with 503.
///
/// Without it, an orchestrator would kill the node during each attempt at a long salvage.
fn serve_probes(
    addr: &ListenAddr,
    config: &Config,
    certificates: &Certificates,
    connection_limits: ConnectionLimits,
) -> io::Result<ServerHandle> {
    let listener = Listener {
        name: "admin API",
        region: config.k2v.region.as_str().into(),
        bound: BoundSocket::bind(addr)?,
        certificate: certificates.admin.clone(),
        workers: Some(1),
        drain_s: 1,
        capacity: connection_limits.admin(),
        control: None,
        beats: Beats::default(),
    };
    let app = || {
        let live = || async { HttpResponse::Ok().body("live\n") };
        let not_ready = || async {
            HttpResponse::ServiceUnavailable()
                .body("not ready: the node is opening its store, see its log\n")
        };
        App::new()
            .route("/livez", web::to(live))
            .default_service(web::to(not_ready))
    };

    let server = edge::serve(listener, app, |_| Ok(()))?;
    let handle = server.handle();
    actix_rt::spawn(server);
    Ok(handle)
}
