"""Queues the calls of this process that wait for the same lock, so that only the first of them polls the lock.

If every waiter polled, each release would make all of them try to acquire the lock, and the number of requests would
grow with the square of the number of waiters. The queue only saves requests: the cluster still decides who gets the
lock.
"""

import functools
import os
import threading
from collections import OrderedDict
from collections.abc import Hashable, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager


def join_waiters(lock: Hashable) -> AbstractContextManager[Future[None]]:
    """Keeps a place among the waiters for `lock` during a `with` block.

    The future completes once all earlier waiters have left, whether or not they acquired the lock.
    """
    return _queues_of(os.getpid()).join(lock)


class _Queues:
    """The queue of each lock that has waiters. All threads and event loops share the queues."""

    def __init__(self) -> None:
        # Reentrant, because a signal handler or the garbage collector may end a call at any moment.
        self._mutex = threading.RLock()
        self._queues: dict[Hashable, OrderedDict[Future[None], None]] = {}

    @contextmanager
    def join(self, lock: Hashable) -> Iterator[Future[None]]:
        turn = Future[None]()
        try:
            with self._mutex:
                self._queues.setdefault(lock, OrderedDict())[turn] = None
                self._advance(lock)
            yield turn
        finally:
            with self._mutex:
                if queue := self._queues.get(lock):
                    queue.pop(turn, None)
                self._advance(lock)

    def _advance(self, lock: Hashable) -> None:
        """Gives the first waiter its turn, or removes the queue if it is empty."""
        first = next(iter(self._queues.get(lock, ())), None)
        if first is None:
            self._queues.pop(lock, None)
        elif not first.done():
            first.set_result(None)


@functools.cache
def _queues_of(process_id: int) -> _Queues:
    """Returns the queues of a process. A forked child gets new queues, because its parent's waiters never leave."""
    return _Queues()
