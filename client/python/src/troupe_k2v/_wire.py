"""Encodes and parses the JSON bodies and headers of the K2V API.

The parsers raise built-in exceptions, which `garbled` converts to `K2VError`.
"""

import base64
import json
from collections.abc import Iterable, Mapping
from typing import Any

from . import _arguments as arguments
from . import _limits as limits
from ._arguments import DELETE, OMITTED
from ._calls.call import OCTETS, TOKEN, Answer, Call, Safety
from ._errors import InvalidRequest
from ._http import is_delimited
from ._items import JSON, Content, Item, Version, Write, encode_text, encode_value

ETAG = "x-troupe-etag"
"""The response header with an item's ETag. It duplicates `ETag`, which a compressing proxy may rewrite."""

AS_JSON = {"accept": "application/json"}
AS_BYTES_OR_JSON = {"accept": f"{OCTETS}, application/json"}
"""The headers of an item's read. They let a node send a single value as raw bytes, which need no decoding."""


def body(document: object) -> bytes:
    return encode_text(JSON.encode(document))


def body_with_values(document: object, may_attach: bool = False) -> bytes:
    """Like `body`, but writes each `bytes` object as a string in base64.

    With `may_attach`, which only Transact supports, a large value is written as its length, and follows the JSON.

    The values bypass the JSON encoder, whose search for characters to escape would take longer than the base64 itself.
    """

    def set_aside(value: bytes) -> object:
        if may_attach and len(value) > limits.BASE64_VALUE_BYTES_MAX:
            attached.append(value)
            return len(value)
        values.append(base64.b64encode(value))
        # No string can contain this object's JSON, because quotes in a string are escaped.
        return {"": 0}

    values: list[bytes] = []
    attached: list[bytes] = []
    encoder = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=set_aside)
    parts = encode_text(encoder.encode(document)).split(b'{"":0}')
    pieces = [parts[0]]
    for value, part in zip(values, parts[1:], strict=True):
        pieces += (value, part)
    text = b'"'.join(pieces)
    return b"".join([text, b"\0", *attached]) if attached else text


def given(**fields: object) -> dict[str, object]:
    """Returns a dict of the keyword arguments that are not `None`."""
    return {name: value for name, value in fields.items() if value is not None}


def batch_entry(write: Write) -> dict[str, object]:
    arguments.check("an entry of a batch", write, Write)
    entry: dict[str, object] = {
        "pk": arguments.key("the partition key", write.partition_key),
        "sk": arguments.key("the sort key", write.sort_key),
        "v": None if write.value is DELETE else encode_value(write.value),
        **arguments.expiry(write.expires_in, write.expires_at),
    }
    if write.token is not OMITTED:
        entry["ct"] = arguments.key("token", write.token)
    if write.condition is not OMITTED:
        entry["if"] = arguments.key("condition", write.condition)
    if "ct" in entry and "if" in entry:
        raise InvalidRequest(f"writing {write.sort_key!r} takes a token or a condition, not both")
    if write.value is DELETE and ("ttl" in entry or "expires" in entry):
        raise InvalidRequest(f"deleting {write.sort_key!r} takes no expiry")
    if write.value is DELETE and "ct" not in entry and "if" not in entry:
        raise InvalidRequest(f"deleting {write.sort_key!r} in a batch needs a token or a condition")
    return entry


def batch_call(writes: Iterable[Write]) -> Call:
    """Builds the call for a batch of writes, and determines whether it is safe to retry.

    The request is a POST, which proxies do not retry by themselves.
    """
    entries = [batch_entry(write) for write in writes]
    is_safe_to_retry = all("ct" in entry and entry["v"] is None for entry in entries)
    safety = Safety.RETRYABLE_WRITE if is_safe_to_retry else Safety.SINGLE_WRITE
    if any("if" in entry for entry in entries):
        safety = Safety.IDENTIFIED_WRITE
    return Call("POST", safety, query={"tokens": ""}, body=body_with_values(entries))


def content(partition_key: str, entry: Mapping[str, Any]) -> Content:
    return Content(partition_key, entry["sk"], *_siblings(entry["v"], entry.get("expires")))


def listed_item(partition_key: str, entry: Mapping[str, Any]) -> Item:
    siblings = _siblings(entry["v"], entry.get("expires"))
    return Item(partition_key, entry["sk"], *siblings, entry["ct"], entry["etag"])


def read_item(call: Call, answer: Answer) -> Item:
    """Parses the response to `call`, which is a ReadItem or a PollItem."""
    assert call.partition_key is not None
    times = answer.headers.get("x-troupe-expires", "").replace(",", " ").split()
    expires = [None if time == "never" else float(time) for time in times]
    siblings = _siblings(_values(call, answer), expires)
    return Item(call.partition_key, call.query["sort_key"], *siblings, answer.headers[TOKEN], answer.headers[ETAG])


def versions(answer: Answer, count: int) -> list[Version]:
    """Parses the response to a batch of `count` writes, and returns the new `Version` of each item."""
    return [Version(entry["ct"], entry["etag"]) for _, entry in zip(range(count), answer.json(), strict=True)]


def _values(call: Call, answer: Answer) -> Any:
    """Returns the list of values in the response to an item's read: base64, raw bytes, or `None` for a tombstone."""
    if answer.status == 404:
        return []
    if answer.status == 204:
        return [None]
    if not answer.headers.get("content-type", "").startswith(OCTETS):
        return answer.json()

    if not is_delimited(answer.headers):
        # Unlike raw bytes, JSON shows whether it is complete, so the retry asks for JSON.
        call.headers = AS_JSON
        raise ValueError("a proxy has removed the length of the value")
    return [answer.body]


def _siblings(
    encoded: list[str | bytes | None], times: list[float | None] | None
) -> tuple[tuple[bytes, ...], tuple[float | None, ...], bool]:
    """Returns an item's live values, their expiry times, and whether there is a tombstone. A string is base64."""
    values, expires = [], []
    for value, time in zip(encoded, times or [None] * len(encoded), strict=True):
        if value is not None:
            values.append(value if isinstance(value, bytes) else base64.b64decode(value, validate=True))
            expires.append(time)
    return tuple(values), tuple(expires), len(values) < len(encoded)
