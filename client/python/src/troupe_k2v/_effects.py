"""What an operation asks of its driver.

Every operation is a generator that never waits: it yields effects, and is resumed with their results. `_blocking` and
`_asyncio` each have a driver that performs them, so all decisions are written once. A driver that is interrupted or
cancelled closes the generator, which gives up its connection without waiting.
"""

import contextvars
import enum
import math
import os
import threading
import time
from collections.abc import Callable, Generator
from concurrent.futures import Future
from contextlib import closing
from dataclasses import dataclass
from socket import socket
from typing import Any, Generic, TypeAlias, TypeVar, cast

from ._signals import reraise_if_from_handler

T = TypeVar("T")


Address: TypeAlias = tuple[int, int, int, str, Any]
"""An entry of `getaddrinfo`."""


@dataclass(slots=True)
class Connect:
    """Opens a TCP connection. The result is the socket."""

    address: Address
    timeout: float


class BackgroundCall(Generic[T]):
    """One call of a function that may block. Operations share the call, and it goes on if they give up."""

    def __init__(self, lifetime: float) -> None:
        self.future = Future[T]()
        self.ends_at = time.monotonic() + lifetime
        """From this time on, operations start another call and ignore the result of this call."""
        self._process = os.getpid()

    def is_usable(self) -> bool:
        """Returns whether the call is still running or has succeeded. A forked process does not inherit its thread."""
        if self._process != os.getpid() or time.monotonic() >= self.ends_at:
            return False
        return not self.future.done() or not self.future.exception()


@dataclass(slots=True)
class Ask:
    """Starts a function of the application, without waiting for it. Its result or its error settles `future`.

    After `timeout`, the asyncio driver cancels a coroutine that the function has returned.
    """

    function: Callable[[], object]
    future: Future[object]
    timeout: float


@dataclass(slots=True)
class Join:
    """Waits until `future` is done. Neither a timeout nor a cancellation affects the future."""

    future: Future[Any]
    timeout: float


@dataclass(slots=True)
class Send:
    """Writes all of `data`."""

    socket: socket
    data: bytes
    timeout: float
    is_handshake: bool = False


@dataclass(slots=True)
class Receive:
    """Reads some bytes. The result is empty if the peer has closed the connection."""

    socket: socket
    timeout: float
    is_frozen: "Watchdog | None" = None


@dataclass(slots=True, kw_only=True)
class Share:
    """Sends one attempt of a call in a pipeline with concurrent ones. Its subclass `SharedAttempt` names the call.

    The result is its `Answer`, the `OSError` of the request, or `None` if the attempt is to travel alone.
    """

    timeout: float = math.inf
    was_sent: bool = False
    """The driver sets it once a node may have the attempt."""


class CallQueue(enum.IntEnum):
    """The calls that share one `CALLS_MAX`. As an integer, it is cheap to hash."""

    USUAL = enum.auto()
    LEASES = enum.auto()
    """Those that renew or end a lease, which could run out behind a burst of other calls."""


@dataclass(slots=True)
class Admit:
    """Waits until few enough calls of a line are under way.

    The operation counts as one until it pauses, emits, ends, or names another line or none.
    The result is true if it has given up instead.
    """

    line: CallQueue | None
    time_left: Callable[[], float]
    """For how many seconds it still waits. That may grow, so the driver asks again when they have passed."""
    timeout: float = math.inf


@dataclass(slots=True)
class Pause:
    """Waits, perhaps because of a failure."""

    seconds: float
    cause: Exception | None = None


@dataclass(slots=True)
class Progress:
    """Tells `bounded` that a transfer has advanced, or that one of `seconds` begins. A driver does nothing."""

    seconds: float = 0


@dataclass(slots=True)
class Emit(Generic[T]):
    """Hands an element of a stream to the caller."""

    element: T


Effect: TypeAlias = Connect | Ask | Join | Send | Receive | Share | Admit | Pause | Progress
"""If one fails or times out, the driver throws the `OSError` into the operation."""

Steps: TypeAlias = Generator[Effect, Any, T]
"""An operation with one result."""

Watchdog: TypeAlias = Callable[[], Steps[bool]]
"""Runs after each `SILENCE_MAX` of a `Receive`, which times out at once if the result is true."""

Stream: TypeAlias = Generator[Effect | Emit[T], Any, None]
"""An operation with many results."""


def in_thread(function: Callable[[], T], future: Future[T]) -> None:
    """Calls `function` in a new thread, and settles `future` with its result or its error.

    Unlike that of an executor, the thread does not keep the process alive if the function never returns.
    """

    def run() -> None:
        try:
            future.set_result(function())
        except Exception as error:
            future.set_exception(error)

    try:
        threading.Thread(target=contextvars.copy_context().run, args=(run,), daemon=True).start()
    except RuntimeError as error:
        reraise_if_from_handler(error)
        # Python 3.12 starts no thread in an `atexit` function, which may still have a lock to release.
        run()


def bounded(
    steps: Steps[T],
    ends_at: float,
    overdue: Callable[[str], Exception],
    allows: Callable[[Effect], bool] = bool,
    grace: float | None = None,
) -> Steps[T]:
    """Raises `overdue(last failure)` when the monotonic clock shows `ends_at`, or `allows` refuses an effect.

    With a `grace`, the end comes no sooner than that long after a transfer.
    """
    failure: Exception | None = None
    with closing(steps):
        try:
            effect = next(steps)
            while (left := ends_at - time.monotonic()) > 0 and allows(effect):
                if isinstance(effect, Progress):
                    if grace is not None:
                        ends_at = max(ends_at, time.monotonic() + effect.seconds + grace)
                elif isinstance(effect, Pause):
                    effect.seconds = min(effect.seconds, left)
                    failure = effect.cause or failure
                elif not isinstance(effect, Ask):
                    effect.timeout = min(effect.timeout, left)
                try:
                    result = yield effect
                except OSError as error:
                    if isinstance(effect, Admit):
                        failure = failure or TimeoutError("it stood in line behind other calls of this bucket")
                        break
                    # A timeout that the end itself has caused says less than the failure before it.
                    if not failure or time.monotonic() < ends_at:
                        failure = error
                    effect = steps.throw(error)
                else:
                    effect = steps.send(result)
        except StopIteration as end:
            return cast(T, end.value)
    raise overdue(str(failure or "") or "no answer") from failure
