"""Sends the requests of an engine through the application's `Bucket`, with its credentials, endpoints and TLS."""

from typing import NamedTuple, Self

from .. import _limits as limits
from .._asyncio import as_method, as_stream
from .._calls.call import Answer, Call, Safety
from .._calls.caller import Caller
from .._calls.failures import in_answer
from .._effects import Emit, Steps, Stream
from .._errors import K2VError, PreconditionFailed, SlowDown, Unavailable
from .._http import EVENTS
from .status import ERROR_CLASSES

STAMP = "x-troupe-stamp"
"""The response header with a position in the server's commit history."""


class Request(NamedTuple):
    kind: str
    """`read`, `batch` or `watch`."""
    method: str
    partition_key: str | None
    query: list[tuple[str, str]]
    body: bytes


class Failure(NamedTuple):
    """A failed request, as the engine takes it."""

    name: str
    code: str
    message: str
    status: int | None = None
    retry_after: float = 0
    failed: tuple[str, ...] = ()
    """The sort keys whose conditions have failed."""

    @classmethod
    def of(cls, error: Exception) -> Self:
        if not isinstance(error, K2VError):
            return cls("K2VError", "", repr(error))

        name = next(kind.__name__ for kind in type(error).__mro__ if kind in ERROR_CLASSES.values())
        retry_after = error.retry_after if isinstance(error, SlowDown) else 0
        failed = error.failed if isinstance(error, PreconditionFailed) else ()
        return cls(name, error.code, str(error), error.status, retry_after, tuple(each.sort_key for each in failed))


class Transport:
    def __init__(self, caller: Caller) -> None:
        self._caller = caller

    @as_method
    def exchange(self, request: Request) -> Steps[tuple[str | None, bytes]]:
        """Sends a read or a batch, and returns the response's history stamp and body."""
        query = dict(request.query)
        is_read = request.kind == "read"

        def parse(answer: Answer) -> tuple[str | None, bytes]:
            # A response that is not a node's must fail here, so that the call can try another endpoint.
            if is_read:
                answer.json()
            assert isinstance(answer.body, bytes)
            return answer.headers[STAMP] if "stamp" in query else None, answer.body

        safety = Safety.READ if is_read else Safety.IDENTIFIED_WRITE
        call = Call(request.method, safety, request.partition_key, query, body=request.body, is_retried=is_read)
        return self._caller.call(call, parse)

    @as_stream
    def watch(self, request: Request) -> Stream[bytes]:
        """Yields the bytes of an event stream, until the node ends it or the connection breaks."""
        call = Call(
            request.method,
            Safety.READ,
            request.partition_key,
            dict(request.query),
            {"accept": EVENTS},
            request.body,
            waits=limits.WATCH_SILENCE_MAX,
        )
        endpoint, connection = yield from self._caller.open_stream(call)
        headers = connection.response.headers
        try:
            with connection:
                while chunk := (yield from connection.read()):
                    yield Emit(chunk)
        except OSError as error:
            self._caller.failover.avoid(endpoint)
            raise in_answer(headers, Unavailable(f"the stream broke off: {error!r}")) from error
        self._caller.failover.avoid(endpoint)

    @as_method
    def renew_suspect_credentials(self) -> Steps[None]:
        return self._caller.credentials.renew_suspect()
