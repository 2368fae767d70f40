"""The disk of simulated Python devices. It replaces functions in the file system layer of the native module's SQLite.

The disk may be full. It flushes nothing, but notes each write that a power cut could undo.
"""

import ctypes
import os
from collections.abc import Callable
from ctypes import CFUNCTYPE, c_char_p, c_int, c_int64, c_void_p

from troupe_k2v._copy import _native

SQLITE_FULL = 13
SYNC_KIND = 0x0F
SYNC_FULL = 0x03
"""The kind of flush that also empties the disk's own cache on a Mac."""

Open = CFUNCTYPE(c_int, c_void_p, c_void_p, c_void_p, c_int, c_void_p)
Delete = CFUNCTYPE(c_int, c_void_p, c_char_p, c_int)
Write = CFUNCTYPE(c_int, c_void_p, c_void_p, c_int, c_int64)
Sync = CFUNCTYPE(c_int, c_void_p, c_int)


class FileSystem(ctypes.Structure):
    """The beginning of `sqlite3_vfs`."""

    _fields_ = [("numbers", c_int * 3), ("pointers", c_void_p * 3), ("open", Open), ("delete", Delete)]


class FileMethods(ctypes.Structure):
    """`sqlite3_io_methods`, in version 3."""

    _fields_ = [
        ("version", c_int),
        ("close_and_read", c_void_p * 2),
        ("write", Write),
        ("truncate", c_void_p),
        ("sync", Sync),
        ("others", c_void_p * 13),
    ]


class Disk:
    """Install it once, before SQLite opens a file. `is_full` tells whether the calling device's disk is full."""

    def __init__(self, is_full: Callable[[], bool]) -> None:
        self._is_full = is_full
        self._paths: dict[int, bytes] = {}
        """By the address of each `sqlite3_file`."""
        self._unflushed: set[bytes] = set()
        self._committing: set[bytes] = set()
        """The journals that must not come back after a power cut, because their database was written."""
        self._methods: dict[int, FileMethods] = {}
        """By the address of the methods that they replace. A journal has other methods for locks than a database."""

        find = CFUNCTYPE(c_void_p, c_char_p)(_native.sqlite_vfs_find())
        system = FileSystem.from_address(find(None))
        self._real_system = FileSystem.from_buffer_copy(system)
        self._callbacks = Open(self._open), Delete(self._delete), Write(self._write), Sync(self._sync)
        system.open, system.delete = self._callbacks[:2]

    def check_durable(self) -> None:
        """Call this between transactions."""
        unflushed = sorted(self._unflushed)
        self._unflushed.clear()
        assert not unflushed, f"a power cut could undo a commit, at least on a Mac: {unflushed}"

    def _open(self, system: int, name: int | None, file: int, flags: int, granted: int | None) -> int:
        status = self._real_system.open(system, name, file, flags, granted)
        # Temporary files have no name.
        if status or not name:
            return status

        pointer = c_void_p.from_address(file)
        if pointer.value not in self._methods:
            real = FileMethods.from_address(pointer.value)
            self._real_write = real.write
            methods = self._methods[pointer.value] = FileMethods.from_buffer_copy(real)
            methods.write, methods.sync = self._callbacks[2:]
        pointer.value = ctypes.addressof(self._methods[pointer.value])
        self._paths[file] = ctypes.string_at(name)
        return status

    def _write(self, file: int, data: int, size: int, offset: int) -> int:
        path = self._paths[file]
        if self._is_full() and offset + size > os.path.getsize(path):
            return SQLITE_FULL
        self._unflushed.add(path)
        self._committing.add(path + b"-journal")
        return self._real_write(file, data, size, offset)

    def _sync(self, file: int, flags: int) -> int:
        if flags & SYNC_KIND == SYNC_FULL:
            self._unflushed.discard(self._paths[file])
        return 0

    def _delete(self, system: int, path: bytes, flushes_directory: int) -> int:
        self._unflushed.discard(path)
        if path in self._committing and not flushes_directory:
            self._unflushed.add(b"the deletion of " + path)
        self._committing.discard(path)
        return self._real_system.delete(system, path, False)
