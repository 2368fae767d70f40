//! Upgrades a cluster under load, downgrades it, upgrades again, finalises the upgrade, and then
//! reverts it from snapshots. No plain write may have an unknown outcome.
//!
//! `TROUPE_TEST_BINARY` is the old binary, and `TROUPE_TORTURE_NEW_BINARY` the new binary. In the
//! mode `rehearsal`, the new binary is the current source with `next_version.patch`, which adds a
//! field to each value: see [`labels`].

mod backups;
mod labels;

use crate::caller::Violations;
use crate::clients::{Books, Clients};
use crate::cluster::{Plan, TestCluster};
use crate::driver::{self, Options, Pace};
use crate::resources::Resources;
use crate::service::Service;
use crate::standing::StandingCondition;
use crate::{checker, set};
use backups::{Backup, Backups};
use labels::{LabelWriter, WrittenValue};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use troupe_harness::{BUCKET, binary};

/// The node without a role.
const SPARE: usize = 3;

const FINALIZE: &[&str] = &["upgrade", "finalize", "--yes"];

/// How long the clients work with each mix of programs.
const WORK: Duration = Duration::from_secs(1);

/// What the cluster is upgraded to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NewBinary {
    /// A later release, with or without a new format version.
    Release,
    /// The program of `next_version.patch`.
    Rehearsal,
}

struct Upgrade {
    /// Declared first, so that the writer is dropped before the cluster.
    writer: LabelWriter,
    cluster: TestCluster,
    old: PathBuf,
    new: PathBuf,
    kind: NewBinary,
    backups: Backups,
    /// What the writer had written when the first node took its snapshot.
    in_snapshots: Vec<WrittenValue>,
}

pub(crate) fn run(kind: NewBinary) {
    let new = set("NEW_BINARY")
        .expect("TROUPE_TORTURE_NEW_BINARY names the program to upgrade to")
        .into();
    let Options {
        seed, extra, pace, ..
    } = Options::given(0, Pace::fast());
    let service = Arc::new(Service::new());
    let violations = Violations::default();
    let backups = Backups::new();
    let plan = Plan {
        nodes: SPARE,
        seed,
        has_small_disks: false,
        has_volatile_disks: false,
        fakes_clocks: false,
        extra: format!("{extra}\n{}", backups.configuration()),
        standing: StandingCondition::None,
    };
    let mut cluster = TestCluster::start(&plan, Arc::clone(&service), &violations);
    cluster.allows_unknown = false;
    service.expect(false, Instant::now());
    cluster.look();
    let quiescent = Resources::of(&cluster);
    let mut upgrade = Upgrade {
        writer: LabelWriter::start(&cluster, seed, pace.client_rest),
        cluster,
        old: binary(),
        new,
        kind,
        backups,
        in_snapshots: Vec::new(),
    };
    let clients = Clients::start(
        &upgrade.cluster,
        &service,
        &violations,
        seed,
        pace.client_rest,
    );
    service.take_lately(Instant::now());
    let played = upgrade.under_load();
    upgrade.writer.stop();
    let books = clients.finish();
    service.expect(false, Instant::now());
    println!(
        "{:?}, longest time without service {:?}",
        books.count,
        service.take_lately(Instant::now())
    );

    let played = played.and_then(|is_raised| Ok((is_raised, upgrade.back_up()?)));

    // The checker needs an idle cluster, and a cluster that is rolled back needs a new backup
    // repository. So nodes start without backups from here on.
    upgrade.cluster.extra = extra;
    violations.check(
        "the upgrade",
        played.and_then(|(is_raised, backups)| {
            upgrade.check(is_raised, books, &quiescent)?;
            upgrade.check_way_back(is_raised, &backups)
        }),
    );
    if !violations.all().is_empty() {
        driver::keep_logs(&upgrade.cluster);
    }
    assert_eq!(violations.all(), Vec::<String>::new());
}

impl Upgrade {
    /// Returns whether the new program has a newer format version.
    fn under_load(&mut self) -> Result<bool, String> {
        let old = self.old.clone();
        let new = self.new.clone();
        (0..SPARE).try_for_each(|at| self.install(at, &new))?;
        let written = self.writer.written();
        let backup = self.backups.wait_for_next(&mut self.cluster, &new)?;

        // The new program makes this store, and the old one must be able to take it over.
        self.cluster.stop(&[SPARE]);
        fs::remove_dir_all(self.cluster.meta(SPARE).join("store")).expect("it has a store");
        fs::remove_file(self.cluster.meta(SPARE).join("has-store")).expect("it has a store");
        self.install(SPARE, &new)?;
        (0..=SPARE).try_for_each(|at| self.install(at, &old))?;
        // It must also restore the backups that the new program has written.
        backup.check_restore(&mut self.cluster, &old, "gone-back", &written)?;

        (0..2).try_for_each(|at| self.install(at, &new))?;
        if self.status(0)?["state"] == "finalized" {
            if self.kind == NewBinary::Rehearsal {
                return Err("the patch has added no format version".to_owned());
            }
            self.cluster
                .say("both programs have the same format version");
            return (2..=SPARE)
                .try_for_each(|at| self.install(at, &new))
                .map(|()| false);
        }
        let last = self.cluster.members[2].id.clone();
        refused(
            self.cluster.command(0, FINALIZE),
            &format!("{last} is too old"),
        )?;
        self.cluster.stop(&[2]);
        self.wait_for_alarm(0, &format!("layout replace {last}"))?;
        refused(
            self.cluster.command(0, FINALIZE),
            &format!("{last} is down"),
        )?;
        self.install(2, &new)?;
        self.finalize().map(|()| true)
    }

    /// Finalises while the node without a role still runs the old program.
    fn finalize(&mut self) -> Result<(), String> {
        let new = self.new.clone();
        self.wait_for_alarm(0, "is not finalised")?;
        self.in_snapshots = self.writer.written();
        for at in 0..SPARE {
            self.cluster.command(at, &["meta", "snapshot"])?;
        }
        refused(
            self.cluster.command(0, &FINALIZE[..2]),
            "has no role and is too old",
        )?;
        let target = self.status(0)?["targetFormatVersion"].clone();
        self.writer.allow_labels();
        // The clients' own decrees compete with these, so a slow machine may need another attempt.
        self.cluster.wait_until("the upgrade ends", |cluster| {
            cluster
                .command(0, FINALIZE)
                .map(|shown| cluster.say(&shown))
        })?;
        self.wait_for_alarm(
            SPARE,
            &format!("the cluster uses {target}, so this node is too old"),
        )?;
        self.wait_for_alarm(
            0,
            &format!("the cluster uses {target}, so the peer is too old"),
        )?;
        self.install(SPARE, &new)?;

        // A snapshot from before takes the cluster's version.
        self.wait_for_labels()?;
        self.restore_snapshot(1);
        self.install(1, &new)?;
        self.wait_for_labels()?;
        self.cluster
            .wait_until("all nodes use the new version", |cluster| {
                (0..=SPARE).try_for_each(|at| {
                    says(
                        &cluster.command(at, &["upgrade", "status"])?,
                        &format!("uses format version {target}."),
                    )
                })
            })
    }

    /// In a rehearsal, waits until one more label has been written in each way.
    fn wait_for_labels(&mut self) -> Result<(), String> {
        if self.kind != NewBinary::Rehearsal {
            return Ok(());
        }
        let before = self.writer.written().len();
        self.cluster.wait_until("labels are written", |_| {
            labels::check_all_ways(&self.writer.written()[before..])
        })
    }

    /// Stops a node, and gives it the store that it had before the upgrade was finalised.
    fn restore_snapshot(&mut self, at: usize) {
        self.cluster.stop(&[at]);
        let meta = self.cluster.meta(at);
        let snapshot = fs::read_dir(meta.join("snapshots"))
            .expect("a folder")
            .flatten()
            .next()
            .expect("a snapshot");
        fs::remove_dir_all(meta.join("store")).expect("it has a store");
        let copied = Command::new("cp")
            .arg("-a")
            .args([snapshot.path().join("store"), meta])
            .status();
        assert!(copied.is_ok_and(|status| status.success()));
    }

    /// Restores a continuous backup and a single one with the new program, and returns both.
    fn back_up(&mut self) -> Result<[Backup; 2], String> {
        let new = self.new.clone();
        let written = self.writer.written();
        let shipped = self.backups.wait_for_next(&mut self.cluster, &new)?;
        shipped.check_restore(&mut self.cluster, &new, "shipped", &written)?;
        let scanned = self.backups.create(&self.cluster, &new)?;
        scanned.check_restore(&mut self.cluster, &new, "scanned", &written)?;
        Ok([shipped, scanned])
    }

    /// Kills all nodes, so that the checker reads what their journals held.
    fn check(
        &mut self,
        is_raised: bool,
        books: Books,
        quiescent: &Resources,
    ) -> Result<(), String> {
        (0..=SPARE).for_each(|at| self.cluster.kill(at));
        for at in (0..=SPARE).filter(|_| is_raised) {
            self.check_no_way_back(at)?;
        }
        (0..=SPARE).try_for_each(|at| self.cluster.start_node(at))?;
        checker::check(&mut self.cluster, books, quiescent);

        // The checker has left a layout by which each node reads only its own replica.
        let written = self.writer.written();
        (0..SPARE).try_for_each(|at| labels::check_values(&mut self.cluster, at, BUCKET, &written))
    }

    /// Undoes the upgrade. `backups` were made after it was finalised.
    fn check_way_back(&mut self, is_raised: bool, backups: &[Backup]) -> Result<(), String> {
        if is_raised {
            self.undo()?;
        }
        if self.kind != NewBinary::Rehearsal {
            return Ok(());
        }

        // The old program must neither drop the labels of a backup, nor take them for damage.
        for backup in backups {
            let restored = backup.restore(&self.cluster, &self.old, "refused");
            refused(restored, "has another format")?;
        }

        // The new one must not bring them into a cluster in which the old one still runs.
        let new = self.new.clone();
        self.install(0, &new)?;
        backups.iter().try_for_each(|backup| {
            let restored = backup.restore(&self.cluster, &new, "refused");
            refused(restored, "troupe upgrade finalize")
        })
    }

    /// The guide's way back from a finalised upgrade.
    fn undo(&mut self) -> Result<(), String> {
        self.cluster.say("all nodes go back to their snapshots");
        self.cluster.stop(&[0, 1, 2, SPARE]);
        for at in 0..SPARE {
            self.restore_snapshot(at);
            self.cluster.members[at].binary.clone_from(&self.old);
        }
        (0..SPARE).try_for_each(|at| self.cluster.start_node(at))?;
        for at in 0..SPARE {
            self.cluster.wait_until("the loss is reported", |cluster| {
                cluster
                    .command(at, &["repair", "accept-data-loss", "--yes"])
                    .map(drop)
            })?;
        }

        self.cluster.wait_until_whole()?;
        labels::check_values(&mut self.cluster, 0, BUCKET, &self.in_snapshots)
    }

    fn check_no_way_back(&mut self, at: usize) -> Result<(), String> {
        let store = self.cluster.meta(at).join("store/db");
        let files = || {
            ["data.mdb", "data.sums", "journal"]
                .map(|name| fs::read(store.join(name)).expect("a file of the store"))
        };
        let before = files();
        self.cluster.members[at].binary.clone_from(&self.old);
        refused(self.cluster.start_node(at), "cannot go back")?;
        self.cluster.members[at].binary.clone_from(&self.new);
        if files() == before {
            Ok(())
        } else {
            Err(format!("the old program changed the store of node {at}"))
        }
    }

    /// The steps of the guide on one machine.
    fn install(&mut self, at: usize, binary: &Path) -> Result<(), String> {
        self.cluster
            .say(&format!("node {at} gets {}", binary.display()));
        self.cluster.stop(&[at]);
        self.cluster.members[at].binary = binary.to_owned();
        self.cluster.start_node(at)?;
        match at {
            SPARE => self.wait_for_alarm(at, "this node has no role")?,
            _ => self.cluster.wait_until("all replicas are up", |cluster| {
                cluster
                    .command(at, &["healthcheck", "--wait", "10s"])
                    .map(drop)
            })?,
        }
        std::thread::sleep(WORK);
        Ok(())
    }

    fn status(&self, at: usize) -> Result<Value, String> {
        Ok(serde_json::from_str(
            &self
                .cluster
                .command(at, &["-o", "json", "upgrade", "status"])?,
        )
        .expect("JSON"))
    }

    fn wait_for_alarm(&mut self, at: usize, text: &str) -> Result<(), String> {
        self.cluster.wait_until("a finding appears", |cluster| {
            says(&cluster.command(at, &["-o", "json", "status"])?, text)
        })
    }
}

fn says(output: &str, text: &str) -> Result<(), String> {
    if output.contains(text) {
        Ok(())
    } else {
        Err(format!("`{text}` is not in: {output}"))
    }
}

fn refused<T>(result: Result<T, String>, reason: &str) -> Result<(), String> {
    says(
        &result
            .err()
            .ok_or_else(|| format!("it succeeded instead of saying `{reason}`"))?,
        reason,
    )
}
