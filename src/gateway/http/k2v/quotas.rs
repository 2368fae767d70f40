//! Holds a write to the quotas of its access key and its user.

use crate::http::error::ApiError;
use crate::http::grant::Grant;
use troupe_control::Control;
use troupe_data_plane::Replicas;
use troupe_data_plane::quota::{CallerQuotas, QuotaReservation, WriteDemand};
use troupe_shard::WriteError;

/// A caller whose key or prefix is under a quota.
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

/// Reserves room for a write, if its caller is limited. Pass the result to [`end_reservation`]
/// afterwards.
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
    // Boxed, so that the writes of other callers do not carry its state.
    let reservation = Box::pin(replicas.reserve(&quotas, demand())).await;
    match grant.check(&control) {
        Ok(()) => Ok(Some(reservation)),
        Err(error) => end_reservation(Some(reservation), Err(error)),
    }
}

/// Ends a reservation as the outcome of its write requires. A refusal does not show a user how much
/// others store.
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
