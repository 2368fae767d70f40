"""The blocking client: a driver for the operations' effects, and the classes whose methods use it."""

import functools
import socket
import time
from collections.abc import Callable, Generator
from contextlib import ExitStack, closing
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from . import _bucket, _partition
from . import _limits as limits
from ._effects import Connect, Effect, Emit, Pause, Receive, Send, Steps, Stream
from ._signals import reraise_if_from_handler

P = ParamSpec("P")
T = TypeVar("T")
S = TypeVar("S")


def _run(operation: Generator[Any, Any, Any]) -> Any:
    """Performs effects until the operation emits or ends. Returns the `Emit`, or the operation's result."""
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
    """`Admit` needs no action, because each thread makes one call at a time."""
    if isinstance(effect, Send):
        effect.socket.settimeout(effect.timeout)
        effect.socket.sendall(effect.data)
    elif isinstance(effect, Receive):
        effect.socket.settimeout(effect.timeout)
        return effect.socket.recv(limits.CHUNK_BYTES)
    elif isinstance(effect, Connect):
        return _connect(effect)
    elif isinstance(effect, Pause):
        time.sleep(effect.seconds)
    return None


def _connect(effect: Connect) -> socket.socket:
    """`socket.create_connection` would take a signal handler's `TimeoutError` as a reason to try the next address."""
    failure = OSError(f"{effect.host} has no address")
    for family, kind, protocol, _, address in socket.getaddrinfo(effect.host, effect.port, type=socket.SOCK_STREAM):
        try:
            with ExitStack() as unless_connected:
                tcp = unless_connected.enter_context(socket.socket(family, kind, protocol))
                tcp.settimeout(effect.timeout)
                tcp.connect(address)
                unless_connected.pop_all()
                return tcp
        except OSError as error:
            reraise_if_from_handler(error)
            failure = error
    raise failure


def _elements(stream: Stream[T]) -> Generator[T, None, None]:
    with closing(stream):
        while emitted := _run(stream):
            yield emitted.element


def _call(operation: Callable[Concatenate[S, P], Steps[T]]) -> Callable[Concatenate[S, P], T]:
    @functools.wraps(operation)
    def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        with closing(operation(self, *args, **kwargs)) as steps:
            result: T = _run(steps)
        return result

    return method


def _stream(
    operation: Callable[Concatenate[S, P], Stream[T]],
) -> Callable[Concatenate[S, P], Generator[T, None, None]]:
    @functools.wraps(operation)
    def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Generator[T, None, None]:
        return _elements(operation(self, *args, **kwargs))

    return method


class Partition(_partition.BasePartition):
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


class Bucket(_bucket.BaseBucket):
    """A bucket, reached through one or several nodes of a cluster.

    Threads may share it, and a forked process may go on using it: that process opens its own connections.
    """

    def __getitem__(self, partition_key: str) -> Partition:
        return Partition(self._caller, partition_key)

    write = _call(_bucket.write)
    read = _call(_bucket.read)
    partitions = _stream(_bucket.partitions)
    watch = _stream(_bucket.watch)

    def close(self) -> None:
        """Closes the connections of this process. Its calls and watches that are under way fail."""
        self._caller.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
