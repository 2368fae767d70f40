"""Signal handling: recognises exceptions raised by signal handlers, and defers SIGTERM while a queue worker runs.

A signal handler can raise anywhere. Its exception must reach the application, even if it looks like a network failure.
"""

import inspect
import os
import signal
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType


def reraise_if_from_handler(error: BaseException) -> None:
    """Re-raises `error` if it came from a signal handler, such as the `TimeoutError` of a SIGALRM handler.

    A handler is recognised in the traceback as a function that received a frame object as an argument. The exception's
    class is not enough, because sockets raise the same classes. Nor is the list of installed handlers, because a
    handler may have uninstalled itself.
    """
    for frame, _ in traceback.walk_tb(error.__traceback__):
        names, rest, _, variables = inspect.getargvalues(frame)
        values = [variables.get(name) for name in names]
        if rest and isinstance(variables.get(rest), tuple):
            values += variables[rest]
        if any(isinstance(value, FrameType) for value in values):
            raise error


class Terminated(BaseException):
    """Raised by the SIGTERM handler to interrupt a blocking wait for a job."""


class Termination:
    """Defers SIGTERM until the queue workers in the main thread have stopped, and then raises it again.

    Does nothing if the application has its own handler. A second SIGTERM is not deferred. If the
    process is PID 1 of a container, the re-raised signal does not kill it, and the code after the
    worker loops runs.
    """

    def __init__(self) -> None:
        self.is_pending = False
        self._workers = 0
        self._process = 0
        self._interrupts: list[Callable[[], object]] = []

    @contextmanager
    def deferred(self) -> Iterator[None]:
        """Defers SIGTERM during the `with` block, which should enclose a worker's whole loop.

        The loop must exit once `is_pending` is true. The signal is raised again when the last worker has left its
        block.
        """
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
        """Calls `interrupt` if SIGTERM is pending or arrives during the `with` block, which should enclose a wait for a
        job.
        """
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
        # A forked child inherits this handler but has no job to finish, so it terminates immediately.
        if self._process != os.getpid():
            signal.raise_signal(signal.SIGTERM)
        for interrupt in self._interrupts:
            interrupt()


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


TERMINATION = Termination()
