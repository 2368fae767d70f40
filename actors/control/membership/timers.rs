use super::identity::MemberId;
use foca::Timer;
use std::time::Duration;

/// A timer that is this late means that the process was paused: stopped, suspended, or starved of CPU.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// The timers that foca has set, the earliest last.
#[derive(Debug, Default)]
pub(super) struct Timers {
    waiting: Vec<(Duration, Timer<MemberId>)>,
}

impl Timers {
    /// Sets `timer` for `due`. Only one removal timer is kept per node, so a flapping node costs one timer.
    pub(super) fn insert(&mut self, due: Duration, timer: Timer<MemberId>) {
        if let Timer::RemoveDown(down) = &timer {
            self.waiting
                .retain(|(_, other)| !matches!(other, Timer::RemoveDown(other) if other.node == down.node));
        }
        let place = self.waiting.partition_point(|(other_due, _)| *other_due > due);
        self.waiting.insert(place, (due, timer));
    }

    /// Takes the timers that are due. After a pause, suspicion timers are extended by its length, because this node
    /// could not receive refutations.
    pub(super) fn due(&mut self, now: Duration) -> Vec<Timer<MemberId>> {
        if let Some(pause) = self.pause(now) {
            let (suspicions, others) = std::mem::take(&mut self.waiting)
                .into_iter()
                .partition(|(_, timer)| matches!(timer, Timer::ChangeSuspectToDown { .. }));
            self.waiting = others;
            for (due, timer) in suspicions {
                self.insert(due.saturating_add(pause), timer);
            }
        }
        let first_due = self.waiting.partition_point(|(due, _)| *due > now);
        self.waiting.split_off(first_due).into_iter().rev().map(|(_, timer)| timer).collect()
    }

    /// The length of the pause, if the next timer is so late that the process must have been paused.
    pub(super) fn pause(&self, now: Duration) -> Option<Duration> {
        self.next().map(|due| now.saturating_sub(due)).filter(|late| *late >= PAUSE_MIN)
    }

    /// When the next timer is due.
    pub(super) fn next(&self) -> Option<Duration> {
        self.waiting.last().map(|(due, _)| *due)
    }
}
