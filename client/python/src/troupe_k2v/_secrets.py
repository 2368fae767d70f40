"""Keeps secrets from error reporters, which record the local variables of each frame of a traceback."""

import functools
import traceback
from collections.abc import Callable
from typing import ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


def hiding_locals(function: Callable[P, T]) -> Callable[P, T]:
    """For a function that may hold a secret as text. Its errors keep their tracebacks, but without the variables."""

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
    """Also those of the errors that `error` has replaced within the same call."""
    frames = {frame for frame, _ in traceback.walk_tb(error.__traceback__)}
    traceback.clear_frames(error.__traceback__)
    replaced = error.__context__
    if replaced and replaced.__traceback__ and replaced.__traceback__.tb_frame in frames:
        _clear_frames(replaced)
