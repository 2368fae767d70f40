"""Chooses the items of each batch, so that an item that cannot be written does not block other items.

This state is kept only in memory, and is safe to lose.
"""

import time
from collections import Counter, deque
from collections.abc import Collection
from contextlib import closing
from typing import NamedTuple

from .. import _limits as limits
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
    fail: the parts of failed batches, and large items.
    """

    def __init__(self) -> None:
        self._suspects: deque[list[str]] = deque()
        self._is_turn_of_suspects = False

    def choose(self, step: Step, held: set[str]) -> list[Record]:
        ordinary, large = self._oldest(step, held.union(*self._suspects))
        if self._is_turn_of_suspects or not ordinary:
            self._is_turn_of_suspects = False
            if records := self._next_suspects(step, held) or [step.record(key) for key in large]:
                return records

        self._is_turn_of_suspects = True
        return [step.record(key) for key in ordinary]

    def split(self, records: list[Record]) -> None:
        """Splits a failed batch into two groups to retry separately, starting with the items that need the least extra
        space.
        """
        keys = [record.key for record in sorted(records, key=lambda record: record.growth)]
        shrinking = sum(record.growth <= 0 for record in records)
        middle = shrinking if 0 < shrinking < len(keys) else len(keys) // 2
        self._suspects.extendleft([keys[middle:], keys[:middle]])

    def take_larger(self, step: Step, refused: Record) -> list[str]:
        """Removes the items waiting for a retry that need at least as much extra space as `refused`, and returns their
        keys.

        `refused` has exceeded a quota, so these items would exceed it too.
        """

        def cannot_fit(record: Record) -> bool:
            # A new item may have hit a limit on the number of items, which says nothing about updates of existing
            # items.
            is_comparable = bool(refused.base) or not record.base
            return record.is_sendable and is_comparable and record.growth >= refused.growth

        larger = {key for group in self._suspects for key in group if cannot_fit(step.record(key))}
        self._suspects = deque([key for key in group if key not in larger] for group in self._suspects)
        return sorted(larger)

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


def is_large(record: Record) -> bool:
    return size_of(record.local) > limits.COPY_LARGE_ITEM_BYTES
