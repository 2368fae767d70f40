"""The *receipt*: a per-device item in the partition that records which of the device's batches was applied last.

Every batch also writes the receipt, conditional on the receipt's previous ETag.
"""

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
"""The sort key prefix of receipts, the bookkeeping items in which each device records its last batch."""


@dataclass(frozen=True)
class Receipt:
    """The content of a device's receipt item, which records the device's last applied batch on the server."""

    batch: str = ""
    """The id of the batch that wrote this receipt. Empty if the receipt was written to cancel a batch."""
    number: int = 0
    """The number of batches that the device had prepared when it wrote this receipt."""
    time: int = 0
    """The time at which this receipt was written, in Unix seconds."""
    instances: dict[str, int] = field(default_factory=dict)
    """Maps the ids of the device's most recent instances (one per `LocalCopy.open`) to the number of their
    last edit.
    """
    left: list[int] = field(default_factory=list)
    """Identifies the oldest items that remained unsent after this batch, by their `Record.since` edit numbers in
    ascending order.
    """
    wants: list[str] = field(default_factory=list)
    """The keys of contended items that other devices are asked not to write, for at most `wait_ms` milliseconds."""
    wait_ms: int = 0

    @classmethod
    def of(cls, item: Item | None) -> Self:
        """Parses a receipt from its item. Returns an empty receipt if the item is missing or malformed.

        The item is untrusted, because any client that may write to the partition can change it.
        """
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
        """Adjusts a record that was restored from a backup, so that edits sent by the original device are not applied
        twice.

        `self` is the original device's last receipt. If it shows that an edit was sent, that edit's values become the
        record's merge base. If this cannot be determined, the record is marked `is_in_doubt`.

        `item` is the server's current item. Edits with numbers above `last_edit` were made after the restore.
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
