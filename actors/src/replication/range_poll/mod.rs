//! Reading what changed in a range since a seen marker.

pub mod core;
pub mod marker;
pub mod shell;
pub mod sole;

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
