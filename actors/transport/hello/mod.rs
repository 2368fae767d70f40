//! The hello exchange, with which two nodes authenticate each other.
//!
//! ```text
//! dialer                   listener
//!   ── Hello, proof ──▶        admits or rejects
//!   ◀── Hello, proof ──        the link is up
//! ```
//!
//! Before the hellos, TLS has given each side the other's node id. The proof is an HMAC of the TLS
//! session under `rpc_secret`. It is valid for one session and one side, so it can be neither
//! replayed nor reflected. During a rotation a node proves both of its secrets, and two nodes link
//! if they have one in common.

use super::{Duplicate, Link, PingCount};
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use std::fmt;
use troupe_base::format::{FormatRange, FormatVersion, SUPPORTED};
use troupe_base::ids::{ClusterId, NodeId};
use troupe_base::limits::PEER_ADDR_BYTES_MAX;

/// The version of the frames of a handshake. It never changes, so that any two programs can tell
/// why they do not link.
pub(crate) const HANDSHAKE_VERSION: u8 = FormatVersion::FIRST.0;

/// A node's first message on a connection. Fields are only ever appended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The format versions that it supports.
    pub(crate) build: FormatRange,
    /// Proof that it knows `rpc_secret`: HMAC-SHA256 over its side and this TLS session.
    pub(crate) proof: [u8; 32],
    /// Its cluster, once it has one.
    pub(crate) cluster: Option<ClusterId>,
    /// Its boot number, which increases with each start.
    pub(crate) boot: u64,
    /// A random id of its process.
    pub(crate) run: u64,
    /// The uptime of its process in microseconds. Of two processes with one key, the older one
    /// stays.
    pub(crate) uptime_us: u64,
    /// What the connection is for.
    pub(crate) link: Link,
    /// Its advertised address as `host:port`, if one is configured.
    pub(crate) public_addr: Option<String>,
    /// Set if the receiver is rejected because an older process with its key is running. The
    /// receiver must exit.
    pub(crate) duplicate: Option<Box<Duplicate>>,
    /// The same proof under `rpc_secret_previous`, while the secret is rotated.
    pub(crate) previous_proof: Option<[u8; 32]>,
    /// The format version of its cluster, once it has one.
    pub(crate) format: Option<FormatVersion>,
    /// How many of its pings the receiver's latest processes have answered. A receiver that is
    /// behind must exit.
    pub(crate) ping_counts: Vec<PingCount>,
    /// The port on which it listens. Without `public_addr`, peers dial this port at the address
    /// that its connection comes from.
    pub(crate) port: u16,
}

/// Why a node rejects another. The variant order is the wire format: append only.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Goodbye {
    /// The proof is not that of this node's `rpc_secret`.
    #[error("the nodes have different values of `rpc_secret`")]
    RpcSecretMismatch,
    #[error(
        "the nodes belong to different clusters: check the address. If one of the two is to join \
         the other's cluster without its own data, stop it, move everything out of its \
         `metadata_dir`, run `troupe node init`, and start it"
    )]
    ClusterIdMismatch,
    /// One of the programs is too old or too new.
    #[error("{0}")]
    FormatVersionMismatch(VersionMismatch),
    #[error("the node was removed from the cluster: `node connect` readmits it")]
    Removed,
    /// The node has connected to itself.
    #[error("the address is the node's own")]
    Oneself,
    #[error("the hello cannot be read")]
    Malformed,
    #[error("the node is stopping")]
    Stopping,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnectionSide {
    Dialer,
    Listener,
}

/// The secret that all nodes of a cluster share: `rpc_secret`.
#[derive(Clone)]
pub struct RpcSecret {
    current: [u8; 32],
    previous: Option<[u8; 32]>,
}

impl RpcSecret {
    pub fn new(bytes: [u8; 32]) -> RpcSecret {
        RpcSecret {
            current: bytes,
            previous: None,
        }
    }

    /// The same, with a second secret that is valid during a rotation.
    #[must_use]
    pub fn with_previous(self, previous: Option<[u8; 32]>) -> RpcSecret {
        RpcSecret { previous, ..self }
    }

    /// The proof of `side` for the TLS session that exports `session`.
    pub(crate) fn prove(&self, side: ConnectionSide, session: &[u8; 32]) -> [u8; 32] {
        mac(&self.current, side, session)
            .finalize()
            .into_bytes()
            .into()
    }

    /// The same under the previous secret.
    pub(crate) fn prove_previous(
        &self,
        side: ConnectionSide,
        session: &[u8; 32],
    ) -> Option<[u8; 32]> {
        self.previous
            .map(|previous| RpcSecret::new(previous).prove(side, session))
    }

    /// Whether the hello of `side` proves one of the secrets. Takes the same time for every wrong
    /// proof.
    fn is_proven(&self, side: ConnectionSide, session: &[u8; 32], hello: &Hello) -> bool {
        [self.current].iter().chain(&self.previous).any(|secret| {
            let is_right =
                |proof: &[u8; 32]| mac(secret, side, session).verify_slice(proof).is_ok();
            is_right(&hello.proof) || hello.previous_proof.as_ref().is_some_and(is_right)
        })
    }
}

fn mac(secret: &[u8; 32], side: ConnectionSide, session: &[u8; 32]) -> Hmac<Sha256> {
    // An HMAC takes keys of every length.
    let mut mac = match Hmac::<Sha256>::new_from_slice(secret) {
        Ok(mac) => mac,
        Err(impossible) => unreachable!("{impossible}"),
    };
    mac.update(match side {
        ConnectionSide::Dialer => b"troupe rpc dialer",
        ConnectionSide::Listener => b"troupe rpc listener",
    });
    mac.update(session);
    mac
}

/// The local facts against which a peer's hello is checked.
pub struct HelloCheck<'a> {
    pub own: NodeId,
    /// The id of its process.
    pub run: u64,
    pub secret: &'a RpcSecret,
    /// This node's cluster, once it has one.
    pub cluster: Option<ClusterId>,
    /// That cluster's format version.
    pub format: Option<FormatVersion>,
    /// The keying material that TLS exports for this session.
    pub session: [u8; 32],
}

impl HelloCheck<'_> {
    /// Checks the hello that `peer` sent from `side`, and returns the format version with which the
    /// link begins.
    pub fn admit(&self, peer: NodeId, side: ConnectionSide, hello: &Hello) -> Result<u8, Goodbye> {
        if !self.secret.is_proven(side, &self.session, hello) {
            return Err(Goodbye::RpcSecretMismatch);
        }
        if hello
            .public_addr
            .as_ref()
            .is_some_and(|addr| addr.len() > PEER_ADDR_BYTES_MAX)
        {
            return Err(Goodbye::Malformed);
        }
        if peer == self.own && hello.run == self.run {
            return Err(Goodbye::Oneself);
        }
        match (self.cluster, hello.cluster) {
            (Some(own), Some(other)) if own != other => return Err(Goodbye::ClusterIdMismatch),
            (Some(_) | None, Some(_) | None) => {}
        }
        // One of the two may not know yet that the version has risen.
        let agreed = agree(self.format.max(hello.format), SUPPORTED, hello.build);
        agreed
            .map(|version| version.0)
            .map_err(Goodbye::FormatVersionMismatch)
    }
}

#[cfg(test)]
mod tests;

/// Two nodes cannot speak with each other. It is sent as the sender sees it, and its fields never
/// change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct VersionMismatch {
    cluster: Option<FormatVersion>,
    own: FormatRange,
    peer: FormatRange,
}

impl VersionMismatch {
    /// The same, as the other node sees it.
    pub(crate) fn reversed(self) -> VersionMismatch {
        VersionMismatch {
            own: self.peer,
            peer: self.own,
            ..self
        }
    }
}

impl fmt::Display for VersionMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let VersionMismatch { cluster, own, peer } = *self;
        write!(
            f,
            "this node supports format version {own}, the peer {peer}"
        )?;
        let Some(cluster) = cluster else {
            return write!(f, ": install the same program on both");
        };

        let (node, build) = if own.contains(cluster) {
            ("the peer", peer)
        } else {
            ("this node", own)
        };
        let (age, step) = match build.newest < cluster {
            true => ("old", "install the program of the other nodes on it"),
            false => (
                "new",
                "install the program of the other nodes on it, or upgrade them and run `troupe upgrade finalize`",
            ),
        };
        write!(
            f,
            ", and the cluster uses {cluster}, so {node} is too {age}: {step}"
        )
    }
}

/// The version to speak: that of the `cluster`, if either node has one, and otherwise the oldest
/// that both support.
pub(crate) fn agree(
    cluster: Option<FormatVersion>,
    own: FormatRange,
    peer: FormatRange,
) -> Result<FormatVersion, VersionMismatch> {
    let version = cluster.unwrap_or(own.oldest.max(peer.oldest));
    (own.contains(version) && peer.contains(version))
        .then_some(version)
        .ok_or(VersionMismatch { cluster, own, peer })
}
