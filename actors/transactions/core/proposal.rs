//! The proposal that a decision is responsible for, and the outcomes that depend on it.
//!
//! A decision of a group begins in `None`, and a settlement in `Foreign`. The last column names the
//! method of `Decision` that makes the transition.
//!
//! | from | when | to | in |
//! |---|---|---|---|
//! | `None` | the group is evaluated on this node's promise | `Offered` | `offer_if_possible` |
//! | `None` | it is evaluated on the promises of a majority | `Sent` | `decide_group` |
//! | `None` | the same, and it needs only a read repair | `Repairing` | `decide_group` |
//! | `Offered` | its only receiver declines it | `None` | `offer_replied` |
//! | `Offered` | its Prepare phase ends, for whatever reason | `Sent` | `enter` |
//! | `Sent` | its only receiver, this node, declines it | `None` | `cancel_if_declined` |
//! | `Sent` | a later Prepare shows that it is void | `None` | `close_pending` |
//! | `Sent` | another leader has finished or voided it | `None` | `resolved` |
//! | `Sent`, `Repairing` | a majority has stored the states | `None` | `stored` |
//! | `Foreign` | it is finished, void or forgotten | `None` | `close_pending` |
//! | any | the decision fails | `None` | `give_up` |

use troupe_quorum::message::transaction::RequestResult;
use troupe_shard::Register;

#[derive(Clone, Debug, Default)]
pub(super) enum ProposalState {
    /// Nothing of the group can take effect, so it may be evaluated or refused.
    #[default]
    None,
    /// The Prepare of the present phase carries the group's proposal to peers, which check it.
    Offered(GroupProposal),
    /// A replica may have accepted the group's proposal.
    Sent(GroupProposal),
    /// The group changes nothing, but these outcomes rest on rows that a majority may lack.
    Repairing(Vec<RequestResult>),
    /// Another node wants the open proposal of this register settled. The group is empty.
    Foreign(Register),
}

#[derive(Clone, Debug)]
pub(super) struct GroupProposal {
    /// The proposal, under the ballot with which it was first sent.
    pub(super) register: Register,
    /// What the group's first requests are answered once it is finished.
    pub(super) results: Vec<RequestResult>,
}

impl ProposalState {
    /// The proposal whose fate the decision has to find out.
    pub(super) fn pending(&self) -> Option<&Register> {
        match self {
            Self::Offered(own) | Self::Sent(own) => Some(&own.register),
            Self::Foreign(register) => Some(register),
            Self::None | Self::Repairing(_) => None,
        }
    }

    /// The group's proposal, if a replica may have accepted it.
    pub(super) fn in_doubt(&self) -> Option<&GroupProposal> {
        match self {
            Self::Offered(own) | Self::Sent(own) => Some(own),
            Self::None | Self::Repairing(_) | Self::Foreign(_) => None,
        }
    }

    pub(super) fn offer(&self) -> Option<&Register> {
        match self {
            Self::Offered(own) => Some(&own.register),
            Self::None | Self::Sent(_) | Self::Repairing(_) | Self::Foreign(_) => None,
        }
    }

    pub(super) fn results(&self) -> Option<&[RequestResult]> {
        match self {
            Self::Offered(own) | Self::Sent(own) => Some(&own.results),
            Self::Repairing(results) => Some(results),
            Self::None | Self::Foreign(_) => None,
        }
    }

    /// Goes from `Offered` to `Sent`. Any other state stays.
    pub(super) fn end_offer(&mut self) {
        *self = match std::mem::take(self) {
            Self::Offered(own) => Self::Sent(own),
            other => other,
        };
    }

    /// Goes to `None`, and returns the outcomes.
    pub(super) fn close(&mut self) -> Option<Vec<RequestResult>> {
        match std::mem::take(self) {
            Self::Offered(own) | Self::Sent(own) => Some(own.results),
            Self::Repairing(results) => Some(results),
            Self::None | Self::Foreign(_) => None,
        }
    }
}
