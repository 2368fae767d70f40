"""The sync state that a local copy's file stores besides the items. Every local call reads it, so it must
stay small.
"""

import json
import os
from dataclasses import dataclass, field
from enum import IntEnum
from typing import NamedTuple, Self

from .._errors import InvalidRequest
from .position import Position
from .receipt import Receipt, new_receipt_key
from .record import ABSENT
from .status import SyncError, SyncProgress

VERSION = 2
"""The version of the file's format. Raise it with each release that adds, renames or redefines anything in the file.

It is the field `version` of the state, which version 1 lacks. SQLite's `user_version` is left to the application, which
may add its own tables. The libraries that wrote version 1 fail on an unknown field, before they read or write any item.

So that any library can list and erase a newer file, all versions keep the `application_id`, the table `state` with the
fields of `Summary`, and the naming rule of `step.is_own_table`.
"""


class Rank(IntEnum):
    """How well a process can sync a shared local copy, given its credentials and whether it has a `merge` function.

    Only one process syncs at a time, and a process with a higher rank takes over.
    """

    CANNOT_READ = 0
    CANNOT_WRITE = 1
    CANNOT_MERGE = 2
    FULL = 3


@dataclass(frozen=True)
class Batch:
    """A batch of edits whose outcome is not yet known. Its writes are stored separately, in the table `batches`."""

    id: str
    receipt_etag: str
    """The batch's write condition: the server applies the batch only if the device's receipt item still has
    this ETag.
    """
    doubtful_until: float = 0
    """For a batch that could not be cancelled, the cluster time in Unix seconds after which no delayed request can
    apply it.
    """


@dataclass(frozen=True)
class Recovery:
    """What the server still has of the local copy's past, during the listing after a watch reset."""

    intact: int = -1
    """The newest version that the server is known to have. A record with a later version loses its base."""
    common: int = -1
    """The version of the checkpoint that is closest to the server's state."""
    doubts_edits: bool = False
    """Whether any unsent edit may have been sent, because the file was restored from a backup."""


@dataclass(frozen=True)
class Health:
    """The sync health that the syncing process publishes to other processes. The fields mean the same as in
    `SyncStatus`.
    """

    live: bool = False
    offline: bool = False
    error: SyncError | None = None


class Summary(NamedTuple):
    """The fields of `State` that every version of the file has."""

    partition_key: str
    identity: str
    unsent: int

    @classmethod
    def decode(cls, text: str) -> Self:
        fields = json.loads(text)
        return cls(*(fields[name] for name in cls._fields))


@dataclass
class State:
    partition_key: str
    identity: str = field(default_factory=lambda: os.urandom(16).hex())
    """A random id that distinguishes this local copy from one created in the same file after `erase`."""

    position: Position = field(default_factory=Position)
    progress: SyncProgress | None = SyncProgress(0, None)
    contended: list[str] = field(default_factory=list)
    """The keys of the items whose write condition failed in the last batch, until a watch delivers their new state."""
    forgetting_after: str | None = None
    """The progress of clearing the items' merge bases after a watch reset: items after this key remain. `None` when
    done.
    """
    recovery: Recovery | None = None
    versions: int = 0
    """The number of times that a record has got a new base. See `history`."""
    checkpointed: int = -1
    """The version of the newest checkpoint."""
    replacements: int = 0
    """The number of writes for which the replaced values were noted."""
    clock_offset: int = 0
    """The most recent estimate of how many seconds the cluster's clock is ahead of this device's clock."""

    receipt: str = field(default_factory=new_receipt_key)
    receipt_etag: str = ABSENT
    receipt_number: int = 0
    """The `number` of the last receipt that this file is known to have written."""
    batches: int = 0
    batch: Batch | None = None
    """The batch in flight, from just before it is sent until its result is known."""
    doubtful: list[Batch] = field(default_factory=list)
    """Batches that were not applied, but that a delayed request could still apply because the server rejected their
    cancellation.
    """

    last_edit: int = 0
    instances: dict[str, int] = field(default_factory=dict)
    """Maps the ids of the most recent instances (one per `LocalCopy.open`) to the number of their last edit."""
    predecessor: Receipt | None = None
    """The last receipt of another copy of this file, such as the original of a backup. It shows which edits were
    already sent. It is empty if the receipt was removed, so that nothing shows this.

    Nothing is sent while it is set. Cleared once the local copy has caught up.
    """

    unsent: int = 0
    blocked: int = 0
    """The number of unsent items that were rejected or held back, and are not yet due for a retry."""
    item_changes: int = 0
    refusal_changes: int = 0
    """Incremented when the list of rejected items changes, as `item_changes` is for items, so that other processes
    notice.
    """
    health: Health = Health()
    waiting_rank: int = 0
    """The highest `Rank` among the processes that have waited to sync this file since the current syncing process took
    over.
    """

    asked: int = 0
    answered: int = 0
    """The sequence number up to which `sync` calls have succeeded. `asked` is the number of the latest call."""
    failed: int = 0
    failure: SyncError | None = None
    """The error that `sync` calls with sequence numbers up to `failed` raise."""
    answered_rank: int = 0
    failed_rank: int = 0
    """The `Rank` of the syncing process that last failed a `sync` call. `answered_rank` is the same for the last
    success.
    """

    def encode(self) -> str:
        return json.dumps({"version": VERSION, **vars(self)}, default=vars)

    @classmethod
    def decode(cls, text: str) -> Self:
        """Parses the state of this or an earlier version. Fields that an earlier version lacks get their defaults.

        An old file is therefore upgraded by its first write, and can be read on a full disk. Raises `InvalidRequest`
        with the code `NewerVersion` for a later version.
        """
        fields = json.loads(text)
        if (version := fields.pop("version", 1)) > VERSION:
            problem = f"the local copy has the format version {version}, and this library knows only up to {VERSION}"
            raise InvalidRequest(f"{problem}: upgrade troupe-k2v, or erase the local copy", code="NewerVersion")
        # The first libraries that wrote version 1 had another name for this field.
        if "overtaken" in fields:
            fields["contended"] = fields.pop("overtaken")
        fields.setdefault("receipt_number", fields["batches"])

        parts = {"progress": SyncProgress, "batch": Batch, "predecessor": Receipt, "failure": SyncError}
        for name, kind in parts.items():
            fields[name] = fields[name] and kind(**fields[name])
        fields["recovery"] = (recovery := fields.get("recovery")) and Recovery(**recovery)
        fields["position"] = Position(**fields["position"])
        fields["doubtful"] = [Batch(**batch) for batch in fields["doubtful"]]

        error = fields["health"].pop("error")
        fields["health"] = Health(**fields["health"], error=error and SyncError(**error))
        return cls(**fields)
