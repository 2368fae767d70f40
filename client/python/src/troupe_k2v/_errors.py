"""Errors, in classes by what may have happened to the data."""

from collections.abc import Sequence
from dataclasses import dataclass


class K2VError(Exception):
    """The base of all errors. `code` and `status` are the server's, if it answered."""

    def __init__(self, message: str, *, code: str = "", status: int | None = None) -> None:
        super().__init__(message)
        self.code = code
        self.status = status


class InvalidRequest(K2VError):
    """The request is wrong. Nothing was stored, and repeating it will not help."""


class Denied(K2VError):
    """The credentials or the bucket's quota do not allow the request. Nothing was stored."""


@dataclass(frozen=True)
class FailedCondition:
    """An item whose condition did not hold, with its present token and ETag."""

    partition_key: str
    sort_key: str
    token: str
    etag: str
    reason: str
    """`condition`, or for an addition `notInteger`, `severalValues`, `overflow`, `belowMin` or `aboveMax`."""
    expires: float | None
    """When the item expires, in Unix seconds."""


class PreconditionFailed(K2VError):
    """A condition, or a bound of an addition, did not hold for the items in `failed`. Nothing was stored."""

    def __init__(self, message: str, failed: Sequence[FailedCondition] = ()) -> None:
        super().__init__(message, code="PreconditionFailed", status=412)
        self.failed = tuple(failed)


class Unavailable(K2VError):
    """The cluster could not serve the request. Certainly nothing was stored, so it may be repeated later."""


class OutcomeUnknown(K2VError):
    """The write may or may not be stored, now or a moment later. Read the item to find out."""


class LockTimeout(K2VError):
    """Another holder kept the lock for the whole `wait` of `hold`."""


class LockLost(K2VError):
    """The lease ended within the block of `hold`, so another holder may have worked at the same time."""


class Conflict(K2VError):
    """An item has several live values where one was asked for. Look at `values`, or call `resolve`."""
