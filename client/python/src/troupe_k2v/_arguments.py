"""Validates the arguments of public methods before any request is sent. An invalid argument raises `InvalidRequest`.

An optional range bound, token, condition or expiry must be omitted, and `None` is rejected. Otherwise a variable that
is `None` by mistake would delete or overwrite more than the caller intended.

Always use the value that a validator returns, which is a plain string or number. An instance of a subclass, such as an
enum member, may be formatted as its name in a URL but as its value in JSON.
"""

import enum
import math
import unicodedata
from collections.abc import Iterable
from datetime import datetime, timedelta
from typing import Final, TypeAlias, TypeVar, cast

from . import _limits as limits
from ._errors import InvalidRequest

T = TypeVar("T")


class Omitted(enum.Enum):
    """The type of `OMITTED`, the default value that marks an optional argument as not given."""

    OMITTED = enum.auto()


class Delete(enum.Enum):
    """The type of `DELETE`."""

    DELETE = enum.auto()


class Never(enum.Enum):
    """The type of `NEVER`."""

    NEVER = enum.auto()


OMITTED: Final = Omitted.OMITTED

DELETE: Final = Delete.DELETE
"""Marker that deletes an item. Return it from the callback of `update` or `resolve`, or use it as the value of a
`Write`.
"""

NEVER: Final = Never.NEVER
"""Pass this as `expires_in` or `expires_at` for a value that does not expire."""

Duration: TypeAlias = float | timedelta
"""A duration in seconds, or a `timedelta`. When used as an expiry, it is rounded up to whole milliseconds."""

ExpiresIn: TypeAlias = Duration | Never | Omitted

ExpiresAt: TypeAlias = float | datetime | Never | Omitted
"""An expiry time in Unix seconds, or a `datetime` with a time zone. The time is rounded up to whole milliseconds."""


def check(name: str, value: object, kind: type[T]) -> T:
    if type(value) is kind:
        return value
    if not isinstance(value, kind):
        raise _wrong_type(name, value, f"of type {kind.__name__}")
    return cast(T, str.__str__(value)) if isinstance(value, str) else value


def key(name: str, value: object) -> str:
    """Checks that the argument `name` is a non-empty string, and returns it as a plain `str`."""
    text = value if type(value) is str else check(name, value, str)
    if not text:
        raise InvalidRequest(f"{name} must not be empty")
    return text


def partition_prefix(value: object, for_one: str) -> str:
    """Validates and returns a prefix of partition keys for temporary credentials, a revocation or a deletion.

    The prefix must end with a separator, which is an ASCII character other than a letter or a digit. `for_one` tells
    the caller how to address exactly one partition instead.
    """
    text = key("prefix", value)
    if not text[-1].isascii() or text[-1].isalnum():
        raise InvalidRequest(
            f"the prefix {text!r} must end with a separator such as '/', because it would also cover {text + '0'!r}: "
            f"for exactly one partition, use {for_one}"
        )
    return text


def subject(value: object) -> str:
    """Validates and returns the subject (the name of the recipient) of temporary credentials.

    `delegate` sends no request, so without this check an invalid subject would fail only when the credentials are used.
    """
    text = key("subject", value)
    is_plain = all(unicodedata.category(character) not in ("Cc", "Cs") for character in text)
    if not is_plain or len(text.encode()) > limits.SUBJECT_BYTES_MAX:
        raise InvalidRequest(f"a subject has 1 to {limits.SUBJECT_BYTES_MAX} bytes of UTF-8 and no control characters")
    return text


def key_pair(value: object) -> tuple[str, str]:
    if not isinstance(value, tuple | list) or len(value) != 2:
        raise _wrong_type("each of keys", value, "a pair of a partition key and a sort key")
    return key("the partition key", value[0]), key("the sort key", value[1])


def etag(value: object) -> str:
    if (text := key("etag", value)) in ("*", "absent", "exists"):
        raise InvalidRequest(f"{text!r} is not an ETag: pass the `etag` of a read or a write")
    return text


def count(name: str, value: object, *, least: int) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise _wrong_type(name, value, "a whole number")
    if value < least:
        raise InvalidRequest(f"{name} must be at least {least}, not {value}")
    return int.__int__(value)


def integer(name: str, value: object) -> int:
    if (number := count(name, value, least=-(2**63))) >= 2**63:
        raise InvalidRequest(f"{name} must fit into 64 bits with a sign")
    return number


def function(name: str, value: object) -> None:
    if not callable(value):
        raise _wrong_type(name, value, "a function")


def elements(name: str, value: Iterable[T]) -> list[T]:
    if isinstance(value, str | bytes) or not isinstance(value, Iterable):
        raise _wrong_type(name, value, "a list or another iterable")
    return list(value)


def bounds(prefix: object, start: object, end: object) -> dict[str, str]:
    """Validates the bounds of a key range, and returns a dict of the bounds that were given, keyed by argument name."""
    named = {"prefix": prefix, "start": start, "end": end}
    return {name: check(name, value, str) for name, value in named.items() if value is not OMITTED}


def bounds_to_delete(prefix: object, start: object, end: object) -> dict[str, str]:
    """Validates the bounds of a key range to delete, and returns a dict of the bounds that were given.

    Unlike `bounds`, rejects empty strings, because an empty prefix or start would match every key.
    """
    return {name: key(name, value) for name, value in bounds(prefix, start, end).items()}


def seconds(name: str, value: object) -> float:
    number = value.total_seconds() if isinstance(value, timedelta) else _number(name, value, "seconds or a timedelta")
    if not 0 < number < math.inf:
        raise InvalidRequest(f"{name} must be a positive time, not {value!r}")
    return number


def seconds_or_zero(name: str, value: object) -> float:
    return 0 if value is not False and value in (0, timedelta()) else seconds(name, value)


def rounded(time: float) -> float:
    """Rounds a positive time in seconds up to whole milliseconds, and returns it in seconds.

    Floating-point error, as in `1.1 * 1000`, does not add an extra millisecond.
    """
    milliseconds = max(1, math.ceil(round(time * 1000, 2)))
    return milliseconds / 1000 if milliseconds % 1000 else milliseconds // 1000


def span(name: str, value: object, years_max: int = limits.VALUE_YEARS_MAX) -> float:
    """Validates a positive duration of at most `years_max` years. Returns it in seconds, rounded up to milliseconds."""
    if (number := seconds(name, value)) > years_max * 366 * 86_400:
        raise _too_long(name, number, "a year" if years_max == 1 else f"{years_max} years")
    return rounded(number)


def delay(name: str, value: object) -> float:
    """Validates the delay or lease duration of a queue job. Returns it in seconds, rounded up to milliseconds."""
    if (number := seconds(name, value)) > limits.DELAY_DAYS_MAX * 86_400:
        raise _too_long(name, number, f"{limits.DELAY_DAYS_MAX} days")
    return rounded(number)


def expiry(expires_in: ExpiresIn, expires_at: ExpiresAt) -> dict[str, float]:
    """Converts the expiry arguments of a write to the API field `ttl` or `expires`.

    Returns an empty dict if the value does not expire. Raises `InvalidRequest` if both arguments are given.
    """
    if expires_in is not OMITTED and expires_at is not OMITTED:
        raise InvalidRequest("a write takes expires_in or expires_at, not both")
    if expires_in is not OMITTED and expires_in is not NEVER:
        return {"ttl": span("expires_in", expires_in)}
    if expires_at is not OMITTED and expires_at is not NEVER:
        return {"expires": rounded(_unix_seconds(expires_at))}
    return {}


def _unix_seconds(value: object) -> float:
    if isinstance(value, datetime):
        if value.utcoffset() is None:
            raise InvalidRequest("expires_at needs a time zone, as in `datetime.now(UTC)`")
        value = value.timestamp()
    number = _number("expires_at", value, "Unix seconds, a datetime or NEVER")
    if not limits.EXPIRES_AT_MIN <= number < math.inf:
        raise InvalidRequest(f"expires_at must be a time in Unix seconds, not {number}: a duration is expires_in")
    return number


def _number(name: str, value: object, expected: str) -> float:
    if not isinstance(value, int | float) or isinstance(value, bool):
        raise _wrong_type(name, value, expected)
    return int.__int__(value) if isinstance(value, int) else float.__float__(value)


def _too_long(name: str, number: float, longest: str) -> InvalidRequest:
    rule = f"{name} must be at most {longest}, not {number} seconds"
    return InvalidRequest(f"{rule}: it counts from now, so do not add the present time")


def _wrong_type(name: str, value: object, expected: str) -> InvalidRequest:
    # Report only the type, because the value may be a secret.
    found = "None: pass a value, or leave an optional argument out" if value is None else type(value).__name__
    return InvalidRequest(f"{name} must be {expected}, not {found}")
