"""Chooses the items of each batch, so that an item that cannot be written does not block other items.

This state is kept only in memory, and is safe to lose.
"""

import time
from collections import Counter, deque
from collections.abc import Collection
from contextlib import closing
from typing import NamedTuple

from .. import _limits as limits
from . import groups
from .receipt import Receipt
from .record import Record, size_of
from .step import Step


class Claim(NamedTuple):
    receipt: Receipt
    until: float


class Turns:
    """Prevents a slow device from starving on an item that a faster device keeps changing.

    After repeated conflicts, a device asks for a *turn* by listing the item in its receipt, which other devices watch.
    Those devices then hold back their writes of the item for a while.
    """

    def __init__(self) -> None:
        self.must_ask = False
        """Whether the next batch must omit the contended items, so that it succeeds and tells other devices to hold
        them back.
        """
        self._losses: Counter[str] = Counter()
        self._claims: dict[str, Claim] = {}

    def lose(self, keys: list[str]) -> None:
        """Records that the writes of `keys` lost to concurrent writes. After repeated losses, sets `must_ask`."""
        self._losses.update(keys)
        self.must_ask = any(self._losses[key] >= limits.COPY_LOSSES_TO_ASK for key in keys)

    def forget(self, keys: Collection[str]) -> None:
        for key in keys:
            del self._losses[key]

    def lost(self, times: int) -> list[str]:
        """Returns the keys of the items whose writes lost to a concurrent write at least `times` times in a row."""
        return [key for key, losses in self._losses.items() if losses >= times]

    def hear(self, receipt_key: str, receipt: Receipt) -> None:
        known = self._claims.get(receipt_key)
        if not receipt.wants:
            self._claims.pop(receipt_key, None)
        elif not known or known.receipt != receipt:
            wait = min(max(receipt.wait_ms, 0), limits.COPY_TURN_MAX * 1000) / 1000
            self._claims[receipt_key] = Claim(receipt, time.monotonic() + wait)

    def held(self) -> set[str]:
        """Returns the keys that the next batch must omit.

        These are the items that other devices have asked to hold back and, if `must_ask` is set, this device's own
        contended items.
        """
        now = time.monotonic()
        claimed = {key for claim in self._claims.values() if now < claim.until for key in claim.receipt.wants}
        wanted = set(self.lost(limits.COPY_LOSSES_TO_ASK))
        return claimed | wanted if self.must_ask else claimed - wanted


class Planner:
    """Chooses which unsent items go into each batch.

    Ordinary items are sent oldest first. Their batches alternate with batches of *suspects*, which are more likely to
    fail: the parts of failed batches, and large items. A batch consists of *units*, which it contains completely or not
    at all. A unit is a group (see groups.py), or else a single item.
    """

    def __init__(self) -> None:
        self._suspects: deque[list[str]] = deque()
        self._is_turn_of_suspects = False
        self._oversized: set[int] = set()
        """The groups that exceed one batch, and are sent in parts."""

    def choose(self, step: Step, held: set[str]) -> list[Record]:
        while True:
            records, waiting = self._with_groups(step, self._candidates(step, held), held)
            if records or not waiting:
                return records
            held = held | waiting

    def units_of(self, records: list[Record]) -> list[list[Record]]:
        units: dict[int | str, list[Record]] = {}
        for record in records:
            units.setdefault(record.group if self._is_tied(record) else record.key, []).append(record)
        return [*units.values()]

    def split(self, records: list[Record]) -> None:
        """Splits a failed batch into two parts to retry separately, starting with the units that need the least extra
        space.
        """
        units = sorted(self.units_of(records), key=_growth_of)
        shrinking = sum(_growth_of(unit) <= 0 for unit in units)
        middle = shrinking if 0 < shrinking < len(units) else len(units) // 2
        for part in (units[middle:], units[:middle]):
            self._suspects.appendleft([record.key for unit in part for record in unit])

    def send_in_parts(self, unit: list[Record]) -> bool:
        """Handles a `unit` whose request was too large, for example for a proxy. Returns whether to retry it in parts.

        That is the case for a group that exceeds an ordinary batch, unless one large item may be the cause.
        """
        if _size_of(unit) <= limits.COPY_BATCH_BYTES_MAX or any(map(is_large, unit)):
            return False
        self._oversized |= {record.group for record in unit}
        return True

    def take_larger(self, step: Step, refused: Record) -> list[str]:
        """Removes the items waiting for a retry that need at least as much extra space as `refused`, and returns their
        keys.

        `refused` has exceeded a quota, so these items would exceed it too.
        """

        if self._is_tied(refused):
            return []

        def cannot_fit(record: Record) -> bool:
            # A new item may have hit a limit on the number of items, which says nothing about updates of existing
            # items.
            is_comparable = (bool(refused.base) or not record.base) and not self._is_tied(record)
            return record.is_sendable and is_comparable and record.growth >= refused.growth

        larger = {key for group in self._suspects for key in group if cannot_fit(step.record(key))}
        self._suspects = deque([key for key in group if key not in larger] for group in self._suspects)
        return sorted(larger)

    def _is_tied(self, record: Record) -> bool:
        return bool(record.group) and record.group not in self._oversized

    def _candidates(self, step: Step, held: set[str]) -> list[Record]:
        ordinary, large = self._oldest(step, held.union(*self._suspects))
        if self._is_turn_of_suspects or not ordinary:
            self._is_turn_of_suspects = False
            if records := self._next_suspects(step, held) or [step.record(key) for key in large]:
                return records

        self._is_turn_of_suspects = True
        return [step.record(key) for key in ordinary]

    def _with_groups(self, step: Step, candidates: list[Record], held: set[str]) -> tuple[list[Record], set[str]]:
        """Returns a batch of the units that contain `candidates`, and the keys of the items that have to wait."""
        batch: list[Record] = []
        size = 0
        visited: set[str] = set()
        waiting: set[str] = set()
        for candidate in candidates:
            if candidate.key in visited:
                continue
            unit, waits = self._unit_of(step, candidate, held)
            keys = [record.key for record in unit]
            visited.update(keys, waits)
            waiting.update(waits)

            is_full = len(batch) + len(unit) > limits.COPY_BATCH_ITEMS_MAX
            fits = not is_full and not is_large(*unit) and size + _size_of(unit) <= limits.COPY_BATCH_BYTES_MAX
            if fits:
                batch += unit
                size += _size_of(unit)
            elif not batch:
                return unit, waiting
            elif len(unit) > 1:
                self._suspects.append(keys)
        return batch, waiting

    def _unit_of(self, step: Step, record: Record, held: set[str]) -> tuple[list[Record], list[str]]:
        """Returns the unit that contains `record`, or else the keys of the items that have to wait like `record`."""
        if not record.group:
            return [record], []

        members = groups.members(step, record.group) if self._is_tied(record) else None
        if members is None:
            self._oversized.add(record.group)
            waiting = [] if record.local else groups.waiting_deletions(step, record.group)
            return [] if waiting else [record], waiting

        keys = [member.key for member in members]
        if not all(member.is_sendable for member in members):
            groups.hold_back(step, keys)
            return [], keys
        return (members, []) if held.isdisjoint(keys) else ([], keys)

    def _oldest(self, step: Step, excluded: set[str]) -> tuple[list[str], list[str]]:
        """Returns the keys of the oldest sendable items that fit into one batch, and at most one key of a large item.

        The large item is the first one skipped during the search, and must be sent in a batch of its own.
        """
        ordinary: list[str] = []
        large: list[str] = []
        total = 0
        with closing(step.sendable()) as sendable:
            for key, size in sendable:
                if key in excluded:
                    continue
                if size > limits.COPY_LARGE_ITEM_BYTES:
                    large = large or [key]
                    continue

                total += size
                if total > limits.COPY_BATCH_BYTES_MAX or len(ordinary) == limits.COPY_BATCH_ITEMS_MAX:
                    break
                ordinary.append(key)
        return ordinary, large

    def _next_suspects(self, step: Step, held: set[str]) -> list[Record]:
        while self._suspects:
            group = [step.record(key) for key in self._suspects.popleft() if key not in held]
            if records := [record for record in group if record.is_sendable and not is_large(record)]:
                return records
        return []


def is_large(*unit: Record) -> bool:
    return _size_of(unit) > limits.COPY_LARGE_ITEM_BYTES


def _size_of(unit: Collection[Record]) -> int:
    return sum(size_of(record.local) for record in unit)


def _growth_of(unit: list[Record]) -> int:
    return sum(record.growth for record in unit)
