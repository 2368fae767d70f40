"""The types with which a local copy reports its sync status."""

from dataclasses import dataclass

from .._errors import Denied, InvalidRequest, K2VError, Unavailable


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
    refused: dict[str, SyncError]
    """The items whose edits were rejected or are held back, by sort key, each with its error.

    A rejected item is sent again after it is edited, when space is freed, and periodically. `sync` also resends it,
    unless the server rejected it as too large. `revert` discards the edit.

    Besides the server's error codes, there are:

    * `Undeliverable`: requests with this large item break off while other requests succeed, as at a proxy's size limit.
    * `MaybeSent`: the server may already have the edit, so the item is held back until `set`, `delete` or `revert`.
    * `HeldBack`: the edit waits for another edit of the same `set_many`.
    * `NeedsMerge`: a conflict is waiting for a process that has a `merge` function.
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


def summary_of(error: Exception) -> SyncError:
    return SyncError(type(error).__name__, error.code if isinstance(error, K2VError) else "", str(error))


def error_of(summary: SyncError) -> K2VError:
    kinds = {kind.__name__: kind for kind in (Denied, InvalidRequest, Unavailable)}
    return kinds.get(summary.name, K2VError)(summary.message, code=summary.code)
