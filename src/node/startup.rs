//! The order in which a node's parts start.

use super::admin::{AdminParts, AdminServers};
use super::engine::{self, StartedEngine};
use super::maintenance::Maintenance;
use super::operator::OperatorService;
use super::parts::NodeParts;
use super::prerequisites::Prerequisites;
use super::resources::Resources;
use super::servers::ReservedK2vPort;
use super::stored_data::ClusterData;
use super::{Node, NodeError, StopSignals, attribute_to_damage, moved_back, opening};
use std::sync::Arc;
use troupe_admin::{Build, finish_abandoned_deletions};
use troupe_base::job::Stop;
use troupe_config::Config;
use troupe_store::journalled::NodeStore;
use troupe_transport::Subsystem;

impl Node {
    /// Starts a node in the current actix system, but does not open its K2V port. Clients cannot
    /// connect until [`Node::serve`] is called, so the caller can provision the node first.
    ///
    /// # Errors
    /// [`NodeError::Damaged`] if the store has detected damage since it was opened, and
    /// [`NodeError::Interrupted`] if a stop signal arrived while the store was being opened.
    pub async fn prepare(config: &Config, build: Build) -> Result<Node, NodeError> {
        let mut stop_signals = StopSignals::listen()?;
        let prerequisites = Prerequisites::check(config)?;
        let store = opening::open_store(
            config,
            &prerequisites.certificates,
            prerequisites.connection_limits,
            &mut stop_signals,
        );
        let store = Arc::new(store.await?);

        let damage = store.tree().damage();
        Node::start(config, build, prerequisites, stop_signals, store)
            .await
            .map_err(|failure| attribute_to_damage(failure, &damage))
    }

    /// Starts everything that depends on the open store.
    async fn start(
        config: &Config,
        build: Build,
        prerequisites: Prerequisites<'_>,
        stop_signals: StopSignals,
        store: Arc<NodeStore>,
    ) -> Result<Node, NodeError> {
        let dir = &config.metadata_dir;
        let history = prerequisites.adopt_store(dir, &store)?;
        let Prerequisites {
            identity,
            k2v_addr,
            certificates,
            backup,
            garage,
            connection_limits,
            ..
        } = prerequisites;
        let id = identity.node;
        let may_found_cluster = history.may_found_cluster;

        let mut resources = Resources::start(config, &identity, store)?;
        let StartedEngine {
            threads,
            engine,
            services,
            time_saver,
        } = engine::start(config, build, &identity, &history, &resources).await?;

        let stop = Stop::default();
        let committer = &resources.committer;
        let maintenance =
            Maintenance::start(config, backup, garage, id, &engine, committer, &stop)?;
        let node = Arc::new(NodeParts::new(
            dir,
            &engine,
            &resources,
            maintenance,
            history.salvages,
            &certificates,
            &stop,
        ));
        let data = start_background_tasks(&node);

        // The admin servers accept their first call only when this task yields, which is after the
        // transport has started.
        let parts = AdminParts {
            node: Arc::clone(&node),
            data,
            build,
            rpc_addr: resources.rpc.addr,
        };
        let admin = AdminServers::start(config, parts, connection_limits, &resources.failures)?;
        let operator = Arc::new(OperatorService(admin.api.clone()));
        let services = services.with(Subsystem::Operator, operator);
        resources
            .rpc
            .start(id, &engine, services, may_found_cluster)?;

        let k2v = ReservedK2vPort::bind(config, k2v_addr, connection_limits, &node, &resources)?;
        if let Some(addr) = k2v.addr {
            admin.set_k2v_addr(addr, certificates.k2v.is_some());
        }

        let outlived = resources.rpc.end_if_outlived(dir, resources.failures);
        Ok(Node {
            id,
            k2v_addr: k2v.addr,
            admin_addr: admin.addr,
            control: engine.control.clone(),
            may_found_cluster,
            stop_signals,
            engine,
            threads,
            committer: resources.committer,
            rpc: resources.rpc,
            admin,
            k2v: k2v.stop,
            k2v_port: k2v.port,
            prober: node.prober.clone(),
            watches: [resources.disk_watch, outlived],
            time_saver,
            failed: resources.failed,
            beats: resources.beats,
            certificates,
            stop,
            backup_stop: node.maintenance.backup_stop.clone(),
            stop_delay: config.stop_delay,
        })
    }
}

/// Starts the background tasks that are not part of [`Maintenance`]. Returns the access to the
/// cluster's items, which these tasks share with the admin API.
fn start_background_tasks(node: &NodeParts) -> Arc<ClusterData> {
    let engine = &node.engine;
    let data = Arc::new(ClusterData {
        replicas: engine.replicas.clone(),
        control: engine.control.clone(),
        backups: node.maintenance.backup_service.clone(),
    });

    let salvages = node.salvages.clone();
    actix_rt::spawn(moved_back::watch(engine.clone()));
    actix_rt::spawn(salvages.clean_up_after_recovery(engine.clone(), node.prober.clone()));
    actix_rt::spawn(finish_abandoned_deletions(
        engine.control.clone(),
        data.clone(),
    ));
    actix_rt::spawn(Arc::clone(&node.calls.activity).keep_closing_minutes());
    data
}
