"""A device's own item in the partition. Each batch writes it, on the condition of the one before."""

import json
import math
import os
from dataclasses import dataclass, field
from typing import Self

from .. import _limits as limits
from .. import _wire as wire
from .._items import Item
from .record import Record, Values, encoded

RECEIPTS = "~copy/"
"""Begins the sort keys of receipts."""


@dataclass(frozen=True)
class Receipt:
    batch: str = ""
    """The id of the batch that wrote it. A fence has none."""
    number: int = 0
    """How many batches the device had prepared."""
    time: int = 0
    """When it was written, in Unix seconds."""
    runs: dict[str, int] = field(default_factory=dict)
    """The device's latest runs, each with the number of its last edit."""
    left: list[int] = field(default_factory=list)
    """The lowest `since` of the items that stayed unsent, ascending."""
    wants: list[str] = field(default_factory=list)
    """The keys that other devices are asked to hold back, for at most `wait_ms`."""
    wait_ms: int = 0

    @classmethod
    def of(cls, item: Item | None) -> Self:
        """Empty if the item is missing or malformed: anyone who may write the partition can change it."""
        try:
            fields = json.loads(item.values[0]) if item else {}
            return cls(
                str(fields["batch"]),
                int(fields["number"]),
                int(fields["time"]),
                {str(run): int(last_edit) for run, last_edit in fields["runs"]},
                [int(since) for since in fields["left"]],
                [str(key) for key in fields.get("wants", [])],
                int(fields.get("waitMs", 0)),
            )
        except (ValueError, LookupError, TypeError, OverflowError, RecursionError):
            return cls()

    def encode(self) -> bytes:
        runs = list(self.runs.items())
        fields = {"batch": self.batch, "number": self.number, "time": self.time, "runs": runs, "left": self.left}
        if self.wants:
            fields |= {"wants": self.wants, "waitMs": self.wait_ms}

        body = wire.body(fields)
        return body.ljust(math.ceil(len(body) / limits.COPY_RECEIPT_BLOCK_BYTES) * limits.COPY_RECEIPT_BLOCK_BYTES)

    def sent_values(self, record: Record, item: Item | None, last_edit: int) -> Values | None:
        """What the receipt's writer has sent of a record from its backup, if anything.

        `item` is what the store has now. No edit after the number `last_edit` can be from the backup.
        """
        is_unchanged = item and item.etag == record.etag
        is_beyond_list = len(self.left) >= limits.COPY_RECEIPT_LEFT_MAX and record.since > self.left[-1]
        may_be_left = record.since in self.left or is_beyond_list
        if is_unchanged or may_be_left or record.forgotten:
            return None

        theirs = sorted(map(encoded, item.values)) if item else []
        has_dropped_runs = len(self.runs) >= limits.COPY_RUNS_MAX
        for edit in reversed(record.edits):
            values = record.mine if edit.values is None else edit.values
            is_known = edit.number <= self.runs.get(edit.run, 0) or (has_dropped_runs and values == theirs)
            if is_known and edit.number <= last_edit:
                return values
        return None


def new_receipt_key() -> str:
    return RECEIPTS + os.urandom(16).hex()
