//! A client of Garage's admin API, version 2.

use crate::error::GarageError;
use crate::limits::{
    BODY_BYTES_MAX, CALL_TIMEOUT, CALLS_MAX, INFO_PAGE_ENTRIES, PAGE_ENTRIES, QUOTED_CHARS_MAX,
};
use crate::plan::{GarageBucket, GarageKey, Grants, KeySummary};
use http::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequestBody;
use reqwest::redirect::Policy;
use reqwest::{Client, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;
use tokio::time::timeout;
use troupe_control::{CorsRule, Permissions};

/// The admin port of a Garage, with a token for it.
pub struct GarageAdmin {
    endpoint: Endpoint,
    headers: HeaderMap,
}

/// What was read of one of Garage's lists.
pub(crate) struct List<T> {
    /// By id.
    pub(crate) entries: BTreeMap<String, T>,
    /// Why entries may be missing.
    pub(crate) gap: Option<GarageError>,
}

impl<T> List<T> {
    pub(crate) fn whole(self) -> Result<BTreeMap<String, T>, GarageError> {
        self.gap.map_or(Ok(self.entries), Err)
    }
}

impl GarageAdmin {
    /// Checks the form of both arguments, and makes no call.
    pub fn new(url: &str, token: &str) -> Result<GarageAdmin, GarageError> {
        let bearer = HeaderValue::try_from(format!("Bearer {token}"))
            .ok()
            .filter(|_| !token.is_empty());
        let mut bearer = bearer.ok_or(GarageError::Setting(
            "Garage's admin token is one line, and not empty: copy it again",
        ))?;
        bearer.set_sensitive(true);
        Ok(GarageAdmin {
            endpoint: Endpoint::new(url)?,
            headers: HeaderMap::from_iter([(AUTHORIZATION, bearer)]),
        })
    }

    /// Whether no running node has updates of the K2V index queued. Until then, ReadIndex may omit
    /// a new partition.
    pub async fn is_index_current(&self) -> Result<bool, GarageError> {
        const CALL: &str = "ListWorkers";
        let nodes: WorkersByNode =
            parse(CALL, &self.send(CALL, &[("node", "*")], Some("{}")).await?)?;
        let is_index_queue = |worker: &&Worker| {
            worker.name.starts_with("k2v_index") && worker.name.ends_with("queue")
        };
        Ok(nodes
            .success
            .values()
            .flatten()
            .filter(is_index_queue)
            .all(|worker| worker.queue_length.unwrap_or(0) == 0))
    }

    pub(crate) async fn keys(&self, time: Duration) -> List<KeySummary> {
        const CALL: &str = "ListKeys";
        let entry = |ListedKey {
                         id,
                         name,
                         expiration,
                     }| {
            Ok((
                id,
                KeySummary {
                    name,
                    expires_ms: expires_ms(CALL, expiration)?,
                    ..KeySummary::default()
                },
            ))
        };
        self.list(CALL, PAGE_ENTRIES, time, entry).await
    }

    /// Local aliases come from this list, because `GetKeyInfo` omits those of a bucket without a
    /// grant.
    pub(crate) async fn buckets(&self, time: Duration) -> List<GarageBucket> {
        let entry = |bucket: ListedBucket| {
            let local_aliases = bucket
                .local_aliases
                .into_iter()
                .map(|local| (local.access_key_id, local.alias))
                .collect();
            Ok((
                bucket.id,
                GarageBucket {
                    aliases: bucket.global_aliases,
                    local_aliases,
                    cors_rules: None,
                },
            ))
        };
        self.list("ListBuckets", PAGE_ENTRIES, time, entry).await
    }

    /// The keys with their permissions. It needs Garage 2.5.
    pub(crate) async fn keys_info(&self, time: Duration) -> List<KeySummary> {
        const CALL: &str = "ListKeysInfo";
        let entry = |key: KeyInfo| {
            let summary = KeySummary {
                name: key.name,
                expires_ms: expires_ms(CALL, key.expiration)?,
                may_create_buckets: Some(key.permissions.create_bucket),
                grants: Some(grants(key.buckets)),
            };
            Ok((key.access_key_id, summary))
        };
        self.list(CALL, INFO_PAGE_ENTRIES, time, entry).await
    }

    /// The permissions on each bucket. It needs Garage 2.5.
    pub(crate) async fn buckets_info(&self, time: Duration) -> List<Grants> {
        let entry = |bucket: BucketInfo| Ok((bucket.id, grants(bucket.keys)));
        self.list("ListBucketsInfo", INFO_PAGE_ENTRIES, time, entry)
            .await
    }

    /// `None` only if Garage itself answers that there is no such key. A proxy's 404 is an error.
    pub(crate) async fn key(&self, id: &str) -> Result<Option<GarageKey>, GarageError> {
        const CALL: &str = "GetKeyInfo";
        let query = [("id", id), ("showSecretKey", "true")];
        let Some(key) = self
            .find::<KeyInfo>(CALL, &query, "NoSuchAccessKey")
            .await?
        else {
            return Ok(None);
        };
        let secret = key.secret_access_key.filter(|_| key.access_key_id == id);
        Ok(Some(GarageKey {
            secret: secret.ok_or(GarageError::Malformed(CALL))?,
            name: key.name,
            expires_ms: expires_ms(CALL, key.expiration)?,
            may_create_buckets: key.permissions.create_bucket,
            grants: grants(key.buckets),
        }))
    }

    /// The permissions on a bucket, by key. There are none if Garage answers that there is no such
    /// bucket.
    pub(crate) async fn grants(&self, bucket: &str) -> Result<Grants, GarageError> {
        Ok(self
            .bucket::<BucketInfo>(bucket)
            .await?
            .map(|info| grants(info.keys))
            .unwrap_or_default())
    }

    /// Whether Garage answers that there is no bucket of this id.
    pub async fn has_deleted(&self, bucket: &str) -> bool {
        matches!(self.bucket::<BucketInfo>(bucket).await, Ok(None))
    }

    /// `None` if the answer lacks the field, as before Garage 2.3, or if the bucket was deleted
    /// meanwhile.
    pub(crate) async fn cors_rules(
        &self,
        bucket: &str,
    ) -> Result<Option<Vec<CorsRule>>, GarageError> {
        let info: Value = self.bucket(bucket).await?.unwrap_or_default();
        let Some(rules) = info.get("corsRules") else {
            return Ok(None);
        };
        let rules = Option::<Vec<WireRule>>::deserialize(rules)
            .map_err(|_| GarageError::Malformed("GetBucketInfo"))?;
        Ok(Some(rules.into_iter().flatten().map(Into::into).collect()))
    }

    async fn bucket<T: DeserializeOwned>(&self, id: &str) -> Result<Option<T>, GarageError> {
        self.find("GetBucketInfo", &[("id", id)], "NoSuchBucket")
            .await
    }

    /// `None` if Garage refuses with the code `absent`.
    async fn find<T: DeserializeOwned>(
        &self,
        call: &'static str,
        query: &[(&str, &str)],
        absent: &str,
    ) -> Result<Option<T>, GarageError> {
        match self.send(call, query, None).await {
            Err(GarageError::Refused { code, .. }) if code == absent => Ok(None),
            body => parse(call, &body?).map(Some),
        }
    }

    /// Reads a list for at most `time`, in pages of `limit` entries. Each page begins with the last
    /// entry of the one before. A Garage that knows no pages repeats its first one, so only a page
    /// that is not full ends the list.
    async fn list<W: DeserializeOwned, T>(
        &self,
        call: &'static str,
        limit: usize,
        time: Duration,
        entry: impl Fn(W) -> Result<(String, T), GarageError>,
    ) -> List<T> {
        let mut entries = BTreeMap::<String, T>::new();
        let pages = async {
            let limit_text = limit.to_string();
            let mut bytes = 0;
            loop {
                let offset = entries.keys().next_back().cloned();
                let mut query = vec![("limit", limit_text.as_str())];
                query.extend(offset.as_deref().map(|id| ("offset", id)));
                let body = self.send(call, &query, None).await?;
                bytes += body.len();
                if bytes > BODY_BYTES_MAX {
                    // A node would refuse so many, and with them the round's revocations.
                    entries.clear();
                    return Err(GarageError::TooLong(call));
                }
                let page: Vec<W> = parse(call, &body)?;
                let length = page.len();
                let count_min = entries.len().saturating_sub(1) + length;
                entries.extend(
                    page.into_iter()
                        .map(&entry)
                        .collect::<Result<Vec<_>, _>>()?,
                );
                if entries.len() < count_min {
                    return Err(GarageError::Cut(call));
                }
                if length < limit {
                    return Ok(());
                }
            }
        };
        let gap = match timeout(time, pages).await {
            Ok(read) => read.err(),
            Err(_) => Some(GarageError::Unreachable {
                url: self.endpoint.base.to_string(),
                reason: format!("a list took more than {time:?}"),
            }),
        };
        List { entries, gap }
    }

    /// Returns the body of a success.
    async fn send(
        &self,
        call: &'static str,
        query: &[(&str, &str)],
        payload: Option<&'static str>,
    ) -> Result<Vec<u8>, GarageError> {
        let url = self.endpoint.url(&format!("v2/{call}"), query);
        match self
            .endpoint
            .send(call, url, self.headers.clone(), payload)
            .await?
        {
            (200, body) => Ok(body),
            (status, body) => {
                let error: Value = serde_json::from_slice(&body).unwrap_or_default();
                let code = error["code"]
                    .as_str()
                    .unwrap_or_default()
                    .chars()
                    .take(QUOTED_CHARS_MAX)
                    .collect();
                Err(GarageError::Refused { call, status, code })
            }
        }
    }
}

fn parse<T: DeserializeOwned>(call: &'static str, body: &[u8]) -> Result<T, GarageError> {
    // The parser's message may quote a secret.
    serde_json::from_slice(body).map_err(|_| GarageError::Malformed(call))
}

fn grants(grants: Vec<Grant>) -> Grants {
    grants
        .into_iter()
        .map(|grant| (grant.id, grant.permissions))
        .collect()
}

fn expires_ms(call: &'static str, expiration: Option<String>) -> Result<Option<u64>, GarageError> {
    let Some(text) = expiration else {
        return Ok(None);
    };
    let time: jiff::Timestamp = text.parse().map_err(|_| GarageError::Malformed(call))?;
    Ok(Some(u64::try_from(time.as_millisecond()).unwrap_or(0)))
}

#[derive(Deserialize)]
struct ListedKey {
    id: String,
    name: String,
    expiration: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListedBucket {
    id: String,
    global_aliases: Vec<String>,
    local_aliases: Vec<LocalAlias>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LocalAlias {
    access_key_id: String,
    alias: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeyInfo {
    access_key_id: String,
    secret_access_key: Option<String>,
    name: String,
    expiration: Option<String>,
    permissions: KeyPermissions,
    buckets: Vec<Grant>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct KeyPermissions {
    create_bucket: bool,
}

/// A bucket of a key, or a key of a bucket.
#[derive(Deserialize)]
struct Grant {
    #[serde(alias = "accessKeyId")]
    id: String,
    permissions: Permissions,
}

#[derive(Deserialize)]
struct BucketInfo {
    id: String,
    keys: Vec<Grant>,
}

#[derive(Deserialize)]
struct WorkersByNode {
    success: BTreeMap<String, Vec<Worker>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Worker {
    name: String,
    queue_length: Option<u64>,
}

// Garage's CORS rules. Before version 2.3 only S3 shows them, and only to an owner of the bucket.

const CALL: &str = "GetBucketCors";

/// The S3 port of a Garage.
pub struct GarageS3 {
    endpoint: Endpoint,
    region: String,
}

impl GarageS3 {
    /// Checks the form of both arguments, and makes no call.
    pub fn new(url: &str, region: &str) -> Result<GarageS3, GarageError> {
        if !region.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(GarageError::Setting(
                "Garage's region is `s3_region` of its configuration, such as `garage`",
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
        let (status, body) = self
            .endpoint
            .send(
                CALL,
                url,
                signed.ok_or(GarageError::Malformed("ListBuckets"))?,
                None,
            )
            .await?;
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

/// A rule in S3's XML, and in the JSON of the admin API.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct WireRule {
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

/// A header of all answers of Troupe's admin API, which would otherwise pass for Garage's.
pub const TROUPE_HEADER: &str = "x-troupe-admin";

struct Endpoint {
    base: Url,
    client: Client,
}

impl Endpoint {
    fn new(url: &str) -> Result<Endpoint, GarageError> {
        let is_plain = |url: &Url| {
            matches!(url.scheme(), "http" | "https")
                && !url.authority().contains('@')
                && url.query().is_none()
        };
        let base = Url::parse(url).ok().filter(is_plain).ok_or(GarageError::Setting(
            "an address of Garage is an http or https URL without user or query, such as http://garage:3903",
        ))?;
        // It fails only if a provider is installed already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        // Secrets travel both ways, so only the named host is asked.
        let builder = Client::builder().no_proxy().redirect(Policy::none());
        let builder = if base.scheme() == "http" {
            builder.tls_certs_only([])
        } else {
            builder
        };
        let client = builder
            .timeout(CALL_TIMEOUT)
            .pool_max_idle_per_host(CALLS_MAX)
            .build()
            .map_err(|_| {
                GarageError::Setting(
                    "no certificate authority was found: name a PEM file in SSL_CERT_FILE",
                )
            })?;
        Ok(Endpoint { base, client })
    }

    fn url(&self, path: &str, query: &[(&str, &str)]) -> Url {
        let mut url = self.base.clone();
        url.set_path(&format!(
            "{}/{path}",
            self.base.path().trim_end_matches('/')
        ));
        for (name, value) in query {
            url.query_pairs_mut().append_pair(name, value);
        }
        url
    }

    /// Returns the status and the body. A call with a payload is a POST.
    async fn send(
        &self,
        call: &'static str,
        url: Url,
        headers: HeaderMap,
        payload: Option<&'static str>,
    ) -> Result<(u16, Vec<u8>), GarageError> {
        let unreachable = |error: reqwest::Error| {
            let mut cause: &dyn Error = &error;
            while let Some(source) = cause.source() {
                cause = source;
            }
            GarageError::Unreachable {
                url: self.base.to_string(),
                reason: cause.to_string(),
            }
        };
        let request = match payload {
            Some(payload) => self.client.post(url).body(payload),
            None => self.client.get(url),
        };
        let mut response = request.headers(headers).send().await.map_err(unreachable)?;
        if response.headers().contains_key(TROUPE_HEADER) {
            return Err(GarageError::Setting(
                "an address that should be Garage's is the admin port of a Troupe: correct it",
            ));
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
            if body.len() + chunk.len() > BODY_BYTES_MAX {
                return Err(GarageError::TooLong(call));
            }
            body.extend_from_slice(&chunk);
        }
        Ok((response.status().as_u16(), body))
    }
}
