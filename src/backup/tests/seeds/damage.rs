//! Damages random objects of a backup, and restores it with `--skip-damaged`.

use super::state::{Items, Point, unexpired};
use super::{MODES, Scenario, Settings};
use crate::limits::AUDIT_SCAN_BYTES;
use crate::repository::names::{Baseline, Name};
use crate::tests::damage::{Fault, contains};
use crate::{
    BackupError, BackupOptions, BackupTime, Cluster, Meter, MissingExtent, PartitionFilter,
    Restore, RestoreMode, RestoreOptions, RestoreReport, RestoreTime,
};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use troupe_base::ids::{BucketId, PartitionKey, SortKey};

impl Scenario {
    /// Restores a bucket from a damaged backup, and then repairs the repository. The continuous
    /// backup must have stopped.
    pub(super) async fn restore_from_damage(&mut self) {
        let site = Rc::clone(&self.sites[0]);
        site.writes_left.set(usize::MAX);
        site.change().await;
        let point = site.pick(&self.points);
        let is_tied =
            |it: &Point| it.manifest != point.manifest && it.manifest.time == point.manifest.time;
        if point.held.is_empty() || self.points.iter().any(is_tied) {
            return;
        }

        // A restore in place could be refused if the bucket is nameless, or if Garage manages it.
        let id = site.pick(&Vec::from_iter(point.held.iter().copied()));
        let present = site.state(BackupTime::now()).await;
        let in_place = present.buckets.get(&id);
        let in_place = in_place
            .filter(|bucket| !bucket.names.is_empty() && !bucket.is_imported && !site.one_in(4));
        let copy = format!("salvaged{}", site.below(usize::MAX));
        let partition = PartitionKey::new(&site.pick(&self.circumstances.partitions)).unwrap();
        let options = RestoreOptions {
            bucket: Some(id.to_string()),
            partitions: match site.below(4) {
                0 => PartitionFilter::One(partition),
                1 => PartitionFilter::Prefix(partition),
                2 if in_place.is_some() => {
                    let keys = point.state.buckets[&id].items.keys().step_by(2);
                    PartitionFilter::Items(
                        partition,
                        keys.map(|key| SortKey::new(&key.1).unwrap()).collect(),
                    )
                }
                _ => PartitionFilter::All,
            },
            into: copy.parse().ok().filter(|_| in_place.is_none()),
            at: Some(RestoreTime::At(point.manifest.time)),
            mode: Some(site.pick(&MODES)),
            restores_revoked_access: false,
            restores_expiring_and_jobs: true,
            skips_damaged: true,
        };

        let intact = self.damage_objects(&point, id).await;
        let repository = self.reader(point.key);
        let meter = Meter::default();
        let plan = || Restore::plan(Cluster(&*site), &repository, &options, &meter);
        let restore = async {
            let first = plan().await?;
            let planned = first.report().clone();
            site.writes_left.set(site.pick(&[1, 2, 4, usize::MAX]));
            let applied = first.apply().await;
            site.writes_left.set(usize::MAX);
            let Err(error) = applied else { return applied };

            assert_eq!(error.to_string(), "interrupted");
            match plan().await {
                // The copy has its name, so only the answer to the last request was lost.
                Err(BackupError::NameTaken(_)) => Ok(planned),
                second => second?.apply().await,
            }
        };
        let result = restore.await;
        for (name, bytes) in &intact {
            self.place.replace(*name, Some(bytes.clone())).await;
        }

        let report = match result {
            Ok(report) => report,
            // There may be no earlier backup, or it may need another key.
            Err(_) if intact.keys().any(|it| matches!(it, Name::Contents(..))) => return,
            Err(error) => panic!("{options:?}, {:?}: {error}", intact.keys()),
        };
        for object in report.missing.iter().flat_map(|missing| &missing.objects) {
            assert!(intact.contains_key(&Name::parse(object).unwrap()));
        }
        self.record_if(!report.missing.is_empty(), "a damaged object is skipped");

        let mut state = site.state(BackupTime::now()).await;
        let target = in_place.map_or_else(|| state.named(&copy).unwrap(), |_| id);
        let before = in_place.map(|bucket| bucket.items.clone());
        let items = [
            before.unwrap_or_default(),
            point.state.buckets[&id].items.clone(),
            state.buckets.remove(&target).unwrap().items,
        ];
        check_items(&options, &report, &items.map(unexpired));
    }

    /// Damages chunks of a new backup, and checks that the next backup does not depend on them.
    pub(super) async fn back_up_over_damage(&mut self) {
        let site = Rc::clone(&self.sites[0]);
        let key = self.keys.len().checked_sub(1);
        let repository = self
            .place
            .open(None, key.map(|key| self.keys[key].0.clone()));
        let options = BackupOptions::default();
        let meter = Meter::default();
        self.settings[0] = Settings {
            key,
            ..Settings::default()
        };
        let create = || crate::create(Cluster(&*site), &repository, &options, &meter);
        create().await.unwrap();

        let manifest = self.manifests().await.pop().unwrap();
        let mut names = repository.needed(manifest).await.unwrap();
        names.retain(|name| matches!(name, Name::Items(_)));
        let mut stored_bytes = 0;
        for name in &names {
            stored_bytes += self.place.read(*name).await.len() as u64;
        }
        // In a larger repository, each scan checks only a part. A chunk may be read twice.
        if names.is_empty() || 2 * stored_bytes > AUDIT_SCAN_BYTES {
            return;
        }

        for name in BTreeSet::from([site.pick(&names), site.pick(&names)]) {
            let bytes = self.place.read(name).await;
            let damaged = site
                .pick(&Fault::ALL)
                .applied(&bytes, site.below(usize::MAX));
            self.place.replace(name, damaged).await;
        }
        create().await.unwrap();
        self.check_newest(Some(manifest)).await;
        self.effects.insert("a damaged chunk is replaced");
    }

    /// Damages up to three objects that bucket `id` of `point` needs. Returns their intact bytes.
    async fn damage_objects(&self, point: &Point, id: BucketId) -> BTreeMap<Name, Vec<u8>> {
        let dice = &self.sites[0];
        let manifest = point.manifest;
        let reader = self.reader(None);
        let backup = reader.backup(manifest).await.unwrap();
        let bucket = backup.bucket(id).unwrap();
        let baseline = Name::Items(bucket.scan.baseline);
        let Baseline { chunks, others } = reader.get(baseline).await.unwrap();

        let metadata = vec![
            baseline,
            Name::Manifest(manifest),
            Name::Catalog(manifest.run, manifest.contents),
            Name::Contents(manifest.run, manifest.contents),
        ];
        let [chunks, others] =
            [chunks, others].map(|ids| ids.into_iter().map(Name::Items).collect());
        let mut kinds = vec![metadata, chunks, others, bucket.changes().collect()];
        kinds.retain(|names| !names.is_empty());

        let mut intact = BTreeMap::new();
        for _ in 0..=dice.below(3) {
            let name = dice.pick(&dice.pick(&kinds));
            // A backup without both its manifest and its commit marker looks pruned.
            let has_marker = reader.has(Name::CommitMarker(manifest)).await.unwrap();
            let fault = dice.pick(&Fault::ALL[..if has_marker { 3 } else { 2 }]);
            if let Entry::Vacant(entry) = intact.entry(name) {
                let bytes = entry.insert(self.place.read(name).await);
                let damaged = fault.applied(bytes, dice.below(usize::MAX));
                self.place.replace(name, damaged).await;
            }
        }
        intact
    }
}

/// Checks that each item is as after a complete restore, unless the report explains the difference.
/// Even then, a live item must be unchanged.
fn check_items(
    options: &RestoreOptions,
    report: &RestoreReport,
    [before, backed_up, after]: &[Items; 3],
) {
    for key in before.keys().chain(backed_up.keys()).chain(after.keys()) {
        let is_chosen = super::state::is_selected(&options.partitions, key);
        let complete = match options.mode.unwrap() {
            _ if !is_chosen => before.get(key),
            RestoreMode::Missing => before.get(key).or(backed_up.get(key)),
            RestoreMode::Replace => backed_up.get(key).or(before.get(key)),
            RestoreMode::Exact => backed_up.get(key),
        };

        let is_kept = after.get(key) == before.get(key);
        let is_explained = report.missing.iter().any(|missing| match &missing.extent {
            MissingExtent::Items(gap) => is_kept && contains(gap, &key.0, &key.1),
            MissingExtent::Writes { .. } => is_kept || (is_chosen && !before.contains_key(key)),
            MissingExtent::Settings => false,
        });
        assert!(
            after.get(key) == complete || is_explained,
            "{key:?}, {options:?}: {:?}",
            report.missing
        );
    }
}
