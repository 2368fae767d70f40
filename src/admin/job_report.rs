//! What a job of a node reports. `troupe worker`, `troupe stats`, `/metrics` and the findings each
//! show a part of it.

use super::model::{FindingResp, WorkerInfoResp};
use troupe_gateway::metrics::Exposition;

/// The report of one job, or of several, collected.
#[derive(Clone, Default, Debug)]
pub struct JobReport {
    /// The job's rows of `troupe worker list`.
    pub workers: Vec<WorkerInfoResp>,
    /// What an operator should do about the job.
    pub findings: Vec<Finding>,
    pub(super) metrics: Vec<Metric>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Metric {
    pub(super) name: &'static str,
    help: &'static str,
    pub(super) value: f64,
    pub(super) is_statistic: bool,
}

impl JobReport {
    /// Adds a metric for Prometheus. `name` lacks the leading `troupe_`, and has the unit last. If
    /// it ends with `_total`, the metric is a counter.
    pub fn metric(&mut self, name: &'static str, help: &'static str, value: f64) {
        self.metrics.push(Metric {
            name,
            help,
            value,
            is_statistic: false,
        });
    }

    /// Adds a [metric](JobReport::metric) that `troupe stats` shows too.
    pub fn statistic(&mut self, name: &'static str, help: &'static str, value: f64) {
        self.metrics.push(Metric {
            name,
            help,
            value,
            is_statistic: true,
        });
    }

    pub(super) fn write_metrics(&self, out: &mut Exposition) {
        for Metric {
            name, help, value, ..
        } in &self.metrics
        {
            let name = format!("troupe_{name}");
            if name.ends_with("_seconds_total") {
                out.counter(&name, help, *value);
            } else if name.ends_with("_total") {
                out.counter(&name, help, *value as u64);
            } else {
                out.gauge(&name, help, *value);
            }
        }
    }
}

/// Joins reports in their order. Workers are ordered by id.
impl FromIterator<JobReport> for JobReport {
    fn from_iter<I: IntoIterator<Item = JobReport>>(reports: I) -> JobReport {
        let mut all = JobReport::default();
        for JobReport {
            workers,
            findings,
            metrics,
        } in reports
        {
            all.workers.extend(workers);
            all.findings.extend(findings);
            all.metrics.extend(metrics);
        }
        all.workers.sort_by_key(|worker| worker.id);
        all
    }
}

/// A condition that an operator should know about. The most urgent ones sort first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Finding {
    pub(super) kind: FindingKind,
    pub(super) subject: String,
    pub(super) text: String,
}

impl Finding {
    /// Tells findings of one kind apart, and orders them. Unlike the text, it stays the same while
    /// the finding lasts.
    #[must_use]
    pub fn about(self, subject: impl std::fmt::Display) -> Finding {
        Finding {
            subject: subject.to_string(),
            ..self
        }
    }
}

impl From<&Finding> for FindingResp {
    fn from(Finding { kind, text, .. }: &Finding) -> FindingResp {
        FindingResp {
            finding: kind.name().to_owned(),
            severity: kind.severity().to_owned(),
            text: text.clone(),
        }
    }
}

impl FindingKind {
    /// `text` states the condition, and then the next step.
    pub fn found(self, text: impl Into<String>) -> Finding {
        Finding {
            kind: self,
            subject: String::new(),
            text: text.into(),
        }
    }
}

macro_rules! finding_kinds {
    ($($severity:literal { $($kind:ident = $name:literal,)+ })+) => {
        /// The most urgent kinds come first. `docs/reference/health.md` explains each.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum FindingKind {
            $($(#[doc = concat!("`", $name, "`, ", $severity, ".")] $kind,)+)+
        }

        impl FindingKind {
            pub(super) const ALL: &[FindingKind] = &[$($(FindingKind::$kind,)+)+];

            pub(super) fn name(self) -> &'static str {
                match self { $($(FindingKind::$kind => $name,)+)+ }
            }

            pub(super) fn severity(self) -> &'static str {
                match self { $($(FindingKind::$kind)|+ => $severity,)+ }
            }
        }
    };
}

finding_kinds! {
    // Clients are refused, or data is in danger.
    "critical" {
        StoreMissing = "store_missing",
        Duplicate = "duplicate",
        StoreDamaged = "store_damaged",
        NotServed = "not_served",
        CutOff = "cut_off",
        WrongSecret = "wrong_secret",
        OtherCluster = "other_cluster",
        OtherVersion = "other_version",
        DiskFull = "disk_full",
        DiskStuck = "disk_stuck",
        CertificateExpired = "certificate_expired",
        TimeUnknown = "time_unknown",
        RevokedAhead = "revoked_ahead",
    }
    // One more failure, or some time, makes it critical.
    "warning" {
        Joining = "joining",
        NodeAway = "node_away",
        LinkBroken = "link_broken",
        LayoutWithdrawn = "layout_withdrawn",
        DataLoss = "data_loss",
        RolledBack = "rolled_back",
        OtherConfiguration = "other_configuration",
        ClockOff = "clock_off",
        DiskLow = "disk_low",
        QuotaLow = "quota_low",
        LogFailed = "log_failed",
        SnapshotFailed = "snapshot_failed",
        BackupFailed = "backup_failed",
        BackupLate = "backup_late",
        BackupStopped = "backup_stopped",
        GarageFailed = "garage_failed",
        GarageLate = "garage_late",
        CertificateExpires = "certificate_expires",
        KeyExpires = "key_expires",
        BucketClosed = "bucket_closed",
    }
    // An operator has to act, but nothing is at risk.
    "notice" {
        ClockJumped = "clock_jumped",
        ClockUntrusted = "clock_untrusted",
        OtherProgram = "other_program",
        UpgradeUnfinalized = "upgrade_unfinalized",
        Removed = "removed",
        NoLayout = "no_layout",
        NoRole = "no_role",
        LeaderUnfit = "leader_unfit",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_finding_is_documented() {
        let page = include_str!("../../docs/reference/health.md");
        for kind in FindingKind::ALL {
            assert!(page.contains(&format!("`{}`", kind.name())), "{kind:?}");
        }
    }
}
