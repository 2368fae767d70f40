"""Converts error responses and broken connections to the `K2VError` that tells what may have happened."""

import errno
import ssl
from collections.abc import Mapping

from .. import _limits as limits
from .._errors import (
    Denied,
    FailedCondition,
    InvalidRequest,
    K2VError,
    OutcomeUnknown,
    PreconditionFailed,
    SlowDown,
    Unavailable,
)
from .._http import TlsExpected
from .._signals import reraise_if_from_handler
from .call import REQUEST_ID, Answer, Call, Safety
from .endpoint import Endpoint

FOREIGN = "InvalidResponse"
"""The error code for a response that did not come from a Troupe node, but from a proxy or a captive portal."""

ENDED_CREDENTIALS = ("ExpiredToken", "RevokedToken")

PARSE_ERRORS = (ValueError, LookupError, TypeError, AttributeError, RecursionError)
"""The exceptions that the response parsers raise for a malformed response."""


class WrongClock(Denied):
    """A node rejected a signature because of clock skew. `server_time` is the node's time in Unix seconds."""

    def __init__(self, message: str, server_time: float = 0) -> None:
        super().__init__(message, code="RequestTimeTooSkewed", status=403)
        self.server_time = server_time


class WrongRegion(InvalidRequest):
    """A node rejected a signature because it names the wrong region. `region` is the region that the node expects."""

    region = ""


def is_transient(error: K2VError) -> bool:
    """Returns whether `error` indicates an outage, so that a retry on another node may succeed.

    Rate limiting (429), full storage (507) and `ResponseTooLarge` are not outages.
    """
    is_failure = isinstance(error, Unavailable | OutcomeUnknown)
    return is_failure and error.status not in (429, 507) and error.code != "ResponseTooLarge"


def is_correctable(call: Call, refusal: Answer) -> bool:
    """Returns whether signing `call` with a different date, region or credentials may fix the error
    response `refusal`.
    """
    error = classify(call, refusal)
    return isinstance(error, WrongClock | WrongRegion) or error.code in ENDED_CREDENTIALS


def in_answer(headers: Mapping[str, str], error: K2VError) -> K2VError:
    """Sets `error.request_id` from the headers of the response that caused the error, and returns `error`."""
    error.request_id = headers.get(REQUEST_ID)
    return error


def garbled(call: Call, headers: Mapping[str, str], error: Exception) -> K2VError:
    """Converts a response parsing error to `Unavailable` for a read, or to `OutcomeUnknown` for a write."""
    reraise_if_from_handler(error)
    return in_answer(headers, lost(call, f"the response is not a valid Troupe response: {error!r}", FOREIGN))


def broken(endpoint: Endpoint, call: Call, error: OSError, was_sent: bool) -> K2VError:
    """Returns the error to raise when a call's connection fails, depending on whether the request may have
    been read.
    """
    reraise_if_from_handler(error)
    if not was_sent or isinstance(error, TlsExpected):
        return _unsent(endpoint, error)
    return lost(call, f"{endpoint.origin} did not answer: {error!r}")


def lost(call: Call, message: str, code: str = "", status: int | None = None) -> K2VError:
    """Returns the error for a call that may have been executed: `Unavailable` for a read, `OutcomeUnknown`
    for a write.
    """
    if call.safety is Safety.READ:
        return Unavailable(message, code=code, status=status)
    return OutcomeUnknown(f"the write may or may not be stored: {message}", code=code, status=status)


def classify(call: Call, answer: Answer) -> K2VError:
    status, failed = answer.status, []
    try:
        body = answer.json()
        code, message = str(body["code"]), f"{status} {body['code']}: {body['message']}"
        failed = [
            FailedCondition(f["pk"], f["sk"], f["ct"], f["etag"], f.get("reason", "condition"), f.get("expires"))
            for f in body.get("failed", ())
        ]
        if status == 403 and code == "RequestTimeTooSkewed" and 0 < body.get("serverTime", 0) < limits.SERVER_TIME_MAX:
            return WrongClock(message, body["serverTime"])
        if status == 400 and code == "AuthorizationHeaderMalformed" and body.get("region"):
            refusal = WrongRegion(message, code=code, status=status)
            refusal.region = str(body["region"])
            return refusal
    except (ValueError, LookupError, TypeError, RecursionError) as error:
        reraise_if_from_handler(error)
        code, message = FOREIGN, f"{status} not from a Troupe node: check any proxy, and the network's login page"
        if status == 400:
            message += ". If the port expects TLS, use https:// or k2vs://"
    if status == 429:
        asked = answer.headers.get("retry-after", "")
        seconds = min(max(float(asked) if asked.isdecimal() else 0, limits.RETRY_AFTER_MIN), limits.RETRY_AFTER_MAX)
        return SlowDown(f"over the rate limit: try again in {seconds:.0f} s ({message})", seconds)
    if status >= 500:
        is_unapplied = status in (507, 511) or answer.headers.get("x-troupe-applied") == "no"
        return Unavailable(message, code=code, status=status) if is_unapplied else lost(call, message, code, status)
    # A proxy's rejection counts as an outage, unless the request is too large for the proxy: no retry can fix that.
    if status == 408 or (code == FOREIGN and status not in (413, 414, 431)):
        return Unavailable(message, code=code, status=status)
    if status == 412:
        return PreconditionFailed(message, failed)
    if status in (401, 403):
        return Denied(message, code=code, status=status)
    return InvalidRequest(message, code=code, status=status)


def _unsent(endpoint: Endpoint, error: OSError) -> Unavailable:
    """Returns the `Unavailable` error for a request that no server has read, with advice on the likely cause."""
    if isinstance(error, TlsExpected):
        advice = (
            "the port seems to expect TLS: check that it is the K2V port (3904 by default), "
            "and if so, use https:// or k2vs://"
        )
    elif isinstance(error, ssl.SSLCertVerificationError):
        advice = "its certificate is not trusted. Check the host name, or pass your own CA in `tls`"
    elif getattr(error, "reason", None) in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        advice = "the port does not speak TLS, so use http:// or k2v://"
    elif error.errno == errno.EMFILE:
        advice = "this process has too many open files: raise `ulimit -n`, or make fewer calls at once"
    else:
        advice = "check the host and the port, and that the node runs"
    return Unavailable(f"nothing was sent to {endpoint.origin}: {advice} ({error!r})")
