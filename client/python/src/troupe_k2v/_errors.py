"""The client's exceptions, classified by what may have happened to the data."""

from collections.abc import Sequence
from dataclasses import dataclass


class K2VError(Exception):
    """The base class of the client's errors. `code` and `status` come from the server's response, if there was one."""

    def __init__(self, message: str, *, code: str = "", status: int | None = None) -> None:
        super().__init__(message)
        self.code = code
        self.status = status
        self.request_id: str | None = None
        """The response's `x-amz-request-id` header, which identifies the request in the nodes' logs."""

    def __str__(self) -> str:
        return super().__str__() + (f" [request {self.request_id}]" if self.request_id else "")


class InvalidRequest(K2VError):
    """The request is invalid. Nothing was stored, and retrying will not help."""


class Denied(K2VError):
    """The credentials or a quota do not allow the request. Nothing was stored."""


@dataclass(frozen=True)
class FailedCondition:
    """An item whose write condition failed, with the item's current causality token and ETag."""

    partition_key: str
    sort_key: str
    token: str
    etag: str
    reason: str
    """Why the write failed: `condition`, or for `incr` one of `notInteger`, `severalValues`, `overflow`, `belowMin` and
    `aboveMax`.
    """
    expires: float | None
    """When the item expires, in Unix seconds."""


class PreconditionFailed(K2VError):
    """A condition failed, or an `incr` could not be applied, for the items in `failed`. Nothing was stored."""

    def __init__(self, message: str, failed: Sequence[FailedCondition] = ()) -> None:
        super().__init__(message, code="PreconditionFailed", status=412)
        self.failed = tuple(failed)


class Unavailable(K2VError):
    """The cluster could not serve the request. Nothing was stored, so the request can safely be retried later."""


class SlowDown(Unavailable):
    """The credentials have exceeded their rate limit, and the call's deadline leaves no time to wait `retry_after`
    seconds.
    """

    def __init__(self, message: str, retry_after: float = 0) -> None:
        super().__init__(message, code="SlowDown", status=429)
        self.retry_after = retry_after


class OutcomeUnknown(K2VError):
    """The write may or may not be stored, now or a moment later. Read the item to find out."""


class LeaseLost(K2VError):
    """A job's lease ended before the worker finished, so the job may run again.

    This error is never raised. It is passed to the queue's `on_interruption` callback, at most once per delivery.
    """


class LockTimeout(K2VError):
    """`hold` could not acquire the lock within `wait`, because another holder had it."""


class LockLost(K2VError):
    """The lock's lease ended during a `hold` block, so another holder may have worked at the same time."""


class Conflict(K2VError):
    """An item has several concurrent values where one was expected. Read `values`, or write one value to replace them.

    With the code `StillWritten`, `delete_partitions` has given up because other clients keep writing.
    """
