//! The invariants that must hold in every state.

use super::{COUNTERS, Cluster, ITEM, Node, Racer, Wish};
use troupe_shard::WriteError;

/// The promise that is broken, if one is.
type Checked = Result<(), &'static str>;

impl Cluster {
    pub(crate) fn check(&self) -> Checked {
        // Leaders that compete or stall are no fault.
        let is_disturbed = self.timeouts > 0 || self.crashes > 0 || self.uncompared.is_some();
        for error in self
            .results
            .iter()
            .flatten()
            .filter_map(|result| result.as_ref().err())
        {
            require(
                error.is_certainly_not_stored() || is_disturbed,
                "an outcome is unknown only after a fault",
            )?;
            require(
                *error != WriteError::IdExpired || self.purges > 0,
                "an id expires only by a purge",
            )?;
        }
        let saw_all = self
            .found_nothing
            .iter()
            .all(|racer| self.acknowledged_before[*racer] == 0);
        require(saw_all, "a take sees what was acknowledged before it")?;
        self.check_creations()?;
        self.check_copies()?;
        self.check_reads()
    }

    /// Whether a racer has won, or one whose leader may make an offer has lost.
    pub(crate) fn has_winner(&self) -> bool {
        let has_lost = |(result, racer): (&_, &Racer)| {
            racer.offers && matches!(result, &Some(Err(WriteError::ConditionFailed(_))))
        };
        self.acknowledged()
            .any(|wish| matches!(wish, Wish::Create | Wish::Count { .. } | Wish::Take))
            || self.results.iter().zip(self.racers).any(has_lost)
    }

    pub(super) fn acknowledged(&self) -> impl Iterator<Item = Wish> {
        let racers = self.results.iter().zip(self.racers);
        racers
            .filter(|(result, _)| **result == Some(Ok(())))
            .map(|(_, racer)| racer.wish)
    }

    fn check_creations(&self) -> Checked {
        let creates = |racer: &usize| self.racers[*racer].wish == Wish::Create;
        let winners: Vec<usize> = self
            .ever_stored
            .iter()
            .map(|racer| usize::from(*racer))
            .filter(creates)
            .collect();
        require(winners.len() <= 1, "at most one racer creates the item")?;
        let saw_none = winners
            .iter()
            .all(|winner| self.acknowledged_before[*winner] == 0);
        require(
            saw_none,
            "a racer sees what was acknowledged before it began",
        )?;
        for (racer, result) in self
            .results
            .iter()
            .enumerate()
            .filter(|(racer, _)| creates(racer))
        {
            let holds = |node: &Node| {
                node.rows[ITEM]
                    .siblings()
                    .any(|(_, value)| value.bytes() == Some(&[racer as u8]))
            };
            match result {
                Some(Ok(())) => require(self.is_read(holds), "every read finds the winner")?,
                Some(Err(error)) if error.is_certainly_not_stored() => {
                    require(
                        !winners.contains(&racer),
                        "a refused write never takes effect",
                    )?;
                    let is_lost = matches!(error, WriteError::ConditionFailed(_));
                    let is_found = self.is_read(|node| !node.rows[ITEM].is_tombstone());
                    require(!is_lost || is_found, "every read finds why a racer lost")?;
                }
                Some(Err(_)) | None => {}
            }
        }
        Ok(())
    }

    fn check_copies(&self) -> Checked {
        let is_once = self.counts.len() <= 1 && self.counts.iter().all(|(_, count)| count == b"1");
        require(is_once, "a request takes effect at most once")?;
        require(self.answers.len() <= 1, "all answers to a request agree")?;
        let racers = self.results.iter().zip(self.racers);
        let mut may_have_counted = false;
        for (result, _) in racers.filter(|(_, racer)| matches!(racer.wish, Wish::Count { .. })) {
            may_have_counted |=
                !matches!(result, Some(Err(error)) if error.is_certainly_not_stored());
            match result {
                Some(Ok(())) => {
                    require(
                        self.is_read(has_counted),
                        "every read finds an acknowledged request",
                    )?;
                }
                Some(Err(WriteError::ConditionFailed(_))) => {
                    require(
                        self.counts.is_empty(),
                        "a refused request never takes effect",
                    )?;
                }
                Some(Err(_)) | None => {}
            }
        }
        require(
            may_have_counted || self.counts.is_empty(),
            "a copy that was not applied has no effect",
        )
    }

    fn check_reads(&self) -> Checked {
        for (racer, found) in &self.reads {
            require(
                found[0] == found[1],
                "a read sees all of a transaction or nothing",
            )?;
            // A racer that waits begins when the leaders before it have ended.
            let is_repeated = self.racers[*racer..]
                .iter()
                .any(|later| matches!(later.wish, Wish::Count { .. }));
            let is_last_word = self.racers[*racer].waits && !is_repeated;
            require(
                found[0] || !is_last_word || self.counts.is_empty(),
                "a request that had ended takes no effect after a read that did not see it",
            )?;
            match found[0] {
                true => require(
                    self.is_read(has_counted),
                    "every read finds what an earlier one found",
                )?,
                false => require(
                    self.acknowledged_before[*racer] == 0,
                    "a read sees what was acknowledged before it",
                )?,
            }
        }
        Ok(())
    }

    /// Whether every majority has a replica that shows something. One that has lost its disk is not
    /// read.
    fn is_read(&self, is_shown: impl Fn(&Node) -> bool) -> bool {
        let replicas = self.versions[0].iter().map(|node| &*self.nodes[*node]);
        replicas
            .filter(|node| node.shard.status().may_vote() && !is_shown(node))
            .count()
            <= self.versions[0].len() / 2
    }
}

fn has_counted(node: &Node) -> bool {
    COUNTERS.iter().all(|row| !node.rows[*row].is_tombstone())
}

fn require(holds: bool, promise: &'static str) -> Checked {
    if holds { Ok(()) } else { Err(promise) }
}
