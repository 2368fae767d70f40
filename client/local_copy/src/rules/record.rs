//! The state of one item, and how local edits, the server's changes and confirmed writes update it.

use serde::{Deserialize, Serialize};

use super::value::{Expiry, Value, Values, has_passed, latest, size_of, union, without};
use crate::{code, limits};

/// The ETag of an item without a value. As the condition of a write, it requires that the item does not exist.
pub(crate) const ABSENT: &str = "absent";

/// A three-way merge. It takes the base (`None` if unknown), the local and the remote values, and may fail.
pub(crate) type MergeFunction<'a> =
    dyn Fn(Option<&[Value]>, &[Value], &[Value]) -> Option<Values> + 'a;

/// A borrowed [`MergeFunction`].
pub(crate) type MergeValues<'a> = &'a MergeFunction<'a>;

/// The stored state of one item: its local values, its merge base, and its sync flags.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    #[serde(skip)]
    pub(crate) key: String,
    /// The values that the application sees, including unsent edits.
    pub(crate) local: Values,
    /// The value in `local` that the application has set, if any. Cleared when the server confirms the write.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) own: Values,
    /// The expiry of a value that this device writes.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) expires: Expiry,

    /// The item's last known values on the server, at the version `etag`. This is the base of three-way merges.
    pub(crate) base: Values,
    /// The expiry of each value in `base`.
    pub(crate) base_expires: Vec<Expiry>,
    pub(crate) etag: String,
    /// Whether `etag` is older than `base`, because the device's own write has not come back through a watch yet.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) has_old_etag: bool,
    /// One causality token per value in `base`, which covers only that value. Empty unless `base` has several values.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) tokens: Vec<String>,
    /// The partition's count of new bases when the record got its base.
    pub(crate) version: i64,
    /// The earliest `version` since which each base has kept a value of the base before it.
    pub(crate) first_version: i64,
    /// The values that the server would have if it had lost no writes. Empty unless they must still be written back.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) forgotten: Values,
    /// Whether `forgotten` is empty because the server has lost the item's deletion.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) has_lost_deletion: bool,

    /// Whether the item is in the batch in flight.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_sent: bool,
    /// Whether the unsent edit was in a batch that got no response. A server that has lost writes may have applied it.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) was_tried: bool,
    /// The value of a batch whose outcome cannot be determined, because the device's receipt was deleted.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) maybe_sent: Values,
    /// Whether `local` may include an edit that the server already has, which would then be applied twice. The item is
    /// not sent until the application sets or reverts it.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_in_doubt: bool,
    /// Whether another copy of the file may have the same unsent edit. Only meaningful while there is a predecessor.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_inherited: bool,
    /// Whether the unsent edit was made by a process with a merge function. A process without one must then leave a
    /// conflict unresolved.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) expects_merge: bool,
    /// The server's version of the item in a conflict that waits for a process with a merge function. The other fields
    /// are as if this version had not been received.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) deferred: Option<Box<RemoteItem>>,
    /// The server's encrypted version of the item, if any of its values cannot be decrypted. The other fields are as if
    /// this version had not been received.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) unreadable: Option<Box<RemoteItem>>,
    /// Whether the application has asked to remove the values that cannot be decrypted.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) discards_unreadable: bool,
    /// The base, local and remote values of a conflict that this device has left as two siblings, for a later merge.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) conflict: Option<Box<[Values; 3]>>,
    /// Set if the unsent edit is the deletion with which a move ends.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) departure: Option<Departure>,
    /// The values that were moved here, and that have not been written yet. They are written even if `base` has them,
    /// because only a new ETag stops another device from deleting them here for a move of its own.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) arriving: Values,
    /// The partition key and the sort key at which the server had the `arriving` values.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) origin: Option<Box<[String; 2]>>,

    /// The value of the file's edit counter when the item became unsent, or 0. Items are sent in this order.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) since: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) edits: Vec<Edit>,
    /// The id that an unsent item shares with the items that must be sent together with it, or 0.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) group: u64,
    /// The file's count of changes after `local` last changed.
    pub(crate) changed_at: u64,
    /// The instance whose application has written `local` as it is now, or an empty string.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) written_by: String,
}

/// The last edit of an item by one *instance*, which is one call of `open`.
///
/// A device's receipt identifies the edits that were sent by their `instance` and `number`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Edit {
    pub(crate) instance: String,
    pub(crate) number: u64,
    /// The item's values after this edit. `None` for the item's newest edit, whose values are in [`Record::local`].
    pub(crate) values: Option<Values>,
}

/// The state of the deletion of an item that was moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Departure {
    /// The deletion is not sent before the server has accepted the item in its new place.
    Waiting,
    /// The server has the item in its new place, or gets it in the same batch.
    Ready,
}

/// One write of a batch.
///
/// With `etag`, it replaces all values if the item still has that ETag. With `token`, it replaces only the value that
/// the causality token covers. With neither, it adds a sibling.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ItemWrite {
    pub(crate) key: String,
    /// The one value to write, or none for a deletion.
    pub(crate) values: Values,
    pub(crate) expires: Expiry,
    pub(crate) etag: Option<String>,
    pub(crate) token: Option<String>,
}

/// An item as it is on the server. It has no values if it does not exist.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RemoteItem {
    pub(crate) values: Values,
    pub(crate) expires: Vec<Expiry>,
    pub(crate) etag: String,
    pub(crate) tokens: Vec<String>,
    /// The values that cannot be decrypted. If there are any, all `values` are still encrypted.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) unreadable: Values,
}

/// One value of an item on the server.
pub(crate) struct Sibling {
    pub(crate) value: Value,
    pub(crate) expires: Expiry,
    /// The causality token that covers only this value. The server sends it for items with several values.
    pub(crate) token: Option<String>,
}

/// An item as the application last saw it, by reading or writing it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Read {
    /// `None` if the values are no longer remembered. Only `revision` then shows whether the item has changed since.
    pub(crate) values: Option<Values>,
    pub(crate) expires: Vec<Expiry>,
    pub(crate) revision: Revision,
}

/// A moment at or between the changes that [`Record::changed_at`] counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Revision(pub(crate) u64);

/// What a device knows about an item that it receives after the server has lost writes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Loss {
    /// The values on the server that this device had replaced.
    pub(crate) replaced: Values,
    /// Whether another device may have received the unsent edit, and written it back.
    pub(crate) may_be_sent: bool,
}

/// How the application has made an edit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Editing {
    /// The Unix time up to which values count as expired.
    pub(crate) now: f64,
    /// Whether the application has a merge function.
    pub(crate) has_merge: bool,
}

impl Revision {
    pub(crate) fn at(change: u64) -> Self {
        Self(change * 2)
    }

    /// Returns the moment before `change`, and after the change before it.
    pub(crate) fn just_before(change: u64) -> Self {
        Self((change * 2).saturating_sub(1))
    }
}

impl RemoteItem {
    /// Sorts the `siblings`. Of equal values, the one that expires last is kept with its token.
    pub(crate) fn new(mut siblings: Vec<Sibling>, etag: String) -> Self {
        if siblings.is_empty() {
            return Self::absent();
        }
        let end = |sibling: &Sibling| sibling.expires.unwrap_or(f64::INFINITY);
        siblings.sort_by(|one, other| {
            one.value
                .cmp(&other.value)
                .then(end(other).total_cmp(&end(one)))
        });
        siblings.dedup_by(|one, other| one.value == other.value);

        Self {
            expires: siblings.iter().map(|sibling| sibling.expires).collect(),
            tokens: siblings
                .iter_mut()
                .filter_map(|sibling| sibling.token.take())
                .collect(),
            values: siblings.into_iter().map(|sibling| sibling.value).collect(),
            etag,
            unreadable: Vec::new(),
        }
    }

    pub(crate) fn absent() -> Self {
        Self {
            values: Vec::new(),
            expires: Vec::new(),
            etag: ABSENT.to_owned(),
            tokens: Vec::new(),
            unreadable: Vec::new(),
        }
    }

    pub(crate) fn exists(&self) -> bool {
        !self.values.is_empty()
    }

    /// Returns whether the item has both readable and unreadable values.
    fn is_partly_readable(&self) -> bool {
        (1..self.values.len()).contains(&self.unreadable.len())
    }

    fn first_unreadable_token(&self) -> Option<&String> {
        self.tokens.get(
            self.values
                .iter()
                .position(|value| self.unreadable.contains(value))?,
        )
    }
}

impl Default for Record {
    fn default() -> Self {
        Self::new(String::new(), ABSENT.to_owned())
    }
}

impl Record {
    /// Returns the record of an item that does not exist.
    pub(crate) fn absent(key: &str) -> Self {
        Self::new(key.to_owned(), ABSENT.to_owned())
    }

    pub(crate) fn new(key: String, etag: String) -> Self {
        Self {
            key,
            local: Vec::new(),
            own: Vec::new(),
            expires: None,
            base: Vec::new(),
            base_expires: Vec::new(),
            etag,
            has_old_etag: false,
            tokens: Vec::new(),
            version: 0,
            first_version: 0,
            forgotten: Vec::new(),
            has_lost_deletion: false,
            is_sent: false,
            was_tried: false,
            maybe_sent: Vec::new(),
            is_in_doubt: false,
            is_inherited: false,
            expects_merge: false,
            deferred: None,
            unreadable: None,
            discards_unreadable: false,
            conflict: None,
            departure: None,
            arriving: Vec::new(),
            origin: None,
            since: 0,
            edits: Vec::new(),
            group: 0,
            changed_at: 0,
            written_by: String::new(),
        }
    }

    /// Returns whether the item must be written: its values differ from `base` or were moved here, or an edit removes
    /// its expiry or unreadable values.
    pub(crate) fn differs(&self) -> bool {
        let had_expiry = self
            .own
            .first()
            .is_some_and(|own| self.base_expiry(own).is_some());
        self.local != self.base
            || (had_expiry && self.expires.is_none())
            || self.discards_unreadable
            || self.arrivals().next().is_some()
    }

    pub(crate) fn is_unsent(&self) -> bool {
        self.is_sent || self.differs()
    }

    /// Returns whether the item waits for the application, for a merge function or for the other half of its move.
    pub(crate) fn is_held_back(&self) -> bool {
        self.is_in_doubt
            || self.is_unreadable()
            || self.deferred.is_some()
            || self.departure == Some(Departure::Waiting)
    }

    /// Returns whether the item waits for a key, for a readable version, or for the application's discard.
    pub(crate) fn is_unreadable(&self) -> bool {
        self.unreadable.is_some() && !self.discards_unreadable
    }

    /// Returns whether the item was moved away, and the watch has yet to report the device's write of it.
    pub(crate) fn awaits_echo(&self) -> bool {
        let lacks_etag = self.has_old_etag && self.unreadable.is_none() && self.deferred.is_none();
        self.departure == Some(Departure::Waiting) && (self.is_sent || lacks_etag)
    }

    pub(crate) fn is_sendable(&self) -> bool {
        self.differs() && !self.is_held_back()
    }

    /// Returns whether the unsent edits, if any, were made to `forgotten` instead of `base`.
    pub(crate) fn is_recovering(&self) -> bool {
        let is_settled = !self.base.is_empty() && self.local == self.base;
        (!self.forgotten.is_empty() || self.has_lost_deletion) && !is_settled
    }

    /// Returns the server's version of the item if it still needs a merge, because of siblings or a deferred conflict.
    pub(crate) fn unmerged(&self) -> Option<RemoteItem> {
        if !self.has_only_siblings() || self.unreadable.is_some() {
            return self.deferred.as_deref().cloned();
        }
        Some(RemoteItem {
            values: self.base.clone(),
            expires: self.base_expires.clone(),
            etag: self.etag.clone(),
            tokens: self.tokens.clone(),
            unreadable: Vec::new(),
        })
    }

    /// Returns the approximate change of the item's size on the server once it is written, in base64 characters.
    pub(crate) fn growth(&self) -> isize {
        let size = |values: &[Value]| {
            size_of(values)
                + if values.is_empty() {
                    0
                } else {
                    self.key.len() * 4 / 3
                }
        };
        size(&self.local).cast_signed() - size(&self.base).cast_signed()
    }

    pub(crate) fn expiry_of(&self, value: &Value) -> Expiry {
        if self.base.contains(value) && !self.own.contains(value) {
            self.base_expiry(value)
        } else {
            self.expires
        }
    }

    pub(crate) fn expiries_of(&self, values: &[Value]) -> Vec<Expiry> {
        values.iter().map(|value| self.expiry_of(value)).collect()
    }

    /// Returns the local values that have not expired at the Unix time `now`.
    pub(crate) fn shown(&self, now: f64) -> Values {
        let is_shown = |value: &&Value| !has_passed(self.expiry_of(value), now);
        self.local.iter().filter(is_shown).cloned().collect()
    }

    /// Returns whether later edits than `edit` may have been dropped from `edits`.
    pub(crate) fn may_lack_edits_after(&self, edit: &Edit) -> bool {
        self.edits.len() >= limits::ITEM_EDITS_MAX && self.edits.iter().nth_back(1) == Some(edit)
    }

    pub(crate) fn read(&self, now: f64, revision: Revision) -> Read {
        let shown = self.shown(now);
        Read {
            expires: self.expiries_of(&shown),
            values: Some(shown),
            revision,
        }
    }

    /// Returns whether the item differs from what the application of `instance` has seen, which is `read`.
    pub(crate) fn has_changed_since(&self, read: &Read, now: f64, instance: &str) -> bool {
        match &read.values {
            Some(values) => self.shown(now) != *values,
            // The revision of a forgotten read may be too old, and must not make the instance's own write look unseen.
            None => Revision::at(self.changed_at) > read.revision && self.written_by != instance,
        }
    }

    /// Returns the visible values that have arrived since `read`. That is all of them if its values are forgotten.
    pub(crate) fn unseen(&self, read: &Read, now: f64, instance: &str) -> Values {
        if !self.has_changed_since(read, now, instance) {
            return Vec::new();
        }
        without(&self.shown(now), read.values.as_deref().unwrap_or_default())
    }

    /// Returns the outcome of an edit from `read` to `values`, when the item has changed since that read.
    ///
    /// The outcome is the record of a device that made the edit offline, and then received this record's values. It is
    /// `None` if the edit changes nothing. If the read's values are forgotten, all values stay as siblings.
    pub(crate) fn merged_edit(
        &self,
        read: &Read,
        values: &[Value],
        now: f64,
        merge: Option<MergeValues<'_>>,
    ) -> Option<Self> {
        let offline = Self {
            local: values.to_vec(),
            own: values.to_vec(),
            base: read.values.clone().unwrap_or_default(),
            base_expires: read.expires.clone(),
            conflict: self.conflict.clone(),
            ..Self::absent(&self.key)
        };
        if !offline.differs() {
            return None;
        }

        let shown = self.shown(now);
        let current = RemoteItem {
            expires: self.expiries_of(&shown),
            values: shown,
            etag: self.etag.clone(),
            ..RemoteItem::absent()
        };
        if read.values.is_some() {
            return Some(offline.received(&current, merge));
        }
        Some(Self {
            conflict: None,
            ..offline.received(&current, None)
        })
    }

    /// Returns the record after an edit with this `outcome` of [`merged_edit`](Self::merged_edit).
    pub(crate) fn edited_concurrently(
        &self,
        outcome: &Self,
        edit: &Edit,
        editing: Editing,
    ) -> Self {
        let record = Self {
            local: union(&[&outcome.local, &self.hidden(editing.now)]),
            own: outcome.own.clone(),
            expires: outcome.expires,
            conflict: outcome.conflict.clone(),
            expects_merge: editing.has_merge,
            edits: self.edits_with(edit),
            ..self.clone()
        };
        record.with_deferred_reviewed(edit)
    }

    /// Returns the record after the application has replaced all visible values with `values`.
    pub(crate) fn edited(
        &self,
        values: &[Value],
        expires: Expiry,
        edit: &Edit,
        editing: Editing,
    ) -> Self {
        let record = Self {
            is_in_doubt: false,
            ..self.overwritten(values, expires, edit, editing)
        };
        record.with_deferred_reviewed(edit)
    }

    /// Returns the record after an edit that was derived from the old values, and so keeps their expiry and any doubt.
    pub(crate) fn updated(&self, values: &[Value], edit: &Edit, editing: Editing) -> Self {
        let expires = latest(self.expiries_of(&self.shown(editing.now)));
        let record = Self {
            expects_merge: editing.has_merge || self.expects_merge,
            ..self.overwritten(values, expires, edit, editing)
        };
        record.with_deferred_reviewed(edit)
    }

    /// Returns the record after the values `moved` have been moved here. The values `kept` stay as siblings.
    pub(crate) fn moved_here(
        &self,
        moved: &[Value],
        kept: &[Value],
        expires: Expiry,
        edit: &Edit,
        editing: Editing,
    ) -> Self {
        let record = Self {
            departure: None,
            arriving: moved.to_vec(),
            ..self.clone()
        };
        record.edited(&union(&[moved, kept]), expires, edit, editing)
    }

    /// Returns the record with the values that were moved from here to `target` as additional siblings.
    pub(crate) fn returned_from(&self, target: &Self, edit: &Edit) -> Self {
        if without(&target.arriving, &self.local).is_empty() {
            return self.clone();
        }
        let expiries = self.expiries_of(&self.local);
        Self {
            local: union(&[&self.local, &target.arriving]),
            expires: latest(expiries.into_iter().chain([target.expires])),
            departure: None,
            edits: self.edits_with(edit),
            ..self.clone()
        }
    }

    /// Returns the record without its unsent edits. `refusal` is the code with which the server has rejected the item.
    pub(crate) fn reverted(&self, edit: &Edit, refusal: Option<&str>) -> Self {
        if let Some(deferred) = &self.deferred {
            return Self::absent(&self.key).received(deferred, None);
        }
        let mut record = Self {
            own: Vec::new(),
            is_in_doubt: false,
            discards_unreadable: false,
            departure: None,
            arriving: Vec::new(),
            origin: None,
            edits: self.edits_with(edit),
            ..self.clone()
        };

        // This may be the last copy of a value that the server has lost. Keep it, unless it cannot be written back.
        let is_unedited = self.local == self.forgotten;
        let cannot_go_back =
            refusal.is_some_and(|refusal| refusal == code::ACCESS_DENIED || is_unedited);
        if self.is_recovering() && !cannot_go_back {
            record.local = self.forgotten.clone();
        } else {
            record.local = self.base.clone();
            record.expires = latest(self.base_expires.iter().copied());
            record.forgotten.clear();
            record.has_lost_deletion = false;
        }
        record
    }

    /// Returns the record with its base moved to `forgotten`, because the server may have lost that version.
    pub(crate) fn without_base(&self) -> Self {
        Self {
            local: self.local.clone(),
            own: self.own.clone(),
            expires: self.expires,
            forgotten: if self.is_recovering() {
                &self.forgotten
            } else {
                &self.base
            }
            .clone(),
            was_tried: self.was_tried,
            is_sent: self.is_sent,
            is_in_doubt: self.is_in_doubt,
            expects_merge: self.expects_merge,
            departure: self.departure,
            arriving: self.arriving.clone(),
            origin: self.origin.clone(),
            ..Self::absent(&self.key)
        }
    }

    /// Returns the record with `sent` as its merge base, after learning that the device had written these values.
    pub(crate) fn rebased(mut self, sent: &[Value]) -> Self {
        self.base = sent.to_vec();
        self.base_expires = vec![self.expires; sent.len()];
        self.has_old_etag = true;
        self.own = without(&self.own, sent);
        self.arriving = without(&self.arriving, sent);
        self
    }

    /// Returns the record after receiving the server's current `item`, which is merged with any local edit.
    ///
    /// If the conflict needs a merge function and there is none, only saves `item` in `deferred`.
    pub(crate) fn received(&self, item: &RemoteItem, merge: Option<MergeValues<'_>>) -> Self {
        self.received_after(&Loss::default(), item, merge)
    }

    /// Does the same as [`received`](Self::received), after the server may have lost writes.
    pub(crate) fn received_after(
        &self,
        loss: &Loss,
        item: &RemoteItem,
        merge: Option<MergeValues<'_>>,
    ) -> Self {
        if !item.unreadable.is_empty() {
            return self.received_unreadable(item);
        }
        if self.unreadable.is_some() {
            return self
                .clone()
                .without_unreadable()
                .received_after(loss, item, merge);
        }

        // Another device may have moved the item back here, and deleted it at the target of this device's move.
        if self.departure.is_some() && self.is_superseded_by(item) {
            return Self::absent(&self.key).received(item, None);
        }

        // A move has removed only the values that it took along. A merge could delete another device's edit too. It
        // would also take a moved value that the server has here already for no edit, or for a second edit.
        let is_on_server = |value| self.base.contains(value) || item.values.contains(value);
        let may_merge = self.departure.is_none() && !self.arrivals().any(is_on_server);
        let merge = merge.filter(|_| may_merge);
        let expects_merge = self.expects_merge && may_merge;

        let mut known = self.clone();
        let mut remote = item.values.clone();
        if self.is_recovering() || !loss.replaced.is_empty() {
            known.base = self.forgotten.clone();
            known.base_expires = self.expiries_of(&self.forgotten);
            remote = self.without_loss(&item.values, &loss.replaced);
        }

        known = known.after_maybe_sent(&remote).without_outlived(&remote);
        if loss.may_be_sent && expects_merge && known.conflicts_with(&remote) {
            (known, remote) = known.doubting_edit(remote);
        }
        if expects_merge && merge.is_none() && known.conflicts_with(&remote) {
            return Self {
                deferred: Some(Box::new(item.clone())),
                ..self.clone()
            };
        }

        let record = known.reconciled(&remote, merge);
        let is_set_to_last = !record.own.is_empty() && record.expires.is_none();
        let keeps_expiry =
            is_set_to_last || !item.values.iter().any(|value| remote.contains(value));
        let must_write_back = item.values != remote && item.values != record.local;
        let siblings = record.conflict_siblings();
        let keeps_conflict = siblings == record.local || siblings == remote;
        Self {
            local: record.local,
            own: record.own,
            expires: if keeps_expiry {
                record.expires
            } else {
                latest(item.expires.iter().copied())
            },
            base: item.values.clone(),
            base_expires: item.expires.clone(),
            tokens: item.tokens.clone(),
            has_lost_deletion: must_write_back && remote.is_empty(),
            forgotten: if must_write_back { remote } else { Vec::new() },
            is_in_doubt: record.is_in_doubt,
            expects_merge: record.expects_merge,
            conflict: record.conflict.filter(|_| keeps_conflict),
            departure: record.departure,
            arriving: record.arriving,
            origin: record.origin,
            edits: self.newest_edit(),
            ..Self::new(record.key, item.etag.clone())
        }
    }

    /// Returns the one value that the next write sends, or none for a deletion.
    pub(crate) fn next_values(&self) -> Values {
        match &self.unreadable {
            // The local values follow once the readable siblings have been merged.
            Some(item) if item.is_partly_readable() => return Vec::new(),
            Some(_) => {
                return self
                    .own
                    .iter()
                    .chain(&self.local)
                    .take(1)
                    .cloned()
                    .collect();
            }
            None => {}
        }
        let added = || self.local.iter().find(|value| !self.base.contains(value));
        self.own
            .first()
            .or_else(added)
            .or_else(|| self.arrivals().next())
            .into_iter()
            .cloned()
            .collect()
    }

    /// Returns the next write that brings the server's item from `base` closer to `local`, or `None` if that write
    /// needs a causality token which the server has not sent.
    ///
    /// The write never replaces a value that `local` keeps, so an item with siblings may need several writes.
    pub(crate) fn next_write(&self) -> Option<ItemWrite> {
        let values = self.next_values();
        let mut write = ItemWrite {
            key: self.key.clone(),
            expires: values.first().and_then(|value| self.expiry_of(value)),
            values,
            etag: None,
            token: None,
        };

        if let Some(item) = &self.unreadable {
            if item.is_partly_readable() {
                write.token = Some(item.first_unreadable_token()?.clone());
            } else {
                write.etag = Some(item.etag.clone());
            }
            return Some(write);
        }

        let is_dropped = |value: &Value| !self.local.contains(value);
        if self
            .base
            .iter()
            .all(|value| is_dropped(value) || write.values.contains(value))
        {
            write.etag = Some(self.etag.clone());
        } else if let Some(at) = self.base.iter().position(is_dropped) {
            write.token = Some(self.tokens.get(at)?.clone());
        }
        Some(write)
    }

    /// Returns the record after the server has applied `write`, with the written value added to `base`.
    pub(crate) fn confirmed(&self, write: &ItemWrite) -> Self {
        let is_discard = |item: &RemoteItem| {
            item.is_partly_readable() && item.first_unreadable_token() == write.token.as_ref()
        };
        if self.unreadable.as_deref().is_some_and(is_discard) {
            return self.clone();
        }

        // A write with a token keeps the old base for now, because only the next event shows which value it removed.
        let left: &[Value] = if write.etag.is_some() {
            &[]
        } else {
            &self.base
        };
        let base = union(&[left, &write.values]);
        let expiry = |value| {
            if write.values.contains(value) {
                write.expires
            } else {
                self.base_expiry(value)
            }
        };

        let is_own = write.values == self.own && write.expires == self.expires;
        Self {
            own: if is_own { Vec::new() } else { self.own.clone() },
            base_expires: base.iter().map(expiry).collect(),
            base: base.clone(),
            has_old_etag: true,
            arriving: without(&self.arriving, &write.values),
            tokens: Vec::new(),
            forgotten: Vec::new(),
            has_lost_deletion: false,
            was_tried: false,
            deferred: None,
            edits: self.newest_edit(),
            ..self.clone().without_unreadable()
        }
    }

    /// Returns the moved values that must still be written. A later edit may have replaced some of `arriving`.
    fn arrivals(&self) -> impl Iterator<Item = &Value> {
        self.arriving
            .iter()
            .filter(|value| self.local.contains(value))
    }

    /// Returns whether the server's `item` shows that somebody else has written it since the version `base`.
    fn is_superseded_by(&self, item: &RemoteItem) -> bool {
        let knows_version = !self.base.is_empty() && !self.has_old_etag && !self.is_recovering();
        knows_version && item.etag != self.etag
    }

    /// A discard applies only to the values that were unreadable when the application asked for it.
    fn received_unreadable(&self, item: &RemoteItem) -> Self {
        let has_no_new_value =
            |old: &RemoteItem| without(&item.unreadable, &old.unreadable).is_empty();
        Self {
            unreadable: Some(Box::new(item.clone())),
            discards_unreadable: self.discards_unreadable
                && self.unreadable.as_deref().is_some_and(has_no_new_value),
            deferred: None,
            ..self.clone()
        }
    }

    fn without_unreadable(mut self) -> Self {
        self.unreadable = None;
        self.discards_unreadable = false;
        self
    }

    fn overwritten(
        &self,
        values: &[Value],
        expires: Expiry,
        edit: &Edit,
        editing: Editing,
    ) -> Self {
        Self {
            local: union(&[values, &self.hidden(editing.now)]),
            // Only a move writes several values, which stay siblings of equal rank.
            own: if values.len() > 1 {
                Vec::new()
            } else {
                values.to_vec()
            },
            expires,
            expects_merge: editing.has_merge,
            edits: self.edits_with(edit),
            ..self.clone()
        }
    }

    /// Returns the values that only look expired, which an edit keeps because the device's clock may be wrong.
    fn hidden(&self, now: f64) -> Values {
        if self.shown(now) == self.local {
            return Vec::new();
        }
        let has_expired = |value: &&Value| has_passed(self.base_expiry(value), now);
        self.base.iter().filter(has_expired).cloned().collect()
    }

    /// Evaluates a deferred conflict again after `edit`, which may have removed the reason for deferring it.
    fn with_deferred_reviewed(self, edit: &Edit) -> Self {
        match &self.deferred {
            None => self,
            Some(deferred) if self.differs() => self.received(deferred, None),
            Some(_) => self.reverted(edit, None),
        }
    }

    /// Returns the values that the server would have instead of `remote` if it had lost no writes.
    ///
    /// The lost values become siblings of any value that is new to this device, because their order is unknown.
    fn without_loss(&self, remote: &[Value], replaced: &[Value]) -> Values {
        let current = without(
            remote,
            &without(&[replaced, &self.base].concat(), &self.forgotten),
        );
        let has_all_local_values =
            !self.local.is_empty() && without(&self.local, &current).is_empty();
        if has_all_local_values {
            current
        } else {
            union(&[&current, &without(&self.forgotten, &self.base)])
        }
    }

    /// Returns the record and the remote values to merge, if `remote` may already include the unsent edit.
    ///
    /// The two sides become siblings with an unknown base. Equal sides cannot, so their merge is held back instead.
    fn doubting_edit(mut self, remote: Values) -> (Self, Values) {
        if remote == self.local {
            self.is_in_doubt = true;
            return (self, remote);
        }
        let local = self.local.clone();
        let siblings = union(&[&without(&remote, &self.base), &local]);
        (self.rebased(&local), siblings)
    }

    /// Returns whether the server has several concurrent values for the item, and there is no unsent edit.
    fn has_only_siblings(&self) -> bool {
        self.base.len() > 1 && !self.is_unsent()
    }

    fn conflicts_with(&self, remote: &[Value]) -> bool {
        let is_deleted_by_both = self.local.is_empty() && remote.is_empty();
        self.differs() && remote != self.base && !is_deleted_by_both
    }

    fn after_maybe_sent(mut self, remote: &[Value]) -> Self {
        let Some(sent) = self
            .maybe_sent
            .first()
            .filter(|_| remote != self.base)
            .cloned()
        else {
            return self;
        };
        // With a merge function, another device may have made an equal edit, and two edits that add 1 both count.
        if remote.contains(&sent) && !self.expects_merge {
            return self.rebased(&[sent]);
        }
        self.is_in_doubt = true;
        self
    }

    /// Returns the record without the expiring base values that have disappeared from the server's values, `remote`.
    ///
    /// Applies only if the application has set a value that does not expire. That value is not an edit of the expired
    /// value, so the merge function must not receive the expired value as its base.
    fn without_outlived(mut self, remote: &[Value]) -> Self {
        if self.own.is_empty() || self.expires.is_some() {
            return self;
        }
        let beside = if remote.is_empty() {
            self.local.clone()
        } else {
            without(&self.local, &self.own)
        };
        let mut gone = without(&beside, remote);
        gone.retain(|value| self.base_expiry(value).is_some());

        let base = without(&self.base, &gone);
        self.local = without(&self.local, &without(&gone, &self.own));
        self.base_expires = base.iter().map(|value| self.base_expiry(value)).collect();
        self.base = base;
        self
    }

    /// Returns the record with `local` updated for the server's change from `base` to `remote`.
    ///
    /// Conflicts are resolved with `merge`. If there is none or it fails, the values of both sides stay as siblings.
    fn reconciled(mut self, remote: &[Value], merge: Option<MergeValues<'_>>) -> Self {
        if remote == self.base && !self.has_only_siblings() {
            return self;
        }

        if let Some(local) = merge.and_then(|merge| self.merged(remote, merge)) {
            if !self.own.is_empty() {
                self.own = local.clone();
            }
            self.local = local;
            self.expects_merge = true;
            return self;
        }

        let dropped = without(&self.base, &self.local);
        let added = without(&self.local, &self.base);
        let arrivals: Values = self.arrivals().cloned().collect();
        let local = union(&[&without(remote, &dropped), &added, &self.own, &arrivals]);

        // The server does not record the common ancestor of siblings, so save it here for a later merge.
        let has_base = self.base.len() <= 1;
        let keeps_both = self.local.len() == 1 && remote.len() == 1 && local.len() == 2;
        if has_base && keeps_both {
            self.conflict = Some(Box::new([
                self.base.clone(),
                self.local.clone(),
                remote.to_vec(),
            ]));
        }
        self.local = local;
        self
    }

    fn merged(&self, remote: &[Value], merge: MergeValues<'_>) -> Option<Values> {
        let old = self.folded(&self.base, merge)?;
        let ours = self.folded(&self.local, merge)?;
        let others = self.folded(remote, merge)?;
        if ours == old {
            return Some(others);
        }
        if others == old || (ours.is_empty() && others.is_empty()) {
            return Some(ours);
        }
        // Merge even if both sides are equal: two devices that each add 1 have made two edits.
        merge(Some(&old), &ours, &others)
    }

    /// Merges `siblings` into at most one value.
    fn folded(&self, siblings: &[Value], merge: MergeValues<'_>) -> Option<Values> {
        if let Some([base, local, remote]) = self.conflict.as_deref()
            && siblings == self.conflict_siblings()
        {
            return merge(Some(base), local, remote);
        }
        let mut sides = siblings.chunks(1);
        let first = sides.next().unwrap_or_default().to_vec();
        sides.try_fold(first, |merged, side| merge(None, &merged, side))
    }

    fn conflict_siblings(&self) -> Values {
        let sides = self.conflict.as_deref();
        sides.map_or_else(Vec::new, |[_, local, remote]| union(&[local, remote]))
    }

    fn base_expiry(&self, value: &Value) -> Expiry {
        let at = self.base.iter().position(|known| known == value)?;
        *self.base_expires.get(at)?
    }

    fn newest_edit(&self) -> Vec<Edit> {
        self.edits.last().into_iter().cloned().collect()
    }

    fn edits_with(&self, edit: &Edit) -> Vec<Edit> {
        let mut edits = self.edits.clone();
        if let Some(mut last) = edits.pop().filter(|last| last.instance != edit.instance) {
            last.values = Some(self.local.clone());
            edits.push(last);
        }
        edits.truncate(limits::ITEM_EDITS_MAX - 1);
        edits.push(edit.clone());
        edits
    }
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const EDITING: Editing = Editing {
        now: 0.0,
        has_merge: false,
    };

    fn edit() -> Edit {
        Edit {
            instance: "one".to_owned(),
            number: 1,
            values: None,
        }
    }

    fn values(most: usize) -> impl Strategy<Value = Values> {
        let texts = proptest::collection::vec("[a-d]", 0..=most);
        texts.prop_map(|texts| {
            union(&[&texts
                .into_iter()
                .map(|text| Value(text.into()))
                .collect::<Values>()])
        })
    }

    /// The token of each value is its base64 text.
    fn on_server(values: &[Value]) -> RemoteItem {
        let sibling = |value: &Value| Sibling {
            value: value.clone(),
            expires: None,
            token: Some(value.to_base64()),
        };
        RemoteItem::new(values.iter().map(sibling).collect(), format!("{values:?}"))
    }

    /// Sends the record's writes to a server that has `stored`, and returns the values with which both end.
    fn synced(mut record: Record, mut stored: Values) -> Values {
        for _ in 0..10 {
            if !record.differs() {
                assert_eq!(record.local, stored);
                return stored;
            }
            let write = record.next_write().unwrap();
            assert!(
                write
                    .etag
                    .as_ref()
                    .is_none_or(|etag| *etag == on_server(&stored).etag)
            );
            stored.retain(|value| write.etag.is_none() && write.token != Some(value.to_base64()));
            stored = union(&[&stored, &write.values]);
            record = record.confirmed(&write).received(&on_server(&stored), None);
        }
        panic!("the record never stops writing");
    }

    proptest! {
        #[test]
        fn an_edit_replaces_exactly_the_values_that_its_user_has_seen(base in values(3), own in values(1), remote in values(3)) {
            let seen = Record::absent("key").received(&on_server(&base), None);
            let record = seen.edited(&own, None, &edit(), EDITING).received(&on_server(&remote), None);
            prop_assert_eq!(synced(record, remote.clone()), union(&[&without(&remote, &base), &own]));
        }

        #[test]
        fn a_value_that_the_server_has_lost_is_written_back_beside_any_new_value(lost in values(2), remote in values(2)) {
            let forgetful = Record::absent("key").received(&on_server(&lost), None).without_base();
            let record = forgetful.received(&on_server(&remote), None);
            prop_assert_eq!(synced(record, remote.clone()), union(&[&lost, &remote]));
        }

        #[test]
        fn concurrent_increments_add_up_with_a_merge_now_or_later(ours in 1..3_u8, theirs in 3..5_u8, is_late: bool) {
            let number = |number: u8| vec![Value(vec![number].into())];
            let add = |base: Option<&[Value]>, one: &[Value], other: &[Value]| Some(number(one[0].0[0] + other[0].0[0] - base?[0].0[0]));

            let seen = Record::absent("key").received(&on_server(&number(100)), None);
            let mut record = seen.edited(&number(100 + ours), None, &edit(), EDITING);
            let mut remote = number(100 + theirs);
            if is_late {
                record = record.received(&on_server(&remote), None);
                remote = record.local.clone();
                record = record.confirmed(&record.next_write().unwrap());
            }
            prop_assert_eq!(record.received(&on_server(&remote), Some(&add)).local, number(100 + ours + theirs));
        }
    }
}
