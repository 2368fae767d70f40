"""The public API of a local copy. Only `sync` and `remove_receipts` wait for the network."""

import math
import os
import sqlite3
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Never, Self

from .. import _arguments as arguments
from .. import _limits as limits
from .. import _wire as wire
from .._arguments import DELETE, OMITTED, Delete, Duration, Omitted
from .._asyncio import AsyncPartition
from .._blocking import Partition
from .._errors import InvalidRequest
from .._items import Content, Value, encode_text
from .._partition import BasePartition
from . import remote, stored
from .disk import Disk
from .receipt import RECEIPTS
from .receiver import Merge
from .record import Edit, Record, Values, values_of
from .sender import PASSING_REFUSALS, UNDELIVERABLE
from .status import SyncStatus, error_of
from .step import KeyRange, Step
from .stored import StoredCopy
from .syncer import OnChange, Syncer


@dataclass(frozen=True)
class LocalItem(Content):
    """An item as a `LocalCopy` sees it, including local edits.

    After a conflict that no `merge` function resolved, the item has several values until it is set again.
    """

    is_unsent: bool
    """Whether the item has a local edit that the server has not confirmed."""


class LocalCopy:
    """A copy of a partition in an SQLite file. It works offline, and syncs with the server in a background thread.

    Each edit takes effect exactly once, and all devices converge to the same content. If the server loses writes, the
    local copy writes back the items that it has. Threads may share the object, and processes may share the file. The
    idle local copies of a bucket share one connection. Each device that writes adds one bookkeeping item to the
    partition: its *receipt*, whose sort key begins with `~copy/`.

    An edit is on disk when its method returns. If the disk is full, the method raises `K2VError` with the code
    `DeviceFull` and changes nothing. The local copy can still be opened, read and erased then.
    """

    def __init__(self, disk: Disk, syncer: Syncer) -> None:
        self._disk = disk
        self._syncer = syncer
        self._instance = os.urandom(4).hex()

    @classmethod
    def open(
        cls,
        partition: BasePartition,
        path: str | os.PathLike[str],
        *,
        merge: Merge | None = None,
        on_change: OnChange | None = None,
        background: bool = True,
    ) -> Self:
        """Opens the local copy of `partition` in the dedicated file `path`, or creates the file with mode 0600.

        If `background` is false, the local copy syncs only during calls of `sync`.

        Give each user a separate directory, because a file's unsent edits are sent with the credentials of whoever
        opens it.

        The file of an earlier library is upgraded. The file of a later library is left unchanged, and raises
        `InvalidRequest` with the code `NewerVersion`. `list_all` and `erase_all` accept files of all versions.

        `merge(base, local, remote)` returns the new value of an item that has changed both locally and on the server,
        even to the same value. A side that deleted the item has `exists == False`. So does `base` if the item is new,
        or if `base.is_unknown` is true. The base is unknown for siblings that were created elsewhere, and after the
        server has lost writes.

        Without `merge`, both values are kept as siblings, and a value wins over a deletion. The same happens if `merge`
        raises, and the exception is logged. If the item is edited while `merge` runs, `merge` is called again. Siblings
        that are already in the file are merged once the local copy has caught up. Pass the same `merge` in every
        process that edits. A process that only reads does not need one.

        `on_change` is called after each change of items or of `status`. It receives the keys of the changed items, or
        `None` if another process has changed items. Both callbacks run in the background thread. Neither may call
        `sync`, and `merge` must not edit the local copy.
        """
        arguments.check("partition", partition, BasePartition)
        for name, function in (("merge", merge), ("on_change", on_change)):
            if function is not None:
                arguments.function(name, function)

        file = Path(path).expanduser().resolve()
        try:
            with ExitStack() as unless_opened:
                disk = Disk(file, partition.key)
                unless_opened.callback(disk.close)
                syncer = Syncer(AsyncPartition(partition._caller, partition.key), disk, merge, on_change, background)
                unless_opened.pop_all()
        except (sqlite3.Error, OSError) as error:
            raise InvalidRequest(f"{file} cannot be opened: {error}") from error
        return cls(disk, syncer)

    @staticmethod
    def list_all(folder: str | os.PathLike[str]) -> list[StoredCopy]:
        """Returns the local copies in a directory, sorted by path. Skips subdirectories and other files, and works
        offline.
        """
        return stored.list_all(Path(folder).expanduser().resolve())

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
        arguments.check("discard_unsent", discard_unsent, bool)
        stored.erase_all(Path(folder).expanduser().resolve(), discard_unsent)

    @staticmethod
    def remove_receipts(partition: Partition, *, unused_for: Duration) -> int:
        """Deletes the receipts of devices that have not written for `unused_for`, and returns how many were deleted.

        A receipt is the bookkeeping item that each writing device keeps in the partition. `unused_for` must be at least
        a day.

        A device that comes back later keeps its edits, and writes a new receipt. It can apply an edit twice only if it
        was restored from a backup, or had missed the response to its very last batch. Choose a period of months to make
        that unlikely.
        """
        arguments.check("partition", partition, Partition)
        seconds = arguments.seconds("unused_for", unused_for)
        if seconds < limits.COPY_RECEIPT_UNUSED_MIN:
            raise InvalidRequest("unused_for must be at least a day: a device that is in use needs its receipt")
        return remote.remove_receipts(partition, seconds)

    @property
    def status(self) -> SyncStatus:
        """The current sync status, including the number of unsent edits and the last error."""
        return self._disk.status()

    def get(self, sort_key: str) -> LocalItem:
        """Reads an item from the local copy. A missing item is returned with no values."""
        return self.get_many([sort_key])[0]

    def get_many(self, sort_keys: Iterable[str]) -> list[LocalItem]:
        """Returns an item for each of `sort_keys` in order, including items that do not exist.

        A long list is read in several SQLite transactions, so other calls may change items in between.
        """
        keys = [_key(key) for key in arguments.elements("sort_keys", sort_keys)]
        records: list[Record] = []
        for first in range(0, len(keys), limits.COPY_STEP_ITEMS):
            with self._disk.step(writes=False) as step:
                records += map(step.record, keys[first : first + limits.COPY_STEP_ITEMS])
        now = self._expiry_time()
        return [self._item(record, now) for record in records]

    def entries(
        self,
        *,
        prefix: str | Omitted = OMITTED,
        start: str | Omitted = OMITTED,
        end: str | Omitted = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
    ) -> list[tuple[str, LocalItem]]:
        """Returns (sort key, item) pairs for the existing items from `start` up to, but not including, `end`.

        The items are ordered by their keys' bytes. With `reverse`, `start` is the highest key. A long list is read in
        pages, so other calls may change items in between.
        """
        keys = _range(arguments.bounds(prefix, start, end), arguments.check("reverse", reverse, bool))
        wanted = sys.maxsize if limit is None else arguments.count("limit", limit, least=0)

        now = self._expiry_time()
        entries: list[tuple[str, LocalItem]] = []
        while True:
            with self._disk.step(writes=False) as step:
                page = step.page(keys, reverse=reverse, limit=wanted - len(entries))
            if not page:
                return entries
            entries += [(record.key, self._item(record, now)) for record in page if record.shown(now)]
            keys = keys.below(page[-1].key) if reverse else keys.above(page[-1].key)

    def set(self, sort_key: str, value: Value, **options: Never) -> None:
        """Replaces all values that the item has in the local copy with `value`, which does not expire."""
        _refuse_options("set", options)
        self.set_many({_key(sort_key): value})

    def delete(self, sort_key: str) -> None:
        """Deletes all values that the item has in the local copy."""
        self.set_many({_key(sort_key): DELETE})

    def set_many(self, values: Mapping[str, Value | Delete], **options: Never) -> None:
        """Sets or deletes several items atomically, with one disk commit. The server may receive the edits in several
        batches.
        """
        _refuse_options("set_many", options)
        if not isinstance(values, Mapping):
            raise InvalidRequest(f"values must map sort keys to values, and not be a {type(values).__name__}")
        edits = {_editable(key): values_of(value) for key, value in values.items()}

        with self._disk.step() as step:
            for key, local in edits.items():
                self._edit(step, step.record(key), local, self._expiry_time(), is_update=False)

    def update(self, sort_key: str, change: Callable[[LocalItem], Value | Delete], **options: Never) -> None:
        """Atomically replaces an item with the result of `change(item)`, and keeps its expiry.

        `change` must not use the local copy.
        """
        _refuse_options("update", options)
        arguments.function("change", change)
        with self._disk.step() as step:
            record = step.record(_editable(sort_key))
            now = self._expiry_time()
            local = values_of(change(self._item(record, now)))
            self._edit(step, record, local, now, is_update=True)

    def revert(self, sort_key: str) -> None:
        """Discards an item's unsent edits. If they turn out to have reached the server already, they are undone there
        too.

        An item that the server has lost is still written back to the server, unless the server has rejected that write.
        """
        with self._disk.step() as step:
            record = step.record(_key(sort_key))
            step.store(record, record.reverted(self._next_edit(step), step.refusal_code(record.key)))

    def sync(self, timeout: float | None = None) -> bool:
        """Waits until the local copy has all changes made on the server before this call, and every local edit is
        confirmed or rejected.

        Keeps waiting through outages and rate limiting, and raises other errors, such as `Denied`. Returns false if
        `timeout` seconds pass first. After an error or a timeout, syncing continues only if the local copy was opened
        with `background`.
        """
        if threading.current_thread() is self._syncer.thread:
            raise InvalidRequest("`on_change` and `merge` must not call `sync`, which would wait for them")
        deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        self._syncer.restore_rank()

        while True:
            with self._disk.step() as step:
                step.retry(*PASSING_REFUSALS, UNDELIVERABLE.code)
                step.state.asked += 1
            result = self._disk.await_sync(step.state.asked, deadline - time.monotonic())
            if not result:
                return False

            # This process is taking over from a leader with a lower rank, so that leader's result is not final.
            if result.leader_rank < self._syncer.rank:
                continue
            if result.error:
                raise error_of(result.error)
            return True

    def close(self) -> None:
        """Closes the local copy. Unsent edits stay in the file. Later calls raise `InvalidRequest` with the code
        `Closed`.
        """
        self._disk.close()
        if threading.current_thread() is not self._syncer.thread:
            self._syncer.thread.join()

    def erase(self, *, discard_unsent: bool = False) -> None:
        """Deletes the file, and closes the local copy in all processes. The items on the server are not affected.

        If there are unsent edits and `discard_unsent` is false, raises `Conflict` with the code `Unsent`.

        If the application has added its own tables, the file remains and only the local copy's tables are emptied. On
        Windows, the emptied file also remains if it is still open after five seconds, as in `erase_all`.
        """
        stored.erase(self._disk, arguments.check("discard_unsent", discard_unsent, bool), self.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _edit(self, step: Step, record: Record, values: Values, now: float, *, is_update: bool) -> None:
        edit = self._next_edit(step)
        step.store(record, record.edited(values, edit, now, is_update=is_update, has_merge=self._syncer.has_merge))

    def _next_edit(self, step: Step) -> Edit:
        instances = step.state.instances
        instances.pop(self._instance, None)
        instances[self._instance] = step.next_edit_number()
        if len(instances) > limits.COPY_INSTANCES_MAX:
            del instances[next(iter(instances))]
        return Edit(self._instance, instances[self._instance])

    def _expiry_time(self) -> float:
        """Returns the estimated cluster time, which is used to hide expired values while the local copy is not live.

        Returns 0, which hides nothing, while the local copy is live, because the server then reports expiries itself.
        """
        state = self._disk.state
        return 0 if state.health.live else time.time() + state.clock_offset

    def _item(self, record: Record, now: float) -> LocalItem:
        shown = record.shown(now)
        entry = {"sk": record.key, "v": shown, "expires": [record.expiry_of(value) for value in shown]}
        return LocalItem(**vars(wire.content(self._disk.state.partition_key, entry)), is_unsent=record.is_unsent)


def _refuse_options(method: str, options: Mapping[str, object]) -> None:
    """Raises `InvalidRequest` if any `options` were passed to a write method of `LocalCopy`.

    The `Partition` methods with the same names accept an expiry, so callers may pass one here by mistake.
    """
    if options:
        rule = f"{method} of a local copy takes no options, and its edits have no expiry"
        raise InvalidRequest(f"{rule}: write an item that expires through its `Partition`")


def _key(sort_key: str) -> str:
    sort_key = arguments.key("the sort key", sort_key)
    encode_text(sort_key)
    return sort_key


def _editable(sort_key: str) -> str:
    sort_key = _key(sort_key)
    if sort_key.startswith(RECEIPTS):
        raise InvalidRequest(f"keys that begin with {RECEIPTS} are reserved for LocalCopy")
    return sort_key


def _range(bounds: dict[str, str], reverse: bool) -> KeyRange:
    keys = KeyRange().with_prefix(bounds.get("prefix", ""))
    if (start := bounds.get("start")) is not None:
        keys = keys.at_most(start) if reverse else keys.at_least(start)
    if (end := bounds.get("end")) is not None:
        keys = keys.above(end) if reverse else keys.below(end)
    return keys
