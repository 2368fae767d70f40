"""Sends one call: chooses the endpoint, signs, classifies failures, and repeats what may be repeated."""

import enum
import hashlib
import json
import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TypeVar

import httpx

from . import _limits as limits
from ._effects import Pause, Receive, Send, Steps
from ._errors import Denied, FailedCondition, InvalidRequest, K2VError, OutcomeUnknown, PreconditionFailed, Unavailable
from ._signing import Credentials, Signer, canonical_query, percent_encode

T = TypeVar("T")

TOKEN = "x-garage-causality-token"

NOT_SENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout, httpx.ProxyError)


class Safety(enum.Enum):
    """What repeating a call that may have been received can do."""

    READ = enum.auto()
    REPEATABLE_WRITE = enum.auto()
    """At worst, it stores the same value twice."""
    SINGLE_WRITE = enum.auto()
    """It may add a sibling, fail because of its own first attempt, or take more items."""


@dataclass(frozen=True)
class Call:
    """A request before it is addressed and signed."""

    method: str
    safety: Safety
    partition_key: str | None = None
    query: Mapping[str, str] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""


PROBE = Call("POST", Safety.READ, query={"search": ""}, body=b"[]")


@dataclass(frozen=True)
class Answer:
    status: int
    headers: httpx.Headers
    body: bytes


class Endpoint:
    """A node's address, and when it last answered."""

    def __init__(self, text: str) -> None:
        try:
            url = httpx.URL(text.strip())
        except httpx.InvalidURL as error:
            raise InvalidRequest(f"an endpoint is not a URL: {error}") from error
        if url.scheme not in ("http", "https") or not url.host or url.raw_path != b"/" or url.userinfo:
            raise InvalidRequest("an endpoint must look like http://localhost:3904, without a path or a user")
        self.host = url.netloc.decode()
        self.origin = f"{url.scheme}://{self.host}"
        self.answered_at = float("-inf")


class Caller:
    """Makes the calls to one bucket. They stay with one endpoint until it fails, and then move to the next.

    Threads share it without a lock: a race can only make a call try an endpoint once more.
    """

    def __init__(
        self, bucket: str, endpoints: Sequence[str], credentials: Credentials, region: str, timeout: float
    ) -> None:
        if not endpoints:
            raise InvalidRequest("a bucket needs at least one endpoint")
        self.bucket = bucket
        self.credentials = credentials
        self._endpoints = [Endpoint(text) for text in endpoints]
        self._current = self._endpoints[0]
        self._region = region
        self._timeout = timeout

    def call(self, call: Call, parse: Callable[[Answer], T]) -> Steps[T]:
        """Makes a call, and parses its successful answer."""
        answer = yield from self._repeat(call, lambda endpoint: self._exchange(endpoint, call, self._timeout))
        with parsing(call):
            return parse(answer)

    def open_stream(self, call: Call) -> Steps[Endpoint]:
        """Makes a call, and leaves the body of its successful answer to `Receive`. Returns the endpoint."""

        def attempt(endpoint: Endpoint) -> Steps[Endpoint]:
            response = yield from self._send(endpoint, call, limits.WATCH_SILENCE_MAX)
            if not response.is_success:
                raise _refusal(call, (yield from _read(call, response)))
            if not response.headers.get("content-type", "").startswith("text/event-stream"):
                raise Unavailable(f"{endpoint.origin} does not serve event streams", code="InvalidResponse")
            return endpoint

        return self._repeat(call, attempt)

    def avoid(self, endpoint: Endpoint) -> None:
        """Moves on from an endpoint that failed, unless another call has done so."""
        endpoint.answered_at = float("-inf")
        if self._current is endpoint:
            self._current = self._endpoints[(self._endpoints.index(endpoint) + 1) % len(self._endpoints)]

    def presign(self, method: str, partition_key: str, sort_key: str, seconds: int) -> str:
        endpoint, path = self._current, self._path(partition_key)
        signer = Signer(self.credentials, self._region, time.time())
        query = signer.query(
            method, path, [("sort_key", sort_key)], {"host": endpoint.host}, "UNSIGNED-PAYLOAD", seconds
        )
        return f"{endpoint.origin}{path}?{query}"

    def _repeat(self, call: Call, attempt: Callable[[Endpoint], Steps[T]]) -> Steps[T]:
        unknown: OutcomeUnknown | None = None
        attempts = 0
        while True:
            endpoint = self._current
            attempts += 1
            try:
                if call.safety is Safety.SINGLE_WRITE:
                    yield from self._probe(endpoint)
                return (yield from attempt(endpoint))
            except K2VError as error:
                if isinstance(error, OutcomeUnknown):
                    unknown = error
                if is_transient(error):
                    self.avoid(endpoint)
                may_repeat = is_transient(error) and not (unknown and call.safety is Safety.SINGLE_WRITE)
                if not may_repeat or attempts == limits.ATTEMPTS_MAX:
                    # A later refusal does not undo an attempt that may have been applied.
                    if unknown and unknown is not error:
                        raise unknown from error
                    raise
            if attempts % len(self._endpoints) == 0:
                yield backoff(attempts, limits.BACKOFF_BASE, limits.BACKOFF_MAX)

    def _probe(self, endpoint: Endpoint) -> Steps[None]:
        """Raises `Unavailable` if the endpoint is silent. A write that was sent to it could not fail over any more."""
        if len(self._endpoints) > 1 and time.monotonic() - endpoint.answered_at > limits.SILENCE_MAX:
            response = yield from self._send(endpoint, PROBE, min(self._timeout, limits.CONNECT_TIMEOUT))
            answer = yield from _read(PROBE, response)
            if answer.status >= 500:
                raise _refusal(PROBE, answer)

    def _exchange(self, endpoint: Endpoint, call: Call, timeout: float) -> Steps[Answer]:
        response = yield from self._send(endpoint, call, timeout)
        answer = yield from _read(call, response)
        is_missing_item = call.safety is Safety.READ and answer.status == 404 and TOKEN in answer.headers
        if response.is_success or is_missing_item:
            return answer
        raise _refusal(call, answer)

    def _send(self, endpoint: Endpoint, call: Call, timeout: float) -> Steps[httpx.Response]:
        try:
            response: httpx.Response = yield Send(self._signed(endpoint, call, timeout))
        except httpx.RequestError as error:
            message = f"{endpoint.origin} did not answer: {error!r}"
            raise (Unavailable(message) if isinstance(error, NOT_SENT) else _lost(call, message)) from error
        endpoint.answered_at = time.monotonic()
        return response

    def _signed(self, endpoint: Endpoint, call: Call, timeout: float) -> httpx.Request:
        path, body_hash = self._path(call.partition_key), hashlib.sha256(call.body).hexdigest()
        headers = {**call.headers, "host": endpoint.host, "x-amz-content-sha256": body_hash}
        signer = Signer(self.credentials, self._region, time.time())
        headers = signer.headers(call.method, path, call.query.items(), headers, body_hash)
        if not all(value.isascii() and value.isprintable() for value in headers.values()):
            raise InvalidRequest("tokens, ETags, the region and the access key id must be printable ASCII")
        url = f"{endpoint.origin}{path}?{canonical_query(call.query.items())}".rstrip("?")
        timeouts = httpx.Timeout(timeout, connect=min(timeout, limits.CONNECT_TIMEOUT)).as_dict()
        try:
            return httpx.Request(call.method, url, headers=headers, content=call.body, extensions={"timeout": timeouts})
        except httpx.InvalidURL as error:
            raise InvalidRequest(f"the keys do not fit into a URL: {error}") from error

    def _path(self, partition_key: str | None) -> str:
        if partition_key == "":
            raise InvalidRequest("a partition key must not be empty")
        segments = [self.bucket] if partition_key is None else [self.bucket, partition_key]
        # httpx removes the segments `.` and `..` unless they are encoded.
        return "".join("/" + ("%2E" * len(s) if s in (".", "..") else percent_encode(s)) for s in segments)


def backoff(failures: int, base: float, longest: float) -> Pause:
    """A random pause whose bound doubles with each failure, so that clients that failed together return apart."""
    return Pause(random.random() * min(longest, base * 2 ** min(failures - 1, 20)))


def is_transient(error: K2VError) -> bool:
    """Whether another attempt may succeed. A full store and a response that is too large stay as they are."""
    return isinstance(error, Unavailable | OutcomeUnknown) and error.status != 507 and error.code != "ResponseTooLarge"


@contextmanager
def parsing(call: Call) -> Iterator[None]:
    """Turns the exceptions of parsing a malformed answer into an error of the right class."""
    try:
        yield
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
        raise _lost(call, f"the answer is not what a Troupe node sends: {error!r}", "InvalidResponse") from error


def _read(call: Call, response: httpx.Response) -> Steps[Answer]:
    body = bytearray()
    try:
        while (chunk := (yield Receive())) is not None:
            body += chunk
            if len(body) > limits.RESPONSE_BYTES_MAX:
                raise _lost(call, f"the answer exceeds {limits.RESPONSE_BYTES_MAX} bytes", "ResponseTooLarge")
    except httpx.RequestError as error:
        raise _lost(call, f"the answer broke off: {error!r}") from error
    return Answer(response.status_code, response.headers, bytes(body))


def _lost(call: Call, message: str, code: str = "", status: int | None = None) -> K2VError:
    """The error of a call that the server may have carried out."""
    if call.safety is Safety.READ:
        return Unavailable(message, code=code, status=status)
    return OutcomeUnknown(f"the write may or may not be stored: {message}", code=code, status=status)


def _refusal(call: Call, answer: Answer) -> K2VError:
    status, code, failed = answer.status, "", []
    try:
        body = json.loads(answer.body)
        code, message = str(body["code"]), f"{status} {body['code']}: {body['message']}"
        failed = [FailedCondition(item["pk"], item["sk"], item["ct"], item["etag"]) for item in body.get("failed", ())]
    except (ValueError, LookupError, TypeError, RecursionError):
        # A proxy's error page.
        message = f"the answer has the status {status}"
    if status == 412:
        if call.partition_key and "sort_key" in call.query:
            token, etag = answer.headers.get(TOKEN, ""), answer.headers.get("etag", "")
            failed = [FailedCondition(call.partition_key, call.query["sort_key"], token, etag)]
        return PreconditionFailed(message, failed)
    if status in (401, 403):
        return Denied(message, code=code, status=status)
    if status in (408, 429, 507) or answer.headers.get("x-troupe-applied") == "no":
        return Unavailable(message, code=code, status=status)
    if status >= 500 and status != 501:
        return _lost(call, message, code, status)
    return InvalidRequest(message, code=code, status=status)
