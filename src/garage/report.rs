//! Describes an import plan in human-readable form.

use crate::plan::{GarageState, Plan, REVOKED_MS};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use troupe_base::ids::BucketId;
use troupe_control::{ControlSnapshot, ImportChange, Imported, Permissions};

/// Describes what an import of access keys and buckets will do, or what it has done.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SyncReport {
    /// A description of each change, in the order in which the changes are applied.
    pub changes: Vec<String>,
    /// Whether the import extends the lifetime of a key that already exists in Troupe, or gives
    /// such a key a new permission on an existing bucket.
    pub widens_access: bool,
    /// A message for each key, bucket or alias that cannot be imported, with advice on how to fix
    /// it.
    pub refusals: Vec<String>,
    /// Additional information for the operator, such as imported buckets that Garage no longer
    /// lists.
    pub notes: Vec<String>,
    /// The ids of the Garage buckets that are imported. Troupe uses the same ids.
    pub buckets: BTreeSet<String>,
}

impl SyncReport {
    pub(crate) fn of(plan: &Plan, garage: &GarageState, troupe: &ControlSnapshot) -> SyncReport {
        let unlisted = troupe.buckets().into_iter().filter(|bucket| {
            troupe
                .access
                .imported
                .contains(&Imported::Bucket(bucket.id))
                && !plan.buckets.contains(&bucket.id)
        });

        SyncReport {
            changes: plan
                .decrees()
                .flatten()
                .map(|change| describe(change, garage))
                .collect(),
            widens_access: plan.others.iter().any(|change| match change {
                ImportChange::Allow(key, id, _) => {
                    troupe.key_by_id(*key).is_some() && troupe.bucket(*id).is_some()
                }
                ImportChange::Key { id, expires_ms, .. } => troupe
                    .key_by_id(*id)
                    .and_then(|key| key.expires_ms)
                    .is_some_and(|held| held < expires_ms.unwrap_or(u64::MAX)),
                _ => false,
            }),
            refusals: plan.refusals.clone(),
            notes: unlisted
                .map(|bucket| {
                    format!(
                        "Garage no longer lists the bucket {}. Troupe keeps it, with its items",
                        bucket.name()
                    )
                })
                .collect(),
            buckets: plan.buckets.iter().map(BucketId::to_string).collect(),
        }
    }
}

impl fmt::Display for SyncReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Changes of keys and buckets: {}", self.changes.len())?;
        for (label, lines) in [
            ("  ", &self.changes),
            ("Refused: ", &self.refusals),
            ("Note: ", &self.notes),
        ] {
            lines
                .iter()
                .try_for_each(|line| write!(f, "\n{label}{line}"))?;
        }
        Ok(())
    }
}

pub(crate) fn describe(change: &ImportChange, garage: &GarageState) -> String {
    let bucket = |id: &BucketId| match garage
        .buckets
        .get(&id.to_string())
        .and_then(|bucket| bucket.aliases.first())
    {
        Some(alias) => format!("bucket {:.16} {alias:?}", id.to_string()),
        None => format!("bucket {:.16}", id.to_string()),
    };

    match change {
        ImportChange::Key { id, name, .. } => format!("import key {id} \"{name}\""),
        ImportChange::Expire(id, REVOKED_MS) => format!("revoke key {id}"),
        ImportChange::Expire(id, _) => format!("let key {id} expire as in Garage"),
        ImportChange::Bucket(id) => format!("import {}", bucket(id)),
        ImportChange::Cors(id, rules) if rules.is_empty() => {
            format!("remove the CORS rules of {}", bucket(id))
        }
        ImportChange::Cors(id, _) => format!("set the CORS rules of {}", bucket(id)),
        ImportChange::Alias(key, alias, target) => {
            let scope = key.map_or_default(|key| format!(" for key {key}"));
            match target {
                Some(id) => format!("give the name `{alias}`{scope} to {}", bucket(id)),
                None => format!("remove the name `{alias}`{scope}"),
            }
        }
        ImportChange::Allow(key, id, which) => {
            format!("allow key {key} on {}: {}", bucket(id), words(*which))
        }
        ImportChange::Deny(key, id, which) => {
            format!("deny key {key} on {}: {}", bucket(id), words(*which))
        }
    }
}

fn words(Permissions { read, write, owner }: Permissions) -> String {
    let words = [
        read.then_some("read"),
        write.then_some("write"),
        owner.then_some("owner"),
    ];
    words.into_iter().flatten().collect::<Vec<_>>().join(", ")
}
