//! Polls and watches: finding out what has changed, and waiting for changes.
//!
//! | module | purpose |
//! |---|---|
//! | [`feed`] | turns the changes of a bucket or of a list of partitions into watch events |
//! | [`bucket_watch`] | reports the keys of the items that change anywhere in a bucket |
//! | [`range_poll`] | reads what has changed in a range since the previous response, which the client identifies with a *seen marker* |
//! | [`stamps`] | detects whether the cluster has lost data that a subscriber has already received |
//! | [`poll`] | implements the loop of every poll: subscribe, read, wait |

pub mod bucket_watch;
pub mod feed;
pub mod poll;
pub mod range_poll;
pub mod stamps;

/// The design of this crate: each mechanism, why it is safe, and its limits.
#[cfg(doc)]
pub mod design {
    #[doc = include_str!("design/commit-history.md")]
    pub mod commit_history {}
    #[doc = include_str!("design/event-streams.md")]
    pub mod event_streams {}
    #[doc = include_str!("design/polls.md")]
    pub mod polls {}
}
