"""Hides secrets from error reporting tools, which record the local variables of each frame of a traceback."""

import functools
import traceback
from collections.abc import Callable
from typing import ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


def hiding_locals(function: Callable[P, T]) -> Callable[P, T]:
    """Decorates a function that handles secrets, so that the tracebacks of its exceptions contain no local
    variables.
    """

    @functools.wraps(function)
    def hiding(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return function(*args, **kwargs)
        except BaseException as error:
            del args, kwargs
            _clear_frames(error)
            raise

    return hiding


def _clear_frames(error: BaseException) -> None:
    """Clears the local variables in the traceback of `error`, and of chained exceptions raised within the same call."""
    frames = {frame for frame, _ in traceback.walk_tb(error.__traceback__)}
    traceback.clear_frames(error.__traceback__)
    replaced = error.__context__
    if replaced and replaced.__traceback__ and replaced.__traceback__.tb_frame in frames:
        _clear_frames(replaced)
