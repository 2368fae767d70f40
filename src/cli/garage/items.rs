//! Copies the K2V items of an import, one bucket at a time. Both servers accept a bucket's id in
//! place of its name, so a bucket needs no alias.

use super::temporary_key::TemporaryKey;
use crate::client::Client;
use crate::error::{CliError, ImportError};
use crate::limits::{GRANT_CHECKS_MAX, IMPORT_CHECK_INTERVAL, IMPORT_PROGRESS_INTERVAL};
use crate::report::{note, table};
use clap::Args;
use k2v_client::{Bucket, Error, ItemLimits, K2vClient, KeyRange};
use k2v_copy::{Copier, CopyError, Difference, Location, Options, Progress, retry_policy};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use tokio::time::Instant;
use troupe_admin::api;
use troupe_base::clock::wall_now;
use troupe_garage::{GarageAdmin, GarageState};

/// The name of a marker file in a bucket's directory of copy records. The file exists once an
/// import has found that applications can switch to Troupe, or have already switched.
const SWITCHED: &str = "switched";

#[derive(Debug, Args)]
pub(super) struct ItemsArgs {
    /// The K2V API of Garage, such as `http://garage:3904`: the source
    #[arg(
        long,
        value_name = "URL",
        required = false,
        required_unless_present = "no_items"
    )]
    #[arg(default_value_if("no_items", "true", ""))]
    garage_k2v: String,
    /// The K2V API of Troupe, such as `http://troupe:3904`: the target
    #[arg(
        long,
        value_name = "URL",
        required = false,
        required_unless_present = "no_items"
    )]
    #[arg(default_value_if("no_items", "true", ""))]
    k2v: String,
    /// The `s3_region` in Garage's configuration; Troupe must use the same region, so that
    /// applications keep working
    #[arg(long, value_name = "REGION", default_value = "garage")]
    pub(super) garage_region: String,
    #[command(flatten)]
    pub(super) options: Options,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    /// Copies nothing, and prints every item that would still differ after the import.
    DryRun,
    /// Copies nothing, and prints the items that would still differ after the import, except those
    /// that are newer in Troupe.
    Plan,
    /// Copies the items.
    Copy,
}

pub(super) struct ItemsImport<'a> {
    args: &'a ItemsArgs,
    garage: &'a GarageAdmin,
    key: &'a TemporaryKey<'a>,
    limits: ItemLimits,
    /// The ids of the buckets that Troupe had before this import.
    existing: BTreeSet<String>,
    started: Instant,
}

pub(super) struct ItemsReport {
    pass: Pass,
    buckets: BTreeMap<String, k2v_copy::Report>,
    /// The names of the buckets that were skipped because no valid Garage key may read them.
    pub(super) unreadable: Vec<String>,
}

impl<'a> ItemsImport<'a> {
    /// Prepares the import of items. Fails unless `--garage-k2v` points to a Garage and `--k2v` to
    /// a Troupe node, because with swapped addresses the import would write to Garage.
    pub(super) async fn connect(
        args: &'a ItemsArgs,
        garage: &'a GarageAdmin,
        troupe: &Client,
        key: &'a TemporaryKey<'a>,
    ) -> Result<Self, CliError> {
        let started = Instant::now();
        let limits_at = async |url| {
            K2vClient::new(&args.garage_region, url, "none", "none")?
                .item_limits()
                .await
        };
        let of_garage = limits_at(&args.garage_k2v)
            .await
            .map_err(ImportError::GarageK2v)?;
        let of_troupe = limits_at(&args.k2v).await.map_err(ImportError::TroupeK2v)?;
        // Only Troupe publishes its item limits, which tells the two servers apart.
        let (None, Some(limits)) = (of_garage, of_troupe) else {
            return Err(ImportError::Endpoints.into());
        };

        let buckets = troupe.get(api::ListBuckets, &[]).await?;
        Ok(ItemsImport {
            args,
            garage,
            key,
            limits,
            existing: buckets.into_iter().map(|bucket| bucket.id).collect(),
            started,
        })
    }

    pub(super) async fn run(
        &self,
        garage: &GarageState,
        ids: &BTreeSet<String>,
        pass: Pass,
    ) -> Result<ItemsReport, CliError> {
        let mut report = ItemsReport {
            pass,
            buckets: BTreeMap::new(),
            unreadable: Vec::new(),
        };

        for (id, bucket) in garage.buckets.iter().filter(|(id, _)| ids.contains(*id)) {
            let name = self.name(id, &bucket.aliases);
            let Some(reader) = reader(garage, id) else {
                if !self.garage.has_deleted(id).await {
                    report.unreadable.push(name.clone());
                }
                continue;
            };
            let source = self
                .open(&self.args.garage_k2v, reader, id)
                .map_err(ImportError::GarageK2v)?;
            match self.copy(&source, name, pass).await {
                Err(_) if self.garage.has_deleted(id).await => {
                    note!("{name}: Garage has deleted it meanwhile");
                }
                copied => _ = report.buckets.insert(name.clone(), copied?),
            }
        }
        Ok(report)
    }

    /// Creates the [`SWITCHED`] marker file for each bucket in `copied`, so that later imports know
    /// that applications may be using Troupe.
    pub(super) fn mark_switch(&self, copied: &ItemsReport) -> Result<(), ImportError> {
        for (name, folder) in copied
            .buckets
            .keys()
            .filter_map(|name| Some((name, self.folder(name)?)))
        {
            let marked =
                std::fs::File::create(folder.join(SWITCHED)).and_then(|file| file.sync_all());
            marked.map_err(|error| {
                ImportError::Copy(name.clone(), Box::new(CopyError::State(folder, error)))
            })?;
        }
        Ok(())
    }

    /// Returns the number of deletions that `plan` contains for buckets whose applications have
    /// switched to Troupe, or `None` if no bucket has switched. Such deletions may come from an
    /// operator who is cleaning up Garage.
    pub(super) fn late_deletions(&self, plan: &ItemsReport) -> Option<u64> {
        let has_switched = |name: &str| {
            self.folder(name)
                .is_some_and(|folder| may_exist(&folder.join(SWITCHED)))
        };
        let switched = plan.buckets.iter().filter(|(name, _)| has_switched(name));
        switched
            .map(|(_, bucket)| bucket.deleted)
            .reduce(u64::saturating_add)
    }

    async fn copy(
        &self,
        source: &Bucket,
        name: &str,
        pass: Pass,
    ) -> Result<k2v_copy::Report, CliError> {
        source
            .read_index(&KeyRange::all().limit(1))
            .await
            .map_err(ImportError::GarageK2v)?;

        let id = source.name();
        let (from, to) = self.locations(name);
        // No item was deleted from a bucket that is new in Troupe. Copy all missing items, even if
        // records from a trial import into an earlier cluster say that they were copied before.
        let is_new = !self.existing.contains(id);
        let options = Options {
            add_missing: self.args.options.add_missing || is_new,
            ..self.args.options.clone()
        };
        let copier = Copier {
            source,
            from,
            to,
            limits: Some(self.limits),
            prefix: "",
            is_dedicated: true,
            options: &options,
            started: self.started,
        };

        let mut shown = Instant::now();
        let mut progress = |progress: Progress<'_>| match progress {
            Progress::Found(finding)
                if pass == Pass::DryRun
                    || pass == Pass::Plan && finding.difference != Difference::Newer =>
            {
                note!("{name}: {finding}");
            }
            Progress::Compared(items) if shown.elapsed() >= IMPORT_PROGRESS_INTERVAL => {
                shown = Instant::now();
                let purpose = if pass == Pass::Copy {
                    "in this round of the copy"
                } else {
                    "for the plan"
                };
                note!("{name}: {items} items compared {purpose}");
            }
            Progress::Found(_) | Progress::Compared(_) => {}
        };

        let report = match pass {
            Pass::Copy => copier.run(&self.target(id).await?, &mut progress).await,
            Pass::DryRun | Pass::Plan if is_new => copier.plan(None, &mut progress).await,
            Pass::DryRun | Pass::Plan => {
                copier
                    .plan(Some(&self.target(id).await?), &mut progress)
                    .await
            }
        };
        Ok(report.map_err(|error| ImportError::Copy(name.to_owned(), Box::new(error)))?)
    }

    /// Chooses the name by which the import refers to a bucket: the alias or id under which copy
    /// records already exist, otherwise the first alias, otherwise the id. `k2v-cli copy` finds the
    /// records by the same name.
    fn name<'n>(&self, id: &'n String, aliases: &'n [String]) -> &'n String {
        let recorded = aliases
            .iter()
            .chain([id])
            .find(|name| self.folder(name).is_some_and(|folder| may_exist(&folder)));
        recorded.or(aliases.first()).unwrap_or(id)
    }

    fn folder(&self, name: &str) -> Option<PathBuf> {
        let (from, to) = self.locations(name);
        from.folder(to, &self.args.options)
    }

    fn locations(&self, name: &str) -> (Location, Location) {
        (
            Location::new(&self.args.garage_k2v, name),
            Location::new(&self.args.k2v, name),
        )
    }

    /// Opens Troupe's bucket `id` with the import's temporary key. Grants the key access, and waits
    /// until that permission has reached the node at `--k2v`.
    async fn target(&self, id: &str) -> Result<Bucket, CliError> {
        let bucket = self
            .open(&self.args.k2v, self.key.allow(id).await?, id)
            .map_err(ImportError::TroupeK2v)?;
        let mut checks = 1;
        loop {
            match bucket.read_index(&KeyRange::all().limit(1)).await {
                Ok(_) => return Ok(bucket),
                Err(Error::AccessDenied(_)) if checks < GRANT_CHECKS_MAX => checks += 1,
                Err(error) => return Err(ImportError::TroupeK2v(error).into()),
            }
            tokio::time::sleep(IMPORT_CHECK_INTERVAL).await;
        }
    }

    fn open(&self, url: &str, (key, secret): (&str, &str), id: &str) -> Result<Bucket, Error> {
        Ok(
            K2vClient::builder(&self.args.garage_region, url, key, secret)
                .retry(retry_policy())
                .build()?
                .bucket(id),
        )
    }
}

/// Returns the id and the secret of the Garage key that may read `bucket` and expires last. Returns
/// `None` if no unexpired key may read the bucket.
fn reader<'g>(garage: &'g GarageState, bucket: &str) -> Option<(&'g str, &'g str)> {
    let keys = garage
        .keys
        .iter()
        .filter_map(|(id, key)| Some((id, key.as_ref()?)));
    let readers = keys.filter(|(_, key)| key.grants.get(bucket).is_some_and(|grant| grant.read));
    let (id, key) = readers.max_by_key(|(_, key)| key.expires_ms.unwrap_or(u64::MAX))?;
    key.expires_ms
        .is_none_or(|ms| ms > wall_now().0)
        .then_some((id, &key.secret))
}

impl ItemsReport {
    /// Returns the number of items that were copied or, for a plan, that would be copied.
    pub(super) fn total(&self) -> u64 {
        self.buckets.values().map(|bucket| bucket.copied).sum()
    }

    /// Returns the number of items that the final pass over each bucket still had to write, summed
    /// over all buckets. A value above 0 means that Garage's data is still changing.
    pub(super) fn rest(&self) -> u64 {
        self.buckets.values().map(|bucket| bucket.rest).sum()
    }

    /// Returns the number of items that still differ between Garage and Troupe, counting only the
    /// kinds of difference that `is_counted` accepts.
    pub(super) fn count(&self, is_counted: impl Fn(Difference) -> bool) -> u64 {
        let differences = self.buckets.values().flat_map(|bucket| &bucket.differences);
        differences
            .filter(|(kind, _)| is_counted(**kind))
            .map(|(_, count)| count)
            .sum()
    }

    pub(super) fn to_json(&self) -> Value {
        let buckets = self.buckets.iter().map(|(name, bucket)| {
            let differences: Vec<_> = bucket.advice().collect();
            (name, json!({ "copied": bucket.copied, "deleted": bucket.deleted, "equal": bucket.equal, "rest": bucket.rest, "differences": differences }))
        });
        json!({ "buckets": buckets.collect::<Value>(), "unreadable": self.unreadable })
    }
}

impl fmt::Display for ItemsReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = self.buckets.iter().map(|(name, bucket)| {
            let different: u64 = bucket.differences.values().sum();
            let counts = [
                bucket.copied.saturating_sub(bucket.deleted),
                bucket.deleted,
                bucket.equal,
                different,
            ];
            [name.clone()]
                .into_iter()
                .chain(counts.map(|count| count.to_string()))
                .collect()
        });

        let (copied, deleted) = if self.pass == Pass::Copy {
            ("Copied", "Deleted")
        } else {
            ("To copy", "To delete")
        };
        let table = table(
            &["Bucket", copied, deleted, "Equal", "Left different"],
            rows,
        );
        write!(
            f,
            "Items, from Garage (the source) to Troupe (the target):\n{table}"
        )?;

        for (name, bucket) in &self.buckets {
            let examples = bucket
                .examples
                .iter()
                .filter(|found| self.pass == Pass::Copy && found.difference != Difference::Newer);
            examples
                .map(ToString::to_string)
                .chain(bucket.advice())
                .try_for_each(|line| write!(f, "\n{name}: {line}"))?;
        }
        self.unreadable.iter().try_for_each(|name| {
            write!(f, "\n{name}: no valid key of Garage may read its items: run `garage bucket allow --read {name} --key KEY`")
        })
    }
}

/// Returns whether `path` exists, or `true` if that cannot be determined. Inaccessible copy records
/// must not be treated as absent, because the records prevent unsafe deletions.
fn may_exist(path: &Path) -> bool {
    path.try_exists().unwrap_or(true)
}
