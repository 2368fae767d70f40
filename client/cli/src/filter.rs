//! The options that select a range of keys. The scripting commands use the full [`Filter`], and the
//! other commands use subsets of it.

use clap::Args;
use k2v_client::{BatchDelete, BatchRead, KeyRange, PollRange};

use crate::failure::Failure;

/// The options `--prefix`, `--start` and `--end`, which select a range of keys.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Filter")]
pub(crate) struct Span {
    /// Only keys that begin with this prefix
    #[arg(short, long, value_name = "TEXT", allow_negative_numbers = true)]
    pub(crate) prefix: Option<String>,
    /// The start of the range (inclusive)
    #[arg(short, long, value_name = "KEY", allow_negative_numbers = true)]
    pub(crate) start: Option<String>,
    /// The end of the range (exclusive)
    #[arg(short, long, value_name = "KEY", allow_negative_numbers = true)]
    pub(crate) end: Option<String>,
}

impl Span {
    /// Whether no option restricts the range.
    pub(crate) fn is_everything(&self) -> bool {
        self.prefix.is_none() && self.start.is_none() && self.end.is_none()
    }

    /// Returns a usage error if `--prefix`, `--start` or `--end` is an empty string.
    ///
    /// Commands that delete call this, so that an empty shell variable in a script cannot widen the
    /// range to delete.
    pub(crate) fn refuse_empty_bounds(&self) -> Result<(), Failure> {
        let bounds = [
            ("--prefix", &self.prefix),
            ("--start", &self.start),
            ("--end", &self.end),
        ];
        match bounds
            .into_iter()
            .find(|(_, bound)| bound.as_deref() == Some(""))
        {
            Some((option, _)) => Err(Failure::usage(format!(
                "{option} is empty, so nothing was deleted: check the variable that it comes from, or leave it out"
            ))),
            None => Ok(()),
        }
    }

    pub(crate) fn key_range(&self) -> KeyRange {
        let Self { prefix, start, end } = self.clone();
        let mut range = KeyRange::all();
        range.prefix = prefix;
        range.start = start;
        range.end = end;
        range
    }

    pub(crate) fn poll_range(&self) -> PollRange {
        let Self { prefix, start, end } = self.clone();
        let mut range = PollRange::all();
        range.prefix = prefix;
        range.start = start;
        range.end = end;
        range
    }

    pub(crate) fn batch_delete(&self, pk: &str) -> BatchDelete {
        let Self { prefix, start, end } = self.clone();
        let mut query = BatchDelete::all(pk);
        query.prefix = prefix;
        query.start = start;
        query.end = end;
        query
    }
}

/// A range of keys, or `--all`.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Keys {
    #[command(flatten)]
    pub(crate) span: Span,
    /// Select all keys
    #[arg(short, long, conflicts_with_all = ["prefix", "start", "end"], help_heading = "Filter")]
    pub(crate) all: bool,
}

/// The options that select a range of keys, plus `--limit` and `--reverse`.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Paged {
    #[command(flatten)]
    pub(crate) keys: Keys,
    /// The maximum number of results
    #[arg(short, long, value_name = "N", help_heading = "Filter")]
    pub(crate) limit: Option<u64>,
    /// List in descending order: --start is then the highest key, and --end a lower key
    #[arg(short, long, help_heading = "Filter")]
    pub(crate) reverse: bool,
}

impl Paged {
    /// Whether the range can be streamed: it has no limit and is in ascending order.
    pub(crate) fn is_streamable(&self) -> bool {
        self.limit.is_none() && !self.reverse
    }

    pub(crate) fn key_range(&self) -> KeyRange {
        let mut range = self.keys.span.key_range();
        range.limit = self.limit;
        range.reverse = self.reverse;
        range
    }
}

/// The options that select the items of a range read: the key range, limit and order, plus
/// `--conflicts-only` and `--tombstones`.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Filter {
    #[command(flatten)]
    pub(crate) page: Paged,
    /// Only items with concurrent values
    #[arg(short, long, help_heading = "Filter")]
    conflicts_only: bool,
    /// Include deleted items
    #[arg(short, long, help_heading = "Filter")]
    tombstones: bool,
}

impl Filter {
    pub(crate) fn batch_read(&self, pk: &str) -> BatchRead {
        let mut query = BatchRead::range(pk, self.page.key_range());
        query.conflicts_only = self.conflicts_only;
        query.tombstones = self.tombstones;
        query
    }
}
