"""What calls take and return, and how values are encoded."""

import json
import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any, Literal, TypeAlias

from ._errors import Conflict, InvalidRequest

Value: TypeAlias = bytes | bytearray | memoryview | str | int | float | Mapping[str, Any] | list[Any] | tuple[Any, ...]
"""Bytes are stored as they are, a string as UTF-8, and anything else as JSON."""

Duration: TypeAlias = float | timedelta
"""Seconds, or a `timedelta`. It is rounded up to whole seconds."""


@dataclass(frozen=True)
class Content:
    """The values of an item."""

    partition_key: str
    sort_key: str
    values: tuple[bytes, ...]
    """The live values: none if the item is missing, deleted or expired, and several after concurrent writes."""
    expires: tuple[int | None, ...]
    """For each of `values`, when it expires, in Unix seconds."""
    has_tombstone: bool
    """Whether the item holds a deletion, possibly beside values that were written concurrently."""

    @property
    def exists(self) -> bool:
        """Whether the item has a live value."""
        return bool(self.values)

    def value(self) -> bytes | None:
        """The only live value, or `None`. Raises `Conflict` if there are several."""
        if len(self.values) > 1:
            raise Conflict(f"{self.sort_key!r} has {len(self.values)} concurrent values: use `values` or `resolve`")
        return self.values[0] if self.values else None

    def text(self) -> str | None:
        """`value()` decoded as UTF-8."""
        value = self.value()
        return None if value is None else value.decode()

    def json(self, default: Any = None) -> Any:
        """`value()` parsed as JSON, or `default` if there is none."""
        value = self.value()
        return default if value is None else json.loads(value)


@dataclass(frozen=True)
class Item(Content):
    """An item as it was read."""

    token: str
    """A write with this causality token replaces exactly these values."""
    etag: str
    """A write with this ETag succeeds only if the item is unchanged."""


@dataclass(frozen=True)
class Version:
    """The token and the ETag of an item after a write. The next write can use them without a read."""

    token: str
    etag: str


@dataclass(frozen=True)
class Write:
    """One entry of a batch. Without a token or a condition, its value is added beside those that are there."""

    partition_key: str
    sort_key: str
    value: Value | None
    """`None` deletes, and needs a token or a condition."""
    token: str | None = field(default=None, kw_only=True)
    condition: str | None = field(default=None, kw_only=True)
    """`"absent"`, `"exists"`, or an ETag."""
    expires_in: Duration | None = field(default=None, kw_only=True)


@dataclass(frozen=True)
class PartitionInfo:
    """A partition and its counters: items, items with siblings, live values, and their total length."""

    partition_key: str
    entries: int
    conflicts: int
    values: int
    bytes: int


@dataclass(frozen=True)
class ItemChanged:
    """The present state of an item. It was deleted or has expired unless `item.exists`."""

    item: Item
    cursor: str | None
    kind: Literal["item"] = "item"


@dataclass(frozen=True)
class Reset:
    """Drop your copy of this partition, or of all if the key is `None`. Its present items follow."""

    partition_key: str | None
    cursor: str | None
    kind: Literal["reset"] = "reset"


@dataclass(frozen=True)
class Ready:
    """The watch has caught up."""

    cursor: str | None
    kind: Literal["ready"] = "ready"


Change: TypeAlias = ItemChanged | Reset | Ready
"""What a watch yields. Pass the `cursor` of the last change that you handled as `since` to continue from it."""


def encode_text(text: str) -> bytes:
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise InvalidRequest("a string has a lone surrogate, which UTF-8 cannot encode") from None


def encode_value(value: Value | None) -> bytes:
    if value is None:
        raise InvalidRequest("None is not a value: use `delete`")
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if isinstance(value, str):
        return encode_text(value)
    try:
        document = dict(value) if isinstance(value, Mapping) else value
        return encode_text(json.dumps(document, ensure_ascii=False, allow_nan=False, separators=(",", ":")))
    except (TypeError, ValueError) as error:
        raise InvalidRequest(f"the value is not bytes, text or JSON: {error}") from error


def whole_seconds(duration: Duration) -> int:
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not 0 < seconds < math.inf:
        raise InvalidRequest(f"expires_in must be a positive time, not {duration!r}")
    return math.ceil(seconds)
