"""A partition's copy in SQLite. The JavaScript client's `local-copy.js` has the same rules.

For each item the copy keeps `mine`, which the user sees, and `base`, which the store had. One thread repeats:

* Settle. If the answer to a batch was not seen, overwrite the device's receipt, so that no late copy of the batch
  applies. If the receipt has the batch's id all the same, what was sent is the new base.
* Pull. Merge each change of the store into `mine`, and make it the base. If the store has gone back, forget all bases.
* Push. One batch writes the items that differ from their bases, and its id into the receipt, each if its ETag holds.
"""

import asyncio
import base64
import json
import logging
import os
import random
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NoReturn, Self, TypeAlias

from . import _arguments as arguments
from . import _limits as limits
from . import _wire as wire
from ._arguments import DELETE, Delete
from ._asyncio import AsyncPartition, as_method
from ._calls import backoff, is_transient
from ._effects import Steps
from ._errors import Conflict, Denied, InvalidRequest, K2VError, PreconditionFailed, Unavailable
from ._items import Change, Content, Item, Value, Write, encode_value
from ._partition import BasePartition
from ._transaction import Op

RECEIPTS = "~copy/"
"""Begins the sort keys of receipts. A device's receipt holds the id of its last batch."""

PASSING_REFUSALS = ("QuotaExceeded", "TooManyConcurrentValues", "AccessDenied")
"""The refusals that `sync` tries again."""

REFUSALS = (*PASSING_REFUSALS, "EntityTooLarge", "KeyTooLong")
"""The errors that speak against a batch's content, and hold for every copy of its request."""

APPLICATION_ID = int.from_bytes(b"K2Vc")
"""Marks an SQLite file as a copy."""

SCHEMA = f"""
    PRAGMA application_id = {APPLICATION_ID};
    PRAGMA synchronous = EXTRA;
    PRAGMA secure_delete = FAST;
    CREATE TABLE IF NOT EXISTS state (id INTEGER PRIMARY KEY, json TEXT NOT NULL);
    CREATE TABLE IF NOT EXISTS items (key TEXT PRIMARY KEY, unsent INTEGER NOT NULL, json TEXT NOT NULL);
    CREATE INDEX IF NOT EXISTS unsent ON items (key) WHERE unsent;
"""

LOG = logging.getLogger("troupe_k2v")

Values: TypeAlias = list[str]
"""An item's values, sorted and in base64: none if it is deleted, and several in a conflict."""

Merge: TypeAlias = Callable[[Content, Content, Content], Value | Delete]


@dataclass(frozen=True)
class LocalItem(Content):
    """An item as this device sees it. A conflict that no `merge` decided leaves several values until it is set."""

    is_unsent: bool
    """Whether it has an edit that the store has not confirmed."""


@dataclass(frozen=True)
class SyncError:
    """What all processes know of an error: the name of its class, the server's code or "", and the message."""

    name: str
    code: str
    message: str


@dataclass(frozen=True)
class SyncStatus:
    live: bool
    """Whether the copy has caught up with the store, and follows its changes."""
    offline: bool
    """Whether the last attempt reached no node that could serve it."""
    unsent: int
    """The number of items with edits that the store has not confirmed."""
    refused: dict[str, SyncError]
    """Those that the store refuses. They are sent again after an edit, when room is freed, and at times.

    `sync` sends them too, unless they are too large. `revert` gives one up.
    """
    error: SyncError | None
    """Why the last attempt failed, or else the last refusal."""


class LocalCopy:
    """A partition's copy in an SQLite file. It works without a network, and syncs in a thread.

    Each edit takes effect once, and all devices end equal. If the store loses writes, the copy gives back what it
    holds. Threads may share the object, and processes the file. The partition gets one more item for each device that
    writes, with a key that begins with `~copy/`.
    """

    def __init__(self, disk: "Disk", syncer: "Syncer") -> None:
        self._disk = disk
        self._syncer = syncer

    @classmethod
    def open(
        cls,
        partition: BasePartition,
        path: str | os.PathLike[str],
        *,
        merge: Merge | None = None,
        on_change: Callable[[set[str] | None], object] | None = None,
        background: bool = True,
    ) -> Self:
        """Opens or creates a file of its own, and waits for no node. Without `background`, it syncs only during `sync`.

        `merge(base, mine, theirs)` decides an item that both sides have changed, even to the same value. A side that is
        deleted does not exist. Nor does `base` for a new item, for siblings, and after the store has lost writes. If it
        raises, that is logged and both values stay, as they do without a `merge`. Then a value wins over a deletion.

        `on_change` follows each change of items or of `status`. It gets the items' keys, or `None` if another process
        has changed items. Both run in the copy's thread: `merge` must not use the copy, nor `on_change` call `sync`.
        """
        arguments.check("partition", partition, BasePartition)
        for name, function in (("merge", merge), ("on_change", on_change)):
            if function is not None:
                arguments.function(name, function)
        file = Path(path).expanduser().resolve()
        try:
            disk = Disk(file, partition.key)
        except sqlite3.Error as error:
            raise InvalidRequest(f"{file} cannot be opened: {error}") from error
        return cls(disk, Syncer(AsyncPartition(partition._caller, partition.key), disk, merge, on_change, background))

    @property
    def status(self) -> SyncStatus:
        return self._disk.state.status()

    def get(self, sort_key: str) -> LocalItem:
        with self._disk.step(writes=False) as step:
            return self._item(step.record(arguments.key("the sort key", sort_key)))

    def entries(self) -> list[tuple[str, LocalItem]]:
        """The items that exist, ordered by their keys."""
        with self._disk.step(writes=False) as step:
            return [(record.key, self._item(record)) for record in step.records() if record.mine]

    def set(self, sort_key: str, value: Value) -> None:
        """Replaces all values that the copy has now, without an expiry. The edit is on the disk when the call ends."""
        self.update(sort_key, lambda _: value)

    def delete(self, sort_key: str) -> None:
        self.update(sort_key, lambda _: DELETE)

    def update(self, sort_key: str, change: Callable[[LocalItem], Value | Delete]) -> None:
        """Reads and sets an item in one step, so that no other change falls between. `change` must not use the copy."""
        if arguments.key("the sort key", sort_key).startswith(RECEIPTS):
            raise InvalidRequest(f"keys that begin with {RECEIPTS} are LocalCopy's own")
        with self._disk.step() as step:
            record = step.record(sort_key)
            step.store(record, replace(record, mine=values_of(change(self._item(record)))))

    def revert(self, sort_key: str) -> None:
        """Discards an item's unsent edits. While they are on their way, it raises `Conflict` with the code `Sent`."""
        with self._disk.step() as step:
            record = step.record(arguments.key("the sort key", sort_key))
            if record.sent is not None:
                raise Conflict(f"the store may have the edit of {sort_key!r} already: sync first", code="Sent")
            step.store(record, replace(record, mine=record.forgotten or record.base))

    def sync(self, timeout: float | None = None) -> bool:
        """Waits until the copy has all that the store had at the call, and every edit is confirmed or refused.

        It outlasts outages and rate limits, and raises other errors, such as `Denied`. The result is false if `timeout`
        seconds pass first. After either, only a copy with `background` goes on trying.
        """
        if threading.current_thread() is self._syncer.thread:
            raise InvalidRequest("`on_change` and `merge` must not call `sync`, which would wait for them")
        with self._disk.step() as step:
            step.state.retry(*PASSING_REFUSALS)
            ticket = step.state.asked = step.state.asked + 1
        state = self._disk.wait_for(lambda state: max(state.answered, state.failed) >= ticket, timeout)
        if state.answered < ticket <= state.failed:
            raise error_of(*state.failure)
        return state.answered >= ticket

    def close(self) -> None:
        """Calls then raise `InvalidRequest` with the code `Closed`. Unsent edits stay in the file."""
        self._disk.close()
        if threading.current_thread() is not self._syncer.thread:
            self._syncer.thread.join()

    def erase(self, *, discard_unsent: bool = False) -> None:
        """Removes the file, and closes the copy in all processes. The store keeps its items.

        A file to which the application has added tables stays, with only those filled.
        If edits are unsent, it raises `Conflict` with the code `Unsent`, unless it is told to discard them.
        """
        with self._disk.step() as step:
            if (unsent := step.state.unsent) and not discard_unsent:
                message = f"only this device has the edits of {unsent} items: sync, or pass discard_unsent=True"
                raise Conflict(message, code="Unsent")
            is_shared = step.erase()
        self._syncer.deletes_receipt = step.state.receipt_etag != "absent" or bool(step.state.batch_keys)
        self.close()
        self._disk.lock_path.unlink(missing_ok=True)
        if not is_shared:
            self._disk.path.unlink(missing_ok=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _item(self, record: "Record") -> LocalItem:
        content = content_of(self._disk.state.partition_key, record.key, record.mine)
        return LocalItem(**vars(content), is_unsent=record.is_unsent)


def values_of(value: Value | Delete) -> Values:
    return [] if value is DELETE else [base64.b64encode(encode_value(value)).decode()]


def content_of(partition_key: str, sort_key: str, values: Values) -> Content:
    return wire.content(partition_key, {"sk": sort_key, "v": values})


def summary_of(error: Exception) -> list[str]:
    return [type(error).__name__, error.code if isinstance(error, K2VError) else "", str(error)]


def error_of(name: str, code: str, message: str) -> K2VError:
    kinds = {kind.__name__: kind for kind in (Denied, InvalidRequest, Unavailable)}
    return kinds.get(name, K2VError)(message, code=code)


def reconcile(base: Values, mine: Values, theirs: Values, merge: Callable[..., Values] | None) -> Values:
    """What the user sees after the store has gone from `base` to `theirs`."""
    if theirs == base:
        return mine
    if merge:
        try:
            old, ours, others = (fold(values, merge) for values in (base, mine, theirs))
            if ours == old:
                return others
            # Also if they are equal: two devices that each add 1 have made two edits.
            return merge(old, ours, others) if others != old and (ours or others) else ours
        except Exception:
            LOG.exception("`merge` has failed, so both values stay")
    if mine == base:
        return theirs
    return sorted({*theirs, *(value for value in mine if len(mine) == 1 or value not in base)})


def fold(siblings: Values, merge: Callable[..., Values]) -> Values:
    merged = siblings[:1]
    for value in siblings[1:]:
        merged = merge([], merged, [value])
    return merged


@dataclass(frozen=True)
class Record:
    key: str
    mine: Values = field(default_factory=list)
    """What the user sees."""
    base: Values = field(default_factory=list)
    """What the store had at `etag`."""
    etag: str = "absent"
    expires: bool = False
    sent: Values | None = None
    """What the unsettled batch would make of the item."""
    forgotten: Values | None = None
    """The base from a history that the store has lost."""

    @property
    def is_unsent(self) -> bool:
        return self.sent is not None or self.mine != self.base

    def next_write(self, partition_key: str) -> tuple[Write, Values]:
        """Also the values that the write leaves. A conflict includes its base, and grows by one sibling."""
        if len(self.mine) <= 1:
            value: bytes | Delete = base64.b64decode(self.mine[0]) if self.mine else DELETE
            return Write(partition_key, self.key, value, condition=self.etag), self.mine
        sibling = next(value for value in self.mine if value not in self.base)
        return Write(partition_key, self.key, base64.b64decode(sibling)), sorted([*self.base, sibling])


@dataclass
class State:
    """All that the file holds beside the records."""

    partition_key: str
    receipt: str
    receipt_etag: str = "absent"
    cursor: str | None = None
    batch_id: str = ""
    batch_time: float = 0
    batch_keys: list[str] = field(default_factory=list)
    """Empty unless a batch is unsettled."""
    awaited: list[str] = field(default_factory=list)
    """The keys that are known to have changed in the store, and that the next pull must report."""
    edits: int = 0
    """Counts the changes of items, so that other processes notice them."""
    asked: int = 0
    answered: int = 0
    """The calls of `sync` that have begun, and those that may end."""
    failed: int = 0
    failure: list[str] = field(default_factory=list)
    """Those that raise, and what."""
    unsent: int = 0
    refused: dict[str, list[str]] = field(default_factory=dict)
    live: bool = False
    offline: bool = False
    error: list[str] | None = None

    def retry(self, *codes: str) -> None:
        self.refused = {key: error for key, error in self.refused.items() if error[1] not in codes}

    def status(self) -> SyncStatus:
        refused = {key: SyncError(*error) for key, error in self.refused.items()}
        error = SyncError(*self.error) if self.error else next(reversed(refused.values()), None)
        return SyncStatus(self.live, self.offline, self.unsent, refused, error)


class Step:
    """One local transaction."""

    def __init__(self, database: sqlite3.Connection, state: State) -> None:
        self.state = state
        self.changed: set[str] = set()
        self.is_erased = False
        self._database = database

    def record(self, key: str) -> Record:
        row = self._database.execute("SELECT json FROM items WHERE key = ?", [key]).fetchone()
        return Record(**json.loads(row[0])) if row else Record(key)

    def records(self) -> list[Record]:
        return [Record(**json.loads(text)) for (text,) in self._database.execute("SELECT json FROM items ORDER BY key")]

    def keys(self, *, only_unsent: bool = False) -> list[str]:
        return [key for (key,) in self._database.execute("SELECT key FROM items" + " WHERE unsent" * only_unsent)]

    def store(self, old: Record, new: Record) -> None:
        state = self.state
        state.unsent += new.is_unsent - old.is_unsent
        if new.mine != old.mine or new.is_unsent != old.is_unsent:
            self.changed.add(new.key)
        if new.mine != old.mine or not new.is_unsent:
            state.refused.pop(new.key, None)
        if sum(map(len, new.base)) < sum(map(len, old.base)):
            state.retry("QuotaExceeded")
        if new.is_unsent or new.mine or new.forgotten:
            row = [new.key, new.is_unsent, json.dumps(vars(new))]
            self._database.execute("REPLACE INTO items VALUES (?, ?, ?)", row)
        else:
            self._database.execute("DELETE FROM items WHERE key = ?", [new.key])

    def forget_bases(self) -> None:
        """From here on, the copy and the store meet as if for the first time."""
        for record in self.records():
            if record.base:
                self.store(record, Record(record.key, record.mine, forgotten=record.base))
        self.state.receipt_etag = "absent"
        self.state.awaited = []

    def erase(self) -> bool:
        """Returns whether the file has tables of others."""
        self._database.execute("DELETE FROM items")
        self._database.execute("DELETE FROM state")
        self.is_erased = True
        return any(self._database.execute("SELECT 1 FROM sqlite_master WHERE tbl_name NOT IN ('items', 'state')"))


class Disk:
    """The file of one copy. Processes share nothing else, except the lock of the one that syncs."""

    def __init__(self, path: Path, partition_key: str) -> None:
        self.path = path
        self.lock_path = path.with_name(f"{path.name}-lock")
        self.is_closed = False
        self.waiters = 0
        """This process's calls of `sync`."""
        self.on_step: Callable[[set[str] | None], object] = lambda _: None
        self._condition = threading.Condition()
        self._database = sqlite3.connect(path, limits.COPY_BUSY_MAX, isolation_level=None, check_same_thread=False)
        try:
            marks = "SELECT application_id, (SELECT count(*) FROM sqlite_master) FROM pragma_application_id"
            owner, tables = self._database.execute(marks).fetchone()
            if owner != APPLICATION_ID and (owner or tables):
                raise InvalidRequest(f"{path} is another database: give the copy a file of its own")
            self._database.executescript(SCHEMA)
            fresh = State(partition_key, RECEIPTS + os.urandom(16).hex())
            self._database.execute("INSERT OR IGNORE INTO state VALUES (0, ?)", [json.dumps(vars(fresh))])
            self.state = self._load() or fresh
            """As of this process's last transaction."""
            if self.state.partition_key != partition_key:
                raise InvalidRequest(f"{path} is the copy of another partition")
        except BaseException:
            self._database.close()
            raise

    @contextmanager
    def step(self, *, writes: bool = True) -> Iterator[Step]:
        with self._condition:
            self._check_open()
            self._database.execute("BEGIN IMMEDIATE" if writes else "BEGIN")
            with self._database:
                state = self._load()
                if state and state.receipt == self.state.receipt:
                    is_foreign = state.edits != self.state.edits
                    step = Step(self._database, state)
                    yield step
                    state.edits += bool(step.changed)
                    if writes and not step.is_erased:
                        self._database.execute("UPDATE state SET json = ?", [json.dumps(vars(state))])
            if not state or state.receipt != self.state.receipt:
                self.close()
                self._check_open()
            elif state != self.state:
                self.show(state, None if is_foreign else step.changed)

    def show(self, state: State, keys: set[str] | None) -> None:
        """Changes the state in this process only."""
        with self._condition:
            self.state = state
            self._condition.notify_all()
            self.on_step(keys)

    def wait_for(self, test: Callable[[State], bool], timeout: float | None) -> State:
        timeout = timeout and min(timeout, threading.TIMEOUT_MAX)
        with self._condition:
            try:
                self._add_waiters(1)
                self._condition.wait_for(lambda: self.is_closed or test(self.state), timeout)
            finally:
                self._add_waiters(-1)
            return self.state

    def _add_waiters(self, count: int) -> None:
        self.waiters += count
        self._check_open()
        self.on_step(set())

    def close(self) -> None:
        with self._condition:
            if not self.is_closed:
                self._check_open()
                self.is_closed = True
                self._database.close()
                self.show(replace(self.state, live=False, error=summary_of(self._closed_error())), set())

    def _load(self) -> State | None:
        row = self._database.execute("SELECT json FROM state").fetchone()
        return State(**json.loads(row[0])) if row else None

    def _check_open(self) -> None:
        if self.is_closed:
            raise self._closed_error()
        if self._database.in_transaction:
            raise InvalidRequest("`merge` and the function of `update` must not use the copy")

    def _closed_error(self) -> InvalidRequest:
        return InvalidRequest("the local copy was closed or erased: open it again", code="Closed")


@as_method
def write_batch(self: BasePartition, writes: list[Write]) -> Steps[object]:
    return self._caller.call(wire.batch_call(writes), wire.versions)


def fail(error: K2VError) -> NoReturn:
    raise error


class Syncer:
    """A thread that repeats settle, pull and push.

    No watch is open while a batch is unsettled, so none shows a state from before a push.
    """

    def __init__(
        self,
        partition: AsyncPartition,
        disk: Disk,
        merge: Merge | None,
        on_change: Callable[[set[str] | None], object] | None,
        background: bool,
    ) -> None:
        self.deletes_receipt = False
        self._partition = partition
        self._disk = disk
        self._merge = merge
        self._on_change = on_change
        self._background = background
        self._status = disk.state.status()
        self._failures = 0
        self._retry_refused_at = 0.0
        self._suspects: dict[str, int] = {}
        """The items of batches that failed, oldest first, each with the size of its next batch."""
        self._stirred = asyncio.Event()
        self._closed = asyncio.Event()
        # The system releases this lock when its process dies.
        self._lock = sqlite3.connect(disk.lock_path, 0, isolation_level=None, check_same_thread=False)
        if self._take_over():
            self._lock.rollback()
        loop = asyncio.new_event_loop()
        # `is_closed` is read here, so that only the disk's last call ends the loop.
        disk.on_step = lambda keys: loop.call_soon_threadsafe(self._announce, keys, disk.is_closed)
        self.thread = threading.Thread(target=self._main, args=[loop], name=f"copy of {partition.key}", daemon=True)
        self.thread.start()

    def _main(self, loop: asyncio.AbstractEventLoop) -> None:
        with closing(self._lock), asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.run(self._serve())

    async def _serve(self) -> None:
        leading = asyncio.create_task(self._lead())
        while not self._closed.is_set():
            # Shows what other processes have written.
            with suppress(InvalidRequest, sqlite3.Error), self._disk.step(writes=False):
                pass
            with suppress(TimeoutError):
                await asyncio.wait_for(self._closed.wait(), limits.COPY_POLL_PAUSE)
        leading.cancel()
        if self.deletes_receipt:
            with suppress(K2VError, TimeoutError):
                await asyncio.wait_for(self._partition.delete(self._disk.state.receipt), limits.COPY_FAREWELL_TIMEOUT)

    def _announce(self, keys: set[str] | None, is_last: bool) -> None:
        self._stirred.set()
        if is_last:
            self._closed.set()
        before, self._status = self._status, self._disk.state.status()
        if self._on_change and (keys != set() or self._status != before):
            try:
                self._on_change(keys)
            except Exception:
                LOG.exception("`on_change` has failed")

    async def _until(self, test: Callable[[State], object], seconds: float | None) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not test(self._disk.state):
                    self._stirred.clear()
                    await self._stirred.wait()

    def _is_wanted(self) -> bool:
        return self._background or self._disk.waiters > 0

    def _take_over(self) -> bool:
        """False while another process syncs."""
        if not self._lock.in_transaction:
            try:
                self._lock.execute("BEGIN IMMEDIATE")
            except sqlite3.OperationalError:
                return False
            with self._disk.step() as step:
                step.state.live = step.state.offline = False
                step.state.error = None
        return True

    async def _lead(self) -> None:
        """Syncs while that is wanted. Then it breaks off, as a crash would."""
        while True:
            await self._until(lambda _: self._is_wanted(), None)
            async with asyncio.TaskGroup() as tasks:
                repeating = tasks.create_task(self._repeat())
                await self._until(lambda _: not self._is_wanted(), None)
                repeating.cancel()
            self._lock.rollback()

    async def _repeat(self) -> None:
        while not self._disk.is_closed:
            asked = self._disk.state.asked
            try:
                if self._take_over():
                    await self._settle()
                    await self._pull()
                    await self._push()
                else:
                    await asyncio.sleep(limits.COPY_POLL_PAUSE)
            except Exception as error:
                await self._back_off(error, asked)

    async def _back_off(self, error: Exception, asked: int) -> None:
        """`asked` counts the calls of `sync` from before the attempt. Later ones get an attempt of their own."""
        offline = isinstance(error, K2VError) and is_transient(error)
        try:
            with self._disk.step() as step:
                step.state.live = False
                step.state.offline = offline
                step.state.error = summary_of(error)
                if not offline and getattr(error, "status", None) != 429:
                    step.state.failed, step.state.failure = asked, summary_of(error)
        except (sqlite3.Error, InvalidRequest):
            LOG.log(logging.DEBUG if self._disk.is_closed else logging.ERROR, "the local copy cannot sync: %r", error)
        self._failures += 1
        await asyncio.sleep(getattr(error, "retry_after", 0))
        pause = backoff(self._failures, limits.COPY_BACKOFF_BASE, limits.COPY_BACKOFF_MAX)
        await self._until(lambda state: state.asked > asked, pause.seconds)

    async def _settle(self) -> None:
        """Learns the fate of a batch whose answer was not seen."""
        state = self._disk.state
        if not state.batch_keys:
            return
        changed = [state.receipt]
        try:
            # After this no late copy of the batch applies.
            with suppress(PreconditionFailed):
                fence = Op.set(state.receipt, os.urandom(16).hex(), condition=state.receipt_etag)
                await self._partition.transact([fence])
        except K2VError as error:
            is_refused = isinstance(error, Denied) or error.status == 507
            if not is_refused or time.time() <= state.batch_time + limits.COPY_BATCH_LIFE:
                raise
            changed = []
        is_applied = state.batch_id.encode() in (await self._partition.get(state.receipt)).values
        if not is_applied:
            self._suspect(state.batch_keys)
        self._finish(is_applied, changed)

    async def _pull(self) -> None:
        """Applies the store's changes, until the copy has caught up and there is a reason to push or to reconnect."""

        async def listen() -> None:
            async for change in self._partition.watch(since=self._disk.state.cursor, prune=True, on_interruption=fail):
                inbox.append(change)
                self._stirred.set()

        def is_due(state: State) -> bool:
            return is_ready and (not state.cursor or state.unsent > len(state.refused) or state.asked > asked)

        inbox: list[Change] = []
        asked, is_ready = self._disk.state.asked, False
        listening = asyncio.create_task(listen())
        listening.add_done_callback(lambda _: self._stirred.set())
        try:
            while not is_due(self._disk.state):
                await self._until(lambda state: inbox or listening.done() or is_due(state), limits.COPY_REFUSAL_PAUSE)
                if listening.done() and not inbox:
                    listening.result()
                for change in inbox:
                    is_ready = change.kind == "ready" or (is_ready and change.kind != "reset")
                if inbox or not is_due(self._disk.state):
                    with self._disk.step() as step:
                        self._apply(step, inbox, is_ready, asked)
                inbox.clear()
                self._failures = 0
        finally:
            listening.cancel()
            await asyncio.gather(listening, return_exceptions=True)

    def _apply(self, step: Step, changes: list[Change], is_ready: bool, asked: int) -> None:
        state = step.state
        for change in changes:
            if change.kind == "reset":
                step.forget_bases()
            elif change.kind == "item":
                self._receive(step, change.item.sort_key, change.item)
            elif change.kind == "prune":
                for key in filter(change.is_deleted, {*step.keys(), *state.awaited, state.receipt}):
                    self._receive(step, key)
            state.cursor = change.cursor
        if is_ready:
            # An expiry may be reported late. If any other known change is missing, the store has gone back unnoticed.
            for key in [key for key in state.awaited if step.record(key).expires]:
                self._receive(step, key)
            if state.awaited:
                state.cursor = None
            if time.monotonic() > self._retry_refused_at:
                self._retry_refused_at = time.monotonic() + limits.COPY_REFUSAL_PAUSE
                state.refused.clear()
            if state.cursor and state.unsent == len(state.refused):
                state.answered = asked
        state.live = is_ready and bool(state.cursor) and self._background
        state.offline = False
        state.error = None

    def _receive(self, step: Step, key: str, item: Item | None = None) -> None:
        """Takes in the store's state of one item. Without `item`, it is deleted."""

        def merge(*sides: Values) -> Values:
            assert self._merge
            return values_of(self._merge(*(content_of(self._partition.key, key, side) for side in sides)))

        theirs = sorted({base64.b64encode(value).decode() for value in item.values}) if item else []
        etag = item.etag if item else "absent"
        if key in step.state.awaited:
            step.state.awaited.remove(key)
        if key == step.state.receipt:
            step.state.receipt_etag = etag
        if key.startswith(RECEIPTS):
            return
        record = step.record(key)
        is_intact = record.forgotten and theirs in (record.forgotten, record.mine)
        mine = record.mine if is_intact else reconcile(record.base, record.mine, theirs, merge if self._merge else None)
        step.store(record, Record(key, mine, theirs, etag, expires=bool(item and any(item.expires))))

    async def _push(self) -> None:
        if not self._is_wanted():
            return
        with self._disk.step() as step:
            writes = self._prepare(step)
        if not writes:
            return
        try:
            await write_batch(self._partition, writes)
        except PreconditionFailed as error:
            changed = [failed.sort_key for failed in error.failed]
            self._suspect(changed)
            self._finish(False, changed)
        except K2VError as error:
            if error.code not in REFUSALS and error.status != 413:
                raise
            self._suspect(step.state.batch_keys)
            self._finish(False, [], error)
        else:
            self._finish(True, [])
        await asyncio.sleep(limits.COPY_BATCH_PAUSE * (0.5 + random.random()))

    def _prepare(self, step: Step) -> list[Write]:
        """Chooses the next batch. It is on the disk before it is sent. Suspects yield to all other items."""
        state, unsent = step.state, dict.fromkeys(step.keys(only_unsent=True))
        self._suspects = {key: size for key, size in self._suspects.items() if key in unsent}
        keys = [key for key in unsent if key not in state.refused and key not in self._suspects]
        if not keys and (keys := [key for key in self._suspects if key not in state.refused]):
            keys = keys[: self._suspects[keys[0]]]
        if not keys or not state.cursor:
            return []
        writes: list[Write] = []
        size = 0
        for record in map(step.record, keys[: limits.COPY_BATCH_ITEMS_MAX]):
            write, values = record.next_write(self._partition.key)
            size += sum(map(len, values))
            if writes and size > limits.COPY_BATCH_BYTES_MAX:
                break
            writes.append(write)
            step.store(record, replace(record, sent=values))
        state.batch_id = os.urandom(16).hex()
        state.batch_time = time.time()
        state.batch_keys = [write.sort_key for write in writes]
        return [*writes, Write(self._partition.key, state.receipt, state.batch_id, condition=state.receipt_etag)]

    def _finish(self, is_applied: bool, changed: list[str], refusal: K2VError | None = None) -> None:
        """Stores the batch's outcome, and which keys are now known to have `changed` in the store."""
        with self._disk.step() as step:
            state = step.state
            for record in map(step.record, state.batch_keys):
                assert record.sent is not None
                applied = Record(record.key, record.mine, record.sent, record.etag)
                step.store(record, applied if is_applied else replace(record, sent=None))
                if refusal and len(state.batch_keys) == 1 and record.mine != record.base:
                    if record.next_write(self._partition.key)[1] == record.sent:
                        state.refused[record.key] = summary_of(refusal)
            state.awaited = [*state.batch_keys, state.receipt] if is_applied else changed
            state.batch_keys = []

    def _suspect(self, keys: list[str]) -> None:
        """Halves the batches of these items, until the one that fails is alone."""
        for key in keys:
            self._suspects.pop(key, None)
            self._suspects[key] = (len(keys) + 1) // 2
