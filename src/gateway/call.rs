//! The calls (operations) of the K2V API, and a table of their properties.
//!
//! A new call needs a variant and a table row here, a keyword in `http/query.rs`, a route in
//! `http/route.rs`, and a handler in `http/k2v/`. The validation of its query and headers, its body
//! size limit and its metrics are derived from the row.

use strum::{IntoStaticStr, VariantArray};

/// One call of the K2V API. Logs and metrics use the variant's name, which is Garage's if Garage has
/// the call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr, VariantArray)]
pub enum Call {
    /// Reads the current values of one item.
    ReadItem,
    /// Waits until one item changes, and returns its values.
    PollItem,
    /// Writes a new value to one item.
    InsertItem,
    /// Deletes one item by writing a tombstone.
    DeleteItem,
    /// Lists the partitions of a bucket.
    ReadIndex,
    /// Writes several items in one request.
    InsertBatch,
    /// Reads several ranges of items in one request.
    ReadBatch,
    /// Deletes several ranges of items by writing tombstones.
    DeleteBatch,
    /// Waits until a range of items changes, and returns the changed items.
    PollRange,
    /// Returns the first items of a range, and atomically deletes or leases them.
    Take,
    /// Atomically reads, checks and changes items of one partition.
    Transact,
    /// Streams the changes of some partitions or of a whole bucket as events.
    Watch,
    /// Revokes the temporary credentials that were issued for one prefix.
    Revoke,
    /// Runs several independent `ReadItem` and `Transact` calls in one request.
    Pipeline,
}

/// A permission that an access key needs on a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

/// The static properties of a K2V call, which the gateway uses to validate a request before passing
/// it to the handler.
pub(crate) struct Properties {
    pub(crate) effect: Effect,
    /// The names of the query parameters that the call accepts.
    pub(crate) parameters: &'static [&'static str],
    /// The K2V headers that the call supports. Other K2V headers are rejected, because ignoring
    /// them is unsafe: an ignored condition, for example, would overwrite a value that the caller
    /// wanted to keep.
    pub(crate) headers: &'static [Header],
    pub(crate) body: BodyKind,
}

/// Whether a call reads or writes. This determines the permission that the call requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    Read,
    /// A read that always waits for changes. `Take` is not in this class, and waits only if its
    /// body has `wait`.
    Poll,
    Write,
    /// A call that may write, but is also admitted with only read permission. A transaction or a
    /// pipeline may contain only reads, and a read-only key must be able to revoke its users'
    /// credentials.
    ReadOrWrite,
}

/// A K2V request header that only some calls support.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Header {
    /// `If-Match` and `If-None-Match`.
    Condition,
    CausalityToken,
    NonMonotonic,
    LastEventId,
}

/// The kind of content in a call's request body. This determines the body size limit, and how much
/// memory is reserved for parsing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BodyKind {
    Unused,
    /// The raw bytes of one value.
    Value,
    /// A JSON object with a few short fields.
    Options,
    /// One range, and a seen marker that describes which of its changes the caller has already
    /// received.
    RangeAndMarker,
    /// The list of partitions to watch.
    Partitions,
    /// The items of an `InsertBatch`.
    Items,
    /// The ranges of a `ReadBatch` or `DeleteBatch`.
    Ranges,
    /// The operations of a transaction.
    Operations,
    /// The calls of a pipeline.
    Entries,
}

impl Call {
    /// Returns the call's static properties: its effect, query parameters, headers and kind of
    /// body.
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
                parameters: &["prefix", "start", "end", "limit", "reverse", "receipts"],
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

    /// Returns the permission that the call needs for its full functionality. This is `Write` for
    /// every call that may write.
    pub(crate) fn access(self) -> Access {
        match self.properties().effect {
            Effect::Read | Effect::Poll => Access::Read,
            Effect::Write | Effect::ReadOrWrite => Access::Write,
        }
    }

    /// Returns whether the call always waits for changes, as `PollItem`, `PollRange` and `Watch`
    /// do.
    pub(crate) fn is_poll(self) -> bool {
        self.properties().effect == Effect::Poll
    }
}
