"""Describes an API request and its response, independently of any endpoint or attempt."""

import enum
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from .. import _limits as limits
from .._effects import CallQueue

TOKEN = "x-garage-causality-token"
REQUEST_ID = "x-amz-request-id"
OCTETS = "application/octet-stream"


class Safety(enum.Enum):
    """Classifies a call by what can happen if it is retried after a node may already have received it."""

    READ = enum.auto()
    RETRYABLE_WRITE = enum.auto()
    """A write that is safe to retry without an idempotency key, such as a deletion with a causality token."""
    SINGLE_WRITE = enum.auto()
    """A write that is not safe to retry. A retry may delete more items, or store a value again that another client has
    deleted since the first attempt.
    """
    IDENTIFIED_WRITE = enum.auto()
    """A write with an idempotency key. It is safe to retry: it is applied at most once, and all attempts get the same
    result.
    """


@dataclass(slots=True)
class InDoubt:
    """Tracks whether a write may have been applied, for an operation that can abandon its call midway.

    `Caller` sets `idempotency_key` before it sends each attempt, and restores the previous value if the write is
    definitely rejected. The operation clears the key once it has handled the result.
    """

    idempotency_key: str | None = None


@dataclass(slots=True)
class Call:
    """An API request before an endpoint is chosen for it and it is signed."""

    method: str
    safety: Safety
    partition_key: str | None = None
    query: Mapping[str, str] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    waits: float = 0
    """The seconds that a poll, take or watch may wait for a change. A waiting call does not count against
    `CALLS_MAX`.
    """
    cut_short: Callable[[], Any] | None = None
    """Produces the call's result if renewable credentials become invalid while the node waits for a change.

    The call is not retried in that case, because a retry would wait for the full time again instead of the remainder.
    """
    deadline: float | None = None
    """The number of seconds that the call may continue without progress. Overrides the bucket's `deadline`."""
    is_retried: bool = True
    """Whether the call is retried after a transient failure. If false, the first such failure is raised."""
    line: CallQueue = CallQueue.USUAL
    idempotency_key: str | None = None
    """The idempotency key of an `IDENTIFIED_WRITE`. `Caller` generates it, unless it is preset to retry an earlier
    call.
    """
    in_doubt: InDoubt | None = None
    may_share: bool = False
    """Whether the call is a ReadItem or Transact request that may be pipelined with other calls."""
    traceparent: str | None = None
    access_key_id: str | None = None
    """The id of the access key that signed the most recent attempt."""
    is_bound_to_key: bool = False
    """Whether retries must be signed with the same access key, because an earlier attempt may have been applied.

    Under a different access key, the same idempotency key would not prevent the write from being applied twice.
    """

    @property
    def upload_time(self) -> int:
        """The seconds allowed for the body to reach a node. Network buffers hide the actual progress from
        the client.
        """
        return len(self.body) // limits.UPLOAD_BYTES_PER_SECOND_MIN

    @property
    def is_upload(self) -> bool:
        """Whether the call is an ordinary call with a large body, which must wait in the `UploadQueue`."""
        return self.upload_time > 0 and self.line is CallQueue.USUAL and not self.waits

    def with_id(self) -> tuple[Mapping[str, str], bytes]:
        """Returns the query and the body to send, with the idempotency key added if the call has one."""
        if not self.idempotency_key:
            return self.query, self.body
        if self.body.startswith(b"{"):
            return self.query, self.body.replace(b"{", b'{"id":"%b",' % self.idempotency_key.encode(), 1)
        # The body of a batch is a JSON list, so the idempotency key goes into the query string.
        return {**self.query, "id": self.idempotency_key}, self.body


MOVABLE = (Safety.READ, Safety.IDENTIFIED_WRITE)
"""The kinds of call that fail over when their node stops responding. Other calls keep waiting for the response."""

PROBE = Call("POST", Safety.READ, query={"search": ""}, body=b"[]")


@dataclass(slots=True)
class Answer:
    status: int
    headers: Mapping[str, str]
    body: object
    """The raw body bytes, or the already parsed JSON if the response was part of a pipeline response."""
    head_at: float
    """The Unix time at which the response headers arrived, by the local clock."""

    def json(self) -> Any:
        return json.loads(self.body.decode()) if isinstance(self.body, bytes) else self.body
