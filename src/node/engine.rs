//! Starts the [`Engine`] on its threads, with the node's store, transport, clock and settings.

use super::committer::Committer;
use super::identity::Identity;
use super::prerequisites::StoreHistory;
use super::resources::Resources;
use super::rpc::Rpc;
use super::threads::ThreadCounts;
use super::{NodeError, admin, critical};
use actix::Arbiter;
use std::path::Path;
use std::sync::Arc;
use troupe_admin::Build;
use troupe_admin::health::config_mismatches;
use troupe_base::machine::memory_limit_bytes;
use troupe_base::wake::batch_wakes;
use troupe_config::Config;
use troupe_control::layout::LayoutParameters;
use troupe_control::{Control, record_store_owner};
use troupe_engine::last_time::{self, TimeSaver};
use troupe_engine::{Engine, EngineSettings, EngineStores};
use troupe_gateway::budget::memory_warning;
use troupe_gateway::watchdog::Beats;
use troupe_integrity::store_identity::StoreOrigin;
use troupe_membership::About;
use troupe_membership::incarnation::actor::OpenedIncarnation;
use troupe_shard::ShardLimits;
use troupe_transport::{Environment, Services};

pub(super) struct StartedEngine {
    pub(super) time_saver: TimeSaver,
    /// The engine's handlers for the requests of other nodes.
    pub(super) services: Services,
    pub(super) engine: Engine,
    pub(super) threads: EngineThreads,
}

/// The threads on which the engine runs, in addition to the thread that starts the node.
pub(super) struct EngineThreads {
    pub(super) shards: Vec<Arbiter>,
    pub(super) anti_entropy: Arbiter,
}

/// Starts the engine. Afterwards, records this node as the owner of a new store, or begins the
/// review of a store that was copied.
pub(super) async fn start(
    config: &Config,
    build: Build,
    identity: &Identity,
    history: &StoreHistory,
    resources: &Resources,
) -> Result<StartedEngine, NodeError> {
    let dir = &config.metadata_dir;
    let Resources {
        committer,
        rpc,
        beats,
        ..
    } = resources;
    let stores = engine_stores(dir, history.origin, committer, rpc)?;
    let threads = EngineThreads::start(config, beats)?;
    let clock = last_time::resumed_clock(dir);
    let settings = engine_settings(config, build, identity, &threads, history.may_found_cluster);
    let configured = settings.first_parameters.clone();
    let transport = rpc.transport(identity.node);
    let (engine, services) = Engine::start(stores, transport, clock.clone(), settings).await?;

    if !history.has_owner {
        record_store_owner(committer.handle.clone(), identity.node).await?;
    }
    log_warnings(&engine.control, &configured);

    let time_saver = TimeSaver::start(dir, clock);
    if history.origin != StoreOrigin::Own {
        engine.review_copy(dir.clone());
    }
    Ok(StartedEngine {
        time_saver,
        services,
        engine,
        threads,
    })
}

impl EngineThreads {
    fn start(config: &Config, beats: &Beats) -> Result<EngineThreads, NodeError> {
        let workers = ThreadCounts::of(config).shards;
        let shards = (0..workers)
            .map(|_| critical::arbiter(beats, "shards"))
            .collect::<Result<Vec<_>, _>>()?;
        shards
            .iter()
            .for_each(|arbiter| _ = arbiter.spawn(batch_wakes()));
        Ok(EngineThreads {
            shards,
            anti_entropy: critical::arbiter(beats, "anti-entropy")?,
        })
    }
}

/// Builds the engine's handles to the store and the committer, and opens the node's incarnation
/// record.
///
/// Opening the record saves that the node is verifying its data, so this must be called before any
/// commit.
fn engine_stores(
    dir: &Path,
    origin: StoreOrigin,
    committer: &Committer,
    rpc: &Rpc,
) -> Result<EngineStores, NodeError> {
    let store = Arc::clone(&committer.store);
    let positions = Arc::new(move || Environment {
        id: store.environment_number(),
        sequence: store.last_commit().sequence,
    });
    let incarnation =
        OpenedIncarnation::open(dir, positions(), origin, rpc.boot(), rand::random())?;
    Ok(EngineStores {
        store: Arc::clone(&committer.store) as _,
        committer: committer.handle.clone(),
        positions,
        incarnation,
    })
}

fn engine_settings(
    config: &Config,
    build: Build,
    identity: &Identity,
    threads: &EngineThreads,
    may_found_cluster: bool,
) -> EngineSettings {
    let hostname = troupe_admin::hostname();
    EngineSettings {
        node_key: identity.key,
        seed: rand::random(),
        about: About {
            version: build.to_string(),
            hostname,
        },
        has_peers: !config.rpc.bootstrap_peers.is_empty() || !may_found_cluster,
        first_parameters: admin::parameters(config),
        limits: ShardLimits {
            concurrent_values_max: config.requests.concurrent_values_max,
            item_bytes_max: config.requests.item_bytes_max,
            tombstone_delay_ms: u64::try_from(config.requests.tombstone_delay.as_millis())
                .unwrap_or(u64::MAX),
            ..ShardLimits::default()
        },
        shard_threads: threads.shards.iter().map(Arbiter::handle).collect(),
        background_thread: threads.anti_entropy.handle(),
    }
}

/// Logs a warning for each configured setting that the layout overrides, and a warning if the node
/// has too little memory.
fn log_warnings(control: &Control, configured: &LayoutParameters) {
    let mut warnings = config_mismatches(control.snapshot().layout.version(), configured);
    warnings.extend(memory_warning(memory_limit_bytes()));
    for warning in warnings {
        log::warn!("{warning}");
    }
}
