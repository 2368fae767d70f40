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
    /// Creates an address from `addr`. Fails if `addr` is longer than `PEER_ADDR_BYTES_MAX`.
    pub fn new(addr: &str) -> Result<AdvertisedAddr, AddrTooLong> {
        if addr.len() > PEER_ADDR_BYTES_MAX {
            return Err(AddrTooLong);
        }
        Ok(AdvertisedAddr(addr.into()))
    }

    /// Returns the address as `host:port`.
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

/// A node's identity in the membership protocol: its node id and a generation, which increases when
/// the node restarts or rejoins. Of two identities of the same node, the higher
/// [`MemberId::generation`] wins.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberId {
    pub node: NodeId,
    /// The node's boot number, which increases with each start unless the node's clock has moved
    /// backwards.
    pub boot: u64,
    /// The amount that rejoins since this start have added to the generation: see
    /// [`MemberId::renewed`].
    pub renewal: u64,
    /// The node's advertised address, if one is configured.
    pub addr: Option<AdvertisedAddr>,
}

impl MemberId {
    /// Creates the identity of a node that has just started.
    pub fn new(node: NodeId, boot: u64, addr: Option<AdvertisedAddr>) -> MemberId {
        MemberId {
            node,
            boot,
            renewal: 0,
            addr,
        }
    }

    /// Returns a placeholder identity for addressing the first packet to `node`, whose generation
    /// is not known yet.
    pub(super) fn any(node: NodeId) -> MemberId {
        MemberId::new(node, 0, None)
    }

    /// Returns the generation, which increases each time the node starts or rejoins after being
    /// declared down.
    pub fn generation(&self) -> u64 {
        self.boot.saturating_add(self.renewal)
    }

    /// Returns this identity with a higher generation, for rejoining after the node was declared
    /// down.
    ///
    /// The increment doubles each time, so a node whose clock has moved backwards by an hour
    /// exceeds its earlier generation after about twenty round trips.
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

/// A node's build version and host name, which it sends to its peers for display only.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct About {
    pub version: String,
    /// The host name of the node's machine.
    pub hostname: String,
}

impl About {
    /// Returns whether the version and the host name are each at most `ABOUT_BYTES_MAX` bytes long.
    pub fn is_short(&self) -> bool {
        self.version.len() <= ABOUT_BYTES_MAX && self.hostname.len() <= ABOUT_BYTES_MAX
    }
}

/// A member's state as this node sees it, ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MemberState {
    Up,
    /// The member missed a probe, and has a few seconds to refute the suspicion.
    Suspected,
    /// The member left the cluster, or did not refute a suspicion in time.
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

/// This node's view of another node in the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    pub state: MemberState,
    /// When this node learned of the member's current `state`, on the monotonic clock of the
    /// membership core.
    pub since: Duration,
    pub boot: u64,
    pub generation: u64,
    pub addr: Option<AdvertisedAddr>,
    /// How far the member's wall clock is ahead of this node's wall clock, in milliseconds,
    /// accurate to within a message's transit time. `None` until the first message from the member.
    pub clock_ahead_ms: Option<i64>,
    /// The member's build version and host name, once they have been received.
    pub about: Option<Arc<About>>,
}

/// An immutable snapshot of the membership state of all other nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Members(pub(super) BTreeMap<NodeId, Member>);

impl Members {
    /// Returns the entry for `node`, or `None` if `node` is unknown or is the local node.
    pub fn get(&self, node: NodeId) -> Option<&Member> {
        self.0.get(&node)
    }

    /// Returns all members, ordered by node id.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.0.iter().map(|(node, member)| (*node, member))
    }

    /// Returns the state of `node`. An unknown node counts as down.
    pub fn state(&self, node: NodeId) -> MemberState {
        self.0
            .get(&node)
            .map_or(MemberState::Down, |member| member.state)
    }
}
