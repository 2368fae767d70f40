//! Mutations: bugs that tests switch on deliberately, to prove that the simulators detect them.
//!
//! A core has a [`mutation!`](crate::mutation!) at the place of each bug, or calls [`is_on`]. Only
//! tests call [`turn_on`]. Without debug assertions `is_on` is the constant `false`, and the
//! compiler removes the branch.

use std::cell::Cell;

/// A deliberate bug, as a statement that a reader can skip: without it, the code is the algorithm.
///
/// `mutation!(Name => expression)` evaluates the expression only while that mutation is on.
/// `mutation!(Name => let variable = value)` then shadows the variable with a wrong value.
#[macro_export]
macro_rules! mutation {
    ($name:ident => let $variable:ident = $wrong:expr) => {
        let $variable = match $crate::mutation::is_on($crate::mutation::Mutation::$name) {
            true => $wrong,
            false => $variable,
        };
    };
    ($name:ident => $bug:expr) => {
        if $crate::mutation::is_on($crate::mutation::Mutation::$name) {
            $bug;
        }
    };
}

macro_rules! mutations {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A plausible or historical bug.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Mutation {
            $($(#[$doc])* $name,)*
        }

        impl Mutation {
            /// Every mutation.
            pub const ALL: &[Mutation] = &[$(Mutation::$name),*];
        }
    };
}

mutations! {
    /// A shard that lost data keeps the writer id of its previous epoch.
    WriterIdReusedAfterDataLoss,
    /// A shard resumes above its stored dots instead of above the watermark.
    WatermarkIgnored,
    /// The stored watermark is the newest dot time instead of a time ahead of it.
    WatermarkNotAhead,
    /// A shard accepts a token that contains dots of its own writer id which it never minted.
    UnknownDotOfMineTaken,
    /// A cleanly closed environment keeps its epoch even if its file was replaced.
    WitnessAlwaysTrue,
    /// A store that refused a batch keeps its epoch after a clean close.
    EndEpochSkipped,
    /// A write builds on the stored state although a newer state is being persisted.
    OverlayIgnored,
    /// After a refused batch, writes keep building on the refused state.
    OverlayKeptAfterRefusal,
    /// Pollers are woken when a write is handed to the lane.
    NotifyBeforeCommit,
    /// A poll reads first and subscribes afterwards.
    SubscribeAfterRead,
    /// A poll ignores a signal that arrives while it reads.
    SignalDuringReadIgnored,
    /// The list of recent changes drops its oldest entry without raising its floor.
    RingFloorNotRaised,
    /// A seen marker covers minted dots instead of only committed ones.
    MarkerOfWhatWasMinted,
    /// The next page begins with the last key of the previous page.
    PageCursorOffByOne,
    /// The limit counts items that the filter hides.
    LimitBeforeFilter,
    /// The next index page begins with the last key of the previous page.
    IndexCursorOffByOne,
    /// The control plane publishes and acknowledges a change before it is durable.
    PublishBeforePersist,
    /// The control plane applies a change that the store refused.
    RefusedChangeMade,
    /// A tombstone on a key that never existed may use the space reserved for deletions.
    NewTombstoneTakesReserve,
    /// A deletion needs as much free space as any other write.
    DeletionCountsAsGrowth,
    /// The store updates an item's counters in a separate transaction.
    CountersOutsideTheTransaction,
    /// The in-memory segment digests are not updated on commit.
    DigestsBehindTheCommits,
    /// A store commits a part of a group, then the rest.
    BatchSplitOverTransactions,
    /// A write whose coordinator does not answer is sent to a second coordinator.
    SecondCoordinatorAfterSilence,
    /// A replica's state is merged without the clock that it was stripped by.
    MergeWithoutTheClock,
    /// An item read returns the state of the nearest replica alone.
    ItemFromOneReplica,
    /// A read returns a state that too few replicas hold, without completing the read repair.
    AnsweredWithoutTheRepair,
    /// During a layout change, a read returns a state that a quorum of the read version holds and
    /// the next version lacks.
    ReturnedBeforeTheNextVersionHoldsIt,
    /// A read returns a state that only a read quorum holds, which later reads may miss.
    RepairedOnAReadQuorum,
    /// The index returns the first replica's counts and ignores the other replicas.
    IndexFromOneReplica,
    /// The pages of replicas are merged beyond the end of the shortest.
    PageMergedBeyondItsEnd,
    /// A replica's deleted items are filtered out before its page is merged.
    FilterBeforeMerge,
    /// A poll that lost a replica subscribes again without reading again.
    LostReplicaNotReadAgain,
    /// A poll does not subscribe at the replicas that its read reached.
    PollWaitsAtUnreadReplicas,
    /// A replica's pair of a seen marker is used at another replica.
    MarkerOfAnotherReplica,
    /// A range poll reads a quorum of replicas, and its marker also covers other replicas that
    /// reported changes.
    MarkerOfReplicasNotRead,
    /// A range poll returns changes that too few replicas hold, without completing the read repair.
    ChangesReturnedBeforeTheRepair,
    /// A seen marker beyond the watermark of a restored store is lowered to it.
    MarkerAheadLowered,
    /// A seen marker that was issued before a restore is accepted if it is within the watermark.
    MarkerFromBeforeRestoreAccepted,
    /// A follower of a quiet partition gets no new seen marker.
    QuietMarkerNotRenewed,
    /// The key of a collected tombstone expires the marker of a pruning watch, again and again.
    LastingMarkerExpires,
    /// A seen marker is as old as the last commit that it covers, however recently it was issued.
    MarkerAgedByItsPositions,
    /// A backup's hold does not wait for the transactions that a lost node has left behind.
    LostNodeNotAwaited,
    /// A watch whose change logs have ended continues in the new ones without a reset.
    NewLogsTakenForOld,
    /// A watch of a bucket sends a position before the items that it covers.
    PositionSentBeforeItsItems,
    /// A watch that resumes during the listing of a bucket sends only changes.
    ListingNotResumed,
    /// A watch that continues the read of a partition takes the later marker for all of it.
    ContinuedReadCoversItsBeginning,
    /// A watch takes logged items for read although the replica that logged them did not answer.
    LogPassedWithoutItsReplica,
    /// A node leaves the cursor of a change log that it cannot reach out of a watch's position.
    UnreachableLogForgotten,
    /// A watch of partitions that resumes sends `ready` before it has read them.
    ReadyBeforeTheResumedPartitions,
    /// A range poll or a watch waits for every replica's repair, although a write quorum holds the
    /// items.
    RepairAwaitedAtEveryReplica,
    /// A range poll or a watch repairs only the replicas that it has read, although the disk of one
    /// of them stalls.
    RepairWithoutAStandIn,
    /// A token is accepted for any item.
    TokenOfAnotherItemAccepted,
    /// A group is acknowledged once its record is written, before it is synced.
    AcknowledgedBeforeTheSync,
    /// Journal space is reused before the tree holds the rows that were stored there.
    JournalReusedBeforeTheCheckpoint,
    /// A snapshot takes the tables and then the tree, and does not check for a checkpoint in
    /// between.
    OldTableHidesNewerTree,
    /// A node counts in a read quorum before it knows whether it lost data.
    UndecidedNodeVotes,
    /// A node that lost data counts in a read quorum.
    LostNodeVotes,
    /// A node ignores a peer's report of a later commit than its store has.
    LaterCommitIgnored,
    /// A node ignores that a copy of it ran in the meantime.
    RunOfACopyIgnored,
    /// A node records a peer's start although its earlier record proves that the peer lost data.
    StartReplacesTheProofOfLoss,
    /// A node that lost data and restarts queries its peers as if it had lost nothing.
    LossForgottenByRestart,
    /// A node that restarts while it queries its peers compares their replies with its state at the
    /// restart.
    AskingSinceTheLastStart,
    /// A node reports its commits to peers before the end of its data loss check is durable.
    CommitsReportedBeforeDurable,
    /// A peer in a new incarnation is answered before the shards are notified of it.
    NewIncarnationNotAnnounced,
    /// A shard's clock is raised when a round begins, before the round's states are stored.
    ClockRaisedBeforeTheRound,
    /// A shard's clock is raised to what the other replica had committed when the round ended.
    ClockRaisedToTheEndOfTheRound,
    /// A replica that is still receiving a shard coordinates its writes.
    ReceivingReplicaCoordinates,
    /// A node keeps the writer id under which it received a shard.
    ReceivedUnderTheSameWriter,
    /// Rows that lost the clock recording what they overwrote count as equal to the same values
    /// elsewhere.
    ClocklessRowsTakenForEqual,
    /// A replica with a full disk counts as up to date once the other replica has its rows.
    FullReplicaTakenForEqual,
    /// A segment counts as equal once the peer's items in it were copied.
    CopyTakenForEqual,
    /// Replicas count as equal if their items have the same contexts.
    ContextTakenForState,
    /// A tombstone is dropped although the shard clock does not cover its whole context.
    UnknownTombstoneDropped,
    /// Recovery skips the newest journal record.
    ReplayStopsOneRecordEarly,
    /// Recovery only syncs the journal, although a sync skips pages whose earlier sync has failed.
    ReplayTrustsThePageCache,
    /// Reads move to a layout version when the first of a shard's new replicas has compared.
    ReadsMovedBeforeEveryReplicaSynced,
    /// A new layout version reads fewer replicas, and the replicas that stay are not compared
    /// first.
    FewerReplicasReadWithoutComparing,
    /// Writes stop using a layout version that other nodes still read by.
    WritesLeaveAVersionBeforeItsReaders,
    /// A node drops a shard that was moved away while other nodes may still read it there.
    ShardDroppedBeforeTheVersionRetired,
    /// A node acks a layout version while writes that use only older versions are in flight.
    LayoutAckBeforeOlderWritesEnded,
    /// The quorum of a write is counted over the replicas of all layout versions together.
    QuorumCountedOverVersionsTogether,
    /// An acknowledgement counts although the replica lost data since.
    AckOfAnEarlierIncarnationCounted,
    /// A replica that lost data votes.
    RecoveringReplicaVotes,
    /// An incomplete replica closes the writer ids that others compare with it.
    IncompleteReplicaClosesWriters,
    /// A writer id is closed by comparisons that missed its in-flight writes.
    ClosedOverWhatIsUnderWay,
    /// The shard clock covers minted dots instead of only committed ones.
    ClockOfWhatWasMinted,
    /// Rows are stripped by a clock that is not stored.
    StrippedByAClockNotStored,
    /// States are sent to other replicas without the clock that they were stripped by.
    StateSentStripped,
    /// Other replicas receive a write's delta instead of the whole state.
    MergeSentAsDelta,
    /// A replica merges without its own clock, so values that it dropped come back.
    OwnClockLeftOutOfMerges,
    /// A state from another replica replaces the local state instead of being merged into it.
    MergeReplaces,
    /// A tombstone is dropped without storing the clock that replaces it in the same transaction.
    DroppedWithoutTheClock,
    /// A follower that missed a deletion whose tombstone was collected receives only the other
    /// changes.
    CollectedDeletionNotReported,
    /// A merge is acknowledged before it is durable.
    MergeAcknowledgedBeforeTheCommit,
    /// A decree counts as chosen once the first node has accepted it.
    DecreeWithoutMajority,
    /// An acceptor's promise omits the decree that it accepted under a smaller ballot.
    AcceptedDecreeNotReported,
    /// A node answers a proposer before its promise is durable.
    AcceptorAnswersBeforePersist,
    /// A control plane change is acknowledged once this node alone holds it.
    ChangeAcknowledgedWithoutMajority,
    /// A node that proposes a second time reuses the ballots of its first attempt.
    BallotUsedAgain,
    /// A node that was declared down keeps its old identity.
    IdentityNotRenewed,
    /// An acceptor that lost its promises keeps promising and accepting.
    RecoveringAcceptorPromises,
    /// An acceptor that lost its promises adopts the ballot of the others instead of starting a new
    /// era.
    RecoveryWithoutANewBallot,
    /// A replica reports rows that its disk lost as deleted.
    MissingRowsVouchedFor,
    /// The control plane accepts changes from a node without a role.
    NodeWithoutRoleObeyed,
    /// The control plane sends all rows to a node without a role.
    SecretsSentToNodeWithoutRole,
    /// The control plane accepts a stamp that no later one can exceed.
    EveryStampTaken,
    /// A cluster uses a new format version although some node has not raised its store.
    FormatActivatedWithoutAllNodes,
    /// A node reports its store as raised before that is durable.
    RaiseReportedBeforePersist,
    /// A node raises its store to the newest format version of its program, without an operator.
    StoreRaisedByTheProgram,
    /// A voter withdraws a layout version whose new nodes it cannot reach, although the other
    /// voters can.
    NewcomersJudgedByOneVoter,
    /// A layout change stops waiting for a new node that is cut off but may still serve requests.
    NewcomerSkippedWhileItServes,
    /// A node counts as up to date because it agrees with a node that lost data.
    RecoveringNodeConfirms,
    /// A replica accepts a proposal although it has promised a higher ballot.
    AcceptedBelowThePromise,
    /// A leader evaluates its writes without finishing the open proposal.
    OpenProposalIgnored,
    /// A leader proposes again under the ballot of a proposal that may be open.
    BallotKeptOverAnOpenProposal,
    /// A leader evaluates conditions on its own replica's items alone.
    ConditionCheckedAtTheLeaderOnly,
    /// A conditional write is answered once it is chosen, before a majority has stored it.
    AnsweredBeforeTheStore,
    /// A leader sends early outcomes before its own replica has stored their proposal.
    EarlyOutcomeSentBeforeTheCommit,
    /// A forwarder answers with an early outcome before its own replica has stored the proposal.
    EarlyOutcomeUsedBeforeTheCommit,
    /// A forwarder counts the commit of a leader that has lost data since.
    EarlyOutcomeOfALostDiskUsed,
    /// A replica takes a proposal for stored although its disk has refused the merge.
    RefusedProposalCountsAsStored,
    /// Each process of a node uses the same numbers for its calls.
    CallsNumberedFromZero,
    /// A write is refused because of a value that only a minority holds, and the value is not
    /// repaired.
    RefusedWithoutTheRepair,
    /// A replica that has lost data promises and accepts.
    RecoveringReplicaAccepts,
    /// A replica becomes complete without the registers of the others.
    RegisterNotCopied,
    /// A shard clock covers the conditional writes that a single other replica knows to be
    /// finished.
    RegisterCoveredByOneRound,
    /// A shard clock covers conditional writes after comparisons with less than a majority.
    RegisterCoveredByAMinority,
    /// A write does not record the single dot that its token covers, unless the item holds it.
    OverwrittenDotForgotten,
    /// The refusal of a request with an id is not recorded, so a late copy of the request may take
    /// effect.
    RefusalNotRecorded,
    /// A leader looks for recorded outcomes only at its own replica.
    OutcomeReadAtTheLeaderOnly,
    /// Two copies of a request in one group are both evaluated.
    IdEvaluatedTwiceInAGroup,
    /// A recorded outcome is answered while its proposal is open.
    OutcomeAnsweredWhileOpen,
    /// A replica becomes complete without the outcomes of the others.
    OutcomesNotCopied,
    /// A request whose outcome is purged is evaluated again.
    PurgedIdEvaluatedAnew,
    /// A leader ignores that another replica may have purged an outcome.
    OnlyTheLeadersPurgeCounts,
    /// A group that only reads is answered although the replies show a part of a newer leader's
    /// proposal.
    NewerProposalReadInPart,
    /// A leader that finds its previous proposal open again takes it for the present one.
    ProposalKnownByItsBallot,
    /// A leader that is outbid after it has proposed does not find out what became of its proposal.
    OutbidLeaderGivesUp,
    /// A replica accepts an offer although it has other states of the items than the leader.
    OfferAcceptedOverOtherRows,
    /// A replica accepts an offer although it has the outcome of one of its requests.
    OfferAcceptedOverAnOutcome,
    /// A replica accepts an offer although it may have purged the outcome of one of its requests.
    OfferAcceptedOverAPurge,
    /// A take misses a key that the leader's replica lacks.
    TakeTrustsTheLeadersKeys,
    /// A leader evaluates a request whose client has gone.
    AbandonedRequestEvaluated,
    /// A leader whose disk has stalled keeps its requests.
    StalledLeaderStays,
    /// A disk or a link is trusted again as soon as it works.
    FailuresForgotten,
    /// A link counts as faulty for its whole probation, even if it carries large packets.
    HealedLinkDistrusted,
    /// A link that has returned counts as working before it has carried a large packet.
    ReturnedLinkTrusted,
    /// A disk counts as slow for its whole probation, even if its commits are quick again.
    HealedDiskDistrusted,
    /// A take does not check whether its candidates still have a value.
    TakeTrustsItsCandidates,
    /// A take misses the items that transactions have written since its candidates were read.
    TakeMissesNewItems,
    /// A commit leaves a deleted run as it is although it writes a value into it.
    ValueLeftInDeletedRun,
    /// A range read takes a tombstone that a replica omitted from its page for an item without a
    /// row.
    OmittedTombstoneTakenForNoRow,
    /// A listing does not compare the tombstones that the replicas leave out.
    OmittedTombstonesNotCompared,
    /// The items on which replicas differ are fetched from a later snapshot than the rest of their
    /// page.
    DifferencesFetchedFromALaterSnapshot,
    /// A page that is too short for a query's limit is continued from a later snapshot, instead of
    /// read again.
    ShortPageContinued,
    /// A page of a range is returned before its repair is stored.
    PageReturnedBeforeTheRepair,
    /// A page of a range is repaired only in the layout version that is read.
    PageNotSentToTheNextVersion,
    /// A node relies on a user's revocations however long ago it has read them.
    StaleRevocationsTrusted,
    /// A read of a user's revocations replaces those that the node has learned of meanwhile.
    RevocationsReplacedByRead,
    /// A node hides values by its own clock instead of the cluster's time.
    HiddenByOwnClock,
    /// A time to live counts from the clock of the node that receives the write.
    TtlFromOwnClock,
    /// A replica deletes expired values without a majority of the clocks.
    DeletedByOwnClock,
    /// A node trusts its wall clock right after a jump.
    ClockJumpTrusted,
    /// A node trusts its wall clock at a start, however far it is ahead of the saved time.
    ClockTrustedAtStart,
    /// A restart makes a node trust a jump of its wall clock.
    ClockJumpForgottenAtRestart,
    /// A node trusts a wall clock that starts behind the saved time.
    OldClockTrustedAtStart,
    /// The time that a clock which is behind has to pass advances as fast as that clock.
    ClockMarkAdvances,
    /// A node that started with a clock far ahead still reckons with that time after a correction.
    WrongStartTimeKept,
    /// A peer's clock counts as if its report had taken no time.
    ClockTransitIgnored,
    /// The peers' clocks count as if the monotonic clock never stood still.
    SuspensionIgnored,
    /// A time to live that began after a distrusted jump ends by the time before the jump.
    LeaseOutlivesAJump,
    /// A write without a token leaves an expired value as a sibling.
    ExpiredSiblingKept,
    /// A write supersedes a value that is hidden by clocks which no majority trusts.
    HiddenValueSuperseded,
    /// A listing shows an expired value until its row is rewritten.
    ExpiredValueListed,
    /// The index counts an expired value until its row is rewritten.
    DueValuesCounted,
    /// An overwritten value keeps its row in the schedule of expiries.
    ScheduleRowKept,
    /// A ping raises the counts for all peers, so that a reverted process catches up through a peer
    /// that cannot tell.
    PingCountedForEveryPeer,
    /// A node keeps the ping count of a peer's latest process only.
    EndedProcessForgotten,
}

impl Mutation {
    /// The mutations that the anti-entropy tests detect.
    pub const OF_ANTI_ENTROPY: &[Mutation] = &[
        Mutation::ClockRaisedBeforeTheRound,
        Mutation::ClockRaisedToTheEndOfTheRound,
        Mutation::ContextTakenForState,
        Mutation::UnknownTombstoneDropped,
        Mutation::StateSentStripped,
        Mutation::RecoveringReplicaVotes,
        Mutation::ShardDroppedBeforeTheVersionRetired,
    ];

    /// The mutations that the data loss simulator detects.
    pub const OF_INCARNATIONS: &[Mutation] = &[
        Mutation::UndecidedNodeVotes,
        Mutation::LostNodeVotes,
        Mutation::LaterCommitIgnored,
        Mutation::RunOfACopyIgnored,
        Mutation::StartReplacesTheProofOfLoss,
        Mutation::LossForgottenByRestart,
        Mutation::AskingSinceTheLastStart,
        Mutation::CommitsReportedBeforeDurable,
        Mutation::NewIncarnationNotAnnounced,
    ];
}

thread_local! {
    static ON: Cell<Option<Mutation>> = const { Cell::new(None) };
}

/// Whether the mutation is enabled on this thread.
#[inline(always)]
pub fn is_on(mutation: Mutation) -> bool {
    cfg!(debug_assertions) && ON.get() == Some(mutation)
}

/// Enables one mutation on this thread, or none.
///
/// # Panics
/// With a mutation, in a build without debug assertions.
pub fn turn_on(mutation: Option<Mutation>) {
    assert!(
        cfg!(debug_assertions) || mutation.is_none(),
        "mutations need `--profile checked` or a debug build"
    );
    ON.set(mutation);
}
