use crate::wait::{poll, promised};
use std::fs;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// The memory of a process that no file backs, in KiB.
///
/// `RssAnon`, not `VmRSS`: LMDB reads through a memory map, whose pages count as `RssFile` as long
/// as the kernel has no better use for them. They are the page cache under another name and go away
/// under pressure; what the process itself allocates does not.
pub fn anonymous_kib(pid: u32) -> u64 {
    kib_while_running(pid).expect("the process runs")
}

fn kib_while_running(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"))?
        .trim()
        .trim_end_matches(" kB")
        .parse()
        .ok()
}

/// Waits for a [`promised`] minute until a process uses at most `kib_max`. Returns its memory at
/// that point.
pub fn steady_kib(pid: u32, kib_max: u64) -> u64 {
    let settled = || Some(anonymous_kib(pid)).filter(|kib| *kib <= kib_max);
    poll(
        promised(Duration::from_secs(60)),
        Duration::from_millis(100),
        settled,
    )
    .unwrap_or_else(|| anonymous_kib(pid))
}

/// Samples the memory of a process every two milliseconds while it runs, and keeps the peak.
#[derive(Debug)]
pub struct Watch {
    kib: Arc<AtomicU64>,
    is_over: Arc<AtomicBool>,
    watcher: Option<JoinHandle<()>>,
}

impl Watch {
    pub fn begin(pid: u32) -> Watch {
        let kib = Arc::new(AtomicU64::new(0));
        let is_over = Arc::new(AtomicBool::new(false));
        let watcher = std::thread::spawn({
            let kib = Arc::clone(&kib);
            let is_over = Arc::clone(&is_over);
            move || {
                while !is_over.load(Ordering::Relaxed)
                    && let Some(now) = kib_while_running(pid)
                {
                    kib.fetch_max(now, Ordering::Relaxed);
                    std::thread::sleep(Duration::from_millis(2));
                }
            }
        });
        Watch {
            kib,
            is_over,
            watcher: Some(watcher),
        }
    }

    /// The peak so far.
    pub fn peak_kib(&self) -> u64 {
        self.kib.load(Ordering::Relaxed)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        if let Some(watcher) = self.watcher.take() {
            // The watcher panics if the process ends. The test reports that failure itself.
            let _ = watcher.join();
        }
    }
}

/// A stream that watches the memory of the process at its other end: at each read, and in between.
#[derive(Debug)]
pub struct Peak<R> {
    inner: R,
    pid: u32,
    watch: Watch,
}

impl<R: Read> Peak<R> {
    pub fn new(inner: R, pid: u32) -> Peak<R> {
        Peak {
            inner,
            pid,
            watch: Watch::begin(pid),
        }
    }

    /// The peak so far.
    pub fn kib(&self) -> u64 {
        self.watch.peak_kib()
    }
}

impl<R: Read> Read for Peak<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.watch
            .kib
            .fetch_max(anonymous_kib(self.pid), Ordering::Relaxed);
        self.inner.read(buffer)
    }
}
