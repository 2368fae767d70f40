"""The calls of an application. None of them waits for the network, except `sync` and `remove_receipts`."""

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
    """An item as this device sees it. A conflict that no `merge` decided leaves several values until it is set."""

    is_unsent: bool
    """Whether it has an edit that the store has not confirmed."""


class LocalCopy:
    """A partition's copy in an SQLite file. It works without a network, and syncs in a thread.

    Each edit takes effect once, and all devices end equal. If the store loses writes, the copy gives back what it
    holds. Threads may share the object, and processes the file. The idle copies of a bucket share one connection. The
    partition gets one more item for each device that writes: its receipt, with a key that begins with `~copy/`.

    An edit is on the disk when its call ends. If the disk is full, it raises `K2VError` with the code `DeviceFull` and
    changes nothing. The copy can still be opened, read and erased then.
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
        """Opens a file of its own, or creates it with the mode 0600. Without `background`, it syncs only during `sync`.

        Give each user a separate folder: a file's unsent edits are sent with the credentials of the user who opens it.

        `merge(base, local, remote)` decides an item that both sides have changed, even to the same value. A deleted
        side does not exist. Nor does `base` for a new item, or if `base.is_unknown`: for siblings that were made
        elsewhere, and after the store has lost writes. If `merge` raises, that is logged and both values stay, as they
        do without a `merge`. Then a value wins over a deletion.
        If the item is edited while `merge` runs, it is called again. Siblings that the copy already holds are merged
        when it has caught up. Give every process that edits the same `merge`. One that only reads needs none.

        `on_change` follows each change of items or of `status`. It gets the items' keys, or `None` if another process
        has changed items. Both run in the copy's thread: neither may call `sync`, and `merge` must not edit the copy.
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
        """The copies in a user's folder, by their paths. It skips subfolders and other files, and needs no network."""
        return stored.list_all(Path(folder).expanduser().resolve())

    @staticmethod
    def erase_all(folder: str | os.PathLike[str], *, discard_unsent: bool = False) -> None:
        """Erases the copies that `list_all` finds, and closes them in all processes. The store keeps their receipts.

        If any has unsent edits, it raises `Conflict` with the code `Unsent` and removes none, unless it is told to
        discard them. An edit that another process makes during the call has the same effect, except that copies without
        unsent edits may be gone by then.

        A file that cannot be read stays, and `InvalidRequest` names it. It may have unsent edits, so the others are
        erased only with `discard_unsent`.

        The items are overwritten before their file is removed. Windows removes no open file, so there the call waits up
        to five seconds for other processes to close each. After that the emptied file stays, until the next call.
        """
        arguments.check("discard_unsent", discard_unsent, bool)
        stored.erase_all(Path(folder).expanduser().resolve(), discard_unsent)

    @staticmethod
    def remove_receipts(partition: Partition, *, unused_for: Duration) -> int:
        """Deletes the receipts of devices that have written nothing for this long, at least a day. Returns how many.

        A device that returns after all keeps its edits, and writes a new receipt. It can repeat an edit only if it
        returns from a backup, or had missed the answer to its very last batch. So choose months.
        """
        arguments.check("partition", partition, Partition)
        seconds = arguments.seconds("unused_for", unused_for)
        if seconds < limits.COPY_RECEIPT_UNUSED_MIN:
            raise InvalidRequest("unused_for must be at least a day: a device that is in use needs its receipt")
        return remote.remove_receipts(partition, seconds)

    @property
    def status(self) -> SyncStatus:
        return self._disk.status()

    def get(self, sort_key: str) -> LocalItem:
        return self.get_many([sort_key])[0]

    def get_many(self, sort_keys: Iterable[str]) -> list[LocalItem]:
        """The items in this order, also those that do not exist. Other calls may go between the reads of many."""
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
        """The items that exist from `start` up to, but not including, `end`, in the order of their keys' bytes.

        With `reverse`, `start` is the highest key. A long list is read in pages, and other calls may go between them.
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
        """Replaces all values that the copy has now by one without an expiry."""
        _refuse_options("set", options)
        self.set_many({_key(sort_key): value})

    def delete(self, sort_key: str) -> None:
        self.set_many({_key(sort_key): DELETE})

    def set_many(self, values: Mapping[str, Value | Delete], **options: Never) -> None:
        """Sets or deletes all of these items or none, with one write to the disk. The store may get them in parts."""
        _refuse_options("set_many", options)
        if not isinstance(values, Mapping):
            raise InvalidRequest(f"values must map sort keys to values, and not be a {type(values).__name__}")
        edits = {_editable(key): values_of(value) for key, value in values.items()}

        with self._disk.step() as step:
            for key, local in edits.items():
                self._edit(step, step.record(key), local, self._expiry_time(), is_update=False)

    def update(self, sort_key: str, change: Callable[[LocalItem], Value | Delete], **options: Never) -> None:
        """Reads and sets an item in one step, and keeps its expiry. `change` must not use the copy."""
        _refuse_options("update", options)
        arguments.function("change", change)
        with self._disk.step() as step:
            record = step.record(_editable(sort_key))
            now = self._expiry_time()
            local = values_of(change(self._item(record, now)))
            self._edit(step, record, local, now, is_update=True)

    def revert(self, sort_key: str) -> None:
        """Discards an item's unsent edits. If they turn out to have reached the store, they are undone there.

        An item that the store has lost is still given back, unless the store has refused that.
        """
        with self._disk.step() as step:
            record = step.record(_key(sort_key))
            step.store(record, record.reverted(self._next_edit(step), step.refusal_code(record.key)))

    def sync(self, timeout: float | None = None) -> bool:
        """Waits until the copy has all that the store had at the call, and every edit is confirmed or refused.

        It outlasts outages and rate limits, and raises other errors, such as `Denied`. The result is false if `timeout`
        seconds pass first. After either, only a copy with `background` goes on trying.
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

            # This process is taking over from a leader that can do less, so that one's result is not final.
            if result.leader_rank < self._syncer.rank:
                continue
            if result.error:
                raise error_of(result.error)
            return True

    def close(self) -> None:
        """Calls then raise `InvalidRequest` with the code `Closed`. Unsent edits stay in the file."""
        self._disk.close()
        if threading.current_thread() is not self._syncer.thread:
            self._syncer.thread.join()

    def erase(self, *, discard_unsent: bool = False) -> None:
        """Removes the file, and closes the copy in all processes. The store keeps its items.

        A file to which the application has added tables stays, with only those filled. On Windows, an emptied file
        also stays if it is still open after five seconds, as in `erase_all`.
        If edits are unsent, it raises `Conflict` with the code `Unsent`, unless it is told to discard them.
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
        """Values that expire by this time are hidden. A live copy leaves that to the store."""
        state = self._disk.state
        return 0 if state.health.live else time.time() + state.clock_offset

    def _item(self, record: Record, now: float) -> LocalItem:
        shown = record.shown(now)
        entry = {"sk": record.key, "v": shown, "expires": [record.expiry_of(value) for value in shown]}
        return LocalItem(**vars(wire.content(self._disk.state.partition_key, entry)), is_unsent=record.is_unsent)


def _refuse_options(method: str, options: Mapping[str, object]) -> None:
    """The calls of a `Partition` with the same names take an expiry."""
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
        raise InvalidRequest(f"keys that begin with {RECEIPTS} are LocalCopy's own")
    return sort_key


def _range(bounds: dict[str, str], reverse: bool) -> KeyRange:
    keys = KeyRange().with_prefix(bounds.get("prefix", ""))
    if (start := bounds.get("start")) is not None:
        keys = keys.at_most(start) if reverse else keys.at_least(start)
    if (end := bounds.get("end")) is not None:
        keys = keys.above(end) if reverse else keys.below(end)
    return keys
