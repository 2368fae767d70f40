"""A job queue with leases. `Queue`, `Job`, `AsyncQueue` and `AsyncJob` expose these operations as methods."""

import base64
import json
import math
import re
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Generic, TypeVar

from . import _arguments as arguments
from . import _limits as limits
from ._arguments import OMITTED, Duration, Omitted
from ._calls.backoff import Reporter
from ._calls.call import InDoubt
from ._effects import Pause, Steps, bounded
from ._errors import InvalidRequest, K2VError, LeaseLost, OutcomeUnknown, PreconditionFailed, Unavailable
from ._items import Value
from ._partition import BasePartition, close_take, delete, key_pager, take_until, transact
from ._transaction import Op, OpResult, _op, write_on_lease

HEX_U64 = r"\+?0*[0-9a-fA-F]{1,16}"
JOB_KEY = re.compile(rf"~job/([+0-9][0-9]{{12}})/{HEX_U64}(?:-{HEX_U64})?/\+?([0-9]+)(L?)/(.+)", re.DOTALL)
JOB_NAME_BYTES_MAX = 960


@dataclass(frozen=True)
class QueueStats:
    """The number of jobs in each state. `oldest_age` is how many seconds the oldest due job has been due, or 0 if none
    is.
    """

    due: int
    delayed: int
    leased: int
    dead: int
    oldest_age: float


class BaseJob:
    """The common base class of `Job` and `AsyncJob`."""

    _stall: str
    """Advice for the `LeaseLost` message: what can block automatic lease renewal during iteration, and how
    to fix it.
    """

    def __init__(self, queue: "BaseQueue[Any]", entry: Mapping[str, Any]) -> None:
        self.value = base64.b64decode(entry["v"][0], validate=True)
        self.name: str = entry["name"]
        """The job's name. It is the same in every delivery, so a worker can use it to recognise work that it has
        already done.
        """
        self.attempts: int = entry["attempts"]
        """The number of times that the job has been delivered, including this delivery."""
        self.sort_key: str = entry["sk"]
        """The job's current sort key, which changes with each lease renewal.

        To acknowledge the job in your own transaction, add `Op.delete(job.sort_key, condition="exists")`.
        """
        self._queue = queue
        self._partition: BasePartition = queue._partition
        self._caller = self._partition._caller
        self._is_iterated = False
        self._renew_at = time.monotonic() + queue._lease / 3
        self._late_at = time.monotonic() + queue._lease * 2 / 3
        self._is_over = False
        """Whether the worker has called `ack` or `retry`, or has been told that the lease is lost."""
        self._turn = threading.Lock()
        self._turnstile = threading.Lock()

    def text(self) -> str:
        """`value` decoded as UTF-8."""
        return self.value.decode()

    def json(self) -> Any:
        """`value` parsed as JSON."""
        return json.loads(self.value)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r}, attempt {self.attempts}>"


J = TypeVar("J", bound=BaseJob)


class BaseQueue(Generic[J]):
    """The common base class of `Queue` and `AsyncQueue`."""

    _partition_class: type[BasePartition]
    _job_class: type[J]

    def __init__(
        self,
        partition: BasePartition,
        *,
        lease: Duration = limits.LEASE,
        max_attempts: int | Omitted = OMITTED,
        dead_letter: BasePartition | Omitted = OMITTED,
        on_interruption: Callable[[K2VError], object] | None = None,
    ) -> None:
        """Creates a queue that stores its jobs in `partition`. Sends no request.

        A job that has been delivered `max_attempts` times moves to the queue in the partition `dead_letter`.

        `on_interruption` receives `LeaseLost`, and the errors that are not raised while waiting for jobs or handling a
        job during iteration. Without the callback, these errors are logged.
        """
        self._reporter = Reporter(on_interruption)
        self._partition = arguments.check("partition", partition, self._partition_class)
        self._caller = partition._caller
        self._lease = arguments.delay("lease", lease)
        self._dead_letter = None
        self._max_attempts = math.inf
        if (max_attempts is OMITTED) != (dead_letter is OMITTED):
            raise InvalidRequest("a queue takes both max_attempts and dead_letter, or neither")
        if dead_letter is not OMITTED:
            self._max_attempts = arguments.count("max_attempts", max_attempts, least=1)
            self._dead_letter = arguments.check("dead_letter", dead_letter, self._partition_class)
            if (dead_letter._caller.bucket, dead_letter.key) == (self._caller.bucket, partition.key):
                raise InvalidRequest("dead_letter must be another partition than the queue's")

    def _take(self, *, wait: Duration = 0, limit: int = 1) -> Steps[list[J]]:
        """Leases up to `limit` jobs (at most 1,000), in the order in which they became due.

        Returns an empty list only if no job became due within `wait`. The leases of all returned jobs start
        immediately, and each job uses up one attempt. A job that was delivered before is therefore returned alone, as
        is every job if `max_attempts` is 1.
        """
        limit = arguments.count("limit", limit, least=1)
        until = time.monotonic() + arguments.seconds_or_zero("wait", wait)
        return Take(self, 1 if self._max_attempts == 1 else limit).until(until)


class Take(Generic[J]):
    """One wait for jobs from a queue, which can be stopped without wasting a job's attempt.

    A stopping worker cannot simply abandon the request, because the cluster may already have leased a job and counted
    the attempt. The worker calls `stop` instead. If that interrupts `next`, the worker calls `close`, and runs the job
    that `close` returns.
    """

    def __init__(self, queue: BaseQueue[J], limit: int = 1) -> None:
        self._queue = queue
        self._caller = queue._caller
        self._query = {"lease": queue._lease, "limit": limit}
        self._parse = partial(queue._job_class, queue)
        self._in_doubt = InDoubt()
        self._is_moving = False
        self._is_stopped = False

    def until(self, until: float) -> Steps[list[J]]:
        return self._queue._reporter.outlast(until, self._in_doubt, lambda: self._take_live(until))

    def next(self) -> Steps[J | None]:
        """Waits indefinitely for the next job of a `for` loop over the queue. Returns `None` only after `stop`."""
        return _iterated((yield from self.until(math.inf)))

    def stop(self, interrupt: Callable[[], object]) -> None:
        """Stops the wait for jobs by calling `interrupt`.

        If a job is being moved to the dead-letter queue, the move finishes instead, because an interruption could
        duplicate the job.
        """
        self._is_stopped = True
        if not self._is_moving:
            interrupt()

    def close(self) -> Steps[J | None]:
        def overdue(why: str) -> K2VError:
            return OutcomeUnknown(
                f"the worker stopped before its take got a response, so a job may lose an attempt: {why}"
            )

        if not (idempotency_key := self._in_doubt.idempotency_key):
            return None
        steps = close_take(self._queue._partition, self._query, idempotency_key, self._parse)
        try:
            jobs = yield from bounded(steps, time.monotonic() + limits.STOP_GRACE, overdue, grace=limits.STOP_GRACE)
            if jobs and not (yield from self._move_if_dead(jobs[0])):
                return _iterated(jobs)
        except K2VError as error:
            self._queue._reporter.report(error)
        return None

    def _take_live(self, until: float) -> Steps[list[J]]:
        # The name of the first job that could not be moved to the dead-letter queue. It stays leased, and must not
        # block later jobs.
        stuck: str | None = None
        failure: K2VError | None = None
        while not self._is_stopped:
            jobs = yield from take_until(self._queue._partition, self._query, until, self._parse, self._in_doubt)
            if not jobs or jobs[0].name == stuck:
                break
            try:
                if not (yield from self._move_if_dead(jobs[0])):
                    return jobs
            except K2VError as error:
                if not failure:
                    stuck, failure, until = jobs[0].name, error, time.monotonic()
        if failure:
            raise failure
        return []

    def _move_if_dead(self, job: J) -> Steps[bool]:
        if not self._queue._dead_letter or job.attempts <= self._queue._max_attempts:
            return False
        self._is_moving = True
        try:
            yield from _move(job, self._queue._dead_letter)
            self._in_doubt.idempotency_key = None
        finally:
            self._is_moving = False
        return True


def stats(self: BaseQueue[Any]) -> Steps[QueueStats]:
    """Counts the jobs in each state, using one request per 1,000 jobs.

    A job that changes state during the count may be counted twice, or not at all.
    """
    counts, oldest_age = yield from _count(self._partition)
    dead = (yield from _count(self._dead_letter))[0].total() if self._dead_letter else 0
    return QueueStats(counts["due"], counts["delayed"], counts["leased"], dead, oldest_age)


def put(self: BaseQueue[Any], value: Value, *, delay: Duration = 0) -> Steps[None]:
    """Adds a job that is due after `delay`."""
    yield from transact(self._partition, [Op.enqueue(value, delay=delay)])


def ack(self: BaseJob) -> Steps[bool]:
    """Acknowledges the job by deleting it from the queue. Returns false if another worker has taken the job.

    If the job came from iterating over the queue, an outage also returns false instead of raising.
    """

    def remove() -> Steps[bool | None]:
        return (yield from _apply(self, Op.delete(self.sort_key))).existed

    return _finish(self, remove)


def retry(self: BaseJob, delay: Duration | Omitted = OMITTED) -> Steps[bool]:
    """Returns the job to the queue, to become due after `delay`. A later `ack` does nothing.

    The default delay is 10 s after the first attempt, and doubles with each further attempt, up to an hour.

    After the job's last attempt, moves it to the dead-letter queue immediately. Returns false in the same cases as
    `ack`.
    """

    def give_up(dead_letter: BasePartition) -> Steps[bool]:
        # Extend the lease first. That proves that no other worker has moved the job, and prevents them from doing so
        # now.
        if is_held := (yield from _extend(self, self._queue._lease)):
            yield from _move(self, dead_letter)
        return is_held

    if delay is OMITTED:
        delay = min(limits.JOB_RETRY_DELAY * 2 ** min(self.attempts - 1, 20), limits.JOB_RETRY_DELAY_MAX)
    arguments.seconds_or_zero("delay", delay)
    if (dead_letter := self._queue._dead_letter) and self.attempts >= self._queue._max_attempts:
        return _finish(self, lambda: give_up(dead_letter))
    return _finish(self, lambda: _requeue(self, Op.requeue(self.sort_key, delay=delay)))


def extend(self: BaseJob, lease: Duration | Omitted = OMITTED) -> Steps[bool]:
    """Extends the job's lease to `lease` from now, by default the queue's lease duration.

    Returns false if another worker has taken the job.
    """
    seconds = self._queue._lease if lease is OMITTED else arguments.delay("lease", lease)
    return _in_turn(self, lambda: _reporting_loss(self, _extend(self, seconds)))


def until_renewal(self: BaseJob) -> float:
    return min(self._renew_at - time.monotonic(), self._queue._lease / 3)


def renew(self: BaseJob) -> Steps[None]:
    """Extends the job's lease if a third of the lease has passed. Errors are reported to `on_interruption`,
    not raised.
    """

    def attempt() -> Steps[None]:
        # The worker may have called `extend` while this renewal waited for the mutex. Renewing now could shorten the
        # worker's new lease.
        if until_renewal(self) > 0:
            return

        is_held = yield from _extend(self, self._queue._lease)
        # If the job is gone early in its lease, the worker's own transaction acknowledged it, so this is not a lost
        # lease.
        if not is_held and time.monotonic() > self._late_at:
            _report_loss(self)

    try:
        if until_renewal(self) <= 0:
            yield from _in_turn(self, attempt)
    except K2VError as error:
        self._renew_at = time.monotonic() + self._queue._lease / 10
        self._queue._reporter.report(error)


def _iterated(jobs: list[J]) -> J | None:
    if not jobs:
        return None
    jobs[0]._is_iterated = True
    return jobs[0]


def _finish(self: BaseJob, steps: Callable[[], Steps[object]]) -> Steps[bool]:
    def attempt() -> Steps[object]:
        try:
            return (yield from _reporting_loss(self, steps()))
        finally:
            self._is_over = True

    try:
        return (yield from _in_turn(self, attempt))
    except (Unavailable, OutcomeUnknown) as error:
        if not self._is_iterated:
            raise
        self._queue._reporter.report(error)
        return False


def _reporting_loss(self: BaseJob, steps: Steps[object]) -> Steps[object]:
    if not (was_held := (yield from steps)):
        _report_loss(self)
    return was_held


def _report_loss(self: BaseJob) -> None:
    if self._is_over:
        return
    self._is_over = True

    advice = self._stall if self._is_iterated else "call `extend` in time"
    message = f"job {self.name!r} has lost its lease, and may run again: {advice}, or choose a longer lease"
    self._queue._reporter.report(LeaseLost(message))


def _in_turn(self: BaseJob, steps: Callable[[], Steps[object]]) -> Steps[bool]:
    """Runs `steps` while holding the job's mutex, and returns whether the result is truthy.

    Requests for a job must not overlap, because a renewal changes the sort key that the next request needs.

    The turnstile is a second lock, which a caller holds while waiting for the mutex, so that later calls cannot go
    first. Otherwise renewals that take longer than a third of the lease would run back to back, and starve `ack`.
    """
    yield from _acquire(self._turnstile)
    try:
        yield from _acquire(self._turn)
    finally:
        self._turnstile.release()

    try:
        return bool((yield from steps()))
    finally:
        self._turn.release()


def _acquire(mutex: threading.Lock) -> Steps[None]:
    """Acquires `mutex` by polling, because the caller may be an asyncio task, which must not block."""
    while not mutex.acquire(blocking=False):
        yield Pause(limits.UPDATE_BACKOFF_BASE)


def _extend(self: BaseJob, seconds: float) -> Steps[bool]:
    asked_at = time.monotonic()
    sort_key = yield from _requeue(self, _op(self.sort_key, {"requeue": True, "lease": seconds}))
    if not sort_key:
        self._renew_at = math.inf
        return False

    self.sort_key = sort_key
    self._renew_at = asked_at + seconds / 3
    self._late_at = asked_at + seconds * 2 / 3
    return True


def _move(job: BaseJob, target: BasePartition) -> Steps[None]:
    """Moves a job to the queue in `target`. Enqueues before deleting, so that a crash duplicates the job instead of
    losing it.
    """
    yield from transact(target, [Op.enqueue(job.value, name=job.name)])
    yield from delete(job._partition, job.sort_key)


def _requeue(self: BaseJob, op: Op) -> Steps[str | None]:
    try:
        return (yield from _apply(self, op)).sort_key
    except PreconditionFailed:
        return None


def _apply(self: BaseJob, op: Op) -> Steps[OpResult]:
    return write_on_lease(self._caller, self._partition.key, op)


def _count(partition: BasePartition) -> Steps[tuple[Counter[str], float]]:
    pager, counts, oldest_age = key_pager(partition, {"prefix": "~job/"}), Counter[str](), 0.0
    while page := (yield from pager.next_page()):
        for job in filter(None, map(JOB_KEY.match, page)):
            due, attempts, is_leased, name = job.groups()
            if int(attempts) >= 2**32 or len(name.encode()) > JOB_NAME_BYTES_MAX:
                continue
            age = partition._caller.clock.node_time() - int(due) / 1000
            counts["due" if age >= 0 else "leased" if is_leased else "delayed"] += 1
            oldest_age = max(oldest_age, age)
    return counts, oldest_age
