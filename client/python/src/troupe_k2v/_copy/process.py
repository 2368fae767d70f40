"""Loads the native module, and protects it from a fork, from the interpreter's exit, and from the module `sqlite3`.

client/bindings/python/src/interpreter.rs explains the first two dangers.
"""

from __future__ import annotations

import atexit
import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import unquote, urlsplit

from .. import _limits as limits
from .._errors import InvalidRequest


class _MissingModule:
    def __init__(self, error: ImportError) -> None:
        self._error = error

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        raise ImportError(
            "LocalCopy needs the native module of troupe-k2v, which this installation lacks: install the release's "
            "wheel for your platform, or install Rust and a C compiler and then reinstall troupe-k2v from its source"
        ) from self._error


if TYPE_CHECKING:
    from . import _native as native
else:
    try:
        from . import _native as native
    except ImportError as error:
        native = _MissingModule(error)

__all__ = ["OPEN_FILES", "guard_against_sqlite3", "native"]

OPEN_FILES: dict[native.Handle, Path] = {}
"""The local copies that are open in this process."""

_is_guarding = False
_was_quiet_at_fork = True


def guard_against_sqlite3() -> None:
    """Makes `sqlite3.connect` fail for the file of a local copy that is open in this process.

    The native module has its own SQLite. On Unix, the locks of two SQLite libraries in one process do not exclude each
    other, so even a reader could roll back a transaction that is in progress, and corrupt the file.
    """
    global _is_guarding
    if not _is_guarding and sys.platform != "win32":
        _is_guarding = True
        sys.addaudithook(_refuse_open_file)


def _refuse_open_file(event: str, arguments: tuple[Any, ...]) -> None:
    if event != "sqlite3.connect":
        return

    name = os.fsdecode(arguments[0])
    file = unquote(urlsplit(name).path) if name.startswith("file:") else name
    for path in list(OPEN_FILES.values()):
        with suppress(OSError):
            if path.samefile(file):
                problem = f"{path} is open as a local copy in this process, where `sqlite3` could corrupt it"
                raise InvalidRequest(f"{problem}: close the copy first, or keep your own tables in another file")


def _end_callbacks() -> None:
    """Ends the calls of the application's functions that are running in daemon threads.

    A function that is still blocked after `COPY_EXIT_WAIT_MAX` is left alone, so that it cannot prevent the exit.
    """
    threads = native.begin_exit()
    if not threads:
        return

    import ctypes

    for thread in set(threads):
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), ctypes.py_object(SystemExit))
    deadline = time.monotonic() + limits.COPY_EXIT_WAIT_MAX
    while native.begin_exit() and time.monotonic() < deadline:
        time.sleep(limits.COPY_EXIT_POLL_DELAY)


def _before_fork() -> None:
    global _was_quiet_at_fork
    _was_quiet_at_fork = native.before_fork()


def _close_inherited_copies() -> None:
    """Closes the parent's local copies in a child process, which lacks their threads and their locks."""
    native.after_fork(is_child=True)
    for handle in OPEN_FILES:
        # Closing a file in the middle of the parent's transaction would roll that transaction back.
        handle.disown(closes_files=_was_quiet_at_fork)
    OPEN_FILES.clear()


if not isinstance(native, _MissingModule):
    atexit.register(_end_callbacks)
    if sys.platform != "win32":
        os.register_at_fork(
            before=_before_fork,
            after_in_parent=lambda: native.after_fork(is_child=False),
            after_in_child=_close_inherited_copies,
        )
