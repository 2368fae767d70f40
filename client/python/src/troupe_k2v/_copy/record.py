"""The state of one item in a local copy, and how local edits, server changes and confirmed writes update it."""

import base64
import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import NamedTuple, Self, TypeAlias

from .. import _limits as limits
from .._arguments import DELETE, Delete
from .._items import Item, Value, encode_value

LOG = logging.getLogger("troupe_k2v")

ABSENT = "absent"
"""The placeholder ETag of an item without a value. As a write condition, it requires that the item does not exist."""

Values: TypeAlias = list[str]
"""An item's values, base64-encoded and sorted. The list is empty for a deleted item, and has several entries after a
conflict.
"""

MergeValues: TypeAlias = Callable[[Values | None, Values, Values], Values]
"""A three-way merge function. It takes the base (`None` if unknown), the local and the remote values, and returns the
result.
"""


class Edit(NamedTuple):
    """The last edit of an item by one instance (one call of `LocalCopy.open`).

    A device's receipt identifies the edits that were sent by their `instance` and `number`.
    """

    instance: str
    number: int
    values: Values | None = None
    """The item's values after this edit. `None` for the item's newest edit, whose values are in `Record.local`."""


class ItemWrite(NamedTuple):
    """One write in a local copy's batch.

    With `etag`, it replaces all values if the item still has that ETag. With `token`, it replaces only the value that
    the causality token covers. With neither, it adds a sibling.
    """

    key: str
    values: Values
    """The value to write as a one-element list, or an empty list for a deletion."""
    expires: float | None
    etag: str | None = None
    token: str | None = None


class RemoteItem(NamedTuple):
    """An item as it is on the server, in the representation that `Record` uses. `values` is empty if the item does not
    exist.
    """

    values: Values
    expires: list[float | None]
    etag: str
    tokens: list[str]

    @classmethod
    def of(cls, item: Item | None) -> Self:
        if not item:
            return cls([], [], ABSENT, [])
        expiries = dict(zip(map(encoded, item.values), item.expires, strict=True))
        tokens = dict(zip(expiries, item._value_tokens, strict=False))
        values = sorted(expiries)
        return cls(
            values,
            expires=[expiries[value] for value in values],
            etag=item.etag,
            tokens=[tokens[value] for value in values if tokens],
        )


class Read(NamedTuple):
    """An item as the application last saw it, by reading or writing it."""

    values: Values | None
    """`None` if the values are no longer remembered. Only `revision` then shows whether the item has changed since."""
    expires: list[float | None]
    revision: float
    """The application has seen the item's changes up to this value of `Record.changed_at`."""


@dataclass(frozen=True)
class Record:
    """The stored state of one item in a local copy: its local values, its merge base, and its sync flags."""

    key: str
    local: Values = field(default_factory=list)
    """The values that the application sees, including unsent local edits."""
    own: Values = field(default_factory=list)
    """The value in `local` that the application has set, if any. Cleared when the server confirms the write."""
    expires: float | None = None
    """The expiry time in Unix seconds for a value that this device writes, or `None` for no expiry."""

    base: Values = field(default_factory=list)
    """The item's last known values on the server, at the version `etag`. This is the base of three-way merges."""
    base_expires: list[float | None] = field(default_factory=list)
    """The expiry time of each value in `base`, in Unix seconds, or `None` for no expiry."""
    etag: str = ABSENT
    tokens: list[str] = field(default_factory=list)
    """One causality token per value in `base`, which covers only that value. Empty unless `base` has several values."""
    version: int = 0
    """The value of `State.versions` when the record got its base."""
    first_version: int = 0
    """The earliest `version` since which each base has kept a value of the base before it."""
    forgotten: Values = field(default_factory=list)
    """The values that the server would have if it had lost no writes. Empty unless they must still be written back."""
    has_lost_deletion: bool = False
    """Whether `forgotten` is empty because the server has lost the item's deletion."""

    is_sent: bool = False
    """Whether the item is in the batch in flight."""
    was_tried: bool = False
    """Whether the unsent edit was in a batch that got no response. A server that lost writes may have applied it."""
    maybe_sent: Values = field(default_factory=list)
    """The value sent in a batch whose outcome cannot be determined, because the device's receipt was deleted from the
    server.
    """
    is_in_doubt: bool = False
    """Whether `local` may include an edit that the server already has, which would then be applied twice.

    The item is not sent until the application sets or reverts it.
    """
    is_inherited: bool = False
    """Whether another copy of the file may have the same unsent edit. Only meaningful with `State.predecessor`."""
    expects_merge: bool = False
    """Whether the unsent edit was made by a process with a `merge` function. A process without one must then leave a
    conflict unresolved.
    """
    deferred: RemoteItem | None = None
    """The server's version of the item in a conflict that waits for a process with a `merge` function.

    The other fields are unchanged, as if this version had not been received.
    """
    conflict: list[Values] = field(default_factory=list)
    """The base, local and remote values of a conflict that this device left as two siblings, kept for a
    later `merge`.
    """

    since: int = 0
    """The value of the local copy's edit counter when the item became unsent, or 0. Items are sent in this order."""
    edits: list[Edit] = field(default_factory=list)
    group: int = 0
    """The id that an unsent item shares with the items that must be sent together with it, or 0."""
    changed_at: int = 0
    """The value of `State.item_changes` after `local` last changed."""
    written_by: str = ""
    """The instance whose application has written `local` as it is now, if any."""

    @property
    def differs(self) -> bool:
        """Whether the item must be written to the server: its values differ from `base`, or an edit has removed its
        expiry.
        """
        ends_expiry = bool(self.own) and self.expires is None and self._base_expiry(self.own[0]) is not None
        return self.local != self.base or ends_expiry

    @property
    def is_unsent(self) -> bool:
        return self.is_sent or self.differs

    @property
    def is_sendable(self) -> bool:
        return self.differs and not self.is_in_doubt and not self.deferred

    @property
    def is_recovering(self) -> bool:
        """Whether the unsent edits, if any, were made to `forgotten` instead of `base`."""
        is_settled = bool(self.base) and self.local == self.base
        return (bool(self.forgotten) or self.has_lost_deletion) and not is_settled

    @property
    def unmerged(self) -> RemoteItem | None:
        """The server's version of the item if it still needs a `merge`, because it has siblings or a deferred conflict.
        Otherwise `None`.
        """
        if self._has_only_siblings():
            return RemoteItem(self.base, self.base_expires, self.etag, self.tokens)
        return self.deferred

    @property
    def growth(self) -> int:
        """The approximate change in the item's size on the server once it is written, in base64 characters. May be
        negative.
        """
        key_size = len(self.key.encode()) * 4 // 3
        return size_of(self.local) - size_of(self.base) + key_size * (bool(self.local) - bool(self.base))

    def expiry_of(self, value: str) -> float | None:
        return self._base_expiry(value) if value in self.base and value not in self.own else self.expires

    def shown(self, now: float) -> Values:
        """Returns the local values that have not expired at the Unix time `now`."""
        return [value for value in self.local if not has_passed(self.expiry_of(value), now)]

    def may_lack_edits_after(self, edit: Edit) -> bool:
        return len(self.edits) >= limits.COPY_ITEM_EDITS_MAX and edit == self.edits[-2]

    def read(self, now: float, revision: float) -> Read:
        shown = self.shown(now)
        return Read(shown, [*map(self.expiry_of, shown)], revision)

    def has_changed_since(self, read: Read, now: float, instance: str) -> bool:
        """Returns whether the item differs from what the application of `instance` has seen, which is `read`."""
        if read.values is not None:
            return self.shown(now) != read.values
        # The revision of a forgotten read may be too old, and must not make the instance's own write look unseen.
        return self.changed_at > read.revision and self.written_by != instance

    def merged_edit(self, read: Read, values: Values, now: float, merge: MergeValues | None) -> "Record | None":
        """Returns the outcome of an edit from `read` to `values`, when the item has changed since that read.

        The outcome is the record of a device that made the edit offline, and then received this record's values. It is
        `None` if the edit changes nothing. If the read's values are forgotten, all values stay as siblings.
        """
        offline = Record(
            self.key, values, values, base=read.values or [], base_expires=read.expires, conflict=self.conflict
        )
        if not offline.differs:
            return None

        shown = self.shown(now)
        current = RemoteItem(shown, [*map(self.expiry_of, shown)], self.etag, [])
        if read.values is None:
            return replace(offline.received(current, None), conflict=[])
        return offline.received(current, merge)

    def edited_concurrently(self, outcome: "Record", edit: Edit, now: float, *, has_merge: bool) -> "Record":
        """Returns the record after an edit with this `outcome` of `merged_edit`."""
        record = replace(
            self,
            local=sorted({*outcome.local, *self._hidden(now)}),
            own=outcome.own,
            expires=outcome.expires,
            conflict=outcome.conflict,
            expects_merge=has_merge,
            edits=self._edits_with(edit),
        )
        return record._with_deferred_reviewed(edit)

    def edited(self, values: Values, edit: Edit, now: float, *, is_update: bool, has_merge: bool) -> "Record":
        """Returns the record after the application has replaced all visible values with `values`.

        If `is_update` is set, the edit was derived from the old values, so their expiry and the `is_in_doubt` flag are
        kept.
        """
        record = replace(
            self,
            local=sorted({*values, *self._hidden(now)}),
            own=values,
            expires=latest(map(self.expiry_of, self.shown(now))) if is_update else None,
            is_in_doubt=self.is_in_doubt and is_update,
            expects_merge=has_merge or (self.expects_merge and is_update),
            edits=self._edits_with(edit),
        )
        return record._with_deferred_reviewed(edit)

    def reverted(self, edit: Edit, refusal: str | None = None) -> "Record":
        """Returns the record with its unsent edits discarded.

        `refusal` is the error code with which the server has rejected the item, if any.
        """
        if self.deferred:
            return Record(self.key).received(self.deferred, None)

        # This may be the last copy of a value that the server has lost. Keep it, unless it cannot be written back.
        is_unedited = self.local == self.forgotten
        cannot_go_back = refusal == "AccessDenied" or (refusal and is_unedited)
        if self.is_recovering and not cannot_go_back:
            stored = replace(self, local=self.forgotten)
        else:
            expires = latest(self.base_expires)
            stored = replace(self, local=self.base, expires=expires, forgotten=[], has_lost_deletion=False)
        return replace(stored, own=[], is_in_doubt=False, edits=self._edits_with(edit))

    def without_base(self) -> "Record":
        """Returns the record with its base moved to `forgotten`, because the server may have lost that version."""
        forgotten = self.forgotten if self.is_recovering else self.base
        record = Record(self.key, self.local, self.own, self.expires, forgotten=forgotten, was_tried=self.was_tried)
        return replace(record, is_sent=self.is_sent, is_in_doubt=self.is_in_doubt, expects_merge=self.expects_merge)

    def rebased(self, sent: Values) -> Self:
        """Returns the record with `sent` as its merge base, after learning that this device had already written these
        values to the server.
        """
        return replace(self, base=sent, base_expires=[self.expires] * len(sent), own=without(self.own, sent))

    def received(
        self, item: RemoteItem, merge: MergeValues | None, replaced: Values | None = None, *, may_be_sent: bool = False
    ) -> "Record":
        """Returns the record after receiving the server's current `item`, which is merged with any local edit.

        If the conflict needs a merge function and `merge` is `None`, only saves `item` in `deferred`.

        The other parameters apply after the server has lost writes. `replaced` has the values that this device had
        replaced. `may_be_sent` means that another device may have received the unsent edit, and written it back.
        """
        known, remote = self, item.values
        if self.is_recovering or replaced:
            known = replace(self, base=self.forgotten, base_expires=[*map(self.expiry_of, self.forgotten)])
            remote = self._without_loss(item.values, replaced or [])

        known = known._after_maybe_sent(remote)._without_outlived(remote)
        if may_be_sent and self.expects_merge and known._conflicts_with(remote):
            known, remote = known._doubting_edit(remote)
        lacks_merge = self.expects_merge and not merge
        if lacks_merge and known._conflicts_with(remote):
            return replace(self, deferred=item)

        record = known._reconciled(remote, merge)
        is_set_to_last = bool(record.own) and record.expires is None
        keeps_expiry = is_set_to_last or without(item.values, remote) == item.values
        must_write_back = item.values not in (remote, record.local)
        return Record(
            self.key,
            record.local,
            record.own,
            expires=record.expires if keeps_expiry else latest(item.expires),
            base=item.values,
            base_expires=item.expires,
            etag=item.etag,
            tokens=item.tokens,
            forgotten=remote if must_write_back else [],
            has_lost_deletion=must_write_back and not remote,
            is_in_doubt=record.is_in_doubt,
            expects_merge=record.expects_merge,
            conflict=record.conflict if record._conflict_siblings() in (record.local, remote) else [],
            edits=self.edits[-1:],
        )

    def next_values(self) -> Values:
        """Returns the value that the next write sends to the server as a one-element list, or an empty list if there is
        none.
        """
        return (self.own or without(self.local, self.base))[:1]

    def next_write(self) -> ItemWrite:
        """Returns the next write that brings the server's item from `base` closer to `local`.

        The write never replaces a value on the server that `local` keeps, so an item with siblings may need several
        writes.
        """
        values = self.next_values()
        write = ItemWrite(self.key, values, self.expiry_of(values[0]) if values else None)

        dropped = without(self.base, self.local)
        kept = without(self.base, dropped + values)
        if not kept:
            return write._replace(etag=self.etag)
        return write._replace(token=self.tokens[self.base.index(dropped[0])]) if dropped else write

    def confirmed(self, write: ItemWrite) -> Self:
        """Returns the record after the server has applied `write`, with the written value added to `base`."""
        # A write with a token keeps the old base for now, because only the next watch event shows which value it
        # removed.
        left = Record(self.key) if write.etag else self
        expiries = dict(zip(left.base, left.base_expires, strict=True)) | dict.fromkeys(write.values, write.expires)
        base = sorted(expiries)

        is_own = write.values == self.own and write.expires == self.expires
        return replace(
            self,
            own=[] if is_own else self.own,
            base=base,
            base_expires=[expiries[value] for value in base],
            tokens=[],
            forgotten=[],
            has_lost_deletion=False,
            was_tried=False,
            deferred=None,
            edits=self.edits[-1:],
        )

    def _hidden(self, now: float) -> Values:
        """Returns the values that only look expired, which an edit keeps because the device's clock may be wrong."""
        expired = [value for value in self.base if has_passed(self._base_expiry(value), now)]
        return expired if self.shown(now) != self.local else []

    def _with_deferred_reviewed(self, edit: Edit) -> "Record":
        """Re-evaluates a deferred conflict after `edit`, which may have removed the reason for deferring it."""
        if not self.deferred:
            return self
        return self.received(self.deferred, None) if self.differs else self.reverted(edit)

    def _without_loss(self, remote: Values, replaced: Values) -> Values:
        """Returns the values that the server would have instead of `remote` if it had lost no writes.

        The lost values become siblings of any value that is new to this device, because their order is unknown.
        """
        current = without(remote, without([*replaced, *self.base], self.forgotten))
        has_all_local_values = bool(self.local) and not without(self.local, current)
        return current if has_all_local_values else sorted({*current, *without(self.forgotten, self.base)})

    def _doubting_edit(self, remote: Values) -> tuple["Record", Values]:
        """Returns the record and the remote values to merge, if `remote` may already include the unsent edit.

        The two sides become siblings with an unknown base. Equal sides cannot, so their merge is held back instead.
        """
        if remote == self.local:
            return replace(self, is_in_doubt=True), remote
        return self.rebased(self.local), sorted({*without(remote, self.base), *self.local})

    def _has_only_siblings(self) -> bool:
        """Returns whether the server has several concurrent values for the item, and there is no unsent local edit."""
        return len(self.base) > 1 and not self.is_unsent

    def _conflicts_with(self, remote: Values) -> bool:
        is_deleted_by_both = not self.local and not remote
        return self.differs and remote != self.base and not is_deleted_by_both

    def _after_maybe_sent(self, remote: Values) -> Self:
        if not self.maybe_sent or remote == self.base:
            return self
        # With a `merge`, another device may have made an equal edit, and two edits that add 1 both count.
        has_arrived = self.maybe_sent[0] in remote and not self.expects_merge
        return self.rebased(self.maybe_sent) if has_arrived else replace(self, is_in_doubt=True)

    def _without_outlived(self, remote: Values) -> Self:
        """Returns the record without the expiring base values that have disappeared from the server's values, `remote`.

        Applies only if the application has set a non-expiring value. That value is not an edit of the expired value, so
        `merge` must not receive the expired value as its base.
        """
        if not self.own or self.expires is not None:
            return self
        beside = without(self.local, self.own) if remote else self.local
        gone = [value for value in without(beside, remote) if self._base_expiry(value)]
        base = without(self.base, gone)
        local = without(self.local, without(gone, self.own))
        return replace(self, local=local, base=base, base_expires=[*map(self._base_expiry, base)])

    def _reconciled(self, remote: Values, merge: MergeValues | None) -> Self:
        """Returns the record with `local` updated for the server's change from `base` to `remote`.

        Conflicts are resolved with `merge`. If it is `None` or raises, both sides' values are kept as siblings.
        """
        if remote == self.base and not self._has_only_siblings():
            return self

        if merge:
            try:
                local = self._merged(remote, merge)
                return replace(self, local=local, own=local if self.own else [], expects_merge=True)
            except Exception:
                LOG.exception("`merge` has failed, so both values stay")

        dropped = without(self.base, self.local)
        added = without(self.local, self.base)
        local = sorted({*without(remote, dropped), *added, *self.own})

        # The server does not record the common ancestor of siblings, so save it here for a later `merge`.
        has_base = len(self.base) <= 1
        keeps_both = len(self.local) == len(remote) == 1 and len(local) == 2
        conflict = [self.base, self.local, remote] if has_base and keeps_both else self.conflict
        return replace(self, local=local, conflict=conflict)

    def _merged(self, remote: Values, merge: MergeValues) -> Values:
        old, ours, others = (self._folded(values, merge) for values in (self.base, self.local, remote))
        if ours == old:
            return others
        if others == old or not (ours or others):
            return ours
        # Merge even if both sides are equal: two devices that each add 1 have made two edits.
        return merge(old, ours, others)

    def _folded(self, siblings: Values, merge: MergeValues) -> Values:
        if self.conflict and siblings == self._conflict_siblings():
            return merge(*self.conflict)

        result = siblings[:1]
        for value in siblings[1:]:
            result = merge(None, result, [value])
        return result

    def _conflict_siblings(self) -> Values:
        return sorted(value for side in self.conflict[1:] for value in side)

    def _base_expiry(self, value: str) -> float | None:
        return self.base_expires[self.base.index(value)] if value in self.base else None

    def _edits_with(self, edit: Edit) -> list[Edit]:
        earlier = self.edits[:-1]
        if self.edits and self.edits[-1].instance != edit.instance:
            earlier.append(self.edits[-1]._replace(values=self.local))
        return [*earlier[: limits.COPY_ITEM_EDITS_MAX - 1], edit]


def latest(expiries: Iterable[float | None]) -> float | None:
    times = list(expiries)
    return None if None in times else max(filter(None, times), default=None)


def has_passed(expiry: float | None, now: float) -> bool:
    return expiry is not None and expiry <= now


def without(values: Values, others: Values) -> Values:
    return [value for value in values if value not in others]


def size_of(values: Values) -> int:
    return sum(map(len, values))


def etag_of(item: Item | None) -> str:
    return item.etag if item else ABSENT


def encoded(value: bytes) -> str:
    return base64.b64encode(value).decode()


def values_of(value: Value | Delete) -> Values:
    return [] if value is DELETE else [encoded(encode_value(value))]
