"""The state that a local copy's receiver and sender share while their process syncs the file."""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from .. import _limits as limits
from .._asyncio import AsyncPartition
from .._calls import backoff, is_transient
from .._errors import Conflict, Denied, K2VError, SlowDown
from .disk import Disk
from .planner import Turns
from .state import Health, Rank
from .status import summary_of


class Signal:
    """Lets asyncio tasks wait for a condition. Code that may change the condition must call `notify`."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def notify(self) -> None:
        self._event.set()

    async def until(self, test: Callable[[], object], seconds: float | None = None) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while not test():
                    self._event.clear()
                    await self._event.wait()


@dataclass
class Failures:
    """The number of consecutive failures of either the sender or the receiver, and the most recent error."""

    count: int = 0
    last: Exception | None = None

    def clear(self) -> None:
        self.count = 0
        self.last = None


class HealthReporter:
    """Publishes a local copy's sync health, and clears `live` if the local copy lags for longer than `COPY_LAG_MAX`.

    The timer runs in a separate thread, because a slow `merge` function blocks the event loop.
    """

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._timer: threading.Timer | None = None

    def report(self, health: Health, is_behind: bool) -> None:
        if health.live and is_behind and self._timer:
            return
        if self._timer:
            self._timer.cancel()
            self._timer.join()
            self._timer = None

        self._disk.report(health)
        if health.live and is_behind:
            self._timer = threading.Timer(limits.COPY_LAG_MAX, self._disk.report, [Health()])
            self._timer.daemon = True
            self._timer.start()


class Session:
    def __init__(
        self, partition: AsyncPartition, disk: Disk, signal: Signal, background: bool, best_rank: Rank
    ) -> None:
        self.partition = partition
        self.disk = disk
        self.signal = signal
        self.turns = Turns()
        self.receiving = Failures()
        self.sending = Failures()
        self.is_following = False
        """Whether the local copy has caught up with the server, and no watch has failed or started a full listing
        since.
        """
        self.is_receiving = False
        """Whether the receiver is catching up, or has changes to apply."""
        self.is_write_denied = False
        """Whether a batch was rejected with `AccessDenied`, and no batch has been applied since."""
        self._best_rank = best_rank
        self._background = background
        self._reporter = HealthReporter(disk)

    @property
    def rank(self) -> Rank:
        if _is_lack_of_access(self.receiving.last) or _is_lack_of_access(self.sending.last):
            return Rank.CANNOT_READ
        return Rank.CANNOT_WRITE if self.is_write_denied else self._best_rank

    def report(self) -> None:
        """Recomputes and publishes the sync health shown by `LocalCopy.status`, and wakes waiting tasks."""
        error = self.receiving.last or self.sending.last
        if not error and (keys := self.turns.lost(limits.COPY_LOSSES_TO_REPORT)):
            message = f"the edit of {keys[0]!r} waits, because another writer keeps changing that item first"
            error = Conflict(message, code="Contended")

        if error:
            health = Health(offline=_is_outage(error), error=summary_of(error))
        else:
            health = Health(live=self.is_following and self._background)
        self._reporter.report(health, is_behind=self.is_receiving or bool(self.turns.lost(1)))
        self.signal.notify()

    def make_way(self) -> None:
        """Resets the published sync health before another process takes over syncing.

        Also stops the lag timer, which would otherwise overwrite the status published by that process.
        """
        self._reporter.report(Health(), is_behind=False)

    async def back_off(self, failures: Failures, error: Exception, asked: int) -> None:
        """Records a failed attempt in `failures`, and waits with exponential backoff before the next attempt.

        `asked` is the number of `sync()` calls made before the attempt started. Those calls fail with `error`, unless
        it is an outage or `SlowDown`. The backoff ends early if `sync()` is called again or the receiver catches up.
        """
        failures.count += 1
        failures.last = error
        self.report()
        if not _is_outage(error) and not isinstance(error, SlowDown):
            self.disk.fail_syncs(asked, self.rank, summary_of(error))

        was_following = self.is_following

        def has_new_chance() -> bool:
            return self.disk.state.asked > asked or (self.is_following and not was_following)

        await asyncio.sleep(error.retry_after if isinstance(error, SlowDown) else 0)
        pause = backoff(failures.count, limits.COPY_BACKOFF_BASE, limits.COPY_BACKOFF_MAX)
        await self.signal.until(has_new_chance, pause.seconds)


def _is_lack_of_access(error: Exception | None) -> bool:
    return isinstance(error, Denied) or (
        isinstance(error, K2VError) and error.code in ("NoCredentials", "UnknownStore")
    )


def _is_outage(error: Exception) -> bool:
    return isinstance(error, K2VError) and is_transient(error)
