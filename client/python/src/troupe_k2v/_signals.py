"""A signal handler can raise anywhere. Its exception is for the caller, even if it looks like a network failure."""

import inspect
import os
import signal
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType


def reraise_if_from_handler(error: BaseException) -> None:
    """Raises `error` if it has passed through a signal handler, such as the `TimeoutError` of an alarm.

    A handler is known by the frame that it gets as an argument. Neither its exception's class nor the list of
    installed handlers would do: sockets raise the same classes, and a handler may have removed itself.
    """
    for frame, _ in traceback.walk_tb(error.__traceback__):
        names, rest, _, variables = inspect.getargvalues(frame)
        values = [variables.get(name) for name in names]
        if rest and isinstance(variables.get(rest), tuple):
            values += variables[rest]
        if any(isinstance(value, FrameType) for value in values):
            raise error


class Terminated(BaseException):
    """Ends a blocking wait for a job, from within the handler of SIGTERM."""


class Termination:
    """Defers SIGTERM until the workers of the main thread have stopped, unless the program handles that signal itself.

    A second signal is not deferred. Process 1 of a container survives the signal, and goes on after its loops.
    """

    def __init__(self) -> None:
        self.is_pending = False
        self._workers = 0
        self._process = 0
        self._interrupts: list[Callable[[], object]] = []

    @contextmanager
    def deferred(self) -> Iterator[None]:
        """Spans a worker's whole loop, which must end once the signal `is_pending`."""
        if not _is_main_thread():
            yield
            return
        if signal.getsignal(signal.SIGTERM) is signal.SIG_DFL and not self.is_pending:
            self._process = os.getpid()
            signal.signal(signal.SIGTERM, self._on_signal)
        self._workers += 1
        try:
            yield
        finally:
            self._workers -= 1
            if not self._workers and signal.getsignal(signal.SIGTERM) == self._on_signal:
                signal.signal(signal.SIGTERM, signal.SIG_DFL)
            if not self._workers and self.is_pending:
                signal.raise_signal(signal.SIGTERM)

    @contextmanager
    def interrupting(self, interrupt: Callable[[], object]) -> Iterator[None]:
        """Spans the wait for a job, which `interrupt` ends."""
        if not _is_main_thread():
            yield
            return
        self._interrupts.append(interrupt)
        try:
            if self.is_pending:
                interrupt()
            yield
        finally:
            self._interrupts.remove(interrupt)

    def _on_signal(self, *_: object) -> None:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        self.is_pending = True
        # A forked child inherits the handler, but has no job.
        if self._process != os.getpid():
            signal.raise_signal(signal.SIGTERM)
        for interrupt in self._interrupts:
            interrupt()


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


TERMINATION = Termination()
