//! Associates an authenticated request with its tenant and its credential.

use super::capacity::{Purpose, ShareUsedUp};
use super::link::{Claim, ClientLink, Credential, RequestNumber};
use crate::budget::{BudgetExhausted, BudgetOwner, RequestActivity, Share};
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Instant;
use troupe_base::tenant::Tenant;

/// A weak reference to a request in flight. It can be used from any thread, and does not keep the
/// connection alive.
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
    /// Marks the request as authenticated, and charges it to `tenant`'s share of the connection
    /// slots. Fails if that share is used up, or if the request has already been aborted.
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

    /// Charges `count` extra slots to `tenant` for an expensive request, until the returned share
    /// is dropped. A watch uses this for the memory that it keeps while waiting, and a pipeline for
    /// its entries.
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

    /// Returns the client's IP address, or `None` for a Unix socket or a connection that no longer
    /// exists.
    pub(crate) fn address(&self) -> Option<IpAddr> {
        self.link.upgrade()?.address
    }

    /// Returns what the request is currently doing, or `None` if it has ended or is not
    /// authenticated yet.
    pub(crate) fn activity(&self, now: Instant) -> Option<RequestActivity> {
        self.link.upgrade()?.activity(self.number, now)
    }

    /// Allows this write request to be aborted in favour of other tenants, like a read. Writes in
    /// flight are otherwise never aborted.
    pub(crate) fn allow_displacement(&self) {
        if let Some(link) = self.link.upgrade() {
            link.allow_displacement(self.number);
        }
    }

    /// Aborts the request: resets its HTTP/2 stream if the connection has other requests, and
    /// closes the connection otherwise.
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
