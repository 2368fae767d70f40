"""A device's own item in the partition. Each batch writes it, on the condition of the one before."""

import json
import math
import os
from dataclasses import dataclass, field, replace
from typing import Self

from .. import _limits as limits
from .. import _wire as wire
from .._items import Item
from .record import Edit, Record, RemoteItem

RECEIPTS = "~copy/"
"""Begins the sort keys of receipts."""


@dataclass(frozen=True)
class Receipt:
    batch: str = ""
    """The id of the batch that wrote it. A cancellation has none."""
    number: int = 0
    """How many batches the device had prepared."""
    time: int = 0
    """When it was written, in Unix seconds."""
    instances: dict[str, int] = field(default_factory=dict)
    """The device's latest instances, each with the number of its last edit."""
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
                {str(instance): int(last_edit) for instance, last_edit in fields["instances"]},
                [int(since) for since in fields["left"]],
                [str(key) for key in fields.get("wants", [])],
                int(fields.get("waitMs", 0)),
            )
        except (ValueError, LookupError, TypeError, OverflowError, RecursionError):
            return cls()

    def encode(self) -> bytes:
        instances = list(self.instances.items())
        fields = {
            "batch": self.batch,
            "number": self.number,
            "time": self.time,
            "instances": instances,
            "left": self.left,
        }
        if self.wants:
            fields |= {"wants": self.wants, "waitMs": self.wait_ms}

        body = wire.body(fields)
        return body.ljust(math.ceil(len(body) / limits.COPY_RECEIPT_BLOCK_BYTES) * limits.COPY_RECEIPT_BLOCK_BYTES)

    def account_for(self, record: Record, item: RemoteItem, last_edit: int) -> Record:
        """Bases a record from a backup on what the receipt's writer has sent of it, or marks it as in doubt.

        `item` is what the store has now. No edit after the number `last_edit` can be from the backup.
        """
        is_unchanged = item.values and item.etag == record.etag
        if is_unchanged or record.since in self.left or record.forgotten:
            return record

        may_be_left = len(self.left) >= limits.COPY_RECEIPT_LEFT_MAX and record.since > self.left[-1]
        edits = [edit for edit in record.edits if edit.number <= last_edit and self._may_cover(edit)]
        for edit in reversed(edits):
            values = record.local if edit.values is None else edit.values
            is_certain = edit.instance in self.instances and not may_be_left and not record.may_lack_edits_after(edit)
            if is_certain or values == item.values:
                return record.rebased(values)
            if edit.instance in self.instances:
                break
        return replace(record, is_in_doubt=True) if edits else record

    def _may_cover(self, edit: Edit) -> bool:
        if edit.instance in self.instances:
            return edit.number <= self.instances[edit.instance]
        return len(self.instances) >= limits.COPY_INSTANCES_MAX and edit.number < min(self.instances.values())


def new_receipt_key() -> str:
    return RECEIPTS + os.urandom(16).hex()
