"""Lists and erases the local copies in a user's directory."""

import sqlite3
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from .. import _limits as limits
from .._errors import Conflict, InvalidRequest, K2VError
from .disk import Disk, contents_of, lock_path_of

SHARING_VIOLATION = 32
"""The error with which Windows refuses to delete a file that is open."""


@dataclass(frozen=True)
class StoredCopy:
    """A local copy's file as found by `LocalCopy.list_all`, whether or not a process has it open."""

    path: Path
    partition_key: str
    unsent: int
    """The number of items with local edits that the server has not confirmed."""


def list_all(folder: Path) -> list[StoredCopy]:
    copies = []
    for path in _files(folder):
        with _naming(path):
            contents = contents_of(path)
            if contents and (state := contents.state):
                copies.append(StoredCopy(path, state.partition_key, state.unsent))
    return copies


def erase_all(folder: Path, discard_unsent: bool) -> None:
    if not discard_unsent:
        _check_sent(list_all(folder))

    # Continue after a failure, so that one damaged file does not leave the user's other local copies on the device.
    failures = []
    # All files are emptied first, because a removal may wait for another process.
    for action in (partial(_empty_file, discard_unsent=discard_unsent), _remove_emptied):
        for path in _files(folder):
            try:
                with _naming(path):
                    action(path.resolve())
            except K2VError as error:
                failures.append(error)
    if failures:
        raise failures[0]


def erase(disk: Disk, discard_unsent: bool, close: Callable[[], None]) -> None:
    """Empties the local copy, calls `close` to close its files in this process, and then removes the files.

    Other processes notice at their next transaction that the local copy is empty, and close it.
    """
    _empty(disk, discard_unsent)
    close()
    with _naming(disk.path):
        _remove_emptied(disk.path)


def _files(folder: Path) -> list[Path]:
    with _naming(folder):
        return sorted(path for path in folder.iterdir() if path.is_file()) if folder.exists() else []


def _empty_file(path: Path, discard_unsent: bool) -> None:
    contents = contents_of(path)
    if not contents or not contents.state:
        return

    try:
        with closing(Disk(path, contents.state.partition_key, only_erases=True)) as disk:
            _empty(disk, discard_unsent)
    except K2VError as error:
        # `Closed` means that another process, which is also signing out, has emptied the file first.
        if error.code != "Closed":
            raise


def _empty(disk: Disk, discard_unsent: bool) -> None:
    """Overwrites all data of the local copy, so that the data is gone even if the file cannot be removed.

    Raises `Conflict` if there are unsent edits and `discard_unsent` is false.
    """

    def attempt() -> None:
        with disk.step() as step:
            if not discard_unsent:
                _check_sent([StoredCopy(disk.path, step.state.partition_key, step.state.unsent)])
            step.erase()

    try:
        attempt()
    except K2VError as error:
        if error.code != "DeviceFull":
            raise
        with disk.without_journal():
            attempt()


def _remove_emptied(path: Path) -> None:
    """Removes the database and lock files of an emptied local copy. Keeps the database if it has the application's
    tables.

    Windows cannot delete an open file. Other processes close the file when they find it empty, so this function waits
    for them. If a process is suspended, the empty file remains until the next `erase_all`.
    """
    deadline = time.monotonic() + limits.COPY_REMOVAL_MAX
    # Read the file before each attempt, because a process may have created a new local copy in it meanwhile.
    while (contents := contents_of(path)) and not contents.state:
        try:
            lock_path_of(path).unlink(missing_ok=True)
            if not contents.is_shared:
                path.unlink(missing_ok=True)
            return
        except PermissionError as error:
            if getattr(error, "winerror", None) != SHARING_VIOLATION:
                raise

        if time.monotonic() > deadline:
            return
        time.sleep(limits.COPY_POLL_DELAY)


def _check_sent(copies: list[StoredCopy]) -> None:
    if counts := [f"{copy.unsent} in {copy.partition_key!r}" for copy in copies if copy.unsent]:
        why = f"only this device has the edits of some items ({', '.join(counts)})"
        raise Conflict(f"{why}: sync, or pass discard_unsent=True", code="Unsent")


@contextmanager
def _naming(path: Path) -> Iterator[None]:
    """Converts SQLite and OS errors in the `with` block to an `InvalidRequest` that names `path`.

    An unreadable file may be a local copy, so it must never be skipped silently.
    """
    try:
        yield
    except (sqlite3.Error, OSError) as error:
        is_damaged = getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_CORRUPT
        advice = ". Delete the file, unless you want to salvage its unsent edits" if is_damaged else ""
        raise InvalidRequest(f"{path} cannot be opened: {error}{advice}") from error
