//! The processes of a measured server, and their CPU time and memory as Linux reports them.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;
use troupe_harness::Process;
use troupe_harness::memory::anonymous_kib;

/// The longest wait for a server to start or to finish a task.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(120);
/// Longer than the pause between two steps of a checkpoint.
const QUIET_WINDOW: Duration = Duration::from_millis(120);
/// A server is quiet if it uses less than this share of a core.
const QUIET_SHARE_MAX: f64 = 0.15;

/// One process or a cluster.
pub(crate) struct Server {
    /// Where the load goes.
    pub(crate) address: SocketAddr,
    /// Empty if the benchmark did not start the server.
    pub(crate) pids: Vec<u32>,
    _processes: Vec<Process>,
}

impl Server {
    /// The processes end when the server is dropped.
    pub(crate) fn of(address: SocketAddr, processes: Vec<Process>) -> Server {
        Server {
            address,
            pids: processes.iter().map(Process::id).collect(),
            _processes: processes,
        }
    }

    /// Runs `during`, and returns its result and the CPU time that the server used meanwhile.
    pub(crate) fn time<T>(&self, during: impl FnOnce() -> T) -> (T, CpuTime) {
        let before = self.clocks();
        let result = during();
        (result, self.time_since(&before))
    }

    /// Reads the clock of every thread.
    pub(crate) fn clocks(&self) -> Clocks {
        let threads = self.pids.iter().flat_map(|pid| {
            fs::read_dir(format!("/proc/{pid}/task")).expect("Linux lists the threads")
        });
        // A thread may end while it is read.
        let clocks = threads.flatten().filter_map(|thread| {
            let read = |file: &str| fs::read_to_string(thread.path().join(file)).ok();
            let nanoseconds: f64 = read("schedstat")?.split(' ').next()?.parse().ok()?;
            // A bar would end the cell of a table.
            let name = read("comm")?
                .trim_end_matches(|c: char| !c.is_alphabetic())
                .replace('|', " ");
            Some(((name, thread.file_name()), nanoseconds / 1e9))
        });
        Clocks(clocks.collect())
    }

    /// Returns the CPU time used since `before`, excluding threads that have exited.
    pub(crate) fn time_since(&self, before: &Clocks) -> CpuTime {
        let mut time = CpuTime::default();
        for (thread, seconds) in self.clocks().0 {
            let used = seconds - before.0.get(&thread).unwrap_or(&0.0);
            *time.0.entry(thread.0).or_default() += used;
        }
        time
    }

    /// Waits until the server has finished the work that a load left behind, for about
    /// `seconds_max` at most.
    pub(crate) fn await_quiet(&self, seconds_max: f64) {
        for _ in 0..(seconds_max / QUIET_WINDOW.as_secs_f64()) as usize {
            let ((), time) = self.time(|| std::thread::sleep(QUIET_WINDOW));
            if time.seconds() < QUIET_SHARE_MAX * QUIET_WINDOW.as_secs_f64() {
                return;
            }
        }
    }

    /// The bytes that the processes have read from disks since their start.
    pub(crate) fn read_bytes(&self) -> f64 {
        self.pids
            .iter()
            .map(|pid| proc_number(&format!("/proc/{pid}/io"), "read_bytes:"))
            .sum()
    }

    /// The mean `RssAnon` of the processes. It excludes mapped files, which belong to the kernel's
    /// page cache.
    pub(crate) fn anonymous_bytes(&self) -> f64 {
        self.pids.iter().map(|pid| anonymous_kib(*pid)).sum::<u64>() as f64 * 1024.0
            / self.pids.len() as f64
    }
}

/// The number behind `label` in a file of `/proc`, or NaN if there is none.
pub(crate) fn proc_number(file: &str, label: &str) -> f64 {
    let text = fs::read_to_string(file).unwrap_or_default();
    let number = text.lines().find_map(|line| {
        line.strip_prefix(label)?
            .split_whitespace()
            .next()?
            .parse()
            .ok()
    });
    number.unwrap_or(f64::NAN)
}

/// The seconds that each thread has run, by its name and id.
pub(crate) struct Clocks(BTreeMap<(String, std::ffi::OsString), f64>);

/// Seconds of CPU time, by thread name without the thread's number.
#[derive(Default)]
pub(crate) struct CpuTime(BTreeMap<String, f64>);

impl CpuTime {
    pub(crate) fn seconds(&self) -> f64 {
        self.0.values().sum()
    }

    pub(crate) fn add(&mut self, other: &CpuTime) {
        for (name, seconds) in &other.0 {
            *self.0.entry(name.clone()).or_default() += seconds;
        }
    }

    /// The shares of at least one percent, the largest first: `shards 40 %, committer 23 %`.
    pub(crate) fn shares(&self) -> String {
        let mut shares: Vec<_> = self
            .0
            .iter()
            .map(|(name, seconds)| (name, 100.0 * seconds / self.seconds()))
            .collect();
        shares.retain(|(_, percent)| *percent >= 1.0);
        shares.sort_by(|a, b| b.1.total_cmp(&a.1));
        shares
            .iter()
            .map(|(name, percent)| format!("{name} {percent:.0} %"))
            .collect::<Vec<_>>()
            .join(", ")
    }
}
