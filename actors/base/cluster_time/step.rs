//! Remembers the last forward step of the cluster time, so that the step does not shorten leases.

use super::bounds::ClusterTime;
use crate::clock::WallMs;
use crate::limits::{CLOCK_JUMP_MS_MIN, CLOCK_UNTRUSTED_MS};

/// A recent forward step of the cluster time. The default means that there was no step.
///
/// Suppose that a lease of 30 s begins at 12:00:00, and a second later the clock is set to
/// 12:01:01. The lease has then expired by the clock, but its holder counts on another 29 s.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClockStep {
    /// How far the cluster time is ahead of where it would be without the step, in milliseconds.
    pub gain_ms: u64,
    /// The milliseconds that have elapsed since the step was noticed.
    pub age_ms: u64,
}

impl ClockStep {
    /// Returns whether a lease of `length_ms` that ends at `end` may still be running, although the
    /// cluster time `now` has reached `end`.
    ///
    /// Only a lease that began before the step can be running, so the lease must be longer than the
    /// step's age. It must also end after the time that `now` would be without the step.
    pub fn shortens(self, end: WallMs, length_ms: u64, now: WallMs) -> bool {
        self.age_ms < length_ms && now.0 < end.0.saturating_add(self.gain_ms)
    }
}

/// Compares the cluster time with a clock that nobody can set. Times are stored as offsets from
/// that clock.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StepDetector {
    /// The offset of [`ClusterTime::earliest`] at the last observation.
    offset: Option<i64>,
    last: Option<Step>,
}

/// One step, or several steps with less than an hour between them.
#[derive(Clone, Copy, Debug)]
struct Step {
    /// The lowest offset before any of the steps.
    from: i64,
    noticed_ms: u64,
}

impl StepDetector {
    /// Records that the cluster time is `time` when the reference clock shows `elapsed_ms`, and
    /// returns the last step. A step is forgotten after [`CLOCK_UNTRUSTED_MS`], when the values that
    /// it has hidden are deleted.
    pub(super) fn observe(&mut self, time: ClusterTime, elapsed_ms: u64) -> ClockStep {
        let offset = time.earliest.0.cast_signed() - elapsed_ms.cast_signed();
        let age_ms = |step: &Step| elapsed_ms.saturating_sub(step.noticed_ms);
        self.last.take_if(|step| age_ms(step) >= CLOCK_UNTRUSTED_MS);

        if let Some(before) = self.offset
            && offset > before.saturating_add_unsigned(CLOCK_JUMP_MS_MIN)
        {
            self.last = Some(Step {
                from: self.last.map_or(before, |step| step.from.min(before)),
                noticed_ms: elapsed_ms,
            });
        }

        // A starting node first learns the time from its peers or from a time server. That is no
        // step, because no lease can have begun at the earlier time.
        let is_known = time.latest.is_ok() && time.agreed > WallMs(0);
        if is_known || self.offset.is_some() {
            self.offset = Some(offset);
        }

        self.last.map_or_else(ClockStep::default, |step| ClockStep {
            gain_ms: u64::try_from(offset.saturating_sub(step.from)).unwrap_or(0),
            age_ms: age_ms(&step),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_time::TimeUnknown;
    use proptest::prelude::*;

    const START_MS: u64 = 1_000_000_000;

    #[test]
    fn learning_the_time_at_startup_is_no_step() {
        let mut detector = StepDetector::default();
        let unset = ClusterTime {
            latest: Err(TimeUnknown),
            ..WallMs(5).into()
        };
        detector.observe(unset, 0);
        let step = detector.observe(WallMs(START_MS).into(), 100);
        assert_eq!(step, ClockStep::default());
    }

    proptest! {
        /// Each second, the clock may step by up to two minutes in either direction.
        #[test]
        fn a_lease_lasts_for_its_length_whatever_the_clock_does(
            steps in prop::collection::vec(prop_oneof![20 => Just(0), 1 => -120..120_i64], 100),
            start in 0..40_usize,
            length_s in 1..30_usize,
        ) {
            let mut detector = StepDetector::default();
            let length_ms = length_s as u64 * 1000;
            let mut now = WallMs(START_MS);
            let mut end = WallMs(0);
            let mut last_step = 0;
            for (second, step_s) in steps.into_iter().enumerate() {
                let step_s = if step_s == 1 { 0 } else { step_s };
                now.0 = now.0.saturating_add_signed(1000 + step_s * 1000);
                let step = detector.observe(now.into(), second as u64 * 1000);
                if second == start {
                    end = WallMs(now.0 + length_ms);
                }
                if step_s != 0 {
                    last_step = second;
                }

                let is_extended = now >= end && step.shortens(end, length_ms, now);
                if (start..start + length_s).contains(&second) {
                    prop_assert!(now < end || is_extended, "it ends early, at {second}");
                } else if second >= start.max(last_step) + length_s {
                    prop_assert!(!is_extended, "it ends late, at {second}");
                }
            }
        }
    }
}
