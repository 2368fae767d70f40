"""The indexes that a local copy derives from its items."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import TypeAlias

from .. import _arguments as arguments
from .._arguments import OMITTED, Omitted
from .._items import Content
from .functions import content_of
from .items import LocalItem
from .process import native

KeyPart: TypeAlias = bool | int | float | str | None

IndexKey: TypeAlias = Sequence[KeyPart]
"""A tuple or list of parts. The order is `None`, `False`, `True`, numbers as floats, and strings by code point. A key
sorts before its extensions.
"""


@dataclass(frozen=True, kw_only=True)
class Index:
    """The definition of an index, for `LocalCopy.open`. The index never leaves the device."""

    version: int
    """Change this number whenever `keys` changes. The index is then rebuilt, and queries wait for that."""
    keys: Callable[[Content], Iterable[IndexKey]]
    """Returns the index keys of one value. Each sibling of an item is passed separately.

    If the function raises, the item is stored but is missing from the index, and the exception is logged.
    """

    def __post_init__(self) -> None:
        arguments.integer("version", arguments.count("version", self.version, least=0))
        arguments.function("keys", self.keys)

    def _keys_of(self, partition_key: str, sort_key: str, value: bytes) -> Iterable[IndexKey]:
        return self.keys(content_of(partition_key, sort_key, value))


@dataclass(frozen=True)
class IndexEntry:
    """An item under one of its index keys. Pass the last entry of a page as `after` to get the next page."""

    key: tuple[KeyPart, ...]
    partition_key: str
    sort_key: str
    item: LocalItem


class LocalIndex:
    """One index of an open local copy. It spans all partitions of the copy, and includes unsent edits."""

    def __init__(self, handle: native.Handle, name: str) -> None:
        self._handle = handle
        self._name = name

    def entries(
        self,
        *,
        prefix: IndexKey | Omitted = OMITTED,
        start: IndexKey | Omitted = OMITTED,
        end: IndexKey | Omitted = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
        after: IndexEntry | None = None,
    ) -> list[IndexEntry]:
        """Returns the entries whose keys begin with the parts of `prefix`, from `start` until before `end`.

        With `reverse`, `start` is the highest key. Entries with equal keys are ordered by partition key and sort key.
        """
        arguments.check("reverse", reverse, bool)
        if limit is not None:
            limit = min(arguments.count("limit", limit, least=0), sys.maxsize)
        if after is not None:
            arguments.check("after", after, IndexEntry)

        position = (after.key, after.partition_key, after.sort_key) if after else None
        found = self._handle.index_entries(self._name, (*_bounds(prefix, start, end), reverse, limit), position)
        return [IndexEntry(key, item.partition_key, item.sort_key, item) for key, item in found]

    def count(
        self,
        *,
        prefix: IndexKey | Omitted = OMITTED,
        start: IndexKey | Omitted = OMITTED,
        end: IndexKey | Omitted = OMITTED,
    ) -> int:
        """Returns the number of entries that `entries` would return, without reading their items."""
        return self._handle.index_count(self._name, (*_bounds(prefix, start, end), False, None))


def _bounds(prefix: object, start: object, end: object) -> tuple[object, object, object]:
    def bound(name: str, key: object) -> object:
        if key is OMITTED:
            return None
        return key if isinstance(key, list) else arguments.check(name, key, tuple)

    return bound("prefix", prefix), bound("start", start), bound("end", end)
