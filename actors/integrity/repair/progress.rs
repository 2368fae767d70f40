//! The progress of a repair.

use std::fmt;
use troupe_base::limits::SHARD_COUNT;

/// The kind of a repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RepairKind {
    /// Replaces damaged rows, and corrects counters and digests.
    Scrub,
    /// Corrects counters and digests.
    Recount,
    /// Reclaims the free space in the store's file.
    Compact,
}

/// Whether a repair is running.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RepairState {
    /// None has begun, or the last one has ended.
    Idle,
    /// It is at work, and continues after a restart.
    Running,
    /// It keeps its place until it is resumed.
    Paused,
}

/// The progress of the current repair, or the result of the last one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RepairProgress {
    /// What it does.
    pub kind: RepairKind,
    /// Whether it is running.
    pub state: RepairState,
    /// Finished shards. For a compaction, the finished fraction in units of 1/[`SHARD_COUNT`].
    pub shards: usize,
    /// Items whose rows were damaged.
    pub damaged: u64,
    /// Damaged items that were replaced.
    pub replaced: u64,
    /// Partitions whose counters or digest did not match their rows.
    pub corrected: u64,
    /// Some of the items that remain damaged, with the reasons.
    pub left: Vec<String>,
    /// Why the last repair ended early.
    pub failure: Option<String>,
    /// Identifies the thread that runs the repair.
    pub(super) run: u64,
}

impl RepairProgress {
    pub(super) fn new(kind: RepairKind, state: RepairState, run: u64) -> RepairProgress {
        let (left, failure) = (Vec::new(), None);
        RepairProgress { kind, state, shards: 0, damaged: 0, replaced: 0, corrected: 0, left, failure, run }
    }

    /// The text that is saved; empty for a finished repair.
    pub(super) fn to_text(&self) -> String {
        let RepairProgress { kind, state, shards, damaged, replaced, corrected, .. } = self;
        match state {
            RepairState::Idle => String::new(),
            RepairState::Running => format!("{kind} running {shards} {damaged} {replaced} {corrected}\n"),
            RepairState::Paused => format!("{kind} paused {shards} {damaged} {replaced} {corrected}\n"),
        }
    }

    pub(super) fn of_text(text: &str) -> Option<RepairProgress> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let [kind, state, numbers @ ..] = words.as_slice() else { return None };
        let numbers: Vec<u64> = numbers.iter().map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [shards, damaged, replaced, corrected] = *numbers else { return None };
        let kind = [RepairKind::Scrub, RepairKind::Recount, RepairKind::Compact]
            .into_iter()
            .find(|known| known.to_string() == *kind)?;
        let state = match *state {
            "running" => RepairState::Running,
            "paused" => RepairState::Paused,
            _ => return None,
        };
        let shards = usize::try_from(shards).ok().filter(|shards| *shards <= SHARD_COUNT)?;
        Some(RepairProgress { shards, damaged, replaced, corrected, ..RepairProgress::new(kind, state, 0) })
    }
}

impl fmt::Display for RepairKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RepairKind::Scrub => "scrub",
            RepairKind::Recount => "recount",
            RepairKind::Compact => "compact",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_progress_survives_a_round_trip() {
        for (kind, state) in
            [(RepairKind::Scrub, RepairState::Running), (RepairKind::Recount, RepairState::Paused)]
        {
            let progress = RepairProgress {
                shards: 1000,
                damaged: 3,
                replaced: 2,
                corrected: 1,
                ..RepairProgress::new(kind, state, 0)
            };
            assert_eq!(RepairProgress::of_text(&progress.to_text()), Some(progress));
        }
        let over = RepairProgress::new(RepairKind::Scrub, RepairState::Idle, 0);
        assert_eq!(RepairProgress::of_text(&over.to_text()), None);
        for text in
            ["scrub running 1025 0 0 0", "scrub running 1 0 0", "wash running 1 0 0 0", "scrub idle 1 0 0 0"]
        {
            assert_eq!(RepairProgress::of_text(text), None, "{text}");
        }
    }
}
