"""The public API of a local copy. Only `sync` and `remove_receipts` wait for the network."""

import math
import os
import sqlite3
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Never, Self

from .. import _arguments as arguments
from .. import _limits as limits
from .. import _wire as wire
from .._arguments import DELETE, OMITTED, Delete, Duration, Omitted
from .._asyncio import AsyncPartition
from .._blocking import Partition
from .._errors import Conflict, InvalidRequest
from .._items import Content, Value, encode_text
from .._partition import BasePartition
from .._receipts import RECEIPTS
from . import groups, history, remote, stored
from .disk import Disk
from .receiver import Merge, merger
from .record import Edit, Read, Record, Values, values_of
from .seen import Seen
from .sender import PASSING_REFUSALS, UNDELIVERABLE
from .status import SyncStatus, error_of
from .step import HELD_BACK, KeyRange, Step
from .stored import StoredCopy
from .syncer import OnChange, Syncer


@dataclass(frozen=True)
class LocalItem(Content):
    """An item as a `LocalCopy` sees it, including local edits.

    After a conflict that no `merge` function resolved, the item has several values until it is set again.
    """

    is_unsent: bool
    """Whether the item has a local edit that the server has not confirmed."""
    _reads: list[Read] = field(default_factory=list, kw_only=True, repr=False, compare=False)
    """One element: the base of the next edit that is based on this item. Each such edit replaces it."""


class LocalCopy:
    """A copy of a partition in an SQLite file. It works offline, and syncs with the server in a background thread.

    Each edit takes effect exactly once, and all devices converge to the same content. If the server loses writes, the
    local copy writes back the items that it has. Threads may share the object, and processes may share the file. The
    idle local copies of a bucket share one connection. Each device that writes adds one bookkeeping item to the
    partition: its *receipt*, whose sort key begins with `~copy/`.

    An edit is on disk when its method returns. If the disk is full, the method raises `K2VError` with the code
    `DeviceFull` and changes nothing. The local copy can still be opened, read and erased then.
    """

    def __init__(self, disk: Disk, syncer: Syncer, merge: Merge | None) -> None:
        self._merge = merge
        self._seen = Seen()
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
        even to the same value. A side that deleted the item has `exists == False`. So does `base` if the item is new.
        The base is unknown for siblings that were created elsewhere, and sometimes after the server has lost writes.
        Reading it then raises, so check `base.is_unknown` first if the function can do without a base.

        Without `merge`, both values are kept as siblings, and a value wins over a deletion. The same happens if `merge`
        raises, and the exception is logged. If the item is edited while `merge` runs, `merge` is called again. Siblings
        that are already in the file are merged once the local copy has caught up. Pass the same `merge` in every
        process that edits. A process that only reads does not need one.

        `on_change` is called after each change of items or of `status`. It receives the keys of the changed items, or
        `None` if another process has changed items. Both callbacks run in the background thread, and `merge` also runs
        within a `set` of an item that has changed since it was read. Neither may call `sync`, and `merge` must not edit
        the local copy.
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
        return cls(disk, syncer, merge)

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

        A device that comes back later keeps its edits, and writes a new receipt. It reports `MaybeSent` for unsent
        edits whose items have changed, so choose a period of months. It can apply an edit twice only if it had never
        seen its receipt, as after a lost response to its very first batch.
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
        now = self._expiry_time()
        items: list[LocalItem] = []
        for first in range(0, len(keys), limits.COPY_STEP_ITEMS):
            with self._disk.step(writes=False) as step:
                records = [step.record(key) for key in keys[first : first + limits.COPY_STEP_ITEMS]]
            items += [self._hand_out(record, now, step.state.item_changes) for record in records]
        return items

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
            revision = step.state.item_changes
            if not page:
                if len(entries) < wanted:
                    self._seen.note_listing(keys, revision)
                return entries

            last = page[-1].key
            self._seen.note_listing(keys.at_least(last) if reverse else keys.at_most(last), revision)
            entries += [(record.key, self._hand_out(record, now, revision)) for record in page if record.shown(now)]
            keys = keys.below(last) if reverse else keys.above(last)

    def set(self, sort_key: str, value: Value, *, based_on: LocalItem | Omitted = OMITTED, **options: Never) -> None:
        """Replaces the values of an item that the application has seen with `value`, which does not expire.

        These are the values of `based_on`, an item that this local copy has returned. By default, they are the values
        that this object has last read or written, and an item that it has neither read nor written is overwritten. A
        change that has arrived since goes to `merge`, or stays as a sibling, as if the device had been offline.

        Pass `based_on` if anything else, such as `on_change` or another thread, may read the item between the read and
        the edit. Several edits may be based on one item, and each then replaces the edit before it.
        """
        _refuse_options("set", options)
        self._set({_key(sort_key): value}, _basis_of(sort_key, based_on))

    def delete(self, sort_key: str, *, based_on: LocalItem | Omitted = OMITTED) -> None:
        """Deletes the values of an item that the application has seen, as `set` defines them."""
        self._set({_key(sort_key): DELETE}, _basis_of(sort_key, based_on))

    def set_many(
        self, values: Mapping[str, Value | Delete], *, based_on: Iterable[LocalItem] = (), **options: Never
    ) -> None:
        """Sets or deletes several items as `set` does, with one disk commit. `based_on` may have an item for each.

        The server applies the edits together or not at all, and with them those of other calls that have edited one of
        the same items and are still unsent. Edits that exceed one transaction (999 items, or 3 MiB of old and new
        values) are sent in parts, and their deletions only after all their writes.
        """
        _refuse_options("set_many", options)
        if not isinstance(values, Mapping):
            raise InvalidRequest(f"values must map sort keys to values, and not be a {type(values).__name__}")
        items = [arguments.check("based_on", item, LocalItem) for item in arguments.elements("based_on", based_on)]
        self._set(values, {item.sort_key: item for item in items})

    def update(self, sort_key: str, change: Callable[[LocalItem], Value | Delete], **options: Never) -> None:
        """Atomically replaces an item with the result of `change(item)`, and keeps its expiry.

        `change` must not use the local copy.
        """
        _refuse_options("update", options)
        arguments.function("change", change)
        with self._disk.step() as step:
            record = step.record(_editable(sort_key))
            now = self._expiry_time()
            local = values_of(change(self._item(record, record.read(now, step.state.item_changes))))
            edit = self._next_edit(step)
            edited = record.edited(local, edit, now, is_update=True, has_merge=bool(self._merge))
            record = step.store(record, edited, written_by=self._instance)
        self._seen.note_edit(record.key, record.read(now, step.state.item_changes))

    def revert(self, sort_key: str) -> None:
        """Discards an item's unsent edits. If they turn out to have reached the server already, they are undone there
        too.

        Reverting a write of a `set_many` also reverts the unsent deletions that would be sent with it, so that a moved
        value is not lost. The other writes are still sent.

        An item that the server has lost is still written back to the server, unless the server has rejected that write.
        """
        reverted = []
        with self._disk.step() as step:
            for key in (sort_key, *groups.prepare_revert(step, step.record(_key(sort_key)))):
                record = step.record(key)
                reverted.append(step.store(record, record.reverted(self._next_edit(step), step.refusal_code(key))))

        for record in reverted:
            if self._seen.last_read(record.key):
                self._seen.note_edit(record.key, record.read(self._expiry_time(), step.state.item_changes))

    def sync(self, timeout: float | None = None) -> bool:
        """Waits until the local copy has all changes made on the server before this call, and the server has
        confirmed every local edit.

        If edits are rejected or held back, syncs everything else, and then raises `Conflict` with the code `Unsent`.
        `status.refused` lists these edits.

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
            _check_accepted(self.status)
            return True

    def accept_store(self) -> None:
        """Resolves the error `UnknownStore` by uploading the local copy's items to the bucket that it now reaches.

        A local copy syncs only with the bucket that it first synced with, or one that was restored from that bucket.
        After this call, it merges its items with the other bucket's items, and belongs to that bucket. To start over
        instead, call `erase`. Raises `InvalidRequest` unless `status.error` has the code `UnknownStore`.
        """
        with self._disk.step() as step:
            error = step.state.health.error
            if not error or error.code != "UnknownStore":
                raise InvalidRequest("accept_store is only for a local copy whose status has the error UnknownStore")
            history.forget_store(step)
            # This ends the receiver's backoff.
            step.state.asked += 1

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

    def _set(self, values: Mapping[str, Value | Delete], based_on: dict[str, LocalItem]) -> None:
        if any(item.partition_key != self._disk.state.partition_key for item in based_on.values()):
            raise InvalidRequest("based_on must be an item of this local copy")
        edits = {_editable(key): values_of(value) for key, value in values.items()}
        reads = {key: based_on[key]._reads[0] if key in based_on else self._seen.last_read(key) for key in edits}

        # `merge` may be slow, so it runs outside any transaction. It runs again for an item that has changed meanwhile.
        now = self._expiry_time()
        merged_with: dict[str, Values] = {}
        outcomes: dict[str, Record | None] = {}
        while True:
            with self._disk.step() as step:
                records = [step.record(key) for key in edits]
                stale = [
                    (each, read)
                    for each in records
                    if (read := reads[each.key]) and each.has_changed_since(read, now, self._instance)
                ]
                unmerged = [(record, read) for record, read in stale if merged_with.get(record.key) != record.local]
                if not unmerged:
                    written = self._store(
                        step, records, edits, {each.key: outcomes[each.key] for each, _ in stale}, now
                    )
                    break

            for record, read in unmerged:
                merge = merger(self._merge, step.state.partition_key, record.key)
                outcomes[record.key] = record.merged_edit(read, edits[record.key], now, merge)
                merged_with[record.key] = record.local

        for key, read in written.items():
            self._seen.note_edit(key, read)
            if key in based_on:
                based_on[key]._reads[0] = read

    def _store(
        self,
        step: Step,
        records: list[Record],
        edits: dict[str, Values],
        outcomes: dict[str, Record | None],
        now: float,
    ) -> dict[str, Read]:
        """Stores the `edits` of `records`, and returns what the application has seen of each item afterwards.

        `outcomes` has the result of `Record.merged_edit` for each item that has changed since it was read.
        """
        group = groups.join(step, records) if len(records) > 1 else 0
        has_merge = bool(self._merge)
        written = {}
        # Items are sent in the order of their edits, and deletions may have to wait for writes.
        for old in sorted(records, key=lambda record: not edits[record.key]):
            values = edits[old.key]
            if old.key not in outcomes:
                new = old.edited(values, self._next_edit(step), now, is_update=False, has_merge=has_merge)
            elif outcome := outcomes[old.key]:
                new = old.edited_concurrently(outcome, self._next_edit(step), now, has_merge=has_merge)
            else:
                continue

            written_by = "" if old.key in outcomes else self._instance
            changed_at = step.store(old, replace(new, group=group) if group else new, written_by=written_by).changed_at
            # After a concurrent edit, the application has seen more than the change before, but not the result.
            revision = changed_at - 0.5 if old.key in outcomes else max(changed_at, step.state.item_changes)
            written[old.key] = Read(values, [None] * len(values), revision)
        return written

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

    def _hand_out(self, record: Record, now: float, revision: int) -> LocalItem:
        read = record.read(now, revision)
        self._seen.note_read(record.key, read)
        return self._item(record, read)

    def _item(self, record: Record, read: Read) -> LocalItem:
        content = wire.content(
            self._disk.state.partition_key, {"sk": record.key, "v": read.values, "expires": read.expires}
        )
        return LocalItem(**vars(content), is_unsent=record.is_unsent, _reads=[read])


def _basis_of(sort_key: str, based_on: LocalItem | Omitted) -> dict[str, LocalItem]:
    if based_on is OMITTED:
        return {}
    if arguments.check("based_on", based_on, LocalItem).sort_key != sort_key:
        raise InvalidRequest(f"based_on must be the item {sort_key!r}, as this local copy has returned it")
    return {sort_key: based_on}


def _check_accepted(status: SyncStatus) -> None:
    if not status.refused:
        return
    key, error = min(status.refused.items(), key=lambda refusal: refusal[1].code == HELD_BACK.code)
    problem = f"the edits of {len(status.refused)} items were rejected or are held back (see `status.refused`)"
    raise Conflict(f"{problem}, such as {key!r} with {error.code}: {error.message}", code="Unsent")


def _refuse_options(method: str, options: Mapping[str, object]) -> None:
    """Raises `InvalidRequest` if any `options` were passed to a write method of `LocalCopy`.

    The `Partition` methods with the same names accept an expiry, so callers may pass one here by mistake.
    """
    if options:
        rule = f"{method} of a local copy takes no such options, and its edits have no expiry"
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
