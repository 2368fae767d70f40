"""The threads that run the engine of a local copy, and the engine of the watch that a bucket's idle copies share.

An engine does no I/O except on its file. In each *turn*, it gets the time and returns *effects* for its driver.
"""

from __future__ import annotations

import asyncio
import logging
import os
import threading
import time
import weakref
from collections.abc import Callable, Coroutine
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeAlias

from .._calls.caller import Caller
from .._errors import InvalidRequest
from . import process
from .process import native
from .status import ErrorFields, error_of
from .transport import Failure, Request, Transport

LOG = logging.getLogger("troupe_k2v")

ChangedKeys: TypeAlias = list[tuple[str, str]] | None


@dataclass(frozen=True, kw_only=True)
class Settings:
    """What the engine needs to open a local copy. `functions.py` has adapted the functions."""

    path: Path
    key: str
    """The partition key or the prefix."""
    is_prefix: bool
    merge: Callable[..., object] | None = None
    include: Callable[[str], object] | None = None
    indexes: dict[str, tuple[int, Callable[..., object]]] = field(default_factory=dict)
    newest_first: bool = False
    background: bool = True
    is_feed: bool = False
    encryption: native.KeyRing | None = None


class Driver:
    """Runs an engine in a thread with an event loop of its own, and carries its requests."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._transport = Transport(caller)
        self._requests: dict[int, asyncio.Task[None]] = {}
        self._has_new_bytes = False
        self._turn_ended = asyncio.Event()
        self._loop = loop = asyncio.new_event_loop()
        self._news = news = asyncio.Event()

        # The engine keeps this function. It must not refer to the driver, because Python could not collect that cycle.
        def wake() -> None:
            # The loop is closed after the last turn.
            with suppress(RuntimeError):
                loop.call_soon_threadsafe(news.set)

        self.wake = wake

    def start(self, engine: native.Engine, name: str) -> None:
        self._engine = engine
        self._thread = threading.Thread(target=self._main, name=name, daemon=True)
        self._thread.start()

    def _main(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.run(self._take_turns())

    async def _take_turns(self) -> None:
        while True:
            self._news.clear()
            clocks = time.monotonic(), time.time(), self._caller.clock.node_time(), self._caller.failover.answered_at()
            effects, wake_at, is_finished = self._engine.turn(*clocks)
            for effect in effects:
                self._carry_out(effect)
            if is_finished:
                return

            self._turn_ended.set()
            self._turn_ended.clear()
            await self._await_news(wake_at)

    async def _await_news(self, wake_at: float | None) -> None:
        if self._news.is_set() or (wake_at is not None and wake_at <= time.monotonic()):
            await asyncio.sleep(0)
        else:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(wake_at):
                    await self._news.wait()

        # Let the streams read all that has arrived, up to the engine's limit, so that one commit stores many items.
        while self._has_new_bytes:
            self._has_new_bytes = False
            await asyncio.sleep(0)

    def _carry_out(self, effect: tuple[Any, ...]) -> None:
        match effect:
            case "send", request_id, fields:
                request = Request(*fields)
                is_watch = request.kind == "watch"
                self._begin(request_id, self._watch(request_id, request) if is_watch else self._exchange(request))
            case "renew", request_id:
                self._begin(request_id, self._renew())
            case "cancel", request_id:
                if task := self._requests.get(request_id):
                    task.cancel()
            case ("suspect",):
                self._caller.credentials.suspect()

    def _begin(self, request_id: int, work: Coroutine[Any, Any, tuple[str | None, bytes]]) -> None:
        async def complete() -> None:
            try:
                stamp, body = await work
            except Exception as error:
                self._engine.fail(request_id, Failure.of(error))
            else:
                self._engine.succeed(request_id, stamp, body)
            self._news.set()

        def forget(_: object) -> None:
            # A task that is cancelled before its first step has not started `work`.
            work.close()
            del self._requests[request_id]

        task = self._requests[request_id] = asyncio.create_task(complete())
        task.add_done_callback(forget)

    async def _exchange(self, request: Request) -> tuple[str | None, bytes]:
        return await self._transport.exchange(request)

    async def _renew(self) -> tuple[None, bytes]:
        await self._transport.renew_suspect_credentials()
        return None, b""

    async def _watch(self, request_id: int, request: Request) -> tuple[None, bytes]:
        async with aclosing(self._transport.watch(request)) as chunks:
            async for chunk in chunks:
                self._engine.receive(request_id, chunk)
                self._has_new_bytes = True
                self._news.set()
                while not self._engine.has_room(request_id):
                    await self._turn_ended.wait()
        return None, b""


class CopyDriver(Driver):
    """Opens a local copy, runs the application's functions for it, and lets calls wait for its effects.

    `on_change` runs in the driver's thread, so that a slow listener slows the sync down instead of falling behind.
    """

    def __init__(self, caller: Caller, settings: Settings, on_change: Callable[[ChangedKeys], object] | None) -> None:
        # This raises if the native module is missing, before there is an event loop to close.
        open_file = native.open
        super().__init__(caller)
        self.path = settings.path
        self.changes = 0
        """The number of changes of items or of the status so far."""
        self._on_change = on_change
        self._condition = threading.Condition()
        self._synced: dict[int, ErrorFields | None] = {}
        self._suspensions = 0
        self._is_finished = False
        self._jobs: list[native.Job] = []
        self._job_thread: threading.Thread | None = None

        try:
            process.guard_against_sqlite3()
            shared = _shared_watch(caller) if settings.background and not settings.is_prefix else None
            self.handle, engine = open_file(settings, self.wake, new_seed(), caller.credentials.can_renew, shared)
        except BaseException:
            self._loop.close()
            raise
        process.OPEN_FILES[self.handle] = settings.path
        self.start(engine, f"copy of {settings.key}")

    def sync(self, timeout: float) -> bool:
        self._refuse_callbacks("sync")
        sync_id = self.handle.sync()
        try:
            self._wait(lambda: sync_id in self._synced, timeout)
        finally:
            if sync_id not in self._synced:
                self.handle.cancel_sync(sync_id)

        if sync_id not in self._synced:
            if self._is_finished:
                raise InvalidRequest("the local copy was closed or erased: open it again", code="Closed")
            return False
        if error := self._synced.pop(sync_id):
            raise error_of(*error)
        return True

    def suspend(self) -> None:
        self._refuse_callbacks("suspend")
        before = self._suspensions
        self.handle.suspend()
        self._wait(lambda: self._suspensions > before)
        self._caller.close_idle_connections()

    def network_changed(self) -> None:
        self._caller.close_idle_connections()
        self.handle.network_changed()

    def await_change(self, changes: int, timeout: float) -> None:
        """Waits until `self.changes` exceeds `changes`, or the local copy is closed."""
        self._wait(lambda: self.changes > changes, timeout)

    def join(self) -> None:
        """Waits for the last turn, after the local copy was closed."""
        if threading.current_thread() is not self._thread:
            self._thread.join()

    def _wait(self, is_due: Callable[[], bool], timeout: float = threading.TIMEOUT_MAX) -> None:
        with self._condition:
            self._condition.wait_for(lambda: is_due() or self._is_finished, min(timeout, threading.TIMEOUT_MAX))

    def _notify(self) -> None:
        with self._condition:
            self._condition.notify_all()

    def _refuse_callbacks(self, method: str) -> None:
        if threading.current_thread() in (self._thread, self._job_thread):
            raise InvalidRequest(f"`on_change` and `merge` must not call `{method}`, which would wait for them")

    def _main(self) -> None:
        try:
            super()._main()
        finally:
            self.handle.close()
            del process.OPEN_FILES[self.handle]
            self._is_finished = True
            self._notify()

    def _carry_out(self, effect: tuple[Any, ...]) -> None:
        match effect:
            case "changed", keys:
                self.changes += 1
                self._notify()
                self._announce(keys)
            case "synced", sync_id, error:
                self._synced[sync_id] = error
                self._notify()
            case ("suspended",):
                self._suspensions += 1
                self._notify()
            case "run", job:
                self._queue(job)
            case "failed", consequence, error:
                LOG.error(consequence, exc_info=error)
            case _:
                super()._carry_out(effect)

    def _announce(self, keys: ChangedKeys) -> None:
        try:
            if self._on_change:
                self._on_change(keys)
        # `sys.exit` and `CancelledError` must not end the sync either.
        except BaseException:
            LOG.exception("`on_change` has failed")

    def _queue(self, job: native.Job) -> None:
        with self._condition:
            self._jobs.append(job)
            if not self._job_thread:
                self._job_thread = threading.Thread(target=self._run_jobs, name="functions of a copy", daemon=True)
                self._job_thread.start()

    def _run_jobs(self) -> None:
        while True:
            with self._condition:
                if not self._jobs:
                    self._job_thread = None
                    return
                job = self._jobs.pop(0)
            # The engine has dealt with an exception such as `SystemExit` like any other, and reports it as an effect.
            with suppress(BaseException):
                job.run()


def new_seed() -> bytes:
    return os.urandom(32)


_SHARED_WATCHES: weakref.WeakKeyDictionary[Caller, tuple[int, native.SharedWatches]] = weakref.WeakKeyDictionary()
"""For each bucket, the id of the process that has started its shared watch, and that watch."""


def _shared_watch(caller: Caller) -> native.SharedWatch:
    """Returns the watch that the bucket's idle local copies share. Its thread ends with the last local copy.

    If two threads start a watch at the same time, the bucket merely uses one more connection.
    """
    owner, watches = _SHARED_WATCHES.get(caller, (0, None))
    if watches and owner == os.getpid() and (running := watches.running()):
        return running

    driver = Driver(caller)
    watches = native.SharedWatches()
    started, engine = watches.start(driver.wake)
    driver.start(engine, "idle copies")
    _SHARED_WATCHES[caller] = os.getpid(), watches
    return started
