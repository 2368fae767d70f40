//! The unsent items that the server has rejected, or that the local copy holds back.
//!
//! Such an item is *blocked* until it becomes *due* for a retry. It stays listed until a write succeeds.

use rusqlite::params;

use super::rows::{Rows, Snapshot, item_key_in};
use super::step::{PartitionStep, Step};
use crate::rules::record::{Departure, Record};
use crate::{Error, ErrorKind, ItemKey, Result, code};

/// The codes of the refusals that may end at any time.
pub(crate) const PASSING: &[&str] = &[
    code::ACCESS_DENIED,
    code::QUOTA_EXCEEDED,
    code::INSUFFICIENT_STORAGE,
    code::TOO_MANY_CONCURRENT_VALUES,
    code::HELD_BACK,
    code::NEEDS_KEY,
];

/// The codes of the refusals that end only if a limit is raised.
pub(crate) const LASTING: &[&str] = &[
    code::ENTITY_TOO_LARGE,
    code::KEY_TOO_LONG,
    code::UNDELIVERABLE,
];

/// The code of a deletion that waits for the write of its move. The application sees it only if that write is refused.
const MOVING: &str = "Moving";

/// The code of a move's target that waits for the ETag of its source, and of the other members of its group. The
/// application never sees it.
pub(super) const AWAITING_ECHO: &str = "AwaitingEcho";

const UNREADABLE_MESSAGE: &str = "the server's value is not encrypted, is damaged, or needs a key that this device \
                                  lacks: wait for the key, or call `discard_unreadable`";

pub(crate) fn held_back() -> Error {
    let message = "this edit waits for an edit of the same `set_many` or move that was rejected or is held back";
    Error::conflict(code::HELD_BACK, message)
}

/// Returns why `record` is held back, if it is.
pub(super) fn reason_for_holding(record: &Record) -> Option<Error> {
    let (code, message) = if record.is_unreadable() {
        (code::UNREADABLE, UNREADABLE_MESSAGE)
    } else if record.deferred.is_some() {
        (
            code::NEEDS_MERGE,
            "this edit conflicts with a change on the server: open the copy with its `merge`",
        )
    } else if record.is_in_doubt {
        (
            code::MAYBE_SENT,
            "the server may already have an edit of this item: check it, and then set or revert it",
        )
    } else if record.departure == Some(Departure::Waiting) {
        (MOVING, "")
    } else {
        return None;
    };
    Some(Error::conflict(code, message))
}

impl Snapshot<'_> {
    /// Returns the refusals as the application sees them, the most recent last. Deletions that only wait come first.
    pub(super) fn refusals(&self) -> Result<Vec<(ItemKey, Error)>> {
        let waiting = "SELECT source_partition, source_key FROM troupe_k2v_moves
                       JOIN troupe_k2v_partitions target ON target.key = target_partition
                       JOIN troupe_k2v_refusals blocker ON blocker.partition_id = target.id AND blocker.key = target_key
                       JOIN troupe_k2v_partitions source ON source.key = source_partition
                       JOIN troupe_k2v_refusals own ON own.partition_id = source.id AND own.key = source_key
                       WHERE own.code = ? AND blocker.code != ?";
        let mut refusals = self.database.all(waiting, [MOVING, AWAITING_ECHO], |row| {
            Ok((item_key_in(row)?, held_back()))
        })?;

        let others = "SELECT partitions.key, refusals.key, name, code, message
                      FROM troupe_k2v_refusals refusals JOIN troupe_k2v_partitions partitions ON id = partition_id
                      WHERE code NOT IN (?, ?) ORDER BY refusals.rowid";
        refusals.extend(self.database.all(others, [MOVING, AWAITING_ECHO], |row| {
            let kind = ErrorKind::from_name(&row.get::<_, String>(2)?);
            Ok((
                item_key_in(row)?,
                Error::new(kind, row.get::<_, String>(3)?, row.get::<_, String>(4)?),
            ))
        })?);
        Ok(refusals)
    }
}

impl Rows<'_> {
    pub(crate) fn is_blocked(&self, key: &str) -> Result<bool> {
        let query =
            "SELECT 1 FROM troupe_k2v_refusals WHERE partition_id = ? AND key = ? AND NOT is_due";
        Ok(self
            .database
            .one(query, params![self.id, key], |_| Ok(()))?
            .is_some())
    }

    pub(crate) fn refusal_code(&self, key: &str) -> Result<Option<String>> {
        let query = "SELECT code FROM troupe_k2v_refusals WHERE partition_id = ? AND key = ?";
        self.database
            .one(query, params![self.id, key], |row| row.get(0))
    }
}

impl Step<'_> {
    /// Makes the items that were rejected with any of `codes` due, in all partitions.
    pub(crate) fn retry(&mut self, codes: &[&str]) -> Result<()> {
        let query = "SELECT key FROM troupe_k2v_partitions
                     WHERE id IN (SELECT partition_id FROM troupe_k2v_refusals WHERE code = ? AND NOT is_due)";
        for code in codes {
            for key in self
                .database
                .all(query, [code], |row| row.get::<_, String>(0))?
            {
                self.partition(&key, |step| step.retry(code))?;
            }
        }
        Ok(())
    }
}

impl PartitionStep<'_, '_> {
    pub(crate) fn refuse(&mut self, key: &str, error: &Error) -> Result<()> {
        self.list_refusal(key, error, true)
    }

    /// Lists an item as refused. An unreadable item is listed also without an edit, but does not count as blocked then.
    pub(super) fn list_refusal(&mut self, key: &str, error: &Error, is_unsent: bool) -> Result<()> {
        self.forget_refusal(key)?;
        let row = params![
            self.id,
            key,
            !is_unsent,
            error.kind.name(),
            error.code,
            error.message
        ];
        self.database.execute(
            "INSERT INTO troupe_k2v_refusals VALUES (?, ?, ?, ?, ?, ?)",
            row,
        )?;
        self.state.blocked += u64::from(is_unsent);
        self.file.header.refusal_changes += 1;
        Ok(())
    }

    /// Makes the partition's items that were rejected with `code` due.
    pub(crate) fn retry(&mut self, code: &str) -> Result<()> {
        if self.state.blocked > 0 {
            let update = "UPDATE troupe_k2v_refusals SET is_due = 1 WHERE code = ? AND partition_id = ? AND NOT is_due";
            self.state.blocked -= self.database.execute(update, params![code, self.id])?;
        }
        Ok(())
    }

    pub(crate) fn forget_refusal(&mut self, key: &str) -> Result<()> {
        let deletion =
            "DELETE FROM troupe_k2v_refusals WHERE partition_id = ? AND key = ? RETURNING is_due";
        for is_due in self
            .database
            .all(deletion, params![self.id, key], |row| row.get::<_, bool>(0))?
        {
            self.state.blocked -= u64::from(!is_due);
            self.file.header.refusal_changes += 1;
        }
        Ok(())
    }
}
