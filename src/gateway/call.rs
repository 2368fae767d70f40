//! The calls of the K2V API, and the permission that each takes.

/// One call of the K2V API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// One item, now.
    ReadItem,
    /// One item, as soon as it changes.
    PollItem,
    /// A new value of one item.
    InsertItem,
    /// A tombstone for one item.
    DeleteItem,
    /// The partitions of a bucket.
    ReadIndex,
    /// Many writes.
    InsertBatch,
    /// Many ranges.
    ReadBatch,
    /// Tombstones for many ranges.
    DeleteBatch,
    /// The changes of a range, as soon as there are any.
    PollRange,
    /// The first items of a range, which are deleted or leased in the same step.
    Take,
    /// Reads, checks and changes in one partition, as one step.
    Transact,
    /// The changes of partitions or of a bucket, as a stream of events.
    Watch,
    /// The end of the temporary credentials for one prefix.
    Revoke,
    /// Independent ReadItems and Transacts in one request.
    Pipeline,
}

/// What a key must be allowed to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

impl Call {
    /// The permission that the call takes. Permission to read is enough for Revoke, and for a
    /// Transact or a Pipeline without writes.
    pub(crate) fn access(self) -> Access {
        match self {
            Call::ReadItem
            | Call::PollItem
            | Call::ReadIndex
            | Call::Watch
            | Call::ReadBatch
            | Call::PollRange => Access::Read,
            Call::InsertItem
            | Call::DeleteItem
            | Call::InsertBatch
            | Call::DeleteBatch
            | Call::Take
            | Call::Revoke
            | Call::Pipeline
            | Call::Transact => Access::Write,
        }
    }

    /// Whether it always waits for changes. A take waits only if its body has `wait`.
    pub(crate) fn is_poll(self) -> bool {
        matches!(self, Call::PollItem | Call::PollRange | Call::Watch)
    }
}
