//! Signature chains, with which a lagging node verifies newer layout versions from any peer.
//!
//! The hash of the first version is the cluster id. Each later version contains the hash of its
//! parent, and is signed by a node that has a role in the parent, or that regains its role because
//! the version is a cancellation. A node that was restored from an old disk snapshot can therefore
//! trust peers that have joined since.

use super::layout::LayoutVersion;
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use troupe_base::ids::NodeId;

/// The Ed25519 signature of the node at which a layout version was applied. Persisted as postcard,
/// fields in this order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct LayoutSignature {
    signer: NodeId,
    halves: [[u8; 32]; 2],
}

impl LayoutSignature {
    pub(super) fn new(key: &SigningKey, version: &LayoutVersion) -> LayoutSignature {
        let signature = key.sign(&signed_bytes(version));
        let signer = NodeId(key.verifying_key().to_bytes());
        LayoutSignature {
            signer,
            halves: [*signature.r_bytes(), *signature.s_bytes()],
        }
    }

    /// Whether one of `signers` has signed `version` as the successor of `parent`.
    pub(super) fn links(
        &self,
        parent: &LayoutVersion,
        version: &LayoutVersion,
        signers: &BTreeSet<NodeId>,
    ) -> bool {
        let signature = Signature::from_components(self.halves[0], self.halves[1]);
        let verify = |key: VerifyingKey| key.verify_strict(&signed_bytes(version), &signature);
        signers.contains(&self.signer)
            && version.parent == parent.id()
            && VerifyingKey::from_bytes(&self.signer.0)
                .and_then(verify)
                .is_ok()
    }
}

/// Returns the bytes that are signed for `version`: a fixed prefix and the version's id. The prefix
/// distinguishes these signatures from the TLS signatures that the same key makes.
fn signed_bytes(version: &LayoutVersion) -> Vec<u8> {
    [&b"troupe layout version"[..], &version.id().0].concat()
}
