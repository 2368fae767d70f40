//! What a partition remembers of its past, so that it can repair exactly what a rollback of the server has undone.
//!
//! Each base that a record gets has a *version*. A *checkpoint* is an event id that covers all versions up to some
//! number. After a loss, the server can tell which checkpoints it still has. The file also keeps hashes of the values
//! that the device's own edits have replaced, to recognise them if they return.

use std::collections::BTreeSet;

use ring::digest::{SHA256, digest};
use rusqlite::params;
use serde::{Deserialize, Serialize};

use super::connection::{from_json, to_json};
use super::rows::Rows;
use super::state::{NO_VERSION, PartitionState, Recovery};
use super::step::PartitionStep;
use crate::rules::position::Position;
use crate::rules::record::{Record, RemoteItem};
use crate::rules::value::{Value, Values, without};
use crate::{Result, limits};

pub(crate) struct Checkpoint {
    /// The newest version that the event id covers.
    pub(crate) version: i64,
    pub(crate) event_id: Option<String>,
    /// When the checkpoint was taken, in Unix seconds. It only decides which checkpoints are kept.
    time: f64,
}

/// The values of one item that an edit of this device has replaced on the server.
#[derive(Serialize, Deserialize)]
struct Replacement {
    old_version: i64,
    new_version: i64,
    /// The hash of the ETag that the item had before the edit.
    etag: String,
    /// The hashes of the replaced values.
    values: Vec<String>,
}

/// Recognises the values that a rollback has brought back, although this device had replaced them.
#[derive(Default)]
pub(crate) struct Replaced {
    etags: BTreeSet<String>,
    values: BTreeSet<String>,
}

impl Replaced {
    pub(crate) fn load(rows: &Rows<'_>, recovery: Recovery) -> Result<Self> {
        let mut replaced = Self::default();
        rows.database.scan(
            "SELECT json FROM troupe_k2v_replacements WHERE partition_id = ?",
            [rows.id],
            |row| {
                let replacement: Replacement = from_json(&row.get::<_, String>(0)?)?;
                replaced.etags.insert(replacement.etag);
                // A restore changes all ETags, so values are compared too, but only those of the last common checkpoint. A
                // later value may have been written anew, as when another device counts up from the same number.
                if (replacement.old_version..replacement.new_version).contains(&recovery.common) {
                    replaced.values.extend(replacement.values);
                }
                Ok(true)
            },
        )?;
        Ok(replaced)
    }

    /// Returns the values of the server's `item` that this device had replaced.
    pub(crate) fn among(&self, key: &str, item: &RemoteItem) -> Values {
        // This spares a first sync the hashing of every item.
        if self.etags.is_empty() {
            return Vec::new();
        }
        let mut values = item.values.clone();
        if !self.etags.contains(&hash(key, &item.etag)) {
            values.retain(|value| self.values.contains(&hash(key, &value.to_base64())));
        }
        values
    }
}

impl Rows<'_> {
    /// Returns the partition's checkpoints, oldest first.
    pub(crate) fn checkpoints(&self) -> Result<Vec<Checkpoint>> {
        let query = "SELECT version, event_id, time FROM troupe_k2v_checkpoints WHERE partition_id = ? ORDER BY version";
        self.database.all(query, [self.id], |row| {
            let (version, event_id, time) = row.try_into()?;
            Ok(Checkpoint {
                version,
                event_id,
                time,
            })
        })
    }

    pub(super) fn put_checkpoint(
        &self,
        version: i64,
        time: f64,
        event_id: Option<&str>,
    ) -> Result<()> {
        let row = params![self.id, version, time, event_id];
        self.database
            .execute(
                "REPLACE INTO troupe_k2v_checkpoints VALUES (?, ?, ?, ?)",
                row,
            )
            .map(drop)
    }

    pub(super) fn put_replacement(&self, slot: u64, json: &str) -> Result<()> {
        let row = params![self.id, slot, json];
        self.database
            .execute("REPLACE INTO troupe_k2v_replacements VALUES (?, ?, ?)", row)
            .map(drop)
    }

    fn drop_checkpoint(&self, version: i64) -> Result<()> {
        let deletion = "DELETE FROM troupe_k2v_checkpoints WHERE partition_id = ? AND version = ?";
        self.database
            .execute(deletion, [self.id, version])
            .map(drop)
    }
}

impl PartitionStep<'_, '_> {
    /// Remembers that the edit in `record` replaces the server's values, except for `kept`. Call this before the
    /// record's base changes.
    pub(crate) fn note_replacement(&mut self, record: &Record, kept: &[Value]) -> Result<()> {
        let values = without(&[&record.base[..], &record.forgotten].concat(), kept);
        if values.is_empty() {
            return Ok(());
        }
        let replacement = Replacement {
            old_version: record.first_version,
            new_version: self.state.versions + 1,
            etag: hash(&record.key, &record.etag),
            values: values
                .iter()
                .map(|value| hash(&record.key, &value.to_base64()))
                .collect(),
        };
        self.put_replacement(
            self.state.replacements % limits::REPLACEMENTS_MAX,
            &to_json(&replacement),
        )?;
        self.state.replacements += 1;
        Ok(())
    }

    /// Saves the current position as a checkpoint if any base has changed. The partition must have caught up.
    pub(crate) fn take_checkpoint(&mut self, now: f64) -> Result<()> {
        if self.state.batch.is_some() || self.state.checkpointed == self.state.versions {
            return Ok(());
        }
        self.put_checkpoint(
            self.state.versions,
            now,
            self.state.position.event_id().as_deref(),
        )?;
        self.state.checkpointed = self.state.versions;

        // Drop the checkpoint that was the newest for the shortest time, relative to its age. A snapshot of the server
        // is least likely to be from that time.
        let kept = self.checkpoints()?;
        let worth = |at: usize| {
            (kept[at + 1].time - kept[at].time).abs() / ((now - kept[at].time).abs() + 1.0)
        };
        if kept.len() > limits::CHECKPOINTS_MAX
            && let Some(at) =
                (1..kept.len() - 1).min_by(|one, other| worth(*one).total_cmp(&worth(*other)))
        {
            self.drop_checkpoint(kept[at].version)?;
        }
        Ok(())
    }

    /// Prepares for the listing after a reset. `intact` is the newest version that the server is known to have.
    pub(crate) fn begin_recovery(&mut self, intact: i64, is_loss: bool) -> Result<()> {
        // If the server has lost even the first checkpoint, that checkpoint is still the closest to the server's state.
        self.state.checkpointed = NO_VERSION;
        for (at, checkpoint) in self.checkpoints()?.iter().enumerate() {
            if at == 0 || checkpoint.version <= intact {
                self.state.checkpointed = checkpoint.version;
            } else {
                self.drop_checkpoint(checkpoint.version)?;
            }
        }

        // The server may have lost edits that the predecessor's receipt counts as sent.
        let drops_predecessor = self.state.predecessor.take_if(|_| is_loss).is_some();
        self.state.recovery = Some(Recovery {
            intact,
            common: self.state.checkpointed,
            doubts_edits: drops_predecessor
                || self
                    .state
                    .recovery
                    .is_some_and(|recovery| recovery.doubts_edits),
        });
        self.state.tag = None;
        Ok(())
    }

    /// Discards everything that ties the partition to its store, so that the next sync merges its items into any store.
    pub(crate) fn forget_store(&mut self) -> Result<()> {
        self.database.execute(
            "DELETE FROM troupe_k2v_checkpoints WHERE partition_id = ?",
            [self.id],
        )?;
        self.database.execute(
            "DELETE FROM troupe_k2v_replacements WHERE partition_id = ?",
            [self.id],
        )?;
        self.state.position = Position::default();
        self.state.checkpointed = NO_VERSION;
        self.state.tag = None;
        Ok(())
    }
}

impl PartitionState {
    /// Returns whether the server may have lost the version of the item that `record` is based on.
    pub(crate) fn may_have_lost_base(&self, record: &Record) -> bool {
        let intact = self.recovery.map_or(NO_VERSION, |recovery| recovery.intact);
        let is_later = if record.base.is_empty() {
            record.unreadable.is_some()
        } else {
            record.version > intact
        };
        // The end of the batch in flight causes another reset, which handles the batch's items.
        (is_later || record.deferred.is_some() || !record.maybe_sent.is_empty()) && !record.is_sent
    }

    /// Returns whether `record` has kept its base through a reset, and the listing has not included its item yet.
    pub(crate) fn awaits_listing(&self, record: &Record) -> bool {
        !record.base.is_empty()
            && self
                .recovery
                .is_some_and(|recovery| record.version <= recovery.intact)
    }
}

fn hash(key: &str, text: &str) -> String {
    let hash = digest(&SHA256, format!("{text} {key}").as_bytes());
    let prefix = hash
        .as_ref()
        .first_chunk()
        .expect("SHA-256 has more than eight bytes");
    format!("{:016x}", u64::from_be_bytes(*prefix))
}
