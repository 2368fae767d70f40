//! The processes of a server that is measured, and what Linux knows about their processor time and memory.

use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

/// The longest wait for a server to start or to finish a task.
const PATIENCE: Duration = Duration::from_secs(120);
/// Longer than the pause between two steps of a checkpoint.
const QUIET_WINDOW: Duration = Duration::from_millis(120);
/// A server is quiet if it uses less than this share of a core.
const QUIET_SHARE_MAX: f64 = 0.15;

/// One process or a cluster.
pub(crate) struct Server {
    /// Where the load goes.
    pub(crate) address: SocketAddr,
    /// Empty if the benchmark did not start the server.
    pub(crate) processes: Vec<Process>,
}

impl Server {
    /// Runs `during`, and returns the processor time that the server used meanwhile.
    pub(crate) fn time<T>(&self, during: impl FnOnce() -> T) -> (T, ProcessorTime) {
        let before = self.clocks();
        let result = during();
        (result, self.time_since(&before))
    }

    /// Reads the clock of every thread.
    pub(crate) fn clocks(&self) -> Clocks {
        let threads = self.processes.iter().flat_map(|process| {
            fs::read_dir(format!("/proc/{}/task", process.0.id())).expect("Linux lists the threads")
        });
        // A thread may end while it is read.
        let clocks = threads.flatten().filter_map(|thread| {
            let read = |file: &str| fs::read_to_string(thread.path().join(file)).ok();
            let nanoseconds: f64 = read("schedstat")?.split(' ').next()?.parse().ok()?;
            // A bar would end the cell of a table.
            let name = read("comm")?.trim_end_matches(|c: char| !c.is_alphabetic()).replace('|', " ");
            Some(((name, thread.file_name()), nanoseconds / 1e9))
        });
        Clocks(clocks.collect())
    }

    /// The processor time since `before`, without that of threads that have ended.
    pub(crate) fn time_since(&self, before: &Clocks) -> ProcessorTime {
        let mut time = ProcessorTime::default();
        for (thread, seconds) in self.clocks().0 {
            let used = seconds - before.0.get(&thread).unwrap_or(&0.0);
            *time.0.entry(thread.0).or_default() += used;
        }
        time
    }

    /// Waits until the server has finished the work that a load left behind, for about `seconds_max` at most.
    pub(crate) fn await_quiet(&self, seconds_max: f64) {
        for _ in 0..(seconds_max / QUIET_WINDOW.as_secs_f64()) as usize {
            let ((), time) = self.time(|| std::thread::sleep(QUIET_WINDOW));
            if time.seconds() < QUIET_SHARE_MAX * QUIET_WINDOW.as_secs_f64() {
                return;
            }
        }
    }

    /// The mean `RssAnon` of the processes. It excludes mapped files, which belong to the kernel's page cache.
    pub(crate) fn anonymous_bytes(&self) -> f64 {
        let kib = |process: &Process| -> f64 {
            let status = fs::read_to_string(format!("/proc/{}/status", process.0.id())).expect("Linux");
            let line = status.lines().find(|line| line.starts_with("RssAnon:")).expect("RssAnon");
            line.split_whitespace().nth(1).and_then(|text| text.parse().ok()).expect("KiB")
        };
        self.processes.iter().map(kib).sum::<f64>() * 1024.0 / self.processes.len() as f64
    }
}

/// A child process that is killed when it is dropped, also by a panic.
pub(crate) struct Process(pub(crate) Child);

impl Process {
    pub(crate) fn start(command: &mut Command) -> Process {
        Process(command.spawn().unwrap_or_else(|error| panic!("{command:?} does not start: {error}")))
    }

    /// Asks the process to stop, and waits until it has.
    pub(crate) fn terminate(mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).expect("the process is running");
        let status = self.0.wait().expect("the process ends");
        assert!(status.success(), "the process did not stop cleanly: {status}");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // An error means that the process has ended already.
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

/// The seconds that each thread has run, by its name and id.
pub(crate) struct Clocks(BTreeMap<(String, std::ffi::OsString), f64>);

/// Seconds of processor time, by the name of the threads without their numbers.
#[derive(Default)]
pub(crate) struct ProcessorTime(BTreeMap<String, f64>);

impl ProcessorTime {
    pub(crate) fn seconds(&self) -> f64 {
        self.0.values().sum()
    }

    pub(crate) fn add(&mut self, other: &ProcessorTime) {
        for (name, seconds) in &other.0 {
            *self.0.entry(name.clone()).or_default() += seconds;
        }
    }

    /// The shares of at least one percent, the largest first: `shards 40 %, lane 23 %`.
    pub(crate) fn shares(&self) -> String {
        let mut shares: Vec<_> =
            self.0.iter().map(|(name, seconds)| (name, 100.0 * seconds / self.seconds())).collect();
        shares.retain(|(_, percent)| *percent >= 1.0);
        shares.sort_by(|a, b| b.1.total_cmp(&a.1));
        shares.iter().map(|(name, percent)| format!("{name} {percent:.0} %")).collect::<Vec<_>>().join(", ")
    }
}

/// Repeats `attempt` until it succeeds. Panics with its last error after [`PATIENCE`].
pub(crate) fn until<T>(what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match attempt() {
            Ok(result) => return result,
            Err(error) => assert!(Instant::now() < deadline, "not yet: {what}: {error}"),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// A loopback address with a port that is free at the moment.
pub(crate) fn free_address() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.local_addr().expect("it is bound")
}
