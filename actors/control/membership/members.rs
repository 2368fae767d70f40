use super::about::About;
use super::identity::AdvertisedAddr;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::ids::NodeId;

/// A member's state as this node sees it, ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MemberState {
    /// It answers.
    Up,
    /// It missed a probe, and has a few seconds to refute the suspicion.
    Suspected,
    /// It left, or did not refute a suspicion.
    Down,
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MemberState::Up => "up",
            MemberState::Suspected => "suspected",
            MemberState::Down => "down",
        })
    }
}

/// A node other than this one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Its state.
    pub state: MemberState,
    /// When this node learned of that state, by the monotonic clock that the core is given.
    pub since: Duration,
    /// Its current boot number.
    pub boot: u64,
    /// Its current generation.
    pub generation: u64,
    /// Its advertised address.
    pub addr: Option<AdvertisedAddr>,
    /// How far its wall clock is ahead of this node's, in milliseconds, give or take the time of a message; `None`
    /// before the first message.
    pub clock_ahead_ms: Option<i64>,
    /// Its description of itself, once received.
    pub about: Option<Arc<About>>,
}

/// An immutable snapshot of the other nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Members(pub(super) BTreeMap<NodeId, Member>);

impl Members {
    /// The entry of `node`. `None` for an unknown node and for this node.
    pub fn get(&self, node: NodeId) -> Option<&Member> {
        self.0.get(&node)
    }

    /// All members, ordered by id.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.0.iter().map(|(node, member)| (*node, member))
    }

    /// The state of `node`. An unknown node counts as down.
    pub fn state(&self, node: NodeId) -> MemberState {
        self.0.get(&node).map_or(MemberState::Down, |member| member.state)
    }
}
