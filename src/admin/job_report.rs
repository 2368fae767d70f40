//! The status reports of a node's background tasks. `troupe worker`, `troupe stats`, `/metrics` and
//! the alarms each show a part of these reports.

use super::model::{AlarmResp, WorkerInfoResp};
use troupe_gateway::metrics::Exposition;

/// The workers, alarms and metrics that one or more background tasks report.
#[derive(Clone, Default, Debug)]
pub struct JobReport {
    /// The rows that `troupe worker list` shows for the task.
    pub workers: Vec<WorkerInfoResp>,
    /// The alarms that the task raises.
    pub alarms: Vec<Alarm>,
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
    /// Adds a Prometheus metric. `name` omits the prefix `troupe_` and ends with the unit. The
    /// metric is a counter if `name` ends with `_total`, and a gauge otherwise.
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

/// Merges reports. Alarms and metrics keep their order, and workers are sorted by id.
impl FromIterator<JobReport> for JobReport {
    fn from_iter<I: IntoIterator<Item = JobReport>>(reports: I) -> JobReport {
        let mut all = JobReport::default();
        for JobReport {
            workers,
            alarms,
            metrics,
        } in reports
        {
            all.workers.extend(workers);
            all.alarms.extend(alarms);
            all.metrics.extend(metrics);
        }
        all.workers.sort_by_key(|worker| worker.id);
        all
    }
}

/// A condition that an operator should know about. Alarms sort by urgency, the most urgent first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Alarm {
    pub(super) kind: AlarmKind,
    pub(super) subject: String,
    pub(super) text: String,
}

impl Alarm {
    /// Sets the alarm's subject, such as a node id, which distinguishes and orders alarms of the
    /// same kind. Unlike the text, the subject must stay the same while the alarm lasts.
    #[must_use]
    pub fn about(self, subject: impl std::fmt::Display) -> Alarm {
        Alarm {
            subject: subject.to_string(),
            ..self
        }
    }
}

impl From<&Alarm> for AlarmResp {
    fn from(Alarm { kind, text, .. }: &Alarm) -> AlarmResp {
        AlarmResp {
            alarm: kind.name().to_owned(),
            severity: kind.severity().to_owned(),
            text: text.clone(),
        }
    }
}

impl AlarmKind {
    /// Creates an alarm of this kind. `text` should state the condition, and then the operator's
    /// next step.
    pub fn raise(self, text: impl Into<String>) -> Alarm {
        Alarm {
            kind: self,
            subject: String::new(),
            text: text.into(),
        }
    }
}

macro_rules! alarm_kinds {
    ($($severity:literal { $($kind:ident = $name:literal,)+ })+) => {
        /// The kind of an alarm. Variants are ordered by urgency, the most urgent first.
        /// `docs/reference/health.md` explains each kind.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum AlarmKind {
            $($(#[doc = concat!("`", $name, "`, ", $severity, ".")] $kind,)+)+
        }

        impl AlarmKind {
            pub(super) const ALL: &[AlarmKind] = &[$($(AlarmKind::$kind,)+)+];

            pub(super) fn name(self) -> &'static str {
                match self { $($(AlarmKind::$kind => $name,)+)+ }
            }

            pub(super) fn severity(self) -> &'static str {
                match self { $($(AlarmKind::$kind)|+ => $severity,)+ }
            }
        }
    };
}

alarm_kinds! {
    // Client requests fail, or data is in danger.
    "critical" {
        StoreMissing = "store_missing",
        DuplicateNodeId = "duplicate_node_id",
        StoreDamaged = "store_damaged",
        ShardsUnavailable = "shards_unavailable",
        NodeIsolated = "node_isolated",
        RpcSecretMismatch = "rpc_secret_mismatch",
        ClusterIdMismatch = "cluster_id_mismatch",
        FormatVersionMismatch = "format_version_mismatch",
        DiskFull = "disk_full",
        DiskStalled = "disk_stalled",
        CertificateExpired = "certificate_expired",
        TimeUnknown = "time_unknown",
        RevocationInFuture = "revocation_in_future",
    }
    // The condition can become critical over time, or with one more failure.
    "warning" {
        Joining = "joining",
        NodeDown = "node_down",
        LinkBroken = "link_broken",
        LayoutCancelled = "layout_cancelled",
        DataLoss = "data_loss",
        RolledBack = "rolled_back",
        ConfigMismatch = "config_mismatch",
        ClockSkew = "clock_skew",
        DiskLow = "disk_low",
        QuotaAlmostFull = "quota_almost_full",
        LogFailed = "log_failed",
        SnapshotFailed = "snapshot_failed",
        BackupFailed = "backup_failed",
        BackupLagging = "backup_lagging",
        BackupStopped = "backup_stopped",
        GarageFailed = "garage_failed",
        GarageLagging = "garage_lagging",
        CertificateExpires = "certificate_expires",
        KeyExpires = "key_expires",
        BucketClosed = "bucket_closed",
    }
    // An operator has to act, but nothing is at risk.
    "notice" {
        ClockJumped = "clock_jumped",
        ClockUntrusted = "clock_untrusted",
        BuildMismatch = "build_mismatch",
        UpgradeUnfinalized = "upgrade_unfinalized",
        Removed = "removed",
        NoLayout = "no_layout",
        NoRole = "no_role",
        LeaderDemoted = "leader_demoted",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_alarm_is_documented() {
        let page = include_str!("../../docs/reference/health.md");
        for kind in AlarmKind::ALL {
            assert!(page.contains(&format!("`{}`", kind.name())), "{kind:?}");
        }
    }
}
