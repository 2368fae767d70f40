//! Reading what changed in a range since a seen marker.

pub mod core;
pub mod marker;
pub mod shell;
pub mod sole;

use std::time::Duration;
use troupe_base::clock::WallMs;
use troupe_base::limits::EXPIRY_UNIX_MS_MAX;
use troupe_base::mutation::{Mutation, is_on};
use troupe_causality::{Expiry, SeenMarker};

/// When a marker has to be replaced, at the age of `age_max`; `None` if that is now.
pub fn renewal_of(seen: &SeenMarker, now: WallMs, age_max: Duration) -> Option<Expiry> {
    let is_young = |issued: &WallMs| {
        Duration::from_millis(issued.0.abs_diff(now.0)) < age_max || is_on(Mutation::QuietMarkerNotRenewed)
    };
    let issued = seen.issued().filter(is_young)?;
    let due_ms = issued.0.saturating_add(u64::try_from(age_max.as_millis()).unwrap_or(u64::MAX));
    Expiry::at_ms(due_ms.min(EXPIRY_UNIX_MS_MAX))
}

/// What a poll of a range does after a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PollVerdict {
    /// Start the response: there is an unseen item, or the client needs a new marker.
    Respond,
    /// No unseen item so far: read the next page.
    ReadMore,
    /// The client has seen the whole range: keep waiting.
    Unchanged,
}

impl PollVerdict {
    /// `needs_marker`: the client sent no marker or an aging one, and gets a new one without waiting.
    pub fn of(has_items: bool, is_last: bool, needs_marker: bool) -> PollVerdict {
        match (has_items, is_last) {
            (true, _) => PollVerdict::Respond,
            (false, false) => PollVerdict::ReadMore,
            (false, true) if needs_marker => PollVerdict::Respond,
            (false, true) => PollVerdict::Unchanged,
        }
    }
}
