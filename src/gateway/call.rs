//! The calls of the K2V API, and one table of their properties.
//!
//! A new call needs a variant and a row here, a keyword in `http/query.rs`, a route in
//! `http/route.rs`, and a handler in `http/k2v/`. The checks of its head, the limit of its body and
//! its metrics follow from its row.

use strum::{IntoStaticStr, VariantArray};

/// One call of the K2V API. Logs and metrics use the variant's name, which is Garage's if Garage has
/// the call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr, VariantArray)]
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

/// What the gateway must know of a call before its handler sees the request.
pub(crate) struct Properties {
    pub(crate) effect: Effect,
    /// The names that its query may have.
    pub(crate) parameters: &'static [&'static str],
    /// Those of K2V's headers that it reads. The others are refused, since ignoring a condition,
    /// for example, would overwrite what the caller wanted to keep.
    pub(crate) headers: &'static [Header],
    pub(crate) body: BodyKind,
}

/// What a call does, which decides the permission that it takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Read,
    /// A read that always waits for changes. A take waits only if its body has `wait`.
    Poll,
    Write,
    /// A write that a key with only the permission to read may begin. A transaction or a pipeline
    /// may turn out to hold only reads, and a key that only reads has users to revoke too.
    ReadOrWrite,
}

/// A header that only some calls read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Header {
    /// `If-Match` and `If-None-Match`.
    Condition,
    CausalityToken,
    NonMonotonic,
    LastEventId,
}

/// What a call's body holds. That decides how long it may be, and how much memory is reserved for
/// parsing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyKind {
    Unused,
    /// One value, as it is stored.
    Value,
    /// A few short fields.
    Options,
    /// One range, and the marker of what the caller has seen of it.
    RangeAndMarker,
    /// The partitions of a watch.
    Partitions,
    /// The writes of a batch.
    Items,
    /// The ranges of a batch.
    Ranges,
    /// The steps of a transaction.
    Operations,
    /// The calls of a pipeline.
    Entries,
}

impl Call {
    /// The call's row of the table.
    pub(crate) fn properties(self) -> &'static Properties {
        match self {
            Call::ReadItem => &Properties {
                effect: Effect::Read,
                parameters: &["sort_key"],
                headers: &[Header::Condition, Header::NonMonotonic],
                body: BodyKind::Unused,
            },
            Call::PollItem => &Properties {
                effect: Effect::Poll,
                parameters: &["sort_key", "causality_token", "timeout"],
                headers: &[Header::NonMonotonic],
                body: BodyKind::Unused,
            },
            Call::InsertItem => &Properties {
                effect: Effect::Write,
                parameters: &["sort_key", "ttl", "expires", "id"],
                headers: &[Header::Condition, Header::CausalityToken],
                body: BodyKind::Value,
            },
            Call::DeleteItem => &Properties {
                effect: Effect::Write,
                parameters: &["sort_key", "id"],
                headers: &[Header::Condition, Header::CausalityToken],
                body: BodyKind::Unused,
            },
            Call::ReadIndex => &Properties {
                effect: Effect::Read,
                parameters: &["prefix", "start", "end", "limit", "reverse"],
                headers: &[],
                body: BodyKind::Unused,
            },
            Call::InsertBatch => &Properties {
                effect: Effect::Write,
                parameters: &["tokens", "id", "stamp"],
                headers: &[],
                body: BodyKind::Items,
            },
            Call::ReadBatch => &Properties {
                effect: Effect::Read,
                parameters: &["search"],
                headers: &[Header::NonMonotonic],
                body: BodyKind::Ranges,
            },
            Call::DeleteBatch => &Properties {
                effect: Effect::Write,
                parameters: &["delete"],
                headers: &[],
                body: BodyKind::Ranges,
            },
            Call::PollRange => &Properties {
                effect: Effect::Poll,
                parameters: &["poll_range"],
                headers: &[Header::NonMonotonic],
                body: BodyKind::RangeAndMarker,
            },
            Call::Take => &Properties {
                effect: Effect::Write,
                parameters: &["take"],
                headers: &[],
                body: BodyKind::Options,
            },
            Call::Transact => &Properties {
                effect: Effect::ReadOrWrite,
                parameters: &["transact", "stamp"],
                headers: &[],
                body: BodyKind::Operations,
            },
            Call::Watch => &Properties {
                effect: Effect::Poll,
                parameters: &["watch", "partitions", "prefix", "last_event_id"],
                headers: &[Header::LastEventId],
                body: BodyKind::Partitions,
            },
            Call::Revoke => &Properties {
                effect: Effect::ReadOrWrite,
                parameters: &["revoke"],
                headers: &[],
                body: BodyKind::Options,
            },
            Call::Pipeline => &Properties {
                effect: Effect::ReadOrWrite,
                parameters: &["pipeline"],
                headers: &[],
                body: BodyKind::Entries,
            },
        }
    }

    /// The permission that the call takes to do all that it can.
    pub(crate) fn access(self) -> Access {
        match self.properties().effect {
            Effect::Read | Effect::Poll => Access::Read,
            Effect::Write | Effect::ReadOrWrite => Access::Write,
        }
    }

    /// Whether it always waits for changes.
    pub(crate) fn is_poll(self) -> bool {
        self.properties().effect == Effect::Poll
    }
}
