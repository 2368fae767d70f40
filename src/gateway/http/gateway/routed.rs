//! A typed K2V call. An HTTP request and a pipeline entry are both converted to this form, and are
//! admitted and served by the same code from then on.

use crate::call::{Access, Call, Effect};
use crate::edge::Purpose;
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::k2v::PipelineEntry;
use crate::http::query::Query;
use crate::http::requester::Requester;
use crate::http::route::{Target, route};
use crate::http::sigv4::RequestHead;
use crate::http::{preconditions, words};
use actix_web::http::header::HeaderMap;
use troupe_control::ControlSnapshot;

/// A K2V call with its bucket, its partition and its parameters.
pub(super) struct Routed<'a> {
    pub(super) call: Call,
    pub(super) method: &'a str,
    pub(super) target: Target<'a>,
    pub(super) query: Query<'a>,
    pub(super) headers: &'a HeaderMap,
}

impl<'a> Routed<'a> {
    /// Parses and routes an HTTP request.
    pub(super) fn of_request(head: &RequestHead<'a, HeaderMap>) -> Result<Routed<'a>, ApiError> {
        let target = Target::parse(head.raw_path)?;
        let query = Query::parse(head.raw_query)?;
        let call = route(head.method, &target, &query)?;
        words::check_head(call, head.method, &query, head.headers)?;
        preconditions::check(call, head.headers)?;
        Ok(Routed {
            call,
            method: head.method,
            target,
            query,
            headers: head.headers,
        })
    }

    /// Routes a pipeline entry. `headers` must be empty, because an entry has no headers.
    pub(super) fn of_entry(
        entry: &'a PipelineEntry,
        headers: &'a HeaderMap,
    ) -> Result<Routed<'a>, ApiError> {
        let target = entry.target()?;
        let query = entry.query()?;
        Ok(Routed {
            call: route(entry.method(), &target, &query)?,
            method: entry.method(),
            target,
            query,
            headers,
        })
    }

    pub(super) fn purpose(&self) -> Purpose {
        match self.call.properties().effect {
            Effect::Poll => Purpose::Poll,
            Effect::Read => Purpose::Read,
            Effect::Write | Effect::ReadOrWrite => Purpose::Call,
        }
    }

    /// Checks the requester's permission for the call and the bucket, and returns the grant. A call
    /// that may either read or write falls back to read permission.
    ///
    /// A partition key in the path is checked too, so that the body of a forbidden request is never
    /// read.
    pub(super) fn grant(
        &self,
        control: &ControlSnapshot,
        requester: &Requester,
    ) -> Result<Grant, ApiError> {
        let grant = |access| -> Result<Grant, ApiError> {
            let grant = Grant::new(control, requester, &self.target.bucket, access)?;
            if let Some(key) = self
                .target
                .partition_key
                .as_deref()
                .filter(|key| !key.is_empty())
            {
                grant.admit(key)?;
            }
            Ok(grant)
        };
        match grant(self.call.access()) {
            Err(error) if self.call.properties().effect == Effect::ReadOrWrite => {
                grant(Access::Read).or(Err(error))
            }
            granted => granted,
        }
    }
}
