"""Implements `watch`: reads the server's event stream, and resumes it after a lost connection or a node failure."""

import base64
import json
import math
from collections.abc import Callable, Iterator, Mapping

from . import _arguments as arguments
from . import _limits as limits
from . import _wire as wire
from ._calls.backoff import Throttle, backoff
from ._calls.call import Call, Safety
from ._calls.caller import Caller
from ._calls.failures import PARSE_ERRORS, garbled, in_answer, is_transient
from ._effects import Emit, Stream
from ._errors import K2VError, SlowDown, Unavailable
from ._http import EVENTS
from ._items import Change, CursorMoved, ItemChanged, Prune, Ready, Reset
from ._receipts import is_receipt
from ._signals import reraise_if_from_handler


class EventParser:
    """Parses the server-sent events of one connection. `cursor` is the id of the last complete event."""

    def __init__(self, cursor: str | None) -> None:
        self.cursor = self._id = cursor
        self._line = bytearray()
        self._name = b""
        self._data = bytearray()

    def feed(self, chunk: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Parses `chunk`, and yields the name and data of each completed event. Both are empty for an event with only a
        new id.
        """
        *ends, rest = chunk.split(b"\n")
        for end in ends:
            line, self._line = bytes(self._line + end).removesuffix(b"\r"), bytearray()
            field, _, value = line.partition(b":")
            value = value.removeprefix(b" ")
            if not line:
                name, data, has_moved = self._name, bytes(self._data), self._id != self.cursor
                self.cursor, self._name, self._data = self._id, b"", bytearray()
                if data:
                    yield name, data
                elif has_moved:
                    yield b"", b""
            elif field == b"event":
                self._name = value
            elif field == b"data":
                self._data += value + b"\n"
            elif field == b"id":
                self._id = value.decode(errors="replace") or None
        self._line += rest
        if len(self._line) + len(self._data) > limits.RESPONSE_BYTES_MAX:
            raise Unavailable(f"an event exceeds {limits.RESPONSE_BYTES_MAX} bytes", code="ResponseTooLarge")


def follow(
    caller: Caller,
    scope: Mapping[str, object],
    cursor: str | None,
    prune: bool,
    on_interruption: Callable[[K2VError], object] | None,
    *,
    receipts: bool = True,
) -> Stream[Change]:
    arguments.check("receipts", receipts, bool)
    if cursor is not None:
        cursor = arguments.check("since", cursor, str)
    arguments.check("prune", prune, bool)
    if on_interruption is not None:
        arguments.function("on_interruption", on_interruption)
    is_established, failures = False, 0
    while True:
        # Send the cursor in the body. It grows with the number of partitions, and could exceed proxies' URL limits.
        body = wire.body(wire.given(**scope, lastEventId=cursor or None, prune=prune or None))
        call = Call(
            "POST",
            Safety.READ,
            None,
            {"watch": ""},
            {"accept": EVENTS},
            body,
            waits=limits.WATCH_SILENCE_MAX,
        )
        parser, endpoint = EventParser(cursor), None
        try:
            endpoint, connection = yield from caller.open_stream(call)
            is_established, headers = True, connection.response.headers
            with connection:
                while chunk := (yield from connection.read()):
                    for name, data in parser.feed(chunk):
                        try:
                            change = _change(name, data, parser.cursor)
                        except PARSE_ERRORS as error:
                            raise garbled(call, headers, error) from error
                        has_advanced = isinstance(change, ItemChanged | Prune) and parser.cursor != cursor
                        if not receipts and isinstance(change, ItemChanged) and is_receipt(change.item.sort_key):
                            change = CursorMoved(parser.cursor) if has_advanced else None
                        cursor = parser.cursor
                        if has_advanced or isinstance(change, Ready):
                            failures = 0
                        if change:
                            yield Emit(change)
            interruption: K2VError = Unavailable("the node ended the stream")
        except OSError as error:
            reraise_if_from_handler(error)
            interruption = Unavailable(f"the stream broke off: {error!r}")
        except SlowDown as error:
            interruption = error
        except K2VError as error:
            # Before the first connection, a failure may mean a wrong address. A malformed event is also fatal, because
            # skipping it would lose a change.
            if not is_established or not is_transient(error) or (endpoint and error.code == "InvalidResponse"):
                raise
            interruption = error
        if endpoint:
            caller.failover.avoid(endpoint)
            interruption = in_answer(headers, interruption)
        if on_interruption:
            on_interruption(interruption)
        cursor, failures = parser.cursor, failures + 1
        if not (yield from Throttle(math.inf).wait_out(interruption)):
            yield backoff(failures, limits.BACKOFF_BASE, limits.BACKOFF_MAX)


def _change(name: bytes, data: bytes, cursor: str | None) -> Change | None:
    if name == b"item":
        entry = json.loads(data)
        return ItemChanged(wire.listed_item(entry["pk"], entry), cursor)
    if name == b"reset":
        body = json.loads(data)
        reason = body.get("reason")
        is_foreign = body.get("foreign") is True
        return Reset(body["pk"], reason if reason in ("new", "expired") else "lost", cursor, is_foreign=is_foreign)
    if name == b"prune":
        body = json.loads(data)
        keep = base64.b64decode(body["keep"], validate=True)
        hashes = frozenset(int.from_bytes(keep[at : at + 8], "big") for at in range(0, len(keep), 8))
        return Prune(body["pk"], body["after"], body["upto"], hashes, cursor)
    if name == b"ready":
        return Ready(cursor)
    if name == b"error":
        # Treat the error as transient. If it persists, the next connection is rejected with an HTTP status, which
        # determines the error's class.
        body = json.loads(data)
        raise Unavailable(f"the node ended the stream: {body['message']}", code=body["code"])
    return None if data else CursorMoved(cursor)
