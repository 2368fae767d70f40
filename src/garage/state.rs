//! What was read from Garage. Names stay text, because Garage allows some that Troupe refuses.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use troupe_control::{CorsRule, Permissions};

/// Keys and buckets of Garage. Nothing is known about one that is missing.
#[derive(Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
pub struct GarageState {
    /// Troupe's import revision before Garage was read.
    pub(crate) revision: u64,
    /// By id. `None` if Garage answered that there is no such key.
    pub keys: BTreeMap<String, Option<GarageKey>>,
    /// By id.
    pub buckets: BTreeMap<String, GarageBucket>,
    /// By id. Together with `grants`, it updates the imported keys that are not among `keys`.
    pub(crate) listed_keys: BTreeMap<String, KeySummary>,
    /// All permissions on some buckets, by the id of the bucket and then of the key.
    pub(crate) grants: BTreeMap<String, BTreeMap<String, Permissions>>,
}

/// What the list of keys says about one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct KeySummary {
    pub(crate) name: String,
    pub(crate) expires_ms: Option<u64>,
}

/// An access key of Garage. Only tests can print it, because of the secret.
#[derive(Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
pub struct GarageKey {
    /// The secret that signs its requests.
    pub secret: String,
    /// The display name, which may be empty.
    pub name: String,
    /// The expiration time, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// Whether it may create buckets.
    pub may_create_buckets: bool,
    /// All its permissions, by the id of the bucket.
    pub grants: BTreeMap<String, Permissions>,
}

/// A bucket of Garage. Its quotas are left out, because they count only S3 objects.
#[derive(Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
pub struct GarageBucket {
    /// Its global aliases.
    pub aliases: Vec<String>,
    /// Pairs of a key's id and that key's name for the bucket.
    pub local_aliases: Vec<(String, String)>,
    /// `None` if they were not read.
    pub cors_rules: Option<Vec<CorsRule>>,
}
