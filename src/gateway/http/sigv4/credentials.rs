//! Parses the unverified credentials of a request, from the `Authorization` header or from the
//! query string of a presigned URL.

use super::PRESIGNED_EXPIRES_S_MAX;
use super::encode::hex_32;
use super::error::{MalformedPart, SigV4Error};
use super::head::Headers;
use super::query::{CanonicalQuery, parameter};
use jiff::civil::{Date, Time};
use jiff::tz::Offset;
use std::borrow::Cow;
use std::time::Duration;

pub(super) const ALGORITHM: &str = "AWS4-HMAC-SHA256";
pub(super) const SERVICE: &str = "k2v";
pub(super) const TERMINATOR: &str = "aws4_request";

/// Parsed credentials that are not verified yet.
#[derive(Debug)]
pub(super) struct Claim<'a> {
    /// The credential string, in the form `key id/day/region/service/aws4_request`.
    pub(super) credential: Cow<'a, str>,
    /// The names of the signed headers, separated by `;`.
    pub(super) signed_headers: Cow<'a, str>,
    pub(super) signature: [u8; 32],
    pub(super) date: AmzDate,
    /// The lifetime of a presigned URL in seconds. `None` if the request uses the `Authorization`
    /// header.
    pub(super) expires_s: Option<u32>,
}

impl<'a> Claim<'a> {
    /// Parses the credentials from the `Authorization` header or from the query string of a
    /// presigned URL. Fails if the request has both or neither.
    pub(super) fn read(headers: &Headers<'a>, query: &CanonicalQuery) -> Result<Self, SigV4Error> {
        match (headers.authorization, query.is_presigned()) {
            (Some(authorization), false) => Self::from_header(authorization, headers.date),
            (None, true) => Self::from_query(query),
            (Some(_), true) => Err(SigV4Error::CredentialsTwice),
            (None, false) => Err(SigV4Error::NoCredentials),
        }
    }

    /// Parses an `Authorization` header of the form
    /// `AWS4-HMAC-SHA256 Credential=…, SignedHeaders=…, Signature=…`. `date` is the value of the
    /// `x-amz-date` header.
    pub(super) fn from_header(
        authorization: &'a [u8],
        date: Option<&[u8]>,
    ) -> Result<Self, SigV4Error> {
        let [credential, signed_headers, signature] = authorization_fields(authorization)?;
        let date = date.ok_or(SigV4Error::MissingHeader { name: "x-amz-date" })?;
        Ok(Self {
            credential: Cow::Borrowed(credential),
            signed_headers: Cow::Borrowed(signed_headers),
            signature: hex_32(signature.as_bytes()).ok_or(MalformedPart::Signature)?,
            date: AmzDate::parse(date.trim_ascii())?,
            expires_s: None,
        })
    }

    /// Parses the credentials from the query parameters of a presigned URL.
    pub(super) fn from_query(query: &CanonicalQuery) -> Result<Self, SigV4Error> {
        let text = |name, otherwise: SigV4Error| query.one(name)?.ok_or(otherwise);
        if text(parameter::ALGORITHM, MalformedPart::Algorithm.into())? != ALGORITHM {
            return Err(MalformedPart::Algorithm.into());
        }
        let credential = text(parameter::CREDENTIAL, MalformedPart::Credential.into())?;
        let signed_headers = text(
            parameter::SIGNED_HEADERS,
            MalformedPart::SignedHeaders.into(),
        )?;
        let signature = text(parameter::SIGNATURE, MalformedPart::Signature.into())?;
        let date = text(parameter::DATE, SigV4Error::InvalidDate)?;
        let expires = text(parameter::EXPIRES, SigV4Error::InvalidExpires)?;
        Ok(Self {
            credential: Cow::Owned(credential),
            signed_headers: Cow::Owned(signed_headers),
            signature: hex_32(signature.as_bytes()).ok_or(MalformedPart::Signature)?,
            date: AmzDate::parse(date.as_bytes())?,
            expires_s: Some(parse_expires(&expires)?),
        })
    }

    /// Checks that the credential scope names the service `k2v`, this server's `region` and the day
    /// of the request's date. Returns the access key id.
    pub(super) fn key_id_in_scope(&self, region: &str) -> Result<&str, SigV4Error> {
        let last = |text| str::rsplit_once(text, '/').ok_or(MalformedPart::Credential);
        let (rest, terminator) = last(&self.credential)?;
        let (rest, service) = last(rest)?;
        let (rest, scope_region) = last(rest)?;
        let (key_id, day) = last(rest)?;
        if terminator != TERMINATOR || key_id.is_empty() {
            return Err(MalformedPart::Credential.into());
        }
        if service != SERVICE {
            return Err(SigV4Error::WrongService);
        }
        if scope_region != region {
            return Err(SigV4Error::WrongRegion {
                expected: region.to_owned(),
            });
        }
        if day.as_bytes() != self.date.day() {
            return Err(SigV4Error::WrongScopeDate);
        }
        Ok(key_id)
    }

    /// Returns the first Unix second in which [`Claim::check_clock`] rejects a presigned URL as
    /// expired. Returns `None` if the request is not presigned.
    pub(super) fn url_expires_s(&self) -> Option<u64> {
        Some(u64::try_from(self.date.unix_s() + i64::from(self.expires_s?) + 1).unwrap_or(0))
    }

    /// Checks the request's date against the server's clock. A request with an `Authorization`
    /// header must be dated within `window` of the current time. A presigned URL is valid until its
    /// expiry, and from `window` before its date, to tolerate a server clock that is behind.
    pub(super) fn check_clock(&self, now_unix_s: i64, window: Duration) -> Result<(), SigV4Error> {
        let age_s = now_unix_s.saturating_sub(self.date.unix_s());
        let window_s = window.as_secs();
        let age_max_s = i64::try_from(window_s).unwrap_or(i64::MAX);
        match self.expires_s {
            _ if age_s < -age_max_s => Err(SigV4Error::TimeTooSkewed { window_s }),
            Some(expires_s) if age_s > i64::from(expires_s) => Err(SigV4Error::Expired),
            None if age_s > age_max_s => Err(SigV4Error::TimeTooSkewed { window_s }),
            Some(_) | None => Ok(()),
        }
    }
}

/// Parses the lifetime of a presigned URL, in seconds. Rejects anything but digits, including a
/// sign or a space, and any number outside 1 to `PRESIGNED_EXPIRES_S_MAX`.
fn parse_expires(text: &str) -> Result<u32, SigV4Error> {
    let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let seconds: u32 = text.parse().map_err(|_| SigV4Error::InvalidExpires)?;
    let is_allowed = is_digits && (1..=PRESIGNED_EXPIRES_S_MAX).contains(&seconds);
    is_allowed
        .then_some(seconds)
        .ok_or(SigV4Error::InvalidExpires)
}

/// Splits an `Authorization` header into the values of `Credential`, `SignedHeaders` and
/// `Signature`, in that order.
fn authorization_fields(header: &[u8]) -> Result<[&str; 3], MalformedPart> {
    let header = std::str::from_utf8(header).map_err(|_| MalformedPart::Encoding)?;
    let (algorithm, rest) = header
        .trim_ascii()
        .split_once(' ')
        .ok_or(MalformedPart::Algorithm)?;
    if algorithm != ALGORITHM {
        return Err(MalformedPart::Algorithm);
    }

    let mut credential = None;
    let mut signed_headers = None;
    let mut signature = None;
    for field in rest.split(',') {
        let (name, value) = field
            .trim_ascii()
            .split_once('=')
            .ok_or(MalformedPart::Fields)?;
        let slot = match name {
            "Credential" => &mut credential,
            "SignedHeaders" => &mut signed_headers,
            "Signature" => &mut signature,
            _ => return Err(MalformedPart::Fields),
        };
        if slot.replace(value).is_some() {
            return Err(MalformedPart::Fields);
        }
    }

    match (credential, signed_headers, signature) {
        (Some(credential), Some(signed_headers), Some(signature)) => {
            Ok([credential, signed_headers, signature])
        }
        _ => Err(MalformedPart::Fields),
    }
}

/// A validated request timestamp (`YYYYMMDDTHHMMSSZ`). The original text is kept, because the
/// signature covers it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AmzDate {
    text: [u8; 16],
    unix_s: i64,
}

impl AmzDate {
    pub(super) fn parse(text: &[u8]) -> Result<Self, SigV4Error> {
        Self::parse_checked(text).ok_or(SigV4Error::InvalidDate)
    }

    fn parse_checked(text: &[u8]) -> Option<Self> {
        let text: [u8; 16] = text.try_into().ok()?;
        let number = |from: usize, to: usize| digits(&text[from..to]);
        let year = number(0, 4)?;
        let month = number(4, 6)?;
        let day = number(6, 8)?;
        let hour = number(9, 11)?;
        let minute = number(11, 13)?;
        let second = number(13, 15)?;
        if text[8] != b'T' || text[15] != b'Z' {
            return None;
        }
        let narrow = |number: i16| i8::try_from(number).ok();
        let date = Date::new(year, narrow(month)?, narrow(day)?).ok()?;
        let time = Time::new(narrow(hour)?, narrow(minute)?, narrow(second)?, 0).ok()?;
        let unix_s = Offset::UTC
            .to_timestamp(date.to_datetime(time))
            .ok()?
            .as_second();
        Some(Self { text, unix_s })
    }

    /// Returns the timestamp's 16 bytes of text, exactly as received.
    pub(super) fn text(&self) -> &[u8; 16] {
        &self.text
    }

    /// Returns the date part of the timestamp, as `YYYYMMDD`.
    pub(super) fn day(&self) -> [u8; 8] {
        let mut day = [0; 8];
        day.copy_from_slice(&self.text[..8]);
        day
    }

    /// Returns the timestamp in Unix seconds, which are negative before 1970.
    pub(super) fn unix_s(&self) -> i64 {
        self.unix_s
    }
}

/// Parses ASCII decimal digits, or returns `None` if there is any other character. Callers pass at
/// most four digits, so the value cannot overflow.
fn digits(text: &[u8]) -> Option<i16> {
    text.iter().try_fold(0, |value, digit| {
        digit
            .is_ascii_digit()
            .then(|| value * 10 + i16::from(digit - b'0'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn expiries_from_one_second_to_a_week_are_allowed_and_nothing_else() {
        for (text, expect) in [
            ("1", Some(1)),
            ("604800", Some(604_800)),
            ("0060", Some(60)),
        ] {
            assert_eq!(parse_expires(text).ok(), expect, "{text}");
        }
        let huge = "9".repeat(400);
        for text in [
            "0",
            "604801",
            "-1",
            "+1",
            "",
            " 1",
            "1.5",
            "4294967296",
            "18446744073709551616",
            &huge,
        ] {
            assert_eq!(
                parse_expires(text),
                Err(SigV4Error::InvalidExpires),
                "{text}"
            );
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_authorization_parser_panic(header in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Claim::from_header(&header, Some(b"20150830T123600Z"));
        }

        #[test]
        fn no_shuffled_authorization_makes_the_parser_panic(
            header in "AWS4-HMAC-SHA256 ((Credential|SignedHeaders|Signature)=?[a-z0-9/;]{0,64}[, ]{0,2}){0,4}"
        ) {
            if let Ok(claim) = Claim::from_header(header.as_bytes(), Some(b"20150830T123600Z")) {
                let _ = claim.key_id_in_scope("garage");
            }
        }

        #[test]
        fn no_text_makes_the_expiry_parser_panic(text in any::<String>()) {
            let _ = parse_expires(&text);
        }

        #[test]
        fn no_presigned_query_makes_the_parser_panic(
            query in "(&?X-Amz-(Algorithm|Credential|Date|Expires|Signature|SignedHeaders)=[A-Za-z0-9%/-]{0,20}){0,8}"
        ) {
            let mut canonical = CanonicalQuery::default();
            if canonical.read(&query).is_ok() {
                let _ = Claim::from_query(&canonical);
            }
        }

        #[test]
        fn no_clock_makes_the_window_check_overflow(
            now in any::<i64>(),
            window in any::<u64>(),
            expires in any::<Option<u32>>(),
        ) {
            let claim = Claim {
                credential: "".into(),
                signed_headers: "".into(),
                signature: [0; 32],
                date: AmzDate::parse(b"20150830T123600Z").expect("a date"),
                expires_s: expires,
            };
            let _ = claim.check_clock(now, Duration::from_secs(window));
        }
    }

    #[track_caller]
    fn check(text: &str, unix_s: Option<i64>) {
        assert_eq!(
            AmzDate::parse_checked(text.as_bytes()).map(|date| date.unix_s),
            unix_s,
            "{text}"
        );
    }

    #[test]
    fn dates_of_the_calendar_are_seconds_since_1970() {
        check("19700101T000000Z", Some(0));
        check("20150830T123600Z", Some(1_440_938_160));
        check("20240229T235959Z", Some(1_709_251_199));
        check("20000229T000000Z", Some(951_782_400));
        check("20991231T235959Z", Some(4_102_444_799));
        check("00000101T000000Z", Some(-62_167_219_200));
    }

    #[test]
    fn dates_that_are_not_in_the_calendar_are_refused() {
        for text in [
            "20230229T000000Z",
            "19000229T000000Z",
            "20231301T000000Z",
            "20230001T000000Z",
        ] {
            check(text, None);
        }
        for text in [
            "20230100T000000Z",
            "20230431T000000Z",
            "20230101T240000Z",
            "20230101T006000Z",
        ] {
            check(text, None);
        }
        for text in [
            "20230101T000060Z",
            "20230101t000000Z",
            "20230101T000000z",
            "20230101T000000",
            "",
        ] {
            check(text, None);
        }
        for text in [
            "-0230101T000000Z",
            "+0230101T000000Z",
            "20230101T000000Z ",
            "2023-01-01T00:00:00Z",
        ] {
            check(text, None);
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_date_parser_panic(text in prop::collection::vec(any::<u8>(), 0..24)) {
            let _ = AmzDate::parse(&text);
        }

        #[test]
        fn every_sixteen_byte_shape_of_a_date_parses_or_is_refused(text in "[0-9]{8}T[0-9]{6}Z") {
            let _ = AmzDate::parse(text.as_bytes());
        }
    }
}
