//! AWS Signature Version 4, in a header or in a presigned URL, for service `k2v`.
//!
//! The signature covers `host`, every `x-amz-*` and `x-garage-*` header, and the digest of the
//! payload. The canonical URI is the path as sent, percent-encoded once more and never normalised.
//!
//! `aws-sigv4` can sign these requests, and the tests compare with it. It is not used here, because
//! it would add the AWS SDK's runtime crates to the build of every program that uses this client.

use crate::error::InvalidArgument;
use crate::expiry::whole_seconds;
use crate::limits;
use crate::percent::{encode_path_again, encoded};
use crate::setting::cleaned;
use hmac::{Hmac, KeyInit, Mac};
use http::header::{AUTHORIZATION, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use jiff::Timestamp;
use sha2::{Digest, Sha256};
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SERVICE: &str = "k2v";
const X_AMZ_DATE: HeaderName = HeaderName::from_static("x-amz-date");
const X_AMZ_CONTENT_SHA256: HeaderName = HeaderName::from_static("x-amz-content-sha256");
const X_AMZ_SECURITY_TOKEN: HeaderName = HeaderName::from_static("x-amz-security-token");

/// The parts of a request that a signature covers. `path` is encoded; `query` is encoded, sorted,
/// and has a `=` in every pair.
pub(crate) struct ToSign<'a> {
    pub(crate) method: &'a Method,
    pub(crate) path: &'a str,
    pub(crate) query: &'a str,
    pub(crate) body: &'a [u8],
}

/// An access key and the region it signs for.
pub(crate) struct Signer {
    region: String,
    /// The region that the server named when it rejected `region`. Once set, it is used for all
    /// signatures. `None` if `auto_region` is off, in which case a wrong region is an error.
    pub(crate) adopted_region: Option<Arc<OnceLock<String>>>,
    key_id: String,
    secret: String,
    pub(crate) session_token: Option<String>,
    /// The most recently used signing key. It is cached because deriving a key takes four HMACs,
    /// while a signature takes only one.
    day_key: Mutex<Option<DayKey>>,
}

/// A SigV4 signing key, which is valid for one day and one region.
struct DayKey {
    scope: String,
    key: [u8; 32],
}

impl Signer {
    pub(crate) fn new(region: &str, key_id: &str, secret: &str) -> Self {
        Self {
            region: region.to_owned(),
            adopted_region: None,
            key_id: key_id.to_owned(),
            secret: secret.to_owned(),
            session_token: None,
            day_key: Mutex::new(None),
        }
    }

    /// Returns a signer for the same region with different credentials. The two signers share
    /// `adopted_region`.
    pub(crate) fn with_key(&self, key_id: &str, secret: &str, session_token: Option<&str>) -> Self {
        Self {
            adopted_region: self.adopted_region.clone(),
            session_token: session_token.map(|token| cleaned(token).to_owned()),
            ..Self::new(&self.region, cleaned(key_id), cleaned(secret))
        }
    }

    /// Returns an error if the region, key id or secret is empty or contains a control character. A
    /// server would report such a mistake only as a wrong signature.
    pub(crate) fn check(&self) -> Result<(), InvalidArgument> {
        for (what, text) in [
            ("region", &self.region),
            ("id of the access key", &self.key_id),
            ("secret of the access key", &self.secret),
        ] {
            if text.is_empty() {
                return Err(InvalidArgument::EmptySetting { what });
            }
            if text.contains(char::is_control) {
                return Err(InvalidArgument::SeveralLines { what });
            }
        }
        Ok(())
    }

    /// Signs a request by adding the date, payload hash, session token (if any) and `Authorization`
    /// headers. `headers` must already contain `host` and every other header that is to be signed.
    pub(crate) fn sign(
        &self,
        request: &ToSign<'_>,
        headers: &mut HeaderMap,
        now: SystemTime,
    ) -> Result<(), InvalidArgument> {
        let date_time = timestamp(now);
        let payload_hash = hex::encode(Sha256::digest(request.body));
        headers.insert(X_AMZ_DATE, header_value(&date_time)?);
        headers.insert(X_AMZ_CONTENT_SHA256, header_value(&payload_hash)?);
        if let Some(token) = &self.session_token {
            headers.insert(X_AMZ_SECURITY_TOKEN, header_value(token)?);
        }
        let (signature, signed_names) = self.signature(request, headers, &payload_hash, &date_time);
        let authorization = format!(
            "{ALGORITHM} Credential={}/{}, SignedHeaders={signed_names}, Signature={signature}",
            self.key_id,
            self.scope(&date_time),
        );
        headers.insert(AUTHORIZATION, header_value(&authorization)?);
        Ok(())
    }

    /// Returns the query string of a presigned URL, whose signature allows any request body.
    ///
    /// The parameter names in `request.query` must be in lower case, so that they sort after the
    /// `X-Amz-*` parameters of the signature.
    pub(crate) fn presign(
        &self,
        request: &ToSign<'_>,
        host: &HeaderValue,
        now: SystemTime,
        valid_for: Duration,
    ) -> Result<String, InvalidArgument> {
        if valid_for > limits::PRESIGNED_VALIDITY_MAX {
            return Err(InvalidArgument::PresignedValidity);
        }

        let date_time = timestamp(now);
        let credential = encoded(&format!("{}/{}", self.key_id, self.scope(&date_time)));
        let mut query = format!("X-Amz-Algorithm={ALGORITHM}&X-Amz-Credential={credential}");
        query.push_str(&format!(
            "&X-Amz-Date={date_time}&X-Amz-Expires={}",
            whole_seconds(valid_for)
        ));
        if let Some(token) = &self.session_token {
            query.push_str(&format!("&X-Amz-Security-Token={}", encoded(token)));
        }
        query.push_str(&format!("&X-Amz-SignedHeaders=host&{}", request.query));

        let headers = HeaderMap::from_iter([(HOST, host.clone())]);
        let request = ToSign {
            query: &query,
            ..*request
        };
        let (signature, _) = self.signature(&request, &headers, "UNSIGNED-PAYLOAD", &date_time);
        Ok(format!("{query}&X-Amz-Signature={signature}"))
    }

    fn region(&self) -> &str {
        self.adopted_region
            .as_ref()
            .and_then(|adopted| adopted.get())
            .unwrap_or(&self.region)
    }

    pub(crate) fn key_id(&self) -> &str {
        &self.key_id
    }

    /// Derives the secret of temporary credentials, which is the hex-encoded HMAC of `message`
    /// under this signer's secret. Fails if this signer's own credentials are temporary.
    pub(crate) fn derive_secret(&self, message: &str) -> Result<String, InvalidArgument> {
        if self.session_token.is_some() {
            return Err(InvalidArgument::AlreadyDelegated);
        }
        Ok(hex::encode(hmac(
            self.secret.as_bytes(),
            message.as_bytes(),
        )))
    }

    /// Computes a request's SigV4 signature. Returns the signature in hex, and the
    /// semicolon-separated names of the signed headers.
    fn signature(
        &self,
        request: &ToSign<'_>,
        headers: &HeaderMap,
        payload_hash: &str,
        date_time: &str,
    ) -> (String, String) {
        let (canonical_headers, signed_names) = canonical_headers(headers);
        let canonical_request = format!(
            "{}\n{}\n{}\n{canonical_headers}\n{signed_names}\n{payload_hash}",
            request.method,
            encode_path_again(request.path),
            request.query,
        );

        let request_hash = hex::encode(Sha256::digest(canonical_request.as_bytes()));
        let scope = self.scope(date_time);
        let string_to_sign = format!("{ALGORITHM}\n{date_time}\n{scope}\n{request_hash}");

        let key = self.signing_key(scope);
        let signature = hex::encode(hmac(&key, string_to_sign.as_bytes()));
        (signature, signed_names)
    }

    fn scope(&self, date_time: &str) -> String {
        format!(
            "{}/{}/{SERVICE}/aws4_request",
            &date_time[..8],
            self.region()
        )
    }

    /// Returns the SigV4 signing key for `scope` (date, region and service), from the cache if
    /// possible. The scope changes at midnight UTC, and can change when the clock is corrected or
    /// the server's region is adopted.
    fn signing_key(&self, scope: String) -> [u8; 32] {
        let mut kept = self.day_key.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(day_key) = kept.as_ref().filter(|day_key| day_key.scope == scope) {
            return day_key.key;
        }

        // Take the region from `scope` and not from `self`, because another thread may adopt a
        // different region in the meantime.
        let mut key = [0; 32];
        let mut parent = format!("AWS4{}", self.secret).into_bytes();
        for part in scope.split('/') {
            key = hmac(&parent, part.as_bytes());
            parent = key.to_vec();
        }
        *kept = Some(DayKey { scope, key });
        key
    }
}

/// Omits the secret.
impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signer")
            .field("region", &self.region)
            .field("key_id", &self.key_id)
            .finish_non_exhaustive()
    }
}

/// Returns SigV4's canonical headers, with a line feed after each header, and the
/// semicolon-separated list of their names.
fn canonical_headers(headers: &HeaderMap) -> (String, String) {
    let mut names: Vec<_> = headers
        .keys()
        .filter(|name| must_be_signed(name))
        .map(HeaderName::as_str)
        .collect();
    names.sort_unstable();
    let line = |name: &&str| {
        let values: Vec<_> = headers.get_all(*name).iter().map(collapsed).collect();
        format!("{name}:{}\n", values.join(","))
    };
    (names.iter().map(line).collect(), names.join(";"))
}

fn must_be_signed(name: &HeaderName) -> bool {
    name == HOST || name.as_str().starts_with("x-amz-") || name.as_str().starts_with("x-garage-")
}

/// A header value, trimmed and with runs of spaces collapsed.
fn collapsed(value: &HeaderValue) -> String {
    let text = String::from_utf8_lossy(value.as_bytes());
    text.split([' ', '\t'])
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join(" ")
}

fn hmac(key: &[u8], message: &[u8]) -> [u8; 32] {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
    mac.update(message);
    mac.finalize().into_bytes().into()
}

fn header_value(text: &str) -> Result<HeaderValue, InvalidArgument> {
    HeaderValue::from_str(text).map_err(InvalidArgument::Credentials)
}

/// A moment in UTC, in SigV4's format: `20150830T123600Z`.
fn timestamp(now: SystemTime) -> String {
    let now = Timestamp::try_from(now.max(UNIX_EPOCH)).unwrap_or(Timestamp::MAX);
    now.strftime("%Y%m%dT%H%M%SZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_date(seconds: u64, expected: &str) {
        let now = UNIX_EPOCH + Duration::from_secs(seconds);
        assert_eq!(timestamp(now), expected);
    }

    #[test]
    fn dates_are_those_of_the_calendar() {
        check_date(0, "19700101T000000Z");
        check_date(951_782_399, "20000228T235959Z");
        check_date(951_782_400, "20000229T000000Z");
        check_date(951_868_800, "20000301T000000Z");
        check_date(1_440_938_160, "20150830T123600Z");
        check_date(4_107_542_400, "21000301T000000Z");
    }

    #[test]
    fn headers_are_sorted_trimmed_and_joined() {
        let mut headers = HeaderMap::new();
        headers.append(
            "x-garage-causality-token",
            HeaderValue::from_static("  a   b "),
        );
        headers.append("x-amz-two", HeaderValue::from_static("1"));
        headers.append("x-amz-two", HeaderValue::from_static("2"));
        headers.append("host", HeaderValue::from_static("localhost:3902"));
        headers.append("accept", HeaderValue::from_static("*/*"));
        let (block, names) = canonical_headers(&headers);
        assert_eq!(
            block,
            "host:localhost:3902\nx-amz-two:1,2\nx-garage-causality-token:a b\n"
        );
        assert_eq!(names, "host;x-amz-two;x-garage-causality-token");
    }

    #[test]
    fn the_hmac_is_that_of_rfc_4231() {
        assert_eq!(
            hex::encode(hmac(b"Jefe", b"what do ya want for nothing?")),
            "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"
        );
        assert_eq!(
            hex::encode(hmac(
                &[0xaa; 131],
                b"Test Using Larger Than Block-Size Key - Hash Key First"
            )),
            "60e431591ee0b67f0d8a26aacbf5b77f8e0bc6213728c5140546040f0ee37f54"
        );
    }

    #[test]
    fn the_kept_key_follows_the_day_and_the_region() {
        let signature = |signer: &Signer, seconds| {
            let request = ToSign {
                method: &Method::GET,
                path: "/b",
                query: "",
                body: &[],
            };
            let mut headers = HeaderMap::new();
            let now = UNIX_EPOCH + Duration::from_secs(seconds);
            signer.sign(&request, &mut headers, now).unwrap();
            headers[AUTHORIZATION].clone()
        };
        let fresh = |region| Signer::new(region, "GK1", "hush");

        let mut used = fresh("garage");
        for seconds in [86_398, 86_399, 86_400, 0] {
            assert_eq!(
                signature(&used, seconds),
                signature(&fresh("garage"), seconds)
            );
        }
        used.adopted_region = Some(Arc::new(OnceLock::from("moon".to_owned())));
        assert_eq!(signature(&used, 0), signature(&fresh("moon"), 0));
    }

    #[test]
    fn the_secret_is_not_shown() {
        let signer = Signer::new("garage", "GK1", "hush");
        assert!(!format!("{signer:?}").contains("hush"));
    }

    #[test]
    fn malformed_credentials_are_reported_before_sending() {
        let check = |region, key, secret| Signer::new(region, key, secret).check();
        assert!(check("garage", "GK1", "hush").is_ok());
        assert!(matches!(
            check("garage", "", "hush"),
            Err(InvalidArgument::EmptySetting { .. })
        ));
        let refused = check("garage", "GK1", "GK1\nhush").unwrap_err().to_string();
        assert!(
            refused.starts_with("the secret of the access key contains")
                && !refused.contains("hush")
        );
    }
}
