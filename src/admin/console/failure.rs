//! Why a page or a form failed.

use crate::CallFailure;
use actix_web::http::StatusCode;
use troupe_gateway::http::ApiError;

pub(super) fn failure(status: StatusCode, message: impl Into<String>) -> CallFailure {
    CallFailure { status, message: message.into() }
}

/// The failure for a mistake in a query or a form.
pub(super) fn invalid(message: impl Into<String>) -> CallFailure {
    failure(StatusCode::BAD_REQUEST, message)
}

impl From<ApiError> for CallFailure {
    fn from(error: ApiError) -> CallFailure {
        error.log("a request of the console failed");
        failure(error.status(), error.to_string())
    }
}
