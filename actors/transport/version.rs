//! Which format version two nodes speak, and what each says if there is none.

use serde::{Deserialize, Serialize};
use std::fmt;
use troupe_base::format::{FormatRange, FormatVersion};

/// Two nodes cannot speak with each other. It is sent as the sender sees it, and its fields never change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct VersionMismatch {
    cluster: Option<FormatVersion>,
    own: FormatRange,
    peer: FormatRange,
}

impl VersionMismatch {
    /// The same, as the other node sees it.
    pub(crate) fn reversed(self) -> VersionMismatch {
        VersionMismatch { own: self.peer, peer: self.own, ..self }
    }
}

impl fmt::Display for VersionMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let VersionMismatch { cluster, own, peer } = *self;
        write!(f, "this node supports format version {own}, the peer {peer}")?;
        let Some(cluster) = cluster else { return write!(f, ": install the same program on both") };
        let (node, program) = if own.contains(cluster) { ("the peer", peer) } else { ("this node", own) };
        let (age, step) = match program.newest < cluster {
            true => ("old", "install the program of the other nodes on it"),
            false => (
                "new",
                "install the program of the other nodes on it, or upgrade them and run `troupe upgrade finalize`",
            ),
        };
        write!(f, ", and the cluster uses {cluster}, so {node} is too {age}: {step}")
    }
}

/// The version to speak: that of the `cluster`, if either node has one, and otherwise the oldest that both support.
pub(crate) fn agree(
    cluster: Option<FormatVersion>,
    own: FormatRange,
    peer: FormatRange,
) -> Result<FormatVersion, VersionMismatch> {
    let version = cluster.unwrap_or(own.oldest.max(peer.oldest));
    (own.contains(version) && peer.contains(version)).then_some(version).ok_or(VersionMismatch {
        cluster,
        own,
        peer,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: FormatRange = FormatRange { oldest: FormatVersion(1), newest: FormatVersion(2) };
    const NEW: FormatRange = OLD.next();

    #[test]
    fn nodes_speak_the_version_of_their_cluster_although_they_know_a_newer_one() {
        for (own, peer) in [(OLD, NEW), (NEW, OLD), (NEW, NEW)] {
            assert_eq!(agree(Some(OLD.newest), own, peer), Ok(OLD.newest));
            assert_eq!(agree(None, own, peer), Ok(OLD.newest));
        }
    }

    #[test]
    fn both_sides_say_which_node_is_too_old_or_too_new() {
        for (cluster, at_old, at_new) in [
            (
                NEW.newest,
                "1 to 2, the peer 2 to 3, and the cluster uses 3, so this node is too old",
                "the peer is too old",
            ),
            (OLD.oldest, "the cluster uses 1, so the peer is too new", "this node is too new"),
        ] {
            let mismatch = agree(Some(cluster), OLD, NEW).unwrap_err();
            assert!(mismatch.to_string().contains(at_old), "{mismatch}");
            assert!(mismatch.reversed().to_string().contains(at_new), "{}", mismatch.reversed());
        }
        assert!(agree(None, OLD, NEW.next()).is_err());
    }
}
