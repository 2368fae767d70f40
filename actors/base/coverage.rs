//! Rare situations that the simulator must reach. An invariant proves nothing about a situation
//! that no run gets into.
//!
//! A core calls [`reach`] or [`reach_if`] at the line where a situation occurs. The simulator does
//! the same for situations that no single core can see. It adds up the counts of its fixed seeds,
//! and fails if one is zero (`docs/design/simulator.md`).
//!
//! Counting changes no state of a core and draws no random number. Without debug assertions both
//! functions are empty.

use std::cell::RefCell;
use std::collections::BTreeMap;

macro_rules! situations {
    (
        one_node { $($(#[$node_doc:meta])* $node:ident,)* }
        cluster { $($(#[$cluster_doc:meta])* $cluster:ident,)* }
        conditional { $($(#[$conditional_doc:meta])* $conditional:ident,)* }
    ) => {
        /// A rare situation that the simulator must reach.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Situation {
            $($(#[$node_doc])* $node,)*
            $($(#[$cluster_doc])* $cluster,)*
            $($(#[$conditional_doc])* $conditional,)*
        }

        impl Situation {
            /// The situations that the runs of one node must reach.
            pub const OF_A_NODE: &[Situation] = &[$(Situation::$node),*];

            /// The situations that the runs of a cluster must reach.
            pub const OF_A_CLUSTER: &[Situation] = &[$(Situation::$cluster),*];

            /// The situations that the runs of a cluster with conditional writes must reach.
            pub const OF_CONDITIONAL_WRITES: &[Situation] = &[$(Situation::$conditional),*];
        }
    };
}

situations! {
    one_node {
        /// A power cut loses sectors of the journal that were not synced.
        PowerCutLosesSectors,
        /// Recovery finds a write whose commit never returned.
        UnansweredWriteSurvivesCrash,
        /// The whole machine goes back to a snapshot, and the node has minted dots since then.
        MachineRolledBackUnnoticed,
        /// The disk fails during a checkpoint or a background sync.
        DiskFailsInBackground,
        /// A restore takes back writes while a follower holds a seen marker from before it.
        MarkerFromBeforeRestore,
        /// A write names a dot of this writer id that the shard never minted, so the writer id is
        /// retired.
        OwnUnknownDotInToken,
        /// A shard mints a dot while the wall clock is behind its newest dot by more than a
        /// watermark step.
        DotMintedBehindWallClock,
        /// A shard has used more writer ids than it remembers, and drops the oldest.
        OldestWriterDropped,
        /// A seen marker is older than the list of recent changes, so the range is scanned.
        MarkerOlderThanRecentChanges,
        /// The lane refuses a batch because it builds on a refused batch.
        BatchRefusedByFence,
        /// The lane lets a growing group through to find out whether a full disk has space again.
        FullDiskProbedAgain,
        /// A group is too large for the journal, and is committed directly to the tree.
        GroupBypassesJournal,
        /// A commit finds the journal full and runs a checkpoint first.
        CommitForcesCheckpoint,
        /// A checkpoint replaces the tables while a reader takes a snapshot.
        SnapshotRacesCheckpoint,
        /// Recovery finds an intact journal record behind a torn one, and discards it.
        RecordBehindTornTail,
        /// A seen marker is refused because tombstones that it has not seen were collected.
        MarkerExpires,
        /// A commit is signalled while a poll is reading.
        SignalDuringPollRead,
        /// The disk refuses a change of the control plane.
        ControlChangeNotStored,
    }
    cluster {
        /// A node restarts on an older copy of its disk.
        NodeRestartsOnOlderDisk,
        /// A node restarts on an empty disk.
        NodeRestartsOnEmptyDisk,
        /// The row check finds that the disk lost rows of a shard.
        RowCheckFindsMissingRows,
        /// A node crashes before it has recovered the data that it lost.
        CrashDuringRecovery,
        /// A node crashes while two layout versions are live.
        CrashDuringHandOver,
        /// Two layout versions are live while a node has lost data.
        DataLossDuringHandOver,
        /// Three or more layout versions are live.
        ThreeLiveVersions,
        /// A write reaches its quorum in two layout versions with different replicas.
        WriteAcknowledgedDuringHandOver,
        /// A read repairs a replica that only another live layout version names.
        ReadRepairDuringHandOver,
        /// Reads move to other replicas while a poll waits.
        ReadsMoveUnderWaitingPoll,
        /// A poll finds no change at replicas of which too few signal their commits to it.
        PollAddsSubscription,
        /// An operator withdraws a layout version whose new nodes have died.
        WithdrawalWithDeadNodes,
        /// A merge leaves nothing of an item, because another replica collected its tombstone
        /// first.
        MergeRemovesLastSibling,
        /// An ended writer id is closed after rounds with every other replica.
        WriterClosedByRounds,
        /// A round does not count towards closing a writer id, because values of that writer id
        /// were in flight.
        WriterKeptOpenByWritesInFlight,
        /// A read repair fails or is slow, and another replica is repaired instead.
        ReadRepairUsesAnotherReplica,
        /// A read fails because its repair reached too few replicas.
        ReadFailsAfterRepair,
        /// A read with an even number of replicas is answered although fewer than a write quorum
        /// hold the state.
        ReadAnsweredBelowWriteQuorum,
        /// The pages of two replicas end at different keys, so the merged page is cut at the
        /// earlier key.
        ReplicaPagesEndAtDifferentKeys,
        /// The other replica declines or changes its writer id in the middle of a round.
        PeerChangesWriterDuringRound,
        /// A difference between two replicas is gone when a round checks it again.
        DifferenceGoneAtRecheck,
        /// A round asks for the next page of a copy while the one before it is being merged.
        CopyContinues,
        /// A round is aborted while a page that it copied is being merged.
        CopyInterrupted,
        /// A segment still differs after it was copied, so the round narrows it down.
        CopiedSegmentDiffers,
        /// A node restarts before its peers have confirmed that it lost nothing.
        RestartBeforeLossIsDecided,
        /// An acceptor refuses a ballot because it promised a higher one.
        ProposerOutbid,
        /// A proposer finds a decree that may have been chosen, and proposes it instead of its own.
        ProposerAdoptsEarlierDecree,
        /// A node that its peers declared down rejoins under a new identity.
        MemberRenewsIdentity,
        /// A merge changes nothing, but must wait for an earlier batch of the same item.
        MergeAwaitsEarlierBatch,
        /// A replica restarts while a write waits for its quorum, so its answer does not count.
        PeerRestartsDuringWrite,
        /// A replica with a full disk refuses what a round pushes, so the round becomes one-sided.
        PushRefusedByFullReplica,
        /// A peer remembers a later commit of this node than its disk holds.
        PeerRevealsRollback,
        /// An acceptor that lost its disk votes again, after asking the other voters.
        AcceptorRecallsPromises,
        /// Two layout versions retire in one step.
        TwoVersionsRetireAtOnce,
    }
    conditional {
        /// A replica rejects a proposal, because it has promised a higher ballot since the leader
        /// prepared.
        LeaderOutbidDuringAccept,
        /// A leader finds a proposal of another leader open, and finishes it.
        OpenProposalFinishedByAnotherLeader,
        /// A chosen proposal lets more than one request take effect.
        SeveralRequestsInOneProposal,
        /// A proposal is chosen while two layout versions are live.
        ProposalChosenDuringHandOver,
        /// A replica that catches up receives an open proposal with another replica's register.
        OpenProposalCopied,
        /// A sole replica has staged a proposal, and its commit fails or is lost.
        SoleProposalNotStored,
        /// A request is answered a second time while two layout versions are live.
        RepetitionDuringHandOver,
        /// A request is answered once by a sole replica, and once by one of several.
        RepetitionAcrossSoleReplica,
        /// A request is refused because its outcome may be purged.
        RepetitionAfterPurge,
        /// A take gets a job although some of its candidates are gone.
        TakeWithStaleCandidates,
    }
}

/// Counts one occurrence of `situation` on this thread.
#[inline(always)]
pub fn reach(situation: Situation) {
    reach_if(situation, || true);
}

/// Counts one occurrence of `situation` on this thread if `condition` holds.
#[inline(always)]
pub fn reach_if(situation: Situation, condition: impl Fn() -> bool) {
    if cfg!(debug_assertions) && condition() {
        COUNTS.with_borrow_mut(|counts| *counts.entry(situation).or_default() += 1);
    }
}

/// Returns how often each situation occurred on this thread since the last call.
pub fn take_counts() -> BTreeMap<Situation, u64> {
    COUNTS.take()
}

thread_local! {
    static COUNTS: RefCell<BTreeMap<Situation, u64>> = const { RefCell::new(BTreeMap::new()) };
}
