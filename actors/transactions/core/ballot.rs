//! Whether a leader's ballot may carry a new proposal.
//!
//! A term begins in `NotPromised`. A decision that begins in `Free` keeps the ballot, and any other
//! takes a higher one. The last column names the method of `Decision` that makes the transition.
//!
//! | from | when | to | in |
//! |---|---|---|---|
//! | `NotPromised` | a majority has promised the ballot | `Free` | `prepared` |
//! | `Free` | a proposal is sent under it | `UsedUp` | `propose`, `offer_if_possible` |
//! | `UsedUp` | that proposal is finished | `Free` | `stored` |
//! | `UsedUp` | it was an offer, and its only receiver declines it | `Free` | `offer_replied` |
//! | `Free` | a proposal of a higher ballot is to be settled | `NotPromised` | `resolve` |
//! | any | the leader starts over, or makes way for another | `NotPromised` | `next_ballot`, `backoff`, `fail` |

use troupe_shard::RegisterBallot;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum BallotState {
    /// The leader has no promises that it can rely on.
    #[default]
    NotPromised,
    /// A majority has promised this ballot, and no proposal is open under it.
    Free(RegisterBallot),
    /// A proposal may be open under the ballot, and could outrank a second one.
    UsedUp,
}

impl BallotState {
    pub(super) fn free(self) -> Option<RegisterBallot> {
        match self {
            Self::Free(ballot) => Some(ballot),
            Self::NotPromised | Self::UsedUp => None,
        }
    }
}
