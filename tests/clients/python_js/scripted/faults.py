"""The ways in which an attempt can fail, and what a client may conclude from each."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Fault:
    status: int | None = None
    """That of the answer, if a whole one arrives."""
    code: str | None = None
    """Without one, the answer is a page that no node sends."""
    headers: tuple[tuple[str, str], ...] = ()
    is_applied: bool = False
    """Whether the node carries out the request first."""
    leaves_doubt: bool = False
    """Whether the client must assume that it did."""
    error: str = "unavailable"
    """The class of the error if the call ends here, and no attempt has left a doubt."""
    is_final: bool = False


NOT_APPLIED = (("x-troupe-applied", "no"),)
RETRY_AFTER = 2

FAULTS = {
    "refused": Fault(),
    "reset": Fault(leaves_doubt=True),
    "lost": Fault(is_applied=True, leaves_doubt=True),
    "silent": Fault(is_applied=True, leaves_doubt=True),
    "cut": Fault(is_applied=True, leaves_doubt=True),
    "garbled": Fault(200, headers=(("content-type", "application/json"),), is_applied=True, leaves_doubt=True),
    "portal": Fault(200, leaves_doubt=True),
    "gateway": Fault(502, is_applied=True, leaves_doubt=True),
    "internal": Fault(500, "InternalError", is_applied=True, leaves_doubt=True),
    "unavailable": Fault(503, "ServiceUnavailable", is_applied=True, leaves_doubt=True),
    "unapplied": Fault(503, "ServiceUnavailable", NOT_APPLIED),
    "timeout": Fault(408, "RequestTimeout"),
    "foreign": Fault(404),
    "login": Fault(511),
    "slow": Fault(429, "SlowDown", (("retry-after", str(RETRY_AFTER)),), error="slow_down"),
    "skewed": Fault(403, "RequestTimeTooSkewed", error="denied"),
    "expired": Fault(403, "ExpiredToken", error="denied"),
    # Other credentials may cure the first of these two, and none the second.
    "disabled": Fault(403, "AccessDenied", error="denied"),
    "denied": Fault(403, "HostRewritten", error="denied", is_final=True),
    "large": Fault(413, "EntityTooLarge", error="invalid", is_final=True),
    "full": Fault(507, "InsufficientStorage", NOT_APPLIED, is_final=True),
}

# One fault of each kind that the rules tell apart: not applied, perhaps applied, timed out, throttled, and final.
KINDS = ("unapplied", "lost", "silent", "slow", "denied")
# These differ from the first kind in what the client learns.
FINER_KINDS = (*KINDS, "refused", "skewed", "expired")


def slow(retry_after: object) -> Fault:
    return Fault(429, "SlowDown", (("retry-after", str(retry_after)),))


@dataclass(frozen=True)
class Late:
    """The node carries out the request at once, and its answer takes `seconds`."""

    seconds: float


@dataclass(frozen=True)
class Raw:
    """An answer that the scenario has written: a body, or the pieces of a stream with the pauses between them."""

    body: str | tuple[str | float, ...]
    status: int = 200
    content_type: str = "application/json"
    length: int | None = None
    """What the head announces. A shorter body breaks off."""
    headers: tuple[tuple[str, str], ...] = ()
