//! A node's position in its cluster's sequence of decrees.

use troupe_base::ids::ClusterId;

/// A node's cluster and last decree. Persisted in the same transaction as the decree's rows.
///
/// ```text
/// cluster id[32], zeros for none ‖ decided u64 BE        always 40 bytes: fits in a full store
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct DecreePosition {
    /// The cluster that the node belongs to.
    pub(super) cluster: Option<ClusterId>,
    /// The node holds the rows of all decrees up to this number.
    pub(super) decided: u64,
}

impl DecreePosition {
    pub(super) fn encode(self) -> Vec<u8> {
        let cluster = self.cluster.map_or([0; 32], |cluster| cluster.0);
        [&cluster[..], &self.decided.to_be_bytes()].concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<DecreePosition> {
        let (cluster, decided) = bytes.split_first_chunk::<32>()?;
        let cluster = (*cluster != [0; 32]).then_some(ClusterId(*cluster));
        Some(DecreePosition { cluster, decided: u64::from_be_bytes(decided.try_into().ok()?) })
    }
}
