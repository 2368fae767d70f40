"""Adapts the application's functions to the engine, which passes and takes plain bytes."""

from collections.abc import Callable
from typing import TypeAlias

from .._arguments import DELETE, Delete
from .._items import Content, Value, encode_value
from .items import MergeBase, UnknownBase
from .process import native

Merge: TypeAlias = Callable[[MergeBase, Content, Content], Value | Delete]


def merge_fields(base: MergeBase, local: Content, remote: Content) -> bytes | Delete:
    """A `merge` function for JSON objects, which keeps concurrent edits of different fields.

    Nested objects are merged in the same way, and lists are whole values. If both sides have changed one field
    differently, the base is unknown, or a side has a number of magnitude 2^53 or more, it raises `Conflict` with the
    code `KeepBoth`. Both versions then stay as siblings, and nothing is logged.
    """
    sides = None if base.is_unknown else base.value(), local.value(), remote.value()
    merged = native.merge_fields(base.is_unknown, sides)
    return DELETE if merged is None else merged


def adapt_merge(merge: Merge) -> Callable[[str, str, bool, list[bytes | None]], bytes | None]:
    def call(partition_key: str, sort_key: str, is_base_unknown: bool, sides: list[bytes | None]) -> bytes | None:
        old, local, remote = (content_of(partition_key, sort_key, side) for side in sides)
        base = UnknownBase(partition_key, sort_key) if is_base_unknown else MergeBase(**vars(old), is_unknown=False)
        return bytes_of(merge(base, local, remote))

    return call


def content_of(partition_key: str, sort_key: str, value: bytes | None) -> Content:
    if value is None:
        return Content(partition_key, sort_key, (), (), False)
    return Content(partition_key, sort_key, (value,), (None,), False)


def bytes_of(value: Value | Delete) -> bytes | None:
    return None if value is DELETE else encode_value(value)
