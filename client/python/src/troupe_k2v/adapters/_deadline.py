"""A short deadline for calls made while serving a web request. By default, a bucket retries a write for a minute."""

import copy
import time
from collections.abc import Callable
from typing import TypeVar, cast

from .._arguments import Duration, seconds
from .._bucket import BaseBucket
from .._calls.call import Answer, Call, Safety
from .._calls.caller import Caller
from .._effects import Effect, Pause, Send, Share, Steps, bounded
from .._errors import OutcomeUnknown, Unavailable

B = TypeVar("B", bound=BaseBucket)
T = TypeVar("T")

DEADLINE = 10
"""The adapters' default deadline in seconds: longer than a cluster takes to fail over from a frozen node, and shorter
than web servers' request timeouts.
"""


def with_deadline(bucket: B, deadline: Duration) -> B:
    """Returns a view of `bucket` whose calls fail after `deadline`, or immediately if no node accepts a connection."""
    view = copy.copy(bucket)
    view._caller = cast(Caller, _BoundedCaller(bucket._caller, seconds("the deadline", deadline)))
    return view


class _BoundedCaller:
    def __init__(self, caller: Caller, deadline: float) -> None:
        self._caller = caller
        self._deadline = deadline

    def __getattr__(self, name: str) -> object:
        return getattr(self._caller, name)

    def call(self, call: Call, parse: Callable[[Answer], T]) -> Steps[T]:
        ends_at = time.monotonic() + self._deadline
        was_sent = sent_since_pause = False
        cause: Exception | None = None
        # Keep the previous effect, because whether a `Share` has sent anything is known only after it has been
        # performed.
        previous: Effect | None = None

        def allows(effect: Effect) -> bool:
            nonlocal was_sent, sent_since_pause, cause, previous
            if _has_sent(previous):
                was_sent = sent_since_pause = True
            previous = effect
            if not isinstance(effect, Pause):
                return True

            # A `Pause` with a cause is a backoff after every endpoint has failed. Other pauses wait for a rate limit.
            if effect.cause:
                cause = effect.cause
                if not sent_since_pause:
                    return False
                sent_since_pause = False
            return time.monotonic() + effect.seconds <= ends_at

        def overdue(why: str) -> Exception:
            if not was_sent and not _has_sent(previous):
                return Unavailable(f"no node accepts connections: {cause or why}")
            kind = Unavailable if call.safety is Safety.READ else OutcomeUnknown
            return kind(f"no node served the call within {self._deadline:g} s: {why}")

        return bounded(self._caller.call(call, parse), ends_at, overdue, allows)


def _has_sent(effect: Effect | None) -> bool:
    if isinstance(effect, Share):
        return effect.was_sent
    return isinstance(effect, Send) and not effect.is_handshake
