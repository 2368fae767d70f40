//! The hello exchange, with which two nodes authenticate each other.
//!
//! ```text
//! dialer                   listener
//!   ── Hello, proof ──▶        admits or rejects
//!   ◀── Hello, proof ──        the link is up
//! ```
//!
//! Before the hellos, the TLS handshake has given each side the node id of its peer. The proof is
//! an HMAC of the TLS session's keying material, keyed with `rpc_secret`. A proof is valid for only
//! one session and one side, so it can be neither replayed nor reflected. While the secret is being
//! rotated, a node sends a proof for each of its two secrets, and two nodes connect if they have a
//! secret in common.

use super::{Duplicate, Link, PingCount};
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use std::fmt;
use troupe_base::format::{FormatRange, FormatVersion, SUPPORTED};
use troupe_base::ids::{ClusterId, NodeId};
use troupe_base::limits::PEER_ADDR_BYTES_MAX;

/// The format version of handshake frames. It never changes, so that any two builds can tell each
/// other why they cannot connect.
pub(crate) const HANDSHAKE_VERSION: u8 = FormatVersion::FIRST.0;

/// The first message that a node sends on a connection. New fields may only be appended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The format versions that the sender's build supports.
    pub(crate) build: FormatRange,
    /// Proof that the sender knows `rpc_secret`: an HMAC-SHA256 over the sender's side (dialer or
    /// listener) and this TLS session.
    pub(crate) proof: [u8; 32],
    /// The id of the sender's cluster, or `None` if the sender has not joined a cluster yet.
    pub(crate) cluster: Option<ClusterId>,
    /// The sender's boot number, which increases with each start.
    pub(crate) boot: u64,
    /// A random id of the sender's process.
    pub(crate) run: u64,
    /// The uptime of the sender's process in microseconds. If two processes use the same node key,
    /// the process with the longer uptime keeps running.
    pub(crate) uptime_us: u64,
    /// Whether this connection is the request link or the bulk link.
    pub(crate) link: Link,
    /// The sender's advertised address as `host:port`, if one is configured.
    pub(crate) public_addr: Option<String>,
    /// Set if the sender rejects the receiver because an older process with the receiver's node key
    /// is running. The receiver must exit.
    pub(crate) duplicate: Option<Box<Duplicate>>,
    /// A second proof, computed like `proof` but with `rpc_secret_previous`. Set only while the
    /// secret is being rotated.
    pub(crate) previous_proof: Option<[u8; 32]>,
    /// The format version of the sender's cluster, or `None` if the sender has not joined a cluster
    /// yet.
    pub(crate) format: Option<FormatVersion>,
    /// The number of the sender's pings that each of the receiver's most recent processes has
    /// answered. If the receiver's own count is lower, its memory was rolled back (for example by a
    /// VM snapshot) and it must exit.
    pub(crate) ping_counts: Vec<PingCount>,
    /// The port on which the sender listens. If `public_addr` is not set, peers dial this port at
    /// the source IP address of the connection.
    pub(crate) port: u16,
}

/// The reason why a node rejects or closes a connection. The variant order is part of the wire
/// format, so only append variants.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Goodbye {
    /// The proof in the hello does not match the `rpc_secret` of the node that checked it.
    #[error("the nodes have different values of `rpc_secret`")]
    RpcSecretMismatch,
    #[error(
        "the nodes belong to different clusters: check the address. If one of the two is to join \
         the other's cluster without its own data, stop it, move everything out of its \
         `metadata_dir`, run `troupe node init`, and start it"
    )]
    ClusterIdMismatch,
    /// The build of one of the two nodes is too old or too new for the format version that the link
    /// must use.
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

    /// Adds the previous secret, which is also accepted while the secret is being rotated.
    #[must_use]
    pub fn with_previous(self, previous: Option<[u8; 32]>) -> RpcSecret {
        RpcSecret { previous, ..self }
    }

    /// Computes the proof that `side` knows the current secret. `session` is the keying material
    /// exported from the TLS session.
    pub(crate) fn prove(&self, side: ConnectionSide, session: &[u8; 32]) -> [u8; 32] {
        mac(&self.current, side, session)
            .finalize()
            .into_bytes()
            .into()
    }

    /// Computes the proof that `side` knows the previous secret, or returns `None` if no previous
    /// secret is configured.
    pub(crate) fn prove_previous(
        &self,
        side: ConnectionSide,
        session: &[u8; 32],
    ) -> Option<[u8; 32]> {
        self.previous
            .map(|previous| RpcSecret::new(previous).prove(side, session))
    }

    /// Returns whether `hello`, sent by `side`, contains a valid proof of the current or the
    /// previous secret. The check takes the same time for every wrong proof.
    fn is_proven(&self, side: ConnectionSide, session: &[u8; 32], hello: &Hello) -> bool {
        [self.current].iter().chain(&self.previous).any(|secret| {
            let is_right =
                |proof: &[u8; 32]| mac(secret, side, session).verify_slice(proof).is_ok();
            is_right(&hello.proof) || hello.previous_proof.as_ref().is_some_and(is_right)
        })
    }
}

fn mac(secret: &[u8; 32], side: ConnectionSide, session: &[u8; 32]) -> Hmac<Sha256> {
    // HMAC accepts keys of any length.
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

/// The local node's state, against which a peer's hello is checked.
pub struct HelloCheck<'a> {
    pub own: NodeId,
    /// The random id of the local process.
    pub run: u64,
    pub secret: &'a RpcSecret,
    /// The id of the local node's cluster, or `None` if the node has not joined a cluster yet.
    pub cluster: Option<ClusterId>,
    /// The format version of the local node's cluster, or `None` if the node has not joined a
    /// cluster yet.
    pub format: Option<FormatVersion>,
    /// The keying material that TLS exports for this session.
    pub session: [u8; 32],
}

impl HelloCheck<'_> {
    /// Checks the hello that `peer` sent as `side`. Returns the format version that the link starts
    /// with, or the reason to reject the peer.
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
        // Use the higher version, because one of the two nodes may not know yet that the cluster's
        // version was raised.
        let agreed = agree(self.format.max(hello.format), SUPPORTED, hello.build);
        agreed
            .map(|version| version.0)
            .map_err(Goodbye::FormatVersionMismatch)
    }
}

#[cfg(test)]
mod tests;

/// The details of two nodes that have no usable format version in common. On the wire, `own` and
/// `peer` are from the sender's point of view. The fields must never change, so that every build
/// can decode them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct VersionMismatch {
    cluster: Option<FormatVersion>,
    own: FormatRange,
    peer: FormatRange,
}

impl VersionMismatch {
    /// Returns the mismatch from the other node's point of view, by swapping `own` and `peer`.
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
            return write!(f, ": install the same build on both");
        };

        let (node, build) = if own.contains(cluster) {
            ("the peer", peer)
        } else {
            ("this node", own)
        };
        let (age, step) = match build.newest < cluster {
            true => ("old", "install the build of the other nodes on it"),
            false => (
                "new",
                "install the build of the other nodes on it, or upgrade them and run `troupe \
                 upgrade finalize`",
            ),
        };
        write!(
            f,
            ", and the cluster uses {cluster}, so {node} is too {age}: {step}"
        )
    }
}

/// Chooses the format version of a link: the version of the `cluster` if either node has joined
/// one, and otherwise the oldest version that both nodes support. Fails if either node does not
/// support the chosen version.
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
