"""One item of a copy: what an edit, a change in the store and a confirmed write make of it."""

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
"""Stands for the ETag of an item without a value."""

Values: TypeAlias = list[str]
"""An item's values, sorted and in base64: none if it is deleted, and several in a conflict."""

MergeValues: TypeAlias = Callable[[Values | None, Values, Values], Values]
"""Gets the base, or `None` if that is unknown, and the local and the remote version."""


class Edit(NamedTuple):
    """The last edit of an item by one instance. A receipt names edits by these numbers."""

    instance: str
    number: int
    values: Values | None = None
    """What it made of the item. For the newest edit that is the record's `local`."""


class ItemWrite(NamedTuple):
    """One entry of a batch. It replaces all values on an `etag`, the one that a `token` covers, or none."""

    key: str
    values: Values
    """One value, or none for a deletion."""
    expires: float | None
    etag: str | None = None
    token: str | None = None


class RemoteItem(NamedTuple):
    """The store's item, or its absence, in the form of a record's base."""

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


@dataclass(frozen=True)
class Record:
    key: str
    local: Values = field(default_factory=list)
    """What the user sees."""
    own: Values = field(default_factory=list)
    """The one of these that the user has set, until the store confirms it."""
    expires: float | None = None
    """When a value that this device writes expires, in Unix seconds."""

    base: Values = field(default_factory=list)
    """What the store had at `etag`."""
    base_expires: list[float | None] = field(default_factory=list)
    """For each of these, when it expires."""
    etag: str = ABSENT
    tokens: list[str] = field(default_factory=list)
    """If `base` has several values: for each, the causality token that covers only that one."""
    forgotten: Values = field(default_factory=list)
    """The base from a history that the store has lost."""

    is_sent: bool = False
    """Whether the item is in the batch in flight."""
    maybe_sent: Values = field(default_factory=list)
    """Its value in a batch whose outcome nobody knows, because the receipt was removed."""
    is_in_doubt: bool = False
    """Whether `local` may hold an edit twice. It is not sent until the application sets or reverts it."""
    expects_merge: bool = False
    """Whether a process with a `merge` has made the unsent edit. No other process decides its conflict."""
    deferred: RemoteItem | None = None
    """The store's side of such a conflict. The rest of the record is as if it had not arrived."""
    conflict: list[Values] = field(default_factory=list)
    """The base, local and remote version of a conflict that this device has left as two siblings."""

    since: int = 0
    """The edit number at which the item became unsent."""
    edits: list[Edit] = field(default_factory=list)

    @property
    def differs(self) -> bool:
        """Whether there is something to write."""
        ends_expiry = bool(self.own) and self.expires is None and self._base_expiry(self.own[0]) is not None
        return self.local != self.base or ends_expiry

    @property
    def is_unsent(self) -> bool:
        return self.is_sent or self.differs

    @property
    def is_sendable(self) -> bool:
        return self.differs and not self.is_in_doubt and not self.deferred

    @property
    def unmerged(self) -> RemoteItem | None:
        """What a process with a `merge` has to receive again."""
        if self._has_only_siblings():
            return RemoteItem(self.base, self.base_expires, self.etag, self.tokens)
        return self.deferred

    @property
    def growth(self) -> int:
        """About how much more room the item will take in the store, in characters of base64."""
        key_size = len(self.key.encode()) * 4 // 3
        return size_of(self.local) - size_of(self.base) + key_size * (bool(self.local) - bool(self.base))

    def expiry_of(self, value: str) -> float | None:
        return self._base_expiry(value) if value in self.base and value not in self.own else self.expires

    def shown(self, now: float) -> Values:
        """`local` without the values that have expired."""
        return [value for value in self.local if not has_passed(self.expiry_of(value), now)]

    def may_lack_edits_after(self, edit: Edit) -> bool:
        return len(self.edits) >= limits.COPY_ITEM_EDITS_MAX and edit == self.edits[-2]

    def edited(self, values: Values, edit: Edit, now: float, *, is_update: bool, has_merge: bool) -> "Record":
        """The user has replaced all values that the copy shows. An update keeps their expiry, and any doubt."""
        # The device's clock may be wrong, so only the store removes the values that it hides.
        shown = self.shown(now)
        expired = [value for value in self.base if has_passed(self._base_expiry(value), now)]
        hidden = expired if shown != self.local else []
        record = replace(
            self,
            local=sorted({*values, *hidden}),
            own=values,
            expires=latest(map(self.expiry_of, shown)) if is_update else None,
            is_in_doubt=self.is_in_doubt and is_update,
            expects_merge=has_merge or (self.expects_merge and is_update),
            edits=self._edits_with(edit),
        )

        # The edit may have ended the reason to defer.
        if not self.deferred:
            return record
        return record.received(self.deferred, None) if record.differs else record.reverted(edit)

    def reverted(self, edit: Edit, refusal: str | None = None) -> "Record":
        """`refusal` is the code with which the store has refused the item, if it has."""
        if self.deferred:
            return Record(self.key).received(self.deferred, None)

        # This may be the last copy of what the store has lost. It stays, unless it cannot go back.
        is_unedited = self.local == self.forgotten
        cannot_go_back = refusal == "AccessDenied" or (refusal and is_unedited)
        if self.forgotten and not cannot_go_back:
            stored = replace(self, local=self.forgotten)
        else:
            stored = replace(self, local=self.base, expires=latest(self.base_expires), forgotten=[])
        return replace(stored, own=[], is_in_doubt=False, edits=self._edits_with(edit))

    def without_base(self) -> "Record":
        """The store has lost writes. The item meets it as if for the first time."""
        record = Record(self.key, self.local, self.own, self.expires, forgotten=self.base or self.forgotten)
        return replace(record, is_sent=self.is_sent, is_in_doubt=self.is_in_doubt, expects_merge=self.expects_merge)

    def rebased(self, sent: Values) -> Self:
        """The store has had these values from this device, though the record did not know."""
        return replace(self, base=sent, base_expires=[self.expires] * len(sent), own=without(self.own, sent))

    def received(self, item: RemoteItem, merge: MergeValues | None) -> "Record":
        """The store now has this item."""
        remote = item.values
        known = self._after_maybe_sent(remote)._without_outlived(remote)
        lacks_merge = self.expects_merge and not merge
        if lacks_merge and known._conflicts_with(remote):
            return replace(self, deferred=item)

        record = known._reconciled(remote, merge)
        is_set_to_last = bool(record.own) and record.expires is None
        return Record(
            self.key,
            record.local,
            record.own,
            expires=record.expires if is_set_to_last or not remote else latest(item.expires),
            base=remote,
            base_expires=item.expires,
            etag=item.etag,
            tokens=item.tokens,
            is_in_doubt=record.is_in_doubt,
            expects_merge=record.expects_merge,
            conflict=record.conflict if record._conflict_siblings() in (record.local, remote) else [],
            edits=self.edits[-1:],
        )

    def next_values(self) -> Values:
        """The value that the next write adds, if any."""
        return (self.own or without(self.local, self.base))[:1]

    def next_write(self) -> ItemWrite:
        """The next write from `base` towards `local`. None touches a value of the store that is to stay."""
        values = self.next_values()
        write = ItemWrite(self.key, values, self.expiry_of(values[0]) if values else None)

        dropped = without(self.base, self.local)
        kept = without(self.base, dropped + values)
        if not kept:
            return write._replace(etag=self.etag)
        return write._replace(token=self.tokens[self.base.index(dropped[0])]) if dropped else write

    def confirmed(self, write: ItemWrite) -> Self:
        """The store has applied the write."""
        # What a token has removed shows only in the item's next event.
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
            deferred=None,
            edits=self.edits[-1:],
        )

    def _has_lost_base(self) -> bool:
        return bool(self.forgotten) and not self.base

    def _has_only_siblings(self) -> bool:
        """Whether it shows several values of the store, and no edit."""
        return len(self.base) > 1 and not self.is_unsent

    def _is_changed_to(self, remote: Values) -> bool:
        has_outlasted_loss = bool(self.forgotten) and remote in (self.forgotten, self.local)
        return remote != self.base and not has_outlasted_loss

    def _conflicts_with(self, remote: Values) -> bool:
        is_deleted_by_both = not self.local and not remote
        return self.differs and self._is_changed_to(remote) and not is_deleted_by_both

    def _after_maybe_sent(self, remote: Values) -> Self:
        if not self.maybe_sent or remote == self.base:
            return self
        return self.rebased(self.maybe_sent) if self.maybe_sent[0] in remote else replace(self, is_in_doubt=True)

    def _without_outlived(self, remote: Values) -> Self:
        """A value that was set beside an expiring one is no edit of it, so `merge` must not get that as its base."""
        if not self.own or self.expires is not None:
            return self
        beside = without(self.local, self.own) if remote else self.local
        gone = [value for value in without(beside, remote) if self._base_expiry(value)]
        base = without(self.base, gone)
        local = without(self.local, without(gone, self.own))
        return replace(self, local=local, base=base, base_expires=[*map(self._base_expiry, base)])

    def _reconciled(self, remote: Values, merge: MergeValues | None) -> Self:
        """Decides what the user sees after the store has gone from `base` to `remote`."""
        if not self._is_changed_to(remote) and not self._has_only_siblings():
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

        # The store does not record what siblings were derived from, so only this device can tell a later `merge`.
        has_base = len(self.base) <= 1 and not self._has_lost_base()
        keeps_both = len(self.local) == len(remote) == 1 and len(local) == 2
        conflict = [self.base, self.local, remote] if has_base and keeps_both else self.conflict
        return replace(self, local=local, conflict=conflict)

    def _merged(self, remote: Values, merge: MergeValues) -> Values:
        old, ours, others = (self._folded(values, merge) for values in (self.base, self.local, remote))
        if ours == old:
            return others
        if others == old or not (ours or others):
            return ours
        # Also if they are equal: two devices that each add 1 have made two edits.
        return merge(None if self._has_lost_base() else old, ours, others)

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
