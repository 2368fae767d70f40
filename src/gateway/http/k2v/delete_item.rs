//! DeleteItem: a tombstone, which overwrites what the causality token covers, or all that a condition was checked against.

use super::service::{Admitted, Outcome, Service};
use crate::http::error::ApiError;
use crate::http::preconditions::Preconditions;
use troupe_causality::Value;

pub(super) fn serve(service: &Service, request: &Admitted<'_>) -> Result<Outcome, ApiError> {
    let condition = Preconditions::of(request.head.headers())?.into_condition()?;
    if condition.is_none() && request.token()?.is_none() {
        return Err(ApiError::Header {
            name: "x-garage-causality-token",
            rule: "is missing: read the item, and delete it with the causality token that comes with it",
        });
    }
    service.write_item(request, condition, Value::Tombstone)
}
