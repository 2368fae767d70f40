"""The data types that client methods take and return, and the encoding of values."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, TypeAlias

from ._arguments import OMITTED, Delete, ExpiresAt, ExpiresIn, Omitted
from ._errors import Conflict, InvalidRequest
from ._signals import reraise_if_from_handler

Value: TypeAlias = bytes | bytearray | memoryview | str | int | float | Mapping[str, Any] | list[Any] | tuple[Any, ...]
"""A value to write. Bytes are stored unchanged, a string as UTF-8, and anything else as JSON."""

JSON = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))
"""A shared JSON encoder. `json.dumps` with these options would build a new encoder for each document."""


@dataclass(frozen=True)
class Content:
    """The keys and values of an item, without a causality token or ETag. The object is truthy if the item exists."""

    partition_key: str
    sort_key: str
    values: tuple[bytes, ...]
    """The live values: none if the item is missing, deleted or expired, and several after concurrent writes."""
    expires: tuple[float | None, ...]
    """The expiry time of each of `values` in Unix seconds, or `None` for a value that does not expire."""
    has_tombstone: bool
    """Whether the item contains a tombstone (deletion marker), possibly alongside values written concurrently.

    Results of a transaction do not report tombstones.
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
    """An item as it was read, with its causality token and ETag. The object is truthy if the item exists."""

    token: str
    """The item's causality token. A write with this token replaces exactly the values that were read."""
    etag: str
    """The item's ETag. A write that is conditional on this ETag succeeds only if the item is unchanged."""


@dataclass(frozen=True)
class Version:
    """The token and the ETag of an item after a write. The next write can use them without a read.

    Both may be empty if the credentials do not allow reading.
    """

    token: str
    etag: str


@dataclass(frozen=True)
class Write:
    """One write of a batch. Without a token or a condition, the value is added as a sibling of the item's existing
    values.
    """

    partition_key: str
    sort_key: str
    value: Value | Delete
    """The value to write, or `DELETE` to delete the item. `DELETE` requires a `token` or a `condition`."""
    token: str | Omitted = field(default=OMITTED, kw_only=True)
    condition: str | Omitted = field(default=OMITTED, kw_only=True)
    """The condition that the item must meet for the write to succeed: `"absent"`, `"exists"`, or an ETag."""
    expires_in: ExpiresIn = field(default=OMITTED, kw_only=True)
    expires_at: ExpiresAt = field(default=OMITTED, kw_only=True)


@dataclass(frozen=True)
class PartitionInfo:
    """A partition's key and statistics.

    `entries` counts items, `conflicts` counts items with siblings, `values` counts live values, and `bytes` is the
    total size of those values.
    """

    partition_key: str
    entries: int
    conflicts: int
    values: int
    bytes: int


@dataclass(frozen=True)
class ItemChanged:
    """A watch event with the current state of an item. If `item.exists` is false, the item was deleted or
    has expired.
    """

    item: Item
    cursor: str | None
    kind: Literal["item"] = "item"


@dataclass(frozen=True)
class Reset:
    """A watch event that starts a full listing of one partition, or of all watched partitions if `partition_key` is
    `None`.

    An `ItemChanged` for each existing item follows, and then `Ready`.
    """

    partition_key: str | None
    reason: Literal["new", "expired", "lost"]
    """Why the watch sends a full listing:

    * `"new"`: the watch started without a cursor.
    * `"expired"`: the cursor has expired. Items that are missing from the listing were deleted.
    * `"lost"`: the cluster may have lost writes, for example through a restore from backup. You may have the only
      remaining copy of items that are missing from the listing.
    """
    cursor: str | None
    kind: Literal["reset"] = "reset"
    is_foreign: bool = False
    """Whether the reason is `"lost"` because the cursor is from another bucket or cluster. Your items may belong to
    that other store, so do not write them back.
    """


@dataclass(frozen=True)
class Prune:
    """A watch event that tells which items in a range of sort keys were deleted. Sent only with `prune=True`."""

    partition_key: str
    _after: str | None
    _upto: str | None
    _keep: frozenset[int] = field(repr=False)
    cursor: str | None
    kind: Literal["prune"] = "prune"

    def is_deleted(self, sort_key: str) -> bool:
        """Returns whether `sort_key` is in this event's range and its item does not exist.

        Call this for each item of the partition that you have cached.
        """
        # Comparing strings is correct here, because code points sort in the same order as UTF-8 bytes.
        if (self._after is not None and sort_key <= self._after) or (self._upto is not None and sort_key > self._upto):
            return False
        fnv1a = 0xCBF29CE484222325
        for byte in encode_text(sort_key):
            fnv1a = (fnv1a ^ byte) * 0x100000001B3 % 2**64
        return fnv1a not in self._keep


@dataclass(frozen=True)
class CursorMoved:
    """A watch event that carries only a new cursor.

    Save this cursor like any other, because an older cursor expires sooner and replays more changes.
    """

    cursor: str | None
    kind: Literal["cursor"] = "cursor"


@dataclass(frozen=True)
class Ready:
    """A watch event that signals that the watch has caught up with the current state. Live changes follow."""

    cursor: str | None
    kind: Literal["ready"] = "ready"


Change: TypeAlias = ItemChanged | Reset | Prune | Ready | CursorMoved
"""An event that a watch yields. To resume a watch, pass the `cursor` of the last event that you handled as `since`."""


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
    """Raises `TypeError` if any dict in `document` has a key that is not a string.

    `json` would silently store the key 1 as "1", so a reader of `{1: a, "1": b}` would get only one entry.
    """
    if isinstance(document, dict):
        for name, member in document.items():
            if not isinstance(name, str):
                raise TypeError(f"the keys of an object must be strings, not {type(name).__name__}")
            _check_names(member)
    elif isinstance(document, list | tuple):
        for member in document:
            _check_names(member)
