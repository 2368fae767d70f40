"""The blocking client: the driver that performs the effects (I/O and waits) of operations, and the public classes."""

import functools
import logging
import socket
import threading
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from . import _bucket, _lock, _partition, _queue, _rate_limit
from . import _limits as limits
from ._arguments import OMITTED, Duration, Omitted
from ._effects import (
    Ask,
    Connect,
    Effect,
    Emit,
    Join,
    Pause,
    Receive,
    Send,
    Steps,
    Stream,
    Undoable,
    bounded,
    in_thread,
)
from ._errors import K2VError, Unavailable
from ._signals import TERMINATION, Terminated, reraise_if_from_handler

P = ParamSpec("P")
T = TypeVar("T")
S = TypeVar("S")


def _run(operation: Generator[Any, Any, Any]) -> Any:
    """Runs `operation`, performing the effects that it yields, until it emits a stream element or finishes.

    Returns the `Emit` that holds the element, or the operation's return value.
    """
    try:
        effect = next(operation)
        while not isinstance(effect, Emit):
            try:
                result = _perform(effect)
            except OSError as error:
                effect = operation.throw(error)
            else:
                effect = operation.send(result)
    except StopIteration as end:
        return end.value
    return effect


def _perform(effect: Effect) -> object:
    """Performs one effect with blocking I/O, and returns its result.

    `Admit` (concurrency limiting) and `Share` (pipelining) are ignored, because each thread makes one call at a time.
    """
    if isinstance(effect, Send):
        effect.socket.settimeout(effect.timeout)
        effect.socket.sendall(effect.data)
    elif isinstance(effect, Receive):
        return _receive(effect)
    elif isinstance(effect, Connect):
        return _connect(effect)
    elif isinstance(effect, Ask):
        in_thread(effect.function, effect.future)
    elif isinstance(effect, Join):
        _join(effect)
    elif isinstance(effect, Pause):
        time.sleep(effect.seconds)
    return None


def _join(effect: Join) -> None:
    effect.future.exception(effect.timeout)


def _receive(effect: Receive) -> bytes:
    ends_at = time.monotonic() + effect.timeout
    while effect.is_frozen and ends_at - time.monotonic() > limits.SILENCE_MAX:
        effect.socket.settimeout(limits.SILENCE_MAX)
        try:
            return effect.socket.recv(limits.CHUNK_BYTES)
        except TimeoutError as error:
            reraise_if_from_handler(error)
            with suppress(Unavailable), closing(bounded(effect.is_frozen(), ends_at, Unavailable)) as probes:
                if _run(probes):
                    raise
    effect.socket.settimeout(max(ends_at - time.monotonic(), 0.001))
    return effect.socket.recv(limits.CHUNK_BYTES)


def _connect(effect: Connect) -> socket.socket:
    with ExitStack() as unless_connected:
        tcp = unless_connected.enter_context(socket.socket(*effect.address[:3]))
        tcp.settimeout(effect.timeout)
        tcp.connect(effect.address[4])
        unless_connected.pop_all()
        return tcp


def _elements(stream: Stream[T]) -> Generator[T, None, None]:
    with closing(stream):
        while emitted := _run(stream):
            yield emitted.element


def as_method(operation: Callable[Concatenate[S, P], Steps[T]]) -> Callable[Concatenate[S, P], T]:
    @functools.wraps(operation)
    def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        with closing(operation(self, *args, **kwargs)) as steps:
            result: T = _run(steps)
        return result

    return method


def as_undoable_method(operation: Callable[Concatenate[S, P], Undoable[T]]) -> Callable[Concatenate[S, P], T]:
    """Like `as_method`, but undoes the operation if a signal handler interrupts it, as Ctrl-C does."""

    @functools.wraps(operation)
    def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        steps, undo = operation(self, *args, **kwargs)
        try:
            with closing(steps):
                result: T = _run(steps)
            return result
        except K2VError:
            raise
        except BaseException:
            try:
                with closing(bounded(undo(), time.monotonic() + limits.STOP_GRACE, Unavailable)) as undoing:
                    _run(undoing)
            except Unavailable as error:
                logging.getLogger("troupe_k2v").warning("an interrupted call could not be undone: %s", error)
            raise

    return method


def as_stream(
    operation: Callable[Concatenate[S, P], Stream[T]],
) -> Callable[Concatenate[S, P], Generator[T, None, None]]:
    @functools.wraps(operation)
    def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Generator[T, None, None]:
        return _elements(operation(self, *args, **kwargs))

    return method


class Partition(_partition.BasePartition):
    """The items of a bucket that share a partition key. Get a partition with `bucket[key]`, which sends no request."""

    get = as_method(_partition.get)
    poll = as_method(_partition.poll)
    get_many = as_method(_partition.get_many)
    set = as_method(_partition.set)
    set_many = as_method(_partition.set_many)
    pop = as_method(_partition.pop)
    incr = as_method(_partition.incr)
    touch = as_method(_partition.touch)
    transact = as_method(_partition.transact)
    insert = as_method(_partition.insert)
    delete = as_method(_partition.delete)
    create = as_method(_partition.create)
    replace = as_method(_partition.replace)
    update = as_method(_partition.update)
    resolve = as_method(_partition.resolve)
    take = as_undoable_method(_partition.take)
    delete_range = as_method(_partition.delete_range)
    items = as_stream(_partition.items)
    keys = as_stream(_partition.keys)
    pages = as_stream(_partition.pages)
    watch = as_stream(_partition.watch)


class Bucket(_bucket.BaseBucket):
    """A blocking client for one bucket, which it reaches through one or more nodes of a cluster.

    Threads may share the client. A forked process may keep using it, and then opens its own connections.
    """

    def __getitem__(self, partition_key: str) -> Partition:
        return Partition(self._caller, partition_key)

    write = as_method(_bucket.write)
    read = as_method(_bucket.read)
    revoke = as_method(_bucket.revoke)
    delete_partitions = as_method(_bucket.delete_partitions)
    partitions = as_stream(_bucket.partitions)
    watch = as_stream(_bucket.watch)

    def close(self) -> None:
        """Closes this process's connections to the cluster. Calls and watches that are in flight fail."""
        self._caller.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class HeldLock(_lock.BaseHeldLock):
    """One acquisition of a `Lock`. It remains valid until it is released or its lease expires."""

    renew = as_method(_lock.renew)
    release = as_method(_lock.release)


class Lock(_lock.BaseLock[HeldLock]):
    """A distributed lock that becomes free when its holder releases it or the holder's lease expires.

    The lock is not reentrant, and waiters are not served in order. The object stores no state about the holder, so
    threads may share it.
    """

    _partition_class, _held_lock_class = Partition, HeldLock

    acquire = as_method(_lock.BaseLock[HeldLock]._acquire)

    @contextmanager
    def hold(self, *, wait: Duration | Omitted = OMITTED) -> Iterator[HeldLock]:
        """Holds the lock during a `with` block, and renews the lease in a background thread.

        The block must not call `renew` or `release`. Raises `LockTimeout` if the lock is not acquired within `wait`.
        Raises `LockLost` at the end of the block if the lease ended before the block did.
        """

        def keep() -> None:
            while lease.is_held and not done.wait(_lock.until_renewal(lease)):
                with suppress(K2VError):
                    lease.renew()

        lease, done = self._or_timeout(self.acquire(wait=wait)), threading.Event()
        keeper = threading.Thread(target=keep, name=f"lease of {self.name}", daemon=True)
        try:
            keeper.start()
            yield lease
        finally:
            until = _lock.held_until(lease)
            # Wait for a renewal in flight, because it changes the ETag that the release needs.
            done.set()
            if keeper.is_alive():
                keeper.join()
            loss = as_method(_lock.leave)(lease, until)
        if loss:
            raise loss


class Job(_queue.BaseJob):
    """A job that a worker has leased. It returns to the queue unless the worker calls `ack` in time."""

    _stall = "a call that holds the GIL stops renewals, as does an outage. Move such work to another process"

    ack = as_method(_queue.ack)
    retry = as_method(_queue.retry)
    extend = as_method(_queue.extend)


class Queue(_queue.BaseQueue[Job]):
    """A job queue with at-least-once delivery. Iteration takes one job at a time, and waits indefinitely for more.

    During iteration, a background thread renews the current job's lease until the next job is requested. If the loop
    runs in the main thread and the application has no SIGTERM handler, SIGTERM is deferred until then.
    """

    _partition_class, _job_class = Partition, Job

    put = as_method(_queue.put)
    take = as_method(_queue.BaseQueue[Job]._take)
    stats = as_method(_queue.stats)

    def __iter__(self) -> Iterator[Job]:
        def keep(job: Job, done: threading.Event) -> None:
            while not done.wait(_queue.until_renewal(job)):
                as_method(_queue.renew)(job)

        with TERMINATION.deferred():
            while not TERMINATION.is_pending and (job := self._next_job()):
                done = threading.Event()
                try:
                    threading.Thread(target=keep, args=(job, done), daemon=True).start()
                    yield job
                finally:
                    done.set()

    def _next_job(self) -> Job | None:
        def interrupt() -> None:
            raise Terminated

        take = _queue.Take(self)
        with suppress(Terminated), TERMINATION.interrupting(lambda: take.stop(interrupt)):
            return as_method(_queue.Take[Job].next)(take)
        return as_method(_queue.Take[Job].close)(take)


class RateLimit(_rate_limit.BaseRateLimit):
    """A fixed-window rate limiter. Allows each key `limit` hits in a window that begins with the key's first hit."""

    _partition_class = Partition

    hit = as_method(_rate_limit.hit)
    reset = as_method(_rate_limit.reset)
