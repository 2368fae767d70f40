//! The rules of K2V that do not depend on a request or an access key. The calls and the console
//! both apply them.

use crate::http::error::ApiError;
use crate::http::json::BASE64;
use base64::Engine;
use std::borrow::Cow;
use troupe_base::ids::BucketId;
use troupe_causality::{Expiry, Value};
use troupe_control::{Control, ControlSnapshot};
use troupe_shard::WriteError;

/// In the mode `consistent`, a node that is cut off from the control plane serves no request: a key
/// may have been deleted.
pub fn check_serving(control: &Control) -> Result<(), ApiError> {
    if control.serves() {
        Ok(())
    } else {
        Err(ApiError::CutOff)
    }
}

/// No item has a replica before the first layout.
pub fn check_layout(control: &ControlSnapshot) -> Result<(), ApiError> {
    if control.layout.is_assigned() {
        Ok(())
    } else {
        Err(WriteError::NoLayout.into())
    }
}

/// Must follow every write. DeleteBucket closes the bucket and then searches for items, so it finds
/// the write only if the bucket is still open.
pub fn check_still_open(control: &Control, bucket: BucketId) -> Result<(), ApiError> {
    if control.is_open(bucket) {
        Ok(())
    } else {
        Err(ApiError::BucketClosedMeanwhile)
    }
}

/// The value to write, unless it is longer than `bytes_max`.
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

/// [`checked_value`] for a value in a JSON body.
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
