"""What a copy tells about its syncing."""

from dataclasses import dataclass

from .._errors import Denied, InvalidRequest, K2VError, Unavailable


@dataclass(frozen=True)
class SyncError:
    """What all processes know of an error: the name of its class, its code or "", and the message."""

    name: str
    code: str
    message: str


@dataclass(frozen=True)
class SyncProgress:
    """How many items a first sync has received, and about how many there are, once that is known."""

    received: int
    total: int | None


@dataclass(frozen=True)
class SyncStatus:
    live: bool
    """Whether the copy has caught up with the store, follows its changes, and gets its edits through."""
    offline: bool
    """Whether the last attempt reached no node that could serve it."""
    unsent: int
    """The number of items with edits that the store has not confirmed."""
    refused: dict[str, SyncError]
    """Those that the store refuses. They are sent again after an edit, when room is freed, and at times.

    `sync` sends them too, unless they are too large. `revert` gives one up. The code `Undeliverable` marks a large
    item whose requests break off while others pass, as at a proxy's limit. With `MaybeSent`, the copy itself holds back
    an item that may have an edit twice, until `set`, `delete` or `revert`. With `NeedsMerge`, a conflict waits for a
    process that has a `merge`.
    """
    error: SyncError | None
    """Why the last attempt failed, or else the last refusal.

    Beside the server's codes there are `DeviceFull`, and `Contended` while another writer keeps overtaking an edit.
    """
    progress: SyncProgress | None
    """Present until the copy has listed the partition: at first, and again after the store has lost writes."""


def summary_of(error: Exception) -> SyncError:
    return SyncError(type(error).__name__, error.code if isinstance(error, K2VError) else "", str(error))


def error_of(summary: SyncError) -> K2VError:
    kinds = {kind.__name__: kind for kind in (Denied, InvalidRequest, Unavailable)}
    return kinds.get(summary.name, K2VError)(summary.message, code=summary.code)
