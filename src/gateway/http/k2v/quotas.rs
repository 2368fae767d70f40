//! Enforces the storage quotas of a write's access key and user.

use crate::http::error::ApiError;
use crate::http::grant::Grant;
use troupe_control::Control;
use troupe_data_plane::Replicas;
use troupe_data_plane::quota::{CallerQuotas, QuotaReservation, WriteDemand};
use troupe_shard::WriteError;

/// A caller whose access key or partition key prefix has a storage quota.
pub(super) struct LimitedCaller {
    quotas: CallerQuotas,
    control: Control,
    grant: Grant,
}

impl LimitedCaller {
    pub(super) fn of(grant: &Grant, control: &Control) -> Option<LimitedCaller> {
        Some(LimitedCaller {
            quotas: grant.quotas(control)?,
            control: control.clone(),
            grant: grant.clone(),
        })
    }
}

/// Reserves quota for a write. Returns `None` if `caller` is `None`, which means that no key or
/// user quota applies. Fails if the caller lost its permission while waiting. Pass the result to
/// [`end_reservation`] after the write.
pub(super) async fn reserve(
    caller: Option<LimitedCaller>,
    replicas: &Replicas,
    demand: impl FnOnce() -> WriteDemand,
) -> Result<Option<QuotaReservation>, ApiError> {
    let Some(LimitedCaller {
        quotas,
        control,
        grant,
    }) = caller
    else {
        return Ok(None);
    };
    // Boxed, so that the future stays small for callers without a quota.
    let reservation = Box::pin(replicas.reserve(&quotas, demand())).await;
    match grant.check(&control) {
        Ok(()) => Ok(Some(reservation)),
        Err(error) => end_reservation(Some(reservation), Err(error)),
    }
}

/// Ends a quota reservation according to the write's result (stored, not stored or unknown), and
/// returns that result. A `QuotaExceeded` error for a user is redacted so that it does not reveal
/// how much other users store.
pub(super) fn end_reservation<T>(
    reservation: Option<QuotaReservation>,
    mut result: Result<T, ApiError>,
) -> Result<T, ApiError> {
    let Some(reservation) = reservation else {
        return result;
    };
    if let Err(ApiError::Write(WriteError::QuotaExceeded(refusal))) = &mut result
        && reservation.is_of_user()
    {
        *refusal = refusal.for_user();
    }
    match &result {
        Ok(_) => reservation.end(true),
        Err(ApiError::Write(error)) if error.is_certainly_not_stored() => reservation.end(false),
        Err(error) if error.status().is_client_error() => reservation.end(false),
        Err(_) => drop(reservation),
    }
    result
}
