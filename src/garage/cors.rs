//! Reads CORS rules from Garage. Before version 2.3, Garage exposes them only through the S3 API,
//! and only to an owner of the bucket.

use crate::endpoint::Endpoint;
use crate::error::GarageError;
use crate::limits::QUOTED_CHARS_MAX;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequestBody;
use serde::Deserialize;
use troupe_control::CorsRule;

const CALL: &str = "GetBucketCors";

/// A client for Garage's S3 API, which is used only to read CORS rules.
pub struct GarageS3 {
    endpoint: Endpoint,
    region: String,
}

impl GarageS3 {
    /// Creates a client for the S3 API at `url`. Validates the format of `url` and `region`, but
    /// does not contact Garage.
    pub fn new(url: &str, region: &str) -> Result<GarageS3, GarageError> {
        if !region.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(GarageError::Setting(
                "Garage's region must be the `s3_region` of its configuration, such as `garage`",
            ));
        }
        Ok(GarageS3 {
            endpoint: Endpoint::new(url)?,
            region: region.to_owned(),
        })
    }

    pub(crate) async fn cors_rules(
        &self,
        bucket: &str,
        key_id: &str,
        secret: &str,
    ) -> Result<Vec<CorsRule>, GarageError> {
        let url = self.endpoint.url(bucket, &[("cors", "")]);
        let owner = AwsCredential {
            key_id: key_id.to_owned(),
            secret_key: secret.to_owned(),
            token: None,
        };
        let signed = http::Request::get(url.as_str())
            .body(HttpRequestBody::empty())
            .ok()
            .and_then(|mut request| {
                AwsAuthorizer::new(&owner, "s3", &self.region)
                    .try_authorize(&mut request, None)
                    .ok()?;
                Some(request.into_parts().0.headers)
            });

        let headers = signed.ok_or(GarageError::Malformed("ListBuckets"))?;
        let (status, body) = self.endpoint.send(CALL, url, headers, None).await?;

        match (status, quick_xml::de::from_reader(body.as_slice())) {
            (204 | 404, _) if body.is_empty() => Ok(Vec::new()),
            (404, Ok(Answer::Error { code })) if code == "NoSuchCORSConfiguration" => {
                Ok(Vec::new())
            }
            (200, Ok(Answer::Rules { rules })) => Ok(rules.into_iter().map(Into::into).collect()),
            (_, Ok(Answer::Error { code })) => Err(GarageError::Refused {
                call: CALL,
                status,
                code: code.chars().take(QUOTED_CHARS_MAX).collect(),
            }),
            _ => Err(GarageError::Malformed(CALL)),
        }
    }
}

#[derive(Deserialize)]
enum Answer {
    #[serde(rename = "CORSConfiguration")]
    Rules {
        #[serde(default, rename = "CORSRule")]
        rules: Vec<WireRule>,
    },
    Error {
        #[serde(rename = "Code")]
        code: String,
    },
}

/// A CORS rule as Garage serializes it, both in S3's XML and in the JSON of the admin API.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct WireRule {
    #[serde(rename = "ID")]
    id: Option<String>,
    allowed_origin: Vec<String>,
    allowed_method: Vec<String>,
    allowed_header: Vec<String>,
    expose_header: Vec<String>,
    max_age_seconds: Option<i64>,
}

impl From<WireRule> for CorsRule {
    fn from(rule: WireRule) -> CorsRule {
        CorsRule {
            id: rule.id,
            allowed_origins: rule.allowed_origin,
            allowed_methods: rule.allowed_method,
            allowed_headers: rule.allowed_header,
            expose_headers: rule.expose_header,
            max_age_seconds: rule
                .max_age_seconds
                .map(|seconds| u32::try_from(seconds.max(0)).unwrap_or(u32::MAX)),
        }
    }
}
