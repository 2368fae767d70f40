//! Tracks whether a leader's ballot may be used for a new proposal.
//!
//! A term starts in `NotPromised`. A decision that starts in `Free` keeps the ballot, and any other
//! decision takes a higher ballot. The last column names the method of `Decision` that makes the
//! transition.
//!
//! | from | when | to | in |
//! |---|---|---|---|
//! | `NotPromised` | a majority has promised the ballot | `Free` | `prepared` |
//! | `Free` | a proposal is sent under the ballot | `UsedUp` | `propose`, `offer_if_possible` |
//! | `UsedUp` | that proposal is finished | `Free` | `stored` |
//! | `UsedUp` | the proposal was an offer, and its only receiver declines it | `Free` | `offer_replied` |
//! | `Free` | a proposal of a higher ballot must be resolved | `NotPromised` | `resolve` |
//! | any | the leader starts over, backs off or hands over | `NotPromised` | `next_ballot`, `backoff`, `fail` |

use troupe_shard::RegisterBallot;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum BallotState {
    /// The leader has no promises that it can rely on.
    #[default]
    NotPromised,
    /// A majority has promised this ballot, and no proposal is open under it.
    Free(RegisterBallot),
    /// A proposal may still be open under the ballot. The ballot must not be used for a second
    /// proposal, because the first could outrank it.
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
