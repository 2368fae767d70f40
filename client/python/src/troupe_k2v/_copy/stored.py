"""The copies in one user's folder, and how a copy is erased."""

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
    """A copy's file, whether or not a process has it open."""

    path: Path
    partition_key: str
    unsent: int
    """The number of items with edits that the store has not confirmed."""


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

    # One damaged file must not leave the user's other copies on the device.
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
    """`close` ends this process's use of the files. Other processes find the copy empty at their next step."""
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
        with closing(Disk(path, contents.state.partition_key)) as disk:
            _empty(disk, discard_unsent)
    except K2VError as error:
        # `Closed`: another process that signs out has emptied it first.
        if error.code != "Closed":
            raise


def _empty(disk: Disk, discard_unsent: bool) -> None:
    """Overwrites all that the copy holds, so nothing depends on whether its file can be removed."""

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
    """Removes the files of an emptied copy, but not the tables of the application.

    Windows deletes no file that is open. Other processes close theirs when they find the copy empty, so this waits for
    them. If one is suspended, the empty file stays for the next `erase_all`.
    """
    deadline = time.monotonic() + limits.COPY_REMOVAL_MAX
    # The file is read before each attempt, because a process may have begun a new copy in it meanwhile.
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
    """A file that cannot be read may be a copy, so it is never skipped in silence."""
    try:
        yield
    except (sqlite3.Error, OSError) as error:
        is_damaged = getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_CORRUPT
        advice = ". Delete the file, unless you want to salvage its unsent edits" if is_damaged else ""
        raise InvalidRequest(f"{path} cannot be opened: {error}{advice}") from error
