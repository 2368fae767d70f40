//! Finds the cause of a failed request to an S3 object store, to decide whether the request is
//! repeated and what the operator is advised to do.

use http::StatusCode;
use object_store::RetryError;
use object_store::client::{HttpError, HttpErrorKind};
use rustls::CertificateError;
use std::error::Error;
use std::io;

/// Returns whether the request failed because it timed out or its connection broke.
pub(super) fn is_interruption(error: &io::Error) -> bool {
    let is_broken = |error: &HttpError| {
        !matches!(
            error.kind(),
            HttpErrorKind::Connect | HttpErrorKind::InvalidRequest
        )
    };
    error.kind() == io::ErrorKind::TimedOut
        || find::<HttpError>(error).is_some_and(is_broken)
        // S3 reports an upload that has stalled with the status 400.
        || has_code(error, "RequestTimeout")
}

/// Returns what the operator should check after `error`.
pub(crate) fn advice(error: &io::Error) -> &'static str {
    if let Some(error) = find::<rustls::Error>(error) {
        return advice_on_tls(error);
    }
    if is_interruption(error) {
        return "The S3 store stopped answering, or the connection broke: check the network, and any proxy in between";
    }
    if find::<HttpError>(error).is_some() {
        return "The S3 store cannot be reached: check AWS_ENDPOINT_URL and the network, and that the store is running";
    }

    match find::<RetryError>(error).and_then(RetryError::status) {
        _ if has_code(error, "RequestTimeTooSkewed") => {
            "The S3 store rejects this machine's time: set the clock"
        }
        _ if has_code(error, "NoSuchBucket") => {
            "Create the S3 bucket, or check its name and AWS_ENDPOINT_URL"
        }
        Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
            "Check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, that the key may read and write the S3 \
             bucket, and that the bucket has room"
        }
        Some(status) if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
            "The S3 store is failing, full or overloaded: check its status, and try again"
        }
        _ => "Check AWS_ENDPOINT_URL and AWS_REGION, and that the S3 bucket exists",
    }
}

fn advice_on_tls(error: &rustls::Error) -> &'static str {
    use CertificateError::{
        Expired, ExpiredContext, NotValidForName, NotValidForNameContext, NotValidYet,
        NotValidYetContext,
    };

    match error {
        rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
            "The S3 store's certificate is for another host name: use that name in AWS_ENDPOINT_URL"
        }
        rustls::Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
        ) => {
            "The S3 store's certificate has expired or is not valid yet: renew it, or set this machine's clock"
        }
        rustls::Error::InvalidCertificate(_) => {
            "The S3 store's certificate is not trusted: set AWS_CA_BUNDLE to the PEM file of the authority that signed it"
        }
        _ => {
            "The TLS handshake failed: if the S3 store does not use TLS, AWS_ENDPOINT_URL must begin with http://"
        }
    }
}

/// Returns whether the store has responded with the S3 error `code`.
pub(super) fn has_code(error: &io::Error, code: &str) -> bool {
    let body = find::<RetryError>(error).and_then(RetryError::body);
    body.is_some_and(|body| body.contains(&format!("<Code>{code}</Code>")))
}

/// Returns the first error of type `E` among the causes of `error`.
fn find<E: Error + 'static>(error: &io::Error) -> Option<&E> {
    let mut cause: &(dyn Error + 'static) = error;
    loop {
        if let Some(found) = cause.downcast_ref() {
            return Some(found);
        }
        // The `source` of an `io::Error` skips the error that it wraps.
        cause = match cause.downcast_ref::<io::Error>() {
            Some(wrapper) => wrapper.get_ref()?,
            None => cause.source()?,
        };
    }
}
