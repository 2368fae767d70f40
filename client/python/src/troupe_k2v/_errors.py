"""Errors, in classes by what may have happened to the data."""

from collections.abc import Sequence
from dataclasses import dataclass


class K2VError(Exception):
    """The base of all errors. `code` and `status` are the server's, if it answered."""

    def __init__(self, message: str, *, code: str = "", status: int | None = None) -> None:
        super().__init__(message)
        self.code = code
        self.status = status
        self.request_id: str | None = None
        """The answer's `x-amz-request-id`, by which the nodes' logs name the request."""

    def __str__(self) -> str:
        return super().__str__() + (f" [request {self.request_id}]" if self.request_id else "")


class InvalidRequest(K2VError):
    """The request is wrong. Nothing was stored, and repeating it will not help."""


class Denied(K2VError):
    """The credentials or a quota do not allow the request. Nothing was stored."""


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


class SlowDown(Unavailable):
    """The credentials are beyond their rate, and the deadline leaves no time to wait for `retry_after` seconds."""

    def __init__(self, message: str, retry_after: float = 0) -> None:
        super().__init__(message, code="SlowDown", status=429)
        self.retry_after = retry_after


class OutcomeUnknown(K2VError):
    """The write may or may not be stored, now or a moment later. Read the item to find out."""


class LeaseLost(K2VError):
    """A job's lease ended before the worker was done, so the job may run again.

    It is never raised: the queue's `on_interruption` gets it, once for each delivery.
    """


class LockTimeout(K2VError):
    """Another holder kept the lock for the whole `wait` of `hold`."""


class LockLost(K2VError):
    """The lease ended within the block of `hold`, so another holder may have worked at the same time."""


class Conflict(K2VError):
    """An item has several live values where one was asked for. Look at `values`, or write one in their place.

    With the code `StillWritten`, `delete_partitions` has given up, because others keep writing.
    """
