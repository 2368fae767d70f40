//! The limits that a seed can lower, as FoundationDB's simulator does with its knobs. With the
//! default limits, the clients' few items would never fill a page, batch or queue.

use crate::plan::Scenario;
use crate::run::Phase;
use std::collections::BTreeMap;
use troupe_base::knob::{self, Knob};
use troupe_test_fakes::random::Random;

/// At these limits, work takes more steps or another path. Each line is drawn as a whole, and at
/// times doubled or tripled.
const STEPS: &[&[(Knob, usize)]] = &[
    // Their ratio is bounded by the size of a message.
    &[
        (Knob::AntiEntropyListRows, 2),
        (Knob::AntiEntropyScanRows, 4),
    ],
    &[(Knob::AntiEntropyListedKeys, 2)],
    &[(Knob::AntiEntropyRemovedRows, 2)],
    &[(Knob::AntiEntropyStatesBytes, 100)],
    &[(Knob::ChangeLogBytes, 400)],
    &[(Knob::ChangeLogScan, 2)],
    &[(Knob::TransactionGroupBytes, 1)],
    &[(Knob::CommitGroupBatches, 2)],
    &[(Knob::HeadScanCost, 2000)],
    &[(Knob::IndexPageRows, 1)],
    &[(Knob::MergeBulkBytes, 200)],
    &[(Knob::NamedWriters, 1)],
    &[(Knob::PageItems, 2)],
    &[(Knob::ProposalKeptBytes, 1000), (Knob::SentCopyBytes, 0)],
    &[(Knob::ShardYieldMessages, 1)],
    &[(Knob::TombstoneStepRows, 2)],
    &[(Knob::WatchIdIntervalBytes, 1)],
];

/// At these limits, calls are refused.
const QUEUES: &[&[(Knob, usize)]] = &[
    &[(Knob::ConditionalQueue, 1)],
    &[(Knob::ShardWritesInFlight, 2)],
];

/// All nodes of a run have the same.
#[derive(Debug, Default)]
pub(crate) struct TinyLimits {
    steps: BTreeMap<Knob, usize>,
    queues: BTreeMap<Knob, usize>,
    /// A shard reads this one at its start.
    pub(crate) recent_changes_max: Option<usize>,
}

impl TinyLimits {
    /// Lowers about half of the limits.
    pub(crate) fn draw(scenario: Scenario, random: &mut Random) -> TinyLimits {
        let queues = if scenario == Scenario::Faults {
            QUEUES
        } else {
            &[]
        };
        TinyLimits {
            steps: half_of(STEPS, random),
            queues: half_of(queues, random),
            recent_changes_max: random.percent(50).then(|| 1 + random.below(4)),
        }
    }

    /// A cluster that has to serve every call in time gets the usual limits back.
    pub(crate) fn apply(&self, phase: Phase) {
        let mut knobs = self.steps.clone();
        match phase {
            Phase::Eventful => knobs.extend(&self.queues),
            Phase::Repairing | Phase::Converging => {}
            Phase::Founding | Phase::Converged | Phase::Resting => knobs.clear(),
        }
        knob::lower(knobs);
    }
}

/// Whether that limit is tiny at present.
pub(crate) fn is_lowered(knob: Knob) -> bool {
    knob.or(usize::MAX) < usize::MAX
}

fn half_of(lines: &[&[(Knob, usize)]], random: &mut Random) -> BTreeMap<Knob, usize> {
    let mut drawn = BTreeMap::new();
    for line in lines {
        if random.percent(50) {
            let factor = *random.pick(&[1, 1, 2, 3]);
            drawn.extend(line.iter().map(|(knob, limit)| (*knob, factor * limit)));
        }
    }
    drawn
}
