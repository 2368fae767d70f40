//! The state of other nodes, combined from the links and from membership.

use std::collections::{BTreeMap, BTreeSet};
use troupe_admin::{PeerInfo, PeerLiveness};
use troupe_base::ids::NodeId;
use troupe_control::membership::{Member, MemberState, Membership};
use troupe_transport::LinkState;

pub(super) fn seen(
    links: &BTreeMap<NodeId, LinkState>,
    membership: &Membership,
) -> BTreeMap<NodeId, PeerInfo> {
    let members = membership.members();
    let nodes: BTreeSet<NodeId> = links.keys().copied().chain(members.iter().map(|(node, _)| node)).collect();
    let peer = |node: NodeId| {
        let (link, member) = (links.get(&node), members.get(node));
        let about = member.and_then(|member| member.about.as_ref());
        let gossiped_addr = member.and_then(|member| member.addr.as_ref()).map(ToString::to_string);
        PeerInfo {
            state: state(link, member),
            since_s: member.map(|member| membership.ago(member.since).as_secs()),
            addr: gossiped_addr.or_else(|| link.and_then(|link| link.addr.clone())),
            version: about.map(|about| about.version.clone()),
            program: link.and_then(|link| link.program),
            hostname: about.map(|about| about.hostname.clone()),
            clock_ahead_ms: member.and_then(|member| member.clock_ahead_ms),
            disk: link.filter(|link| link.is_up).map(|link| link.condition.disk).unwrap_or_default(),
        }
    };
    nodes.into_iter().map(|node| (node, peer(node))).collect()
}

/// Both sources are needed: a hanging node keeps its links for a while, and a node that is cut off only from this one
/// still runs.
fn state(link: Option<&LinkState>, member: Option<&Member>) -> PeerLiveness {
    match (link.is_some_and(|link| link.is_up), member.map(|member| member.state)) {
        (true, None | Some(MemberState::Up)) => PeerLiveness::Up,
        (true, Some(MemberState::Suspected)) => PeerLiveness::Suspected,
        (false, Some(MemberState::Up | MemberState::Suspected)) => PeerLiveness::NotConnected,
        (_, Some(MemberState::Down)) | (false, None) => PeerLiveness::Down,
    }
}
