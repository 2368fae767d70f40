"""The client for asyncio: a driver for the operations' effects, and the classes whose methods use it."""

import asyncio
import functools
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any, Concatenate, ParamSpec, TypeVar

import httpx

from . import _bucket, _partition
from . import _limits as limits
from ._effects import Emit, Pause, Receive, Steps, Stream, as_stream, resume
from ._signing import Credentials

P = ParamSpec("P")
T = TypeVar("T")
S = TypeVar("S")


async def _drive(http: httpx.AsyncClient, stream: Stream[T]) -> AsyncGenerator[T, None]:
    response: httpx.Response | None = None
    chunks: AsyncIterator[bytes] | None = None
    outcome: object = None
    try:
        while effect := resume(stream, outcome):
            outcome = None
            if isinstance(effect, Emit):
                yield effect.element
                continue
            try:
                if isinstance(effect, Receive):
                    outcome = await anext(chunks, None) if chunks else None
                    continue
                if response:
                    await response.aclose()
                if isinstance(effect, Pause):
                    await asyncio.sleep(effect.seconds)
                else:
                    outcome = response = await http.send(effect.request, stream=True, follow_redirects=False)
                    chunks = response.aiter_bytes()
            except httpx.RequestError as error:
                outcome = error
    finally:
        if response:
            await response.aclose()


def _call(operation: Callable[Concatenate[S, P], Steps[T]]) -> Callable[Concatenate[S, P], Coroutine[Any, Any, T]]:
    @functools.wraps(operation)
    async def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        [result] = [element async for element in _drive(self._http, as_stream(operation(self, *args, **kwargs)))]
        return result

    return method


def _stream(
    operation: Callable[Concatenate[S, P], Stream[T]],
) -> Callable[Concatenate[S, P], AsyncGenerator[T, None]]:
    @functools.wraps(operation)
    def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> AsyncGenerator[T, None]:
        return _drive(self._http, operation(self, *args, **kwargs))

    return method


@dataclass(frozen=True, repr=False)
class AsyncPartition(_partition.BasePartition):
    """The items of a bucket that share a partition key. `bucket[key]` makes one, without a request."""

    _http: httpx.AsyncClient

    get = _call(_partition.get)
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
    """A bucket, reached through one or several nodes of a cluster. The tasks of one event loop may share it.

    `timeout` is how many seconds a node may be silent. Pass `http` for your own TLS settings or pool limits: it is
    then yours to close.
    """

    def __init__(
        self,
        name: str,
        endpoints: str | Sequence[str],
        credentials: Credentials,
        region: str = "garage",
        *,
        timeout: float = limits.TIMEOUT,
        http: httpx.AsyncClient | None = None,
    ) -> None:
        super().__init__(name, endpoints, credentials, region, timeout)
        self._owns_http = http is None
        self._http = http or httpx.AsyncClient()

    @classmethod
    def from_env(
        cls, name: str | None = None, *, timeout: float = limits.TIMEOUT, http: httpx.AsyncClient | None = None
    ) -> "AsyncBucket":
        """The bucket `name`, or else `K2V_BUCKET`, with the other variables that `troupe dev` prints."""
        return cls(*_bucket.environment(name), timeout=timeout, http=http)

    def __getitem__(self, partition_key: str) -> AsyncPartition:
        return AsyncPartition(self._caller, partition_key, self._http)

    # Without this, Python would iterate by calling `__getitem__` with 0, 1, 2 and so on for ever.
    __iter__ = None

    write = _call(_bucket.write)
    read = _call(_bucket.read)
    partitions = _stream(_bucket.partitions)
    watch = _stream(_bucket.watch)

    async def aclose(self) -> None:
        """Closes the connections."""
        if self._owns_http:
            await self._http.aclose()

    async def __aenter__(self) -> "AsyncBucket":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()
