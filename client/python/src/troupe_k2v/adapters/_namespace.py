"""Maps a library's flat keys to K2V keys. This is a storage format: changing it makes existing items unreachable.

    partition key   ADAPTER/NAME/…/    each name percent-encoded
    sort key        =KEY               or #SHA-256, if K2V would reject the key

A namespace is a single partition, so that one transaction can write many keys.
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
"""K2V's limit on the size of a sort key. A key that does not fit is stored under its hash."""

SEGMENT_BYTES_MAX = 250
"""The maximum size of one name in a key path. A longer name is replaced by its hash, so that three names fit into a
key.
"""


def digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()


def path(*names: str) -> str:
    """Joins `names` into a key prefix of the form `NAME/NAME/`.

    Each name is percent-encoded so that it contains no slash, or replaced by its hash if it is too long.
    """
    segments = (quote(name, safe=":|", errors="surrogatepass") for name in names)
    return "".join(f"{s}/" if len(s) <= SEGMENT_BYTES_MAX else f"#{digest(s)}/" for s in segments)


def sort_key(key: str) -> str:
    key = check("the key", key, str)
    data = key.encode(errors="replace")
    return f"={key}" if len(data) < SORT_KEY_BYTES_MAX and data.decode() == key else f"#{digest(key)}"


class Namespace:
    """A flat key space for an adapter, stored in one partition.

    The methods return generators, which the adapter runs with `as_method` of the blocking or the asyncio client.
    """

    def __init__(self, bucket: _bucket.BaseBucket, *names: str) -> None:
        self._caller = bucket._caller
        self.partition = BasePartition(self._caller, path(*names))

    def read(self, keys: Iterable[str]) -> Steps[list[Item | None]]:
        sort_keys = [*map(sort_key, keys)]
        if len(sort_keys) == 1:
            # Unlike a batch read, a single read can be pipelined with concurrent calls.
            return [(yield from _partition.get(self.partition, sort_keys[0])) or None]
        return (yield from read(self.partition, sort_keys))

    def write(self, keys: Iterable[str], op: Callable[[str, str], Op]) -> Steps[int]:
        """Applies `op(key, sort_key)` once for each key. Returns how many of the items existed."""
        return _existed((yield from apply(self.partition, [op(key, sort_key(key)) for key in dict.fromkeys(keys)])))

    def delete(self, keys: Iterable[str]) -> Steps[int]:
        return self.write(keys, lambda _, sort_key: Op.delete(sort_key))

    def clear(self) -> Steps[int]:
        """Deletes all items of the namespace, and returns how many existed.

        Uses transactions, because `delete_range` is not retried after a lost response.
        """
        existed, pager = 0, _partition.key_pager(self.partition, {})
        while page := (yield from pager.next_page()):
            existed += _existed((yield from apply(self.partition, [*map(Op.delete, page)])))
        return existed


def read(partition: BasePartition, sort_keys: Iterable[str]) -> Steps[list[Item | None]]:
    pairs = [(partition.key, key) for key in sort_keys]
    return _in_halves(lambda some: _bucket.read(partition, some), pairs)  # type: ignore[arg-type]  # It has a caller.


def apply(partition: BasePartition, ops: Sequence[Op]) -> Steps[list[OpResult]]:
    """Applies `ops` in order, and returns their results. Uses one transaction if they fit, and otherwise several."""
    return _in_halves(lambda some: _partition.transact(partition, some), ops)


def _existed(results: list[OpResult]) -> int:
    return sum(bool(result.existed) for result in results)


def _in_halves(request: Callable[[Sequence[E]], Steps[list[T]]], elements: Sequence[E]) -> Steps[list[T]]:
    """Calls `request` for `elements`, splitting them in half recursively while a request or response is too large.

    The split cannot be computed in advance, because only the cluster knows the sizes of the existing items.
    """
    if len(elements) <= OPERATIONS_MAX:
        try:
            return (yield from request(elements)) if elements else []
        except K2VError as error:
            if len(elements) == 1 or not (error.status == 413 or error.code == "ResponseTooLarge"):
                raise
    middle = len(elements) // 2
    return (yield from _in_halves(request, elements[:middle])) + (yield from _in_halves(request, elements[middle:]))
