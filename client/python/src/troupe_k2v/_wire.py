"""Encodes and parses the JSON bodies and headers of the K2V API.

The parsers raise built-in exceptions, which `garbled` converts to `K2VError`.
"""

import base64
from collections.abc import Iterable, Mapping
from typing import Any

from . import _arguments as arguments
from ._arguments import DELETE, OMITTED
from ._calls import TOKEN, Answer, Call, Safety
from ._errors import InvalidRequest
from ._items import JSON, Content, Item, Version, Write, encode_text, encode_value

ETAG = "x-troupe-etag"
"""The response header with an item's ETag. It duplicates `ETag`, which a compressing proxy may rewrite."""


def body(document: object) -> bytes:
    return encode_text(JSON.encode(document))


def given(**fields: object) -> dict[str, object]:
    """Returns a dict of the keyword arguments that are not `None`."""
    return {name: value for name, value in fields.items() if value is not None}


def batch_entry(write: Write) -> dict[str, object]:
    arguments.check("an entry of a batch", write, Write)
    entry: dict[str, object] = {
        "pk": arguments.key("the partition key", write.partition_key),
        "sk": arguments.key("the sort key", write.sort_key),
        "v": None if write.value is DELETE else base64.b64encode(encode_value(write.value)).decode(),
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
    return Call("POST", safety, query={"tokens": ""}, body=body(entries))


def content(partition_key: str, entry: Mapping[str, Any]) -> Content:
    return Content(partition_key, entry["sk"], *_siblings(entry["v"], entry.get("expires")))


def listed_item(partition_key: str, entry: Mapping[str, Any]) -> Item:
    siblings = _siblings(entry["v"], entry.get("expires"))
    return Item(partition_key, entry["sk"], *siblings, entry["ct"], entry["etag"])


def read_item(partition_key: str, sort_key: str, answer: Answer) -> Item:
    values = [] if answer.status == 404 else answer.json()
    times = answer.headers.get("x-troupe-expires", "").replace(",", " ").split()
    expires = [None if time == "never" else float(time) for time in times]
    return Item(partition_key, sort_key, *_siblings(values, expires), answer.headers[TOKEN], answer.headers[ETAG])


def versions(answer: Answer, count: int) -> list[Version]:
    """Parses the response to a batch of `count` writes, and returns the new `Version` of each item."""
    return [Version(entry["ct"], entry["etag"]) for _, entry in zip(range(count), answer.json(), strict=True)]


def _siblings(
    encoded: list[str | None], times: list[float | None] | None
) -> tuple[tuple[bytes, ...], tuple[float | None, ...], bool]:
    """Decodes an item's base64 values. Returns the live values, their expiry times, and whether there is a
    tombstone.
    """
    values, expires = [], []
    for value, time in zip(encoded, times or [None] * len(encoded), strict=True):
        if value is not None:
            values.append(base64.b64decode(value, validate=True))
            expires.append(time)
    return tuple(values), tuple(expires), len(values) < len(encoded)
