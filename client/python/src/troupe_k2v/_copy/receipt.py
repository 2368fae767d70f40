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
from .._receipts import RECEIPTS
from .record import Edit, Record, RemoteItem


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
    cancels: str = ""
    """The first half of the id of the batch that this receipt has cancelled. It is stored as `of`, which makes a
    cancellation exactly as long as a batch's receipt, so that it fits into a full account.
    """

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
                str(fields.get("of", "")),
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
        if self.cancels:
            fields["of"] = self.cancels
        if self.wants:
            fields |= {"wants": self.wants, "waitMs": self.wait_ms}

        body = wire.body(fields)
        return body.ljust(math.ceil(len(body) / limits.COPY_RECEIPT_BLOCK_BYTES) * limits.COPY_RECEIPT_BLOCK_BYTES)

    def names(self, batch_id: str) -> bool:
        """Returns whether this receipt was written by the batch `batch_id`, or by its cancellation."""
        return self.batch == batch_id or self.cancels == short_id(batch_id)

    def last_shared_edit(self, instances: dict[str, int], last_edit: int) -> float:
        """Returns the number of the last edit that a file with these `instances` shares with this receipt's writer.

        `last_edit` is the file's last edit when it was opened, which is assumed if the instances are forgotten.
        """
        if not self.number:
            return math.inf
        if shared := [
            min(number, self.instances[name]) for name, number in instances.items() if name in self.instances
        ]:
            return max(shared)
        return last_edit if max(len(instances), len(self.instances)) >= limits.COPY_INSTANCES_MAX else 0

    def account_for(self, record: Record, item: RemoteItem, last_edit: int) -> Record:
        """Adjusts a record of a restored or copied file, so that an edit that both files have is not applied twice.

        `self` is the other file's last receipt. If it shows that an edit was sent, that edit's values become the
        record's merge base. If the other file may have sent an edit, or may still send it, the record is marked
        `is_in_doubt`.

        `item` is the server's current item. Edits with numbers above `last_edit` were made after this file was opened.
        """
        is_inherited = record.is_inherited
        record = replace(record, is_inherited=False)
        doubted = replace(record, is_in_doubt=True)
        if record.is_recovering:
            return record
        if not self.number:
            return doubted if is_inherited and not record.maybe_sent and item.values != record.base else record

        is_unchanged = item.values and item.etag == record.etag
        if is_unchanged or record.since in self.left:
            return doubted if is_inherited else record
        # An instance that was open while the file was copied has overwritten the edit that the other file knows.
        if is_inherited and any(edit.number > self.instances.get(edit.instance, math.inf) for edit in record.edits):
            return doubted

        may_be_left = len(self.left) >= limits.COPY_RECEIPT_LEFT_MAX and record.since > self.left[-1]
        edits = [edit for edit in record.edits if self._may_cover(edit, last_edit)]
        for edit in reversed(edits):
            values = record.local if edit.values is None else edit.values
            is_certain = edit.instance in self.instances and not may_be_left and not record.may_lack_edits_after(edit)
            # With a `merge`, another device may have made an equal edit, and two edits that add 1 both count.
            if is_certain or (values == item.values and not record.expects_merge):
                return record.rebased(values)
            if edit.instance in self.instances:
                break
        return doubted if edits or is_inherited else record

    def _may_cover(self, edit: Edit, last_edit: int) -> bool:
        if edit.instance in self.instances:
            return edit.number <= self.instances[edit.instance]
        may_be_forgotten = len(self.instances) >= limits.COPY_INSTANCES_MAX and edit.number <= last_edit
        return may_be_forgotten and edit.number < min(self.instances.values())


def short_id(batch_id: str) -> str:
    return batch_id[:8]


def new_receipt_key() -> str:
    return RECEIPTS + os.urandom(16).hex()
