//! Polls and watches: what changed, and waiting until something does.
//!
//! | module | part |
//! |---|---|
//! | [`feed`] | turns the changes of a bucket or of some partitions into the events of a watch |
//! | [`bucket_watch`] | names the items that change in a whole bucket |
//! | [`range_poll`] | reads what changed in a range since the client's last answer, which its *seen marker* names |
//! | [`stamps`] | finds out whether the store has lost what a subscriber has seen |
//! | [`poll`] | the loop of every poll: subscribe, read, wait |

pub mod bucket_watch;
pub mod feed;
pub mod poll;
pub mod range_poll;
pub mod stamps;
