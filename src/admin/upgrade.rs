//! Computes the status of a format upgrade, as this node sees it.

use super::model::{GetUpgradeStatusResponse, UpgradeNode, UpgradeState};
use super::{Admin, hostname};
use std::collections::BTreeSet;
use troupe_base::format::SUPPORTED;
use troupe_control::ClusterFormat;

pub(crate) fn status(admin: &Admin) -> GetUpgradeStatusResponse {
    let ClusterFormat { active, target } = admin.control.snapshot().format;
    let nodes = nodes(admin);
    let is_newer =
        |node: &UpgradeNode| node.has_role && node.newest_format_version > Some(active.0);
    let (state, target_format_version) = if target > active {
        (UpgradeState::Finalizing, target.0)
    } else if nodes.iter().any(is_newer) {
        (UpgradeState::Unfinalized, active.0 + 1)
    } else {
        (UpgradeState::Finalized, active.0)
    };
    GetUpgradeStatusResponse {
        state,
        format_version: active.0,
        target_format_version,
        nodes,
    }
}

fn nodes(admin: &Admin) -> Vec<UpgradeNode> {
    let own = admin.identity.node;
    let peers = admin.node.peers();
    let with_role = admin.control.snapshot().layout.nodes();
    let up = peers
        .iter()
        .filter(|(_, peer)| peer.state.is_up())
        .map(|(id, _)| id);
    let ids: BTreeSet<_> = up.chain(&with_role).chain([&own]).collect();

    let nodes = ids.into_iter().map(|id| {
        let (hostname, build, formats) = match peers.get(id) {
            _ if *id == own => (
                Some(hostname()),
                Some(admin.identity.build.to_string()),
                Some(SUPPORTED),
            ),
            Some(peer) => (
                peer.hostname.clone(),
                peer.version.clone(),
                peer.build.filter(|_| peer.state.is_up()),
            ),
            None => (None, None, None),
        };
        let newest_format_version = formats.map(|formats| formats.newest.0);
        UpgradeNode {
            id: id.to_string(),
            hostname,
            build,
            has_role: with_role.contains(id),
            newest_format_version,
        }
    });
    nodes.collect()
}
