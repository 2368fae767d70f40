use std::collections::{BTreeMap, BTreeSet};

/// A thread that must make progress. Threads are numbered in the order in which they started.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct WatchedThread {
    pub(super) number: u64,
    /// For the log.
    pub(super) name: &'static str,
}

/// An action that the watchdog requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    /// Notify the service manager that the node works. Emitted only while every thread makes progress.
    Ping,
    /// Log that a thread has made no progress for this many milliseconds. Emitted once per stall.
    ReportStuck(WatchedThread, u64),
    /// Log that the thread makes progress again.
    ReportRecovered(WatchedThread),
}

/// Decides whether every thread of the node makes progress.
#[derive(Debug)]
pub(super) struct WatchdogCore {
    stall_timeout_ms: u64,
    /// Each thread's heartbeat count, and when it last changed.
    seen: BTreeMap<WatchedThread, (u64, u64)>,
    stuck: BTreeSet<WatchedThread>,
}

impl WatchdogCore {
    /// A thread without a heartbeat for longer than `stall_timeout_ms` is stuck.
    pub(super) fn new(stall_timeout_ms: u64) -> WatchdogCore {
        WatchdogCore { stall_timeout_ms, seen: BTreeMap::new(), stuck: BTreeSet::new() }
    }

    /// Checks the heartbeat count of each thread. `counts` omits threads that have ended.
    pub(super) fn step(&mut self, now_ms: u64, counts: &BTreeMap<WatchedThread, u64>) -> Vec<Effect> {
        self.seen.retain(|part, _| counts.contains_key(part));
        self.stuck.retain(|part| counts.contains_key(part));
        let mut effects = Vec::new();
        for (part, count) in counts {
            let (known, since_ms) = self.seen.entry(part.clone()).or_insert((*count, now_ms));
            if known != count {
                (*known, *since_ms) = (*count, now_ms);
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
        if self.stuck.is_empty() {
            effects.push(Effect::Ping);
        }
        effects
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LANE: WatchedThread = WatchedThread { number: 1, name: "lane" };
    const HTTP: WatchedThread = WatchedThread { number: 2, name: "HTTP worker" };

    fn counts(counts: &[(WatchedThread, u64)]) -> BTreeMap<WatchedThread, u64> {
        counts.iter().cloned().collect()
    }

    #[test]
    fn pings_are_sent_while_every_thread_beats_and_stop_while_a_lane_is_stuck() {
        let mut core = WatchdogCore::new(100);
        assert_eq!(core.step(0, &counts(&[(LANE, 1), (HTTP, 1)])), [Effect::Ping]);
        assert_eq!(core.step(100, &counts(&[(LANE, 1), (HTTP, 2)])), [Effect::Ping]);
        let stuck = core.step(101, &counts(&[(LANE, 1), (HTTP, 3)]));
        assert_eq!(stuck, [Effect::ReportStuck(LANE, 101)]);
        assert_eq!(core.step(500, &counts(&[(LANE, 1), (HTTP, 4)])), [], "said once");
        let back = core.step(600, &counts(&[(LANE, 2), (HTTP, 5)]));
        assert_eq!(back, [Effect::ReportRecovered(LANE), Effect::Ping]);
    }

    #[test]
    fn a_thread_without_any_heartbeat_is_stuck_after_the_same_time() {
        let mut core = WatchdogCore::new(100);
        assert_eq!(core.step(50, &counts(&[(HTTP, 0)])), [Effect::Ping]);
        assert_eq!(core.step(151, &counts(&[(HTTP, 0)])), [Effect::ReportStuck(HTTP, 101)]);
    }

    #[test]
    fn a_thread_that_has_ended_is_not_waited_for() {
        let mut core = WatchdogCore::new(100);
        core.step(0, &counts(&[(LANE, 1), (HTTP, 1)]));
        assert_eq!(core.step(200, &counts(&[(HTTP, 2), (LANE, 1)])), [Effect::ReportStuck(LANE, 200)]);
        assert_eq!(core.step(300, &counts(&[(HTTP, 3)])), [Effect::Ping]);
    }
}
