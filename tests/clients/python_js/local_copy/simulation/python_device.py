"""Simulated Python devices, whose processes all run inside the test process."""

import asyncio
import logging
import sqlite3
import sys
import time
from pathlib import Path
from types import SimpleNamespace

from troupe_k2v import Credentials, _blocking, _effects, _http

from .. import device as application
from ..devices import CREDENTIALS, PythonDevice
from . import clock
from .network import Exchange


class SimulatedPython(PythonDevice):
    is_full = False

    def new_tab(self) -> "Tab":
        return Tab(self)

    def run(self, tab: "Tab", name: str, arguments: tuple):
        if name == "setClockAhead":
            tab.clock_ahead += arguments[0]
            return None

        results = []
        clock.Thread(lambda: results.append(tab.application.run(name, arguments)), process=tab).start().join()
        return results[0]

    def kill(self, tab: "Tab") -> None:
        tab.kill()

    def cut_power(self) -> None:
        """`Database` checks that each commit is durable."""
        self.restart()

    def freeze(self, tab: "Tab", after_turns: float = 0) -> None:
        tab.turns_left = after_turns

    def set_full(self, is_full: bool) -> None:
        self.is_full = is_full


class Tab(clock.Process):
    def __init__(self, device: SimulatedPython) -> None:
        super().__init__()
        self.device = device
        self.databases: list[Database] = []
        self.exchanges: list[Exchange] = []
        self.application = application.Application(
            Path(device.folder), lambda name: Credentials(*CREDENTIALS[name]().values())
        )

    def kill(self) -> None:
        super().kill()
        for database in self.databases:
            database.close()
        for exchange in self.exchanges:
            exchange.is_closed = True


class Database(sqlite3.Connection):
    """It flushes nothing, may be full, and releases its locks when its process is killed."""

    def __init__(self, *arguments, **options) -> None:
        super().__init__(*arguments, **options)
        self._is_durable = False
        self._empties_disk_cache = False
        self._needs_room = True
        self._changes_before = 0
        self._process = clock.current_thread().process
        if isinstance(self._process, Tab):
            self._process.databases.append(self)

    def execute(self, statement: str, *parameters):
        if statement == "PRAGMA fullfsync = ON":
            self._empties_disk_cache = True
        if statement == "PRAGMA synchronous = EXTRA":
            self._is_durable = True
            super().execute("PRAGMA journal_mode = MEMORY")
            statement = "PRAGMA synchronous = OFF"
        if statement.startswith("PRAGMA journal_mode"):
            self._needs_room = not statement.endswith("MEMORY")
        if statement.startswith("BEGIN"):
            self._changes_before = self.total_changes
        if statement == "COMMIT" and self.total_changes > self._changes_before:
            self._check_commit()
        return super().execute(statement, *parameters)

    def _check_commit(self) -> None:
        assert self._is_durable, "a power cut could undo this commit"
        assert self._empties_disk_cache, "a power cut could undo this commit on a Mac"
        if self._process.device.is_full and self._needs_room:
            error = sqlite3.OperationalError("database or disk is full")
            error.sqlite_errorcode = sqlite3.SQLITE_FULL
            raise error


class Connection:
    """Stands for the client's HTTP connection, and for the socket on which that waits."""

    def __init__(self, host: str) -> None:
        self.response: Exchange | None = None
        self._host = host
        self._news: asyncio.Future | None = None

    def request(self, method: str, target: str, headers: dict, body: bytes, timeout: float):
        self._timeout = timeout
        self.response = Exchange(method, f"http://{self._host}{target}", headers, body, self._wake)
        clock.current_thread().process.exchanges.append(self.response)
        yield from self._await(lambda: self.response.unread)
        self.response.head_at = time.time()

    def read(self):
        yield from self._await(lambda: self.response.unread or self.response.is_complete)
        chunk = self.response.unread
        self.response.unread = b""
        return chunk

    def recv(self, _: int) -> bytes:
        raise BlockingIOError

    async def await_news(self) -> None:
        self._news = asyncio.get_running_loop().create_future()
        await self._news

    def __enter__(self) -> "Connection":
        return self

    def __exit__(self, *_) -> None:
        self.response.is_closed = True

    def _await(self, test):
        while not test():
            if self.response.is_broken:
                raise ConnectionResetError("the link has broken")
            if asyncio._get_running_loop():
                yield _effects.Receive(self, self._timeout)
            else:
                clock.block(lambda: test() or self.response.is_broken)

    def _wake(self, _: Exchange) -> None:
        if self._news and not self._news.done():
            self._news.set_result(None)


class FailOnLog(logging.Handler):
    """The copy and asyncio log the exceptions that nobody has expected."""

    def emit(self, record: logging.LogRecord) -> None:
        def fail() -> None:
            raise AssertionError(self.format(record))

        clock.Thread(fail, process=clock.Process()).start()


def install() -> None:
    def acquire(pool: _http.Pool, _: float):
        yield from ()
        return Connection(pool._host)

    def join(effect: _effects.Join) -> None:
        """The blocking client would wait for the future with a real lock."""
        clock.block(effect.future.done)

    copy_modules = [module for name, module in sys.modules.items() if name.startswith("troupe_k2v._copy.")]
    clock.install([*copy_modules, _effects, application])
    logging.getLogger().addHandler(FailOnLog())

    _blocking._join = join
    _http.Pool.acquire = acquire
    _http.Pool.release = lambda _, connection: connection.__exit__()
    sys.modules["troupe_k2v._copy.disk"].sqlite3 = SimpleNamespace(
        **vars(sqlite3) | {"connect": lambda *given, **options: sqlite3.connect(*given, **options, factory=Database)}
    )
