"""A fixed-window rate limiter. Each key has one counter item, which expires at the end of the window."""

from dataclasses import dataclass

from . import _arguments as arguments
from ._arguments import Duration
from ._effects import Steps
from ._errors import InvalidRequest, PreconditionFailed
from ._partition import BasePartition, delete, incr


@dataclass(frozen=True)
class RateLimitResult:
    """The result of `RateLimit.hit`. The object is truthy if the hit is allowed."""

    allowed: bool
    remaining: int
    """The cost that is still allowed in the current window. Always 0 after a rejected hit, although a smaller cost may
    fit.
    """
    retry_after: float
    """The seconds until the window ends if the hit was rejected, and otherwise 0."""

    def __bool__(self) -> bool:
        return self.allowed


class BaseRateLimit:
    """The common base class of `RateLimit` and `AsyncRateLimit`."""

    _partition_class: type[BasePartition]

    def __init__(self, partition: BasePartition, limit: int, window: Duration) -> None:
        """Creates a rate limiter whose counters are the items `KEY/LIMIT/WINDOW_MS` of `partition`. Sends
        no request.
        """
        self._partition = arguments.check("partition", partition, self._partition_class)
        self._caller = partition._caller
        self._limit = arguments.count("limit", limit, least=1)
        self._window = arguments.span("window", window)


def hit(self: BaseRateLimit, key: str, cost: int = 1) -> Steps[RateLimitResult]:
    """Counts `cost` against the limit of `key`, and returns whether the hit is allowed. A rejected hit is
    not counted.
    """
    if arguments.count("cost", cost, least=1) > self._limit:
        raise InvalidRequest(f"a cost of {cost} never fits into the limit of {self._limit}")
    try:
        used = yield from incr(self._partition, _counter(self, key), cost, max=self._limit, expires_in=self._window)
    except PreconditionFailed as refusal:
        # Any other failure means that the item is not a rate limit counter.
        if [f.reason for f in refusal.failed] != ["aboveMax"] or (ends_at := refusal.failed[0].expires) is None:
            raise
        return RateLimitResult(False, 0, max(0, min(ends_at - self._caller.clock.node_time(), self._window)))
    return RateLimitResult(True, self._limit - used, 0)


def reset(self: BaseRateLimit, key: str) -> Steps[None]:
    """Forgets the hits of `key`. Its next hit begins a new window."""
    yield from delete(self._partition, _counter(self, key))


def _counter(self: BaseRateLimit, key: str) -> str:
    """Returns the sort key of the counter for `key`. It includes the limit and the window, so that different limits do
    not share a counter.
    """
    return f"{arguments.key('the key', key)}/{self._limit}/{round(self._window * 1000)}"
