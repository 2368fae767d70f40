//! Keeps the edits of one call together until the server has them.
//!
//! The unsent items of a call form a *group*, which is sent in one batch. Only an item's latest value is stored, so calls
//! that share an unsent item share one group. An item leaves its group when it has nothing more to send.

use std::collections::BTreeSet;

use rusqlite::params;

use super::refusals::{AWAITING_ECHO, held_back};
use super::rows::Rows;
use super::step::PartitionStep;
use crate::rules::record::Record;
use crate::rules::value::size_of;
use crate::{Result, code, limits};

/// Returns the group for an edit of the items `keys`, and moves the members of their present groups into that group.
pub(crate) fn join(step: &mut PartitionStep<'_, '_>, keys: &[&str]) -> Result<u64> {
    let mut groups = BTreeSet::new();
    for key in keys {
        groups.insert(step.record(key)?.group);
    }
    groups.remove(&0);

    let group = groups.pop_first().unwrap_or(step.file.header.last_edit + 1);
    for other in groups {
        for key in keys_of(step, other, Members::All, None)? {
            step.modify(&key, |member| member.group = group)?;
        }
    }
    Ok(group)
}

/// Returns the records of a group, or `None` if they exceed one batch.
pub(crate) fn members(rows: &Rows<'_>, group: u64) -> Result<Option<Vec<Record>>> {
    let keys = keys_of(
        rows,
        group,
        Members::All,
        Some(limits::GROUP_ITEMS_MAX as u64 + 1),
    )?;
    if keys.len() > limits::GROUP_ITEMS_MAX {
        return Ok(None);
    }

    let mut records = Vec::new();
    let mut size = 0;
    for key in keys {
        let record = rows.record(&key)?;
        size += size_of(&record.local) + size_of(&record.base);
        if size > limits::GROUP_BYTES_MAX {
            return Ok(None);
        }
        records.push(record);
    }
    Ok(Some(records))
}

/// Returns the deletions of a group that is sent in parts, if they must wait for one of its writes.
///
/// Holds the deletions back if all of these writes are rejected or held back.
pub(crate) fn waiting_deletions(
    step: &mut PartitionStep<'_, '_>,
    group: u64,
) -> Result<Vec<String>> {
    let writes = keys_of(step, group, Members::Writes, Some(step.state.blocked + 1))?;
    if writes.is_empty() {
        return Ok(Vec::new());
    }

    let deletions = keys_of(step, group, Members::Deletions, None)?;
    for key in &writes {
        if !step.is_blocked(key)? {
            return Ok(deletions);
        }
    }
    hold_back(step, &deletions)?;
    Ok(deletions)
}

/// Reports the items `keys` as waiting for their group, unless they have an error of their own.
pub(crate) fn hold_back(step: &mut PartitionStep<'_, '_>, keys: &[String]) -> Result<()> {
    for key in keys {
        if !step.is_blocked(key)? {
            step.refuse(key, &held_back())?;
        }
    }
    Ok(())
}

/// Prepares the group of `record` for the loss of that member, and returns the other keys that must be reverted.
///
/// These are the group's deletions if `record` is a write, which may be the only copy of a deleted value.
pub(crate) fn prepare_revert(
    step: &mut PartitionStep<'_, '_>,
    record: &Record,
) -> Result<Vec<String>> {
    if record.group == 0 {
        return Ok(Vec::new());
    }

    // The group may have been rejected because of this item alone, so the next `sync` must try the rest again.
    let was_rejected = step
        .refusal_code(&record.key)?
        .is_some_and(|code| code != code::HELD_BACK && code != AWAITING_ECHO);
    if was_rejected && record.is_sendable() {
        for member in members(step, record.group)?.unwrap_or_default() {
            if member.key != record.key && member.is_sendable() {
                step.refuse(&member.key, &held_back())?;
            }
        }
    }

    if record.local.is_empty() {
        return Ok(Vec::new());
    }
    keys_of(step, record.group, Members::Deletions, None)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Members {
    Writes,
    Deletions,
    /// The writes, and then the deletions.
    All,
}

fn keys_of(
    rows: &Rows<'_>,
    group: u64,
    members: Members,
    limit: Option<u64>,
) -> Result<Vec<String>> {
    let query = "SELECT key FROM troupe_k2v_items INDEXED BY troupe_k2v_grouped
                 WHERE partition_id = ? AND group_id = ? AND (size IS NULL) BETWEEN ? AND ?
                 ORDER BY size IS NULL, key LIMIT coalesce(?, -1)";
    let arguments = params![
        rows.id,
        group,
        members == Members::Deletions,
        members != Members::Writes,
        limit
    ];
    rows.database.all(query, arguments, |row| row.get(0))
}
