"""The copies in one user's folder, and how a copy is erased."""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

from .._errors import Conflict, InvalidRequest, K2VError
from .disk import Disk, saved_state_in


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
            if state := saved_state_in(path):
                copies.append(StoredCopy(path, state.partition_key, state.unsent))
    return copies


def erase_all(folder: Path, discard_unsent: bool) -> None:
    if not discard_unsent:
        _check_sent(list_all(folder))

    # One damaged file must not leave the user's other copies on the device.
    failures = []
    for path in _files(folder):
        try:
            _erase_file(path, discard_unsent)
        except K2VError as error:
            # `Closed`: another process that signs out has erased it first.
            if error.code != "Closed":
                failures.append(error)
    if failures:
        raise failures[0]


def erase(disk: Disk, discard_unsent: bool, close: Callable[[], None]) -> None:
    """`close` ends this process's use of the files. Other processes find the copy empty at their next step."""
    try:
        is_shared = _empty(disk, discard_unsent)
    except K2VError as error:
        if error.code != "DeviceFull":
            raise
        with disk.without_journal():
            is_shared = _empty(disk, discard_unsent)

    close()
    disk.lock_path.unlink(missing_ok=True)
    if not is_shared:
        disk.path.unlink(missing_ok=True)


def _files(folder: Path) -> list[Path]:
    with _naming(folder):
        return sorted(path for path in folder.iterdir() if path.is_file()) if folder.exists() else []


def _erase_file(path: Path, discard_unsent: bool) -> None:
    with _naming(path):
        if state := saved_state_in(path):
            with closing(Disk(path.resolve(), state.partition_key)) as disk:
                erase(disk, discard_unsent, disk.close)


def _empty(disk: Disk, discard_unsent: bool) -> bool:
    """Returns whether the file has tables of the application."""
    with disk.step() as step:
        if not discard_unsent:
            _check_sent([StoredCopy(disk.path, step.state.partition_key, step.state.unsent)])
        return step.erase()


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
