"""Chooses the endpoint for each attempt, using probes to find one that is near and responds."""

import math
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from .. import _limits as limits
from .._effects import Steps, Watchdog, bounded
from .._errors import (
    K2VError,
    Unavailable,
)
from .attempts import Attempts
from .call import MOVABLE, PROBE, Call
from .endpoint import Endpoint
from .exchange import Exchange, read_answer
from .failures import FOREIGN, is_transient


class Failover:
    """Tracks a bucket's current endpoint, and replaces it if it fails, stops responding or is not the nearest."""

    def __init__(self, endpoints: Sequence[Endpoint], exchange: Exchange, timeout: float) -> None:
        self.endpoints = endpoints
        self.current = endpoints[0]
        self._exchange = exchange
        self._timeout = timeout
        self._surveyed_at = math.inf
        self._survey_backoff = limits.SILENCE_MAX

    def answered_at(self) -> float:
        """Returns the monotonic time at which any endpoint last responded, or minus infinity."""
        return max(endpoint.answered_at for endpoint in self.endpoints)

    def avoid(self, endpoint: Endpoint) -> None:
        """Marks `endpoint` as failed and switches to the next endpoint, unless another call has already switched."""
        endpoint.answered_at = float("-inf")
        self._survey_backoff = limits.SILENCE_MAX
        if self.current is endpoint:
            self.current = self.endpoints[(self.endpoints.index(endpoint) + 1) % len(self.endpoints)]

    def endpoint_for(self, call: Call, attempts: Attempts) -> Steps[Endpoint]:
        """Returns the endpoint for the next attempt, after probing to find one that responds if necessary.

        Probes if the current endpoint is untried or has just failed. Also probes if the endpoint has not responded
        recently and the call could not fail over once started, because it is a plain write or has a large body.
        """
        endpoint, is_movable = self.current, call.safety in MOVABLE
        silence = time.monotonic() - endpoint.answered_at
        can_leave = is_movable and len(call.body) <= limits.CHUNK_BYTES and silence < math.inf
        if silence <= limits.SILENCE_MAX or can_leave:
            return endpoint
        timeout = min(limits.SILENCE_MAX * (attempts.failures + 1), limits.CONNECT_TIMEOUT, attempts.timeout())
        answering = None
        with suppress(Unavailable):
            answering = yield from bounded(self._find_answering(endpoint, timeout), attempts.cutoff(), Unavailable)
        if not answering and not (is_movable and attempts.remaining()):
            raise Unavailable(f"neither {endpoint.origin} nor another endpoint answers: {endpoint.probe_failure}")
        return answering or endpoint

    def watchdog(self, endpoint: Endpoint, call: Call, stays: float = 0) -> Watchdog | None:
        """Returns a check that tells whether `call` should fail over because `endpoint` has stopped responding.

        The check is always false for the first `stays` seconds. Returns `None` if the call cannot fail over.
        """
        may_move = len(self.endpoints) > 1 and call.safety in MOVABLE and call is not PROBE
        return partial(self.is_frozen, endpoint, call, time.monotonic() + stays) if may_move else None

    def is_frozen(self, endpoint: Endpoint, call: Call, not_before: float) -> Steps[bool]:
        """Returns whether `endpoint` is frozen: it is silent, and misses a probe that another endpoint responds to.

        A busy cluster or a slow link delays all endpoints, and so does not count. Always false before the monotonic
        time `not_before`.
        """
        if time.monotonic() < not_before:
            return False
        if time.monotonic() - endpoint.answered_at < min(call.waits + limits.SILENCE_MAX, limits.POLL_SILENCE_MAX):
            return False
        return (yield from self._find_answering(endpoint, limits.SILENCE_MAX / 2)) not in (endpoint, None)

    def is_survey_due(self) -> bool:
        if len(self.endpoints) == 1:
            return False
        now = time.monotonic()
        self._surveyed_at = min(self._surveyed_at, now)
        return now >= self._surveyed_at + self._survey_backoff

    def survey(self) -> Steps[None]:
        """Probes the endpoints, and switches to one that responds faster, or equally fast and is earlier in
        the list.
        """
        current, now = self.current, time.monotonic()
        self._surveyed_at = now
        self._survey_backoff = min(self._survey_backoff * 2, limits.SURVEY_BACKOFF_MAX)
        if (yield from self._find_answering(current, limits.SILENCE_MAX / 2)) is not current:
            return
        round_trip = time.monotonic() - now
        for index, endpoint in enumerate(self.endpoints):
            timeout = round_trip + limits.NEARER_BY * (1 if index < self.endpoints.index(current) else -1)
            if endpoint is not current and timeout > 0 and (yield from self._answers(endpoint, timeout)):
                self.current = endpoint
                return

    def _find_answering(self, first: Endpoint, timeout: float) -> Steps[Endpoint | None]:
        for endpoint in dict.fromkeys([first, self.current, *self.endpoints]):
            if (yield from self._answers(endpoint, timeout)):
                if endpoint is not first:
                    self.avoid(first)
                    self.current = endpoint
                return endpoint
        return None

    def _answers(self, endpoint: Endpoint, timeout: float) -> Steps[bool]:
        try:
            with (yield from self._exchange.send(endpoint, PROBE, min(self._timeout, timeout))) as connection:
                response = yield from read_answer(PROBE, connection)
                self._exchange.accept(PROBE, response, lambda answer: [*answer.json()])
                return True
        except K2VError as error:
            endpoint.probe_failure = str(error)
            if is_transient(error) and (error.status or error.code == FOREIGN):
                # A response arrived, but it was a failure. A plain write must not treat it as a sign that the endpoint
                # is healthy.
                endpoint.answered_at = float("-inf")
            return not is_transient(error)
