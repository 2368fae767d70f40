//! Detects that the continuous backup has stopped because no running node is configured for it.
//!
//! A node without a `[backup]` section does not know the repository, so it cannot see that the
//! backups are getting old. Instead, each node records in the control plane whether its
//! configuration has that section.

use crate::cluster::node::BackupService;
use crate::limits::{LATE_AGE, STANDBY_INTERVAL};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use troupe_base::ids::NodeId;
use troupe_base::job::{self, Progress};
use troupe_control::Command;

/// Detects that no running node is configured for the continuous backup. The monitor runs on every
/// node, whether or not the node has a repository configured. Clones of a monitor share their
/// state.
#[derive(Clone)]
pub struct BackupMonitor {
    service: BackupService,
    has_repository: bool,
    /// The last time at which this node could reach a node that is configured for the backup, or
    /// did not depend on such a node. Initially the time at which this node started.
    attended: Progress<Instant>,
}

/// The reason why a cluster that used to have a continuous backup no longer runs it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BackupStopped {
    /// No node with a role in the layout has a backup repository configured.
    Unconfigured,
    /// Only the listed nodes have a backup repository configured, and none of them has been
    /// reachable for five minutes.
    NodesDown(Vec<NodeId>),
}

impl BackupMonitor {
    /// Creates a monitor. `has_repository` tells whether this node's configuration names a backup
    /// repository.
    pub fn new(service: BackupService, has_repository: bool) -> BackupMonitor {
        BackupMonitor {
            service,
            has_repository,
            attended: Progress::new(Instant::now()),
        }
    }

    /// Runs until the future is dropped. Every second, checks whether a node that is configured for
    /// the backup is reachable, and updates the control plane if it does not reflect this node's
    /// backup configuration.
    pub async fn run(self) {
        let is_reached = |node| self.service.replicas.reaches(node);
        loop {
            if self
                .awaited_nodes()
                .is_none_or(|nodes| nodes.into_iter().any(is_reached))
            {
                *self.attended.lock() = Instant::now();
            }
            self.record_configuration().await;
            job::next_second().await;
        }
    }

    /// Returns why the continuous backup has stopped, or `None` if there is no sign that it has.
    ///
    /// Always returns `None` on a node with a repository, because its
    /// [`BackupStatus`](crate::BackupStatus) reports the actual age of the backups.
    pub fn stopped(&self) -> Option<BackupStopped> {
        BackupStopped::of(self.awaited_nodes()?, self.attended.get().elapsed())
    }

    /// Returns the other nodes that have a role and are configured for the continuous backup.
    ///
    /// Returns `None` if this node has a repository itself, if the cluster expects no continuous
    /// backup, or if this node has no role or its view of the cluster may be outdated.
    fn awaited_nodes(&self) -> Option<Vec<NodeId>> {
        if self.has_repository {
            return None;
        }
        let control = self.service.control.snapshot();
        let recorded = control.backup_nodes.as_ref()?;
        let (_, mut nodes) = self.service.membership().ok()?;
        nodes.retain(|node| *node != self.service.node && recorded.contains(node));
        Some(nodes)
    }

    async fn record_configuration(&self) {
        let node = self.service.node;
        let has_repository = self.has_repository;
        let is_recorded = self.service.control.with_snapshot(|control| {
            let recorded = control.backup_nodes.as_ref();
            recorded.is_some_and(|nodes| nodes.contains(&node))
        });
        if is_recorded == has_repository || self.service.membership().is_err() {
            return;
        }

        let command = Command::SetBackupNode {
            node,
            has_repository,
        };
        if let Err(error) = self.service.control.change(command).await {
            // Only log at debug level: a missing majority and a full disk raise their own alarms.
            log::debug!("this node's backup setting is not recorded yet: {error}");
            sleep(STANDBY_INTERVAL).await;
        }
    }
}

impl BackupStopped {
    fn of(nodes: Vec<NodeId>, absence: Duration) -> Option<BackupStopped> {
        if nodes.is_empty() {
            Some(BackupStopped::Unconfigured)
        } else {
            (absence > LATE_AGE).then_some(BackupStopped::NodesDown(nodes))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_only_node_with_a_repository_may_restart_but_not_stay_away() {
        let nodes = vec![NodeId([1; 32])];
        let after = |seconds| BackupStopped::of(nodes.clone(), Duration::from_secs(seconds));
        assert_eq!(after(120), None);
        assert_eq!(after(301), Some(BackupStopped::NodesDown(nodes.clone())));
    }
}
