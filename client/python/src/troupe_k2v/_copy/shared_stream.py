"""A single watch for all idle local copies of a bucket.

The shared watch only wakes a local copy, which then fetches the changes from its own cursor.
"""

import asyncio
import threading
import weakref
from concurrent.futures import Future, InvalidStateError
from contextlib import aclosing, suppress
from typing import NamedTuple, TypeAlias

from .. import _limits as limits
from .._calls import Caller, is_transient
from .._errors import K2VError, Unavailable
from .._partition import BasePartition
from . import remote


class Waiter(NamedTuple):
    partition: BasePartition
    cursor: str
    woken: Future[K2VError | None]

    def wake(self, outage: K2VError | None = None) -> None:
        with suppress(InvalidStateError):
            self.woken.set_result(outage)


Group: TypeAlias = dict[str, Waiter]
"""The idle local copies that share one watch connection, keyed by partition key."""


class SharedStream:
    """Watches for changes on behalf of a bucket's idle local copies. Its thread runs as long as any local copy is
    waiting.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._waiters: list[Waiter] = []
        self._thread: threading.Thread | None = None

    def add(self, waiter: Waiter) -> None:
        with self._lock:
            self._waiters.append(waiter)
            if not self._thread or not self._thread.is_alive():
                self._thread = threading.Thread(target=asyncio.run, args=[self._serve()], name="copies", daemon=True)
                self._thread.start()

    async def _serve(self) -> None:
        while waiters := self._waiters_or_end():
            caught_up: list[Group] = []
            groups = _grouped(waiters)
            watches = [asyncio.create_task(_watch(group, caught_up)) for group in groups]

            # Restart the watches only after all have caught up. Otherwise, on a slow link, frequent changes of the
            # waiters would cancel every watch before it responds.
            while present := self._present():
                if present != waiters and all(group in caught_up for group in groups):
                    break
                await asyncio.sleep(limits.COPY_POLL_DELAY)
            for watch in watches:
                watch.cancel()

    def _present(self) -> list[Waiter]:
        return [waiter for waiter in self._waiters if not waiter.woken.done()]

    def _waiters_or_end(self) -> list[Waiter]:
        with self._lock:
            self._waiters = self._present()
            if not self._waiters:
                self._thread = None
            return list(self._waiters)


_STREAMS: weakref.WeakKeyDictionary[Caller, SharedStream] = weakref.WeakKeyDictionary()


async def await_change(partition: BasePartition, cursor: str) -> None:
    """Waits on the bucket's shared watch until the partition may have changed since `cursor`. Raises if there is an
    outage.
    """
    waiter = Waiter(partition, cursor, Future())
    _STREAMS.setdefault(partition._caller, SharedStream()).add(waiter)
    if outage := await asyncio.wrap_future(waiter.woken):
        raise outage


def _grouped(waiters: list[Waiter]) -> list[Group]:
    """Divides `waiters` into groups that each fit into one watch request.

    A watch can list a partition only once, so two local copies of the same partition go into different groups.
    """
    groups: list[Group] = []
    for waiter in waiters:
        key = waiter.partition.key
        for group in groups:
            if key not in group and len(group) < limits.WATCH_PARTITIONS_MAX:
                group[key] = waiter
                break
        else:
            groups.append({key: waiter})
    return groups


async def _watch(group: Group, caught_up: list[Group]) -> None:
    waiters = list(group.values())
    cursor = ".".join(waiter.cursor for waiter in waiters)
    outage: K2VError | None = None
    silence = asyncio.timeout(limits.COPY_IDLE_SILENCE_MAX)

    def on_bytes() -> None:
        silence.reschedule(asyncio.get_running_loop().time() + limits.COPY_IDLE_SILENCE_MAX)

    try:
        async with silence, aclosing(remote.watch(waiters[0].partition, list(group), cursor, on_bytes)) as changes:
            async for change in changes:
                if change.kind == "ready":
                    caught_up.append(group)
                elif change.kind != "cursor":
                    key = change.item.partition_key if change.kind == "item" else change.partition_key
                    for waiter in [group[key]] if key else waiters:
                        waiter.wake()
    except TimeoutError:
        outage = Unavailable("the watch has fallen silent")
    except Exception as error:
        # Any other error may affect only one partition. Each local copy is woken, and finds out with its own watch.
        if isinstance(error, K2VError) and is_transient(error):
            outage = error

    caught_up.append(group)
    for waiter in waiters:
        waiter.wake(outage)
