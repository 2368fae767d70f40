"""The calls that read and edit the items of one partition in a local copy. None of them waits for the network."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping
from typing import Never

from .. import _arguments as arguments
from .._arguments import DELETE, OMITTED, Delete, Omitted
from .._errors import InvalidRequest
from .._items import Value, encode_text
from .functions import bytes_of
from .items import Basis, LocalItem
from .process import native


class BaseLocalCopy:
    """The item calls that `LocalCopy` shares with `LocalPartition`."""

    def __init__(self, handle: native.Handle, partition_key: str | None) -> None:
        self._handle = handle
        self._only_partition = partition_key

    def get(self, sort_key: str) -> LocalItem:
        """Reads an item from the local copy. A missing item is returned with no values."""
        return self._handle.get(self._partition_key(), _key(sort_key))

    def get_many(self, sort_keys: Iterable[str]) -> list[LocalItem]:
        """Returns an item for each of `sort_keys` in order, including items that do not exist.

        A long list is read in several SQLite transactions, so other calls may change items in between.
        """
        keys = [_key(key) for key in arguments.elements("sort_keys", sort_keys)]
        return self._handle.get_many(self._partition_key(), keys)

    def entries(
        self,
        *,
        prefix: str | Omitted = OMITTED,
        start: str | Omitted = OMITTED,
        end: str | Omitted = OMITTED,
        reverse: bool = False,
        limit: int | None = None,
    ) -> list[tuple[str, LocalItem]]:
        """Returns (sort key, item) pairs for the existing items from `start` up to, but not including, `end`.

        The items are ordered by their keys' bytes. With `reverse`, `start` is the highest key. A long list is read in
        pages, so other calls may change items in between.
        """
        bounds = {name: text_of(name, bound) for name, bound in arguments.bounds(prefix, start, end).items()}
        arguments.check("reverse", reverse, bool)
        if limit is not None:
            limit = min(arguments.count("limit", limit, least=0), sys.maxsize)

        keys = bounds.get("prefix"), bounds.get("start"), bounds.get("end"), reverse, limit
        return self._handle.entries(self._partition_key(), keys)

    def set(self, sort_key: str, value: Value, *, based_on: LocalItem | Omitted = OMITTED, **options: Never) -> None:
        """Replaces the values of an item that the application has seen with `value`, which does not expire.

        These are the values of `based_on`, an item that this local copy has returned. By default, they are the values
        that this object has last read or written, and an item that it has neither read nor written is overwritten. A
        change that has arrived since goes to `merge`, or stays as a sibling, as if the device had been offline.

        Pass `based_on` if anything else, such as `on_change` or another thread, may read the item between the read and
        the edit. Several edits may be based on one item, and each then replaces the edit before it.

        Raises an error with the code `NotDownloaded` if `include` has dropped the partition since the item was seen.
        """
        _refuse_options("set", options)
        self._set({_key(sort_key): value}, _basis_of(sort_key, based_on))

    def delete(self, sort_key: str, *, based_on: LocalItem | Omitted = OMITTED) -> None:
        """Deletes the values of an item that the application has seen, as `set` defines them."""
        self._set({_key(sort_key): DELETE}, _basis_of(sort_key, based_on))

    def set_many(
        self, values: Mapping[str, Value | Delete], *, based_on: Iterable[LocalItem] = (), **options: Never
    ) -> None:
        """Sets or deletes several items as `set` does, with one disk commit. `based_on` may have an item for each.

        The server applies the edits together or not at all, and with them those of other calls that have edited one of
        the same items and are still unsent. Edits that exceed one transaction (999 items, or 3 MiB of old and new
        values) are sent in parts, and their deletions only after all their writes.
        """
        _refuse_options("set_many", options)
        if not isinstance(values, Mapping):
            raise InvalidRequest(f"values must map sort keys to values, and not be a {type(values).__name__}")
        items = [arguments.check("based_on", item, LocalItem) for item in arguments.elements("based_on", based_on)]
        self._set(values, {item.sort_key: item for item in items})

    def update(self, sort_key: str, change: Callable[[LocalItem], Value | Delete], **options: Never) -> None:
        """Atomically replaces an item with the result of `change(item)`, and keeps its expiry.

        `change` must not use the local copy.
        """
        _refuse_options("update", options)
        arguments.function("change", change)
        self._handle.update(self._partition_key(), _key(sort_key), lambda item: bytes_of(change(item)))

    def revert(self, sort_key: str) -> None:
        """Discards an item's unsent edits. If they turn out to have reached the server already, they are undone there
        too.

        Reverting a write of a `set_many` also reverts the unsent deletions that would be sent with it, so that a moved
        value is not lost. The other writes are still sent.

        An item that the server has lost is still written back to the server, unless the server has rejected that write.
        """
        self._handle.revert(self._partition_key(), _key(sort_key))

    def discard_unreadable(self, sort_key: str) -> None:
        """Gives up the server's values of an item that `status.refused` reports as `Unreadable`.

        If none of the server's values is readable, this device's value or deletion is written over them.
        """
        self._handle.discard_unreadable(self._partition_key(), _key(sort_key))

    def _partition_key(self) -> str:
        if self._only_partition is None:
            raise InvalidRequest("this local copy covers a prefix: choose a partition with `partition(key)` first")
        return self._only_partition

    def _set(self, values: Mapping[str, Value | Delete], based_on: dict[str, LocalItem]) -> None:
        partition_key = self._partition_key()
        if any(item.partition_key != partition_key for item in based_on.values()):
            raise InvalidRequest("based_on must be an item of this local copy and partition")
        edits = [(_key(key), bytes_of(value), _seen_in(based_on.get(key))) for key, value in values.items()]

        for (key, *_), written in zip(edits, self._handle.edit(partition_key, edits), strict=True):
            if written and key in based_on:
                vars(based_on[key])["_edited"] = written


class LocalPartition(BaseLocalCopy):
    """One partition of a local copy, as `LocalCopy.partition` returns it. It has the item calls of `LocalCopy`."""


def item_key(pair: object) -> tuple[str, str]:
    """Checks a pair of a partition key and a sort key."""
    partition_key, sort_key = arguments.key_pair(pair)
    return text_of("the partition key", partition_key), text_of("the sort key", sort_key)


def text_of(name: str, value: object) -> str:
    """Checks that the argument `name` is a string that UTF-8 can encode."""
    text = arguments.check(name, value, str)
    encode_text(text)
    return text


def _seen_in(item: LocalItem | None) -> Basis | None:
    if item is None:
        return None
    return item._edited or (item.values, item.expires, item._revision)


def _basis_of(sort_key: str, based_on: LocalItem | Omitted) -> dict[str, LocalItem]:
    if based_on is OMITTED:
        return {}
    if arguments.check("based_on", based_on, LocalItem).sort_key != sort_key:
        raise InvalidRequest(f"based_on must be the item {sort_key!r}, as this local copy has returned it")
    return {sort_key: based_on}


def _refuse_options(method: str, options: Mapping[str, object]) -> None:
    """Raises `InvalidRequest` if any `options` were passed to a write method of `LocalCopy`.

    The `Partition` methods with the same names accept an expiry, so callers may pass one here by mistake.
    """
    if options:
        rule = f"{method} of a local copy takes no such options, and its edits have no expiry"
        raise InvalidRequest(f"{rule}: write an item that expires through its `Partition`")


def _key(sort_key: str) -> str:
    sort_key = arguments.key("the sort key", sort_key)
    encode_text(sort_key)
    return sort_key
