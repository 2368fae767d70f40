//! *Attached values*: raw values that follow the JSON of a Transact request, so that neither the
//! client nor the node spends time on base64.
//!
//! ```text
//! body = JSON ‖ [0 ‖ value*]      the values in the order of their operations
//! ```
//!
//! An operation gives the length of its attached value in place of the base64. JSON never contains
//! a zero byte, so the signed body alone determines how it is parsed.

use super::request::Text;
use super::rules::{checked_value, decoded_value};
use crate::http::error::ApiError;
use memchr::memchr;
use serde::de::{Deserialize, Deserializer, Error, Visitor};
use std::borrow::Cow;
use std::fmt;
use troupe_causality::{Expiry, Value};

/// The value of an operation, as its JSON gives it.
#[derive(PartialEq, Eq)]
pub(super) enum RawValue<'b> {
    Base64(Text<'b>),
    Attached { length: u64 },
}

/// The attached bytes that no operation has taken yet. `None` if the body is only JSON.
pub(super) struct AttachedValues<'b>(Option<&'b [u8]>);

impl<'b> AttachedValues<'b> {
    /// Splits a body into its JSON and its attached values.
    pub(super) fn split(body: &'b [u8]) -> (&'b [u8], AttachedValues<'b>) {
        match memchr(0, body) {
            Some(at) => (&body[..at], AttachedValues(Some(&body[at + 1..]))),
            None => (body, AttachedValues(None)),
        }
    }

    /// Decodes `raw`, or takes the next attached value for it. Fails with `ValueTooLarge` if the
    /// value is longer than `bytes_max`.
    pub(super) fn resolve(
        &mut self,
        raw: &RawValue<'_>,
        expiry: Option<Expiry>,
        bytes_max: usize,
    ) -> Result<Value<'static>, ApiError> {
        match raw {
            RawValue::Base64(base64) => decoded_value(&base64.0, expiry, bytes_max),
            RawValue::Attached { length } => {
                let bytes = self.take(*length).ok_or(ApiError::Operation {
                    rule: "a value must be base64, or the length of a value that follows the JSON \
                           and a zero byte",
                })?;
                checked_value(bytes.to_vec(), expiry, bytes_max)
            }
        }
    }

    /// Fails if attached bytes are left over, because a wrong length would truncate a value.
    pub(super) fn check_all_taken(&self) -> Result<(), ApiError> {
        if self.0.is_none_or(<[u8]>::is_empty) {
            Ok(())
        } else {
            Err(ApiError::Transaction {
                rule: "give the exact length of each value that follows its JSON",
            })
        }
    }

    fn take(&mut self, length: u64) -> Option<&'b [u8]> {
        self.0.as_mut()?.split_off(..usize::try_from(length).ok()?)
    }
}

impl<'de: 'b, 'b> Deserialize<'de> for RawValue<'b> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<RawValue<'b>, D::Error> {
        deserializer.deserialize_any(RawValueVisitor)
    }
}

struct RawValueVisitor;

impl<'de> Visitor<'de> for RawValueVisitor {
    type Value = RawValue<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string in base64, or the length of an attached value")
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<RawValue<'de>, E> {
        Ok(RawValue::Base64(Text(Cow::Borrowed(text))))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<RawValue<'de>, E> {
        Ok(RawValue::Base64(Text(Cow::Owned(text.to_owned()))))
    }

    fn visit_u64<E: Error>(self, length: u64) -> Result<RawValue<'de>, E> {
        Ok(RawValue::Attached { length })
    }
}
