"""Virtual time. Threads are greenlets that run in turns, and the clock moves only when all of them wait."""

import asyncio
import math
import sys
import threading
import time
from types import SimpleNamespace

from greenlet import getcurrent, greenlet

EPOCH = 1_800_000_000
TURNS_AT_ONE_INSTANT_MAX = 50_000

now = 0.0
_threads: list["Thread"] = []
_killed: list["Thread"] = []
"""Collecting them would run their `finally` blocks, which a kill does not."""


class Process:
    """What its threads share."""

    def __init__(self) -> None:
        self.clock_ahead = 0.0
        self.turns_left = math.inf
        """At zero it is frozen."""

    def kill(self) -> None:
        self.turns_left = 0
        _killed.extend(thread for thread in _threads if thread.process is self)
        _threads[:] = [thread for thread in _threads if thread.process is not self]


class Thread:
    def __init__(self, target, args=(), name="", daemon=True, process: Process | None = None) -> None:
        self.process = process or current_thread().process
        self.is_due = lambda: True
        self.deadline = math.inf
        self._greenlet = greenlet(lambda: target(*args), _SCHEDULER)
        self._greenlet.thread = self

    def start(self) -> "Thread":
        _threads.append(self)
        return self

    def is_alive(self) -> bool:
        return not self._greenlet.dead

    def join(self) -> None:
        block(lambda: not self.is_alive())

    def take_turn(self) -> None:
        self.process.turns_left -= 1
        self._greenlet.switch()
        if self._greenlet.dead:
            _threads.remove(self)


class Timer(Thread):
    def __init__(self, seconds: float, function, args) -> None:
        self._cancelled = Event()
        super().__init__(lambda: self._cancelled.wait(seconds) or function(*args))

    def cancel(self) -> None:
        self._cancelled.set()


class Event:
    def __init__(self) -> None:
        self._is_set = False

    def set(self) -> None:
        self._is_set = True

    def clear(self) -> None:
        self._is_set = False

    def wait(self, seconds: float | None = None) -> bool:
        return self._is_set or block(lambda: self._is_set, seconds)


class Condition:
    """It needs no lock, because no other thread runs until this one waits."""

    def __init__(self) -> None:
        self._notifications = 0

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_) -> None:
        pass

    def notify_all(self) -> None:
        self._notifications += 1

    def wait_for(self, test, seconds: float):
        deadline = now + seconds
        while not (result := test()) and now < deadline:
            block(lambda seen=self._notifications: self._notifications > seen, deadline - now)
        return result


class EventLoop(asyncio.BaseEventLoop):
    def __init__(self) -> None:
        super().__init__()
        self._selector = SimpleNamespace(select=lambda seconds: block(lambda: self._ready, seconds))

    async def sock_recv(self, socket, _):
        return await socket.await_news()

    def _process_events(self, _) -> None:
        pass

    def _write_to_self(self) -> None:
        pass


def run(function) -> None:
    """Runs it beside the threads that it starts, and ends these with it. An exception in any of them is raised."""
    main = Thread(function, process=Process()).start()
    try:
        turns = 0
        while main.is_alive():
            turns = turns + 1 if _give_turns() else 0
            assert turns < TURNS_AT_ONE_INSTANT_MAX, "a thread spins"
            if not turns:
                skip(min(thread.deadline for thread in _threads if thread.process.turns_left) - now)
    finally:
        _killed.extend(_threads)
        _threads.clear()


def block(is_due, seconds: float | None = None) -> bool:
    """Lets the others run until `is_due` holds, or for that long. Returns whether it holds."""
    thread = current_thread()
    thread.is_due = is_due
    thread.deadline = math.inf if seconds is None else now + seconds

    # Python keeps these for each real thread.
    loop = asyncio._get_running_loop()
    hooks = sys.get_asyncgen_hooks()
    asyncio._set_running_loop(None)
    _SCHEDULER.switch()
    asyncio._set_running_loop(loop)
    sys.set_asyncgen_hooks(*hooks)
    return bool(is_due())


def skip(seconds: float) -> None:
    """Moves the clock at once, as if all machines had been suspended."""
    global now
    assert seconds < math.inf, "all threads wait for each other"
    now += seconds


def current_thread() -> Thread:
    return getcurrent().thread


def install(modules) -> None:
    """Replaces the time in this whole process, and the threads in these modules."""
    time.monotonic = lambda: now
    time.time = _wall_time
    time.sleep = lambda seconds: block(lambda: False, seconds)
    asyncio.new_event_loop = asyncio.events.new_event_loop = EventLoop

    for module in modules:
        module.threading = SimpleNamespace(
            **{kind.__name__: kind for kind in (Thread, Timer, Event, Condition, current_thread)},
            Lock=threading.Lock,
            TIMEOUT_MAX=threading.TIMEOUT_MAX,
            get_ident=lambda: id(current_thread()),
        )


def _wall_time() -> float:
    thread = getattr(getcurrent(), "thread", None)
    return EPOCH + now + (thread.process.clock_ahead if thread else 0)


def _give_turns() -> bool:
    """Returns whether any thread was due."""
    was_any_due = False
    for thread in list(_threads):
        if thread.process.turns_left and (thread.deadline <= now or thread.is_due()):
            thread.take_turn()
            was_any_due = True
    return was_any_due


_SCHEDULER = getcurrent()
