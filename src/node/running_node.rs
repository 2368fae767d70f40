//! Reports a running node's state to the admin API, and carries out its commands.

use super::parts::NodeParts;
use super::removed::removed_by;
use super::{jobs, metrics, moved_back, operator, replacement};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use troupe_admin::model::{
    DiskReadsResp, FreeSpaceResp, LinkResp, MemoryResp, RepairType, ScrubCommand,
};
use troupe_admin::{
    JobReport, LocalAnswer, LocalCall, LocalOtherReplicas, NodeStatus, PeerInfo, PeerLiveness,
    RunningNode, ShardAvailability, VariableError, local,
};
use troupe_anti_entropy::CompareNow;
use troupe_base::clock::{WallMs, monotonic_now};
use troupe_base::ids::NodeId;
use troupe_base::machine;
use troupe_control::ControlError;
use troupe_gateway::metrics::Exposition;
use troupe_integrity::repair::{RepairCommand, RepairKind};
use troupe_membership::{MemberState, Membership};
use troupe_transport::{LinkState, PeerAddr, Transport};

impl RunningNode for NodeParts {
    fn status(&self) -> NodeStatus {
        let ports = [
            ("k2v_api", &self.certificates.k2v),
            ("admin", &self.certificates.admin),
        ]
        .into_iter();
        let certificates =
            ports.filter_map(|(port, certificate)| Some((port, certificate.as_ref()?.expires()?)));
        NodeStatus {
            not_serving: self.not_serving(),
            serving: self.prober.own(),
            disk: self.prober.disk.state(),
            is_removed: removed_by(&self.engine.control.snapshot()).contains(&self.prober.node),
            turned_away: self.peering.tcp.rejections(),
            certificates: certificates.collect(),
            pollers: self.engine.shards.poller_count(),
        }
    }

    fn report(&self) -> JobReport {
        jobs::report(self)
    }

    fn write_metrics(&self, out: &mut Exposition) {
        self.calls.write(out);
        self.prober.rpc.write(out);
        self.peering.write_links(out);
        metrics::write(self, out);
    }

    fn peers(&self) -> BTreeMap<NodeId, PeerInfo> {
        peers_seen(&self.peering.tcp.links(), &self.engine.membership)
    }

    fn served(&self) -> BoxFuture<'_, ShardAvailability> {
        self.prober.clone().ask().boxed()
    }

    fn free_space(&self) -> BoxFuture<'_, Option<FreeSpaceResp>> {
        let dir = self.dir.clone();
        let reading = self
            .free_space
            .clone()
            .refresh(move || local::free_space(&dir));
        reading.map(|()| self.free_space.latest()).boxed()
    }

    fn memory(&self) -> BoxFuture<'_, Option<MemoryResp>> {
        let store = Arc::clone(&self.store);
        Box::pin(async move {
            self.tree
                .clone()
                .refresh(move || Some(store.stats().ok()?.tree))
                .await;
            let store_bytes = self.tree.latest()?.used_bytes;
            Some(MemoryResp {
                store_bytes,
                limit_bytes: machine::memory_limit_bytes(),
            })
        })
    }

    fn disk_reads(&self) -> DiskReadsResp {
        jobs::disk_reads(self.engine.shards.readers().stats())
    }

    fn confirm_replicas(&self, of: NodeId) -> Result<LocalOtherReplicas, String> {
        replacement::confirm_replicas(&self.engine, self.prober.node, of)
    }

    fn keep_damaged_files(&self) -> Result<Vec<String>, String> {
        let kept = self.salvages.keep_files().map_err(|error| {
            format!("the damaged files cannot be kept, so the loss was not accepted: {error}")
        })?;
        Ok(kept.iter().map(|dir| dir.display().to_string()).collect())
    }

    fn accept_data_loss(&self, now: WallMs) -> BoxFuture<'_, Result<Option<String>, ControlError>> {
        Box::pin(async move {
            let warning = jobs::data_loss_warning(&self.engine);
            let backups = self.maintenance.backup_service.clone();
            let time = backups.now();
            self.engine.data_loss.accept(now).await?;
            if warning.is_some() {
                // Reads and writes of items must run on a local task.
                let _ = actix_rt::spawn(async move { backups.record_data_loss(time).await }).await;
            }
            Ok(warning)
        })
    }

    fn trust_clock(&self) -> BoxFuture<'_, Result<(), ControlError>> {
        moved_back::trust_clock(&self.engine).boxed()
    }

    fn take_snapshot(&self) -> Result<String, String> {
        self.maintenance
            .snapshots
            .take()
            .map(|path| path.display().to_string())
            .map_err(|error| error.to_string())
    }

    fn launch_repair(&self, repair: RepairType) -> Result<(), String> {
        let order = |kind, command| {
            let command = match command {
                ScrubCommand::Start => RepairCommand::Start,
                ScrubCommand::Pause => RepairCommand::Pause,
                ScrubCommand::Resume => RepairCommand::Resume,
                ScrubCommand::Cancel => RepairCommand::Cancel,
            };
            self.maintenance.repairs.order(kind, command)
        };
        match repair {
            RepairType::Tables => self.engine.entropy.compare_now(CompareNow::All),
            RepairType::Rebalance => self.engine.entropy.compare_now(CompareNow::OutOfSync),
            RepairType::ClearResyncQueue => self.engine.entropy.compare_now(CompareNow::Restart),
            RepairType::Scrub(command) => order(RepairKind::Scrub, command)?,
            RepairType::Recount(command) => order(RepairKind::Recount, command)?,
            RepairType::Compact(command) => order(RepairKind::Compact, command)?,
            _ => return Err("Troupe does not offer this repair".to_owned()),
        }
        Ok(())
    }

    fn variables(&self) -> BTreeMap<&'static str, String> {
        self.variables.all()
    }

    fn set_variable(&self, name: &str, value: &str) -> Result<String, VariableError> {
        self.variables.set(name, value)
    }

    fn ask(&self, node: NodeId, call: LocalCall) -> BoxFuture<'_, LocalAnswer> {
        operator::ask(&*self.prober.rpc, node, &call)
    }

    fn connect(&self, peer: PeerAddr) -> BoxFuture<'_, Result<NodeId, String>> {
        self.peering.clone().connect(peer).boxed()
    }
}

impl NodeParts {
    fn not_serving(&self) -> Option<&'static str> {
        if self.stop.has_begun() {
            Some("the node is stopping")
        } else if self.engine.control.snapshot().lacks_role(self.prober.node) {
            Some(
                "the node has no role: give it one with `troupe layout assign` on a node that has one",
            )
        } else if !self.engine.control.serves() {
            Some("the node has had no recent contact with a majority of the nodes with a role")
        } else if !self.is_open.load(Ordering::Relaxed) {
            Some("the K2V API's port is not open yet")
        } else {
            None
        }
    }
}

/// Returns the state of each other node, combining the transport's link states with what membership
/// has learned by gossip.
fn peers_seen(
    links: &BTreeMap<NodeId, LinkState>,
    membership: &Membership,
) -> BTreeMap<NodeId, PeerInfo> {
    let members = membership.members();
    let nodes: BTreeSet<NodeId> = links
        .keys()
        .copied()
        .chain(members.iter().map(|(node, _)| node))
        .collect();

    let peer = |node: NodeId| {
        let link = links.get(&node);
        let member = members.get(node);
        let about = member.and_then(|member| member.about.as_ref());
        let gossiped_addr = member
            .and_then(|member| member.addr.as_ref())
            .map(ToString::to_string);
        PeerInfo {
            state: state(link, member.map(|member| member.state)),
            since_s: member.map(|member| membership.ago(member.since).as_secs()),
            addr: gossiped_addr.or_else(|| link.and_then(|link| link.addr.clone())),
            version: about.map(|about| about.version.clone()),
            build: link.and_then(|link| link.build),
            hostname: about.map(|about| about.hostname.clone()),
            clock_ahead_ms: member.and_then(|member| member.clock_ahead_ms),
            disk: link
                .filter(|link| link.is_up)
                .map_or_default(|link| link.condition.disk),
            link_losses: link.map_or(0, |link| link.probation.failures(monotonic_now())),
            link: link.filter(|link| link.is_up).and_then(|link| {
                let LinkState {
                    round_trip_us,
                    sent_bytes,
                    received_bytes,
                    ..
                } = *link;
                Some(LinkResp {
                    round_trip_micros: round_trip_us?,
                    sent_bytes,
                    received_bytes,
                })
            }),
        }
    };

    nodes.into_iter().map(|node| (node, peer(node))).collect()
}

/// Derives a peer's liveness from the state of its link and its membership state.
///
/// Both sources are needed: a hung node keeps its links for a while, and a node that is cut off
/// only from the local node is still running. A peer that membership declares down is reported only
/// as suspected if its link is still receiving data, because membership's probes can time out
/// behind a full modem queue.
fn state(link: Option<&LinkState>, member: Option<MemberState>) -> PeerLiveness {
    let shows_life = link.is_some_and(|link| !link.is_suspected);
    match (link.is_some_and(|link| link.is_up), member) {
        (true, None | Some(MemberState::Up)) => PeerLiveness::Up,
        (true, Some(MemberState::Suspected)) => PeerLiveness::Suspected,
        (true, Some(MemberState::Down)) if shows_life => PeerLiveness::Suspected,
        (false, Some(MemberState::Up | MemberState::Suspected)) => PeerLiveness::NotConnected,
        (_, Some(MemberState::Down)) | (false, None) => PeerLiveness::Down,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_down_only_if_neither_its_link_nor_membership_shows_life() {
        let link = |is_up, is_suspected| LinkState {
            is_up,
            is_suspected,
            ..LinkState::default()
        };
        let down = Some(MemberState::Down);
        assert_eq!(
            state(Some(&link(true, false)), down),
            PeerLiveness::Suspected
        );
        assert_eq!(
            state(Some(&link(false, false)), Some(MemberState::Up)),
            PeerLiveness::NotConnected
        );
        assert_eq!(state(Some(&link(true, true)), down), PeerLiveness::Down);
        assert_eq!(state(Some(&link(false, false)), down), PeerLiveness::Down);
    }
}
