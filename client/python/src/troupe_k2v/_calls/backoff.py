"""Delays retries: after a failure, after a rate limit, and throughout an outage."""

import logging
import random
import time
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from .. import _arguments as arguments
from .. import _limits as limits
from .._effects import Pause, Steps, bounded
from .._errors import (
    K2VError,
    OutcomeUnknown,
    SlowDown,
    Unavailable,
)
from .call import InDoubt

T = TypeVar("T")


def backoff(failures: int, base: float, longest: float) -> Pause:
    """Returns an exponential backoff delay with full jitter, so that clients that failed together do not retry
    together.

    The upper bound is `base` after the first failure, and doubles with each further failure up to `longest`.
    """
    return Pause(random.random() * min(longest, base * 2 ** min(failures - 1, 20)))


class Throttle:
    """Backs off after 429 (`SlowDown`) responses, but never beyond the monotonic time `until`."""

    def __init__(self, until: float) -> None:
        self.until = until
        self._refusals = 0

    def wait_out(self, error: K2VError) -> Steps[bool]:
        """If `error` is a `SlowDown`, waits for its `retry_after` plus random jitter, and returns true.

        Returns false immediately for any other error, or if `retry_after` would end after `self.until`.
        """
        if not isinstance(error, SlowDown) or (spare := self.until - time.monotonic() - error.retry_after) < 0:
            return False
        self._refusals += 1
        spread = backoff(self._refusals, limits.THROTTLE_SPREAD_BASE, min(spare, limits.BACKOFF_MAX))
        yield Pause(error.retry_after + spread.seconds)
        return True


class Reporter:
    """Reports the errors that a queue or a lock handles without raising: to `callback`, or else as a logged warning."""

    def __init__(self, callback: Callable[[K2VError], object] | None) -> None:
        self.report = callback or partial(logging.getLogger("troupe_k2v").warning, "continuing after error: %s")
        arguments.function("on_interruption", self.report)

    def outlast(self, until: float, in_doubt: InDoubt, attempt: Callable[[], Steps[T]]) -> Steps[T]:
        """Runs `attempt`, and retries it with backoff after `Unavailable` or `OutcomeUnknown`, reporting each such
        error.

        Raises the error instead if the backoff would last until the monotonic time `until` or longer.
        """

        def overdue(why: str) -> K2VError:
            message = "no node served the call within its wait"
            if in_doubt.idempotency_key:
                return OutcomeUnknown(f"{message} (the following error describes only one attempt): {why}")
            return Unavailable(f"{message}: {why}")

        failures = 0
        while True:
            try:
                return (yield from bounded(attempt(), until + limits.WAIT_GRACE, overdue, grace=limits.WAIT_GRACE))
            except (Unavailable, OutcomeUnknown) as error:
                failures += 1
                pause = backoff(failures, limits.BACKOFF_BASE, limits.BACKOFF_MAX)
                pause.seconds += getattr(error, "retry_after", 0)
                if time.monotonic() + pause.seconds >= until:
                    raise
                self.report(error)
            yield pause
