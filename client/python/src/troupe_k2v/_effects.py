"""The effects (I/O and waits) that an operation asks its driver to perform.

Every operation is a generator that never blocks: it yields effects, and is resumed with their results. `_blocking` and
`_asyncio` each have a driver that performs the effects, so all logic is written once. A driver that is interrupted or
cancelled closes the generator, which releases its connection without blocking.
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
"""One entry of the list that `socket.getaddrinfo` returns."""


@dataclass(slots=True)
class Connect:
    """Opens a TCP connection. The result is the socket."""

    address: Address
    timeout: float


class BackgroundCall(Generic[T]):
    """One background call of a function that may block. Operations share the call, and it continues if they give up."""

    def __init__(self, lifetime: float) -> None:
        self.future = Future[T]()
        self.ends_at = time.monotonic() + lifetime
        """The monotonic time after which operations ignore this call's result and start another call."""
        self._process = os.getpid()

    def is_usable(self) -> bool:
        """Returns whether an operation can use this call: it has not expired, and is still running or has succeeded.

        Always false in a forked child process, which does not inherit the call's thread.
        """
        if self._process != os.getpid() or time.monotonic() >= self.ends_at:
            return False
        return not self.future.done() or not self.future.exception()


@dataclass(slots=True)
class Ask:
    """Starts an application callback in the background. Its result or exception is stored in `future`.

    If the callback returns a coroutine, the asyncio driver cancels the coroutine after `timeout` seconds.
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
    """Writes all of `data` to the socket."""

    socket: socket
    data: bytes
    timeout: float
    is_handshake: bool = False


@dataclass(slots=True)
class Receive:
    """Reads some bytes from the socket. The result is empty if the peer has closed the connection."""

    socket: socket
    timeout: float
    is_frozen: "Watchdog | None" = None


@dataclass(slots=True, kw_only=True)
class Share:
    """Sends one attempt of a call in a pipeline request, together with concurrent calls.

    The subclass `SharedAttempt` identifies the call. The result is the call's `Answer`, the `OSError` of the pipeline
    request, or `None` if the attempt must be sent in a request of its own.
    """

    timeout: float = math.inf
    was_sent: bool = False
    """Set by the driver once a node may have received the attempt."""


class CallQueue(enum.IntEnum):
    """Identifies a queue of calls with its own concurrency limit of `CALLS_MAX`. An `IntEnum` is cheap to hash."""

    USUAL = enum.auto()
    LEASES = enum.auto()
    """The queue for calls that renew or release a lease. Behind a burst of ordinary calls, the lease could expire."""


@dataclass(slots=True)
class Admit:
    """Waits for a concurrency slot in the queue `line`. The result is true if `time_left` ran out first.

    The operation keeps the slot until it yields `Pause` or `Emit`, finishes, or yields an `Admit` for another queue or
    for `None`.
    """

    line: CallQueue | None
    time_left: Callable[[], float]
    """Returns how many more seconds the call may stay queued. The value can grow, so the driver checks again after that
    time.
    """
    timeout: float = math.inf


@dataclass(slots=True)
class Pause:
    """Sleeps for `seconds`. If the sleep is a backoff, `cause` may hold the error that led to it."""

    seconds: float
    cause: Exception | None = None


@dataclass(slots=True)
class Progress:
    """Tells `bounded` that a transfer has made progress, or that a transfer of up to `seconds` begins. Drivers ignore
    it.
    """

    seconds: float = 0


@dataclass(slots=True)
class Emit(Generic[T]):
    """Hands an element of a stream to the caller."""

    element: T


Effect: TypeAlias = Connect | Ask | Join | Send | Receive | Share | Admit | Pause | Progress
"""An action that an operation asks its driver to perform. On failure or timeout, the driver throws an `OSError` into
the operation.
"""

Steps: TypeAlias = Generator[Effect, Any, T]
"""An operation with one result: a generator that yields effects for the driver to perform, and returns a `T`."""

Undoable: TypeAlias = tuple[Steps[T], Callable[[], Steps[None]]]
"""An operation, and a function that returns the steps that undo it. The driver runs these steps if the operation is
cancelled or interrupted.
"""

Watchdog: TypeAlias = Callable[[], Steps[bool]]
"""A check whether the node being read from has stopped responding.

The driver runs the check after every `SILENCE_MAX` seconds that a `Receive` waits. If the check returns true, the
`Receive` times out immediately.
"""

Stream: TypeAlias = Generator[Effect | Emit[T], Any, None]
"""An operation with many results: a generator that yields effects, and an `Emit` for each result."""


def in_thread(function: Callable[[], T], future: Future[T]) -> None:
    """Calls `function` in a new daemon thread, and stores its result or exception in `future`.

    Unlike an executor's thread, a daemon thread does not keep the process alive if the function never returns.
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
        # Python 3.12 cannot start a thread in an `atexit` function, which may still need to release a lock.
        run()


def bounded(
    steps: Steps[T],
    ends_at: float,
    overdue: Callable[[str], Exception],
    allows: Callable[[Effect], bool] = bool,
    grace: float | None = None,
) -> Steps[T]:
    """Runs `steps` with a deadline at the monotonic time `ends_at`, and returns its result.

    If the deadline passes, or `allows` returns false for an effect, raises the exception that `overdue` builds from the
    message of the last failure. With `grace`, the deadline is extended to at least `grace` seconds after each transfer
    that a `Progress` effect reports.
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
                        failure = failure or TimeoutError("it was queued behind other calls of this bucket")
                        break
                    # A timeout caused by the deadline itself is less informative than the previous failure, so keep
                    # that failure.
                    if not failure or time.monotonic() < ends_at:
                        failure = error
                    effect = steps.throw(error)
                else:
                    effect = steps.send(result)
        except StopIteration as end:
            return cast(T, end.value)
    raise overdue(str(failure or "") or "no response") from failure
