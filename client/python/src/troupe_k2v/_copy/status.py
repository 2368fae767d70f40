"""The types with which a local copy reports its sync status and its errors."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeAlias

from .._errors import (
    Conflict,
    Denied,
    InvalidRequest,
    K2VError,
    OutcomeUnknown,
    PreconditionFailed,
    SlowDown,
    Unavailable,
)

ERROR_CLASSES: dict[str, type[K2VError]] = {
    kind.__name__: kind
    for kind in (K2VError, Conflict, Denied, InvalidRequest, OutcomeUnknown, PreconditionFailed, SlowDown, Unavailable)
}
"""The classes that the engine tells apart, by their names."""

ErrorFields: TypeAlias = tuple[str, str, str]
"""A `SyncError`, as the engine returns it."""

StatusFields: TypeAlias = tuple[
    bool, bool, int, list[tuple[tuple[str, str], ErrorFields]], ErrorFields | None, tuple[int, int | None] | None
]
"""A `SyncStatus`, as the engine returns it."""


@dataclass(frozen=True)
class SyncError:
    """A serializable summary of a sync error: the exception's class name, its code (or an empty string), and its
    message.
    """

    name: str
    code: str
    message: str


@dataclass(frozen=True)
class SyncProgress:
    """The progress of an initial sync: the number of items received, and the approximate total, or `None` if not yet
    known.
    """

    received: int
    total: int | None


@dataclass(frozen=True)
class SyncStatus:
    """The sync status of a local copy, as returned by `LocalCopy.status`."""

    live: bool
    """Whether the local copy has caught up with the server, is receiving its changes, and is sending edits
    successfully.
    """
    offline: bool
    """Whether the last sync attempt failed because no node could serve it."""
    unsent: int
    """The number of items with local edits that the server has not confirmed."""
    refused: dict[Any, SyncError]
    """The items whose edits were rejected or are held back, each with its error. The keys are sort keys, or in a local
    copy of a prefix, pairs of a partition key and a sort key.

    A rejected item is sent again after it is edited, when space is freed, and periodically. `sync` also resends it,
    unless the server rejected it as too large. `revert` discards the edit.

    Besides the server's error codes, there are:

    * `Undeliverable`: requests with this large item break off while other requests succeed, as at a proxy's size limit.
    * `MaybeSent`: the server may already have the edit, so the item is held back until `set`, `delete` or `revert`.
    * `HeldBack`: the edit waits for another edit of the same `set_many`.
    * `NeedsMerge`: a conflict is waiting for a process that has a `merge` function.
    * `NeedsKey`: the partition is encrypted, and the local copy was created without `encryption`.
    * `Unreadable`: the key ring cannot decrypt the server's value. See `LocalCopy.discard_unreadable`.
    """
    error: SyncError | None
    """The error of the last sync attempt if it failed, or otherwise the most recent error in `refused`.

    Besides the server's error codes, there are `DeviceFull`, `UnknownStore` (see `LocalCopy.accept_store`), and
    `Contended` while an edit keeps losing to concurrent writes.
    """
    progress: SyncProgress | None
    """The progress of a full listing of the partition, or `None` if no listing is pending.

    A full listing happens during the initial sync, and again after the server has lost writes.
    """


@dataclass(frozen=True)
class StoredCopy:
    """A local copy's file as found by `LocalCopy.list_all`, whether or not a process has it open."""

    path: Path
    partition_key: str
    """The key of the partition, or the prefix if `is_prefix` is true."""
    unsent: int
    """The number of items with local edits that the server has not confirmed."""
    is_prefix: bool = False


def status_of(fields: StatusFields, public_key: Callable[[tuple[str, str]], object]) -> SyncStatus:
    live, offline, unsent, refusals, error, progress = fields
    refused = {public_key(key): SyncError(*refusal) for key, refusal in refusals}
    return SyncStatus(live, offline, unsent, refused, error and SyncError(*error), progress and SyncProgress(*progress))


def error_of(name: str, code: str, message: str) -> K2VError:
    error = ERROR_CLASSES[name](message)
    error.code = code
    return error
