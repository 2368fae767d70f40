//! A client of Garage's admin API, version 2.

use crate::cors::WireRule;
use crate::endpoint::Endpoint;
use crate::error::GarageError;
use crate::limits::QUOTED_CHARS_MAX;
use crate::state::{GarageBucket, GarageKey, KeySummary};
use http::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use troupe_control::{CorsRule, Permissions};

/// The admin port of a Garage, with a token for it.
pub struct GarageAdmin {
    endpoint: Endpoint,
    headers: HeaderMap,
}

impl GarageAdmin {
    /// Checks the form of both arguments, and makes no call.
    pub fn new(url: &str, token: &str) -> Result<GarageAdmin, GarageError> {
        let bearer = HeaderValue::try_from(format!("Bearer {token}")).ok().filter(|_| !token.is_empty());
        let mut bearer = bearer
            .ok_or(GarageError::Setting("Garage's admin token is one line, and not empty: copy it again"))?;
        bearer.set_sensitive(true);
        Ok(GarageAdmin {
            endpoint: Endpoint::new(url)?,
            headers: HeaderMap::from_iter([(AUTHORIZATION, bearer)]),
        })
    }

    /// Whether no running node has updates of the K2V index queued. Until then, ReadIndex may omit a new partition.
    pub async fn is_index_current(&self) -> Result<bool, GarageError> {
        let nodes: WorkersByNode = self.send("ListWorkers", &[("node", "*")], Some("{}")).await?;
        let is_index_queue =
            |worker: &&Worker| worker.name.starts_with("k2v_index") && worker.name.ends_with("queue");
        Ok(nodes
            .success
            .values()
            .flatten()
            .filter(is_index_queue)
            .all(|worker| worker.queue_length.unwrap_or(0) == 0))
    }

    pub(crate) async fn keys(&self) -> Result<BTreeMap<String, KeySummary>, GarageError> {
        const CALL: &str = "ListKeys";
        let keys: Vec<ListedKey> = self.get(CALL, &[]).await?;
        let summary = |ListedKey { id, name, expiration }| {
            Ok((id, KeySummary { name, expires_ms: expires_ms(CALL, expiration)? }))
        };
        keys.into_iter().map(summary).collect()
    }

    /// Local aliases come from this list, because `GetKeyInfo` omits those of a bucket without a grant.
    pub(crate) async fn buckets(&self) -> Result<BTreeMap<String, GarageBucket>, GarageError> {
        let buckets: Vec<ListedBucket> = self.get("ListBuckets", &[]).await?;
        let buckets = buckets.into_iter().map(|bucket| {
            let local_aliases =
                bucket.local_aliases.into_iter().map(|local| (local.access_key_id, local.alias)).collect();
            (bucket.id, GarageBucket { aliases: bucket.global_aliases, local_aliases, cors_rules: None })
        });
        Ok(buckets.collect())
    }

    /// `None` only if Garage itself answers that there is no such key. A proxy's 404 is an error.
    pub(crate) async fn key(&self, id: &str) -> Result<Option<GarageKey>, GarageError> {
        const CALL: &str = "GetKeyInfo";
        let key: KeyInfo = match self.get(CALL, &[("id", id), ("showSecretKey", "true")]).await {
            Err(GarageError::Refused { code, .. }) if code == "NoSuchAccessKey" => return Ok(None),
            answer => answer?,
        };
        if key.access_key_id != id {
            return Err(GarageError::Malformed(CALL));
        }
        Ok(Some(GarageKey {
            secret: key.secret_access_key,
            name: key.name,
            expires_ms: expires_ms(CALL, key.expiration)?,
            may_create_buckets: key.permissions.create_bucket,
            grants: key.buckets.into_iter().map(|bucket| (bucket.id, bucket.permissions)).collect(),
        }))
    }

    /// The permissions on a bucket, by key. There are none if Garage answers that there is no such bucket.
    pub(crate) async fn grants(&self, bucket: &str) -> Result<BTreeMap<String, Permissions>, GarageError> {
        match self.get::<BucketInfo>("GetBucketInfo", &[("id", bucket)]).await {
            Err(GarageError::Refused { code, .. }) if code == "NoSuchBucket" => Ok(BTreeMap::new()),
            info => Ok(info?.keys.into_iter().map(|key| (key.access_key_id, key.permissions)).collect()),
        }
    }

    /// Whether Garage answers that there is no bucket of this id.
    pub async fn has_deleted(&self, bucket: &str) -> bool {
        let answer = self.get::<BucketInfo>("GetBucketInfo", &[("id", bucket)]).await;
        matches!(answer, Err(GarageError::Refused { code, .. }) if code == "NoSuchBucket")
    }

    /// `None` if the answer lacks the field, as before Garage 2.3, or if the bucket was deleted meanwhile.
    pub(crate) async fn cors_rules(&self, bucket: &str) -> Result<Option<Vec<CorsRule>>, GarageError> {
        const CALL: &str = "GetBucketInfo";
        let info: Value = match self.get(CALL, &[("id", bucket)]).await {
            Err(GarageError::Refused { code, .. }) if code == "NoSuchBucket" => return Ok(None),
            answer => answer?,
        };
        let Some(rules) = info.get("corsRules") else { return Ok(None) };
        let rules = Option::<Vec<WireRule>>::deserialize(rules).map_err(|_| GarageError::Malformed(CALL))?;
        Ok(Some(rules.into_iter().flatten().map(Into::into).collect()))
    }

    async fn get<T: DeserializeOwned>(
        &self,
        call: &'static str,
        query: &[(&str, &str)],
    ) -> Result<T, GarageError> {
        self.send(call, query, None).await
    }

    async fn send<T: DeserializeOwned>(
        &self,
        call: &'static str,
        query: &[(&str, &str)],
        payload: Option<&'static str>,
    ) -> Result<T, GarageError> {
        let url = self.endpoint.url(&format!("v2/{call}"), query);
        match self.endpoint.send(call, url, self.headers.clone(), payload).await? {
            // The parser's message may quote a secret.
            (200, body) => serde_json::from_slice(&body).map_err(|_| GarageError::Malformed(call)),
            (status, body) => {
                let error: Value = serde_json::from_slice(&body).unwrap_or_default();
                let code =
                    error["code"].as_str().unwrap_or_default().chars().take(QUOTED_CHARS_MAX).collect();
                Err(GarageError::Refused { call, status, code })
            }
        }
    }
}

fn expires_ms(call: &'static str, expiration: Option<String>) -> Result<Option<u64>, GarageError> {
    let Some(text) = expiration else { return Ok(None) };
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
    secret_access_key: String,
    name: String,
    expiration: Option<String>,
    permissions: KeyPermissions,
    buckets: Vec<KeyBucket>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct KeyPermissions {
    create_bucket: bool,
}

#[derive(Deserialize)]
struct KeyBucket {
    id: String,
    permissions: Permissions,
}

#[derive(Deserialize)]
struct BucketInfo {
    keys: Vec<BucketKey>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct BucketKey {
    access_key_id: String,
    permissions: Permissions,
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
