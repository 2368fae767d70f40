"""`ChangeFeed`, which gives a backend the changes under a prefix, and keeps its progress in a file."""

import math
import os
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Self

from .. import _arguments as arguments
from .. import _limits as limits
from .._bucket import Prefix
from .._partition import BasePartition
from .driver import CopyDriver
from .items import LocalItem
from .key_ring import KeyRing
from .local_copy import LocalCopy, settings_for
from .status import error_of


@dataclass(frozen=True)
class FeedChange:
    """A change that a `ChangeFeed` delivers."""

    sequence: int
    """The change's place in the feed."""
    item: LocalItem
    """The item as it is now. If it was deleted, `item.exists` is false."""


class ChangeFeed:
    """The changes of all items under a prefix, including deletions. Each change is delivered at least once, also after
    restarts of the backend or the cluster, and after any time of absence.

    A new feed begins with all existing items. If an item changes several times before it is read, the feed delivers
    only its latest state. The file contains a copy of the items, so it needs about as much space as they do.
    """

    def __init__(self, local_copy: LocalCopy) -> None:
        self.local_copy = local_copy
        """The feed's read-only local copy, to ask for its status, to sync it, or to read other items."""
        self._driver = local_copy._driver

    @classmethod
    def open(
        cls,
        source: Prefix | BasePartition,
        path: str | os.PathLike[str],
        *,
        include: Callable[[str], bool] | None = None,
        encryption: KeyRing | None = None,
    ) -> Self:
        """Opens the feed in the dedicated file `path`, or creates the file. The feed needs only read access.

        `include(partition_key)` can leave out partitions. `encryption` is the key ring of encrypted values.
        """
        settings = settings_for(source, path, include, encryption, is_feed=True)
        return cls(LocalCopy(CopyDriver(source._caller, settings, None), settings))

    def read(self, limit: int = limits.FEED_CHANGES, timeout: float | None = None) -> list[FeedChange]:
        """Waits for changes that are not acknowledged, and returns up to `limit` of the oldest.

        The same changes are returned again until they are acknowledged. Returns an empty list if `timeout` seconds pass
        first. Keeps waiting through outages and rate limiting, and raises other errors, such as `Denied`. An item that
        cannot be decrypted raises `Unreadable` whenever no other change is queued, and is delivered once readable.
        """
        limit = min(arguments.count("limit", limit, least=1), sys.maxsize)
        deadline = time.monotonic() + (math.inf if timeout is None else arguments.seconds_or_zero("timeout", timeout))
        while True:
            changes = self._driver.changes
            if queued := self._driver.handle.queued_changes(limit):
                return [FeedChange(*fields) for fields in queued]

            status = self.local_copy.status
            if status.error and not status.offline and status.error.name != "SlowDown":
                raise error_of(status.error.name, status.error.code, status.error.message)
            if (remaining := deadline - time.monotonic()) <= 0:
                return []
            self._driver.await_change(changes, remaining)

    def acknowledge(self, change: FeedChange) -> None:
        """Records on disk that `change` and all earlier changes are processed."""
        self._driver.handle.acknowledge(arguments.check("change", change, FeedChange).sequence)

    def close(self) -> None:
        """Closes the feed. The changes that are not acknowledged are delivered again when it is next opened."""
        self.local_copy.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
