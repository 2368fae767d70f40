"""Sends one request to one endpoint, and checks its response. Never retries."""

import io
import math
import time
from collections.abc import Callable, Mapping
from typing import TypeVar

from .. import _limits as limits
from .._credentials import CredentialSource
from .._effects import Progress, Steps, Watchdog, bounded
from .._errors import (
    Denied,
    K2VError,
)
from .._http import Connection
from .._signals import reraise_if_from_handler
from .attempts import QueueProgress
from .call import OCTETS, PROBE, TOKEN, Answer, Call, Safety
from .clock import NodeClock
from .endpoint import Endpoint
from .failures import FOREIGN, PARSE_ERRORS, broken, classify, garbled, in_answer, is_transient, lost
from .signer import CallSigner

T = TypeVar("T")


class Exchange:
    """Makes the single attempts of one bucket's calls and probes, and records what the responses reveal."""

    def __init__(
        self,
        signer: CallSigner,
        credentials: CredentialSource,
        clock: NodeClock,
        progress: QueueProgress,
        timeout: float,
    ) -> None:
        self._signer = signer
        self._credentials = credentials
        self._clock = clock
        self._progress = progress
        self._timeout = timeout
        self.knows_cluster = False
        """Whether any node has responded. If so, a refused connection indicates an outage, not a wrong address."""

    def send(
        self,
        endpoint: Endpoint,
        call: Call,
        timeout: float,
        watchdog: Callable[[], Watchdog | None] | None = None,
        cutoff: float = math.inf,
    ) -> Steps[Connection]:
        """Signs and sends one request, and returns the connection once the response headers have arrived.

        The node may stay silent for `timeout` seconds. DNS lookup and connecting must finish by the monotonic time
        `cutoff`, and the time that they take can shorten `timeout`. Once connected, `watchdog` is called to get the
        check that makes the call fail over.
        """
        credentials = self._credentials.held or (yield from self._credentials.get(min(self._timeout, timeout)))
        if call.is_bound_to_key and credentials.access_key_id != call.access_key_id:
            raise Denied("the write cannot be retried, because its access key was replaced", code="KeyReplaced")
        call.access_key_id = credentials.access_key_id

        target, headers, body = self._signer.sign(endpoint, call, credentials)
        # This header is not signed, because proxies that take part in a trace rewrite it.
        if call.traceparent:
            headers["traceparent"] = call.traceparent

        connecting = endpoint.pool.acquire(min(self._timeout, timeout, limits.CONNECT_TIMEOUT))
        try:
            connection = yield from bounded(connecting, cutoff, TimeoutError)
        except OSError as error:
            raise broken(endpoint, call, error, was_sent=False) from error

        timeout = min(timeout, max(cutoff - time.monotonic(), limits.ATTEMPT_TIMEOUT_MIN))
        connection.is_frozen = watchdog() if watchdog else None
        if call.in_doubt:
            call.in_doubt.idempotency_key = call.idempotency_key
        try:
            yield from connection.request(call.method, target, headers, body, timeout)
        except BaseException as error:
            endpoint.pool.release(connection)
            if isinstance(error, OSError):
                raise broken(endpoint, call, error, was_sent=True) from error
            raise
        endpoint.answered_at = time.monotonic()
        return connection

    def accept(self, call: Call, answer: Answer, parse: Callable[[Answer], T]) -> T:
        is_missing_item = call.safety is Safety.READ and answer.status == 404 and TOKEN in answer.headers
        is_unchanged = call.waits and answer.status == 304
        if not (answer.status < 300 or is_missing_item or is_unchanged):
            raise self.refusal(call, answer)
        try:
            result = parse(answer)
        except PARSE_ERRORS as error:
            raise garbled(call, answer.headers, error) from error
        self.record_node(answer.headers, answer.head_at)
        if call is not PROBE:
            self._progress.record_service()
        return result

    def refusal(self, call: Call, answer: Answer) -> K2VError:
        error = classify(call, answer)
        if error.code != FOREIGN:
            self.record_node(answer.headers, answer.head_at)
            if call is not PROBE and not is_transient(error):
                self._progress.record_service()
        return in_answer(answer.headers, error)

    def record_node(self, headers: Mapping[str, str], head_at: float) -> None:
        """Records that a Troupe node has responded with `headers`, which arrived at the Unix time `head_at`."""
        self.knows_cluster = True
        if date := headers.get("date"):
            self._clock.record_date(date, head_at)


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
                raise in_answer(headers, lost(call, message, "ResponseTooLarge"))
    except OSError as error:
        reraise_if_from_handler(error)
        # A TLS port rejects plaintext HTTP with a 400 before reading the whole request, which resets the connection.
        if connection.response.status != 400:
            raise in_answer(headers, lost(call, f"the response was cut off: {error!r}")) from error
    return Answer(connection.response.status, headers, body.getvalue(), connection.response.head_at)
