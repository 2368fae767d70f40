"""The background thread of a local copy. It calls `on_change`, and syncs when required unless another process does.

The process that syncs a file is the *leader*. The leader steps down if a process with a higher `Rank` is waiting.
"""

import asyncio
import sqlite3
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from typing import TypeAlias

from .. import _limits as limits
from .._asyncio import AsyncPartition
from .._errors import Denied, K2VError
from . import remote
from .disk import Disk, Leadership
from .receiver import Merge, Receiver
from .record import LOG
from .sender import LASTING_REFUSALS, PASSING_REFUSALS, Sender
from .session import Session, Signal
from .state import Health, Rank

OnChange: TypeAlias = Callable[[set[str] | None], object]


class Syncer:
    def __init__(
        self, partition: AsyncPartition, disk: Disk, merge: Merge | None, on_change: OnChange | None, background: bool
    ) -> None:
        self._partition = partition
        self._disk = disk
        self._merge = merge
        self._on_change = on_change
        self._background = background
        self._signal = Signal()
        self._is_closed = False
        self._session: Session | None = None
        self._best_rank = Rank.FULL if merge else Rank.CANNOT_MERGE
        self._rank_while_waiting = self._best_rank

        # If no process is syncing, the health that the previous leader saved is stale, so reset it.
        self._leadership = Leadership(disk.lock_path)
        if self._leadership.take():
            disk.report(Health())
            self._leadership.release()
        self._status = disk.status()

        loop = asyncio.new_event_loop()
        # Read `is_closed` when the callback is scheduled, so that only the disk's last notification ends the event
        # loop.
        disk.on_step = lambda keys: loop.call_soon_threadsafe(self._announce, keys, disk.is_closed)
        self.thread = threading.Thread(target=self._main, args=[loop], name=f"copy of {partition.key}", daemon=True)
        self.thread.start()

    @property
    def rank(self) -> Rank:
        """This process's current `Rank`, which decides whether it may take over syncing from another process.

        The rank drops only while this process syncs, because only then can its requests be denied.
        """
        session = self._session
        return session.rank if session else self._rank_while_waiting

    def restore_rank(self) -> None:
        """Resets the rank of this process while another process syncs, so that it can take over and retry its
        credentials.
        """
        self._rank_while_waiting = self._best_rank

    def _main(self, loop: asyncio.AbstractEventLoop) -> None:
        with closing(self._leadership), asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.run(self._serve())

    async def _serve(self) -> None:
        work = [
            self._retry(PASSING_REFUSALS, limits.COPY_PASSING_BACKOFF_MIN, limits.COPY_PASSING_BACKOFF_MAX),
            self._retry(LASTING_REFUSALS, limits.COPY_REFUSAL_BACKOFF, limits.COPY_REFUSAL_BACKOFF),
            self._lead(),
            self._check_access(),
        ]
        tasks = [asyncio.create_task(each) for each in work]
        while not self._is_closed:
            self._disk.notice_other_processes()
            await self._signal.until(lambda: self._is_closed, limits.COPY_POLL_DELAY)
        for task in tasks:
            task.cancel()

        if self._disk.is_erased and self._disk.state.batches:
            with suppress(K2VError, TimeoutError):
                await asyncio.wait_for(self._partition.delete(self._disk.state.receipt), limits.COPY_FAREWELL_TIMEOUT)

    def _announce(self, keys: set[str] | None, is_last: bool) -> None:
        self._is_closed |= is_last
        self._signal.notify()
        if not self._on_change:
            return

        before = self._status
        self._status = self._disk.status()
        if keys != set() or self._status != before:
            try:
                self._on_change(keys)
            except Exception:
                LOG.exception("`on_change` has failed")

    async def _retry(self, codes: tuple[str, ...], first_backoff: float, longest_backoff: float) -> None:
        """Periodically makes the items that were rejected with any of `codes` due for a retry.

        The first retry is immediate. The backoff then doubles from `first_backoff` to `longest_backoff` while any item
        is still rejected.
        """
        pause = first_backoff
        while True:
            await self._signal.until(self._is_wanted)
            with suppress(K2VError, sqlite3.Error), self._disk.step() as step:
                step.retry(*codes)

            await self._signal.until(lambda: self._disk.state.blocked or not self._disk.state.unsent)
            if not self._disk.state.blocked:
                pause = first_backoff
            # Start the backoff only after all items were tried. Otherwise the oldest of many rejected items would fill
            # every batch.
            await self._signal.until(lambda: 0 < self._disk.state.blocked == self._disk.state.unsent)
            await asyncio.sleep(pause)
            pause = min(pause * 2, longest_backoff)

    def _is_wanted(self) -> bool:
        return self._background or self._disk.waiters > 0

    def _is_outranked(self) -> bool:
        return self._disk.state.waiting_rank > self.rank

    async def _check_access(self) -> None:
        """Periodically tests credentials that were denied, and restores this process's rank if a read succeeds.

        The test does not take over syncing, so a process whose user has signed out does not interrupt other processes.
        """
        while True:
            await asyncio.sleep(limits.COPY_ACCESS_CHECK_INTERVAL)
            is_waiting = self._is_wanted() and not self._session
            if not is_waiting or self.rank == self._best_rank:
                continue
            # A successful read says nothing about write access, so do not interrupt a leader whose writes succeed.
            if self.rank == Rank.CANNOT_WRITE and not self._disk.state.blocked:
                continue

            try:
                await remote.read_receipt(self._partition, self._disk.state.receipt)
                self.restore_rank()
            except K2VError as error:
                if isinstance(error, Denied):
                    self._partition._caller.credentials.suspect()

    async def _lead(self) -> None:
        while True:
            await self._signal.until(self._is_wanted)
            await self._signal.until(lambda: not self._is_outranked(), limits.COPY_HANDOVER_MAX)
            if self._leadership.take():
                self._disk.notice_other_processes()
                await self._sync_while_wanted()
                self._leadership.release()
            else:
                self._publish_rank()
                await asyncio.sleep(limits.COPY_POLL_DELAY)

    def _publish_rank(self) -> None:
        if self.rank > self._disk.state.waiting_rank:
            with suppress(K2VError, sqlite3.Error), self._disk.step() as step:
                step.state.waiting_rank = max(step.state.waiting_rank, self.rank)

    async def _sync_while_wanted(self) -> None:
        """Runs the sender and the receiver until syncing is no longer required, or a process with a higher rank is
        waiting.

        Both tasks are then cancelled without cleanup, and the next process to sync recovers as after a crash.
        """
        # If the file cannot be written, no other process would do better, so this process stays the leader and reports
        # the error.
        may_make_way = False
        with suppress(K2VError, sqlite3.Error):
            with self._disk.step() as step:
                step.state.waiting_rank = 0
                # This process's credentials may allow what the last leader's did not.
                step.retry("AccessDenied")
            may_make_way = True

        session = self._session = Session(self._partition, self._disk, self._signal, self._background, self._best_rank)
        receiver = Receiver(session, self._merge)
        sender = Sender(session, receiver)
        session.report()

        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(receiver.run()), group.create_task(sender.run())]
            await self._signal.until(lambda: not self._is_wanted() or (may_make_way and self._is_outranked()))
            for task in tasks:
                task.cancel()

        if self._is_outranked():
            session.make_way()
        self._rank_while_waiting = session.rank
        self._session = None
