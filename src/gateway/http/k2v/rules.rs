//! The K2V checks that do not depend on a request or an access key. Both the API calls and the
//! console use them.

use crate::http::error::ApiError;
use crate::http::json::BASE64;
use base64::Engine;
use std::borrow::Cow;
use troupe_base::ids::BucketId;
use troupe_causality::{Expiry, Value};
use troupe_control::{Control, ControlSnapshot};
use troupe_shard::WriteError;

/// Fails with `CutOff` if the node must not serve requests. In `consistent` mode, this is the case
/// while the node is isolated from the control plane, because it would not notice that an access
/// key was deleted.
pub fn check_serving(control: &Control) -> Result<(), ApiError> {
    if control.serves() {
        Ok(())
    } else {
        Err(ApiError::CutOff)
    }
}

/// Fails with `NoLayout` if the cluster has no layout yet, because items have no replicas until
/// then.
pub fn check_layout(control: &ControlSnapshot) -> Result<(), ApiError> {
    if control.layout.is_assigned() {
        Ok(())
    } else {
        Err(WriteError::NoLayout.into())
    }
}

/// Fails with `BucketClosedMeanwhile` if the bucket is no longer open for writes.
///
/// Call this after every write. DeleteBucket closes the bucket and then checks it for items, so it
/// is only certain to find the write if the bucket was still open after the write.
pub fn check_still_open(control: &Control, bucket: BucketId) -> Result<(), ApiError> {
    if control.is_open(bucket) {
        Ok(())
    } else {
        Err(ApiError::BucketClosedMeanwhile)
    }
}

/// Builds the value to write from `bytes` and `expiry`. Fails with `ValueTooLarge` if it is longer
/// than `bytes_max`.
pub fn checked_value(
    bytes: Vec<u8>,
    expiry: Option<Expiry>,
    bytes_max: usize,
) -> Result<Value<'static>, ApiError> {
    if bytes.len() > bytes_max {
        return Err(ApiError::ValueTooLarge { bytes_max });
    }
    Ok(Value::until(Cow::Owned(bytes), expiry))
}

/// Decodes a base64 value from a JSON body, and checks its size like [`checked_value`].
pub(super) fn decoded_value(
    base64: &str,
    expiry: Option<Expiry>,
    bytes_max: usize,
) -> Result<Value<'static>, ApiError> {
    if base64.len() / 4 * 3 > bytes_max + 2 {
        return Err(ApiError::ValueTooLarge { bytes_max });
    }
    checked_value(
        BASE64.decode(base64).map_err(|_| ApiError::Base64)?,
        expiry,
        bytes_max,
    )
}
