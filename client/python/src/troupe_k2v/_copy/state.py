"""What a copy's file holds beside its items. Every local call reads it, so it stays small."""

import json
import os
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Self

from .position import Position
from .receipt import Receipt, new_receipt_key
from .record import ABSENT
from .status import SyncError, SyncProgress


class Rank(IntEnum):
    """How much of the leader's work a process can do with its credentials and its `merge`."""

    CANNOT_READ = 0
    CANNOT_WRITE = 1
    CANNOT_MERGE = 2
    FULL = 3


@dataclass(frozen=True)
class Batch:
    """A batch whose outcome is not known. Its writes are in a table of their own."""

    id: str
    receipt_etag: str
    """It applies only while the receipt has this ETag."""
    doubtful_until: float = 0
    """If it could not be cancelled: when its last copy has expired, in Unix seconds by the nodes' time."""


@dataclass(frozen=True)
class Health:
    """What the process that syncs tells the others. The fields are those of `SyncStatus`."""

    live: bool = False
    offline: bool = False
    error: SyncError | None = None


@dataclass
class State:
    partition_key: str
    identity: str = field(default_factory=lambda: os.urandom(16).hex())
    """Tells this copy from one that was made in the same file after `erase`."""

    position: Position = field(default_factory=Position)
    progress: SyncProgress | None = SyncProgress(0, None)
    contended: list[str] = field(default_factory=list)
    """The items whose condition failed in the last batch, until a watch reports them."""
    forgetting_after: str | None = None
    """After a reset: the items beyond this key have yet to forget their bases."""
    clock_offset: int = 0
    """By how many seconds the store's clock was last ahead of this device's."""

    receipt: str = field(default_factory=new_receipt_key)
    receipt_etag: str = ABSENT
    batches: int = 0
    batch: Batch | None = None
    """The batch in flight."""
    doubtful: list[Batch] = field(default_factory=list)
    """Batches that have not been applied, but still can be: the store has refused their cancellation."""

    last_edit: int = 0
    instances: dict[str, int] = field(default_factory=dict)
    """The latest instances, each with the number of its last edit. Each `open` makes one."""
    predecessor: Receipt | None = None
    """If the file is from a backup, and until it has caught up: the last receipt of the device that it replaces."""

    unsent: int = 0
    blocked: int = 0
    """The unsent items that were refused, and are not due for another attempt."""
    item_changes: int = 0
    refusal_changes: int = 0
    """Both count up, so that other processes notice a change."""
    health: Health = Health()
    waiting_rank: int = 0
    """The highest rank among the processes that have waited for the lead since it was last taken."""

    asked: int = 0
    answered: int = 0
    """The calls of `sync` that have begun, and those that may end."""
    failed: int = 0
    failure: SyncError | None = None
    """Those that raise, and what."""
    answered_rank: int = 0
    failed_rank: int = 0
    """The ranks of the leaders that have last answered and failed."""

    def encode(self) -> str:
        return json.dumps(self, default=vars)

    @classmethod
    def decode(cls, text: str) -> Self:
        fields = json.loads(text)
        parts = {"progress": SyncProgress, "batch": Batch, "predecessor": Receipt, "failure": SyncError}
        for name, kind in parts.items():
            fields[name] = fields[name] and kind(**fields[name])
        fields["position"] = Position(**fields["position"])
        fields["doubtful"] = [Batch(**batch) for batch in fields["doubtful"]]

        error = fields["health"].pop("error")
        fields["health"] = Health(**fields["health"], error=error and SyncError(**error))
        return cls(**fields)
