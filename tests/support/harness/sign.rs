//! Signs requests with a widely used library that shares no code with the server.

use crate::Request;
use crate::percent::encoded;
use aws_sigv4::http_request::{
    PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SignatureLocation,
    SigningSettings, UriPathNormalizationMode, sign,
};
use aws_sigv4::sign::v4;
use std::time::{Duration, SystemTime};

/// An access key and its region.
#[derive(Clone, Debug)]
pub struct Credentials {
    pub key_id: String,
    pub secret: String,
    pub region: String,
}

/// Deviations from the usual way to sign a request.
#[derive(Clone, Debug)]
pub struct Signing {
    pub service: &'static str,
    pub time: SystemTime,
    /// `Some`: a presigned URL that lives this long.
    pub presigned_for: Option<Duration>,
    pub covers_body: bool,
    /// Whether `x-amz-content-sha256` is sent.
    pub states_payload: bool,
    /// The session token of temporary credentials.
    pub session_token: Option<String>,
}

impl Default for Signing {
    fn default() -> Signing {
        Signing {
            service: "k2v",
            time: SystemTime::now(),
            presigned_for: None,
            covers_body: true,
            states_payload: true,
            session_token: None,
        }
    }
}

impl Credentials {
    /// A key in the default region.
    pub fn new(key_id: &str, secret: &str) -> Credentials {
        Credentials {
            key_id: key_id.to_owned(),
            secret: secret.to_owned(),
            region: "garage".to_owned(),
        }
    }

    /// The key `ID:SECRET` in the default region.
    pub fn of(pair: &str) -> Credentials {
        let (key_id, secret) = pair.split_once(':').expect("an id and a secret");
        Credentials::new(key_id, secret)
    }

    /// Signs in the header, with the body's digest.
    pub fn sign(&self, request: Request) -> Request {
        self.sign_as(request, &Signing::default())
    }

    /// Signs in the query, for five minutes.
    pub fn presign(&self, request: Request) -> Request {
        let presigned_for = Some(Duration::from_secs(300));
        self.sign_as(
            request,
            &Signing {
                presigned_for,
                covers_body: false,
                ..Signing::default()
            },
        )
    }

    pub fn sign_as(&self, mut request: Request, signing: &Signing) -> Request {
        let mut settings = SigningSettings::default();
        settings.percent_encoding_mode = PercentEncodingMode::Double;
        settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        settings.payload_checksum_kind = if signing.states_payload {
            PayloadChecksumKind::XAmzSha256
        } else {
            PayloadChecksumKind::NoHeader
        };
        if signing.presigned_for.is_some() {
            settings.signature_location = SignatureLocation::QueryParams;
            settings.expires_in = signing.presigned_for;
        }
        let identity = aws_credential_types::Credentials::new(
            &self.key_id,
            &self.secret,
            signing.session_token.clone(),
            None,
            "test",
        )
        .into();
        let params = v4::SigningParams::builder()
            .identity(&identity)
            .region(&self.region)
            .name(signing.service)
            .time(signing.time)
            .settings(settings)
            .build()
            .expect("every parameter is given")
            .into();
        let host = request
            .header("host")
            .expect("requests are signed with their host")
            .to_owned();
        let body = request.body.clone();
        let signable_body = if signing.covers_body {
            SignableBody::Bytes(&body)
        } else {
            SignableBody::UnsignedPayload
        };
        let signable = SignableRequest::new(
            &request.method,
            format!("http://{host}{}", request.target()),
            request
                .headers
                .iter()
                .map(|(name, value)| (name.as_str(), value.as_str())),
            signable_body,
        )
        .expect("a request that the library can sign");
        let (headers, parameters) = sign(signable, &params)
            .expect("a signature")
            .into_parts()
            .0
            .into_parts();
        for header in headers {
            request = request.with(header.name(), header.value());
        }
        for (name, value) in parameters {
            let pair = format!("{name}={}", encoded(&value));
            request.query = if request.query.is_empty() {
                pair
            } else {
                format!("{}&{pair}", request.query)
            };
        }
        request
    }
}
