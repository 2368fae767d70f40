//! Adds warnings about the selected backup and the target buckets to the plan of a restore.

use super::target::TargetState;
use super::{MissingExtent, MissingPart, Part, PartitionFilter, Restore, RestoreOptions};

const NO_MARKER_KEYS: &str = "Release 0.1.0 made this backup without secrets or with --bucket, so local copies will not \
     recognise the restored buckets, and will stop syncing until their applications accept them. \
     For a planned move, finalise the upgrade and make a new backup.";

impl Restore<'_> {
    /// Warns if the backup lacks lost items or marker keys, or comes from another cluster.
    pub(super) fn warn_of_source(&mut self) {
        if let Some(loss) = self.loss.filter(|loss| loss.time < self.report.time) {
            self.report.warnings.push(format!(
                "This backup lacks the items that the cluster lost before {0}. To restore them, use `--at {0}`.",
                loss.time
            ));
        }
        let is_settings = |missing: &MissingPart| matches!(missing.extent, MissingExtent::Settings);
        let has_catalog = !self.report.missing.iter().any(is_settings);
        if !self.is_same_cluster && has_catalog && self.marker_keys.is_none() {
            self.report.warnings.push(NO_MARKER_KEYS.to_owned());
        }
        if !self.is_same_cluster && self.options.bucket.is_some() {
            self.report
                .warnings
                .push("The backup is of another cluster than this one.".to_owned());
        }
    }

    /// Warns if a name now belongs to another bucket, or if a bucket returns only in part.
    pub(super) fn warn_of_side_effects(&mut self) {
        let RestoreOptions {
            partitions, into, ..
        } = self.options;
        for Part { target, .. } in &self.parts {
            let name = target.settings.name();
            if let Some(original) = self.present.bucket(target.settings.id)
                && matches!(target.state, TargetState::Existing(id) if id != original.id)
            {
                self.report.warnings.push(format!(
                    "`{name}` is now another bucket than in the backup. For the original, use `--bucket {}`.",
                    original.name()
                ));
            }
            if target.is_new() && into.is_none() && *partitions != PartitionFilter::All {
                let rest = match target.id() {
                    Some(_) => ", and what an interrupted restore has left of others",
                    None => "",
                };
                self.report.warnings.push(format!(
                    "The bucket `{name}` returns with only the chosen partitions{rest}."
                ));
            }
        }
    }
}
