//! A client of Garage's admin API, version 2.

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
                    // A node would refuse so many entries, and with them the round's revocations.
                    entries.clear();
                    return Err(GarageError::TooLong(call));
                }

                let page: Vec<W> = parse(call, &body)?;
                let length = page.len();
                // Only the first entry of a page may be known already. More mean that Garage has
                // ignored the offset.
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
