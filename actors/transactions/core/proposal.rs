//! The state of the proposal that a decision is responsible for, and the results that depend on
//! that proposal.
//!
//! A decision of a group starts in `None`. A decision that resolves another node's proposal starts
//! in `Foreign`. The last column names the method of `Decision` that makes the transition.
//!
//! | from | when | to | in |
//! |---|---|---|---|
//! | `None` | the group is evaluated on the local replica's promise | `Offered` | `offer_if_possible` |
//! | `None` | the group is evaluated on the promises of a majority | `Sent` | `decide_group` |
//! | `None` | the same, but the group needs only a read repair | `Repairing` | `decide_group` |
//! | `Offered` | the only receiver declines the offer | `None` | `offer_replied` |
//! | `Offered` | the Prepare phase ends for any reason | `Sent` | `enter` |
//! | `Sent` | the only receiver, this node, declines the proposal | `None` | `cancel_if_declined` |
//! | `Sent` | a later Prepare shows that the proposal is aborted | `None` | `close_pending` |
//! | `Sent` | another leader has finished or aborted the proposal | `None` | `resolved` |
//! | `Sent`, `Repairing` | a majority has stored the states | `None` | `stored` |
//! | `Foreign` | the proposal is finished, aborted or forgotten | `None` | `close_pending` |
//! | any | the decision fails | `None` | `give_up` |

use troupe_quorum::message::transaction::RequestResult;
use troupe_shard::Register;

#[derive(Clone, Debug, Default)]
pub(super) enum ProposalState {
    /// No proposal of the group can take effect, so the group may safely be evaluated or rejected.
    #[default]
    None,
    /// The group's proposal is being sent to peers as an offer, together with the current Prepare.
    /// The peers check it before they accept it.
    Offered(GroupProposal),
    /// A replica may have accepted the group's proposal.
    Sent(GroupProposal),
    /// The group changes nothing, but its results depend on rows that a majority may not have yet.
    /// The results are sent once those rows are stored.
    Repairing(Vec<RequestResult>),
    /// Another node has asked this leader to resolve (finish or abort) the open proposal in this
    /// register. The group is empty.
    Foreign(Register),
}

#[derive(Clone, Debug)]
pub(super) struct GroupProposal {
    /// The proposal, under the ballot with which it was first sent.
    pub(super) register: Register,
    /// The results to send to the group's first requests once the proposal is finished.
    pub(super) results: Vec<RequestResult>,
}

impl ProposalState {
    /// Returns the proposal whose outcome the decision must determine: the group's own proposal, or
    /// the proposal that another node wants resolved.
    pub(super) fn pending(&self) -> Option<&Register> {
        match self {
            Self::Offered(own) | Self::Sent(own) => Some(&own.register),
            Self::Foreign(register) => Some(register),
            Self::None | Self::Repairing(_) => None,
        }
    }

    /// Returns the group's own proposal if a replica may have accepted it.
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

    /// Changes the state from `Offered` to `Sent`. Does nothing in any other state.
    pub(super) fn end_offer(&mut self) {
        *self = match std::mem::take(self) {
            Self::Offered(own) => Self::Sent(own),
            other => other,
        };
    }

    /// Resets the state to `None`, and returns the group's results if there were any.
    pub(super) fn close(&mut self) -> Option<Vec<RequestResult>> {
        match std::mem::take(self) {
            Self::Offered(own) | Self::Sent(own) => Some(own.results),
            Self::Repairing(results) => Some(results),
            Self::None | Self::Foreign(_) => None,
        }
    }
}
