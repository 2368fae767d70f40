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

MergeValues: TypeAlias = Callable[[Values, Values, Values], Values]


class Edit(NamedTuple):
    """The last edit of an item in one run. A receipt names edits by these numbers."""

    run: str
    number: int
    values: Values | None = None
    """What it made of the item. For the newest edit that is the record's `mine`."""


class ItemWrite(NamedTuple):
    """One entry of a batch. It replaces all values on an `etag`, those that a `token` covers, or none."""

    key: str
    values: Values
    """One value, or none for a deletion."""
    expires: float | None
    etag: str | None = None
    token: str | None = None


@dataclass(frozen=True)
class Record:
    key: str
    mine: Values = field(default_factory=list)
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
    """The causality tokens that cover `base`."""
    forgotten: Values = field(default_factory=list)
    """The base from a history that the store has lost."""

    seen: list[str] = field(default_factory=list)
    """The tokens that cover what the user has replaced."""
    rewrite: Values = field(default_factory=list)
    """Values that `seen` covers too, and that must stay. They are written again before it is used."""
    is_sent: bool = False
    """Whether the item is in the unsettled batch."""
    maybe_sent: Values = field(default_factory=list)
    """Its value in a batch whose outcome nobody knows, because the receipt was removed."""
    is_in_doubt: bool = False
    """Whether `mine` may hold an edit twice. It is not sent until the application sets or reverts it."""

    since: int = 0
    """The edit number at which the item became unsent."""
    edits: list[Edit] = field(default_factory=list)

    @property
    def differs(self) -> bool:
        """Whether there is something to write."""
        ends_expiry = bool(self.own) and self.expires is None and self._base_expiry(self.own[0]) is not None
        return self.mine != self.base or ends_expiry

    @property
    def is_unsent(self) -> bool:
        return self.is_sent or self.differs

    @property
    def is_sendable(self) -> bool:
        return self.differs and not self.is_in_doubt

    @property
    def growth(self) -> int:
        """About how much more room the item will take in the store, in characters of base64."""
        key_size = len(self.key.encode()) * 4 // 3
        return size_of(self.mine) - size_of(self.base) + key_size * (bool(self.mine) - bool(self.base))

    def expiry_of(self, value: str) -> float | None:
        return self._base_expiry(value) if value in self.base and value not in self.own else self.expires

    def shown(self, now: float) -> Values:
        """`mine` without the values that have expired."""
        return [value for value in self.mine if not has_passed(self.expiry_of(value), now)]

    def may_lack_edits_after(self, edit: Edit) -> bool:
        return len(self.edits) >= limits.COPY_ITEM_EDITS_MAX and edit == self.edits[-2]

    def edited(self, values: Values, edit: Edit, now: float, *, is_update: bool) -> Self:
        """The user has replaced all values that the copy shows. An update keeps their expiry, and any doubt."""
        # The device's clock may be wrong, so only the store removes the values that it hides.
        shown = self.shown(now)
        expired = [value for value in self.base if has_passed(self._base_expiry(value), now)]
        hidden = expired if shown != self.mine else []
        return replace(
            self,
            mine=sorted({*values, *hidden}),
            own=values,
            expires=latest(map(self.expiry_of, shown)) if is_update else None,
            seen=self.tokens,
            rewrite=[],
            is_in_doubt=self.is_in_doubt and is_update,
            edits=self._edits_with(edit),
        )

    def reverted(self, edit: Edit) -> Self:
        mine = self.forgotten or self.base
        expires = self.expires if self.forgotten else latest(self.base_expires)
        return replace(
            self,
            mine=mine,
            own=[],
            expires=expires,
            seen=[],
            rewrite=[],
            is_in_doubt=False,
            edits=self._edits_with(edit),
        )

    def without_base(self) -> "Record":
        """The store has lost writes. The item meets it as if for the first time."""
        record = Record(self.key, self.mine, self.own, self.expires, forgotten=self.base or self.forgotten)
        return replace(record, is_sent=self.is_sent, is_in_doubt=self.is_in_doubt)

    def rebased(self, sent: Values) -> Self:
        """The store has had these values from this device, though the record did not know."""
        return replace(self, base=sent, base_expires=[self.expires] * len(sent), own=without(self.own, sent))

    def received(self, item: Item | None, merge: MergeValues | None) -> "Record":
        """The store now has this item, or none."""
        expiries = dict(zip(map(encoded, item.values), item.expires, strict=True)) if item else {}
        theirs = sorted(expiries)
        record = self._after_maybe_sent(theirs)._without_outlived(theirs)._reconciled(theirs, merge)

        tokens = [item.token] if item else []
        has_replaced_all = not set(theirs) & set(record.mine)
        is_set_to_last = bool(record.own) and record.expires is None
        return Record(
            self.key,
            record.mine,
            record.own,
            expires=record.expires if is_set_to_last or not theirs else latest(expiries.values()),
            base=theirs,
            base_expires=[expiries[value] for value in theirs],
            etag=etag_of(item),
            tokens=tokens,
            seen=tokens if has_replaced_all else record.seen,
            rewrite=[value for value in record.rewrite if value in record.mine],
            is_in_doubt=record.is_in_doubt,
            edits=self.edits[-1:],
        )

    def next_write(self) -> tuple[Self, ItemWrite]:
        """The next step from `base` towards `mine`. No step removes a value that the user has not seen."""
        dropped = without(self.base, self.mine)
        added = self.own + without(self.mine, self.base + self.own)
        kept = without(self.mine, added)

        if self.rewrite:
            return self, self._write(self.rewrite)
        if not kept and len(added) <= 1:
            return self, self._write(added, etag=self.etag)
        if not dropped:
            return self, self._write(added)
        if self.seen:
            return self, self._write(added, token=self.seen[0])

        # The token of the dropped value was in an answer that got lost.
        if len(kept) <= 1:
            return self, self._write(kept or added, etag=self.etag)
        return replace(self, rewrite=kept, seen=self.tokens), self._write(kept)

    def confirmed(self, write: ItemWrite, token: str | None) -> Self:
        """The store has applied the write. `token` is from its answer, if that was seen."""
        # What a token has removed shows only in the item's next event.
        left = Record(self.key) if write.etag else self
        expiries = dict(zip(left.base, left.base_expires, strict=True)) | dict.fromkeys(write.values, write.expires)
        base = sorted(expiries)

        tokens = [token] if token and write.values else []
        was_replaced_meanwhile = bool(without(write.values, self.mine))
        is_own = write.values == self.own and write.expires == self.expires
        return replace(
            self,
            own=[] if is_own else self.own,
            base=base,
            base_expires=[expiries[value] for value in base],
            tokens=left.tokens + tokens,
            forgotten=[],
            seen=[seen for seen in left.seen if seen != write.token] + (tokens if was_replaced_meanwhile else []),
            rewrite=without(self.rewrite, write.values),
            edits=self.edits[-1:],
        )

    def _after_maybe_sent(self, theirs: Values) -> Self:
        if not self.maybe_sent or theirs == self.base:
            return self
        return self.rebased(self.maybe_sent) if self.maybe_sent[0] in theirs else replace(self, is_in_doubt=True)

    def _without_outlived(self, theirs: Values) -> Self:
        """A value that was set beside an expiring one is no edit of it, so `merge` must not get that as its base."""
        if not self.own or self.expires is not None:
            return self
        beside = without(self.mine, self.own) if theirs else self.mine
        gone = [value for value in without(beside, theirs) if self._base_expiry(value)]
        base = without(self.base, gone)
        mine = without(self.mine, without(gone, self.own))
        return replace(self, mine=mine, base=base, base_expires=[*map(self._base_expiry, base)])

    def _reconciled(self, theirs: Values, merge: MergeValues | None) -> Self:
        """Decides what the user sees after the store has gone from `base` to `theirs`."""
        has_outlasted_loss = bool(self.forgotten) and theirs in (self.forgotten, self.mine)
        if theirs == self.base or has_outlasted_loss:
            return self

        if merge:
            try:
                mine = merged(self.base, self.mine, theirs, merge)
                return replace(self, mine=mine, own=mine if self.own else [], seen=[], rewrite=[])
            except Exception:
                LOG.exception("`merge` has failed, so both values stay")

        dropped = without(self.base, self.mine)
        added = without(self.mine, self.base)
        return replace(self, mine=sorted({*without(theirs, dropped), *added, *self.own}))

    def _write(self, values: Values, *, etag: str | None = None, token: str | None = None) -> ItemWrite:
        return ItemWrite(self.key, values[:1], self.expiry_of(values[0]) if values else None, etag, token)

    def _base_expiry(self, value: str) -> float | None:
        return self.base_expires[self.base.index(value)] if value in self.base else None

    def _edits_with(self, edit: Edit) -> list[Edit]:
        earlier = self.edits[:-1]
        if self.edits and self.edits[-1].run != edit.run:
            earlier.append(self.edits[-1]._replace(values=self.mine))
        return [*earlier[: limits.COPY_ITEM_EDITS_MAX - 1], edit]


def merged(base: Values, mine: Values, theirs: Values, merge: MergeValues) -> Values:
    old, ours, others = (folded(values, merge) for values in (base, mine, theirs))
    if ours == old:
        return others
    if others == old or not (ours or others):
        return ours
    # Also if they are equal: two devices that each add 1 have made two edits.
    return merge(old, ours, others)


def folded(siblings: Values, merge: MergeValues) -> Values:
    result = siblings[:1]
    for value in siblings[1:]:
        result = merge([], result, [value])
    return result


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
