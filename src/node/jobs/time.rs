//! Status reports on a clock that may be wrong, and on revocations that are dated in the future.

use troupe_admin::{AlarmKind, JobReport};
use troupe_base::clock::wall_now;
use troupe_base::cluster_time::ClusterClock;
use troupe_base::limits::{CLOCK_SKEW_MS, ISSUED_AHEAD_MS_MAX};
use troupe_config::duration;
use troupe_control::ControlSnapshot;

pub(super) fn clock(clock: &ClusterClock, is_deletion_held_back: bool) -> JobReport {
    const NEXT_STEP: &str = "correct the clock, or confirm it with `troupe repair trust-clock`";
    let untrusted = clock.untrusted();
    let mut report = JobReport::default();
    let ahead_ms = match untrusted.moved_back_ms {
        Some(moved_back_ms) => -(moved_back_ms as f64),
        None => untrusted.gap_ms.unwrap_or(0) as f64,
    };
    let help = "How far the wall clock is from the time that this node trusts.";
    report.statistic("clock_untrusted_seconds", help, ahead_ms / 1000.0);

    if clock.now().latest.is_err() {
        report.alarms.push(AlarmKind::TimeUnknown.raise(format!(
            "this node does not know the time, and refuses what expires, revocations and backups: {NEXT_STEP}"
        )));
    }

    if let Some(mark) = untrusted.mark {
        let text = format!(
            "this node's clock is behind, and needs {} to reach the last time that the node trusted: {NEXT_STEP}",
            duration(mark.0.saturating_sub(wall_now().0) / 1000)
        );
        report.alarms.push(AlarmKind::ClockJumped.raise(text));
    } else if let Some(moved_back_ms) = untrusted.moved_back_ms {
        let text = format!(
            "this node's clock has jumped back by {} s, and values may expire late: {NEXT_STEP}",
            moved_back_ms / 1000
        );
        report.alarms.push(AlarmKind::ClockJumped.raise(text));
    }

    if let Some(gap_ms) = untrusted.gap_ms.filter(|_| is_deletion_held_back) {
        report.alarms.push(AlarmKind::ClockUntrusted.raise(format!(
            "by its clock, this node was stopped or asleep for {}: for an hour, expired values \
             are hidden but keep their space: {NEXT_STEP}",
            duration(gap_ms / 1000)
        )));
    }
    report
}

pub(super) fn revocations(control: &ControlSnapshot, clock: &ClusterClock) -> JobReport {
    let mut report = JobReport::default();
    let Ok(now) = clock.now().current() else {
        return report;
    };

    let keys = control.keys().into_iter();
    let up_to_ms = keys.filter_map(|key| control.all_revoked_up_to_ms(key, now));
    let ahead_ms = up_to_ms.max().unwrap_or(0).saturating_sub(now.0);
    if ahead_ms > CLOCK_SKEW_MS {
        // A clock correction affects only revocations that are more than `ISSUED_AHEAD_MS_MAX` in
        // the future.
        let next_step = if ahead_ms > ISSUED_AHEAD_MS_MAX {
            "set the clock, or if it is right, run `troupe repair trust-clock`"
        } else {
            "this ends by itself"
        };
        let text = format!(
            "new temporary credentials are refused for {}, because their revocation is dated in \
             the future: {next_step}",
            duration(ahead_ms / 1000)
        );
        report
            .alarms
            .push(AlarmKind::RevocationInFuture.raise(text));
    }
    report
}
