"""A signal handler can raise anywhere. Its exception is for the caller, even if it looks like a network failure."""

import inspect
import traceback
from types import FrameType


def reraise_if_from_handler(error: BaseException) -> None:
    """Raises `error` if it has passed through a signal handler, such as the `TimeoutError` of an alarm.

    A handler is known by the frame that it gets as an argument. Neither its exception's class nor the list of
    installed handlers would do: sockets raise the same classes, and a handler may have removed itself.
    """
    for frame, _ in traceback.walk_tb(error.__traceback__):
        names, rest, _, variables = inspect.getargvalues(frame)
        values = [variables.get(name) for name in names]
        if rest and isinstance(variables.get(rest), tuple):
            values += variables[rest]
        if any(isinstance(value, FrameType) for value in values):
            raise error
