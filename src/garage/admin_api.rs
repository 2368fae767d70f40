//! A client for version 2 of Garage's admin API.

use crate::cors::WireRule;
use crate::endpoint::Endpoint;
use crate::error::GarageError;
use crate::limits::{BODY_BYTES_MAX, INFO_PAGE_ENTRIES, PAGE_ENTRIES, QUOTED_CHARS_MAX};
use crate::plan::{GarageBucket, GarageKey, Grants, KeySummary};
use http::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;
use troupe_control::{CorsRule, Permissions};

/// A client for Garage's admin API, which authenticates with an admin token.
pub struct GarageAdmin {
    endpoint: Endpoint,
    headers: HeaderMap,
}

/// The result of reading a paginated list of keys or buckets from Garage. It may be incomplete.
pub(crate) struct List<T> {
    /// The entries that were read, by key id or bucket id.
    pub(crate) entries: BTreeMap<String, T>,
    /// The error that interrupted the listing, or `None` if the list is complete.
    pub(crate) gap: Option<GarageError>,
}

impl<T> List<T> {
    pub(crate) fn whole(self) -> Result<BTreeMap<String, T>, GarageError> {
        self.gap.map_or(Ok(self.entries), Err)
    }
}

impl GarageAdmin {
    /// Creates a client for the admin API at `url`. Validates the format of `url` and `token`, but
    /// does not contact Garage.
    pub fn new(url: &str, token: &str) -> Result<GarageAdmin, GarageError> {
        let bearer = HeaderValue::try_from(format!("Bearer {token}"))
            .ok()
            .filter(|_| !token.is_empty());
        let mut bearer = bearer.ok_or(GarageError::Setting(
            "Garage's admin token must be a single non-empty line: copy it again",
        ))?;
        bearer.set_sensitive(true);
        Ok(GarageAdmin {
            endpoint: Endpoint::new(url)?,
            headers: HeaderMap::from_iter([(AUTHORIZATION, bearer)]),
        })
    }

    /// Returns whether no running Garage node has queued updates of the K2V index. While updates
    /// are queued, `ReadIndex` may omit a new partition.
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

    /// Lists Garage's buckets with their global and local aliases, spending at most `time`. Local
    /// aliases are taken from this list because `GetKeyInfo` omits the aliases of buckets on which
    /// the key has no grant.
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

    /// Lists Garage's access keys with their permissions, spending at most `time`. Requires Garage
    /// 2.5 or later.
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

    /// Lists the permissions on each of Garage's buckets, spending at most `time`. Requires Garage
    /// 2.5 or later.
    pub(crate) async fn buckets_info(&self, time: Duration) -> List<Grants> {
        let entry = |bucket: BucketInfo| Ok((bucket.id, grants(bucket.keys)));
        self.list("ListBucketsInfo", INFO_PAGE_ENTRIES, time, entry)
            .await
    }

    /// Reads the access key `id` from Garage, including its secret and grants. Returns `None` only
    /// if Garage itself responds that the key does not exist. A 404 from a proxy is an error.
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

    /// Reads the permissions on `bucket`, by access key id. Returns an empty map if Garage responds
    /// that the bucket does not exist.
    pub(crate) async fn grants(&self, bucket: &str) -> Result<Grants, GarageError> {
        Ok(self
            .bucket::<BucketInfo>(bucket)
            .await?
            .map_or_default(|info| grants(info.keys)))
    }

    /// Returns whether Garage confirms that no bucket has the id `bucket`. Returns `false` if the
    /// call fails.
    pub async fn has_deleted(&self, bucket: &str) -> bool {
        matches!(self.bucket::<BucketInfo>(bucket).await, Ok(None))
    }

    /// Reads the CORS rules of `bucket` from the admin API. Returns `None` if the response lacks
    /// the `corsRules` field, as it does before Garage 2.3, or if the bucket has been deleted.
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

    /// Makes the admin API call `call` and parses the response. Returns `None` if Garage responds
    /// with the error code `absent`.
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

    /// Reads a paginated list in pages of `limit` entries, spending at most `time`. `entry`
    /// converts each list element to its id and value. After a failure, the result contains the
    /// error and usually the entries read so far.
    ///
    /// Each page begins with the last entry of the previous page. A Garage version without
    /// pagination returns its first page again, so only a page with fewer than `limit` entries
    /// proves that the list is complete.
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
                    // Drop the entries. The node would reject such a large request, including the
                    // revocations in it.
                    entries.clear();
                    return Err(GarageError::TooLong(call));
                }

                let page: Vec<W> = parse(call, &body)?;
                let length = page.len();
                // Only the first entry of a page can be a duplicate. More duplicates mean that
                // Garage has ignored the offset.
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

    /// Makes the admin API call `call`, and returns the response body. Any status other than 200
    /// fails with `GarageError::Refused`.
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
    // Discard the parser's error message, because it may quote a secret.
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

/// A permission entry in a response from Garage. `id` is a bucket id in a response about a key, and
/// an access key id in a response about a bucket.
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
