"""The asyncio client: the driver that performs the effects (I/O and waits) of operations, and the public classes."""

import asyncio
import functools
import inspect
import math
import socket
import threading
import weakref
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Generator
from concurrent.futures import Future
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from . import _bucket, _lock, _partition, _queue, _rate_limit
from . import _limits as limits
from ._arguments import OMITTED, Duration, Omitted
from ._calls.caller import Caller, SharedAttempt
from ._effects import (
    Admit,
    Ask,
    CallQueue,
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
    Watchdog,
    in_thread,
)
from ._errors import K2VError
from ._pipeline import Gatherer
from ._signals import TERMINATION

P = ParamSpec("P")
T = TypeVar("T")
S = TypeVar("S")
V = TypeVar("V")


class LoopState:
    """The concurrency limits and pipelining state that a bucket's calls share within one event loop.

    A bucket gets a new `LoopState` when it is used in a different event loop.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.lines = {line: asyncio.Semaphore(limits.CALLS_MAX) for line in CallQueue}
        self.gatherers = {line: Gatherer(loop, _run) for line in CallQueue}
        """Each queue has its own pipelines, so that a lease does not run out while other calls are transferred."""


class ThreadStates(threading.local):
    """The `LoopState` of each bucket, stored per thread.

    Event loops in several threads may use one bucket at the same time, and must not replace each other's state.
    """

    def __init__(self) -> None:
        self.by_caller = weakref.WeakKeyDictionary[Caller, LoopState]()


_STATES = ThreadStates()

_UNDOING: set[asyncio.Task[None]] = set()
"""The tasks that are undoing cancelled operations. An event loop keeps only weak references to its tasks."""


def _state(caller: Caller) -> LoopState:
    loop = asyncio.get_running_loop()
    state = _STATES.by_caller.get(caller)
    if not state or state.loop is not loop:
        state = _STATES.by_caller[caller] = LoopState(loop)
    return state


async def _run(caller: Caller, operation: Generator[Any, Any, Any]) -> Any:
    """Runs `operation`, performing the effects that it yields, until it emits a stream element or finishes.

    Returns the `Emit` that holds the element, or the operation's return value.
    """
    state = _state(caller)
    lines = state.lines
    admitted: CallQueue | None = None
    try:
        effect = next(operation)
        while not isinstance(effect, Emit):
            if admitted and (isinstance(effect, Pause) or (isinstance(effect, Admit) and effect.line is not admitted)):
                lines[admitted].release()
                admitted = None
            try:
                result: object = None
                if isinstance(effect, SharedAttempt):
                    result = await _within(effect.timeout, state.gatherers[effect.call.line].share(effect))
                elif not isinstance(effect, Admit):
                    result = await _perform(state.loop, caller, effect)
                elif effect.line and not admitted:
                    has_place = await _within(effect.timeout, _enter(state.loop, lines[effect.line], effect))
                    admitted = effect.line if has_place else None
                    result = not has_place
            except OSError as error:
                effect = operation.throw(error)
            else:
                effect = operation.send(result)
    except StopIteration as end:
        return end.value
    finally:
        if admitted:
            lines[admitted].release()
    return effect


async def _enter(loop: asyncio.AbstractEventLoop, line: asyncio.Semaphore, effect: Admit) -> bool:
    """Waits for a concurrency slot in the semaphore `line`. Returns false, with no slot, if the deadline
    passes first.
    """
    if not line.locked():
        return await line.acquire()
    timer: asyncio.TimerHandle

    def check() -> None:
        nonlocal timer
        if seconds := effect.time_left():
            timer = loop.call_later(seconds, check)
        else:
            limit.reschedule(0)

    timer = loop.call_later(effect.time_left(), check)
    with suppress(TimeoutError):
        async with asyncio.timeout(None) as limit:
            try:
                await line.acquire()
            finally:
                timer.cancel()
        if effect.time_left():
            return True
        line.release()
    return False


async def _perform(loop: asyncio.AbstractEventLoop, caller: Caller, effect: Effect) -> object:
    if isinstance(effect, Send):
        await _send(loop, effect)
    elif isinstance(effect, Receive):
        return await _receive(loop, caller, effect)
    elif isinstance(effect, Connect):
        return await _connect(loop, effect)
    elif isinstance(effect, Ask):
        # The task is not garbage collected, because its timeout timer references it.
        loop.create_task(_ask(effect)).add_done_callback(functools.partial(_settle, effect.future))
    elif isinstance(effect, Join):
        await _within(effect.timeout, _join(loop, effect.future))
    elif isinstance(effect, Pause):
        await asyncio.sleep(effect.seconds)
    return None


def _within(timeout: float, awaitable: Awaitable[T]) -> Awaitable[T]:
    """Wraps `awaitable` in a timeout, unless `timeout` is infinite: a timer is a large part of a call's CPU cost."""
    return awaitable if timeout == math.inf else _timed(timeout, awaitable)


async def _timed(timeout: float, awaitable: Awaitable[T]) -> T:
    async with asyncio.timeout(timeout):
        return await awaitable


async def _send(loop: asyncio.AbstractEventLoop, effect: Send) -> None:
    """Writes all of `effect.data` to the socket.

    Tries a non-blocking write first, because most requests fit into the socket buffer and then need no timer.
    """
    try:
        sent = effect.socket.send(effect.data)
    except BlockingIOError:
        sent = 0
    if sent < len(effect.data):
        await _within(effect.timeout, loop.sock_sendall(effect.socket, effect.data[sent:]))


async def _receive(loop: asyncio.AbstractEventLoop, caller: Caller, effect: Receive) -> bytes:
    guard: asyncio.Handle | asyncio.Task[None] | None = None

    def start_guard(is_frozen: Watchdog) -> None:
        nonlocal guard
        guard = loop.create_task(_guard(caller, is_frozen, limit))

    with suppress(BlockingIOError):
        data = effect.socket.recv(limits.CHUNK_BYTES)
        # Yield to the event loop. Otherwise a fast node would starve all other tasks.
        await asyncio.sleep(0)
        return data

    async with asyncio.timeout(effect.timeout) as limit:
        # Run the watchdog in a separate task instead of interrupting the read, because a cancelled `sock_recv` may lose
        # data.
        if effect.is_frozen:
            guard = loop.call_later(limits.SILENCE_MAX, start_guard, effect.is_frozen)
        try:
            return await loop.sock_recv(effect.socket, limits.CHUNK_BYTES)
        finally:
            if guard:
                guard.cancel()


async def _guard(caller: Caller, is_frozen: Watchdog, limit: asyncio.Timeout) -> None:
    while not limit.expired():
        with closing(is_frozen()) as probes:
            if await _run(caller, probes) and not limit.expired():
                limit.reschedule(0)
        await asyncio.sleep(limits.SILENCE_MAX)


async def _connect(loop: asyncio.AbstractEventLoop, effect: Connect) -> socket.socket:
    """Opens a TCP connection, and returns a non-blocking socket.

    Unlike an asyncio transport, a raw socket is registered with the event loop only while a call waits on it.
    """
    with ExitStack() as unless_connected:
        tcp = unless_connected.enter_context(socket.socket(*effect.address[:3]))
        tcp.setblocking(False)
        async with asyncio.timeout(effect.timeout):
            await loop.sock_connect(tcp, effect.address[4])
        unless_connected.pop_all()
        return tcp


async def _ask(effect: Ask) -> object:
    returned = Future[object]()
    in_thread(effect.function, returned)
    async with asyncio.timeout(effect.timeout):
        await _join(asyncio.get_running_loop(), returned)
        result = returned.result()
        return await result if inspect.isawaitable(result) else result


def _settle(future: Future[object], task: asyncio.Task[object]) -> None:
    if task.cancelled():
        future.set_exception(RuntimeError("the function's task was cancelled"))
    elif error := task.exception():
        future.set_exception(error)
    else:
        future.set_result(task.result())


async def _join(loop: asyncio.AbstractEventLoop, future: Future[Any]) -> None:
    """Waits until `future` is done. Does not use `asyncio.wrap_future`, which would propagate a cancellation to the
    shared future.
    """
    done = asyncio.Event()

    def wake(_: object) -> None:
        # The loop may have been closed meanwhile.
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(done.set)

    if not future.done():
        future.add_done_callback(wake)
        await done.wait()


async def _elements(caller: Caller, stream: Stream[T]) -> AsyncGenerator[T, None]:
    with closing(stream):
        while emitted := await _run(caller, stream):
            yield emitted.element


def as_method(operation: Callable[Concatenate[S, P], Steps[T]]) -> Callable[Concatenate[S, P], Coroutine[Any, Any, T]]:
    @functools.wraps(operation)
    async def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        steps = operation(self, *args, **kwargs)
        try:
            result: T = await _run(self._caller, steps)
        finally:
            steps.close()
        return result

    return method


def as_undoable_method(
    operation: Callable[Concatenate[S, P], Undoable[T]],
) -> Callable[Concatenate[S, P], Coroutine[Any, Any, T]]:
    """Like `as_method`, but undoes the operation if it is cancelled.

    The cancellation waits for that for at most `STOP_GRACE`. The undoing runs in a task of its own, so it continues
    after that time, and after a second cancellation.
    """

    async def run(caller: Caller, steps: Steps[V]) -> V:
        with closing(steps):
            result: V = await _run(caller, steps)
        return result

    @functools.wraps(operation)
    async def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        steps, undo = operation(self, *args, **kwargs)
        try:
            return await run(self._caller, steps)
        except asyncio.CancelledError:
            undoing = asyncio.create_task(run(self._caller, undo()))
            _UNDOING.add(undoing)
            undoing.add_done_callback(_UNDOING.discard)
            await asyncio.wait([undoing], timeout=limits.STOP_GRACE)
            raise

    return method


def as_stream(
    operation: Callable[Concatenate[S, P], Stream[T]],
) -> Callable[Concatenate[S, P], AsyncGenerator[T, None]]:
    @functools.wraps(operation)
    def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> AsyncGenerator[T, None]:
        return _elements(self._caller, operation(self, *args, **kwargs))

    return method


class AsyncPartition(_partition.BasePartition):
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


class AsyncBucket(_bucket.BaseBucket):
    """An asyncio client for one bucket, which it reaches through one or more nodes of a cluster.

    The tasks of an event loop may share the client. It can later be used in another event loop, including in a forked
    process. A cancelled write may or may not be stored.
    """

    def __getitem__(self, partition_key: str) -> AsyncPartition:
        return AsyncPartition(self._caller, partition_key)

    write = as_method(_bucket.write)
    read = as_method(_bucket.read)
    revoke = as_method(_bucket.revoke)
    delete_partitions = as_method(_bucket.delete_partitions)
    partitions = as_stream(_bucket.partitions)
    watch = as_stream(_bucket.watch)

    async def aclose(self) -> None:
        """Closes this process's connections to the cluster. Calls and watches that are in flight fail."""
        self._caller.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


class AsyncHeldLock(_lock.BaseHeldLock):
    """One acquisition of an `AsyncLock`. It remains valid until it is released or its lease expires."""

    renew = as_method(_lock.renew)
    release = as_method(_lock.release)


class AsyncLock(_lock.BaseLock[AsyncHeldLock]):
    """A distributed lock that becomes free when its holder releases it or the holder's lease expires.

    The lock is not reentrant, and waiters are not served in order. The object stores no state about the holder, so
    tasks may share it.
    """

    _partition_class, _held_lock_class = AsyncPartition, AsyncHeldLock

    acquire = as_method(_lock.BaseLock[AsyncHeldLock]._acquire)

    @asynccontextmanager
    async def hold(self, *, wait: Duration | Omitted = OMITTED) -> AsyncIterator[AsyncHeldLock]:
        """Holds the lock during an `async with` block, and renews the lease in a background task.

        The block must not call `renew` or `release`. Raises `LockTimeout` if the lock is not acquired within `wait`.
        Raises `LockLost` at the end of the block if the lease ended before the block did.
        """

        async def keep() -> None:
            while lease.is_held and not (await asyncio.wait([done], timeout=_lock.until_renewal(lease)))[0]:
                with suppress(K2VError):
                    await lease.renew()

        lease, done = self._or_timeout(await self.acquire(wait=wait)), asyncio.Future[None]()
        keeper = asyncio.create_task(keep())
        try:
            yield lease
        finally:
            until = _lock.held_until(lease)
            # Wait for a renewal in flight instead of cancelling it, because it changes the ETag that the release needs.
            done.set_result(None)
            await asyncio.wait([keeper])
            loss = await as_method(_lock.leave)(lease, until)
        if loss:
            raise loss


class AsyncJob(_queue.BaseJob):
    """A job that a worker has leased. It returns to the queue unless the worker calls `ack` in time."""

    _stall = "a blocked event loop stops renewals, as does an outage. Move long work to `asyncio.to_thread`"

    ack = as_method(_queue.ack)
    retry = as_method(_queue.retry)
    extend = as_method(_queue.extend)


class AsyncQueue(_queue.BaseQueue[AsyncJob]):
    """A job queue with at-least-once delivery. `async for` takes one job at a time, and waits indefinitely for more.

    During iteration, a background task renews the current job's lease until the next job is requested. If the loop runs
    in the main thread and the application has no SIGTERM handler, SIGTERM is deferred until then. Renewals need the
    event loop, so a job must not block the event loop for most of the lease duration.
    """

    _partition_class, _job_class = AsyncPartition, AsyncJob

    put = as_method(_queue.put)
    take = as_method(_queue.BaseQueue[AsyncJob]._take)
    stats = as_method(_queue.stats)

    async def __aiter__(self) -> AsyncIterator[AsyncJob]:
        async def keep(job: AsyncJob) -> None:
            while True:
                await asyncio.sleep(_queue.until_renewal(job))
                await as_method(_queue.renew)(job)

        with TERMINATION.deferred():
            while not TERMINATION.is_pending and (job := await self._next_job()):
                keeper = asyncio.create_task(keep(job))
                try:
                    yield job
                finally:
                    keeper.cancel()

    async def _next_job(self) -> AsyncJob | None:
        loop = asyncio.get_running_loop()
        take = _queue.Take(self)
        taking = loop.create_task(as_method(_queue.Take[AsyncJob].next)(take))
        try:
            with TERMINATION.interrupting(lambda: loop.call_soon_threadsafe(take.stop, taking.cancel)):
                return await taking
        except asyncio.CancelledError:
            worker = asyncio.current_task()
            if not TERMINATION.is_pending or (worker and worker.cancelling()):
                raise
        return await as_method(_queue.Take[AsyncJob].close)(take)


class AsyncRateLimit(_rate_limit.BaseRateLimit):
    """A fixed-window rate limiter. Allows each key `limit` hits in a window that begins with the key's first hit."""

    _partition_class = AsyncPartition

    hit = as_method(_rate_limit.hit)
    reset = as_method(_rate_limit.reset)
