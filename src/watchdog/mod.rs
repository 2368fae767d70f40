//! Checks that the threads of the node make progress, and notifies the service manager.
//!
//! ```text
//! each thread: heartbeat timer ─▶ count ─▶ WatchdogCore ─ all counts advanced ─▶ WATCHDOG=1
//! ```
//!
//! The notifying thread relies only on heartbeats. A lane that hangs in a write, or a worker in an endless loop, sends
//! none, and the notifications stop.

mod core;
mod notify;

pub(crate) use notify::Notify;

use self::core::{Effect, WatchdogCore, WatchedThread};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep};
use troupe_actors::clock::monotonic_now;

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
pub(crate) struct Beats(Arc<Mutex<Registered>>);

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
    pub(crate) fn watch_this_thread(&self, name: &'static str) {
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

/// Notifies the manager when all threads are up, and then pings it at its interval while every thread makes progress.
/// Runs forever.
pub(crate) async fn run(beats: Beats, notify: Arc<Notify>) {
    let mut startup_checks = interval(STARTUP_CHECK_INTERVAL);
    while !beats.are_all_up() {
        startup_checks.tick().await;
    }
    notify.ready();
    let Some(watchdog) = notify.watchdog else { return };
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
                Effect::Ping => notify.ping(),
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
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    use std::sync::mpsc;

    /// The next message that is not a ping.
    fn next_but_pings(manager: &UnixDatagram) -> String {
        loop {
            let message = receive(manager).expect("nothing comes");
            if message != "WATCHDOG=1" {
                return message;
            }
        }
    }

    fn receive(manager: &UnixDatagram) -> Option<String> {
        let mut buffer = [0; 256];
        let length = manager.recv(&mut buffer).ok()?;
        Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
    }

    #[test]
    fn the_manager_receives_no_ping_while_one_thread_of_several_hangs() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("manager");
        let manager = UnixDatagram::bind(&path).unwrap();
        manager.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let beats = Beats::default();
        let notify = Notify::at(&path.into_os_string(), Some(Duration::from_secs(1))).unwrap();
        let notify = Arc::new(notify);
        let watching = std::thread::spawn({
            let (beats, notify) = (beats.clone(), Arc::clone(&notify));
            move || {
                actix::System::new().block_on(async move {
                    let (http, lane) = (Arbiter::new(), Arbiter::new());
                    let watched = beats.clone();
                    lane.spawn_fn(move || watched.watch_this_thread("lane"));
                    let telling = actix_rt::spawn(run(beats.clone(), notify));
                    let watched = beats.clone();
                    http.spawn_fn(move || watched.watch_this_thread(HTTP_WORKER));
                    let (release, released) = mpsc::channel::<()>();
                    let (stopped, has_stopped) = tokio::sync::oneshot::channel::<()>();
                    HANG.lock().unwrap().replace((lane.handle(), released, release, stopped));
                    has_stopped.await.ok();
                    telling.abort();
                    http.stop();
                    lane.stop();
                });
            }
        });
        assert!(next_but_pings(&manager).starts_with("READY=1"));
        assert_eq!(receive(&manager).as_deref(), Some("WATCHDOG=1"));
        let (lane, released, release, stopped) = HANG.lock().unwrap().take().unwrap();
        lane.spawn_fn(move || released.recv().unwrap_or_default());
        // Pings continue until the thread has been silent for too long. Then they stop for as long as it hangs.
        let quiet = Duration::from_secs(5);
        manager.set_read_timeout(Some(quiet)).unwrap();
        let until = monotonic_now() + Duration::from_secs(60);
        while receive(&manager).is_some() {
            assert!(monotonic_now() < until, "pings go on although a lane hangs");
        }
        assert_eq!(receive(&manager), None);
        release.send(()).unwrap();
        manager.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        assert_eq!(receive(&manager).as_deref(), Some("WATCHDOG=1"));
        notify.stopping();
        assert!(next_but_pings(&manager).starts_with("STOPPING=1"));
        stopped.send(()).unwrap();
        watching.join().unwrap();
    }

    type Hang =
        (actix::ArbiterHandle, mpsc::Receiver<()>, mpsc::Sender<()>, tokio::sync::oneshot::Sender<()>);

    /// Controls to block and release the lane's thread. The node's thread creates them, and the test's thread uses
    /// them.
    static HANG: Mutex<Option<Hang>> = Mutex::new(None);

    #[test]
    fn an_abstract_socket_is_supported() {
        let name = format!("troupe-test-{}", std::process::id());
        let address = <SocketAddr as SocketAddrExt>::from_abstract_name(&name);
        let manager = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
        Notify::at(&format!("@{name}").into(), None).unwrap().stopping();
        assert!(receive(&manager).unwrap().starts_with("STOPPING=1"));
    }
}
