"""A queue whose jobs are leased. `Queue`, `Job` and their forms for asyncio make methods of these operations."""

import base64
import json
import time
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Generic, TypeVar

from . import _arguments as arguments
from . import _limits as limits
from ._arguments import OMITTED, Duration, Omitted
from ._effects import Steps
from ._errors import InvalidRequest, K2VError, PreconditionFailed
from ._items import Value
from ._partition import BasePartition, delete, take_until, transact
from ._transaction import Op


class BaseJob:
    """What the blocking and the asynchronous job share."""

    def __init__(self, queue: "BaseQueue[Any]", entry: Mapping[str, Any]) -> None:
        self.value = base64.b64decode(entry["v"][0], validate=True)
        self.name: str = entry["name"]
        """The same in every delivery, so a worker can recognise work that it has done."""
        self.attempts: int = entry["attempts"]
        """How often the job was taken, including this time."""
        self.sort_key: str = entry["sk"]
        """Its key during this lease. `Op.delete(job.sort_key, condition="exists")` acknowledges it in a transaction."""
        self._queue = queue
        self._partition: BasePartition = queue._partition
        self._caller = self._partition._caller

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
    """What the blocking and the asynchronous queue share."""

    _partition_class: type[BasePartition]
    _job_class: type[J]

    def __init__(
        self,
        partition: BasePartition,
        *,
        lease: Duration = limits.LEASE,
        max_attempts: int | Omitted = OMITTED,
        dead_letter: BasePartition | Omitted = OMITTED,
    ) -> None:
        """A job that was delivered `max_attempts` times moves to the queue in `dead_letter`. No request is made."""
        self._partition = arguments.check("partition", partition, self._partition_class)
        self._caller = partition._caller
        self._lease = arguments.delay("lease", lease)
        self._dead_letter = None
        if (max_attempts is OMITTED) != (dead_letter is OMITTED):
            raise InvalidRequest("a queue takes both max_attempts and dead_letter, or neither")
        if dead_letter is not OMITTED:
            self._max_attempts = arguments.count("max_attempts", max_attempts, least=1)
            self._dead_letter = arguments.check("dead_letter", dead_letter, self._partition_class)
            if (dead_letter._caller.bucket, dead_letter.key) == (self._caller.bucket, partition.key):
                raise InvalidRequest("dead_letter must be another partition than the queue's")

    def _take(self, *, wait: Duration = 0, limit: int = 1) -> Steps[list[J]]:
        """Leases up to `limit` jobs (at most 1,000), in the order in which they became due.

        The list is empty only if none became due within `wait`. The leases of all its jobs run at once, and each
        job spends an attempt, also if the worker never gets to it.
        """
        query = {"lease": self._lease, "limit": arguments.count("limit", limit, least=1)}
        until = time.monotonic() + arguments.seconds_or_zero("wait", wait)
        parse = partial(self._job_class, self)
        # The first dead letter that could not be moved. It stays leased, and must not hide the jobs behind it.
        stuck: str | None = None
        failure: K2VError | None = None
        while jobs := (yield from take_until(self._partition, query, until, parse)):
            if not self._dead_letter:
                return jobs
            dead = [job for job in jobs if job.attempts > self._max_attempts]
            is_at_end = any(job.name == stuck for job in dead)
            try:
                yield from _move(dead, self._partition, self._dead_letter)
            except K2VError as error:
                if not failure:
                    stuck, failure, until = dead[0].name, error, time.monotonic()
            if live := [job for job in jobs if job.attempts <= self._max_attempts]:
                return live
            if is_at_end:
                break
        if failure:
            raise failure
        return []


def put(self: BaseQueue[Any], value: Value, *, delay: Duration = 0) -> Steps[None]:
    """Adds a job that is due after `delay`."""
    yield from transact(self._partition, [Op.enqueue(value, delay=delay)])


def ack(self: BaseJob) -> Steps[bool]:
    """Deletes the job. Returns false if the lease has ended and another worker has taken it."""
    return bool((yield from delete(self._partition, self.sort_key)))


def retry(self: BaseJob, delay: Duration = 0) -> Steps[bool]:
    """Gives the job back, to be due after `delay`. A later `ack` does nothing. Returns false as `ack` does.

    After its last attempt, the job moves to the dead letters at once.
    """
    arguments.seconds_or_zero("delay", delay)
    if not (dead_letter := self._queue._dead_letter) or self.attempts < self._queue._max_attempts:
        return bool((yield from _requeue(self, delay)))
    # The extension shows that no other worker has moved the job, and keeps them from it.
    if is_held := (yield from extend(self)):
        yield from _move([self], self._partition, dead_letter)
    return is_held


def extend(self: BaseJob, lease: Duration | Omitted = OMITTED) -> Steps[bool]:
    """Keeps the job for `lease` from now on, by default for the queue's. Returns false as `ack` does."""
    sort_key = yield from _requeue(self, self._queue._lease if lease is OMITTED else arguments.delay("lease", lease))
    self.sort_key = sort_key or self.sort_key
    return bool(sort_key)


def _move(jobs: Sequence[BaseJob], source: BasePartition, target: BasePartition) -> Steps[None]:
    """In this order, a crash doubles a job instead of losing it."""
    yield from transact(target, [Op.enqueue(job.value, name=job.name) for job in jobs])
    yield from transact(source, [Op.delete(job.sort_key) for job in jobs])


def _requeue(self: BaseJob, delay: Duration) -> Steps[str | None]:
    try:
        [result] = yield from transact(self._partition, [Op.requeue(self.sort_key, delay=delay)])
    except PreconditionFailed:
        return None
    return result.sort_key
