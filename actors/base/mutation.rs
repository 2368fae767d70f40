//! Mutations: bugs that tests switch on deliberately, to prove that their searches detect them.
//!
//! A [`mutation!`](crate::mutation!) stands at the place of each bug. Only tests call [`turn_on`].
//! Without debug assertions [`is_on`] is the constant `false`, and the compiler removes the branch.
//!
//! A bug that a direct unit test catches needs no mutation, unless it proves the checks of a
//! search.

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
    /// A write builds on the stored state although a newer state is being persisted.
    OverlayIgnored,
    /// Pollers are woken when a write is handed to the committer.
    NotifyBeforeCommit,
    /// The next page begins with the last key of the previous page.
    PageCursorOffByOne,
    /// The control plane publishes and acknowledges a change before it is durable.
    PublishBeforePersist,
    /// The in-memory segment digests are not updated on commit.
    DigestsBehindTheCommits,
    /// An item read returns the state of the nearest replica alone.
    ItemFromOneReplica,
    /// A node that starts on a copy of its folder tells subscribers of a loss.
    CopyTakenForLoss,
    /// A replica becomes complete without the histories of its peers.
    HistoryNotAdopted,
    /// A replica adopts a peer's history only when it is filled.
    ComparedHistoryNotAdopted,
    /// A former replica stays at the change that its successor has adopted.
    HandOverLeavesNoChange,
    /// A subscriber that has received nothing counts as having seen all that the stores have.
    IdleReadCountsAsReceived,
    /// A watch sends items that the client's stamp does not cover yet.
    ItemsSentBeforeTheirStamp,
    /// A subscriber of a quiet partition gets no new seen marker.
    QuietMarkerNotRenewed,
    /// The key of a collected tombstone expires the marker of a pruning watch, again and again.
    LastingMarkerExpires,
    /// A backup's hold does not wait for the transactions that a lost node has left behind.
    LostNodeNotAwaited,
    /// A watch of a bucket sends a position before the items that it covers.
    PositionSentBeforeItsItems,
    /// A watch that resumes during the listing of a bucket sends only changes.
    ListingNotResumed,
    /// A watch that continues the read of a partition takes the later marker for all of it.
    ContinuedReadCoversItsBeginning,
    /// A watch takes logged items for read although the replica that logged them did not answer.
    LogPassedWithoutItsReplica,
    /// A watch of partitions that resumes sends `ready` before it has read them.
    ReadyBeforeTheResumedPartitions,
    /// A commit group is acknowledged once its record is written, before it is synced.
    AcknowledgedBeforeTheSync,
    /// Journal space is reused before the tree holds the rows that were stored there.
    JournalReusedBeforeTheCheckpoint,
    /// A node reports its commits to peers before the end of its data loss check is durable.
    CommitsReportedBeforeDurable,
    /// A shard's clock is raised to what the other replica had committed when the round ended.
    ClockRaisedToTheEndOfTheRound,
    /// Recovery skips the newest journal record.
    ReplayStopsOneRecordEarly,
    /// Recovery only syncs the journal, although a sync skips pages whose earlier sync has failed.
    ReplayTrustsThePageCache,
    /// Writes stop using a layout version that other nodes still read by.
    WritesLeaveAVersionBeforeItsReaders,
    /// Replicas leave a retired layout version that writes still use.
    RetiredVersionNotDrained,
    /// A request fails if it finds two nodes at different steps of a layout change.
    LayoutLagNotAwaited,
    /// An operator's change is answered as soon as a majority holds it.
    ChangeAnsweredByAMajority,
    /// An acknowledgement counts although the replica lost data since.
    AckOfAnEarlierIncarnationCounted,
    /// A replica that lost data votes.
    RecoveringReplicaVotes,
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
    /// A merge is acknowledged before it is durable.
    MergeAcknowledgedBeforeTheCommit,
    /// A decree counts as chosen once the first node has accepted it.
    DecreeWithoutMajority,
    /// An acceptor's promise omits the decree that it accepted under a smaller ballot.
    AcceptedDecreeNotReported,
    /// A node answers a proposer before its promise is durable.
    AcceptorAnswersBeforePersist,
    /// A node that proposes a second time reuses the ballots of its first attempt.
    BallotUsedAgain,
    /// An acceptor that lost its promises keeps promising and accepting.
    RecoveringAcceptorPromises,
    /// An acceptor that lost its promises adopts the ballot of the others instead of starting a new
    /// era.
    RecoveryWithoutANewBallot,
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
    /// The refusal of a request with an id is not recorded, so a late copy of the request may take
    /// effect.
    RefusalNotRecorded,
    /// A leader looks for recorded outcomes only at its own replica.
    OutcomeReadAtTheLeaderOnly,
    /// Two copies of a request in one transaction group are both evaluated.
    IdEvaluatedTwiceInAGroup,
    /// A recorded outcome is answered while its proposal is open.
    OutcomeAnsweredWhileOpen,
    /// A request whose outcome is purged is evaluated again.
    PurgedIdEvaluatedAnew,
    /// A leader ignores that another replica may have purged an outcome.
    OnlyTheLeadersPurgeCounts,
    /// A transaction group that only reads is answered although the replies show a part of a newer
    /// leader's proposal.
    NewerProposalReadInPart,
    /// A replica accepts an offer although it has other states of the items than the leader.
    OfferAcceptedOverOtherRows,
    /// A replica accepts an offer although it has the outcome of one of its requests.
    OfferAcceptedOverAnOutcome,
    /// A replica accepts an offer although it may have purged the outcome of one of its requests.
    OfferAcceptedOverAPurge,
    /// A take misses a key that the leader's replica lacks.
    TakeTrustsTheLeadersKeys,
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
    /// A listing does not compare the tombstones that the replicas leave out.
    OmittedTombstonesNotCompared,
    /// The items on which replicas differ are fetched from a later snapshot than the rest of their
    /// page.
    DifferencesFetchedFromALaterSnapshot,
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
    /// After a sleep, a node hides values as late as it deletes them.
    HiddenByTrustedTime,
    /// A time to live counts from the clock of the node that receives the write.
    TtlFromOwnClock,
    /// A replica deletes expired values without a majority of the clocks.
    DeletedByOwnClock,
    /// A node trusts its wall clock right after a jump.
    ClockJumpTrusted,
    /// A node trusts a wall clock that starts behind the saved time.
    OldClockTrustedAtStart,
    /// A clock that is set back by a few minutes counts as behind.
    CorrectionTakenForOldClock,
    /// The time that a clock which is behind has to pass advances as fast as that clock.
    ClockMarkAdvances,
    /// A node that started with a clock far ahead still reckons with that time after a correction.
    WrongStartTimeKept,
    /// A revocation spares the credentials that were issued just before a clock was set back.
    RevocationDatedAfterSetBack,
    /// A machine that was paused relies on its peers' clocks as it knew them before.
    PauseUnnoticed,
    /// A listing shows an expired value until its row is rewritten.
    ExpiredValueListed,
    /// The index counts an expired value until its row is rewritten.
    DueValuesCounted,
    /// A ping raises the counts for all peers, so that a reverted process catches up through a peer
    /// that cannot tell.
    PingCountedForEveryPeer,
    /// A node keeps the ping count of a peer's latest process only.
    EndedProcessForgotten,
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
