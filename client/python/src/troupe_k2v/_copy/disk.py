"""The SQLite file of one local copy. Processes share only this file, and the lock that elects the process
that syncs.
"""

import os
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

from .. import _limits as limits
from .._errors import InvalidRequest, K2VError
from .state import Health, Rank, State, Summary
from .status import SyncError, SyncStatus, summary_of
from .step import SCHEMA, Step, is_own_table

APPLICATION_ID = int.from_bytes(b"K2Vm")
"""The SQLite `application_id` that marks a file as a local copy, of any version."""

NO_ROOM = (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR_WRITE)
"""The SQLite errors that mean that the device is full. An exceeded disk quota or file size limit gives
`SQLITE_IOERR_WRITE`.
"""


class SyncResult(NamedTuple):
    leader_rank: int
    error: SyncError | None = None


class Disk:
    """This process's connection to the SQLite file of a local copy.

    The file uses a rollback journal, so opening and reading it write nothing and work on a full disk. With a
    write-ahead log, they would not.
    """

    def __init__(self, path: Path, partition_key: str, *, only_erases: bool = False) -> None:
        """Opens or creates the file. With `only_erases`, reads only the state's `Summary`, and accepts any version."""
        self.path = path
        self.lock_path = lock_path_of(path)
        self.is_closed = False
        self.is_erased = False
        """Whether this process has erased the local copy."""
        self.waiters = 0
        """The number of `sync` calls that are currently waiting in this process."""
        self.on_step: Callable[[set[str] | None], object] = lambda _: None
        self._condition = threading.Condition()
        self._turnstile = threading.Lock()
        self._stepping_thread: int | None = None
        self._unsaved_health: Health | None = None
        self._unsaved_failure: tuple[int, int, SyncError] | None = None
        self._refused: dict[str, SyncError] = {}
        self._refused_as_of = 0
        self._data_version = 0
        self._decode = _summarized_state if only_erases else State.decode

        self._database = connect_privately(path)
        try:
            self.state = self._open(partition_key)
            """The file's sync state, as of this process's last transaction."""
        except BaseException:
            self._database.close()
            raise
        self.last_edit_at_open = self.state.last_edit

    @contextmanager
    def step(self, *, writes: bool = True) -> Iterator[Step]:
        with self._turn(), self._closing_if_unusable():
            with self._transaction(writes):
                saved = self._saved_state()
                state = self._decode(saved) if saved else None
                if state and state.identity == self.state.identity:
                    is_foreign = state.item_changes != self.state.item_changes
                    step = Step(self._database, state)
                    yield step
                    state.item_changes += bool(step.changed)
                    if writes and (text := state.encode()) != saved:
                        self._database.execute("UPDATE state SET json = ?", [text])

            if not state or state.identity != self.state.identity:
                self._close()
                raise _closed_error()
            self.is_erased = step.is_erased
            if state != self.state:
                self.state = state
                self._announce(None if is_foreign else step.changed)

    @contextmanager
    def without_journal(self) -> Iterator[None]:
        """Keeps SQLite's rollback journal in memory during the `with` block.

        A transaction that only deletes then needs no free disk space, but a crash during its commit may corrupt the
        file.
        """
        with self._turn():
            self._with_retries("PRAGMA journal_mode = MEMORY")
        try:
            yield
        finally:
            with suppress(K2VError), self._turn():
                self._with_retries("PRAGMA journal_mode = DELETE")

    def notice_other_processes(self) -> None:
        """Reloads the sync state and notifies listeners if another process has written to the file.

        The check is cheap, because every idle local copy makes it several times per second.
        """
        with suppress(K2VError, sqlite3.Error):
            with self._turn():
                [(version,)] = self._with_retries("PRAGMA data_version")
            if version != self._data_version:
                with self.step(writes=False):
                    self._data_version = version

    def status(self) -> SyncStatus:
        with self._condition:
            state = self.state
            if not self.is_closed and self._refused_as_of != state.refusal_changes:
                rows = self._with_retries("SELECT key, name, code, message FROM refusals ORDER BY rowid")
                self._refused = {key: SyncError(*error) for key, *error in rows}
                self._refused_as_of = state.refusal_changes

            health = self._unsaved_health or state.health
            error = health.error or next(reversed(self._refused.values()), None)
            return SyncStatus(health.live, health.offline, state.unsent, dict(self._refused), error, state.progress)

    def report(self, health: Health) -> None:
        """Publishes the sync health to all processes through the file, or only to this process if the file cannot be
        written.
        """
        if self.is_closed or (health == self.state.health and not self._unsaved_health):
            return
        with suppress(K2VError, sqlite3.Error), self.step() as step:
            step.state.health = health

        with self._condition:
            if not self.is_closed:
                self._unsaved_health = None if health == self.state.health else health
                self._announce(set())

    def fail_syncs(self, upto: int, rank: Rank, error: SyncError) -> None:
        """Makes the `sync` calls with sequence numbers up to `upto` raise `error`.

        This affects all processes, or only this process if the file cannot be written. `rank` is the rank of the
        process that syncs.
        """
        with suppress(K2VError, sqlite3.Error), self.step() as step:
            step.state.failed = max(upto, step.state.failed)
            step.state.failed_rank = rank
            step.state.failure = error

        with self._condition:
            self._unsaved_failure = (upto, rank, error) if self.state.failed < upto else None
            self._condition.notify_all()

    def await_sync(self, ticket: int, timeout: float) -> SyncResult | None:
        """Waits for the result of the `sync` call with the sequence number `ticket`. Returns `None` after `timeout`
        seconds.
        """

        def outcome() -> SyncResult | None:
            if self.is_closed:
                raise _closed_error()
            state = self.state
            if state.answered >= ticket:
                return SyncResult(state.answered_rank)
            failed, rank, failure = self._unsaved_failure or (state.failed, state.failed_rank, state.failure)
            return SyncResult(rank, failure) if failed >= ticket else None

        with self._condition:
            try:
                self._add_waiters(1)
                return self._condition.wait_for(outcome, min(timeout, threading.TIMEOUT_MAX))
            finally:
                self._add_waiters(-1)

    def close(self) -> None:
        self._refuse_reentry()
        with self._condition:
            if not self.is_closed:
                self._close()

    def _close(self) -> None:
        # Cache the rejected items, so that `status` still lists them after the file is closed.
        with suppress(sqlite3.Error):
            self.status()
        self.is_closed = True
        self._database.close()
        self._unsaved_health = Health(error=summary_of(_closed_error()))
        self._announce(set())

    def _open(self, partition_key: str) -> State:
        marks = "SELECT application_id, (SELECT count(*) FROM sqlite_master) FROM pragma_application_id"
        [(owner, tables)] = self._with_retries(marks)
        if owner != APPLICATION_ID and (owner or tables):
            raise InvalidRequest(f"{self.path} is another database: give the copy a file of its own")
        # On macOS, a plain fsync leaves the data in the disk's own cache. Other systems ignore this.
        self._with_retries("PRAGMA fullfsync = ON")
        self._with_retries("PRAGMA synchronous = EXTRA")
        # With `secure_delete = FAST`, a long value would stay readable in the free pages of a file that remains after
        # `erase`.
        self._with_retries("PRAGMA secure_delete = ON")

        if not (tables and self._saved_state()):
            # The application may have created the empty file with a more permissive mode.
            with suppress(OSError):
                self.path.chmod(0o600)
            with self._transaction(writes=True):
                for statement in (f"PRAGMA application_id = {APPLICATION_ID}", *SCHEMA):
                    self._database.execute(statement)
                self._database.execute("INSERT OR IGNORE INTO state VALUES (0, ?)", [State(partition_key).encode()])

        if not (saved := self._saved_state()):
            raise _closed_error()
        state = self._decode(saved)
        if state.partition_key != partition_key:
            raise InvalidRequest(f"{self.path} is the copy of another partition")
        return state

    @contextmanager
    def _turn(self) -> Iterator[None]:
        """Gives the current thread exclusive use of the SQLite connection during the `with` block.

        Python locks are not fair, so a second lock (the turnstile) keeps a thread that runs many transactions from
        starving a waiting thread.
        """
        self._refuse_reentry()
        with ExitStack() as held:
            with self._turnstile:
                held.enter_context(self._condition)
            if self.is_closed:
                raise _closed_error()
            try:
                self._stepping_thread = threading.get_ident()
                yield
            finally:
                self._stepping_thread = None

    @contextmanager
    def _closing_if_unusable(self) -> Iterator[None]:
        """Closes the local copy if the `with` block finds that the file was deleted, replaced or upgraded.

        SQLite rejects all further writes to a file that was deleted or replaced. After an upgrade, closing lets the
        process with the newer library take over syncing.
        """
        try:
            yield
        except InvalidRequest as error:
            if error.code == "NewerVersion":
                self._close()
            raise
        except sqlite3.OperationalError as error:
            if getattr(error, "sqlite_errorcode", None) != sqlite3.SQLITE_READONLY_DBMOVED:
                raise
            self._close()
            raise _closed_error() from error

    @contextmanager
    def _transaction(self, writes: bool) -> Iterator[None]:
        try:
            self._with_retries("BEGIN IMMEDIATE" if writes else "BEGIN")
            yield
            self._with_retries("COMMIT")
        except sqlite3.OperationalError as error:
            if getattr(error, "sqlite_errorcode", None) not in NO_ROOM:
                raise
            message = f"{self.path} cannot be written ({error}): free some room on this device"
            raise K2VError(message, code="DeviceFull") from error
        finally:
            self._database.rollback()

    def _with_retries(self, statement: str) -> list[Any]:
        """Executes `statement` and returns its rows, retrying while another process has locked the file.

        SQLite's own busy handler sleeps for up to 0.1 s, and would miss the short gaps between the transactions of an
        initial sync.
        """
        deadline = time.monotonic() + limits.COPY_BUSY_MAX
        while True:
            try:
                return self._database.execute(statement).fetchall()
            except sqlite3.OperationalError as error:
                if error.sqlite_errorcode != sqlite3.SQLITE_BUSY or time.monotonic() > deadline:
                    raise
            time.sleep(limits.COPY_BUSY_BACKOFF)

    def _saved_state(self) -> str | None:
        rows = self._with_retries("SELECT json FROM state")
        return rows[0][0] if rows else None

    def _add_waiters(self, count: int) -> None:
        self.waiters += count
        if not self.is_closed:
            self.on_step(set())

    def _announce(self, keys: set[str] | None) -> None:
        self._condition.notify_all()
        self.on_step(keys)

    def _refuse_reentry(self) -> None:
        if self._stepping_thread == threading.get_ident():
            raise InvalidRequest("the function of `update` must not use the copy")


class Leadership:
    """The inter-process lock held by the one process that syncs a local copy. The OS releases it if that
    process dies.
    """

    def __init__(self, path: Path) -> None:
        self._database = connect_privately(path)

    def take(self) -> bool:
        with suppress(sqlite3.OperationalError):
            # An on-disk journal would need free space, and the lock must work on a full disk.
            self._database.execute("PRAGMA journal_mode = MEMORY")
            self._database.execute("BEGIN IMMEDIATE")
        return self._database.in_transaction

    def release(self) -> None:
        self._database.rollback()

    def close(self) -> None:
        self._database.close()


class Contents(NamedTuple):
    """A summary of a local copy's SQLite file, used to list and erase local copies."""

    state: Summary | None
    """The summary of the file's sync state, or `None` if the local copy was erased."""
    is_shared: bool
    """Whether the application has added its own tables to the file."""


def contents_of(path: Path) -> Contents | None:
    """Reads a summary of the local copy at `path`, without creating the file.

    Returns `None` if the file does not exist or is not a local copy.
    """
    # Avoid `as_uri`: for a Windows network directory it produces a URI with a host, which SQLite rejects.
    uri = f"file:{quote(os.fsencode(path), safe='')}?mode=rw"
    try:
        with closing(sqlite3.connect(uri, uri=True, timeout=limits.COPY_BUSY_MAX)) as database:
            if database.execute("PRAGMA application_id").fetchall() != [(APPLICATION_ID,)]:
                return None
            tables = database.execute("SELECT tbl_name FROM sqlite_master").fetchall()
            rows = database.execute("SELECT json FROM state").fetchall()
    except sqlite3.Error as error:
        if error.sqlite_errorcode == sqlite3.SQLITE_NOTADB or not path.exists():
            return None
        raise

    is_shared = not all(is_own_table(table) for (table,) in tables)
    return Contents(Summary.decode(rows[0][0]) if rows else None, is_shared)


def lock_path_of(path: Path) -> Path:
    return path.with_name(f"{path.name}-lock")


_CREATING = threading.Lock()


def connect_privately(path: Path) -> sqlite3.Connection:
    """Opens an SQLite database, creating the file with mode 0600 if it is missing. SQLite gives the journal the same
    mode.
    """
    # Closing a descriptor drops all of this process's locks on the file, so open one only if the file does not exist
    # yet.
    with _CREATING, suppress(FileExistsError):
        os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600))
    return sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=False)


def _summarized_state(text: str) -> State:
    return State(**Summary.decode(text)._asdict())


def _closed_error() -> InvalidRequest:
    return InvalidRequest("the local copy was closed or erased: open it again", code="Closed")
