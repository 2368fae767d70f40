//! A member's identity. Every packet contains it, encoded with postcard:
//!
//! ```text
//! node [32] ‖ boot varint u64 ‖ renewal varint u64 ‖ 0, or 1 ‖ length varint ‖ address
//! ```

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::ids::NodeId;
use troupe_base::limits::{ABOUT_BYTES_MAX, PEER_ADDR_BYTES_MAX};

/// The address that a node advertises: a host name or an IP address, and a port.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AdvertisedAddr(Arc<str>);

/// An address has more than [`PEER_ADDR_BYTES_MAX`] bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("an address of a node may have at most {PEER_ADDR_BYTES_MAX} bytes")]
pub struct AddrTooLong;

impl AdvertisedAddr {
    /// Checks the length.
    pub fn new(addr: &str) -> Result<AdvertisedAddr, AddrTooLong> {
        if addr.len() > PEER_ADDR_BYTES_MAX {
            return Err(AddrTooLong);
        }
        Ok(AdvertisedAddr(addr.into()))
    }

    /// As `host:port`.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for AdvertisedAddr {
    type Error = AddrTooLong;

    fn try_from(addr: String) -> Result<AdvertisedAddr, AddrTooLong> {
        AdvertisedAddr::new(&addr)
    }
}

impl From<AdvertisedAddr> for String {
    fn from(addr: AdvertisedAddr) -> String {
        addr.0.as_ref().to_owned()
    }
}

impl fmt::Display for AdvertisedAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// One generation of a node. Of two ids of the same node, the one with the higher
/// [`MemberId::generation`] wins.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberId {
    pub node: NodeId,
    /// Its boot number, which increases with each start unless its clock steps back.
    pub boot: u64,
    /// The amount added to the boot number since the start: see [`MemberId::renewed`].
    pub renewal: u64,
    /// Its advertised address, if one is configured.
    pub addr: Option<AdvertisedAddr>,
}

impl MemberId {
    /// A node that has just started.
    pub fn new(node: NodeId, boot: u64, addr: Option<AdvertisedAddr>) -> MemberId {
        MemberId {
            node,
            boot,
            renewal: 0,
            addr,
        }
    }

    /// The addressee of a first packet: the node in any generation.
    pub(super) fn any(node: NodeId) -> MemberId {
        MemberId::new(node, 0, None)
    }

    /// Increases with each start and each renewal.
    pub fn generation(&self) -> u64 {
        self.boot.saturating_add(self.renewal)
    }

    /// The node's next generation. The step doubles each time, so a node whose clock was set back
    /// by an hour exceeds its earlier generation after some twenty round trips.
    #[must_use]
    pub fn renewed(&self) -> MemberId {
        let renewal = self.renewal.saturating_mul(2).saturating_add(1);
        MemberId {
            renewal,
            ..self.clone()
        }
    }
}

impl foca::Identity for MemberId {
    type Addr = NodeId;

    fn renew(&self) -> Option<MemberId> {
        let renewed = self.renewed();
        let is_later = renewed.generation() > self.generation();
        is_later.then_some(renewed)
    }

    fn addr(&self) -> NodeId {
        self.node
    }

    fn win_addr_conflict(&self, other: &MemberId) -> bool {
        let rank = |id: &MemberId| (id.generation(), id.boot, id.addr.clone());
        rank(self) > rank(other)
    }
}

/// A node's description of itself, for display only.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct About {
    pub version: String,
    /// The host name of its machine.
    pub hostname: String,
}

impl About {
    /// Whether both texts are within their limit.
    pub fn is_short(&self) -> bool {
        self.version.len() <= ABOUT_BYTES_MAX && self.hostname.len() <= ABOUT_BYTES_MAX
    }
}

/// A member's state as this node sees it, ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MemberState {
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
    pub state: MemberState,
    /// When this node learned of that state, by the monotonic clock that the core is given.
    pub since: Duration,
    pub boot: u64,
    pub generation: u64,
    pub addr: Option<AdvertisedAddr>,
    /// How far its wall clock is ahead of this node's, in milliseconds, give or take the time of a
    /// message; `None` before the first message.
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
        self.0
            .get(&node)
            .map_or(MemberState::Down, |member| member.state)
    }
}
