//! Status reports on the store: its size, its journal, and its disk reads.

use super::{WorkerId, of_worker, worker};
use troupe_admin::JobReport;
use troupe_admin::model::DiskReadsResp;
use troupe_base::machine;
use troupe_base::platform::process_file;
use troupe_config::Bytes;
use troupe_store::journalled::JournalStats;
use troupe_store::lmdb::StoreStats;
use troupe_store::readers::ReaderStats;

/// Reports the process's memory limit and the size of the store. If the store is unreadable (`tree`
/// is `None`), its statistics are omitted without an alarm, because reads of items already report
/// the error.
pub(super) fn size(tree: Option<StoreStats>) -> JobReport {
    let mut report = JobReport::default();
    let help = "The memory that the process may use, page cache included: its cgroup's limit, or the machine's.";
    report.statistic(
        "memory_limit_bytes",
        help,
        machine::memory_limit_bytes() as f64,
    );

    if let Some(StoreStats {
        items,
        partitions,
        used_bytes,
        map_bytes,
        ..
    }) = tree
    {
        report.statistic("items", "Items, tombstones included.", items as f64);
        report.statistic(
            "partitions",
            "Partitions that hold a value.",
            partitions as f64,
        );
        report.statistic(
            "store_used_bytes",
            "Bytes of the store that are in use.",
            used_bytes as f64,
        );
        report.statistic(
            "store_map_bytes",
            "The maximum size of the store: lmdb_map_size.",
            map_bytes as f64,
        );
    }
    report
}

pub(super) fn journal(journal: &JournalStats) -> JobReport {
    let mut worker = worker(
        WorkerId::Checkpoints,
        "Checkpoints",
        journal.is_checkpointing,
    );
    worker.progress = Some(format!(
        "{} of the journal's {} used",
        Bytes(journal.journal_bytes),
        Bytes(journal.journal_bytes_max)
    ));
    worker.queue_length = Some(journal.lag_groups);
    worker.freeform = vec![
        format!(
            "{} of memory hold rows that are not checkpointed yet",
            Bytes(journal.memtable_bytes)
        ),
        format!(
            "the last checkpoint took {:.3} s",
            journal.last_checkpoint.as_secs_f64()
        ),
        format!("the tree is {:.0} s behind", journal.lag.as_secs_f64()),
    ];

    let mut report = of_worker(worker);
    let mut count = |name, help, value: u64| report.statistic(name, help, value as f64);
    count(
        "journal_bytes",
        "Bytes of the journal that are not checkpointed yet.",
        journal.journal_bytes,
    );
    count(
        "journal_max_bytes",
        "The capacity of the journal.",
        journal.journal_bytes_max,
    );
    count(
        "memtable_bytes",
        "Memory of rows that are not checkpointed yet.",
        journal.memtable_bytes,
    );
    count(
        "checkpoint_lag_groups",
        "Groups that are not checkpointed yet.",
        journal.lag_groups,
    );

    let help = "How long the last checkpoint took.";
    report.statistic(
        "checkpoint_seconds",
        help,
        journal.last_checkpoint.as_secs_f64(),
    );
    let help = "Age of the oldest data that is not checkpointed yet.";
    report.statistic("checkpoint_lag_seconds", help, journal.lag.as_secs_f64());

    let commits = &journal.commits;
    let help = "Seconds that the committer spent on groups of writes, syncs included.";
    report.metric("commit_seconds_total", help, commits.took.as_secs_f64());
    report.metric(
        "commit_groups_total",
        "Groups of writes that became durable.",
        commits.groups as f64,
    );
    report.metric(
        "commit_rows_total",
        "Rows in the groups of writes that became durable.",
        commits.rows as f64,
    );
    report
}

pub(super) fn readers(pool: ReaderStats) -> JobReport {
    let mut report = JobReport::default();
    report.metric(
        "disk_waits_in_flight",
        "Reads that wait for the disk now.",
        pool.in_flight as f64,
    );
    let help = "Seconds that reads spent on the pool of readers, queues included.";
    report.metric("disk_wait_seconds_total", help, pool.waited.as_secs_f64());

    let DiskReadsResp {
        waits,
        major_faults,
        bytes,
    } = disk_reads(pool);
    let counters = [
        (
            "disk_waits_total",
            "Reads that waited for the disk on the pool of readers.",
            waits,
        ),
        (
            "major_page_faults_total",
            "Accesses to pages that were not in memory.",
            major_faults,
        ),
        (
            "disk_read_bytes_total",
            "Bytes that came from the disk, not from the page cache.",
            bytes,
        ),
    ];
    // Omit a count that is unknown instead of reporting zero.
    for (name, help, count) in counters {
        if let Some(count) = count {
            report.statistic(name, help, count as f64);
        }
    }
    report
}

/// Returns the counters of disk reads since the process started: reads on the reader pool, major
/// page faults and bytes read. This reads only files in `/proc`, so it never waits for a disk.
pub(crate) fn disk_reads(pool: ReaderStats) -> DiskReadsResp {
    DiskReadsResp {
        waits: Some(pool.reads),
        major_faults: process_file("stat").and_then(|stat| major_faults(&stat)),
        bytes: process_file("io").and_then(|io| read_bytes(&io)),
    }
}

/// Extracts the number of major page faults, which is the twelfth field of `/proc/self/stat`.
/// Fields are counted from the last `)`, because the second field is the process name in
/// parentheses and may contain any character.
fn major_faults(stat: &str) -> Option<u64> {
    stat.rsplit_once(')')?
        .1
        .split_whitespace()
        .nth(9)?
        .parse()
        .ok()
}

fn read_bytes(io: &str) -> Option<u64> {
    io.lines()
        .find_map(|line| line.strip_prefix("read_bytes: "))?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_from_the_disk_are_told_apart_from_those_that_the_cache_served() {
        assert_eq!(
            major_faults("7 (a) b) S 1 7 7 0 -1 4194560 900 80 31 4 12 5"),
            Some(31)
        );
        assert_eq!(
            read_bytes("rchar: 9000\nwchar: 1\nread_bytes: 4096\nwrite_bytes: 2\n"),
            Some(4096)
        );
    }
}
