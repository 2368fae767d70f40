//! The backups of a cluster that is being upgraded. The old and the new binary write to the same
//! repository.

use super::labels::{self, WrittenValue};
use crate::cluster::TestCluster;
use jiff::Timestamp;
use serde_json::Value;
use std::cell::Cell;
use std::path::Path;
use troupe_harness::{BUCKET, Cli, Home};

/// The folder of the repositories.
pub(super) struct Backups(Home);

/// The newest backup in a repository at some time.
pub(super) struct Backup {
    repository: String,
    /// The backup's exact time, without which a cluster that was rolled back refuses to restore it.
    at: Timestamp,
}

impl Backups {
    pub(super) fn new() -> Backups {
        Backups(Home::new())
    }

    /// The line that has nodes ship a continuous backup.
    pub(super) fn configuration(&self) -> String {
        let repository = self.repository("continuous");
        format!("backup = {{ repository = '{repository}', interval = '1s' }}")
    }

    /// Waits for a continuous backup that holds all writes that have been acknowledged by now.
    pub(super) fn wait_for_next(
        &self,
        cluster: &mut TestCluster,
        binary: &Path,
    ) -> Result<Backup, String> {
        let repository = self.repository("continuous");
        let now = Timestamp::now();
        let at = Cell::new(now);
        cluster.wait_until("a backup has the latest writes", |cluster| {
            let [complete, time] =
                times_of_newest(cluster, binary, &repository, ["completeUntil", "time"])?;
            if complete < now {
                return Err(format!("the newest is complete until {complete}"));
            }
            at.set(time);
            Ok(())
        })?;
        Ok(Backup {
            repository,
            at: at.get(),
        })
    }

    /// Makes a single backup in a new repository, so that all items come from a scan.
    pub(super) fn create(&self, cluster: &TestCluster, binary: &Path) -> Result<Backup, String> {
        let repository = self.repository("single");
        let line = format!("backup create {repository} --bucket {BUCKET}");
        run(cluster, binary, &line)?;
        let [at] = times_of_newest(cluster, binary, &repository, ["time"])?;
        Ok(Backup { repository, at })
    }

    fn repository(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }
}

impl Backup {
    /// Has `binary` restore the clients' bucket under the name `into`.
    pub(super) fn restore(
        &self,
        cluster: &TestCluster,
        binary: &Path,
        into: &str,
    ) -> Result<(), String> {
        let Backup { repository, at } = self;
        let line =
            format!("backup restore {repository} --bucket {BUCKET} --into {into} --at {at} --yes");
        run(cluster, binary, &line).map(drop)
    }

    /// Restores it, and looks for each of the values in the new bucket.
    pub(super) fn check_restore(
        &self,
        cluster: &mut TestCluster,
        binary: &Path,
        into: &str,
        values: &[WrittenValue],
    ) -> Result<(), String> {
        self.restore(cluster, binary, into)?;
        let key = cluster.credentials.key_id.clone();
        // The clients' own decrees compete with this one.
        cluster.wait_until("the restored bucket may be read", |cluster| {
            cluster
                .command(0, &["bucket", "allow", into, "--read", "--key", &key])
                .map(drop)
        })?;
        labels::check_values(cluster, 0, into, values)
    }
}

/// Returns fields of the report of a dry run that restores the repository's newest backup.
fn times_of_newest<const N: usize>(
    cluster: &TestCluster,
    binary: &Path,
    repository: &str,
    fields: [&str; N],
) -> Result<[Timestamp; N], String> {
    let line = format!("-o json backup restore {repository} --bucket {BUCKET} --dry-run");
    let report: Value = serde_json::from_str(&run(cluster, binary, &line)?).expect("JSON");
    Ok(fields.map(|field| {
        let text = report[field].as_str().expect("a time");
        text.parse().expect("a time")
    }))
}

/// Runs a command of `binary` at the first node. Backups need the node's own version.
fn run(cluster: &TestCluster, binary: &Path, line: &str) -> Result<String, String> {
    let cli = Cli {
        binary: binary.to_owned(),
        ..cluster.cli(0)
    };
    let ran = cli.try_run(&line.split(' ').collect::<Vec<_>>());
    if ran.is_success() {
        Ok(ran.text())
    } else {
        Err(format!("{line}: {}", ran.err.trim()))
    }
}
