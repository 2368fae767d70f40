//! The one-off import of Garage's settings. Items are imported separately.

use crate::admin_api::GarageAdmin;
use crate::cors::GarageS3;
use crate::error::GarageError;
use crate::limits::{
    CALLS_MAX, CORS_BYTES_MAX, IMPORT_LIST_TIME, IMPORT_PASSES_MAX, NAMED_BUCKETS_MAX,
};
use crate::plan::{GarageBucket, GarageState};
use crate::report::SyncReport;
use crate::service::{Baseline, Request, TroupeAccess};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::process::cluster_now;
use troupe_control::{CorsRule, KeyId};

/// The name prefix of the access key that an import creates for its own use. That key is meant to
/// expire.
pub const IMPORT_KEY_NAME: &str = "troupe garage import from";

/// A one-off import of access keys, buckets, aliases, grants and CORS rules from Garage. Unlike a
/// continuous import, it fails if any call to Garage fails.
pub struct SettingsImport<'a> {
    /// The admin API of the Garage cluster to import from.
    pub garage: &'a GarageAdmin,
    /// Garage's S3 API, which is used to read CORS rules if the admin API does not expose them.
    pub s3: Option<&'a GarageS3>,
    /// The Troupe node to import into.
    pub troupe: &'a dyn TroupeAccess,
}

impl SettingsImport<'_> {
    /// Reads Garage, and returns its state and a report of what an import would change. Changes
    /// nothing.
    pub async fn plan(&self) -> Result<(GarageState, SyncReport), GarageError> {
        let (state, refusals) = self.read().await?;
        let report = self.compare(&state, refusals).await?;
        Ok((state, report))
    }

    /// Reads Garage and applies the differences, repeating both steps until Troupe matches the
    /// state that was read. Returns that state and a report of all applied changes.
    pub async fn apply(&self) -> Result<(GarageState, SyncReport), GarageError> {
        let mut changes = Vec::new();
        for _ in 0..IMPORT_PASSES_MAX {
            let (state, refusals) = self.read().await?;
            let applied: Option<SyncReport> =
                Request::Apply(state.clone()).send(self.troupe).await?;
            changes.extend(applied.into_iter().flat_map(|applied| applied.changes));
            let rest = self.compare(&state, refusals).await?;
            if rest.changes.is_empty() {
                return Ok((state, SyncReport { changes, ..rest }));
            }
        }
        Err(GarageError::Superseded)
    }

    async fn compare(
        &self,
        state: &GarageState,
        refusals: Vec<String>,
    ) -> Result<SyncReport, GarageError> {
        let mut report: SyncReport = Request::Plan(state.clone()).send(self.troupe).await?;
        report.notes.extend(self.unread_rules(state));
        report.notes.extend(stricter_preflights(state));
        report.refusals.extend(refusals);
        Ok(report)
    }

    /// Reads all access keys, buckets and CORS rules from Garage. Also returns a message for each
    /// bucket whose CORS rules are too large to import. Such rules do not make the import fail.
    async fn read(&self) -> Result<(GarageState, Vec<String>), GarageError> {
        let Baseline {
            revision,
            mut keys,
            buckets: imported,
            ..
        } = Request::Baseline.send(self.troupe).await?;

        let listed = self.garage.keys(IMPORT_LIST_TIME).await.whole()?;
        let shares_keys = listed.keys().any(|id| keys.contains(id));
        keys.extend(listed.into_keys());
        let keys = stream::iter(keys)
            .map(|id| async move { self.garage.key(&id).await.map(|key| (id, key)) });
        let keys = keys.buffer_unordered(CALLS_MAX).try_collect().await?;

        let mut buckets = self.garage.buckets(IMPORT_LIST_TIME).await.whole()?;
        let shares_buckets = buckets.keys().any(|id| imported.contains(id));
        if !imported.is_empty() && !shares_keys && !shares_buckets {
            return Err(GarageError::OtherGarage);
        }

        let state = GarageState {
            revision,
            keys,
            ..GarageState::default()
        };
        self.check_listed(&state, &buckets).await?;

        let owners = &owners(&state);
        let reads = stream::iter(&mut buckets).map(|(id, bucket)| async move {
            let is_small = |rules: &Option<_>| serde_json::to_vec(rules).is_ok_and(|json| json.len() <= CORS_BYTES_MAX);
            match self.cors_rules(id, owners.get(id.as_str())).await {
                Ok(rules) if is_small(&rules) => bucket.cors_rules = rules,
                Ok(_) | Err(GarageError::TooLong(_)) => {
                    let name = bucket.aliases.first().unwrap_or(id);
                    return Ok(Some(format!("bucket {name:?}: its CORS rules exceed {CORS_BYTES_MAX} bytes: shorten them in Garage")));
                }
                Err(_) if self.garage.has_deleted(id).await => {}
                Err(error) => return Err(error),
            }
            Ok(None)
        });
        let refusals: Vec<_> = reads.buffer_unordered(CALLS_MAX).try_collect().await?;
        Ok((
            GarageState { buckets, ..state },
            refusals.into_iter().flatten().collect(),
        ))
    }

    /// Detects an incomplete bucket list: fails with `GarageError::Cut` if a key in `state` has a
    /// grant on a bucket that is not in `listed`, unless Garage confirms that the bucket was
    /// deleted. The keys must have been read before the list.
    async fn check_listed(
        &self,
        state: &GarageState,
        listed: &BTreeMap<String, GarageBucket>,
    ) -> Result<(), GarageError> {
        let granted = state
            .keys
            .values()
            .flatten()
            .flat_map(|key| key.grants.keys());
        for id in granted
            .filter(|id| !listed.contains_key(*id))
            .collect::<BTreeSet<_>>()
        {
            if !self.garage.has_deleted(id).await {
                return Err(GarageError::Cut("ListBuckets"));
            }
        }
        Ok(())
    }

    async fn cors_rules(
        &self,
        bucket: &str,
        owner: Option<&(&str, &str)>,
    ) -> Result<Option<Vec<CorsRule>>, GarageError> {
        match (self.garage.cors_rules(bucket).await?, self.s3, owner) {
            (None, Some(s3), Some((id, secret))) => {
                s3.cors_rules(bucket, id, secret).await.map(Some)
            }
            (rules, ..) => Ok(rules),
        }
    }

    fn unread_rules(&self, state: &GarageState) -> Option<String> {
        let names = names(state, |bucket| bucket.cors_rules.is_none())?;
        let advice = if self.s3.is_some() {
            "make a key their owner with `garage bucket allow --owner`"
        } else {
            "give --garage-s3"
        };
        Some(format!(
            "no CORS rules were read for {names}. Before 2.3, Garage shows them only through S3: if there are any, {advice}"
        ))
    }
}

fn stricter_preflights(state: &GarageState) -> Option<String> {
    let names = names(state, |bucket| !bucket.local_aliases.is_empty())?;
    Some(format!(
        "Garage admits every browser's preflight for a local alias, and Troupe only those that the bucket's CORS rules \
         allow. If browsers use a local alias of {names}, give it a rule for their origin, methods and headers"
    ))
}

/// Formats the names of the buckets for which `is_meant` is true, for a note in the import report.
/// Lists at most `NAMED_BUCKETS_MAX` names, and counts the rest. Returns `None` if no bucket
/// matches.
fn names(state: &GarageState, is_meant: impl Fn(&GarageBucket) -> bool) -> Option<String> {
    let mut meant = state.buckets.iter().filter(|(_, bucket)| is_meant(bucket));
    let first = meant.by_ref().take(NAMED_BUCKETS_MAX);
    let mut names: Vec<_> = first
        .map(|(id, bucket)| format!("{:?}", bucket.aliases.first().unwrap_or(id)))
        .collect();
    if let more @ 1.. = meant.count() {
        names.push(format!("and {more} more"));
    }
    (!names.is_empty()).then(|| names.join(", "))
}

/// Returns, for each bucket id, the id and the secret of a valid, unexpired access key that owns
/// the bucket.
fn owners(state: &GarageState) -> BTreeMap<&str, (&str, &str)> {
    let keys = state
        .keys
        .iter()
        .filter_map(|(id, key)| Some((id.as_str(), key.as_ref()?)));
    let valid = keys.filter(|(id, key)| {
        id.parse::<KeyId>().is_ok() && key.expires_ms.is_none_or(|ms| ms > cluster_now().0)
    });
    let owned = valid.flat_map(|(id, key)| {
        key.grants
            .iter()
            .filter(|(_, grant)| grant.owner)
            .map(move |(bucket, _)| (bucket.as_str(), (id, key.secret.as_str())))
    });
    owned.collect()
}
