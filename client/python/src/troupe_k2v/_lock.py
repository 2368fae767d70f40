"""A distributed lock with a lease and a fencing token. `Lock` and `AsyncLock` add background renewal."""

import math
import os
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Generic, TypeVar

from . import _arguments as arguments
from . import _limits as limits
from ._arguments import OMITTED, Duration, Omitted
from ._calls.backoff import Reporter, backoff
from ._calls.call import InDoubt
from ._effects import Admit, CallQueue, Join, Steps
from ._errors import K2VError, LockLost, LockTimeout, PreconditionFailed, Unavailable
from ._lock_waiters import join_waiters
from ._partition import BasePartition, poll
from ._signals import reraise_if_from_handler
from ._transaction import Op, OpResult, write_on_lease


def _clocks() -> tuple[float, float]:
    """Returns the current monotonic time and wall-clock time.

    Leases need both: only the wall clock advances while the machine is suspended, and only the monotonic clock never
    moves backwards.
    """
    return time.monotonic(), time.time()


class BaseHeldLock:
    """The common base class of `HeldLock` and `AsyncHeldLock`."""

    def __init__(
        self, partition: BasePartition, claim: OpResult, seconds: float, asked_at: tuple[float, float]
    ) -> None:
        self.fencing_token = claim.revision
        """A number higher than that of every earlier holder of the lock.

        A resource that rejects tokens below the highest it has seen is safe from a holder that stalled past its lease.
        """
        self._caller = partition._caller
        self._partition_key = partition.key
        self._name = claim.sort_key
        self._etag = claim.etag
        self._seconds = seconds
        # Count from before the request was sent, so that the lease ends locally no later than in the cluster.
        self._since: tuple[float, float] | None = asked_at
        self._renewal_error: K2VError | None = None

    @property
    def is_held(self) -> bool:
        """Whether the lock is still held, judged without a request.

        False after a release, after a rejected renewal, or once the lease has expired by the monotonic or the wall
        clock.
        """
        return self._left() > 0

    def _left(self) -> float:
        if (since := self._since) is None:
            return -math.inf
        return self._seconds - max(time.monotonic() - since[0], time.time() - since[1])


L = TypeVar("L", bound=BaseHeldLock)


class BaseLock(Generic[L]):
    """The common base class of `Lock` and `AsyncLock`."""

    _partition_class: type[BasePartition]
    _held_lock_class: type[L]

    def __init__(
        self,
        partition: BasePartition,
        name: str,
        *,
        lease: Duration = limits.LEASE,
        on_interruption: Callable[[K2VError], object] | None = None,
    ) -> None:
        """Creates a lock that is stored in the item with the sort key `name`. Sends no request.

        Errors that are retried while waiting for the lock are passed to `on_interruption`, or else logged.
        """
        self._reporter = Reporter(on_interruption)
        self._partition = arguments.check("partition", partition, self._partition_class)
        self._caller = partition._caller
        self._seconds = arguments.span("lease", lease)
        self.name = arguments.key("the lock's name", name)

    def _acquire(self, *, wait: Duration | Omitted = OMITTED) -> Steps[L | None]:
        """Waits for the lock, and returns a held lock that the caller must renew and release. `hold` does both.

        Returns `None` if the lock is not acquired within `wait`. A `wait` of 0 tries once. If no node responds, the
        call fails 10 s after `wait` has elapsed.
        """
        until = math.inf if wait is OMITTED else time.monotonic() + arguments.seconds_or_zero("wait", wait)
        in_doubt = InDoubt()

        def attempt() -> Steps[L | None]:
            with join_waiters((self._caller, self._partition.key, self.name)) as turn:
                return (yield from self._claim(until, in_doubt, turn))

        return self._reporter.outlast(until, in_doubt, attempt)

    def _claim(self, until: float, in_doubt: InDoubt, turn: Future[None]) -> Steps[L | None]:
        op = Op.set(self.name, os.urandom(16).hex(), condition="absent", expires_in=self._seconds)
        while True:
            asked_at, token = _clocks(), None
            try:
                claim = yield from write_on_lease(
                    self._caller, self._partition.key, op, line=CallQueue.USUAL, in_doubt=in_doubt
                )
                lease = self._held_lock_class(self._partition, claim, self._seconds, asked_at)
                # A failover may have taken longer than the lease.
                if lease.is_held or (yield from renew(lease)):
                    return lease
            except PreconditionFailed as refusal:
                if not refusal.failed:
                    raise
                token = refusal.failed[0].token
            in_doubt.idempotency_key = None

            if (remaining := until - time.monotonic()) <= 0:
                return None
            if token:
                yield from self._await_chance(turn, token, min(remaining, limits.POLL_REQUEST_MAX))

    def _await_chance(self, turn: Future[None], token: str, seconds: float) -> Steps[None]:
        """Waits for at most `seconds` until another attempt to acquire the lock is worthwhile.

        The first waiter polls the lock, and the other waiters wait for their `turn`. They too try again after
        `seconds`, so that a first waiter whose thread or event loop is blocked cannot keep them from a free lock.
        """
        if turn.done():
            try:
                yield from poll(self._partition, self.name, token, timeout=seconds)
            except Unavailable:
                # The next attempt to acquire the lock retries until its deadline if the cluster is still unavailable.
                yield backoff(1, limits.BACKOFF_BASE, limits.BACKOFF_MAX)
            return

        # Release the concurrency slot of the failed attempt.
        yield Admit(None, lambda: seconds)
        try:
            yield Join(turn, seconds)
        except TimeoutError as error:
            reraise_if_from_handler(error)

    def _or_timeout(self, lease: L | None) -> L:
        if lease is None:
            raise LockTimeout(f"the lock {self.name!r} has another holder")
        return lease


def renew(self: BaseHeldLock) -> Steps[bool]:
    """Extends the lock's lease to its full duration, counted from now. Returns false if the lease had already ended."""
    asked_at = _clocks()
    try:
        result = yield from _if_holder(self, Op.touch(self._name, condition=self._etag, expires_in=self._seconds))
    except K2VError as error:
        self._renewal_error = error
        raise
    if result:
        self._etag, self._renewal_error = result.etag, None
    self._since = asked_at if result else None
    return bool(result)


def release(self: BaseHeldLock) -> Steps[bool]:
    """Releases the lock. If the lease had already ended, returns false and does not affect a later holder."""
    self._since = None
    return bool((yield from _if_holder(self, Op.delete(self._name, condition=self._etag))))


def until_renewal(self: BaseHeldLock) -> float:
    """Returns the seconds until the lock should be renewed: after a third of the lease, which leaves time
    to fail over.
    """
    return max(self._left() - self._seconds * 2 / 3, self._seconds / 30)


def held_until(self: BaseHeldLock) -> float | None:
    """Returns the monotonic time at which the lock's lease ends, or `None` if it has already ended."""
    return time.monotonic() + left if (left := self._left()) > 0 else None


def leave(self: BaseHeldLock, until: float | None) -> Steps[LockLost | None]:
    """Releases the lock after a `hold` block. Returns a `LockLost` error if the lease ended during the block.

    `until` is the result of `held_until` at the end of the block. A failed release is ignored, because the lease then
    expires by itself.
    """
    was_held = until is not None
    with suppress(K2VError):
        # A release that is rejected after the lease expired does not show that the lock was lost during the block.
        if not (yield from release(self)) and until and time.monotonic() < until:
            was_held = False
    if was_held:
        return None
    loss = LockLost(f"the lease of {self._name!r} ended before the work did")
    loss.__cause__ = self._renewal_error
    return loss


def _if_holder(self: BaseHeldLock, op: Op) -> Steps[OpResult | None]:
    """Applies `op`, which is conditional on the lock's ETag. Returns `None` if the lock is no longer held.

    The call's deadline is at most the lease duration, because an unresponsive node must not use up the lease, and a
    later response would be useless.
    """
    deadline = min(self._seconds, limits.DEADLINE)
    try:
        return (yield from write_on_lease(self._caller, self._partition_key, op, deadline))
    except PreconditionFailed:
        return None
