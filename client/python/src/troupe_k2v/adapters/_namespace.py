"""Where the adapters keep a library's flat keys. This is a stored format: a change hides the existing items.

    partition key   ADAPTER/NAME/…/H    each name percent-encoded; H is the first hex digit of the key's SHA-256
    sort key        =KEY                or #SHA-256, if K2V would refuse the key

No namespace contains another, so clearing one touches no other. Its sixteen partitions spread the load over the nodes,
and are few enough to be visited one by one.
"""

import hashlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from urllib.parse import quote

from .. import _bucket, _partition
from .._effects import Steps
from .._errors import InvalidRequest
from .._limits import OPERATIONS_MAX
from .._partition import BasePartition
from .._transaction import Op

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


class Namespace:
    """Its methods are operations, which an adapter runs with the blocking or the asyncio driver."""

    def __init__(self, bucket: _bucket.BaseBucket, *names: str) -> None:
        self._bucket = bucket
        self._caller = bucket._caller
        self._prefix = path(*names)

    def locate(self, key: str) -> tuple[BasePartition, str]:
        """The partition and the sort key of any string."""
        data, hashed = key.encode(errors="replace"), digest(key)
        fits = len(data) < SORT_KEY_BYTES_MAX and data.decode() == key
        return BasePartition(self._caller, self._prefix + hashed[0]), f"={key}" if fits else f"#{hashed}"

    def partitions(self) -> list[BasePartition]:
        return [BasePartition(self._caller, f"{self._prefix}{digit:x}") for digit in range(16)]

    def read(self, keys: Iterable[str]) -> Steps[list[bytes | None]]:
        """The value of each key, with one request for each thousand."""
        pairs = [(partition.key, sort_key) for partition, sort_key in map(self.locate, keys)]
        items = []
        for start in range(0, len(pairs), OPERATIONS_MAX):
            items += yield from _bucket.read(self._bucket, pairs[start : start + OPERATIONS_MAX])
        return [item.value() if item else None for item in items]

    def write(self, keys: Iterable[str], op: Callable[[str, str], Op]) -> Steps[int]:
        """Applies `op(key, sort_key)` once for each key, not in one step. Returns how many of the items existed."""
        groups, existed = defaultdict(list), 0
        for key in dict.fromkeys(keys):
            partition, sort_key = self.locate(key)
            groups[partition].append(op(key, sort_key))
        for partition, ops in groups.items():
            existed += yield from _apply(partition, ops)
        return existed

    def delete(self, keys: Iterable[str]) -> Steps[int]:
        return self.write(keys, lambda _, sort_key: Op.delete(sort_key))

    def clear(self) -> Steps[int]:
        """Deletes by transactions: `delete_range` would leave an item alive that is touched at the same time."""
        existed = 0
        for partition in self.partitions():
            pager = _partition.key_pager(partition, {})
            while page := (yield from pager.next_page()):
                existed += yield from _apply(partition, [Op.delete(sort_key) for sort_key in page])
        return existed


def _apply(partition: BasePartition, ops: Sequence[Op]) -> Steps[int]:
    """Halves the operations until they fit into transactions. Only the cluster knows the size of the present items."""
    if len(ops) <= OPERATIONS_MAX:
        try:
            return sum(bool(result.existed) for result in (yield from _partition.transact(partition, ops)))
        except InvalidRequest as error:
            if error.status != 413 or len(ops) == 1:
                raise
    middle = len(ops) // 2
    return (yield from _apply(partition, ops[:middle])) + (yield from _apply(partition, ops[middle:]))
