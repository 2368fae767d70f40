"""Combines the calls started in one event loop iteration into a single Pipeline request.

    request   {"entries":[{"pk":"p","sk":"k"},{"pk":"p","transact":BODY,"traceparent":"…"}]}
    response  {"index":1,"status":200,"headers":{…},"body":…}    a line for each entry, in any order
              {"index":0,"alone":true}

This module never retries. Each attempt receives its `Outcome`, and the attempt's call decides what to do next.
"""

import asyncio
import json
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from typing import Any, TypeAlias

from . import _limits as limits
from ._calls.call import REQUEST_ID, Answer, Call, Safety
from ._calls.caller import Caller, SharedAttempt
from ._calls.endpoint import Endpoint
from ._calls.exchange import read_answer
from ._calls.failures import PARSE_ERRORS, is_correctable
from ._effects import Steps
from ._errors import InvalidRequest, Unavailable
from ._http import Connection
from ._items import JSON
from ._signals import reraise_if_from_handler

Outcome: TypeAlias = Answer | OSError | None
"""The result of a pipelined attempt: its response, the request's `OSError`, or `None` if it must be sent separately."""

Driver: TypeAlias = Callable[[Caller, Steps[Outcome]], Coroutine[Any, Any, Outcome]]

DECODER = json.JSONDecoder()

REFUSALS = (400, 403, 404, 405, 413)
"""The HTTP statuses with which a server or proxy rejects a Pipeline request whose calls it may accept separately."""


@dataclass(slots=True)
class Entry:
    attempt: SharedAttempt
    outcome: asyncio.Future[Outcome]
    """The future that receives the attempt's result. It is cancelled if the call is cancelled."""
    encoded: bytes = b""
    pipeline: "Pipeline | None" = None

    def complete(self, outcome: Outcome) -> None:
        if not self.outcome.done():
            self.outcome.set_result(outcome)


class Gatherer:
    """Collects the attempts started in one event loop iteration, and sends them as pipeline requests per endpoint.

    An `Endpoint` belongs to one bucket, so different buckets never share a request.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, driver: Driver) -> None:
        self._loop = loop
        self._driver = driver
        self._gathered: dict[Endpoint, list[Entry]] = {}

    async def share(self, attempt: SharedAttempt) -> Outcome:
        entry = Entry(attempt, self._loop.create_future())
        entries = self._gathered.setdefault(attempt.endpoint, [])
        entries.append(entry)
        try:
            if len(entries) == 1:
                self._loop.call_soon(self._flush, attempt.caller, attempt.endpoint)
                # If this is the only call, it then resumes right after the flush. Awaiting the future would wake it one
                # iteration later.
                await asyncio.sleep(0)
            return await entry.outcome
        except asyncio.CancelledError:
            entry.outcome.cancel()
            if entry.pipeline:
                entry.pipeline.cancel_if_abandoned()
            raise

    def _flush(self, caller: Caller, endpoint: Endpoint) -> None:
        entries = self._gathered.pop(endpoint)
        if len(entries) >= limits.PIPELINE_ENTRIES_MIN:
            for group in _groups(entries):
                if len(group) >= limits.PIPELINE_ENTRIES_MIN:
                    Pipeline(caller, endpoint, group).start(self._driver)

        for entry in entries:
            if not entry.pipeline:
                entry.complete(None)


class Pipeline:
    """One Pipeline request, which carries several calls.

    The request runs in its own task, so that cancelling one call does not affect the other calls. The task is cancelled
    when no call waits for it any more.
    """

    def __init__(self, caller: Caller, endpoint: Endpoint, entries: list[Entry]) -> None:
        self._caller = caller
        self._endpoint = endpoint
        self._unanswered = dict(enumerate(entries))
        self._answered: list[tuple[Entry, Outcome]] = []
        """The results that have been read from the response, but not yet delivered to their calls."""
        self._silence_max = min(entry.attempt.silence_max for entry in entries)

    def start(self, driver: Driver) -> None:
        for entry in self._unanswered.values():
            entry.pipeline = self
        self._task = asyncio.create_task(self._run(driver))
        self._task.add_done_callback(self._finish)

    def cancel_if_abandoned(self) -> None:
        if all(entry.outcome.done() for entry in self._unanswered.values()):
            self._task.cancel()

    async def _run(self, driver: Driver) -> Outcome:
        try:
            with closing(self._exchange()) as steps:
                return await driver(self._caller, steps)
        except InvalidRequest:
            # The bucket is closed, or the request cannot be signed. Each call is sent separately, and gets the error
            # itself.
            return None
        except OSError as error:
            reraise_if_from_handler(error)
            return error

    def _finish(self, task: asyncio.Task[Outcome]) -> None:
        """Completes every call that is still waiting, whether the request's task succeeded, failed or was cancelled."""
        self._deliver()
        # Pass on an unexpected exception, such as one raised by a signal handler.
        if not task.cancelled() and (error := task.exception()):
            for entry in self._unanswered.values():
                if not entry.outcome.done():
                    entry.outcome.set_exception(error)
            return

        outcome = ConnectionError("the pipeline's task was cancelled") if task.cancelled() else task.result()
        for entry in self._unanswered.values():
            # The pipeline uses the shortest timeout of its calls. A read with a longer timeout has not failed, and is
            # sent again separately.
            has_time = entry.attempt.silence_max > self._silence_max and entry.attempt.call.safety is Safety.READ
            is_spared = isinstance(outcome, TimeoutError) and entry.attempt.was_sent and has_time
            entry.complete(None if is_spared else outcome)

    def _exchange(self) -> Steps[Outcome]:
        """Sends the pipeline request, and delivers each response line to its call.

        Returns the `Outcome` for all calls that did not get a response line.
        """
        with (yield from self._endpoint.pool.acquire(min(self._silence_max, limits.CONNECT_TIMEOUT))) as connection:
            # Check only after connecting, because calls may be cancelled and credentials may expire in the meantime.
            entries = [entry for entry in self._unanswered.values() if not entry.outcome.done()]
            credentials = self._caller.credentials.held
            if not entries or not credentials:
                return None
            self._unanswered = dict(enumerate(entries))

            # Every entry is a read or has an idempotency key, so the request is as safe to retry as a read.
            body = b'{"entries":[%b]}' % b",".join([entry.encoded for entry in entries])
            call = Call("POST", Safety.READ, query={"pipeline": ""}, body=body)
            target, headers, body = self._caller.signer.sign(self._endpoint, call, credentials)

            for entry in entries:
                entry.attempt.was_sent = True
                entry.attempt.call.access_key_id = credentials.access_key_id
            connection.is_frozen = self._caller.failover.watchdog(self._endpoint, call)
            yield from connection.request(call.method, target, headers, body, self._silence_max + call.upload_time)
            self._endpoint.answered_at = time.monotonic()

            if connection.response.status >= 300:
                return (yield from self._read_refusal(call, connection))
            try:
                yield from self._read_lines(connection)
            except PARSE_ERRORS as error:
                reraise_if_from_handler(error)
            # No call can parse an empty body, so each remaining call treats this as a malformed response.
            return Answer(connection.response.status, connection.response.headers, b"", connection.response.head_at)

    def _read_refusal(self, call: Call, connection: Connection) -> Steps[Outcome]:
        try:
            answer = yield from read_answer(call, connection)
        except Unavailable as error:
            return ConnectionError(str(error))
        if answer.status not in REFUSALS or is_correctable(call, answer):
            return answer

        self._endpoint.pipelines_from = time.monotonic() + limits.PIPELINE_REFUSAL_BACKOFF
        return None

    def _read_lines(self, connection: Connection) -> Steps[None]:
        common = {name: value for name, value in connection.response.headers.items() if name in ("date", REQUEST_ID)}
        rest = b""
        while len(rest) <= limits.PIPELINE_LINE_BYTES_MAX and (chunk := (yield from connection.read())):
            *lines, rest = (rest + chunk).split(b"\n")
            for line in lines:
                index, outcome = _decode(line, common, connection.response.head_at)
                # A duplicate or unknown index raises `KeyError`, because no later line could be trusted.
                self._answered.append((self._unanswered.pop(index), outcome))

            if not self._unanswered:
                # Delay the last calls until the response ends. Otherwise the application might close the event loop
                # before this task finishes.
                yield from connection.finish(limits.PIPELINE_END_MAX)
                return
            if all(entry.outcome.done() for entry in self._unanswered.values()):
                return
            self._deliver()

    def _deliver(self) -> None:
        for entry, outcome in self._answered:
            entry.complete(outcome)
        self._answered.clear()


def _groups(entries: list[Entry]) -> Iterator[list[Entry]]:
    """Encodes the entries that can be pipelined, and splits them into groups that each fit into one request."""
    group: list[Entry] = []
    size = 0
    for entry in entries:
        entry.encoded = _encode(entry.attempt.call)
        if not 0 < len(entry.encoded) <= limits.PIPELINE_ENTRY_BYTES_MAX:
            continue

        if len(group) == limits.PIPELINE_ENTRIES_MAX or size + len(entry.encoded) > limits.PIPELINE_BYTES_MAX:
            yield group
            group = []
            size = 0
        group.append(entry)
        size += len(entry.encoded)
    yield group


def _encode(call: Call) -> bytes:
    """Encodes `call` as a JSON entry of a Pipeline request.

    Returns empty bytes if the call has an invalid key. Such a call is sent separately, and gets its error there.
    """
    if not call.partition_key:
        return b""
    fields = f'"pk":{JSON.encode(call.partition_key)}'
    if call.traceparent:
        fields += f',"traceparent":{JSON.encode(call.traceparent)}'

    query, body = call.with_id()
    try:
        if call.method == "GET":
            return f'{{{fields},"sk":{JSON.encode(query["sort_key"])}}}'.encode()
        # Embed exactly the bytes of the standalone request, which may be sent later as a retry.
        return b'{%b,"transact":%b}' % (fields.encode(), body)
    except UnicodeEncodeError:
        return b""


def _decode(line: bytes, common_headers: Mapping[str, str], head_at: float) -> tuple[int, Outcome]:
    fields, _ = DECODER.raw_decode(line.decode())
    if fields.get("alone"):
        return fields["index"], None
    headers = {**common_headers, **fields["headers"]}
    return fields["index"], Answer(int(fields["status"]), headers, fields["body"], head_at)
