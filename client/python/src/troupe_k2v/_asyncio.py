"""The client for asyncio: a driver for the operations' effects, and the classes whose methods use it."""

import asyncio
import functools
import socket
import weakref
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from contextlib import ExitStack, closing
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from . import _bucket, _partition
from . import _limits as limits
from ._calls import Caller
from ._effects import Admit, Connect, Effect, Emit, Pause, Receive, Send, Steps, Stream
from ._signals import reraise_if_from_handler

P = ParamSpec("P")
T = TypeVar("T")
S = TypeVar("S")

_LINES: weakref.WeakKeyDictionary[Caller, tuple[asyncio.AbstractEventLoop, asyncio.Semaphore]] = (
    weakref.WeakKeyDictionary()
)


def _line(caller: Caller) -> asyncio.Semaphore:
    """What the calls of a bucket wait at. A semaphore serves one event loop, so a bucket gets a new one in the next."""
    loop, line = asyncio.get_running_loop(), _LINES.get(caller)
    if not line or line[0] is not loop:
        line = _LINES[caller] = loop, asyncio.Semaphore(limits.CALLS_MAX)
    return line[1]


async def _run(caller: Caller, operation: Generator[Any, Any, Any]) -> Any:
    """Performs effects until the operation emits or ends. Returns the `Emit`, or the operation's result."""
    line, is_admitted = _line(caller), False
    try:
        effect = next(operation)
        while not isinstance(effect, Emit):
            if isinstance(effect, Admit) and not is_admitted:
                is_admitted = await line.acquire()
            elif isinstance(effect, Pause) and is_admitted:
                is_admitted = False
                line.release()
            try:
                result = await _perform(effect)
            except OSError as error:
                effect = operation.throw(error)
            else:
                effect = operation.send(result)
    except StopIteration as end:
        return end.value
    finally:
        if is_admitted:
            line.release()
    return effect


async def _perform(effect: Effect) -> object:
    loop = asyncio.get_running_loop()
    if isinstance(effect, Send):
        async with asyncio.timeout(effect.timeout):
            await loop.sock_sendall(effect.socket, effect.data)
    elif isinstance(effect, Receive):
        # `sock_recv` does not yield if data is waiting. A fast node would then keep all other tasks from running.
        await asyncio.sleep(0)
        async with asyncio.timeout(effect.timeout):
            return await loop.sock_recv(effect.socket, limits.CHUNK_BYTES)
    elif isinstance(effect, Connect):
        return await _connect(loop, effect)
    elif isinstance(effect, Pause):
        await asyncio.sleep(effect.seconds)
    return None


async def _connect(loop: asyncio.AbstractEventLoop, effect: Connect) -> socket.socket:
    """A plain socket. Unlike a transport, it is known to the event loop only while a call waits for it."""
    failure = OSError(f"{effect.host} has no address")
    for family, kind, protocol, _, address in await loop.getaddrinfo(effect.host, effect.port, type=socket.SOCK_STREAM):
        try:
            with ExitStack() as unless_connected:
                tcp = unless_connected.enter_context(socket.socket(family, kind, protocol))
                tcp.setblocking(False)
                async with asyncio.timeout(effect.timeout):
                    await loop.sock_connect(tcp, address)
                unless_connected.pop_all()
                return tcp
        except OSError as error:
            reraise_if_from_handler(error)
            failure = error
    raise failure


async def _elements(caller: Caller, stream: Stream[T]) -> AsyncGenerator[T, None]:
    with closing(stream):
        while emitted := await _run(caller, stream):
            yield emitted.element


def _call(operation: Callable[Concatenate[S, P], Steps[T]]) -> Callable[Concatenate[S, P], Coroutine[Any, Any, T]]:
    @functools.wraps(operation)
    async def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        with closing(operation(self, *args, **kwargs)) as steps:
            result: T = await _run(self._caller, steps)
        return result

    return method


def _stream(
    operation: Callable[Concatenate[S, P], Stream[T]],
) -> Callable[Concatenate[S, P], AsyncGenerator[T, None]]:
    @functools.wraps(operation)
    def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> AsyncGenerator[T, None]:
        return _elements(self._caller, operation(self, *args, **kwargs))

    return method


class AsyncPartition(_partition.BasePartition):
    """The items of a bucket that share a partition key. `bucket[key]` makes one, without a request."""

    get = _call(_partition.get)
    poll = _call(_partition.poll)
    put = _call(_partition.put)
    insert = _call(_partition.insert)
    delete = _call(_partition.delete)
    create = _call(_partition.create)
    replace = _call(_partition.replace)
    update = _call(_partition.update)
    resolve = _call(_partition.resolve)
    take = _call(_partition.take)
    delete_range = _call(_partition.delete_range)
    items = _stream(_partition.items)
    pages = _stream(_partition.pages)
    watch = _stream(_partition.watch)


class AsyncBucket(_bucket.BaseBucket):
    """A bucket, reached through one or several nodes of a cluster.

    The tasks of one event loop may share it. It may then serve another loop, also in a forked process. A cancelled
    write may or may not be stored.
    """

    def __getitem__(self, partition_key: str) -> AsyncPartition:
        return AsyncPartition(self._caller, partition_key)

    write = _call(_bucket.write)
    read = _call(_bucket.read)
    partitions = _stream(_bucket.partitions)
    watch = _stream(_bucket.watch)

    async def aclose(self) -> None:
        """Closes the connections of this process. Its calls and watches that are under way fail."""
        self._caller.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()
