"""Runs the retry loop of a call: queues it, gets credentials, and makes attempts until one has a final result."""

# Without this import, each call would evaluate the annotations of its inner functions.
from __future__ import annotations

import os
import ssl
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

from .. import _arguments as arguments
from .. import _limits as limits
from .._credentials import CredentialSource, Provider
from .._effects import Progress, Share, Steps, bounded
from .._errors import (
    Denied,
    InvalidRequest,
    K2VError,
    PreconditionFailed,
    Unavailable,
)
from .._http import EVENTS, Connection
from .._signing import Credentials
from .._uploads import Upload, UploadQueue
from .attempts import Attempts, QueueProgress
from .call import Answer, Call, Safety
from .clock import NodeClock
from .endpoint import Endpoint
from .exchange import Exchange, read_answer
from .failover import Failover
from .failures import (
    ENDED_CREDENTIALS,
    FOREIGN,
    WrongClock,
    WrongRegion,
    broken,
    is_transient,
)
from .signer import CallSigner

T = TypeVar("T")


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
        nodes = [Endpoint(text, tls) for text in arguments.elements("endpoints", endpoints)]
        if not nodes:
            raise InvalidRequest("a bucket needs at least one endpoint")
        region = arguments.key("region", region)
        self._timeout = arguments.seconds("timeout", timeout)
        self.credentials = CredentialSource(credentials, self._timeout)
        self._deadline = arguments.seconds("deadline", deadline)
        if self._deadline > limits.DEADLINE_MAX:
            raise InvalidRequest("deadline must be at most ten minutes: idempotency keys expire after that")

        self.clock = NodeClock()
        self.signer = CallSigner(self.bucket, region, self.credentials, self.clock)
        self._progress = QueueProgress()
        self._uploads = UploadQueue()
        self._exchange = Exchange(self.signer, self.credentials, self.clock, self._progress, self._timeout)
        self.failover = Failover(nodes, self._exchange, self._timeout)

    def call(self, call: Call, parse: Callable[[Answer], T]) -> Steps[T]:
        """Sends `call` with retries and failover, and returns the result of `parse` for the successful response."""

        def attempt(endpoint: Endpoint, attempts: Attempts) -> Steps[T]:
            # Retries are not pipelined, so that the call succeeds even if only pipeline requests fail.
            may_share = call.may_share and self._pipelining and not attempts.failures
            if may_share and time.monotonic() >= endpoint.pipelines_from:
                if answer := (yield from _share(SharedAttempt(self, endpoint, call, attempts.timeout()))):
                    return self._exchange.accept(call, answer, parse)

            # An upload on a slow link can look like a frozen node, so a retry gets the full upload time before it fails
            # over.
            stays = call.upload_time if attempts.failures else 0
            watchdog = partial(self.failover.watchdog, endpoint, call, stays)
            connection = yield from self._exchange.send(endpoint, call, attempts.timeout(), watchdog, attempts.cutoff())
            with connection:
                answer = yield from read_answer(call, connection, self._progress)
                return self._exchange.accept(call, answer, parse)

        return self._upload(call, attempt) if call.is_upload else self._repeat(call, attempt)

    def open_stream(self, call: Call) -> Steps[tuple[Endpoint, Connection]]:
        """Opens an event stream with `call`. Returns the endpoint and the connection, with the response body unread."""

        def attempt(endpoint: Endpoint, _: Attempts) -> Steps[tuple[Endpoint, Connection]]:
            watchdog = partial(self.failover.watchdog, endpoint, call)
            connection = yield from self._exchange.send(endpoint, call, call.waits, watchdog)
            response = connection.response
            if response.status < 300 and response.headers.get("content-type", "").startswith(EVENTS):
                self._exchange.record_node(response.headers, response.head_at)
                return endpoint, connection
            with connection:
                if response.status < 300:
                    raise Unavailable(f"{endpoint.origin} does not serve event streams", code=FOREIGN)
                raise self._exchange.refusal(call, (yield from read_answer(call, connection)))

        return self._repeat(call, attempt)

    def close(self) -> None:
        for endpoint in self.failover.endpoints:
            endpoint.pool.close()

    def close_idle_connections(self) -> None:
        for endpoint in self.failover.endpoints:
            endpoint.pool.close_idle()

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
        if self.failover.is_survey_due():
            with suppress(Unavailable):
                yield from bounded(self.failover.survey(), attempts.cutoff(), Unavailable)

        self._identify(call, attempts)
        if call.upload_time:
            yield Progress(call.upload_time)
        while True:
            endpoint = self.failover.current
            try:
                credentials = self.credentials.held
                if upload:
                    credentials = yield from self._admit_upload(call, upload, attempts)
                elif may_have_paused or not credentials:
                    credentials = yield from self.credentials.get(min(self._timeout, attempts.timeout()))
                    yield from attempts.admit(line, self._progress)
                attempts.start(self._progress)
                if len(self.failover.endpoints) > 1:
                    endpoint = yield from self.failover.endpoint_for(call, attempts)

                # A call may need several corrections, for example after the nodes' clocks were changed. Each kind is
                # tried once.
                corrected: set[type[K2VError]] = set()
                while True:
                    call.traceparent = self._trace_context()
                    sent_at = time.monotonic()
                    if upload and len(self.failover.endpoints) > 1:
                        upload.is_frozen = partial(
                            self.failover.is_frozen, endpoint, call, sent_at + limits.SILENCE_MAX
                        )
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
                            if len(self.failover.endpoints) > 1:
                                endpoint = yield from self.failover.endpoint_for(call, attempts)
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
                    self.failover.avoid(endpoint)
                attempts.raise_if_final(error, self._exchange.knows_cluster)
            if attempts.failures % len(self.failover.endpoints) == 0:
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
            self.clock.correct(refusal.server_time)
            return True
        if isinstance(refusal, WrongRegion):
            self.signer.use_region(refusal.region)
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
            call.idempotency_key = f"{int(self.clock.node_time() * 1000)}-{os.urandom(16).hex()}"

    def _trace_context(self) -> str | None:
        parent = self._traceparent() if self._traceparent else None
        is_valid = isinstance(parent, str) and parent.isascii() and parent.isprintable()
        return arguments.check("traceparent", parent, str) if is_valid else None


def _share(attempt: SharedAttempt) -> Steps[Answer | None]:
    try:
        outcome: Answer | OSError | None = yield attempt
    except OSError as error:
        outcome = error
    if isinstance(outcome, OSError):
        raise broken(attempt.endpoint, attempt.call, outcome, attempt.was_sent) from outcome
    return outcome
