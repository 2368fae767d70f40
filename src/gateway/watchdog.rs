//! Checks that the threads of the node make progress, and notifies the service manager (systemd).
//!
//! ```text
//! each thread: heartbeat timer ─▶ count ─▶ WatchdogCore ─ all counts advanced ─▶ WATCHDOG=1
//! ```
//!
//! Progress is detected only through heartbeats. A committer thread that hangs in a disk write, or
//! a worker in an endless loop, sends no heartbeats, so the watchdog notifications stop.

use sd_notify::NotifyState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep};
use troupe_base::blocking;
use troupe_base::clock::monotonic_now;
use troupe_base::lock;

/// How often to check, during startup, whether all threads have sent their first heartbeat.
const STARTUP_CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// The number of heartbeats that each thread sends per watchdog timeout of the service manager.
const BEATS_PER_TIMEOUT: u32 = 8;

/// A thread counts as stuck after sending no heartbeat for the service manager's watchdog timeout
/// divided by this value. The watchdog pings then stop, and the service manager acts one full
/// timeout later.
const STALL_DIVISOR: u32 = 2;

/// How many times the heartbeats are checked per watchdog timeout of the service manager.
const CHECKS_PER_TIMEOUT: u32 = 4;

/// The thread name of HTTP workers. The node reports readiness only after a thread with this name
/// has started.
pub(crate) const HTTP_WORKER: &str = "HTTP worker";

/// The heartbeat counters of all watched threads. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Beats(Arc<Mutex<Registered>>);

#[derive(Debug, Default)]
struct Registered {
    next: u64,
    parts: BTreeMap<WatchedThread, Arc<AtomicU64>>,
    /// The interval between heartbeats. Stays `None` if the service manager has no watchdog, in
    /// which case each thread sends only one heartbeat.
    pause: watch::Sender<Option<Duration>>,
}

/// A guard that removes a thread from the watched threads when the thread ends.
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
    /// Registers the current thread with the watchdog, and spawns a task on its event loop that
    /// sends heartbeats.
    ///
    /// On Linux, also renames the thread to `name` for `top -H` and profilers, because the actor
    /// runtime gives all its threads the same name.
    pub fn watch_this_thread(&self, name: &'static str) {
        crate::platform::name_this_thread(name);

        let count = Arc::new(AtomicU64::new(0));
        let (part, mut pause) = {
            let mut registered = self.lock();
            registered.next += 1;
            let part = WatchedThread {
                number: registered.next,
                name,
            };
            registered.parts.insert(part.clone(), Arc::clone(&count));
            (part, registered.pause.subscribe())
        };
        let registration = Registration {
            beats: self.clone(),
            part,
        };

        actix_rt::spawn(async move {
            let _registration = registration;
            loop {
                count.fetch_add(1, Ordering::Relaxed);
                let Ok(Some(pause)) = pause.wait_for(Option::is_some).await.map(|pause| *pause)
                else {
                    return;
                };
                sleep(pause).await;
            }
        });
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Registered> {
        lock(&self.0)
    }

    fn counts(&self) -> BTreeMap<WatchedThread, u64> {
        let parts = &self.lock().parts;
        parts
            .iter()
            .map(|(part, count)| (part.clone(), count.load(Ordering::Relaxed)))
            .collect()
    }

    /// Returns whether at least one HTTP worker is registered, and every registered thread has sent
    /// a heartbeat.
    fn are_all_up(&self) -> bool {
        let counts = self.counts();
        counts.keys().any(|part| part.name == HTTP_WORKER)
            && counts.values().all(|count| *count > 0)
    }
}

/// Reports readiness to the service manager, if there is one, once all threads have started. If the
/// service manager has a watchdog, then keeps pinging the watchdog as long as every thread makes
/// progress.
pub async fn run(beats: Beats) {
    // Sending blocks if the service manager does not read its socket, so use a blocking thread.
    let notify = async |states| _ = blocking::run_or_inline(move || send(states)).await;
    watch(
        beats,
        sd_notify::watchdog_enabled().filter(|timeout| !timeout.is_zero()),
        notify,
    )
    .await;
}

/// Pings the service manager's watchdog, if there is one, without checking any thread. Runs until
/// it is cancelled.
///
/// A process that has restarted itself needs this while it salvages its store, because the
/// manager's watchdog is still active.
pub async fn keep_alive() {
    let Some(watchdog) = sd_notify::watchdog_enabled().filter(|timeout| !timeout.is_zero()) else {
        return;
    };
    let states = &[
        NotifyState::Watchdog,
        NotifyState::Status("salvaging its damaged store"),
    ];
    loop {
        let _ = blocking::run_or_inline(move || send(states)).await;
        sleep(watchdog / CHECKS_PER_TIMEOUT).await;
    }
}

/// Notifies the service manager that the node is shutting down.
pub fn stopping() {
    send(&[
        NotifyState::Stopping,
        NotifyState::Status("finishing the requests in flight"),
    ]);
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
    beats
        .lock()
        .pause
        .send_replace(Some(watchdog / BEATS_PER_TIMEOUT));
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

/// A thread that must make progress. Threads are numbered in the order in which they started.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct WatchedThread {
    pub(super) number: u64,
    /// The thread's name in log messages.
    pub(super) name: &'static str,
}

/// An action that the watchdog requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    /// Notify the service manager that the node works. Emitted only while every thread makes
    /// progress.
    Ping,
    /// Log that a thread has made no progress for this many milliseconds. Emitted once per stall.
    ReportStuck(WatchedThread, u64),
    /// Log that the thread makes progress again.
    ReportRecovered(WatchedThread),
}

/// Decides whether every thread of the node makes progress.
#[derive(Debug)]
struct WatchdogCore {
    stall_timeout_ms: u64,
    /// For each thread, its last heartbeat count and the time in milliseconds at which the count
    /// last changed.
    seen: BTreeMap<WatchedThread, (u64, u64)>,
    stuck: BTreeSet<WatchedThread>,
}

impl WatchdogCore {
    /// Creates a watchdog that considers a thread stuck if it sends no heartbeat for longer than
    /// `stall_timeout_ms`.
    fn new(stall_timeout_ms: u64) -> WatchdogCore {
        WatchdogCore {
            stall_timeout_ms,
            seen: BTreeMap::new(),
            stuck: BTreeSet::new(),
        }
    }

    /// Compares each thread's heartbeat count with the previous count, and returns the actions to
    /// take: reports of newly stuck or recovered threads, and a ping if no thread is stuck.
    /// `counts` omits threads that have ended.
    fn step(&mut self, now_ms: u64, counts: &BTreeMap<WatchedThread, u64>) -> Vec<Effect> {
        self.seen.retain(|part, _| counts.contains_key(part));
        self.stuck.retain(|part| counts.contains_key(part));

        let mut effects = Vec::new();
        for (part, count) in counts {
            let (known, since_ms) = self.seen.entry(part.clone()).or_insert((*count, now_ms));
            if known != count {
                *known = *count;
                *since_ms = now_ms;
            }

            let still_ms = now_ms.saturating_sub(*since_ms);
            if still_ms <= self.stall_timeout_ms {
                if self.stuck.remove(part) {
                    effects.push(Effect::ReportRecovered(part.clone()));
                }
            } else if self.stuck.insert(part.clone()) {
                effects.push(Effect::ReportStuck(part.clone(), still_ms));
            }
        }

        // A thread that has ended can never recover, so keeping it in `stuck` would stop the pings
        // forever.
        debug_assert!(
            self.stuck.iter().all(|part| counts.contains_key(part)),
            "a thread that has ended is not stuck"
        );
        if self.stuck.is_empty() {
            effects.push(Effect::Ping);
        }
        effects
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
            let beats = Beats::default();
            let http = Arbiter::new();
            let committer = Arbiter::new();
            for (thread, name) in [(&committer, "committer"), (&http, HTTP_WORKER)] {
                let beats = beats.clone();
                thread.spawn_fn(move || beats.watch_this_thread(name));
            }
            let (sent, mut manager) = mpsc::unbounded_channel();
            let notify =
                async move |states: &[NotifyState<'_>]| _ = sent.send(states[0].to_string());
            actix_rt::spawn(watch(beats, Some(Duration::from_secs(1)), notify));
            assert_eq!(manager.recv().await.unwrap(), "READY=1");
            assert_eq!(manager.recv().await.unwrap(), "WATCHDOG=1");

            let (release, released) = std::sync::mpsc::channel::<()>();
            committer.spawn_fn(move || released.recv().unwrap_or_default());
            // Pings continue until the thread has been silent for too long. Then they stop for as
            // long as it hangs.
            while timeout(Duration::from_secs(5), manager.recv())
                .await
                .is_ok()
            {}
            release.send(()).unwrap();
            assert_eq!(manager.recv().await.unwrap(), "WATCHDOG=1");
            http.stop();
            committer.stop();
        };
        let ended =
            actix::System::new().block_on(async { timeout(Duration::from_secs(120), test).await });
        ended.expect("pings stop while the committer hangs, and resume after it");
    }

    const COMMITTER: WatchedThread = WatchedThread {
        number: 1,
        name: "committer",
    };
    const HTTP: WatchedThread = WatchedThread {
        number: 2,
        name: "HTTP worker",
    };

    fn counts(counts: &[(WatchedThread, u64)]) -> BTreeMap<WatchedThread, u64> {
        counts.iter().cloned().collect()
    }

    #[test]
    fn pings_are_sent_while_every_thread_beats_and_stop_while_a_committer_is_stuck() {
        let mut core = WatchdogCore::new(100);
        assert_eq!(
            core.step(0, &counts(&[(COMMITTER, 1), (HTTP, 1)])),
            [Effect::Ping]
        );
        assert_eq!(
            core.step(100, &counts(&[(COMMITTER, 1), (HTTP, 2)])),
            [Effect::Ping]
        );
        let stuck = core.step(101, &counts(&[(COMMITTER, 1), (HTTP, 3)]));
        assert_eq!(stuck, [Effect::ReportStuck(COMMITTER, 101)]);
        assert_eq!(
            core.step(500, &counts(&[(COMMITTER, 1), (HTTP, 4)])),
            [],
            "said once"
        );
        let back = core.step(600, &counts(&[(COMMITTER, 2), (HTTP, 5)]));
        assert_eq!(back, [Effect::ReportRecovered(COMMITTER), Effect::Ping]);
    }

    #[test]
    fn a_thread_without_any_heartbeat_is_stuck_after_the_same_time() {
        let mut core = WatchdogCore::new(100);
        assert_eq!(core.step(50, &counts(&[(HTTP, 0)])), [Effect::Ping]);
        assert_eq!(
            core.step(151, &counts(&[(HTTP, 0)])),
            [Effect::ReportStuck(HTTP, 101)]
        );
    }

    #[test]
    fn a_thread_that_has_ended_is_not_waited_for() {
        let mut core = WatchdogCore::new(100);
        core.step(0, &counts(&[(COMMITTER, 1), (HTTP, 1)]));
        assert_eq!(
            core.step(200, &counts(&[(HTTP, 2), (COMMITTER, 1)])),
            [Effect::ReportStuck(COMMITTER, 200)]
        );
        assert_eq!(core.step(300, &counts(&[(HTTP, 3)])), [Effect::Ping]);
    }
}
