//! The invariants that each mutation must break. A simulator that misses a known bug would miss
//! unknown ones too.

use crate::cluster::invariants as of_a_cluster;
use crate::invariants::{
    control, counters, digests, dots, pages, polls, ranges, recovered, refused, rest, snapshots,
    tokens,
};
use crate::shape::Shape;
use troupe_base::mutation::Mutation;

/// The invariants that break when a writer id mints a dot a second time.
const MINTED: &[&str] = &[
    dots::ONCE,
    dots::ALIVE,
    of_a_cluster::held::EXACT,
    tokens::EXACT,
    rest::SOUND,
];

/// The same when a shard resumes below the dots or the markers that it gave out.
const RESUMED: &[&str] = &[
    dots::ONCE,
    dots::ALIVE,
    of_a_cluster::held::EXACT,
    tokens::EXACT,
    ranges::FINAL,
    polls::CURRENT,
];

/// Mutations that a single node catches, each with the invariants of which it must break one.
pub(crate) const OF_A_NODE: &[(Mutation, &[&str])] = &[
    (Mutation::WriterIdReusedAfterDataLoss, MINTED),
    (Mutation::UnknownDotOfMineTaken, MINTED),
    (Mutation::WitnessAlwaysTrue, MINTED),
    (Mutation::EndEpochSkipped, MINTED),
    (Mutation::WatermarkIgnored, RESUMED),
    (Mutation::WatermarkNotAhead, RESUMED),
    (
        Mutation::OverlayIgnored,
        &[
            of_a_cluster::held::EXACT,
            dots::ALIVE,
            counters::EXACT,
            digests::EXACT,
        ],
    ),
    (
        Mutation::OverlayKeptAfterRefusal,
        &[
            of_a_cluster::held::EXACT,
            of_a_cluster::readable::WRITTEN,
            refused::HONEST,
            counters::EXACT,
            digests::EXACT,
        ],
    ),
    (
        Mutation::NotifyBeforeCommit,
        &[polls::AWAKE, polls::CURRENT, ranges::FINAL],
    ),
    (
        Mutation::SignalDuringReadIgnored,
        &[polls::AWAKE, polls::CURRENT, ranges::FINAL],
    ),
    (
        Mutation::SubscribeAfterRead,
        &[polls::AWAKE, polls::CURRENT, ranges::FINAL, rest::FORGOTTEN],
    ),
    (
        Mutation::CollectedDeletionNotReported,
        &[polls::CURRENT, ranges::FINAL],
    ),
    (
        Mutation::RingFloorNotRaised,
        &[polls::CURRENT, ranges::FINAL],
    ),
    (
        Mutation::MarkerOfWhatWasMinted,
        &[polls::CURRENT, ranges::FINAL],
    ),
    (Mutation::PageCursorOffByOne, &[pages::ONCE]),
    (Mutation::IndexCursorOffByOne, &[pages::ONCE]),
    (Mutation::LimitBeforeFilter, &[pages::LIMIT]),
    (
        Mutation::PublishBeforePersist,
        &[control::DURABLE, control::MADE],
    ),
    (
        Mutation::RefusedChangeMade,
        &[control::DURABLE, control::MADE],
    ),
    (Mutation::NewTombstoneTakesReserve, &[rest::DELETABLE]),
    (Mutation::DeletionCountsAsGrowth, &[rest::DELETABLE]),
    (
        Mutation::CountersOutsideTheTransaction,
        &[counters::EXACT, digests::EXACT],
    ),
    (Mutation::DigestsBehindTheCommits, &[digests::EXACT]),
    (
        Mutation::BatchSplitOverTransactions,
        &[recovered::KEPT, recovered::OPENED, counters::EXACT],
    ),
    (Mutation::TokenOfAnotherItemAccepted, &[tokens::BOUND]),
    (Mutation::AcknowledgedBeforeTheSync, &[recovered::KEPT]),
    (Mutation::ReplayStopsOneRecordEarly, &[recovered::KEPT]),
    (
        Mutation::JournalReusedBeforeTheCheckpoint,
        &[recovered::KEPT, recovered::OPENED],
    ),
    (Mutation::OldTableHidesNewerTree, &[snapshots::MOMENT]),
];

/// Those of them that take more than a few runs to catch, each with a seed that catches it. The
/// search begins at that seed.
pub(crate) const SLOW_IN_A_NODE: &[(Mutation, u64)] = &[
    (Mutation::UnknownDotOfMineTaken, 46),
    (Mutation::WitnessAlwaysTrue, 90),
    (Mutation::EndEpochSkipped, 33),
    (Mutation::WatermarkIgnored, 47),
    (Mutation::WatermarkNotAhead, 33),
    (Mutation::SignalDuringReadIgnored, 67),
    (Mutation::SubscribeAfterRead, 133),
    (Mutation::CollectedDeletionNotReported, 57),
    (Mutation::RingFloorNotRaised, 11),
    (Mutation::LimitBeforeFilter, 18),
    (Mutation::PublishBeforePersist, 10),
    (Mutation::RefusedChangeMade, 11),
    (Mutation::CountersOutsideTheTransaction, 17),
    (Mutation::AcknowledgedBeforeTheSync, 71),
    (Mutation::BatchSplitOverTransactions, 4),
    (Mutation::ReplayStopsOneRecordEarly, 4),
    (Mutation::JournalReusedBeforeTheCheckpoint, 4),
    (Mutation::OldTableHidesNewerTree, 5),
];

/// Mutations that take hundreds of runs of a cluster to catch, each with a seed that catches it.
pub(crate) const RARE_IN_A_CLUSTER: &[(Mutation, u64)] = &[
    (Mutation::AckOfAnEarlierIncarnationCounted, 5_964),
    (Mutation::RecoveringReplicaVotes, 505),
    (Mutation::ChangesReturnedBeforeTheRepair, 734),
    (Mutation::FewerReplicasReadWithoutComparing, 635),
    (Mutation::FilterBeforeMerge, 430),
    (Mutation::LaterCommitIgnored, 687),
    (Mutation::LostNodeVotes, 480),
    (Mutation::StrippedByAClockNotStored, 477),
    (Mutation::UndecidedNodeVotes, 2_004),
    (Mutation::UnknownTombstoneDropped, 473),
];

/// Mutations that take dozens of runs of a cluster to catch, each with a seed that catches it.
pub(crate) const SLOW_IN_A_CLUSTER: &[(Mutation, u64)] = &[
    (Mutation::MissingRowsVouchedFor, 183),
    (Mutation::OverwrittenDotForgotten, 130),
    (Mutation::OwnClockLeftOutOfMerges, 23),
    (Mutation::RepairedOnAReadQuorum, 59),
    (Mutation::TokenOfAnotherItemAccepted, 12),
];

/// Mutations that nearly every run of a cluster catches. A short test run tries only these.
pub(crate) const QUICK_IN_A_CLUSTER: &[Mutation] = &[
    Mutation::OverlayIgnored,
    Mutation::ItemFromOneReplica,
    Mutation::MergeSentAsDelta,
    Mutation::MergeReplaces,
];

/// The shape of the runs that the seed of a rare mutation belongs to.
pub(crate) fn shape_of_rare(mutation: Mutation) -> Shape {
    match mutation {
        Mutation::FewerReplicasReadWithoutComparing => Shape::whole(),
        _ => Shape::of_kept_runs(),
    }
}

/// The invariants that break when a poller misses a change, or receives one that later reads do not
/// return.
const FOLLOWED: &[&str] = &[
    of_a_cluster::acknowledged::READ,
    polls::CURRENT,
    polls::AWAKE,
    ranges::FINAL,
    of_a_cluster::readable::READABLE,
    of_a_cluster::readable::DEAD,
];

/// The invariants that break when a replica votes although it lacks acknowledged writes.
const REMEMBERED: &[&str] = &[
    of_a_cluster::readable::READABLE,
    of_a_cluster::readable::DEAD,
    of_a_cluster::acknowledged::DURABLE,
    of_a_cluster::acknowledged::READ,
    of_a_cluster::converged::GAINED,
];

/// Mutations that a cluster catches, each with the invariants of which it must break one.
/// `AnsweredWithoutTheRepair`, `ClosedOverWhatIsUnderWay`, `ClocklessRowsTakenForEqual`,
/// `DecreeWithoutMajority`, `DroppedWithoutTheClock`, `IncompleteReplicaClosesWriters`,
/// `LayoutAckBeforeOlderWritesEnded`, `NewIncarnationNotAnnounced`, `PollWaitsAtUnreadReplicas`,
/// `ReceivingReplicaCoordinates` and `ReceivedUnderTheSameWriter` are too rare for it. Other tests
/// cover them.
pub(crate) const OF_A_CLUSTER: &[(Mutation, &[&str])] = &[
    (
        Mutation::WriterIdReusedAfterDataLoss,
        &[
            dots::ONCE,
            dots::ALIVE,
            of_a_cluster::held::EXACT,
            of_a_cluster::context::TRUE,
        ],
    ),
    (
        Mutation::OverlayIgnored,
        &[of_a_cluster::held::EXACT, counters::EXACT],
    ),
    (Mutation::TokenOfAnotherItemAccepted, &[tokens::BOUND]),
    (Mutation::AcknowledgedBeforeTheSync, &[recovered::KEPT]),
    (
        Mutation::QuorumCountedOverVersionsTogether,
        &[of_a_cluster::acknowledged::DURABLE],
    ),
    (
        Mutation::SecondCoordinatorAfterSilence,
        &[of_a_cluster::readable::ONCE, refused::HONEST],
    ),
    (Mutation::IdentityNotRenewed, &[of_a_cluster::members::UP]),
    (
        Mutation::MergeWithoutTheClock,
        &[of_a_cluster::readable::DEAD],
    ),
    (
        Mutation::ItemFromOneReplica,
        &[
            of_a_cluster::readable::READABLE,
            of_a_cluster::readable::DEAD,
        ],
    ),
    (
        Mutation::RepairedOnAReadQuorum,
        &[
            of_a_cluster::readable::READABLE,
            of_a_cluster::readable::DEAD,
        ],
    ),
    (
        Mutation::FewerReplicasReadWithoutComparing,
        &[
            of_a_cluster::readable::READABLE,
            of_a_cluster::readable::DEAD,
            of_a_cluster::acknowledged::READ,
        ],
    ),
    (Mutation::FilterBeforeMerge, &[of_a_cluster::readable::DEAD]),
    (Mutation::RecoveringReplicaVotes, REMEMBERED),
    (Mutation::UndecidedNodeVotes, REMEMBERED),
    (Mutation::LostNodeVotes, REMEMBERED),
    (Mutation::LaterCommitIgnored, REMEMBERED),
    (Mutation::AckOfAnEarlierIncarnationCounted, REMEMBERED),
    (
        Mutation::MissingRowsVouchedFor,
        &[
            of_a_cluster::context::TRUE,
            of_a_cluster::held::EXACT,
            counters::EXACT,
        ],
    ),
    (Mutation::ShardDroppedBeforeTheVersionRetired, REMEMBERED),
    (
        Mutation::ClockOfWhatWasMinted,
        &[of_a_cluster::context::TRUE],
    ),
    (
        Mutation::StrippedByAClockNotStored,
        &[
            of_a_cluster::held::EXACT,
            of_a_cluster::context::TRUE,
            of_a_cluster::context::WHOLE,
            of_a_cluster::readable::DEAD,
            of_a_cluster::converged::EQUAL,
        ],
    ),
    (Mutation::MarkerOfAnotherReplica, FOLLOWED),
    (Mutation::ChangesReturnedBeforeTheRepair, FOLLOWED),
    (
        Mutation::UnknownTombstoneDropped,
        &[
            of_a_cluster::held::EXACT,
            of_a_cluster::context::WHOLE,
            of_a_cluster::readable::DEAD,
            of_a_cluster::converged::EQUAL,
        ],
    ),
    (
        Mutation::StateSentStripped,
        &[of_a_cluster::held::EXACT, of_a_cluster::readable::DEAD],
    ),
    (
        Mutation::MergeSentAsDelta,
        &[of_a_cluster::held::EXACT, of_a_cluster::readable::READABLE],
    ),
    (
        Mutation::OwnClockLeftOutOfMerges,
        &[of_a_cluster::held::EXACT, of_a_cluster::readable::DEAD],
    ),
    (
        Mutation::OverwrittenDotForgotten,
        &[of_a_cluster::held::EXACT, of_a_cluster::readable::DEAD],
    ),
    (
        Mutation::MergeReplaces,
        &[of_a_cluster::held::EXACT, of_a_cluster::readable::READABLE],
    ),
    (
        Mutation::MergeAcknowledgedBeforeTheCommit,
        &[
            of_a_cluster::acknowledged::DURABLE,
            of_a_cluster::readable::READABLE,
        ],
    ),
];

/// The invariants that break when two conditional writes take effect and neither has seen the
/// other.
const DECIDED: &[&str] = &[
    of_a_cluster::decided::ORDERED,
    of_a_cluster::serial::SERIAL,
    of_a_cluster::context::TRUE,
    dots::ONCE,
];

/// Mutations that a cluster with conditional writes catches.
pub(crate) const OF_CONDITIONAL_WRITES: &[(Mutation, &[&str])] = &[
    (Mutation::AcceptedBelowThePromise, DECIDED),
    (Mutation::OpenProposalIgnored, DECIDED),
    (
        Mutation::ConditionCheckedAtTheLeaderOnly,
        &[
            of_a_cluster::decided::ORDERED,
            of_a_cluster::decided::CURRENT,
            of_a_cluster::serial::SERIAL,
        ],
    ),
    (
        Mutation::AnsweredBeforeTheStore,
        &[of_a_cluster::acknowledged::DURABLE],
    ),
    (
        Mutation::ProposalKnownByItsBallot,
        &[
            of_a_cluster::acknowledged::DURABLE,
            of_a_cluster::serial::CHOSEN,
        ],
    ),
    (
        Mutation::RegisterCoveredByAMinority,
        &[of_a_cluster::context::TRUE, of_a_cluster::serial::STORED],
    ),
    (
        Mutation::RefusedWithoutTheRepair,
        &[of_a_cluster::acknowledged::READ],
    ),
    (
        Mutation::RefusalNotRecorded,
        &[of_a_cluster::serial::CHOSEN, of_a_cluster::serial::KEPT],
    ),
    (
        Mutation::OutcomeReadAtTheLeaderOnly,
        &[of_a_cluster::serial::ONCE],
    ),
    (
        Mutation::IdEvaluatedTwiceInAGroup,
        &[of_a_cluster::serial::ONCE],
    ),
    (Mutation::OutcomesNotCopied, &[of_a_cluster::serial::KEPT]),
    (
        Mutation::PurgedIdEvaluatedAnew,
        &[of_a_cluster::serial::ONCE],
    ),
    (
        Mutation::TakeTrustsItsCandidates,
        &[of_a_cluster::serial::SERIAL],
    ),
    (
        Mutation::TakeMissesNewItems,
        &[of_a_cluster::serial::SERIAL],
    ),
];

/// Those of them that a short test run tries.
pub(crate) const QUICK_IN_CONDITIONAL_WRITES: &[Mutation] = &[Mutation::IdEvaluatedTwiceInAGroup];

/// Those of them that take dozens of runs to catch, each with a seed that catches it.
pub(crate) const SLOW_IN_CONDITIONAL_WRITES: &[(Mutation, u64)] = &[
    (Mutation::ConditionCheckedAtTheLeaderOnly, 212),
    (Mutation::AcceptedBelowThePromise, 186),
    (Mutation::RefusedWithoutTheRepair, 114),
    (Mutation::OpenProposalIgnored, 178),
    (Mutation::ProposalKnownByItsBallot, 262),
    (Mutation::AnsweredBeforeTheStore, 10),
    (Mutation::RegisterCoveredByAMinority, 18),
    (Mutation::OutcomeReadAtTheLeaderOnly, 47),
];
