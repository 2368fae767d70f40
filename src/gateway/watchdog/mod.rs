//! Checks that the threads of the node make progress, and notifies the service manager.
//!
//! ```text
//! each thread: heartbeat timer ─▶ count ─▶ WatchdogCore ─ all counts advanced ─▶ WATCHDOG=1
//! ```
//!
//! The notifying thread relies only on heartbeats. A lane that hangs in a write, or a worker in an endless loop, sends
//! none, and the notifications stop.

mod core;

use self::core::{Effect, WatchdogCore, WatchedThread};
use sd_notify::NotifyState;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep};
use troupe_base::blocking;
use troupe_base::clock::monotonic_now;

/// How often the start of the threads is checked.
const STARTUP_CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// Heartbeats of a thread per timeout of the manager.
const BEATS_PER_TIMEOUT: u32 = 8;

/// A thread may be silent for the manager's timeout divided by this. The manager then receives nothing for the other
/// half before it acts.
const STALL_DIVISOR: u32 = 2;

/// Checks per timeout of the manager.
const CHECKS_PER_TIMEOUT: u32 = 4;

/// The name of the threads that must run before the node is ready.
pub(crate) const HTTP_WORKER: &str = "HTTP worker";

/// The heartbeat counters of all watched threads. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Beats(Arc<Mutex<Registered>>);

#[derive(Debug, Default)]
struct Registered {
    next: u64,
    parts: BTreeMap<WatchedThread, Arc<AtomicU64>>,
    /// The time between two heartbeats. Without a watchdog it stays `None`, and each thread sends only its first one.
    pause: watch::Sender<Option<Duration>>,
}

/// Unregisters its thread when the thread ends.
struct Registration {
    beats: Beats,
    part: WatchedThread,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.beats.lock().parts.remove(&self.part);
    }
}

impl Beats {
    /// Makes the current thread's event loop send heartbeats until it ends. On Linux, `top -H` and profilers then show
    /// the thread under `name`; the actor runtime gives all of them the same one.
    pub fn watch_this_thread(&self, name: &'static str) {
        let _ = std::fs::write("/proc/thread-self/comm", name);
        let count = Arc::new(AtomicU64::new(0));
        let (part, mut pause) = {
            let mut registered = self.lock();
            registered.next += 1;
            let part = WatchedThread { number: registered.next, name };
            registered.parts.insert(part.clone(), Arc::clone(&count));
            (part, registered.pause.subscribe())
        };
        let registration = Registration { beats: self.clone(), part };
        actix_rt::spawn(async move {
            let _registration = registration;
            loop {
                count.fetch_add(1, Ordering::Relaxed);
                let Ok(Some(pause)) = pause.wait_for(Option::is_some).await.map(|pause| *pause) else {
                    return;
                };
                sleep(pause).await;
            }
        });
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Registered> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn counts(&self) -> BTreeMap<WatchedThread, u64> {
        let parts = &self.lock().parts;
        parts.iter().map(|(part, count)| (part.clone(), count.load(Ordering::Relaxed))).collect()
    }

    /// Whether the HTTP workers and all other threads have sent a heartbeat.
    fn are_all_up(&self) -> bool {
        let counts = self.counts();
        counts.keys().any(|part| part.name == HTTP_WORKER) && counts.values().all(|count| *count > 0)
    }
}

/// Notifies the service manager, if there is one, when all threads are up. If it has a watchdog, pings it from then on
/// while every thread makes progress.
pub async fn run(beats: Beats) {
    // A manager that does not read its socket blocks the sender.
    let notify = async |states| _ = blocking::run_or_inline(move || send(states)).await;
    watch(beats, sd_notify::watchdog_enabled().filter(|timeout| !timeout.is_zero()), notify).await;
}

/// Notifies the service manager that the node is shutting down.
pub fn stopping() {
    send(&[NotifyState::Stopping, NotifyState::Status("finishing what is in progress")]);
}

fn send(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        log::warn!("cannot send {states:?} to the service manager: {error}");
    }
}

async fn watch(
    beats: Beats,
    watchdog: Option<Duration>,
    notify: impl AsyncFn(&'static [NotifyState<'static>]),
) {
    let mut startup_checks = interval(STARTUP_CHECK_INTERVAL);
    while !beats.are_all_up() {
        startup_checks.tick().await;
    }
    notify(&[NotifyState::Ready, NotifyState::Status("serving")]).await;
    let Some(watchdog) = watchdog else { return };
    beats.lock().pause.send_replace(Some(watchdog / BEATS_PER_TIMEOUT));
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let mut core = WatchdogCore::new(millis(watchdog / STALL_DIVISOR));
    let started = monotonic_now();
    let mut checks = interval(watchdog / CHECKS_PER_TIMEOUT);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        checks.tick().await;
        for effect in core.step(millis(started.elapsed()), &beats.counts()) {
            match effect {
                Effect::Ping => notify(&[NotifyState::Watchdog]).await,
                Effect::ReportStuck(WatchedThread { number, name }, ms) => log::error!(
                    "{name} (thread {number}) has made no progress for {ms} ms: watchdog notifications are suspended"
                ),
                Effect::ReportRecovered(WatchedThread { number, name }) => {
                    log::warn!("{name} (thread {number}) makes progress again");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix::Arbiter;
    use tokio::sync::mpsc;
    use tokio::time::timeout;

    #[test]
    fn the_manager_receives_no_ping_while_one_thread_of_several_hangs() {
        let test = async {
            let (beats, http, lane) = (Beats::default(), Arbiter::new(), Arbiter::new());
            for (thread, name) in [(&lane, "lane"), (&http, HTTP_WORKER)] {
                let beats = beats.clone();
                thread.spawn_fn(move || beats.watch_this_thread(name));
            }
            let (sent, mut manager) = mpsc::unbounded_channel();
            let notify = async move |states: &[NotifyState<'_>]| _ = sent.send(states[0].to_string());
            actix_rt::spawn(watch(beats, Some(Duration::from_secs(1)), notify));
            assert_eq!(manager.recv().await.unwrap(), "READY=1");
            assert_eq!(manager.recv().await.unwrap(), "WATCHDOG=1");

            let (release, released) = std::sync::mpsc::channel::<()>();
            lane.spawn_fn(move || released.recv().unwrap_or_default());
            // Pings continue until the thread has been silent for too long. Then they stop for as long as it hangs.
            while timeout(Duration::from_secs(5), manager.recv()).await.is_ok() {}
            release.send(()).unwrap();
            assert_eq!(manager.recv().await.unwrap(), "WATCHDOG=1");
            http.stop();
            lane.stop();
        };
        let ended = actix::System::new().block_on(async { timeout(Duration::from_secs(120), test).await });
        ended.expect("pings stop while the lane hangs, and resume after it");
    }
}
