"""Where the adapters keep a library's flat keys. This is a stored format: a change hides the existing items.

    partition key   ADAPTER/NAME/…/    each name percent-encoded
    sort key        =KEY               or #SHA-256, if K2V would refuse the key

A namespace is one partition, so that one transaction writes many keys.
"""

import hashlib
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar
from urllib.parse import quote

from .. import Item, K2VError, Op, OpResult, _bucket, _partition
from .._arguments import check
from .._effects import Steps
from .._limits import OPERATIONS_MAX
from .._partition import BasePartition

E = TypeVar("E")
T = TypeVar("T")

SORT_KEY_BYTES_MAX = 1024
"""K2V's limit. A longer key is stored under its hash."""

SEGMENT_BYTES_MAX = 250
"""A longer name is replaced by its hash, so that three fit into a key."""


def digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()


def path(*names: str) -> str:
    """Any strings as a prefix of keys. A slash follows each, and occurs in none."""
    segments = (quote(name, safe=":|", errors="surrogatepass") for name in names)
    return "".join(f"{s}/" if len(s) <= SEGMENT_BYTES_MAX else f"#{digest(s)}/" for s in segments)


def sort_key(key: str) -> str:
    key = check("the key", key, str)
    data = key.encode(errors="replace")
    return f"={key}" if len(data) < SORT_KEY_BYTES_MAX and data.decode() == key else f"#{digest(key)}"


class Namespace:
    """Its methods are operations, which an adapter runs with the blocking or the asyncio driver."""

    def __init__(self, bucket: _bucket.BaseBucket, *names: str) -> None:
        self._caller = bucket._caller
        self.partition = BasePartition(self._caller, path(*names))

    def read(self, keys: Iterable[str]) -> Steps[list[Item | None]]:
        sort_keys = [*map(sort_key, keys)]
        if len(sort_keys) == 1:
            # Unlike a batch, it can share a request with concurrent calls.
            return [(yield from _partition.get(self.partition, sort_keys[0])) or None]
        return (yield from read(self.partition, sort_keys))

    def write(self, keys: Iterable[str], op: Callable[[str, str], Op]) -> Steps[int]:
        """Applies `op(key, sort_key)` once for each key. Returns how many of the items existed."""
        return _existed((yield from apply(self.partition, [op(key, sort_key(key)) for key in dict.fromkeys(keys)])))

    def delete(self, keys: Iterable[str]) -> Steps[int]:
        return self.write(keys, lambda _, sort_key: Op.delete(sort_key))

    def clear(self) -> Steps[int]:
        """Deletes by transactions: `delete_range` would leave an item alive that is touched at the same time."""
        existed, pager = 0, _partition.key_pager(self.partition, {})
        while page := (yield from pager.next_page()):
            existed += _existed((yield from apply(self.partition, [*map(Op.delete, page)])))
        return existed


def read(partition: BasePartition, sort_keys: Iterable[str]) -> Steps[list[Item | None]]:
    pairs = [(partition.key, key) for key in sort_keys]
    return _in_halves(lambda some: _bucket.read(partition, some), pairs)  # type: ignore[arg-type]  # It has a caller.


def apply(partition: BasePartition, ops: Sequence[Op]) -> Steps[list[OpResult]]:
    """Applies the operations in their order: in one transaction, if they fit."""
    return _in_halves(lambda some: _partition.transact(partition, some), ops)


def _existed(results: list[OpResult]) -> int:
    return sum(bool(result.existed) for result in results)


def _in_halves(request: Callable[[Sequence[E]], Steps[list[T]]], elements: Sequence[E]) -> Steps[list[T]]:
    """Halves the elements until they fit into requests. Only the cluster knows the size of the present items."""
    if len(elements) <= OPERATIONS_MAX:
        try:
            return (yield from request(elements)) if elements else []
        except K2VError as error:
            if len(elements) == 1 or not (error.status == 413 or error.code == "ResponseTooLarge"):
                raise
    middle = len(elements) // 2
    return (yield from _in_halves(request, elements[:middle])) + (yield from _in_halves(request, elements[middle:]))
