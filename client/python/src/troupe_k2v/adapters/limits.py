"""A storage for `limits`, with its three strategies. The import registers `troupe://NAME` and `async+troupe://NAME`.

The optional name keeps applications apart. The option `bucket` replaces `Bucket.from_env()`.
"""

# mypy expects each method to accept any `Storage` as `self`.
# mypy: disable-error-code="arg-type"

import math
import time
from typing import Any

from limits import storage
from limits.aio import storage as aio
from limits.errors import ConfigurationError
from limits.storage.base import TimestampedSlidingWindow

from .. import Bucket, Item, K2VError, PreconditionFailed, _asyncio, _blocking, _partition
from .._arguments import OMITTED, Omitted, check
from .._bucket import BaseBucket
from .._effects import Steps
from ._namespace import Namespace

MARGIN = 60
"""Moving and sliding windows are kept this many seconds longer, for processes whose clocks are behind."""


class _WindowFull(Exception):
    """Ends an update without a write."""


class _Operations(TimestampedSlidingWindow):
    """What both storages share. Each strategy has its own items, so an application can change from one to another."""

    def __init__(
        self, uri: str = "troupe://", wrap_exceptions: bool = False, *, bucket: BaseBucket | Omitted = OMITTED
    ) -> None:
        super().__init__(uri, wrap_exceptions)  # type: ignore[call-arg]  # The next class is a `Storage`.
        name = uri.partition("://")[2]
        if (url := uri.removeprefix("async+")).startswith("k2v") and bucket is OMITTED:
            name, bucket = "", Bucket.from_url(url)
        if set(name) & set(":@?"):
            raise ConfigurationError("troupe:// takes a name, not an address: use k2v://, K2V_URL or K2V_ENDPOINT")
        bucket = Bucket.from_env() if bucket is OMITTED else check("bucket", bucket, BaseBucket)
        self._items, self._caller = Namespace(bucket, "limits", name), bucket._caller

    @property
    def base_exceptions(self) -> type[Exception]:
        return K2VError

    def _incr(self, key: str, expiry: int, amount: int = 1) -> Steps[int]:
        return _partition.incr(*self._items.locate(f"fixed/{key}"), amount, expires_in=expiry)

    def _get(self, key: str) -> Steps[int]:
        return int((yield from self._item(f"fixed/{key}")).json(0))

    def _get_expiry(self, key: str) -> Steps[float]:
        return next(iter((yield from self._item(f"fixed/{key}")).expires), None) or time.time()

    def _check(self) -> Steps[bool]:
        try:
            yield from self._item("check")
        except K2VError:
            return False
        return True

    def _reset(self) -> Steps[int]:
        return self._items.clear()

    def _clear(self, key: str) -> Steps[None]:
        yield from self._items.delete([f"fixed/{key}", f"moving/{key}"])

    def _acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> Steps[bool]:
        def append(item: Item) -> list[Any]:
            hits = [*_recent(item, expiry), (time.time(), amount)]
            if sum(cost for _, cost in hits) > limit:
                raise _WindowFull
            return hits

        try:
            yield from _partition.update(*self._items.locate(f"moving/{key}"), append, expires_in=expiry + MARGIN)
        except _WindowFull:
            return False
        return True

    def _get_moving_window(self, key: str, limit: int, expiry: int) -> Steps[tuple[float, int]]:
        hits = _recent((yield from self._item(f"moving/{key}")), expiry)
        return min((at for at, _ in hits), default=time.time()), sum(cost for _, cost in hits)

    def _acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> Steps[bool]:
        now = time.time()
        keys = self.sliding_window_keys(f"sliding/{key}", expiry, now)
        previous, current = (int(data or 0) for data in (yield from self._items.read(keys)))
        room = limit - math.floor(previous * (1 - now % expiry / expiry))
        if current + amount > room:
            return False
        try:
            yield from _partition.incr(*self._items.locate(keys[1]), amount, max=room, expires_in=2 * expiry + MARGIN)
        except PreconditionFailed:
            return False
        return True

    def _get_sliding_window(self, key: str, expiry: int) -> Steps[tuple[int, float, int, float]]:
        now = time.time()
        keys = self.sliding_window_keys(f"sliding/{key}", expiry, now)
        previous, current = (int(data or 0) for data in (yield from self._items.read(keys)))
        remaining = max(0, now - now % expiry + expiry - time.time())
        return previous, remaining if previous else 0, current, remaining + expiry

    def _clear_sliding_window(self, key: str, expiry: int) -> Steps[None]:
        yield from self._items.delete(self.sliding_window_keys(f"sliding/{key}", expiry, time.time()))

    def _item(self, key: str) -> Steps[Item]:
        return _partition.get(*self._items.locate(key))


class TroupeStorage(_Operations, storage.Storage, storage.MovingWindowSupport, storage.SlidingWindowCounterSupport):
    STORAGE_SCHEME = ["troupe", "k2v", "k2vs"]

    incr = _blocking.as_method(_Operations._incr)
    get = _blocking.as_method(_Operations._get)
    get_expiry = _blocking.as_method(_Operations._get_expiry)
    check = _blocking.as_method(_Operations._check)
    reset = _blocking.as_method(_Operations._reset)
    clear = _blocking.as_method(_Operations._clear)
    acquire_entry = _blocking.as_method(_Operations._acquire_entry)
    get_moving_window = _blocking.as_method(_Operations._get_moving_window)
    acquire_sliding_window_entry = _blocking.as_method(_Operations._acquire_sliding_window_entry)
    get_sliding_window = _blocking.as_method(_Operations._get_sliding_window)
    clear_sliding_window = _blocking.as_method(_Operations._clear_sliding_window)


class AsyncTroupeStorage(_Operations, aio.Storage, aio.MovingWindowSupport, aio.SlidingWindowCounterSupport):
    STORAGE_SCHEME = ["async+troupe", "async+k2v", "async+k2vs"]

    incr = _asyncio.as_method(_Operations._incr)
    get = _asyncio.as_method(_Operations._get)
    get_expiry = _asyncio.as_method(_Operations._get_expiry)
    check = _asyncio.as_method(_Operations._check)
    reset = _asyncio.as_method(_Operations._reset)
    clear = _asyncio.as_method(_Operations._clear)
    acquire_entry = _asyncio.as_method(_Operations._acquire_entry)
    get_moving_window = _asyncio.as_method(_Operations._get_moving_window)
    acquire_sliding_window_entry = _asyncio.as_method(_Operations._acquire_sliding_window_entry)
    get_sliding_window = _asyncio.as_method(_Operations._get_sliding_window)
    clear_sliding_window = _asyncio.as_method(_Operations._clear_sliding_window)


def _recent(item: Item, expiry: int) -> list[tuple[float, int]]:
    """The time and the cost of each hit that is still in a moving window."""
    start = time.time() - expiry
    return [(at, cost) for at, cost in item.json([]) if at > start]
