"""The blocking client: a driver for the operations' effects, and the classes whose methods use it."""

import functools
import time
from collections.abc import Callable, Generator, Iterator, Sequence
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


def _drive(http: httpx.Client, stream: Stream[T]) -> Generator[T, None, None]:
    response: httpx.Response | None = None
    chunks: Iterator[bytes] = iter(())
    outcome: object = None
    try:
        while effect := resume(stream, outcome):
            outcome = None
            if isinstance(effect, Emit):
                yield effect.element
                continue
            try:
                if isinstance(effect, Receive):
                    outcome = next(chunks, None)
                    continue
                if response:
                    response.close()
                if isinstance(effect, Pause):
                    time.sleep(effect.seconds)
                else:
                    outcome = response = http.send(effect.request, stream=True, follow_redirects=False)
                    chunks = response.iter_bytes()
            except httpx.RequestError as error:
                outcome = error
    finally:
        if response:
            response.close()


def _call(operation: Callable[Concatenate[S, P], Steps[T]]) -> Callable[Concatenate[S, P], T]:
    @functools.wraps(operation)
    def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        [result] = _drive(self._http, as_stream(operation(self, *args, **kwargs)))
        return result

    return method


def _stream(
    operation: Callable[Concatenate[S, P], Stream[T]],
) -> Callable[Concatenate[S, P], Generator[T, None, None]]:
    @functools.wraps(operation)
    def method(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> Generator[T, None, None]:
        return _drive(self._http, operation(self, *args, **kwargs))

    return method


@dataclass(frozen=True, repr=False)
class Partition(_partition.BasePartition):
    """The items of a bucket that share a partition key. `bucket[key]` makes one, without a request."""

    _http: httpx.Client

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


class Bucket(_bucket.BaseBucket):
    """A bucket, reached through one or several nodes of a cluster. Threads may share it.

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
        http: httpx.Client | None = None,
    ) -> None:
        super().__init__(name, endpoints, credentials, region, timeout)
        self._owns_http = http is None
        self._http = http or httpx.Client()

    @classmethod
    def from_env(
        cls, name: str | None = None, *, timeout: float = limits.TIMEOUT, http: httpx.Client | None = None
    ) -> "Bucket":
        """The bucket `name`, or else `K2V_BUCKET`, with the other variables that `troupe dev` prints."""
        return cls(*_bucket.environment(name), timeout=timeout, http=http)

    def __getitem__(self, partition_key: str) -> Partition:
        return Partition(self._caller, partition_key, self._http)

    # Without this, Python would iterate by calling `__getitem__` with 0, 1, 2 and so on for ever.
    __iter__ = None

    write = _call(_bucket.write)
    read = _call(_bucket.read)
    partitions = _stream(_bucket.partitions)
    watch = _stream(_bucket.watch)

    def close(self) -> None:
        """Closes the connections."""
        if self._owns_http:
            self._http.close()

    def __enter__(self) -> "Bucket":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
