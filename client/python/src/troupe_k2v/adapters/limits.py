"""A storage backend for the `limits` library, which supports its three strategies.

Importing this module registers `troupe://NAME` and `async+troupe://NAME`. The optional name separates the counters of
different applications. The option `bucket` replaces `Bucket.from_env()`, and `deadline` is the number of seconds that a
request may take.
"""

import math
import time
from contextlib import suppress
from typing import Any

from limits import storage
from limits.aio import storage as aio
from limits.errors import ConfigurationError
from limits.storage.base import TimestampedSlidingWindow

from .. import Bucket, Item, K2VError, Op, PreconditionFailed, _asyncio, _blocking, _partition
from .._arguments import OMITTED, Omitted, check
from .._bucket import BaseBucket
from .._effects import Steps
from .._secrets import hiding_locals
from ._deadline import DEADLINE, with_deadline
from ._namespace import Namespace, digest, sort_key

MARGIN = 60
"""The extra seconds for which moving and sliding windows are stored, for processes whose clocks are behind."""


class _WindowFull(Exception):
    """Raised in an `update` callback to abort without writing, because the hit would exceed the rate limit."""


class _Operations(TimestampedSlidingWindow):
    """The common base class of the blocking and asyncio storages.

    Each rate limiting strategy uses its own items, so an application can switch strategies.
    """

    @hiding_locals
    def __init__(
        self,
        uri: str = "troupe://",
        wrap_exceptions: bool = False,
        *,
        bucket: BaseBucket | Omitted = OMITTED,
        deadline: float = DEADLINE,
    ) -> None:
        super().__init__(uri, wrap_exceptions)  # type: ignore[call-arg]  # The next class is a `Storage`.
        name = uri.partition("://")[2]
        if (url := uri.removeprefix("async+")).startswith("k2v") and bucket is OMITTED:
            name, bucket = "", Bucket.from_url(url)
        if set(name) & set(":@?"):
            raise ConfigurationError("troupe:// takes a name, not an address: use k2v://, K2V_URL or K2V_ENDPOINT")
        bucket = Bucket.from_env() if bucket is OMITTED else check("bucket", bucket, BaseBucket)
        bucket = with_deadline(bucket, deadline)
        self._caller = bucket._caller
        # Sixteen partitions spread the load over the nodes, and are few enough for `reset` to clear one by one.
        self._namespaces = {digit: Namespace(bucket, "limits", name, digit) for digit in "0123456789abcdef"}

    @property
    def base_exceptions(self) -> type[Exception]:
        return K2VError

    def _incr(self, key: str, expiry: int, amount: int = 1) -> Steps[int]:
        return _partition.incr(*self._locate("fixed", key), amount, expires_in=expiry)

    def _get(self, key: str) -> Steps[int]:
        return _count((yield from _partition.get(*self._locate("fixed", key))))

    def _get_expiry(self, key: str) -> Steps[float]:
        return next(iter((yield from _partition.get(*self._locate("fixed", key))).expires), None) or time.time()

    def _check(self) -> Steps[bool]:
        try:
            yield from _partition.get(*self._locate("check", ""))
        except K2VError:
            return False
        return True

    def _reset(self) -> Steps[int]:
        existed = 0
        for namespace in self._namespaces.values():
            existed += yield from namespace.clear()
        return existed

    def _clear(self, key: str) -> Steps[None]:
        yield from self._namespace(key).delete([f"fixed/{key}", f"moving/{key}"])

    def _acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> Steps[bool]:
        def append(item: Item) -> list[Any]:
            hits = [*_recent(item, expiry), (time.time(), amount)]
            if sum(cost for _, cost in hits) > limit:
                raise _WindowFull
            return hits

        try:
            yield from _partition.update(*self._locate("moving", key), append, expires_in=expiry + MARGIN)
        except _WindowFull:
            return False
        return True

    def _get_moving_window(self, key: str, limit: int, expiry: int) -> Steps[tuple[float, int]]:
        hits = _recent((yield from _partition.get(*self._locate("moving", key))), expiry)
        return min((at for at, _ in hits), default=time.time()), sum(cost for _, cost in hits)

    def _acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> Steps[bool]:
        """Counts a hit of `amount` in the sliding window of `key`. Returns false, without counting, if it exceeds
        `limit`.

        The hit is counted only if no later window has a counter yet, so a window's count is final once the next window
        is in use.
        """
        namespace, now = self._namespace(key), 0.0
        while True:
            now = max(now, time.time())
            keys = _windows(key, expiry, now)
            previous, current, following = yield from namespace.read(keys)
            if following:
                now = (now // expiry + 1) * expiry
                continue
            room = limit - math.floor(_count(previous) * (1 - now % expiry / expiry))
            if _count(current) + amount > room:
                return False
            earlier, counter, later = map(sort_key, keys)
            checks = [Op.check(earlier, previous.etag if previous else "absent"), Op.check(later, "absent")]
            hit = Op.incr(counter, amount, max=room, expires_in=2 * expiry + MARGIN)
            with suppress(PreconditionFailed):
                yield from _partition.transact(namespace.partition, [*checks, hit])
                return True

    def _get_sliding_window(self, key: str, expiry: int) -> Steps[tuple[int, float, int, float]]:
        began = time.time()
        counts = [*map(_count, (yield from self._namespace(key).read(_windows(key, expiry, began))))]
        # The window may have moved during the read.
        now = time.time()
        previous, current, *_ = counts[max(0, int(now // expiry - began // expiry)) :] + [0, 0]
        remaining = expiry - now % expiry
        return previous, remaining if previous else 0, current, remaining + expiry

    def _clear_sliding_window(self, key: str, expiry: int) -> Steps[None]:
        yield from self._namespace(key).delete(_windows(key, expiry, time.time()))

    def _namespace(self, key: str) -> Namespace:
        return self._namespaces[digest(key)[0]]

    def _locate(self, strategy: str, key: str) -> tuple[_partition.BasePartition, str]:
        return self._namespace(key).partition, sort_key(f"{strategy}/{key}")


def _methods(as_method: Any) -> dict[str, Any]:
    """Returns the methods of a `limits` storage by name. Each abstract method `NAME` is `_Operations._NAME`, wrapped
    with `as_method`.
    """
    interfaces = storage.Storage, storage.MovingWindowSupport, storage.SlidingWindowCounterSupport
    names = {name for interface in interfaces for name in interface.__abstractmethods__} - {"base_exceptions"}
    return {name: as_method(getattr(_Operations, f"_{name}")) for name in names}


class TroupeStorage(_Operations, storage.Storage, storage.MovingWindowSupport, storage.SlidingWindowCounterSupport):
    STORAGE_SCHEME = ["troupe", "k2v", "k2vs"]
    vars().update(_methods(_blocking.as_method))


class AsyncTroupeStorage(_Operations, aio.Storage, aio.MovingWindowSupport, aio.SlidingWindowCounterSupport):
    STORAGE_SCHEME = ["async+troupe", "async+k2v", "async+k2vs"]
    vars().update(_methods(_asyncio.as_method))


def _windows(key: str, expiry: int, now: float) -> list[str]:
    """Returns the keys of the counters for the previous, the current and the next sliding window."""
    return [f"sliding/{key}/{int(now // expiry) + step}" for step in (-1, 0, 1)]


def _count(item: Item | None) -> int:
    return int(item.json()) if item else 0


def _recent(item: Item, expiry: int) -> list[tuple[float, int]]:
    """The time and the cost of each hit that is still in a moving window."""
    start = time.time() - expiry
    return [(at, cost) for at, cost in item.json([]) if at > start]
