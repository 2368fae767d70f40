//! The invariants of every read quorum of voting replicas.

use crate::cluster::{Cluster, View};

impl Cluster {
    /// Reads every quorum of voting replicas, and completes the open read at each replica.
    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        let acknowledged: Vec<bool> = self
            .writes()
            .iter()
            .map(|write| write.is_acknowledged)
            .collect();
        for (a, b) in self
            .read_quorums()
            .into_iter()
            .filter(|(a, b)| self.votes(*a) && self.votes(*b))
        {
            self.check(&self.view(a), &self.view(b), &acknowledged)
                .map_err(|what| format!("{what} at {a}, {b}"))?;
        }
        let Some((at, early, acknowledged)) = self.read_in_progress() else {
            return Ok(());
        };
        for a in (0..self.copies()).filter(|a| *a != at && self.votes(*a)) {
            self.check(early, &self.view(a), acknowledged)
                .map_err(|what| format!("{what} at {at} and later {a}"))?;
        }
        Ok(())
    }

    /// Checks that all replicas vote and store the same values once the cluster is quiescent.
    pub(crate) fn becomes_equal(&self) -> Result<(), String> {
        let mut rested = self.clone();
        rested.becomes_quiescent();
        rested.check_invariants()?;
        let hashes: Vec<u64> = (0..self.copies())
            .map(|at| rested.view(at).state_hash())
            .collect();
        if hashes.iter().any(|hash| *hash != hashes[0])
            || (0..self.copies()).any(|at| !rested.votes(at))
        {
            return Err(format!("replicas differ at rest: {hashes:?}"));
        }
        Ok(())
    }

    /// `acknowledged` marks the writes that were acknowledged when the read began.
    fn check(&self, a: &View, b: &View, acknowledged: &[bool]) -> Result<(), String> {
        let shown = self.returned_by(a, b);
        for (number, write) in self.writes().iter().enumerate() {
            let was = |number: usize| acknowledged.get(number).copied().unwrap_or(false);
            if shown.contains(&number) {
                if let Some(covering) = write.covered_by.iter().find(|covering| was(**covering)) {
                    return Err(format!(
                        "write {number} is returned, although the acknowledged write {covering} covered it"
                    ));
                }
            } else if was(number) && write.covered_by.is_empty() {
                return Err(format!(
                    "write {number} was acknowledged, no write covered it, and it is not returned"
                ));
            }
        }
        Ok(())
    }
}
