"""The JSON and the headers of the K2V API. The parsers raise built-in exceptions, which `parsing` converts."""

import base64
import json
from collections.abc import Mapping
from typing import Any

from ._calls import TOKEN, Answer
from ._errors import InvalidRequest
from ._items import Content, Item, Version, Write, encode_text, encode_value, whole_seconds


def body(document: object) -> bytes:
    return encode_text(json.dumps(document, ensure_ascii=False, separators=(",", ":")))


def given(**fields: object) -> dict[str, object]:
    """The fields that are not `None`."""
    return {name: value for name, value in fields.items() if value is not None}


def batch_entry(write: Write) -> dict[str, object]:
    if write.value is None and write.token is None and write.condition is None:
        raise InvalidRequest(f"deleting {write.sort_key!r} in a batch needs a token or a condition")
    value = None if write.value is None else base64.b64encode(encode_value(write.value)).decode()
    ttl = None if write.expires_in is None else whole_seconds(write.expires_in)
    optional = given(ct=write.token, ttl=ttl, **{"if": write.condition})
    return {"pk": write.partition_key, "sk": write.sort_key, "v": value, **optional}


def content(partition_key: str, entry: Mapping[str, Any]) -> Content:
    siblings = list(zip(entry["v"], entry.get("expires") or [None] * len(entry["v"]), strict=True))
    values = tuple(base64.b64decode(value, validate=True) for value, _ in siblings if value is not None)
    expires = tuple(time for value, time in siblings if value is not None)
    return Content(partition_key, entry["sk"], values, expires, has_tombstone=len(values) < len(siblings))


def listed_item(partition_key: str, entry: Mapping[str, Any]) -> Item:
    return Item(**vars(content(partition_key, entry)), token=entry["ct"], etag=entry["etag"])


def read_item(partition_key: str, sort_key: str, answer: Answer) -> Item:
    values = [] if answer.status == 404 else json.loads(answer.body)
    times = answer.headers.get_list("x-troupe-expires", split_commas=True)
    expires = [None if time == "never" else int(time) for time in times]
    entry = {"sk": sort_key, "v": values, "expires": expires}
    return listed_item(partition_key, {**entry, "ct": answer.headers[TOKEN], "etag": answer.headers["etag"]})


def version(answer: Answer) -> Version:
    return Version(answer.headers[TOKEN], answer.headers["etag"])
