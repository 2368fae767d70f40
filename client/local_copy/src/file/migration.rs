//! Upgrades the files of format versions 1 and 2, which the Python client wrote, in one transaction.
//!
//! These files have one partition, whose state is part of the header, and keep every record as JSON in a table `items`.
//! The JSON has the same fields as today, but writes some structures as arrays, which serde reads as well.

use serde::Deserialize;

use super::connection::{damaged, from_json};
use super::state::PartitionState;
use super::step::{PartitionStep, Step};
use crate::rules::record::Record;
use crate::{Progress, Result};

/// The fields of the old state that belong to the header now. The rest is a [`PartitionState`], or starts afresh.
#[derive(Deserialize)]
struct OldState {
    partition_key: String,
    last_edit: u64,
    item_changes: u64,
    clock_offset: i64,
    progress: Option<Progress>,
    /// The first libraries lack this field.
    receipt_number: Option<u64>,
}

/// Moves the content of an old file into the new tables. `json` is the old state.
pub(super) fn upgrade(step: &mut Step<'_>, json: &str) -> Result<()> {
    let old: OldState = from_json(json)?;
    step.header.last_edit = old.last_edit;
    step.header.item_changes = old.item_changes;
    step.header.clock_offset = old.clock_offset;
    step.header.progress = old.progress;

    let has_history = step
        .database
        .table_names()?
        .iter()
        .any(|name| name == "troupe_k2v_history");
    step.partition(&old.partition_key, |step| {
        step.state = from_json::<PartitionState>(json)?;
        step.state.receipt_number = old.receipt_number.unwrap_or(step.state.batches);
        copy_items(step)?;
        if has_history {
            copy_history(step)?;
        }
        let refusals = "INSERT INTO troupe_k2v_refusals
                        SELECT ?, key, is_due, name, code, message FROM refusals ORDER BY rowid";
        step.database.execute(refusals, [step.id])?;
        step.database.execute(
            "INSERT INTO troupe_k2v_batches SELECT id, json FROM batches",
            [],
        )
    })?;
    drop_old_tables(step)
}

/// Also serves an emptied file of an old version, in which a new local copy is created.
pub(super) fn drop_old_tables(step: &Step<'_>) -> Result<()> {
    for table in [
        "items",
        "refusals",
        "batches",
        "troupe_k2v_groups",
        "troupe_k2v_history",
    ] {
        step.database
            .0
            .execute(&format!("DROP TABLE IF EXISTS {table}"), [])?;
    }
    Ok(())
}

fn copy_items(step: &PartitionStep<'_, '_>) -> Result<()> {
    step.database
        .scan("SELECT key, json FROM items ORDER BY key", [], |row| {
            let mut fields: serde_json::Map<String, serde_json::Value> =
                from_json(&row.get::<_, String>(1)?)?;
            // `local` was omitted if it equalled `base`.
            if let Some(base) = fields.get("base").cloned() {
                fields.entry("local").or_insert(base);
            }
            let record = serde_json::from_value(fields.into()).map_err(damaged)?;
            step.put(&Record {
                key: row.get(0)?,
                ..record
            })?;
            Ok(true)
        })
}

fn copy_history(step: &PartitionStep<'_, '_>) -> Result<()> {
    let entry = |key: &str| {
        let query = "SELECT json FROM troupe_k2v_history WHERE key = ?";
        step.database
            .one(query, [key], |row| row.get::<_, String>(0))
    };
    let checkpoints: Vec<(i64, f64)> = from_json(entry("checkpoints")?.as_deref().unwrap_or("[]"))?;
    for (version, time) in checkpoints {
        let event_id: Option<String> = from_json(
            entry(&format!("checkpoint/{version}"))?
                .as_deref()
                .unwrap_or("null"),
        )?;
        step.put_checkpoint(version, time, event_id.as_deref())?;
    }

    let replacements =
        "SELECT CAST(substr(key, length('replaced/') + 1) AS INTEGER), json FROM troupe_k2v_history
                        WHERE key GLOB 'replaced/*'";
    step.database.scan(replacements, [], |row| {
        step.put_replacement(row.get(0)?, &row.get::<_, String>(1)?)?;
        Ok(true)
    })
}
