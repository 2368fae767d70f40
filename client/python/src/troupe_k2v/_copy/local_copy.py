"""The public API of a local copy. Only `sync` and `remove_receipts` wait for the network."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Self, TypeAlias

from .. import _arguments as arguments
from .._arguments import Duration
from .._blocking import Partition
from .._bucket import Prefix
from .._errors import InvalidRequest, PreconditionFailed
from .._partition import BasePartition
from .._receipts import RECEIPTS
from .driver import ChangedKeys, CopyDriver, Settings
from .functions import Merge, adapt_merge
from .index import Index, LocalIndex
from .key_ring import KeyRing
from .partition import BaseLocalCopy, LocalPartition, item_key, text_of
from .process import native
from .status import StoredCopy, SyncStatus, status_of

OnChange: TypeAlias = Callable[[set[Any] | None], object]


class LocalCopy(BaseLocalCopy):
    """A copy of a partition or a prefix in an SQLite file. It works offline, and syncs in a background thread.

    Each edit takes effect exactly once, and all devices converge to the same content. If the server loses writes, the
    local copy writes back the items that it has. Threads may share the object, and processes may share the file. The
    idle local copies of a bucket share one connection. Each device that writes adds one bookkeeping item to the
    partition: its *receipt*, whose sort key begins with `~copy/`.

    An edit is on disk when its method returns. If the disk is full, the method raises `K2VError` with the code
    `DeviceFull` and changes nothing. The local copy can still be opened, read and erased then.

    A forked process finds its parent's local copies closed, and may open them again. While a local copy is open, its
    process must not use the file through another SQLite library, such as the module `sqlite3`.
    """

    def __init__(self, driver: CopyDriver, settings: Settings) -> None:
        super().__init__(driver.handle, None if settings.is_prefix else settings.key)
        self._driver = driver

    @classmethod
    def open(
        cls,
        partition: BasePartition | Prefix,
        path: str | os.PathLike[str],
        *,
        merge: Merge | None = None,
        on_change: OnChange | None = None,
        background: bool = True,
        include: Callable[[str], bool] | None = None,
        newest_first: bool = False,
        indexes: Mapping[str, Index] | None = None,
        encryption: KeyRing | None = None,
    ) -> Self:
        """Opens the local copy of `partition` in the dedicated file `path`, or creates the file with mode 0600.

        Pass `bucket.prefix(...)` instead of a partition to cover all partitions under a prefix, including later ones.
        `include(partition_key)` then chooses the partitions that the device holds. With `newest_first`, the greatest
        keys arrive first. `indexes` defines what `index` can query, and `encryption` encrypts the values end to end.

        If `background` is false, the local copy syncs only during calls of `sync`.

        Give each user a separate directory, because a file's unsent edits are sent with the credentials of whoever
        opens it.

        The file of an earlier library is upgraded. The file of a later library is left unchanged, and raises
        `InvalidRequest` with the code `NewerVersion`. `list_all` and `erase_all` accept files of all versions.

        `merge(base, local, remote)` returns the new value of an item that has changed both locally and on the server,
        even to the same value. A side that deleted the item has `exists == False`. So does `base` if the item is new.
        The base is unknown for siblings that were created elsewhere, and sometimes after the server has lost writes.
        Reading it then raises, so check `base.is_unknown` first if the function can do without a base.

        Without `merge`, both values are kept as siblings, and a value wins over a deletion. The same happens if `merge`
        raises, and the exception is logged. If the item is edited while `merge` runs, `merge` is called again. Siblings
        that are already in the file are merged once the local copy has caught up. Pass the same `merge` in every
        process that edits. A process that only reads does not need one.

        `on_change` is called after each change of items or of `status`. It receives the keys of the changed items, or
        `None` if any item may have changed, as when another process has written. In a local copy of a prefix, each key
        is a pair of a partition key and a sort key.

        The functions run in background threads, and `merge` also runs within a `set` of an item that has changed since
        it was read. None of them may call `sync`, and only `on_change` may edit the local copy.
        """
        for name, function in (("merge", merge), ("on_change", on_change)):
            if function is not None:
                arguments.function(name, function)
        settings = replace(
            settings_for(partition, path, include, encryption),
            merge=None if merge is None else adapt_merge(merge),
            background=bool(background),
            newest_first=arguments.check("newest_first", newest_first, bool),
            indexes={} if indexes is None else _adapt_indexes(indexes),
        )

        def announce(keys: ChangedKeys) -> None:
            assert on_change is not None
            on_change(None if keys is None else {key if settings.is_prefix else key[1] for key in keys})

        return cls(CopyDriver(partition._caller, settings, None if on_change is None else announce), settings)

    @staticmethod
    def list_all(folder: str | os.PathLike[str]) -> list[StoredCopy]:
        """Returns the local copies in a directory, sorted by path. Skips subdirectories and other files, and works
        offline.
        """
        return [StoredCopy(*fields) for fields in native.list_all(_resolved(folder))]

    @staticmethod
    def erase_all(folder: str | os.PathLike[str], *, discard_unsent: bool = False) -> None:
        """Erases all local copies that `list_all` finds in a directory, and closes them in all processes.

        Their receipts (per-device bookkeeping items) remain on the server.

        If any local copy has unsent edits and `discard_unsent` is false, raises `Conflict` with the code `Unsent` and
        erases nothing. An edit that another process makes during the call raises the same error, but local copies
        without unsent edits may be erased by then.

        An unreadable file is left in place, and `InvalidRequest` names it. Because that file may contain unsent edits,
        the other local copies are then erased only with `discard_unsent`.

        Items are overwritten before their file is removed. Windows cannot remove an open file, so there the call waits
        up to five seconds per file for other processes to close it. After that, the emptied file remains until the next
        call.
        """
        native.erase_all(_resolved(folder), arguments.check("discard_unsent", discard_unsent, bool))

    @staticmethod
    def remove_receipts(partition: Partition, *, unused_for: Duration) -> int:
        """Deletes the receipts of devices that have not written for `unused_for`, and returns how many were deleted.

        A receipt is the bookkeeping item that each writing device keeps in the partition. `unused_for` must be at least
        a day.

        A device that comes back later keeps its edits, and writes a new receipt. It reports `MaybeSent` for unsent
        edits whose items have changed, so choose a period of months. It can apply an edit twice only if it had never
        seen its receipt, as after a lost response to its very first batch.
        """
        arguments.check("partition", partition, Partition)
        seconds = arguments.seconds("unused_for", unused_for)
        if seconds < native.RECEIPT_UNUSED_MIN:
            raise InvalidRequest("unused_for must be at least a day: a device that is in use needs its receipt")

        removed = 0
        for item in partition.items(prefix=RECEIPTS):
            written_at = native.receipt_time(item.values[0]) if item else None
            if written_at and written_at < partition._caller.clock.node_time() - seconds:
                # The delete is conditional, because the device may write again at this very moment.
                with suppress(PreconditionFailed):
                    partition.delete(item.sort_key, etag=item.etag)
                    removed += 1
        return removed

    @property
    def status(self) -> SyncStatus:
        """The current sync status, including the number of unsent edits and the last error."""
        return status_of(self._handle.status(), self._public_key)

    def unsent_keys(self) -> list[Any]:
        """Returns the keys of the items with unsent edits, oldest edit first, in the form that `on_change` gets."""
        return [self._public_key(key) for key in self._handle.unsent()]

    def partition(self, partition_key: str) -> LocalPartition:
        """Returns the item calls for one partition of the local copy. The partition need not exist yet."""
        return LocalPartition(self._handle, text_of("the partition key", arguments.key("partition_key", partition_key)))

    def partitions(self) -> list[str]:
        """Returns the keys of the partitions that have items on this device, in ascending order."""
        return self._handle.partitions()

    def set_include(self, include: Callable[[str], bool] | None) -> None:
        """Replaces the function `include` of `open`. A partition is dropped only after its edits are sent."""
        if include is not None:
            arguments.function("include", include)
        self._handle.set_include(include)

    def move(self, source: str | tuple[str, str], target: str | tuple[str, str]) -> None:
        """Moves an item. Each key is a pair of a partition key and a sort key, or a sort key in a single partition.

        The server deletes the source only once it has the target, and an edit that another device has made to the
        source meanwhile survives. The move replaces a target that this device has seen. If another device has deleted
        the source meanwhile, the item still arrives at the target. Raises an error with the code `NoSuchKey` if the
        source does not exist on this device.
        """
        keys = (item_key((self._partition_key(), key) if isinstance(key, str) else key) for key in (source, target))
        self._handle.move_item(*keys)

    def index(self, name: str) -> LocalIndex:
        """Returns one of the `indexes` that were passed to `open`."""
        return LocalIndex(self._handle, text_of("name", name))

    def sync(self, timeout: float | None = None) -> bool:
        """Waits until the local copy has all changes made on the server before this call, and the server has
        confirmed every local edit.

        If edits are rejected or held back, syncs everything else, and then raises `Conflict` with the code `Unsent`.
        `status.refused` lists these edits.

        Keeps waiting through outages and rate limiting, and raises other errors, such as `Denied`. Returns false if
        `timeout` seconds pass first. After an error or a timeout, syncing continues only if the local copy was opened
        with `background`.
        """
        return self._driver.sync(math.inf if timeout is None else timeout)

    def suspend(self) -> None:
        """Stops syncing until `resume`. When the call returns, the copy has no request in flight and locks no file."""
        self._driver.suspend()

    def resume(self) -> None:
        """Continues to sync after `suspend`, without waiting for a backoff."""
        self._handle.resume()

    def network_changed(self) -> None:
        """Reconnects at once. Call this when the system reports another network, or the end of a sleep."""
        self._driver.network_changed()

    def accept_store(self) -> None:
        """Resolves the error `UnknownStore` by uploading the local copy's items to the bucket that it now reaches.

        A local copy syncs only with the bucket that it first synced with, or one that was restored from that bucket.
        After this call, it merges its items with the other bucket's items, and belongs to that bucket. To start over
        instead, call `erase`. Raises `InvalidRequest` unless `status.error` has the code `UnknownStore`.
        """
        self._handle.accept_store()

    def close(self) -> None:
        """Closes the local copy. Unsent edits stay in the file. Later calls raise `InvalidRequest` with the code
        `Closed`.
        """
        self._handle.close()
        self._driver.join()

    def erase(self, *, discard_unsent: bool = False) -> None:
        """Deletes the file, and closes the local copy in all processes. The items on the server are not affected.

        If there are unsent edits and `discard_unsent` is false, raises `Conflict` with the code `Unsent`.

        If the application has added its own tables, the file remains and only the local copy's tables are emptied. On
        Windows, the emptied file also remains if it is still open after five seconds, as in `erase_all`.
        """
        self._handle.erase(arguments.check("discard_unsent", discard_unsent, bool))
        self._driver.join()
        native.remove_erased(self._driver.path)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _public_key(self, key: tuple[str, str]) -> str | tuple[str, str]:
        return key if self._only_partition is None else key[1]


def settings_for(
    source: BasePartition | Prefix,
    path: str | os.PathLike[str],
    include: Callable[[str], bool] | None,
    encryption: KeyRing | None,
    *,
    is_feed: bool = False,
) -> Settings:
    """Checks the arguments that a local copy shares with a change feed."""
    is_prefix = isinstance(source, Prefix)
    key = source.prefix if isinstance(source, Prefix) else arguments.check("partition", source, BasePartition).key
    if include is not None:
        arguments.function("include", include)
    return Settings(
        path=_resolved(path),
        key=text_of("the partition key", key),
        is_prefix=is_prefix,
        include=include,
        is_feed=is_feed,
        encryption=None if encryption is None else arguments.check("encryption", encryption, KeyRing)._keys,
    )


def _adapt_indexes(indexes: Mapping[str, Index]) -> dict[str, tuple[int, Callable[..., object]]]:
    if not isinstance(indexes, Mapping):
        raise InvalidRequest(f"indexes must map names to `Index` objects, and not be a {type(indexes).__name__}")
    checked = {text_of("an index's name", name): arguments.check(name, each, Index) for name, each in indexes.items()}
    return {name: (index.version, index._keys_of) for name, index in checked.items()}


def _resolved(path: str | os.PathLike[str]) -> Path:
    return Path(path).expanduser().resolve()
