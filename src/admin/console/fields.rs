//! Parses query strings and forms, and builds the console's URLs.

use super::limits::{FIELDS_MAX, FORM_TIMEOUT};
use crate::CallFailure;
use actix_web::http::StatusCode;
use actix_web::web;
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};
use std::collections::BTreeMap;
use std::str::FromStr;
use troupe_base::process::cluster_now;
use troupe_gateway::http::ApiError;

/// The path of the console's overview page, and the prefix of all other console paths.
pub(super) const ROOT: &str = "/console";

/// The fields of a query string or a form. An empty field is treated as missing.
///
/// A field `NAME_hex` is decoded from hex and stored as `NAME`. This is for text that a browser
/// would alter in a form, such as line endings.
#[derive(Debug, Default)]
pub(super) struct Fields(BTreeMap<String, String>);

impl Fields {
    pub(super) fn parse(encoded: &[u8]) -> Fields {
        let fields = form_urlencoded::parse(encoded)
            .into_owned()
            .take(FIELDS_MAX);
        let decode = |(name, value): (String, String)| match name.strip_suffix("_hex") {
            Some(name) => Some((
                name.to_owned(),
                String::from_utf8(hex::decode(value).ok()?).ok()?,
            )),
            None => Some((name, value)),
        };
        Fields(fields.filter_map(decode).collect())
    }

    pub(super) async fn read(
        payload: web::Payload,
        bytes_max: usize,
    ) -> Result<Fields, CallFailure> {
        match tokio::time::timeout(FORM_TIMEOUT, payload.to_bytes_limited(bytes_max)).await {
            Ok(Ok(Ok(body))) => Ok(Fields::parse(&body)),
            Ok(Ok(Err(_))) => Err(invalid(
                "the form ended before it was complete: nothing was done",
            )),
            Ok(Err(_)) => Err(failure(
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("a form may have at most {bytes_max} bytes"),
            )),
            Err(_) => Err(failure(
                StatusCode::REQUEST_TIMEOUT,
                "the form came too slowly: nothing was done",
            )),
        }
    }

    pub(super) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        Some(self.text(name)).filter(|text| !text.is_empty())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Parses the field `name`, and returns `None` if it is missing. `expected` completes the error
    /// message "… must be".
    pub(super) fn parsed<T: FromStr>(
        &self,
        name: &str,
        expected: &str,
    ) -> Result<Option<T>, CallFailure> {
        let parse = |text: &str| {
            text.trim()
                .parse()
                .map_err(|_| invalid(format!("`{name}` must be {expected}")))
        };
        self.get(name).map(parse).transpose()
    }

    /// Parses the field `expires`, which is either a date or a duration from now, such as `30d`.
    /// Returns `None` if the field is empty, which means no expiry.
    pub(super) fn expiry(&self) -> Result<Option<Timestamp>, CallFailure> {
        let from_now = |text: &str| {
            let span = text.parse::<Span>().ok().filter(Span::is_positive)?;
            let now = Timestamp::from_millisecond(i64::try_from(cluster_now().0).ok()?).ok()?;
            Some(
                now.to_zoned_datetime(TimeZone::UTC)
                    .checked_add(span)
                    .ok()?
                    .timestamp(),
            )
        };

        let parse = |text: &str| {
            let expected = "the expiry must be a time from now such as 12h or 30d, or a date such as 2030-01-31T12:00:00Z";
            text.parse()
                .ok()
                .or_else(|| from_now(text))
                .ok_or_else(|| invalid(expected))
        };
        self.get("expires").map(str::trim).map(parse).transpose()
    }

    /// Returns the URL of the console page `path`. Its query has the current values of the fields
    /// named in `kept`, followed by `changes`, which override kept fields of the same name.
    pub(super) fn url(&self, path: &str, kept: &[&str], changes: &[(&str, &str)]) -> String {
        let kept = kept
            .iter()
            .filter(|name| changes.iter().all(|(changed, _)| changed != *name));
        url(
            path,
            &kept
                .map(|name| (*name, self.text(name)))
                .chain(changes.iter().copied())
                .collect::<Vec<_>>(),
        )
    }
}

/// Returns the URL of the console page `path`, omitting empty query values. Partition and sort keys
/// are passed in the query, because browsers normalise paths and the line endings in form fields.
pub(super) fn url(path: &str, query: &[(&str, &str)]) -> String {
    let query = query.iter().filter(|(_, value)| !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(query)
        .finish();
    format!(
        "{ROOT}{path}{}{query}",
        if query.is_empty() { "" } else { "?" }
    )
}

/// Creates the error for a failed page or form request.
pub(super) fn failure(status: StatusCode, message: impl Into<String>) -> CallFailure {
    CallFailure {
        status,
        message: message.into(),
    }
}

/// Creates a 400 error for an invalid query or form.
pub(super) fn invalid(message: impl Into<String>) -> CallFailure {
    failure(StatusCode::BAD_REQUEST, message)
}

impl From<ApiError> for CallFailure {
    fn from(error: ApiError) -> CallFailure {
        error.log("a request of the console failed");
        failure(error.status(), error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_key_survives_a_url() {
        let key = "../a+b &=#%41\r\n\0ع";
        let url = url("/item", &[("pk", key), ("sk", "")]);
        assert_eq!(
            Fields::parse(url.strip_prefix("/console/item?").unwrap().as_bytes()).text("pk"),
            key
        );
    }

    #[test]
    fn an_expiry_is_never_a_date_or_a_positive_time() {
        let expiry = |text: &str| Fields::parse(format!("expires={text}").as_bytes()).expiry();
        assert_eq!(expiry(""), Ok(None));
        assert_eq!(
            expiry("1970-01-01T00:01:00Z").unwrap().unwrap().as_second(),
            60
        );
        assert!(expiry("30d").unwrap() > expiry("1h").unwrap());
        for text in ["30", "-3d", "soon", "19000y"] {
            assert!(expiry(text).is_err(), "{text}");
        }
    }
}
