//! Notices that the continuous backup has stopped because no running node is configured for it.
//!
//! A node without `[backup]` knows no repository, so it cannot see the backups grow old. Instead,
//! each node records in the control plane whether it has that section.

use crate::cluster::node::BackupService;
use crate::limits::{LATE_AGE, STANDBY_INTERVAL};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use troupe_base::ids::NodeId;
use troupe_base::job::{self, Progress};
use troupe_control::Command;

/// Runs on every node, with or without a repository. Clones share their state.
#[derive(Clone)]
pub struct BackupMonitor {
    service: BackupService,
    has_repository: bool,
    /// The last time at which no node for the backup was missing; at first, this node's start.
    attended: Progress<Instant>,
}

/// Why no node makes the continuous backup that the cluster has had.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BackupStopped {
    /// No node with a role has a repository.
    Unconfigured,
    /// Only these nodes have one, and none of them was reached for five minutes.
    NodesAway(Vec<NodeId>),
}

impl BackupMonitor {
    /// `has_repository` says whether this node's configuration has one.
    pub fn new(service: BackupService, has_repository: bool) -> BackupMonitor {
        BackupMonitor {
            service,
            has_repository,
            attended: Progress::new(Instant::now()),
        }
    }

    /// Keeps this node's record true and watches the other nodes, until the future is dropped.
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

    /// Always `None` on a node with a repository, whose [`BackupStatus`](crate::BackupStatus) has
    /// the age of the backups themselves.
    pub fn stopped(&self) -> Option<BackupStopped> {
        BackupStopped::of(self.awaited_nodes()?, self.attended.get().elapsed())
    }

    /// The nodes that this one relies on for the backup. `None` if it relies on none, or if its
    /// view of the cluster may be outdated.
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
            // A missing majority and a full disk have findings of their own.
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
            (absence > LATE_AGE).then_some(BackupStopped::NodesAway(nodes))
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
        assert_eq!(after(301), Some(BackupStopped::NodesAway(nodes.clone())));
    }
}
