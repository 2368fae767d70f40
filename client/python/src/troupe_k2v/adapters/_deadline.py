"""A bucket for calls that a visitor waits for. An ordinary one repeats a write for a minute."""

import copy
import time
from collections.abc import Callable
from contextlib import closing
from typing import TypeVar, cast

from .._arguments import Duration, seconds
from .._bucket import BaseBucket
from .._calls import Answer, Call, Caller, Safety
from .._effects import Pause, Send, Steps
from .._errors import OutcomeUnknown, Unavailable

B = TypeVar("B", bound=BaseBucket)
T = TypeVar("T")

DEADLINE = 10
"""Seconds: longer than a cluster takes to replace a frozen node, and shorter than web servers allow a request."""


def with_deadline(bucket: B, deadline: Duration) -> B:
    """A view of the bucket whose calls fail after `deadline`, or at once if no node accepts a connection."""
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
        ends_at, was_sent, failure = time.monotonic() + self._deadline, False, None
        # A call pauses when it has tried every node.
        sent_since_pause = False
        with closing(self._caller.call(call, parse)) as steps:
            try:
                effect = next(steps)
                while (left := ends_at - time.monotonic()) > 0:
                    if isinstance(effect, Pause):
                        if effect.seconds > left or not sent_since_pause:
                            break
                        sent_since_pause = False
                    elif isinstance(effect, Send):
                        was_sent = sent_since_pause = True
                    if hasattr(effect, "timeout"):
                        effect.timeout = min(effect.timeout, left)
                    try:
                        result = yield effect
                    except OSError as error:
                        failure = error
                        effect = steps.throw(error)
                    else:
                        effect = steps.send(result)
            except StopIteration as end:
                return cast(T, end.value)
        kind = OutcomeUnknown if was_sent and call.safety is not Safety.READ else Unavailable
        reason = f"no node served the call within {self._deadline:g} s" if was_sent else "no node accepts connections"
        raise kind(reason) from failure
