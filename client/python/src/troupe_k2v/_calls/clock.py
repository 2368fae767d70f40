"""Estimates the nodes' time, so that a client with a wrong clock can still sign requests and write."""

import time
from email.utils import parsedate_to_datetime
from functools import lru_cache

from .. import _limits as limits
from .._signals import reraise_if_from_handler


class NodeClock:
    """The local clock, with the corrections that the nodes' responses have shown to be necessary."""

    def __init__(self) -> None:
        self._clock_offset = 0.0
        # Separate from `_clock_offset`, so that the `Date` header of a proxy with a wrong clock cannot break
        # signatures.
        self._date_offset = 0.0

    def now(self) -> int:
        """Returns the Unix time in seconds for signatures: the local clock, corrected if a node has reported clock
        skew.
        """
        return int(time.time() + self._clock_offset)

    def now_ms(self) -> int:
        return int((time.time() + self._clock_offset) * 1000)

    def node_time(self) -> float:
        """Returns the estimated cluster time in Unix seconds, for idempotency keys and expiries.

        This is the local clock, corrected by the last `Date` response header if that differed by more than
        `CLOCK_ERROR_MAX`.
        """
        return time.time() + self._date_offset

    def correct(self, server_time: float) -> None:
        """Adopts `server_time`, the Unix time that a node reported when it rejected a signature for clock skew."""
        self._clock_offset = self._date_offset = server_time - time.time()

    def record_date(self, date: str, head_at: float) -> None:
        """Updates the estimate of `node_time` from the `Date` header of a node's response.

        `date` is compared with `head_at`, the arrival time of the headers, because the body may have taken minutes.
        """
        try:
            offset = _parse_date(date) - head_at
        except (ValueError, OverflowError) as error:
            reraise_if_from_handler(error)
        else:
            self._date_offset = offset if abs(offset) > limits.CLOCK_ERROR_MAX else 0.0


@lru_cache(maxsize=1)
def _parse_date(header: str) -> float:
    """Parses an HTTP `Date` header to Unix seconds. Cached, because parsing is slow and the header changes once per
    second.
    """
    return parsedate_to_datetime(header).timestamp()
