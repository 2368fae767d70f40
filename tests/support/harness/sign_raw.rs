//! A hand-written signer, for queries that no library accepts, and for the many requests of a
//! benchmark.

use crate::{Credentials, Request};
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

/// Signs with one key, at the time when it was made.
#[derive(Debug)]
pub struct RawSigner {
    key: Hmac<Sha256>,
    key_id: String,
    scope: String,
    date_time: String,
}

impl RawSigner {
    pub fn new(credentials: &Credentials) -> RawSigner {
        let date_time = jiff::Timestamp::now()
            .strftime("%Y%m%dT%H%M%SZ")
            .to_string();
        let steps = [&date_time[..8], &credentials.region, "k2v", "aws4_request"];
        let secret = keyed(format!("AWS4{}", credentials.secret).as_bytes());
        let key = steps.iter().fold(secret, |key, step| {
            keyed(&key.chain_update(step).finalize().into_bytes())
        });
        RawSigner {
            key,
            key_id: credentials.key_id.clone(),
            scope: steps.join("/"),
            date_time,
        }
    }

    /// Signs a request whose path, query and headers are canonical already, whatever bytes they
    /// stand for.
    pub fn sign(&self, request: Request) -> Request {
        let RawSigner {
            key,
            key_id,
            scope,
            date_time,
        } = self;
        let payload = hex::encode(Sha256::digest(&request.body));
        let mut request = request
            .with("x-amz-content-sha256", &payload)
            .with("x-amz-date", date_time);
        request.headers.sort_by(|a, b| a.0.cmp(&b.0));
        let names = request
            .headers
            .iter()
            .map(|(name, _)| name.as_str())
            .collect::<Vec<_>>()
            .join(";");
        let lines: String = request
            .headers
            .iter()
            .map(|(name, value)| format!("{name}:{value}\n"))
            .collect();
        let path = request.path.replace('%', "%25");
        let canonical = format!(
            "{}\n{path}\n{}\n{lines}\n{names}\n{payload}",
            request.method, request.query
        );
        let text = format!(
            "AWS4-HMAC-SHA256\n{date_time}\n{scope}\n{}",
            hex::encode(Sha256::digest(canonical))
        );
        let signature = hex::encode(key.clone().chain_update(text).finalize().into_bytes());
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={key_id}/{scope}, SignedHeaders={names}, Signature={signature}"
        );
        request.with("authorization", &authorization)
    }
}

fn keyed(key: &[u8]) -> Hmac<Sha256> {
    Hmac::new_from_slice(key).expect("a key of any length")
}
