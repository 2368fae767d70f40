"""Tracks a call's deadline, and decides whether to retry the call after a failure."""

import math
import time
from dataclasses import replace

from .. import _limits as limits
from .._effects import Admit, CallQueue, Pause, Steps
from .._errors import (
    K2VError,
    OutcomeUnknown,
    Unavailable,
)
from .._uploads import Upload
from .backoff import Throttle, backoff
from .call import Call, Safety
from .failures import FOREIGN, is_transient


class QueueProgress:
    """Tracks when any call of a bucket last made progress.

    The time that a call spends queued before that moment does not count against its deadline.
    """

    def __init__(self) -> None:
        self._served_at = -math.inf
        self._uploads_until = -math.inf

    def record_service(self) -> None:
        """Records that a node has sent all or part of a call's result. 5xx responses and probe responses do
        not count.
        """
        self._served_at = time.monotonic()

    def record_upload(self, call_began_at: float, seconds: float) -> None:
        """Records the start of an upload, which is assumed to make progress for `seconds`.

        The actual progress is unknown, because network buffers hide it from the client.
        """
        # Do not count from now. Otherwise each upload to an unresponsive cluster would extend the next upload's
        # deadline.
        self._uploads_until = max(self._uploads_until, max(call_began_at, self._served_at) + seconds)

    def latest(self) -> float:
        return max(self._served_at, min(self._uploads_until, time.monotonic()))


class Attempts:
    """The retry state of one call. Decides whether to retry after a failure, and which error to raise otherwise."""

    def __init__(self, call: Call, timeout: float, deadline: float) -> None:
        self.failures = 0
        self.was_received = call.idempotency_key is not None
        """Whether an attempt of the write may have reached a node. From then on, the idempotency key must
        not change.
        """
        self.unknown: OutcomeUnknown | None = None
        """The error of the last attempt that may have been applied."""
        self._call = call
        self._has_id = call.safety is Safety.IDENTIFIED_WRITE
        self._timeout = timeout
        self._share = deadline / limits.ATTEMPTS_PER_DEADLINE
        self._waits = call.waits + call.upload_time
        self._began_at = time.monotonic()
        self._ends_at = self._began_at + deadline + self._waits
        if self._has_id:
            self._ends_at = min(self._ends_at, self._began_at + limits.DEADLINE_MAX)
        elif call.waits:
            # A poll or a watch is silent by design, so it has no deadline. Its timeout and the attempt limit bound it.
            self._ends_at = math.inf
        self._reserved = max(0, self._ends_at - self._began_at - deadline) if call.is_upload else 0
        """The seconds of the deadline reserved for sending an upload's body, so that waiting for credentials cannot use
        them.
        """
        self.ready_at = self._began_at
        """The monotonic time at which the call began or, for an upload, last finished waiting for credentials."""
        self.has_started = False
        """Whether `start` has been called."""
        self._last: K2VError | None = None
        self._last_response: K2VError | None = None
        """The error of the most recent response with which a node reported an outage."""
        self._in_doubt_before = call.in_doubt.idempotency_key if call.in_doubt else None
        # Leave enough time for one last attempt, because a write that is cut short has an unknown outcome.
        self.throttle = Throttle(time.monotonic() + deadline - self._share)

    def admit(
        self, queue: CallQueue | Upload | None, progress: QueueProgress, since: float | None = None
    ) -> Steps[None]:
        """Waits for a concurrency slot in `queue`. Raises `Unavailable` if the deadline passes first.

        Queueing time during which other calls made progress is added to the deadline. The queueing time counts from the
        monotonic time `since`, or from now if `since` is `None`.
        """
        queued_at = time.monotonic() if since is None else since

        def excused() -> float:
            return max(0, progress.latest() - queued_at)

        def time_left() -> float:
            return max(0, self._ends_at + excused() - time.monotonic())

        if isinstance(queue, Upload):
            # Release any slot that the operation still holds from an earlier call, such as the read of an `update`.
            yield Admit(None, time_left)
            has_given_up = not (yield from queue.enter(time_left))
        else:
            has_given_up = yield Admit(queue, time_left)
        if has_given_up:
            raise Unavailable(
                "the call was still queued behind other calls, which were waiting for a node or for credentials"
            )

        seconds = excused()
        self._ends_at += seconds
        self.throttle.until += seconds

    def start(self, progress: QueueProgress) -> None:
        """Records that an attempt has its concurrency slot and credentials, and frees the time reserved for
        the upload.
        """
        self.has_started = True
        self._reserved = 0
        if self._call.upload_time:
            progress.record_upload(self.ready_at, self._call.upload_time)

    def timeout(self) -> float:
        """Returns the timeout of the next attempt: the number of seconds that the node may stay silent."""
        allowed = min(self._share + self._waits, self.remaining()) if self._has_id else self.remaining()
        return min(self._timeout + self._waits, max(limits.ATTEMPT_TIMEOUT_MIN, allowed))

    def pause(self) -> Pause:
        longest = min(limits.BACKOFF_MAX, self.remaining())
        return replace(backoff(self.failures, limits.BACKOFF_BASE, longest), cause=self._last)

    def cancel_if_refused(self, error: K2VError) -> None:
        """Restores the call's `in_doubt` marker after a failed attempt, unless some attempt may have been applied."""
        may_be_applied = self.unknown or isinstance(error, OutcomeUnknown)
        if self._call.in_doubt and not may_be_applied:
            self._call.in_doubt.idempotency_key = self._in_doubt_before

    def raise_if_final(self, error: K2VError, knows_cluster: bool) -> None:
        """Records a failed attempt. Returns if the call should be retried, and otherwise raises the call's
        final error.
        """
        self.failures += 1
        if is_transient(error) and error.status and error.code != FOREIGN:
            self._last_response = error
        self._last = reported = self._prefer_response(error)
        if isinstance(error, OutcomeUnknown):
            self.unknown = error
            self._call.is_bound_to_key = self._has_id
        was_turned_away = error.code == FOREIGN and (error.status or 0) < 500
        self.was_received |= bool(self.unknown or (error.status and not was_turned_away))
        if is_transient(error) and self._call.is_retried and self._may_retry(knows_cluster):
            return
        # A later rejection does not undo an earlier attempt that may have been applied, unless the rejection is that
        # attempt's own stored result.
        if self.unknown and self.unknown is not error and not (self._has_id and _is_recorded(error)):
            raise self.unknown from error
        raise reported

    def _prefer_response(self, error: K2VError) -> K2VError:
        """Returns a node's earlier response if the attempt that failed with `error` got no response and had no effect.

        Otherwise returns `error` itself. If two of three nodes are down, only the third node's 503 explains why the
        call fails, whichever attempt happens to be the last.
        """
        is_unanswered = isinstance(error, Unavailable) and not error.code and not error.request_id
        return self._last_response if is_unanswered and self._last_response else error

    def _may_retry(self, knows_cluster: bool) -> bool:
        if not self.remaining():
            return False
        has_attempts = self.failures < limits.ATTEMPTS_MAX
        if self._has_id:
            return self.was_received or knows_cluster or has_attempts
        return has_attempts and not (self.unknown and self._call.safety is Safety.SINGLE_WRITE)

    def cutoff(self) -> float:
        """Returns the monotonic time by which a step must end: the deadline, but at least `ATTEMPT_TIMEOUT_MIN` from
        now.
        """
        return max(self._ends_at, time.monotonic() + limits.ATTEMPT_TIMEOUT_MIN)

    def remaining(self) -> float:
        """Seconds until the deadline of the call."""
        return max(0, self._ends_at - self._reserved - time.monotonic())


def _is_recorded(error: K2VError) -> bool:
    """Returns whether the cluster stores this rejection under the idempotency key, so that it applies to every attempt.

    `EntityTooLarge` is excluded. It may also come from a rate limit or from one node's size limit, which an earlier
    attempt may not have hit.
    """
    return error.code in ("PreconditionFailed", "QuotaExceeded", "TooManyConcurrentValues")
