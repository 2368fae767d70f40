//! InsertItem: the body becomes a new value, which overwrites what the causality token covers, or all that a
//! condition was checked against.

use super::expiry::expiry_of_query;
use super::service::{Admitted, Outcome, Service};
use crate::http::error::ApiError;
use crate::http::preconditions::Preconditions;
use std::borrow::Cow;
use troupe_causality::Value;

pub(super) fn serve(service: &Service, request: &Admitted<'_>) -> Result<Outcome, ApiError> {
    let condition = Preconditions::of(request.head.headers())?.into_condition()?;
    let expiry = expiry_of_query(&request.query, || service.replicas.time().read().ttl_start)?;
    service.write_item(request, condition, Value::until(Cow::Owned(request.body.to_vec()), expiry))
}
