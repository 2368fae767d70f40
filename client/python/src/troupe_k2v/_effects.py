"""What an operation asks of its driver.

Every operation is a generator that does no I/O: it yields effects, and is resumed with their results. `_blocking` and
`_asyncio` each have a driver that performs them, so all decisions are written once.
"""

from collections.abc import Generator
from dataclasses import dataclass
from typing import Any, Generic, TypeAlias, TypeVar

import httpx

T = TypeVar("T")


@dataclass(frozen=True)
class Send:
    """Closes the previous response and sends a request. The result is the `httpx.Response`, with its body unread."""

    request: httpx.Request


@dataclass(frozen=True)
class Receive:
    """Reads from the body of the last response. The result is some bytes, or `None` at its end."""


@dataclass(frozen=True)
class Pause:
    """Closes the previous response and waits."""

    seconds: float


@dataclass(frozen=True)
class Emit(Generic[T]):
    """Hands an element of a stream to the caller."""

    element: T


Effect: TypeAlias = Send | Receive | Pause
"""If one fails, the driver throws the `httpx.RequestError` into the operation."""

Steps: TypeAlias = Generator[Effect, Any, T]
"""An operation with one result."""

Stream: TypeAlias = Generator[Effect | Emit[T], Any, None]
"""An operation with many results."""


def as_stream(steps: Steps[T]) -> Stream[T]:
    result = yield from steps
    yield Emit(result)


def resume(stream: Stream[T], outcome: object) -> Effect | Emit[T] | None:
    """Continues an operation with the outcome of its last effect. Returns the next one, or `None` at the end."""
    try:
        return stream.throw(outcome) if isinstance(outcome, httpx.RequestError) else stream.send(outcome)
    except StopIteration:
        return None
