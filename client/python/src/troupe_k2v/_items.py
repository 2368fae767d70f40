"""What calls take and return, and how values are encoded."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, TypeAlias

from ._arguments import OMITTED, Delete, ExpiresAt, ExpiresIn, Omitted
from ._errors import Conflict, InvalidRequest
from ._signals import reraise_if_from_handler

Value: TypeAlias = bytes | bytearray | memoryview | str | int | float | Mapping[str, Any] | list[Any] | tuple[Any, ...]
"""Bytes are stored as they are, a string as UTF-8, and anything else as JSON."""

JSON = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))
"""`json.dumps` would build it anew for each document."""


@dataclass(frozen=True)
class Content:
    """The values of an item. It is true if the item exists."""

    partition_key: str
    sort_key: str
    values: tuple[bytes, ...]
    """The live values: none if the item is missing, deleted or expired, and several after concurrent writes."""
    expires: tuple[float | None, ...]
    """For each of `values`, when it expires, in Unix seconds."""
    has_tombstone: bool
    """Whether the item holds a deletion, possibly beside values that were written concurrently.

    A transaction does not report deletions.
    """

    @property
    def exists(self) -> bool:
        """Whether the item has a live value."""
        return bool(self.values)

    def __bool__(self) -> bool:
        return self.exists

    def value(self) -> bytes | None:
        """The only live value, or `None`. Raises `Conflict` if there are several."""
        if len(self.values) > 1:
            raise Conflict(f"{self.sort_key!r} has {len(self.values)} concurrent values: use `values`, or write one")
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
    """An item as it was read. It is true if it exists."""

    token: str
    """A write with this causality token replaces exactly these values."""
    etag: str
    """A write with this ETag succeeds only if the item is unchanged."""
    _value_tokens: tuple[str, ...] = field(default=(), kw_only=True, repr=False, compare=False)
    """For each of several `values` in a watch, the token that replaces only that one."""


@dataclass(frozen=True)
class Version:
    """The token and the ETag of an item after a write. The next write can use them without a read.

    Both may be empty if the credentials do not allow reading.
    """

    token: str
    etag: str


@dataclass(frozen=True)
class Write:
    """One entry of a batch. Without a token or a condition, its value is added beside those that are there."""

    partition_key: str
    sort_key: str
    value: Value | Delete
    """`DELETE` needs a token or a condition."""
    token: str | Omitted = field(default=OMITTED, kw_only=True)
    condition: str | Omitted = field(default=OMITTED, kw_only=True)
    """`"absent"`, `"exists"`, or an ETag."""
    expires_in: ExpiresIn = field(default=OMITTED, kw_only=True)
    expires_at: ExpiresAt = field(default=OMITTED, kw_only=True)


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
    """The present items of this partition follow, or of all if the key is `None`, and then `Ready`."""

    partition_key: str | None
    reason: Literal["new", "expired", "lost"]
    """`"new"`: there was no cursor. `"expired"`: what the listing lacks was deleted. `"lost"`: the store may have lost
    writes, as by a restore, so your copy may be the last of what the listing lacks.
    """
    cursor: str | None
    kind: Literal["reset"] = "reset"


@dataclass(frozen=True)
class Prune:
    """Tells which items of one range of sort keys were deleted. It comes only to a watch with `prune=True`."""

    partition_key: str
    _after: str | None
    _upto: str | None
    _keep: frozenset[int] = field(repr=False)
    cursor: str | None
    kind: Literal["prune"] = "prune"

    def is_deleted(self, sort_key: str) -> bool:
        """Whether the key is in the range, and its item does not exist. Ask for each item that you hold."""
        # Code points and UTF-8 bytes have the same order.
        if (self._after is not None and sort_key <= self._after) or (self._upto is not None and sort_key > self._upto):
            return False
        fnv1a = 0xCBF29CE484222325
        for byte in encode_text(sort_key):
            fnv1a = (fnv1a ^ byte) * 0x100000001B3 % 2**64
        return fnv1a not in self._keep


@dataclass(frozen=True)
class CursorMoved:
    """Only the cursor has changed. Store it like any other: an older one expires sooner, and repeats more."""

    cursor: str | None
    kind: Literal["cursor"] = "cursor"


@dataclass(frozen=True)
class Ready:
    """The watch has caught up."""

    cursor: str | None
    kind: Literal["ready"] = "ready"


Change: TypeAlias = ItemChanged | Reset | Prune | Ready | CursorMoved
"""What a watch yields. Pass the `cursor` of the last change that you handled as `since` to continue from it."""


def encode_text(text: str) -> bytes:
    try:
        return str.encode(text)
    except UnicodeEncodeError:
        raise InvalidRequest("a string has a lone surrogate, which UTF-8 cannot encode") from None


def encode_value(value: object) -> bytes:
    if value is None:
        raise InvalidRequest("None is not a value: to delete, call `delete`, or give `DELETE` in an update or a batch")
    if isinstance(value, str):
        return encode_text(value)
    if isinstance(value, bytes | bytearray | memoryview):
        return value if type(value) is bytes else memoryview(value).tobytes()
    try:
        document = dict(value) if isinstance(value, Mapping) else value
        text = JSON.encode(document)
        _check_names(document)
    except (TypeError, ValueError, RecursionError) as error:
        reraise_if_from_handler(error)
        raise InvalidRequest(f"the value is not bytes, text or JSON: {error}") from error
    return encode_text(text)


def _check_names(document: object) -> None:
    """`json` would store the key 1 as "1", and of `{1: a, "1": b}` a reader would get only one entry."""
    if isinstance(document, dict):
        for name, member in document.items():
            if not isinstance(name, str):
                raise TypeError(f"the keys of an object must be strings, not {type(name).__name__}")
            _check_names(member)
    elif isinstance(document, list | tuple):
        for member in document:
            _check_names(member)
