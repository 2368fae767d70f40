//! The errors of writes and polls.
//!
//! [`WriteError`] is the only error type on the write path: the shard returns it, nodes send it to
//! each other, and the gateway maps it to an HTTP status. To add an error, append a variant to the
//! enum, classify it in [`WriteError::class`], and add a row to the gateway's table.

use super::{FailedCondition, QuotaExceeded};
use serde::{Deserialize, Serialize};
use std::error::Error;
use troupe_base::cluster_time::TimeUnknown;
use troupe_base::limits::{IDEMPOTENCY_KEPT_MS, WRITE_TIMEOUT_S};
use troupe_store::StoreError;
use troupe_store::committer::PersistError;

/// The reason why a write, a merge or a removal has failed.
///
/// The error's message is meant for clients. Its source is meant for the log of the node where the
/// error occurred, and is not sent to other nodes. The order of the variants is part of the wire
/// format.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum WriteError {
    /// The item would hold too many concurrent values.
    #[error(
        "the item holds {max} concurrent values already: read it, and write with the causality token that comes with it"
    )]
    TooManyConcurrentValues {
        /// The maximum number of concurrent values per item.
        max: usize,
    },
    /// The total size of the item's concurrent values would exceed the limit.
    #[error(
        "the concurrent values of the item would hold more than {bytes_max} bytes together: read it, and write with the causality token that comes with it"
    )]
    TooManyConcurrentBytes {
        /// The configured maximum for the total size of an item's concurrent values, in bytes.
        bytes_max: usize,
    },
    /// The items that the batch changes are too large to be held in memory at once.
    #[error(
        "the items that this batch changes would hold more than {bytes_max} bytes together: write them in several batches"
    )]
    BatchTooLarge { bytes_max: usize },
    /// The bucket, the key or the user would exceed its quota.
    #[error(transparent)]
    QuotaExceeded(#[from] QuotaExceeded),
    /// The replica's disk or LMDB map is full.
    #[error(
        "a node that holds the item has no free space or has lost its files, nothing was stored: if it is only full, deletions still work"
    )]
    InsufficientStorage(
        #[serde(skip)]
        #[source]
        Option<PersistError>,
    ),
    /// The replica's queues are full.
    #[error("the node is overloaded, nothing was stored: try again")]
    Overloaded,
    /// The replica cannot read the current state of the item.
    #[error("a node that holds the item cannot read its store, nothing was stored")]
    Unreadable(
        #[serde(skip)]
        #[source]
        Option<StoreError>,
    ),
    /// The node does not currently store the shard, because it is at a different step of a layout
    /// change than the node that sent the request.
    #[error("the item is moving to other nodes, nothing was stored: try again")]
    NotHere,
    #[error("the node is stopping, nothing was stored: try again at another node")]
    Stopping,
    /// No layout version has been applied yet.
    #[error(
        "the cluster has no layout yet, nothing was stored: give this node a role with `troupe layout assign`, \
         then `troupe layout apply`"
    )]
    NoLayout,
    /// None of the replicas that were tried can coordinate the write. A coordinator must be
    /// reachable, be in the shard's read set, and be able to reach a write quorum.
    #[error("too few replicas of the item can be reached, nothing was stored: try again")]
    NoCoordinator,
    /// The outcome is unknown: the write may or may not have been stored.
    #[error("the write may or may not be kept: read the item, or write again")]
    Unknown(
        #[serde(skip)]
        #[source]
        UnknownCause,
    ),
    /// The conditions of the listed items were not met. The list is never empty.
    #[error("an item does not meet the condition of its write, nothing was stored")]
    ConditionFailed(Vec<FailedCondition>),
    /// The transaction's leader was repeatedly preempted by other nodes that compete to lead the
    /// shard.
    #[error("several nodes compete to lead the item's shard, nothing was stored: try again")]
    Preempted,
    /// The response needs more memory than the caller has reserved. The caller may reserve `bytes`
    /// and retry.
    #[error(
        "the response would have {bytes} bytes of values, nothing was stored: ask for fewer items"
    )]
    AnswerTooLarge {
        /// The total size of the keys and values in the response.
        bytes: usize,
    },
    #[error(
        "a different request had the same id (idempotency key), nothing was stored: retry a \
         request unchanged, or give it a new id"
    )]
    IdReused,
    /// The idempotency key is so old that its record may have been purged.
    #[error(
        "the idempotency key is too old, so this request did nothing, and the result of any \
         earlier request with this key is unknown: check the client's clock, and retry requests \
         within ten minutes"
    )]
    IdExpired,
    /// The idempotency records of the caller's recent requests have used up their space budget.
    #[error(
        "the requests with an idempotency key that these credentials sent in the last {} minutes \
         have filled the space for their stored responses, nothing was stored: send fewer or \
         smaller requests", IDEMPOTENCY_KEPT_MS / 60_000
    )]
    TooManyIdempotencyRecords,
    /// An item of the transaction has an expiring value, and the cluster time is not known well
    /// enough to tell whether the value has expired.
    #[error("{TimeUnknown}")]
    TimeUnknown,
    /// The transaction has waited too long behind other writes on the leader's node.
    #[error("the node is busy with other writes, nothing was stored: try again")]
    NotAdmitted,
    /// The leader's transaction queue is full, either for the shard or for the key range of a take
    /// (a dequeue operation).
    #[error("too many conditional writes wait for the item's shard, nothing was stored: try again")]
    QueueFull,
    /// A take (a dequeue operation) found all its candidate keys already taken or outdated,
    /// although its range may contain more items.
    #[error("other requests keep taking the first items, nothing was stored: try again")]
    OutOfCandidates,
    /// The client disconnected before its transaction was evaluated. No client ever receives this
    /// error.
    #[error("the client has gone, nothing was stored")]
    Abandoned,
    /// The leader has returned the transaction without evaluating it, so that a higher-ranked
    /// replica can lead the shard.
    #[error("the item's shard is changing its leader, nothing was stored: try again")]
    Yielded,
    /// The shard's only replica has lost rows, and no operator has accepted the loss yet.
    #[error(
        "the disk has lost data of this shard, and no other node has a copy, nothing was stored: see `troupe status`"
    )]
    DataLost,
}

/// The class of a [`WriteError`], which tells whether the write may have been stored and whether
/// another replica may be tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteErrorClass {
    /// Nothing was stored, and trying another replica will not help. The caller must change the
    /// request or wait.
    CallerFault,
    /// Nothing was stored. Another replica may accept the same write.
    NotApplied,
    /// The write may have been stored. It must not be retried on another replica, which would mint
    /// a second dot for the same write.
    OutcomeUnknown,
}

impl WriteError {
    pub fn class(&self) -> WriteErrorClass {
        match self {
            WriteError::TooManyConcurrentValues { .. }
            | WriteError::TooManyConcurrentBytes { .. }
            | WriteError::BatchTooLarge { .. }
            | WriteError::ConditionFailed(_)
            | WriteError::AnswerTooLarge { .. }
            | WriteError::IdReused
            | WriteError::IdExpired
            | WriteError::TooManyIdempotencyRecords
            | WriteError::QuotaExceeded(_) => WriteErrorClass::CallerFault,
            WriteError::InsufficientStorage(_)
            | WriteError::Overloaded
            | WriteError::Unreadable(_)
            | WriteError::NotHere
            | WriteError::Stopping
            | WriteError::NoLayout
            | WriteError::Preempted
            | WriteError::NotAdmitted
            | WriteError::QueueFull
            | WriteError::OutOfCandidates
            | WriteError::Abandoned
            | WriteError::Yielded
            | WriteError::DataLost
            | WriteError::TimeUnknown
            | WriteError::NoCoordinator => WriteErrorClass::NotApplied,
            WriteError::Unknown(_) => WriteErrorClass::OutcomeUnknown,
        }
    }

    /// Returns whether the error guarantees that nothing was stored.
    pub fn is_certainly_not_stored(&self) -> bool {
        self.class() != WriteErrorClass::OutcomeUnknown
    }

    /// Returns whether a transaction has failed because of contention with other transactions or
    /// between leaders.
    pub fn is_contention(&self) -> bool {
        matches!(
            self,
            WriteError::Preempted
                | WriteError::NotAdmitted
                | WriteError::QueueFull
                | WriteError::OutOfCandidates
        )
    }

    /// Formats the error's message followed by its source, if any, for operators and logs.
    pub fn with_source(&self) -> String {
        self.source()
            .map_or_else(|| self.to_string(), |source| format!("{self}: {source}"))
    }
}

impl From<StoreError> for WriteError {
    fn from(cause: StoreError) -> WriteError {
        WriteError::Unreadable(Some(cause))
    }
}

/// Converts a commit error. Valid only for a batch that was not sent to any other replica.
impl From<PersistError> for WriteError {
    fn from(cause: PersistError) -> WriteError {
        match cause {
            PersistError::Full(_) | PersistError::Fenced => {
                WriteError::InsufficientStorage(Some(cause))
            }
            PersistError::Broken(_) | PersistError::Stopping => {
                WriteError::Unknown(UnknownCause::Committer(cause))
            }
        }
    }
}

/// Why the outcome of a write is unknown.
#[derive(Debug, Clone, PartialEq, Eq, Default, thiserror::Error)]
pub enum UnknownCause {
    /// The committer failed during the commit, or rejected a batch that was already sent to other
    /// replicas.
    #[error(transparent)]
    Committer(PersistError),
    /// Fewer replicas than the write quorum acknowledged the write.
    #[error("too few replicas answered")]
    Replicas,
    /// The shard did not respond within `WRITE_TIMEOUT_S`.
    #[error("the disk did not answer within {WRITE_TIMEOUT_S} s")]
    Timeout,
    /// The shard stopped before it answered.
    #[error("the node is stopping")]
    Stopping,
    /// Another node coordinated the write, and either did not respond or does not know the outcome
    /// itself.
    #[default]
    #[error("the replica that coordinates the write did not report its outcome")]
    Remote,
}

/// Why a poll could not be set up or continued.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PollError {
    /// The shard has reached its limit of pollers.
    #[error("too many polls are waiting: try again later")]
    TooMany,
    /// The seen marker is too old: a tombstone that the client has not seen may already have been
    /// collected.
    #[error(
        "the seen marker is older than deletions that were forgotten: poll once without it, and start again"
    )]
    MarkerExpired,
    /// The cluster may have lost writes that the client has seen: the marker's history stamp names
    /// commits that are missing from the replicas' commit histories.
    #[error(
        "the store may have lost writes that the seen marker covers: keep your copy, and poll once without it"
    )]
    MarkerLost,
    #[error("the node is stopping: try again at another node")]
    Stopping,
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_base::ids::SortKey;
    use troupe_causality::{Context, ETag};
    use troupe_store::CommitError;

    #[test]
    fn the_bytes_of_a_write_error_never_change() {
        let sort_key = SortKey::new("k").unwrap();
        let failed = FailedCondition {
            sort_key,
            etag: ETag(5),
            context: Context::empty(),
            reason: crate::FailureReason::AboveMax,
            expiry: None,
        };
        let errors = [
            (WriteError::TooManyConcurrentValues { max: 9 }, "0009"),
            (
                WriteError::TooManyConcurrentBytes { bytes_max: 300 },
                "01ac02",
            ),
            (WriteError::BatchTooLarge { bytes_max: 7 }, "0207"),
            (
                QuotaExceeded::Bytes(crate::QuotaLimit {
                    max: 5,
                    used: 4,
                    owner: crate::QuotaOwner::User,
                })
                .into(),
                "0301050402",
            ),
            (WriteError::InsufficientStorage(None), "04"),
            (WriteError::Overloaded, "05"),
            (WriteError::Unreadable(None), "06"),
            (WriteError::NotHere, "07"),
            (WriteError::Stopping, "08"),
            (WriteError::NoLayout, "09"),
            (WriteError::NoCoordinator, "0a"),
            (WriteError::Unknown(UnknownCause::Remote), "0b"),
            (
                WriteError::ConditionFailed(vec![failed]),
                "0c01016b0500000000000000000500",
            ),
            (WriteError::Preempted, "0d"),
            (WriteError::AnswerTooLarge { bytes: 7 }, "0e07"),
            (WriteError::IdReused, "0f"),
            (WriteError::IdExpired, "10"),
            (WriteError::TooManyIdempotencyRecords, "11"),
            (WriteError::TimeUnknown, "12"),
            (WriteError::NotAdmitted, "13"),
            (WriteError::QueueFull, "14"),
            (WriteError::OutOfCandidates, "15"),
            (WriteError::Abandoned, "16"),
            (WriteError::Yielded, "17"),
            (WriteError::DataLost, "18"),
        ];
        for (error, bytes) in errors {
            assert_eq!(hex::encode(postcard::to_vec(&error).unwrap()), bytes);
            assert_eq!(
                postcard::from_bytes(&hex::decode(bytes).unwrap()),
                Ok(error)
            );
        }
    }

    #[test]
    fn an_error_keeps_its_class_and_message_on_the_wire_and_leaves_its_source_behind() {
        let errors: [WriteError; 3] = [
            PersistError::Full(CommitError::DiskFull).into(),
            PersistError::Stopping.into(),
            StoreError::Corrupt {
                keyspace: "items",
                key: "secret".to_owned(),
            }
            .into(),
        ];
        for sent in errors {
            let received: WriteError =
                postcard::from_bytes(&postcard::to_vec(&sent).unwrap()).unwrap();
            assert_eq!(
                (received.class(), received.to_string()),
                (sent.class(), sent.to_string())
            );
            let source = sent.source().unwrap().to_string();
            assert!(sent.with_source().ends_with(&source));
            assert!(!received.with_source().contains(&source));
        }
    }
}
