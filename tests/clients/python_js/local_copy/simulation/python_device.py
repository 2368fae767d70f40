"""Simulated Python devices, whose processes all run inside the test process."""

import asyncio
import logging
import random
import time
from pathlib import Path

from troupe_k2v import Credentials, _blocking, _effects, _http
from troupe_k2v._copy import driver, process

from .. import device as application
from ..devices import CREDENTIALS, PythonDevice
from . import clock
from .disk import Disk
from .network import Exchange


class SimulatedPython(PythonDevice):
    disk: Disk
    """All devices share it."""
    is_full = False

    def new_tab(self) -> "Tab":
        return Tab(self)

    def run(self, tab: "Tab", name: str, arguments: tuple):
        if name == "setClockAhead":
            tab.clock_ahead += arguments[0]
            return None

        results = []
        clock.Thread(lambda: results.append(tab.application.run(name, arguments)), process=tab).start().join()
        self.disk.check_durable()
        return results[0]

    def kill(self, tab: "Tab") -> None:
        tab.kill()

    def cut_power(self) -> None:
        """`Disk` checks that each commit is durable."""
        self.restart()

    def freeze(self, tab: "Tab", after_turns: float = 0) -> None:
        tab.turns_left = after_turns

    def set_full(self, is_full: bool) -> None:
        self.is_full = is_full


class Tab(clock.Process):
    def __init__(self, device: SimulatedPython) -> None:
        super().__init__()
        self.device = device
        self.handles = []
        self.exchanges: list[Exchange] = []
        self.application = application.Application(
            Path(device.folder), lambda name: Credentials(*CREDENTIALS[name]().values())
        )

    def kill(self) -> None:
        super().kill()
        for handle in self.handles:
            handle.disown(closes_files=True)
        self.device.disk.check_durable()
        for exchange in self.exchanges:
            exchange.is_closed = True


class OpenFiles(dict):
    """Stands for the client's list of the local copies in a process, and gives each to its tab."""

    def __setitem__(self, handle, _) -> None:
        clock.current_thread().process.handles.append(handle)

    def __delitem__(self, handle) -> None:
        clock.current_thread().process.handles.remove(handle)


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

    clock.install([driver, _effects, application])
    logging.getLogger().addHandler(FailOnLog())
    logging.getLogger("troupe_k2v").addFilter(
        lambda record: clock.current_thread().process.application.is_unexpected(record)
    )

    _blocking._join = join
    _http.Pool.acquire = acquire
    _http.Pool.release = lambda _, connection: connection.__exit__()
    driver.new_seed = lambda: random.randbytes(32)
    process.OPEN_FILES = OpenFiles()
    # A test opens a device's file only between the device's transactions.
    process.guard_against_sqlite3 = lambda: None
    SimulatedPython.disk = Disk(lambda: clock.current_thread().process.device.is_full)
