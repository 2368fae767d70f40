//! Ties a verified request to its account and its credential.

use super::capacity::{Purpose, ShareUsedUp};
use super::link::{Claim, ClientLink, Credential, RequestNumber};
use crate::budget::{BudgetExhausted, BudgetOwner, RequestActivity, Share};
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Instant;
use troupe_base::tenant::Tenant;

/// Names a request from any thread, without keeping its connection.
#[derive(Debug, Clone)]
pub(crate) struct RequestHandle {
    pub(super) link: Weak<ClientLink>,
    pub(super) number: RequestNumber,
}

impl ClientLink {
    pub(super) fn handle(self: &Arc<ClientLink>, number: RequestNumber) -> RequestHandle {
        RequestHandle {
            link: Arc::downgrade(self),
            number,
        }
    }
}

impl RequestHandle {
    /// Moves the request into the share of `tenant`. Also fails if the request was shed.
    pub(crate) fn claim(
        &self,
        tenant: Tenant,
        purpose: Purpose,
        credential: Option<Arc<dyn Credential>>,
    ) -> Result<(), ShareUsedUp> {
        let link = self.link.upgrade().ok_or(ShareUsedUp)?;
        let shares = link
            .capacity
            .charge(&self.budget_owner(tenant), purpose)
            .map_err(|BudgetExhausted| ShareUsedUp)?;
        link.set_claim(
            self.number,
            Claim {
                tenant,
                purpose,
                credential,
                _shares: shares,
            },
        )
    }

    /// Counts the request as `count` further ones of this purpose: a watch for the memory that it
    /// keeps while it waits, and a pipeline for its entries.
    pub(crate) fn weigh(
        &self,
        tenant: Tenant,
        purpose: Purpose,
        count: usize,
    ) -> Result<Share, ShareUsedUp> {
        let link = self.link.upgrade().ok_or(ShareUsedUp)?;
        let budget = match purpose {
            Purpose::Poll => &link.capacity.polls,
            Purpose::Call | Purpose::Read => &link.capacity.requests,
        };
        budget
            .take(self.budget_owner(tenant), count)
            .map_err(|BudgetExhausted| ShareUsedUp)
    }

    /// The peer of the request's connection; `None` for a Unix socket.
    pub(crate) fn address(&self) -> Option<IpAddr> {
        self.link.upgrade()?.address
    }

    /// `None` if the request has ended, or has no claim yet.
    pub(crate) fn activity(&self, now: Instant) -> Option<RequestActivity> {
        self.link.upgrade()?.activity(self.number, now)
    }

    /// Lets a write be displaced like a read.
    pub(crate) fn allow_displacement(&self) {
        if let Some(link) = self.link.upgrade() {
            link.allow_displacement(self.number);
        }
    }

    /// Closes the request's connection, or resets its stream if the connection has others.
    pub(crate) fn cut(&self, now: Instant) {
        if let Some(link) = self.link.upgrade() {
            link.cut(self.number, now);
        }
    }

    fn budget_owner(&self, tenant: Tenant) -> BudgetOwner {
        BudgetOwner {
            tenant,
            request: Some(self.clone()),
        }
    }
}
