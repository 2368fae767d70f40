"""Executes API calls: chooses the endpoint, signs the request, classifies failures, and retries when that is safe.

A *call* is one logical request, and an *attempt* is one try at sending it. A *probe* is an empty read that tests
whether an endpoint responds.
"""

# Without this import, each call would evaluate the annotations of its inner functions.
from __future__ import annotations

import enum
import errno
import hashlib
import io
import json
import logging
import math
import os
import random
import ssl
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from email.utils import parsedate_to_datetime
from functools import lru_cache, partial
from typing import Any, TypeVar
from urllib.parse import urlsplit

from . import _arguments as arguments
from . import _limits as limits
from ._credentials import CredentialSource, Provider
from ._effects import Admit, CallQueue, Pause, Progress, Share, Steps, Watchdog, bounded
from ._errors import (
    Denied,
    FailedCondition,
    InvalidRequest,
    K2VError,
    OutcomeUnknown,
    PreconditionFailed,
    SlowDown,
    Unavailable,
)
from ._http import EVENTS, Connection, Pool, TlsExpected
from ._signals import reraise_if_from_handler
from ._signing import Credentials, Signer, canonical_query, percent_encode
from ._uploads import Upload, UploadQueue

T = TypeVar("T")

TOKEN = "x-garage-causality-token"
REQUEST_ID = "x-amz-request-id"
OCTETS = "application/octet-stream"
FOREIGN = "InvalidResponse"
"""The error code for a response that did not come from a Troupe node, but from a proxy or a captive portal."""

ENDED_CREDENTIALS = ("ExpiredToken", "RevokedToken")

PARSE_ERRORS = (ValueError, LookupError, TypeError, AttributeError, RecursionError)
"""The exceptions that the response parsers raise for a malformed response."""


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


class WrongClock(Denied):
    """A node rejected a signature because of clock skew. `server_time` is the node's time in Unix seconds."""

    def __init__(self, message: str, server_time: float = 0) -> None:
        super().__init__(message, code="RequestTimeTooSkewed", status=403)
        self.server_time = server_time


class WrongRegion(InvalidRequest):
    """A node rejected a signature because it names the wrong region. `region` is the region that the node expects."""

    region = ""


class Endpoint:
    """A node's address, its connection pool, and the time of its last response."""

    def __init__(self, text: str, tls: ssl.SSLContext | None) -> None:
        try:
            url = urlsplit(arguments.check("an endpoint", text, str).strip())
            name, port = (url.hostname or "").encode("idna").decode(), url.port
        except ValueError:
            # Drop the cause, whose message may contain a secret.
            raise InvalidRequest("an endpoint is not a URL such as http://localhost:3904") from None
        default_port = {"http": 80, "https": 443}.get(url.scheme)
        if not default_port or not name or "@" in url.netloc or url.path not in ("", "/") or url.query or url.fragment:
            raise InvalidRequest("an endpoint must look like http://localhost:3904, without a path or a user")
        self.host = (f"[{name}]" if ":" in name else name) + ("" if port in (None, default_port) else f":{port}")
        self.origin = f"{url.scheme}://{self.host}"
        tls = (tls or ssl.create_default_context()) if url.scheme == "https" else None
        self.pool = Pool(name, default_port if port is None else port, tls)
        self.answered_at = float("-inf")
        self.probe_failure = ""
        """The error message of the last failed probe (health check) of this endpoint."""
        self.pipelines_from = float("-inf")
        """The monotonic time before which calls to this endpoint are not pipelined, because it rejected a pipeline."""


@dataclass(slots=True)
class SharedAttempt(Share):
    """The effect that asks the driver to send one attempt of `call` to `endpoint`, pipelined with concurrent calls."""

    caller: Caller
    """The `Caller` that makes the call. It can differ from the operation's, since dead letters may go to another
    bucket.
    """
    endpoint: Endpoint
    call: Call
    silence_max: float


class Throttle:
    """Backs off after 429 (`SlowDown`) responses, but never beyond the monotonic time `until`."""

    def __init__(self, until: float) -> None:
        self.until = until
        self._refusals = 0

    def wait_out(self, error: K2VError) -> Steps[bool]:
        """If `error` is a `SlowDown`, waits for its `retry_after` plus random jitter, and returns true.

        Returns false immediately for any other error, or if `retry_after` would end after `self.until`.
        """
        if not isinstance(error, SlowDown) or (spare := self.until - time.monotonic() - error.retry_after) < 0:
            return False
        self._refusals += 1
        spread = backoff(self._refusals, limits.THROTTLE_SPREAD_BASE, min(spare, limits.BACKOFF_MAX))
        yield Pause(error.retry_after + spread.seconds)
        return True


class Reporter:
    """Reports the errors that a queue or a lock handles without raising: to `callback`, or else as a logged warning."""

    def __init__(self, callback: Callable[[K2VError], object] | None) -> None:
        self.report = callback or partial(logging.getLogger("troupe_k2v").warning, "continuing after error: %s")
        arguments.function("on_interruption", self.report)

    def outlast(self, until: float, in_doubt: InDoubt, attempt: Callable[[], Steps[T]]) -> Steps[T]:
        """Runs `attempt`, and retries it with backoff after `Unavailable` or `OutcomeUnknown`, reporting each such
        error.

        Raises the error instead if the backoff would last until the monotonic time `until` or longer.
        """

        def overdue(why: str) -> K2VError:
            message = "no node served the call within its wait"
            if in_doubt.idempotency_key:
                return OutcomeUnknown(f"{message} (the following error describes only one attempt): {why}")
            return Unavailable(f"{message}: {why}")

        failures = 0
        while True:
            try:
                return (yield from bounded(attempt(), until + limits.WAIT_GRACE, overdue, grace=limits.WAIT_GRACE))
            except (Unavailable, OutcomeUnknown) as error:
                failures += 1
                pause = backoff(failures, limits.BACKOFF_BASE, limits.BACKOFF_MAX)
                pause.seconds += getattr(error, "retry_after", 0)
                if time.monotonic() + pause.seconds >= until:
                    raise
                self.report(error)
            yield pause


class QueueProgress:
    """Tracks when any call of a bucket last made progress.

    The time that a call spends queued before that moment does not count against its deadline.
    """

    def __init__(self) -> None:
        self._served_at = -math.inf
        self._uploads_until = -math.inf

    def record_service(self) -> None:
        """Records that a node has sent all or part of a call's result. 5xx responses and probe responses do
        not count.
        """
        self._served_at = time.monotonic()

    def record_upload(self, call_began_at: float, seconds: float) -> None:
        """Records the start of an upload, which is assumed to make progress for `seconds`.

        The actual progress is unknown, because network buffers hide it from the client.
        """
        # Do not count from now. Otherwise each upload to an unresponsive cluster would extend the next upload's
        # deadline.
        self._uploads_until = max(self._uploads_until, max(call_began_at, self._served_at) + seconds)

    def latest(self) -> float:
        return max(self._served_at, min(self._uploads_until, time.monotonic()))


class Attempts:
    """The retry state of one call. Decides whether to retry after a failure, and which error to raise otherwise."""

    def __init__(self, call: Call, timeout: float, deadline: float) -> None:
        self.failures = 0
        self.was_received = call.idempotency_key is not None
        """Whether an attempt of the write may have reached a node. From then on, the idempotency key must
        not change.
        """
        self.unknown: OutcomeUnknown | None = None
        """The error of the last attempt that may have been applied."""
        self._call = call
        self._has_id = call.safety is Safety.IDENTIFIED_WRITE
        self._timeout = timeout
        self._share = deadline / limits.ATTEMPTS_PER_DEADLINE
        self._waits = call.waits + call.upload_time
        self._began_at = time.monotonic()
        self._ends_at = self._began_at + deadline + self._waits
        if self._has_id:
            self._ends_at = min(self._ends_at, self._began_at + limits.DEADLINE_MAX)
        elif call.waits:
            # A poll or a watch is silent by design, so it has no deadline. Its timeout and the attempt limit bound it.
            self._ends_at = math.inf
        self._reserved = max(0, self._ends_at - self._began_at - deadline) if call.is_upload else 0
        """The seconds of the deadline reserved for sending an upload's body, so that waiting for credentials cannot use
        them.
        """
        self.ready_at = self._began_at
        """The monotonic time at which the call began or, for an upload, last finished waiting for credentials."""
        self.has_started = False
        """Whether `start` has been called."""
        self._last: K2VError | None = None
        self._last_response: K2VError | None = None
        """The error of the most recent response with which a node reported an outage."""
        self._in_doubt_before = call.in_doubt.idempotency_key if call.in_doubt else None
        # Leave enough time for one last attempt, because a write that is cut short has an unknown outcome.
        self.throttle = Throttle(time.monotonic() + deadline - self._share)

    def admit(
        self, queue: CallQueue | Upload | None, progress: QueueProgress, since: float | None = None
    ) -> Steps[None]:
        """Waits for a concurrency slot in `queue`. Raises `Unavailable` if the deadline passes first.

        Queueing time during which other calls made progress is added to the deadline. The queueing time counts from the
        monotonic time `since`, or from now if `since` is `None`.
        """
        queued_at = time.monotonic() if since is None else since

        def excused() -> float:
            return max(0, progress.latest() - queued_at)

        def time_left() -> float:
            return max(0, self._ends_at + excused() - time.monotonic())

        if isinstance(queue, Upload):
            # Release any slot that the operation still holds from an earlier call, such as the read of an `update`.
            yield Admit(None, time_left)
            has_given_up = not (yield from queue.enter(time_left))
        else:
            has_given_up = yield Admit(queue, time_left)
        if has_given_up:
            raise Unavailable(
                "the call was still queued behind other calls, which were waiting for a node or for credentials"
            )

        seconds = excused()
        self._ends_at += seconds
        self.throttle.until += seconds

    def start(self, progress: QueueProgress) -> None:
        """Records that an attempt has its concurrency slot and credentials, and frees the time reserved for
        the upload.
        """
        self.has_started = True
        self._reserved = 0
        if self._call.upload_time:
            progress.record_upload(self.ready_at, self._call.upload_time)

    def timeout(self) -> float:
        """Returns the timeout of the next attempt: the number of seconds that the node may stay silent."""
        allowed = min(self._share + self._waits, self.remaining()) if self._has_id else self.remaining()
        return min(self._timeout + self._waits, max(limits.ATTEMPT_TIMEOUT_MIN, allowed))

    def pause(self) -> Pause:
        longest = min(limits.BACKOFF_MAX, self.remaining())
        return replace(backoff(self.failures, limits.BACKOFF_BASE, longest), cause=self._last)

    def cancel_if_refused(self, error: K2VError) -> None:
        """Restores the call's `in_doubt` marker after a failed attempt, unless some attempt may have been applied."""
        may_be_applied = self.unknown or isinstance(error, OutcomeUnknown)
        if self._call.in_doubt and not may_be_applied:
            self._call.in_doubt.idempotency_key = self._in_doubt_before

    def raise_if_final(self, error: K2VError, knows_cluster: bool) -> None:
        """Records a failed attempt. Returns if the call should be retried, and otherwise raises the call's
        final error.
        """
        self.failures += 1
        if is_transient(error) and error.status and error.code != FOREIGN:
            self._last_response = error
        self._last = reported = self._prefer_response(error)
        if isinstance(error, OutcomeUnknown):
            self.unknown = error
            self._call.is_bound_to_key = self._has_id
        was_turned_away = error.code == FOREIGN and (error.status or 0) < 500
        self.was_received |= bool(self.unknown or (error.status and not was_turned_away))
        if is_transient(error) and self._call.is_retried and self._may_retry(knows_cluster):
            return
        # A later rejection does not undo an earlier attempt that may have been applied, unless the rejection is that
        # attempt's own stored result.
        if self.unknown and self.unknown is not error and not (self._has_id and _is_recorded(error)):
            raise self.unknown from error
        raise reported

    def _prefer_response(self, error: K2VError) -> K2VError:
        """Returns a node's earlier response if the attempt that failed with `error` got no response and had no effect.

        Otherwise returns `error` itself. If two of three nodes are down, only the third node's 503 explains why the
        call fails, whichever attempt happens to be the last.
        """
        is_unanswered = isinstance(error, Unavailable) and not error.code and not error.request_id
        return self._last_response if is_unanswered and self._last_response else error

    def _may_retry(self, knows_cluster: bool) -> bool:
        if not self.remaining():
            return False
        has_attempts = self.failures < limits.ATTEMPTS_MAX
        if self._has_id:
            return self.was_received or knows_cluster or has_attempts
        return has_attempts and not (self.unknown and self._call.safety is Safety.SINGLE_WRITE)

    def cutoff(self) -> float:
        """Returns the monotonic time by which a step must end: the deadline, but at least `ATTEMPT_TIMEOUT_MIN` from
        now.
        """
        return max(self._ends_at, time.monotonic() + limits.ATTEMPT_TIMEOUT_MIN)

    def remaining(self) -> float:
        """Seconds until the deadline of the call."""
        return max(0, self._ends_at - self._reserved - time.monotonic())


class Caller:
    """Sends the calls of one bucket to the nearest endpoint, and fails over if that endpoint fails or stops responding.

    Threads share a `Caller` without a lock, because a race can only make a call try an endpoint one extra time.
    """

    def __init__(
        self,
        bucket: str,
        endpoints: Sequence[str],
        credentials: Credentials | Provider,
        region: str,
        timeout: float,
        deadline: arguments.Duration,
        tls: ssl.SSLContext | None,
        traceparent: Callable[[], str | None] | None,
        pipelining: bool,
    ) -> None:
        self._pipelining = arguments.check("pipelining", pipelining, bool)
        if traceparent is not None:
            arguments.function("traceparent", traceparent)
        self._traceparent = traceparent
        if tls is not None:
            arguments.check("tls", tls, ssl.SSLContext)
        self.bucket = arguments.key("the bucket's name", bucket)
        if "://" in bucket:
            raise InvalidRequest("the bucket's name is a URL: open that with `from_url`")
        self._endpoints = [Endpoint(text, tls) for text in arguments.elements("endpoints", endpoints)]
        if not self._endpoints:
            raise InvalidRequest("a bucket needs at least one endpoint")
        self._current = self._endpoints[0]
        self._surveyed_at = math.inf
        self._survey_backoff = limits.SILENCE_MAX
        self._region = arguments.key("region", region)
        self._timeout = arguments.seconds("timeout", timeout)
        self.credentials = CredentialSource(credentials, self._timeout)
        self._deadline = arguments.seconds("deadline", deadline)
        if self._deadline > limits.DEADLINE_MAX:
            raise InvalidRequest("deadline must be at most ten minutes: idempotency keys expire after that")
        # Once any node has responded, a refused connection indicates an outage rather than a wrong address.
        self._knows_cluster = False
        self._progress = QueueProgress()
        self._uploads = UploadQueue()
        self._clock_offset = 0.0
        # Separate from `_clock_offset`, so that the `Date` header of a proxy with a wrong clock cannot break
        # signatures.
        self._date_offset = 0.0
        self._last_signer: Signer | None = None

    def now(self) -> int:
        """Returns the Unix time in seconds for signatures: the local clock, corrected if a node has reported clock
        skew.
        """
        return int(time.time() + self._clock_offset)

    def now_ms(self) -> int:
        return int((time.time() + self._clock_offset) * 1000)

    def node_time(self) -> float:
        """Returns the estimated cluster time in Unix seconds, for idempotency keys and expiries.

        This is the local clock, corrected by the last `Date` response header if that differed by more than
        `CLOCK_ERROR_MAX`.
        """
        return time.time() + self._date_offset

    def answered_at(self) -> float:
        """Returns the monotonic time at which any endpoint last responded, or minus infinity."""
        return max(endpoint.answered_at for endpoint in self._endpoints)

    def call(self, call: Call, parse: Callable[[Answer], T]) -> Steps[T]:
        """Sends `call` with retries and failover, and returns the result of `parse` for the successful response."""

        def attempt(endpoint: Endpoint, attempts: Attempts) -> Steps[T]:
            # Retries are not pipelined, so that the call succeeds even if only pipeline requests fail.
            may_share = call.may_share and self._pipelining and not attempts.failures
            if may_share and time.monotonic() >= endpoint.pipelines_from:
                if answer := (yield from _share(SharedAttempt(self, endpoint, call, attempts.timeout()))):
                    return self._accept(call, answer, parse)

            # An upload on a slow link can look like a frozen node, so a retry gets the full upload time before it fails
            # over.
            stays = call.upload_time if attempts.failures else 0
            with (yield from self._send(endpoint, call, attempts.timeout(), stays, attempts.cutoff())) as connection:
                answer = yield from read_answer(call, connection, self._progress)
                return self._accept(call, answer, parse)

        return self._upload(call, attempt) if call.is_upload else self._repeat(call, attempt)

    def open_stream(self, call: Call) -> Steps[tuple[Endpoint, Connection]]:
        """Opens an event stream with `call`. Returns the endpoint and the connection, with the response body unread."""

        def attempt(endpoint: Endpoint, _: Attempts) -> Steps[tuple[Endpoint, Connection]]:
            connection = yield from self._send(endpoint, call, call.waits)
            response = connection.response
            if response.status < 300 and response.headers.get("content-type", "").startswith(EVENTS):
                self._record_node(response.headers, response.head_at)
                return endpoint, connection
            with connection:
                if response.status < 300:
                    raise Unavailable(f"{endpoint.origin} does not serve event streams", code=FOREIGN)
                raise self._refusal(call, (yield from read_answer(call, connection)))

        return self._repeat(call, attempt)

    def close(self) -> None:
        for endpoint in self._endpoints:
            endpoint.pool.close()

    def close_idle_connections(self) -> None:
        for endpoint in self._endpoints:
            endpoint.pool.close_idle()

    def avoid(self, endpoint: Endpoint) -> None:
        """Marks `endpoint` as failed and switches to the next endpoint, unless another call has already switched."""
        endpoint.answered_at = float("-inf")
        self._survey_backoff = limits.SILENCE_MAX
        if self._current is endpoint:
            self._current = self._endpoints[(self._endpoints.index(endpoint) + 1) % len(self._endpoints)]

    def presign(self, method: str, partition_key: str, sort_key: str, seconds: int) -> str:
        endpoint, path = self._current, self._path(partition_key)
        query = self._signer(self.credentials.get_now()).query(
            method, path, [("sort_key", sort_key)], {"host": endpoint.host}, "UNSIGNED-PAYLOAD", seconds
        )
        return f"{endpoint.origin}{path}?{query}"

    def sign(self, endpoint: Endpoint, call: Call, credentials: Credentials) -> tuple[str, dict[str, str], bytes]:
        """Signs `call` for `endpoint`, and returns the HTTP request target, headers and body."""
        query, body = call.with_id()
        body_hash = hashlib.sha256(body).hexdigest()
        headers = {**call.headers, "host": endpoint.host, "x-amz-content-sha256": body_hash}
        values = "".join([*headers.values(), self._region, credentials.access_key_id, credentials.session_token or ""])
        if not (values.isascii() and values.isprintable()):
            raise InvalidRequest("tokens, the region and the access key id must be printable ASCII")

        path = self._path(call.partition_key)
        query_string = canonical_query(query.items())
        headers = self._signer(credentials).headers(call.method, path, query_string, headers, body_hash)
        return f"{path}?{query_string}" if query else path, headers, body

    def watchdog(self, endpoint: Endpoint, call: Call, stays: float = 0) -> Watchdog | None:
        """Returns a check that tells whether `call` should fail over because `endpoint` has stopped responding.

        The check is always false for the first `stays` seconds. Returns `None` if the call cannot fail over.
        """
        may_move = len(self._endpoints) > 1 and call.safety in MOVABLE and call is not PROBE
        return partial(self._is_frozen, endpoint, call, time.monotonic() + stays) if may_move else None

    def _upload(self, call: Call, attempt: Callable[[Endpoint, Attempts], Steps[T]]) -> Steps[T]:
        """Runs a call with a large body, with retries. Each attempt first waits for its turn in the `UploadQueue`."""
        if self._uploads.is_inherited:
            self._uploads = UploadQueue()
        upload = Upload(self._uploads, len(call.body))
        try:
            result = yield from self._repeat(call, attempt, upload)
            upload.leave(is_delivered=True)
            return result
        finally:
            upload.leave()

    def _repeat(
        self, call: Call, attempt: Callable[[Endpoint, Attempts], Steps[T]], upload: Upload | None = None
    ) -> Steps[T]:
        """Runs the retry loop of a call. Invokes `attempt`, which sends one request, until it succeeds or an error is
        final.
        """
        # A call that waits for a change takes no slot, and releases the slot of an earlier call, such as a failed
        # attempt to acquire a lock.
        line = upload or (None if call.waits else call.line)
        attempts = Attempts(call, self._timeout, call.deadline or self._deadline)
        # Queue before choosing the endpoint, so that the call avoids an endpoint that fails while the call is queued.
        yield from attempts.admit(line, self._progress)
        # Each backoff releases the call's concurrency slot, so the call must queue again afterwards.
        may_have_paused = False
        if self._is_survey_due():
            with suppress(Unavailable):
                yield from bounded(self._survey(), attempts.cutoff(), Unavailable)

        self._identify(call, attempts)
        if call.upload_time:
            yield Progress(call.upload_time)
        while True:
            endpoint = self._current
            try:
                credentials = self.credentials.held
                if upload:
                    credentials = yield from self._admit_upload(call, upload, attempts)
                elif may_have_paused or not credentials:
                    credentials = yield from self.credentials.get(min(self._timeout, attempts.timeout()))
                    yield from attempts.admit(line, self._progress)
                attempts.start(self._progress)
                if len(self._endpoints) > 1:
                    endpoint = yield from self._endpoint_for(call, attempts)

                # A call may need several corrections, for example after the nodes' clocks were changed. Each kind is
                # tried once.
                corrected: set[type[K2VError]] = set()
                while True:
                    call.traceparent = self._trace_context()
                    sent_at = time.monotonic()
                    if upload and len(self._endpoints) > 1:
                        upload.is_frozen = partial(self._is_frozen, endpoint, call, sent_at + limits.SILENCE_MAX)
                    try:
                        return (yield from attempt(endpoint, attempts))
                    except (Denied, InvalidRequest) as refusal:
                        attempts.cancel_if_refused(refusal)
                        has_waited = call.waits and time.monotonic() - sent_at >= limits.WAITED_MIN
                        if has_waited and call.cut_short and self._renews(refusal, credentials):
                            if not attempts.unknown:
                                result: T = call.cut_short()
                                return result
                            # Only a retry reveals what an earlier attempt has taken. The retry may outlast its
                            # credentials too.
                            if attempts.remaining():
                                break
                            raise
                        if type(refusal) in corrected or not self._correct(refusal, credentials, attempts):
                            raise
                        corrected.add(type(refusal))
                        if upload and type(refusal) is Denied:
                            upload.leave()
                            upload.goes_first = True
                            yield from self.credentials.get(attempts.timeout(), was_refused=True)
                            credentials = yield from self._admit_upload(call, upload, attempts)
                            attempts.start(self._progress)
                            if len(self._endpoints) > 1:
                                endpoint = yield from self._endpoint_for(call, attempts)
                        elif refusal.code == "AccessDenied":
                            credentials = yield from self.credentials.get(attempts.timeout(), was_refused=True)
                    self._identify(call, attempts)
            except K2VError as error:
                attempts.cancel_if_refused(error)
                if upload:
                    upload.leave(is_delivered=isinstance(error, PreconditionFailed))
                may_have_paused = True
                if (yield from attempts.throttle.wait_out(error)):
                    continue
                if is_transient(error):
                    self.avoid(endpoint)
                attempts.raise_if_final(error, self._knows_cluster)
            if attempts.failures % len(self._endpoints) == 0:
                yield attempts.pause()

    def _admit_upload(self, call: Call, upload: Upload, attempts: Attempts) -> Steps[Credentials]:
        """Waits until an upload has both credentials and a slot in the upload queue, and returns the credentials.

        The upload releases its slot while it waits for the credentials function. Otherwise the queued uploads would
        wait for the function one after another, or time out with an error that does not mention the function.
        """
        while True:
            # Waiting for credentials counts as queueing time. Otherwise many renewals would use up the deadline.
            since = time.monotonic()
            if not self.credentials.held:
                upload.leave()
                yield from self.credentials.get(min(self._timeout, attempts.timeout()))
                attempts.ready_at = time.monotonic()
            yield from attempts.admit(upload, self._progress, since)
            if credentials := self.credentials.held:
                break

        if not attempts.has_started:
            # Generate a new idempotency key, because a key that aged in the queue may expire before the call's
            # deadline.
            self._identify(call, attempts)
            yield Progress(call.upload_time)
        return credentials

    def _correct(self, refusal: K2VError, credentials: Credentials, attempts: Attempts) -> bool:
        """Tries to fix the cause of a rejection, such as a wrong clock offset, region or expired credentials.

        Returns whether a retry of the call may now be accepted.
        """
        if isinstance(refusal, WrongClock):
            self._clock_offset = self._date_offset = refusal.server_time - time.time()
            return True
        if isinstance(refusal, WrongRegion):
            self._region = refusal.region
            self._last_signer = None
            return True
        if isinstance(refusal, Denied):
            return self._renews(refusal, credentials)
        return not attempts.was_received and refusal.code in ("IdempotencyKeyTooNew", "IdempotencyKeyExpired")

    def _renews(self, refusal: K2VError, credentials: Credentials) -> bool:
        """Marks `credentials` for renewal if `refusal` shows that they may be invalid. Returns whether to retry the
        call.

        Returns false if the bucket has fixed credentials instead of a credentials function.
        """
        # A node does not reveal whether the access key was deleted or only lacks a permission.
        if refusal.code == "AccessDenied":
            return self.credentials.renew_denied(credentials)
        return refusal.code in ENDED_CREDENTIALS and self.credentials.renew(credentials)

    def _identify(self, call: Call, attempts: Attempts) -> None:
        if call.safety is Safety.IDENTIFIED_WRITE and not attempts.was_received:
            # Avoid `random`, because an application may seed it identically in all its processes.
            call.idempotency_key = f"{int(self.node_time() * 1000)}-{os.urandom(16).hex()}"

    def _endpoint_for(self, call: Call, attempts: Attempts) -> Steps[Endpoint]:
        """Returns the endpoint for the next attempt, after probing to find one that responds if necessary.

        Probes if the current endpoint is untried or has just failed. Also probes if the endpoint has not responded
        recently and the call could not fail over once started, because it is a plain write or has a large body.
        """
        endpoint, is_movable = self._current, call.safety in MOVABLE
        silence = time.monotonic() - endpoint.answered_at
        can_leave = is_movable and len(call.body) <= limits.CHUNK_BYTES and silence < math.inf
        if silence <= limits.SILENCE_MAX or can_leave:
            return endpoint
        timeout = min(limits.SILENCE_MAX * (attempts.failures + 1), limits.CONNECT_TIMEOUT, attempts.timeout())
        answering = None
        with suppress(Unavailable):
            answering = yield from bounded(self._find_answering(endpoint, timeout), attempts.cutoff(), Unavailable)
        if not answering and not (is_movable and attempts.remaining()):
            raise Unavailable(f"neither {endpoint.origin} nor another endpoint answers: {endpoint.probe_failure}")
        return answering or endpoint

    def _is_frozen(self, endpoint: Endpoint, call: Call, not_before: float) -> Steps[bool]:
        """Returns whether `endpoint` is frozen: it is silent, and misses a probe that another endpoint responds to.

        A busy cluster or a slow link delays all endpoints, and so does not count. Always false before the monotonic
        time `not_before`.
        """
        if time.monotonic() < not_before:
            return False
        if time.monotonic() - endpoint.answered_at < min(call.waits + limits.SILENCE_MAX, limits.POLL_SILENCE_MAX):
            return False
        return (yield from self._find_answering(endpoint, limits.SILENCE_MAX / 2)) not in (endpoint, None)

    def _find_answering(self, first: Endpoint, timeout: float) -> Steps[Endpoint | None]:
        for endpoint in dict.fromkeys([first, self._current, *self._endpoints]):
            if (yield from self._answers(endpoint, timeout)):
                if endpoint is not first:
                    self.avoid(first)
                    self._current = endpoint
                return endpoint
        return None

    def _is_survey_due(self) -> bool:
        if len(self._endpoints) == 1:
            return False
        now = time.monotonic()
        self._surveyed_at = min(self._surveyed_at, now)
        return now >= self._surveyed_at + self._survey_backoff

    def _survey(self) -> Steps[None]:
        """Probes the endpoints, and switches to one that responds faster, or equally fast and is earlier in
        the list.
        """
        current, now = self._current, time.monotonic()
        self._surveyed_at = now
        self._survey_backoff = min(self._survey_backoff * 2, limits.SURVEY_BACKOFF_MAX)
        if (yield from self._find_answering(current, limits.SILENCE_MAX / 2)) is not current:
            return
        round_trip = time.monotonic() - now
        for index, endpoint in enumerate(self._endpoints):
            timeout = round_trip + limits.NEARER_BY * (1 if index < self._endpoints.index(current) else -1)
            if endpoint is not current and timeout > 0 and (yield from self._answers(endpoint, timeout)):
                self._current = endpoint
                return

    def _answers(self, endpoint: Endpoint, timeout: float) -> Steps[bool]:
        try:
            with (yield from self._send(endpoint, PROBE, min(self._timeout, timeout))) as connection:
                self._accept(PROBE, (yield from read_answer(PROBE, connection)), lambda answer: [*answer.json()])
                return True
        except K2VError as error:
            endpoint.probe_failure = str(error)
            if is_transient(error) and (error.status or error.code == FOREIGN):
                # A response arrived, but it was a failure. A plain write must not treat it as a sign that the endpoint
                # is healthy.
                endpoint.answered_at = float("-inf")
            return not is_transient(error)

    def _accept(self, call: Call, answer: Answer, parse: Callable[[Answer], T]) -> T:
        is_missing_item = call.safety is Safety.READ and answer.status == 404 and TOKEN in answer.headers
        is_unchanged = call.waits and answer.status == 304
        if not (answer.status < 300 or is_missing_item or is_unchanged):
            raise self._refusal(call, answer)
        try:
            result = parse(answer)
        except PARSE_ERRORS as error:
            raise garbled(call, answer.headers, error) from error
        self._record_node(answer.headers, answer.head_at)
        if call is not PROBE:
            self._progress.record_service()
        return result

    def _refusal(self, call: Call, answer: Answer) -> K2VError:
        error = _classify(call, answer)
        if error.code != FOREIGN:
            self._record_node(answer.headers, answer.head_at)
            if call is not PROBE and not is_transient(error):
                self._progress.record_service()
        return in_answer(answer.headers, error)

    def _send(
        self, endpoint: Endpoint, call: Call, timeout: float, stays: float = 0, cutoff: float = math.inf
    ) -> Steps[Connection]:
        """Signs and sends one request, and returns the connection once the response headers have arrived.

        The node may stay silent for `timeout` seconds. The call does not fail over during the first `stays` seconds.
        DNS lookup and connecting must finish by the monotonic time `cutoff`, and the time that they take can shorten
        `timeout`.
        """
        credentials = self.credentials.held or (yield from self.credentials.get(min(self._timeout, timeout)))
        if call.is_bound_to_key and credentials.access_key_id != call.access_key_id:
            raise Denied("the write cannot be retried, because its access key was replaced", code="KeyReplaced")
        call.access_key_id = credentials.access_key_id

        target, headers, body = self.sign(endpoint, call, credentials)
        # This header is not signed, because proxies that take part in a trace rewrite it.
        if call.traceparent:
            headers["traceparent"] = call.traceparent

        connecting = endpoint.pool.acquire(min(self._timeout, timeout, limits.CONNECT_TIMEOUT))
        try:
            connection = yield from bounded(connecting, cutoff, TimeoutError)
        except OSError as error:
            raise _broken(endpoint, call, error, was_sent=False) from error

        timeout = min(timeout, max(cutoff - time.monotonic(), limits.ATTEMPT_TIMEOUT_MIN))
        connection.is_frozen = self.watchdog(endpoint, call, stays)
        if call.in_doubt:
            call.in_doubt.idempotency_key = call.idempotency_key
        try:
            yield from connection.request(call.method, target, headers, body, timeout)
        except BaseException as error:
            endpoint.pool.release(connection)
            if isinstance(error, OSError):
                raise _broken(endpoint, call, error, was_sent=True) from error
            raise
        endpoint.answered_at = time.monotonic()
        return connection

    def _trace_context(self) -> str | None:
        parent = self._traceparent() if self._traceparent else None
        is_valid = isinstance(parent, str) and parent.isascii() and parent.isprintable()
        return arguments.check("traceparent", parent, str) if is_valid else None

    def _record_node(self, headers: Mapping[str, str], head_at: float) -> None:
        """Records that a Troupe node has responded, and updates the clock offset from the response's `Date` header.

        `Date` is compared with `head_at`, the arrival time of the headers, because the body may have taken minutes.
        """
        self._knows_cluster = True
        if date := headers.get("date"):
            try:
                offset = _parse_date(date) - head_at
            except (ValueError, OverflowError) as error:
                reraise_if_from_handler(error)
            else:
                self._date_offset = offset if abs(offset) > limits.CLOCK_ERROR_MAX else 0.0

    def _signer(self, credentials: Credentials) -> Signer:
        signer, now = self._last_signer, self.now()
        if not signer or signer.unix_seconds != now or signer.credentials is not credentials:
            signer = self._last_signer = Signer(credentials, self._region, now)
        return signer

    def _path(self, partition_key: str | None) -> str:
        if partition_key is None:
            return _segment(self.bucket)
        return _segment(self.bucket) + _segment(arguments.key("the partition key", partition_key))


def backoff(failures: int, base: float, longest: float) -> Pause:
    """Returns an exponential backoff delay with full jitter, so that clients that failed together do not retry
    together.

    The upper bound is `base` after the first failure, and doubles with each further failure up to `longest`.
    """
    return Pause(random.random() * min(longest, base * 2 ** min(failures - 1, 20)))


def is_transient(error: K2VError) -> bool:
    """Returns whether `error` indicates an outage, so that a retry on another node may succeed.

    Rate limiting (429), full storage (507) and `ResponseTooLarge` are not outages.
    """
    is_failure = isinstance(error, Unavailable | OutcomeUnknown)
    return is_failure and error.status not in (429, 507) and error.code != "ResponseTooLarge"


def is_correctable(call: Call, refusal: Answer) -> bool:
    """Returns whether signing `call` with a different date, region or credentials may fix the error
    response `refusal`.
    """
    error = _classify(call, refusal)
    return isinstance(error, WrongClock | WrongRegion) or error.code in ENDED_CREDENTIALS


def in_answer(headers: Mapping[str, str], error: K2VError) -> K2VError:
    """Sets `error.request_id` from the headers of the response that caused the error, and returns `error`."""
    error.request_id = headers.get(REQUEST_ID)
    return error


def garbled(call: Call, headers: Mapping[str, str], error: Exception) -> K2VError:
    """Converts a response parsing error to `Unavailable` for a read, or to `OutcomeUnknown` for a write."""
    reraise_if_from_handler(error)
    return in_answer(headers, _lost(call, f"the response is not a valid Troupe response: {error!r}", FOREIGN))


def read_answer(call: Call, connection: Connection, progress: QueueProgress | None = None) -> Steps[Answer]:
    headers = connection.response.headers
    # Only a successful body of JSON or raw bytes counts as progress. Probes, rejections and captive portal pages may
    # keep arriving throughout an outage.
    is_data = headers.get("content-type", "").startswith(("application/json", OCTETS))
    is_outcome = connection.response.status == 200 and is_data
    body = io.BytesIO()
    try:
        while chunk := (yield from connection.read()):
            if is_outcome and not connection.response.is_complete:
                if progress:
                    progress.record_service()
                if call.safety is not Safety.READ:
                    yield Progress()
            body.write(chunk)
            if body.tell() > limits.RESPONSE_BYTES_MAX:
                message = f"the response exceeds {limits.RESPONSE_BYTES_MAX} bytes"
                raise in_answer(headers, _lost(call, message, "ResponseTooLarge"))
    except OSError as error:
        reraise_if_from_handler(error)
        # A TLS port rejects plaintext HTTP with a 400 before reading the whole request, which resets the connection.
        if connection.response.status != 400:
            raise in_answer(headers, _lost(call, f"the response was cut off: {error!r}")) from error
    return Answer(connection.response.status, headers, body.getvalue(), connection.response.head_at)


def _is_recorded(error: K2VError) -> bool:
    """Returns whether the cluster stores this rejection under the idempotency key, so that it applies to every attempt.

    `EntityTooLarge` is excluded. It may also come from a rate limit or from one node's size limit, which an earlier
    attempt may not have hit.
    """
    return error.code in ("PreconditionFailed", "QuotaExceeded", "TooManyConcurrentValues")


def _segment(text: str) -> str:
    # Proxies remove the segments `.` and `..` unless they are encoded.
    return "/" + ("%2E" * len(text) if text in (".", "..") else percent_encode(text))


def _share(attempt: SharedAttempt) -> Steps[Answer | None]:
    try:
        outcome: Answer | OSError | None = yield attempt
    except OSError as error:
        outcome = error
    if isinstance(outcome, OSError):
        raise _broken(attempt.endpoint, attempt.call, outcome, attempt.was_sent) from outcome
    return outcome


def _broken(endpoint: Endpoint, call: Call, error: OSError, was_sent: bool) -> K2VError:
    """Returns the error to raise when a call's connection fails, depending on whether the request may have
    been read.
    """
    reraise_if_from_handler(error)
    if not was_sent or isinstance(error, TlsExpected):
        return _unsent(endpoint, error)
    return _lost(call, f"{endpoint.origin} did not answer: {error!r}")


def _unsent(endpoint: Endpoint, error: OSError) -> Unavailable:
    """Returns the `Unavailable` error for a request that no server has read, with advice on the likely cause."""
    if isinstance(error, TlsExpected):
        advice = (
            "the port seems to expect TLS: check that it is the K2V port (3904 by default), "
            "and if so, use https:// or k2vs://"
        )
    elif isinstance(error, ssl.SSLCertVerificationError):
        advice = "its certificate is not trusted. Check the host name, or pass your own CA in `tls`"
    elif getattr(error, "reason", None) in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        advice = "the port does not speak TLS, so use http:// or k2v://"
    elif error.errno == errno.EMFILE:
        advice = "this process has too many open files: raise `ulimit -n`, or make fewer calls at once"
    else:
        advice = "check the host and the port, and that the node runs"
    return Unavailable(f"nothing was sent to {endpoint.origin}: {advice} ({error!r})")


def _lost(call: Call, message: str, code: str = "", status: int | None = None) -> K2VError:
    """Returns the error for a call that may have been executed: `Unavailable` for a read, `OutcomeUnknown`
    for a write.
    """
    if call.safety is Safety.READ:
        return Unavailable(message, code=code, status=status)
    return OutcomeUnknown(f"the write may or may not be stored: {message}", code=code, status=status)


def _classify(call: Call, answer: Answer) -> K2VError:
    status, failed = answer.status, []
    try:
        body = answer.json()
        code, message = str(body["code"]), f"{status} {body['code']}: {body['message']}"
        failed = [
            FailedCondition(f["pk"], f["sk"], f["ct"], f["etag"], f.get("reason", "condition"), f.get("expires"))
            for f in body.get("failed", ())
        ]
        if status == 403 and code == "RequestTimeTooSkewed" and 0 < body.get("serverTime", 0) < limits.SERVER_TIME_MAX:
            return WrongClock(message, body["serverTime"])
        if status == 400 and code == "AuthorizationHeaderMalformed" and body.get("region"):
            refusal = WrongRegion(message, code=code, status=status)
            refusal.region = str(body["region"])
            return refusal
    except (ValueError, LookupError, TypeError, RecursionError) as error:
        reraise_if_from_handler(error)
        code, message = FOREIGN, f"{status} not from a Troupe node: check any proxy, and the network's login page"
        if status == 400:
            message += ". If the port expects TLS, use https:// or k2vs://"
    if status == 429:
        asked = answer.headers.get("retry-after", "")
        seconds = min(max(float(asked) if asked.isdecimal() else 0, limits.RETRY_AFTER_MIN), limits.RETRY_AFTER_MAX)
        return SlowDown(f"over the rate limit: try again in {seconds:.0f} s ({message})", seconds)
    if status >= 500:
        is_unapplied = status in (507, 511) or answer.headers.get("x-troupe-applied") == "no"
        return Unavailable(message, code=code, status=status) if is_unapplied else _lost(call, message, code, status)
    # A proxy's rejection counts as an outage, unless the request is too large for the proxy: no retry can fix that.
    if status == 408 or (code == FOREIGN and status not in (413, 414, 431)):
        return Unavailable(message, code=code, status=status)
    if status == 412:
        return PreconditionFailed(message, failed)
    if status in (401, 403):
        return Denied(message, code=code, status=status)
    return InvalidRequest(message, code=code, status=status)


@lru_cache(maxsize=1)
def _parse_date(header: str) -> float:
    """Parses an HTTP `Date` header to Unix seconds. Cached, because parsing is slow and the header changes once per
    second.
    """
    return parsedate_to_datetime(header).timestamp()
