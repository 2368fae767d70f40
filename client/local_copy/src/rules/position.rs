//! The position of a partition's local copy in the server's commit history.

use serde::{Deserialize, Serialize};

/// The position from which a partition resumes its watch.
///
/// The local copy has all changes up to `cursor`, and may have some later changes, which `newest` and `stamps` identify.
/// Each watch request sends all three, so that the server can check that it has not lost any of these changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Position {
    pub(crate) cursor: Option<String>,
    /// The cursor at the time when the last batch was prepared.
    pub(crate) before_batch: Option<String>,
    /// The id of the most recent event, even if only some of the items up to that event have been saved.
    pub(crate) newest: Option<String>,
    /// History stamps (positions in the server's commit history) for saved changes that may be newer than `cursor`.
    /// They cover this device's own writes, and changes that were received before the cursor was rewound.
    pub(crate) stamps: Vec<String>,
}

impl Position {
    pub(crate) fn at(cursor: Option<&str>) -> Self {
        Self {
            cursor: cursor.map(str::to_owned),
            ..Self::default()
        }
    }

    /// Returns the id with which to resume a watch, or `None` without a cursor.
    ///
    /// The id has several parts. The server resumes from the first, and checks that its history contains all of them.
    pub(crate) fn event_id(&self) -> Option<String> {
        let mut parts = vec![self.cursor.as_deref()?];
        for part in self.newest.iter().chain(&self.stamps) {
            if !part.is_empty() && !parts.contains(&part.as_str()) {
                parts.push(part);
            }
        }
        Some(parts.join("."))
    }

    /// Returns an event id that the local copy's store has issued, even after a rewind has cleared the cursor.
    pub(crate) fn proof(&self) -> Option<&str> {
        self.cursor
            .as_ref()
            .or(self.stamps.first())
            .map(String::as_str)
    }

    /// Records that some of the items up to the event `event_id` are being saved. Does not move the cursor.
    pub(crate) fn see(&mut self, event_id: Option<&str>) {
        if event_id != self.event_id().as_deref() {
            self.newest = event_id.map(str::to_owned);
        }
    }

    /// Moves the cursor to `event_id`, once all items up to that event are saved. With `is_ready`, also clears `stamps`.
    ///
    /// Does nothing for the id with which the watch has started, which events carry until the server sends a new id.
    pub(crate) fn advance(&mut self, event_id: Option<&str>, is_ready: bool) {
        if event_id == self.event_id().as_deref() {
            return;
        }
        self.cursor = event_id.map(str::to_owned);
        self.newest = self.cursor.clone();
        if is_ready {
            self.stamps.clear();
        }
    }

    /// Moves the cursor back to where it was before the last batch, so that the watch delivers the later changes again.
    ///
    /// If the watch has received a reset in between, the next watch starts with another reset.
    pub(crate) fn rewind(&mut self) {
        self.stamps.extend(self.newest.take());
        self.cursor = self.before_batch.clone();
        self.newest = self.before_batch.clone();
    }
}
